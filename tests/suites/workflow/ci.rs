//! `.ci/steps`.

use crate::checkout::{Checkout, assert_contains};

#[test]
fn ci_ends_with_the_time_of_each_step_and_names_the_one_that_has_failed() {
    let checkout = Checkout::with_scripts(&[".ci/steps"]);
    // Once it is unset, this variable of bash is no clock any more.
    let steps = "#!/usr/bin/env bash\nset -euo pipefail\nunset SECONDS\nSECONDS=0\nsource .ci/steps\n\
                 step lints\nSECONDS=75\nstep tests\nSECONDS=3680\n(exit $1)\n";
    checkout.write("run", steps);
    let table = "each step\n   1:15  lints\n  60:05  tests\n  61:20  in all\n";
    let passed = checkout.expect("./run 0", 0);
    assert!(passed.starts_with("\n== lints\n   1:15  lints\n\n== tests\n"), "{passed}");
    assert!(passed.ends_with(table), "{passed}");
    assert_contains(&checkout.expect("./run 3", 3), &table.replace("tests", "tests: FAILED"));
}
