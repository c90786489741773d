//! Runs unmodified etcd clients while the leader and each gate are killed once.

use std::fs;
use std::path::Path;

use raft_test_cluster::harness::{binary_path, isolated_command, run};

use super::repo_path;

const LOG_TAIL_LINES: usize = 60;

/// Runs a scenario of `etcd_programs.py`, which has the checks. Returns its summary.
fn run_scenario(name: &str) -> String {
    let gate_binary = binary_path("raft-gate");
    let temp_dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut script = isolated_command(Path::new("python3"));
    script.arg(repo_path("tools/raft-gate/checks/etcd_programs.py")).args([name, "--rounds=1"]);
    script.arg("--binaries").arg(gate_binary.parent().expect("the path should have a parent"));
    let output = run(script.env("TMPDIR", temp_dir.path()));
    // A failed scenario leaves its directory behind, so print the tail of each log in it.
    let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let files =
        entries(temp_dir.path()).flat_map(|entry| entries(&entry.path())).map(|entry| entry.path());
    for path in files.filter(|path| path.extension().is_some_and(|ext| ext == "log")) {
        let log = fs::read_to_string(&path).unwrap_or_default();
        let skipped_lines = log.lines().count().saturating_sub(LOG_TAIL_LINES);
        println!("== {}", path.display());
        log.lines().skip(skipped_lines).for_each(|line| println!("{line}"));
    }
    output.expect_code(0)
}

#[test]
#[ignore = "needs etcdctl and python3"]
fn etcdctl_watches_locks_elects_and_mirrors_through_kills() {
    let summary = run_scenario("etcdctl");
    assert!(summary.starts_with("etcdctl: ok"), "{summary}");
}

#[test]
#[ignore = "needs kube-apiserver, etcdctl, openssl and python3"]
fn kube_apiserver_lists_and_watches_match_writes_through_kills() {
    let summary = run_scenario("apiserver");
    assert!(summary.starts_with("apiserver: ok"), "{summary}");
}
