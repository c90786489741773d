//! Tests of `tools/run` that need no cluster.

use crate::checkout::{MockCheckout, assert_contains};

#[test]
fn run_on_macos_says_in_one_line_that_it_needs_linux() {
    let checkout = MockCheckout::with_scripts(&["tools/run"]);
    let output = checkout.run_expecting("OSTYPE=darwin24 tools/run", 1);
    assert_contains(&output, "needs Linux: use the container image");
    assert_eq!(output.lines().count(), 1, "{output}");
}
