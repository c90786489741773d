//! `.ci/steps` and `tools/test`.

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

#[test]
fn property_tests_get_a_fixed_seed_unless_the_caller_has_chosen_one() {
    let checkout = Checkout::with_scripts(&["tools/test"]);
    checkout.write("tools/install-test-tools", "#!/bin/sh\n");
    checkout.write("bin/id", "#!/bin/sh\necho 0");
    checkout.write("bin/cargo", "#!/bin/sh\necho $PROPTEST_RNG_SEED");
    assert_eq!(checkout.expect("tools/test", 0), "7\n");
    assert_eq!(checkout.expect("tools/test quick", 0), "7\n");
    assert_eq!(checkout.expect("PROPTEST_RNG_SEED=34 tools/test", 0), "34\n");
}

#[test]
fn the_quick_tests_install_nothing_and_their_failure_is_that_of_the_command() {
    let checkout = Checkout::with_scripts(&["tools/test"]);
    checkout.write("bin/cargo", "#!/bin/sh\necho \"$@\"\nexit 101");
    assert_contains(&checkout.expect("tools/test quick", 101), "--lib --test tidy");
    assert_contains(&checkout.expect("tools/test quik", 2), "usage");
}

#[test]
fn only_the_quick_tests_shorten_the_searches() {
    let checkout = Checkout::with_scripts(&["tools/test"]);
    checkout.write("tools/install-test-tools", "#!/bin/sh");
    checkout.write("bin/id", "#!/bin/sh\necho 0");
    checkout.write("bin/cargo", "#!/bin/sh\necho \"${FUZZ_RUNS:-all} runs: $*\"");
    let quick = checkout.expect("tools/test quick", 0);
    assert_contains(&quick, "120 runs");
    assert_contains(&quick, " -- --skip=");
    let whole = checkout.expect("tools/test", 0);
    assert_contains(&whole, "all runs");
    assert!(!whole.contains("--skip"), "{whole}");
}
