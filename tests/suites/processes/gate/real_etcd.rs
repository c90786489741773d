//! The same requests to the gate and to a real etcd: the same answers.

use std::process::Command;

use raft_test_cluster::harness::{assert_contains, run, tool};

use super::{in_project, python};

/// Runs a comparison, which must find no difference, and returns what it prints.
fn compare(script: &str) -> String {
    run(Command::new("etcd").arg("--version"));
    let gate = tool("raft-gate");
    let mut command = Command::new(python());
    command.arg(in_project("tools/raft-gate/checks").join(script));
    command.arg("--binaries").arg(gate.parent().expect("it is in a folder"));
    run(&mut command).expect(0)
}

#[test]
#[ignore = "needs etcd and redis-py"]
fn the_gate_answers_json_as_a_real_etcd_does() {
    compare("compare_etcd.py");
}

/// `FUZZ_SEED` and `FUZZ_RUNS` choose other sequences, and more of them.
#[test]
#[ignore = "needs etcd and aetcd"]
fn random_requests_over_grpc_get_the_answers_and_events_of_a_real_etcd() {
    let compared = ["events", "later pages", "compacted watches", "fragmented watches", "progress"];
    assert_contains(&compare("compare_random.py"), &compared);
}
