//! Tests of `.ci/steps`, the step runner of `.ci/run` and `.ci/release`.

use std::fs;

use crate::checkout::{MockCheckout, assert_contains};
use crate::repo_root;

/// Each step records that it has run, and then runs the file `stubs/STEP` if there is one.
const SCRIPT: &str = r#"#!/usr/bin/env bash
set -euo pipefail
source .ci/steps
stub() {
  echo "$1" >>calls
  [ ! -e "stubs/$1" ] || source "stubs/$1"
}
for name in install format lints tests more-tests; do
  step $name "about $name"
  eval "step_$name() { stub $name; }"
  case $name in install | lints) stop_here_if_failed ;; esac
done
run_steps "$@"
"#;

const ALL_STEPS: &str = "install format lints tests more-tests";

fn checkout_with(stubs: &[(&str, &str)]) -> MockCheckout {
    let checkout = MockCheckout::with_scripts(&[".ci/steps"]);
    checkout.write(".ci/run", SCRIPT);
    for (step, commands) in stubs {
        checkout.write(&format!("stubs/{step}"), commands);
    }
    checkout
}

/// Runs a command, asserts its exit code and the steps that it runs, and returns its output.
#[track_caller]
fn run(checkout: &MockCheckout, line: &str, code: i32, steps: &str) -> String {
    checkout.write("calls", "");
    let output = checkout.run_expecting(line, code);
    let calls = fs::read_to_string(checkout.path("calls")).unwrap();
    assert_eq!(Vec::from_iter(calls.lines()).join(" "), steps, "{output}");
    output
}

#[test]
fn arguments_choose_the_steps_and_a_partial_run_says_so() {
    let checkout = checkout_with(&[]);
    assert!(run(&checkout, ".ci/run", 0, ALL_STEPS).ends_with("\nPASSED\n"));
    let output = run(&checkout, ".ci/run --from lints", 0, "install lints tests more-tests");
    assert_contains(&output, "PASSED, but only these steps have run: install lints tests");
    run(&checkout, ".ci/run tests format", 0, "install format tests");
    assert_contains(&run(&checkout, ".ci/run --list", 0, ""), "\nlints         about lints\n");
    for arguments in ["test", "--from", "--from test", "--from lints tests", "tests --list"] {
        assert_contains(&run(&checkout, &format!(".ci/run {arguments}"), 64, ""), "usage: ");
    }
}

#[test]
fn first_failed_command_ends_its_step() {
    for commands in ["false\ntouch reached", "false | true\ntouch reached"] {
        let checkout = checkout_with(&[("more-tests", commands)]);
        assert_contains(&run(&checkout, ".ci/run", 1, ALL_STEPS), "more-tests: FAILED");
        assert!(!checkout.path("reached").exists());
    }
}

#[test]
fn failed_quick_check_stops_the_run_after_the_other_quick_checks() {
    let checkout = checkout_with(&[("format", "false")]);
    let output = run(&checkout, ".ci/run", 1, "install format lints");
    assert_contains(&output, "To resume: .ci/run --from format\n");
    assert_contains(&output, "haven't passed: .ci/run format tests more-tests\n");
    run(&checkout, ".ci/run format tests", 1, "install format");
}

#[test]
fn summary_names_the_failed_tests_of_all_steps() {
    let failures = "cat <<'END'
test kv::passes ... ok
test kv::scans ... FAILED

failures:

---- kv::scans stdout ----
    indented output of a test

failures:
    kv::scans
    kv::watches

test result: FAILED. 1 passed; 2 failed
END
echo 'error: test failed, to rerun pass `-p raft-state --lib`' >&2
exit 101";
    let hang = "echo 'test gate::hangs FAILED: it still runs after 1200s' >&2; exit 101";
    let checkout = checkout_with(&[("tests", failures), ("more-tests", hang)]);
    let output = run(&checkout, ".ci/run", 1, ALL_STEPS);
    assert_contains(
        &output,
        "more-tests: FAILED\n---- kv::scans stdout ----\n    indented output of a test\n\n\n== minutes",
    );
    assert_contains(
        &output,
        "in all\n\n\
         FAILED: tests (target/ci/run/tests.log)\n  kv::scans\n  kv::watches\n    \
         in: cargo test -p raft-state --lib\n\n\
         FAILED: more-tests (target/ci/run/more-tests.log)\n  \
         gate::hangs: it still runs after 1200s\n\n\
         To resume: .ci/run --from tests\n",
    );
}

#[test]
fn interrupted_run_stops_and_says_where_to_resume() {
    let checkout = checkout_with(&[("tests", "kill -INT $$")]);
    let output = run(&checkout, "--default-signal .ci/run", 130, "install format lints tests");
    assert_contains(&output, "To resume: .ci/run --from tests\n");
}

#[test]
fn ci_runs_the_test_command_of_the_readme() {
    let read = |path| fs::read_to_string(repo_root().join(path)).unwrap();
    let readme = read("README.md");
    let command = readme.lines().find(|line| line.starts_with("cargo test")).unwrap();
    assert!(read(".ci/run").lines().any(|line| line.trim_start() == command), "{command}");
}
