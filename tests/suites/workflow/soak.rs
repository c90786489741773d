//! Tests of `tools/checks/soak`, the long pre-release test run, and of the check in
//! `tools/packaging/release` that requires it to pass.
//!
//! A soak consists of independent jobs ("pieces" in the script), whose results are recorded per
//! commit.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::process::{Child, Command, Stdio};

use crate::checkout::{MockCheckout, assert_contains};

/// A mock of cargo, tools/test and raft-sim. It records each call and reports success, unless
/// `target/instead` overrides it.
const MOCK_SCRIPT: &str = r#"#!/bin/sh
echo "$*" >>target/calls
. target/instead
case "$*" in
"explore --list") printf 'elections  Two terms.\nreads      One read.\n' ;;
explore*) echo '{"scopes":[{"finding":null,"is_complete":true,"states":9}]}' ;;
sweep*) echo '{"seeds":250,"findings":[],"undecided":[]}' ;;
mutants*) echo '{"mutants":[{"verdict":"found","seed":3,"text":"lost"}]}' ;;
test* | --full*) echo 'test result: ok. 4 passed; 0 failed' ;;
containers) printf 'Ran 9 tests in 1s\n\nOK\n' >&2 ;;
fuzz*) echo 'Done 77 runs in 601 second(s)' >&2 ;;
esac
"#;

const EXIT_PASSED: i32 = 0;
const EXIT_FAILED: i32 = 1;
const EXIT_INCOMPLETE: i32 = 2;

fn soak_checkout() -> MockCheckout {
    let checkout =
        MockCheckout::with_scripts(&["tools/checks/soak", "tools/packaging/release", ".gitignore"]);
    checkout.write("bin/cargo", MOCK_SCRIPT);
    checkout.write("target/sim/raft-sim", MOCK_SCRIPT);
    checkout.write("bin/sudo", "#!/bin/sh\n");
    checkout.write("tools/test", MOCK_SCRIPT);
    checkout.write("tools/checks/platforms", MOCK_SCRIPT);
    checkout.write("tools/containers/test", "#!/bin/sh\nexec tools/test containers");
    checkout.write("target/instead", "");
    checkout.write("tools/setup/install-test-tools", "#!/bin/sh\n");
    checkout.write("tools/packaging/build-for-packages", "#!/bin/sh\necho builds \"$@\"\nexit 42");
    checkout.write("tools/checks/instructions.py", "#!/bin/sh\n");
    checkout.write("tools/raft-sim/mutants/C1-vote.patch", "");
    checkout.write("tools/raft-sim/mutants/G1-retry.patch", "");
    checkout.write("fuzz/fuzz_targets/wire.rs", "");
    checkout.run_expecting("git init --quiet", 0);
    checkout.commit();
    checkout
}

/// Makes the mock run `action` for calls that match the shell `pattern`.
fn override_mock(checkout: &MockCheckout, pattern: &str, action: &str) {
    checkout.write("target/instead", &format!("case \"$*\" in {pattern}) {action} ;; esac"));
}

/// Returns the recorded calls that start with `prefix`, and clears the record.
fn take_calls(checkout: &MockCheckout, prefix: &str) -> Vec<String> {
    let path = checkout.path("target/calls");
    let calls = fs::read_to_string(&path).unwrap();
    fs::write(path, "").unwrap();
    calls.lines().filter(|call| call.starts_with(prefix)).map(str::to_owned).collect()
}

/// Returns the seeds covered by the given `sweep` calls.
fn swept_seeds(sweeps: &[String]) -> Vec<u64> {
    let range = |sweep: &String| {
        let (first, end) = sweep.split(' ').nth(2).unwrap().split_once("..").unwrap();
        first.parse::<u64>().unwrap()..end.parse().unwrap()
    };
    sweeps.iter().flat_map(range).collect()
}

/// Sends the signal to the newest thread. That is the hardest case, since it doesn't wake the main
/// thread, which alone runs Python's signal handlers.
fn interrupt(mut soak: Child) {
    let threads = fs::read_dir(format!("/proc/{}/task", soak.id())).unwrap();
    let mut kill = Command::new("sh");
    kill.args(["-c", "kill $0"]).arg(threads.last().unwrap().unwrap().file_name());
    assert!(kill.status().unwrap().success());
    assert_eq!(soak.wait().unwrap().code(), Some(130));
}

