//! Tests the `raft-sim` command line: usage errors, output and exit codes.

#![allow(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Output, Stdio};
use std::thread;

use raft_test_support::cargo;
use raft_test_support::deadline;

/// Arguments that keep a simulation run short.
const SHORT_RUN_ARGS: [&str; 6] = ["--time", "200ms", "--clients", "1", "--faults", "none"];

fn sim_command(args: &[&str]) -> Command {
    deadline::start();
    let mut command = Command::new(env!("CARGO_BIN_EXE_raft-sim"));
    command.args(args).stdin(Stdio::null());
    command
}

fn run_sim(args: &[&str]) -> Output {
    sim_command(args).output().unwrap()
}

fn utf8(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn with_short_run(command: &[&'static str]) -> Vec<&'static str> {
    [command, &SHORT_RUN_ARGS].concat()
}

#[test]
fn invalid_arguments_are_rejected_with_explanation() {
    assert_usage_errors(&[
        (&["run", "--seed", "x"], "a seed is a number from 0 to 18446744073709551615"),
        (&["run", "--seed", "17@"], "no tag after the @"),
        (&["run"], "--seed"),
        (&["sweep", "--seeds", "9..2"], "there is no seed from 9 up to 2"),
        (&["sweep", "--seeds", "17"], "isn't A..B"),
        (&["sweep", "--seeds", "0..5", "--jobs", "0"], "1..=256"),
        (&["run", "--seed", "1", "--faults", "earthquakes"], "there is no fault \"earthquakes\""),
        (&["run", "--seed", "1", "--nodes", "10"], "1..=9"),
        (&["run", "--seed", "1", "--time", "1x"], "isn't a time from 1ms to 1d"),
        (&["explore", "--elections", "6"], "0..=5"),
        (&["script", "no/such/file"], "no/such/file can't be read"),
    ]);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "`explore` panics in an optimized build")]
fn invalid_scope_is_rejected() {
    assert_usage_errors(&[
        (&["explore", "everything"], "there is no scope \"everything\""),
        (
            &["explore", "joint", "--elections", "5", "--transfers", "2"],
            "no further than term 7 and entry 16",
        ),
    ]);
}

/// Asserts that each argument list is rejected with exit code 2 and the expected message.
fn assert_usage_errors(cases: &[(&[&str], &str)]) {
    for &(args, expected) in cases {
        let output = run_sim(args);
        assert_eq!(output.status.code(), Some(2), "{args:?}");
        assert!(utf8(&output.stderr).contains(expected), "{args:?}: {}", utf8(&output.stderr));
        assert!(output.stdout.is_empty(), "{args:?}");
    }
}

#[test]
fn run_without_violation_exits_with_zero() {
    let output = run_sim(&with_short_run(&["run", "--seed", "1"]));
    assert_eq!(output.status.code(), Some(0), "{}", utf8(&output.stdout));
    assert!(utf8(&output.stdout).ends_with("nothing was found\n"), "{}", utf8(&output.stdout));
    let output = run_sim(&with_short_run(&["run", "--seed", "1", "--json"]));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(report["finding"].is_null() && report["undecided"].as_array().unwrap().is_empty());
}

#[test]
fn seed_from_another_version_runs_with_warning() {
    // The text after `@` identifies the simulator version that printed the seed.
    let output = run_sim(&with_short_run(&["run", "--seed", "1@another"]));
    assert_eq!(output.status.code(), Some(0));
    assert!(utf8(&output.stderr).contains("was printed by version another"));
}

#[test]
fn replay_exits_silently_on_broken_pipe() {
    let mut command = sim_command(&with_short_run(&["replay", "--seed", "1", "--verbose"]));
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut first_line = String::new();
    let mut reader = BufReader::new(child.stdout.take().unwrap());
    reader.read_line(&mut first_line).unwrap();
    assert!(first_line.starts_with("seed 1@"), "{first_line}");
    drop(reader);
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), utf8(&output.stderr)), (Some(0), String::new()));
}

