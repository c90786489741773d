//! Differential tests: the gate and a real etcd must give the same responses to the same requests.

use std::process::Command;

use raft_test_cluster::harness::{assert_contains, binary_path, run};

use super::{python_path, repo_path};

/// Runs a comparison, which must find no difference, and returns what it prints.
fn run_comparison(script: &str) -> String {
    run(Command::new("etcd").arg("--version"));
    let gate_binary = binary_path("raft-gate");
    let mut command = Command::new(python_path());
    command.arg(repo_path("tools/raft-gate/checks").join(script));
    command.arg("--binaries").arg(gate_binary.parent().expect("the path should have a parent"));
    run(&mut command).expect_code(0)
}

#[test]
#[ignore = "needs etcd and redis-py"]
fn json_responses_match_real_etcd() {
    run_comparison("compare_etcd.py");
}

/// `FUZZ_SEED` and `FUZZ_RUNS` choose other sequences, and more of them.
#[test]
#[ignore = "needs etcd and aetcd"]
fn random_grpc_requests_match_responses_and_events_of_real_etcd() {
    let expected_coverage =
        ["events", "later pages", "compacted watches", "fragmented watches", "progress"];
    assert_contains(&run_comparison("compare_random.py"), &expected_coverage);
}
