//! Tests of `.ci/steps`, which times the steps of a CI run.

use crate::checkout::{MockCheckout, assert_contains};

/// The summary is printed by an exit trap, which could replace the exit code.
#[test]
fn failed_step_fails_the_run_and_is_named() {
    let checkout = MockCheckout::with_scripts(&[".ci/steps"]);
    checkout
        .write("run", "#!/usr/bin/env bash\nset -eu\nsource .ci/steps\nstep tests\n(exit $1)\n");
    assert!(!checkout.run_expecting("./run 0", 0).contains("FAILED"));
    assert_contains(&checkout.run_expecting("./run 3", 3), "tests: FAILED");
}
