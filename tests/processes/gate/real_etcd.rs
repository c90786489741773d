//! The same requests to the gate and to a real etcd: the same answers.

use std::process::Command;

use super::in_project;
use crate::bench::{run, tool};

#[test]
#[ignore = "needs etcd and python3"]
fn the_gate_answers_as_a_real_etcd_does() {
    run(Command::new("etcd").arg("--version"));
    let gate = tool("raft-gate");
    let mut command = Command::new("python3");
    command.arg(in_project("tools/raft-gate/checks/compare_etcd.py"));
    command.arg("--binaries").arg(gate.parent().expect("it is in a folder"));
    run(&mut command).expect(0);
}