#[test]
#[ignore = "needs python3 and git"]
fn soak_runs_each_job_once_per_commit_with_fresh_seeds() {
    let checkout = soak_checkout();
    let summary = checkout.run_expecting("tools/checks/soak", EXIT_PASSED);
    let passed_count = |kind: &str| {
        let row = summary.lines().find(|line| line.starts_with(&format!("{kind} "))).unwrap();
        // The columns are: kind, passed, failed, missing.
        let columns = Vec::from_iter(row.split_whitespace());
        assert_eq!(columns[2..4], ["0", "0"], "{summary}");
        columns[1].parse::<usize>().unwrap()
    };
    // The mocks determine these numbers, except that the soak adds a scope of its own.
    assert_eq!(["scope", "fuzz", "bug"].map(passed_count), [3, 1, 2]);
    assert!(!["seeds", "tests", "platform"].map(passed_count).contains(&0), "{summary}");
    let first_seeds = BTreeSet::from_iter(swept_seeds(&take_calls(&checkout, "sweep")));
    assert_eq!(first_seeds.len(), 5000);

    checkout.run_expecting("tools/checks/soak", EXIT_PASSED);
    assert_eq!(take_calls(&checkout, ""), [""; 0]);

    checkout.commit();
    checkout.run_expecting("tools/checks/soak seeds-0000", EXIT_PASSED);
    let next_seeds = swept_seeds(&take_calls(&checkout, "sweep"));
    assert!(!first_seeds.contains(&next_seeds[0]));
    checkout.run_expecting("tools/checks/soak --check", EXIT_INCOMPLETE);
}

#[test]
#[ignore = "needs python3 and git"]
fn interrupted_soak_kills_its_job_and_resumes_from_it() {
    let checkout = soak_checkout();
    let command = "tools/checks/soak --jobs=1 seeds-0000 seeds-0250 seeds-0500";
    checkout.run_expecting("tools/checks/soak seeds-0000", EXIT_PASSED);
    checkout.run_expecting("mkfifo target/pipe", 0);
    override_mock(&checkout, "sweep*", "exec cat target/pipe");
    let soak = checkout.command(command).stdout(Stdio::null()).spawn().unwrap();
    // Opening the FIFO blocks until the job is running.
    let mut pipe = fs::File::options().write(true).open(checkout.path("target/pipe")).unwrap();
    assert_contains(&checkout.run_expecting(command, EXIT_INCOMPLETE), "another soak is running");

    interrupt(soak);
    assert!(pipe.write_all(b"?").is_err(), "the job is still running");
    let first_sweeps = take_calls(&checkout, "sweep");

    checkout.write("target/instead", "");
    checkout.run_expecting(command, EXIT_PASSED);
    let resumed_sweeps = take_calls(&checkout, "sweep");
    assert_eq!((first_sweeps.len(), resumed_sweeps.len()), (2, 2));
    assert_eq!(first_sweeps[1], resumed_sweeps[0]);
}

#[test]
#[ignore = "needs python3 and git"]
fn interrupt_kills_all_parallel_jobs_without_recording_results() {
    let checkout = soak_checkout();
    checkout.run_expecting("mkfifo target/raft_scripts target/fuzzing", 0);
    // The sixth argument is the name after `--test`.
    override_mock(&checkout, "test*", "echo 'running 1 test'; exec cat target/$6");
    let mut soak = checkout.command("tools/checks/soak --jobs=2 tests-consensus tests-parsers");
    let soak = soak.stdout(Stdio::null()).spawn().unwrap();
    let open = |name| fs::File::options().write(true).open(checkout.path(name)).unwrap();
    let pipes = ["target/raft_scripts", "target/fuzzing"].map(open);
    interrupt(soak);
    for mut pipe in pipes {
        assert!(pipe.write_all(b"?").is_err(), "a job is still running");
    }
    checkout.run_expecting("tools/checks/soak --check", EXIT_INCOMPLETE);
}