#[test]
fn sweep_reports_seed_count_and_undecided_checks() {
    let output = run_sim(&with_short_run(&["sweep", "--seeds", "0..4", "--jobs", "2", "--json"]));
    assert_eq!(output.status.code(), Some(0), "{}", utf8(&output.stdout));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["seeds"], 4);
    assert!(report["steps"].as_u64().unwrap() > 0);
    for key in ["undecided", "findings"] {
        assert!(report[key].as_array().unwrap().is_empty(), "{report}");
    }
}

#[test]
fn sweep_reports_killed_worker_and_continues() {
    let args = ["sweep", "--seeds", "0..2", "--jobs", "1", "--all", "--time", "86400s", "--json"];
    // Worker processes inherit the limit of one second of CPU time.
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -t 1 && exec \"$@\"", "sh", env!("CARGO_BIN_EXE_raft-sim")]);
    deadline::start();
    let output = command.args(args).output().unwrap();
    let killed_count = utf8(&output.stdout).matches("the simulation process exited").count();
    assert_eq!((output.status.code(), killed_count), (Some(1), 2), "{}", utf8(&output.stdout));
    assert_eq!(utf8(&output.stdout).matches("\"is_unfinished\":true").count(), 2);
}

#[test]
#[ignore = "needs --full"]
fn seed_produces_same_trace_in_optimized_build() {
    let parse_trace = |output: Output| {
        assert!(output.status.success(), "{output:?}");
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        report["trace"].as_str().unwrap().to_owned()
    };
    for seed in ["400", "401", "402", "403"] {
        let args = ["run", "--seed", seed, "--time", "4s", "--json"];
        let mut optimized = cargo::command();
        optimized.args(["run", "--quiet", "--profile=sim", "--package=raft-sim", "--"]);
        optimized.args(args);
        assert_eq!(
            parse_trace(run_sim(&args)),
            parse_trace(optimized.output().unwrap()),
            "seed {seed}"
        );
    }
}

fn has_sigint_handler(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let caught_mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
    // SIGINT is signal 2, which is the second bit of the mask.
    u64::from_str_radix(caught_mask.trim(), 16).unwrap() & 0b10 != 0
}

#[test]
fn interrupted_sweep_prints_partial_report() {
    let args = with_short_run(&["sweep", "--seeds", "0..100000000", "--jobs", "1"]);
    let child = sim_command(&args).stdout(Stdio::piped()).spawn().unwrap();
    while !has_sigint_handler(child.id()) {
        thread::yield_now();
    }
    let kill_status =
        Command::new("sh").args(["-c", &format!("kill -INT {}", child.id())]).status();
    assert!(kill_status.unwrap().success());
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(130));
    assert!(utf8(&output.stdout).starts_with("interrupted before all seeds were run\n"));
}

#[test]
fn shrink_does_nothing_without_violation() {
    let output = run_sim(&with_short_run(&["shrink", "--seed", "1"]));
    assert_eq!(output.status.code(), Some(0));
    assert!(utf8(&output.stdout).ends_with("nothing was found\n"));
    let output = run_sim(&with_short_run(&["shrink", "--seed", "1", "--json"]));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(report["finding"].is_null() && report["seed"] == 1);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "`explore` panics in an optimized build")]
fn explore_stops_at_state_limit() {
    let output = run_sim(&["explore", "entries", "--states", "50", "--json"]);
    assert_eq!(output.status.code(), Some(0), "{}", utf8(&output.stderr));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let scope = &report["scopes"][0];
    assert_eq!((&scope["scope"], &scope["visited"]), (&"entries".into(), &50.into()));
    assert_eq!(scope["is_complete"], false);
    assert!(scope["finding"].is_null());
    let output = run_sim(&["explore", "--list"]);
    assert!(utf8(&output.stdout).lines().any(|line| line.starts_with("entries  ")));
}

#[test]
fn script_prints_each_command_with_its_output() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), "cluster 1\n\nquietly campaign 1\n\nstatus 1\n").unwrap();
    let output = run_sim(&["script", file.path().to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(0));
    let stdout = utf8(&output.stdout);
    assert!(stdout.starts_with("cluster 1\n----\nok\n\n"), "{stdout}");
    assert!(stdout.contains("1: candidate t1 vote=1"), "{stdout}");
}
