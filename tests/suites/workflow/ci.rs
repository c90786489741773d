//! Tests of `.ci/steps`, which times the steps of a CI run.

use crate::checkout::{MockCheckout, assert_contains};

#[test]
fn ci_summary_lists_step_times_and_marks_failed_step() {
    let checkout = MockCheckout::with_scripts(&[".ci/steps"]);
    // After `unset`, bash's `SECONDS` is an ordinary variable, so the script controls the clock.
    let script = "#!/usr/bin/env bash\nset -euo pipefail\nunset SECONDS\nSECONDS=0\nsource .ci/steps\n\
                 step lints\nSECONDS=75\nstep tests\nSECONDS=3680\n(exit $1)\n";
    checkout.write("run", script);
    let table = "each step\n   1:15  lints\n  60:05  tests\n  61:20  in all\n";
    let output = checkout.run_expecting("./run 0", 0);
    assert!(output.starts_with("\n== lints\n   1:15  lints\n\n== tests\n"), "{output}");
    assert!(output.ends_with(table), "{output}");
    assert_contains(
        &checkout.run_expecting("./run 3", 3),
        &table.replace("tests", "tests: FAILED"),
    );
}