#[test]
#[ignore = "needs python3 and git"]
fn surviving_mutant_or_violation_fails_soak_permanently() {
    let checkout = soak_checkout();
    for (job, pattern, output, message) in [
        (
            "bug-G1-retry",
            "mutants*",
            r#"'{"mutants":[{"verdict":"not_found","seeds":5000}]}'"#,
            "not found in 5000 seeds",
        ),
        ("seeds-0000", "sweep*", r#"'{"findings":[{"seed":5,"text":"lost"}]}'"#, "seed 5: lost"),
        ("scope-reads", "explore*", r#"'{"scopes":[{"finding":"stale"}]}'"#, "stale"),
        (
            "scope-largest",
            "explore*",
            r#"'{"scopes":[{"finding":null,"is_complete":false,"visited":8}]}'"#,
            "not complete after 8 states",
        ),
        ("tests-properties", "test*", "'test kv::twin ... FAILED'", "kv::twin"),
        ("tests-etcd", "test*", "'running 1 test'", "a test has crashed or hung"),
        ("tests-containers", "containers", "'Ran 9 tests in 1s\n\nFAILED' >&2", "9 tests, FAILED"),
        ("fuzz-wire", "fuzz*", "'Test unit written to crash-1' >&2", "the input is in crash-1"),
        ("platform-macos", "macos", "'error: could not compile' >&2", "exit code 1"),
    ] {
        override_mock(&checkout, pattern, &format!("echo {output}; exit 1"));
        let failure = format!("FAILED {job}: {message}\n");
        assert_contains(
            &checkout.run_expecting(&format!("tools/checks/soak {job}"), EXIT_FAILED),
            &failure,
        );
    }
    checkout.write("target/instead", "");
    assert_eq!(
        checkout.run_expecting("tools/checks/soak", EXIT_FAILED).matches("\nFAILED ").count(),
        9
    );
    checkout.run_expecting("tools/checks/soak --check", EXIT_FAILED);
}

#[test]
#[ignore = "needs python3 and git"]
fn job_that_could_not_run_has_no_result_and_is_retried() {
    let checkout = soak_checkout();
    for (job, pattern, action) in [
        ("bug-C1-vote", "mutants*", "exit 2"),
        ("platform-minimum-rust", "minimum-rust", "exit 2"),
        ("tests-full", "--full*", "echo 'running 1 test'; exit 2"),
        ("seeds-0000", "sweep*", r#"echo '{"seeds":9,"findings":[]}'; exit 0"#),
        ("scope-reads", "build*", "exit 101"),
        ("tests-etcd", "test*", "echo 'test result: ok. 0 passed'; exit 0"),
        ("fuzz-wire", "fuzz*", "echo 'error: could not compile' >&2; exit 1"),
    ] {
        let line = format!("tools/checks/soak {job}");
        override_mock(&checkout, pattern, action);
        assert_contains(&checkout.run_expecting(&line, EXIT_INCOMPLETE), "NO RESULT");
        checkout.write("target/instead", "");
        checkout.run_expecting(&line, EXIT_PASSED);
    }
    assert_contains(
        &checkout.run_expecting("tools/checks/soak fuzz-wrie", EXIT_INCOMPLETE),
        "no piece has a name",
    );
}

#[test]
#[ignore = "needs python3 and git"]
fn resumed_soak_remembers_its_fuzzing_duration() {
    let checkout = soak_checkout();
    checkout.run_expecting("tools/checks/soak --fuzz-seconds=7 seeds-0000", EXIT_PASSED);
    checkout.run_expecting("tools/checks/soak fuzz-wire", EXIT_PASSED);
    assert_contains(&take_calls(&checkout, "fuzz")[0], " -max_total_time=7 ");
}

#[test]
#[ignore = "needs python3 and git"]
fn jobs_do_not_inherit_test_filter_variables() {
    let checkout = soak_checkout();
    override_mock(&checkout, "test*", r#"[ -z "$FUZZ_TARGET" ] || exit 1"#);
    let mut soak = checkout.command("tools/checks/soak tests-parsers");
    assert!(soak.env("FUZZ_TARGET", "rdb").output().unwrap().status.success());
}

#[test]
#[ignore = "needs python3 and git"]
fn nothing_is_recorded_for_sources_that_differ_from_the_commit() {
    let checkout = soak_checkout();
    override_mock(&checkout, "sweep*", "touch edit.rs");
    assert_contains(
        &checkout.run_expecting("tools/checks/soak seeds-0000", EXIT_INCOMPLETE),
        "edit.rs",
    );
    fs::remove_file(checkout.path("edit.rs")).unwrap();
    checkout.run_expecting("tools/checks/soak --check seeds-0000", EXIT_INCOMPLETE);
}

#[test]
#[ignore = "needs python3 and git"]
fn release_requires_complete_soak_of_its_commit() {
    /// The exit code of the mock package build. It shows that the release script passed its checks.
    const EXIT_BUILD_STARTED: i32 = 42;
    let checkout = soak_checkout();
    let assert_blocked =
        |line| assert_contains(&checkout.run_expecting(line, 1), "soak hasn't passed");
    assert_blocked("tools/packaging/release");
    assert_eq!(
        checkout.run_expecting("tools/packaging/release debug", EXIT_BUILD_STARTED),
        "builds debug\n"
    );
    assert_eq!(
        checkout.run_expecting("tools/packaging/release --no-soak release", EXIT_BUILD_STARTED),
        "builds release\n"
    );
    checkout.run_expecting("tools/checks/soak bug-*", EXIT_PASSED);
    assert_blocked("tools/packaging/release release");

    checkout.run_expecting("tools/checks/soak", EXIT_PASSED);
    checkout.run_expecting("tools/packaging/release", EXIT_BUILD_STARTED);
    checkout.write("edit.rs", "");
    assert_blocked("tools/packaging/release");
    checkout.commit();
    assert_blocked("tools/packaging/release");
}
