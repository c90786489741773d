//! Tests that slow Lua scripts are reported by `raft-ctl explain`, and to the clients that wait
//! behind them at the gate.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use raft_test_cluster::harness::{Cluster, ClusterSpec, wait_until};

use super::wait_for_cause;
use crate::gate::{Gate, cluster_with_gate};

/// A script that runs until the node aborts it.
const ENDLESS_SCRIPT: &str = "while true do end";

/// Sets a flag when it is dropped, including during a panic.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Makes `client_count` clients run [`ENDLESS_SCRIPT`] with `command` until `observe` returns.
/// `observe` receives the clients' errors.
fn with_slow_scripts(
    gate: &Gate,
    command: &str,
    client_count: usize,
    observe: impl FnOnce(&Receiver<String>),
) {
    let is_finished = AtomicBool::new(false);
    let (error_tx, error_rx) = channel();
    let run_scripts = || {
        let mut client = gate.connect();
        while !is_finished.load(Ordering::Relaxed) {
            let result = redis::cmd(command).arg(ENDLESS_SCRIPT).arg(0).exec(&mut client);
            let error = result.expect_err("the script should time out");
            error_tx.send(error.to_string()).expect("the receiver outlives the clients");
        }
    };
    thread::scope(|scope| {
        let _guard = SetOnDrop(&is_finished);
        for _ in 0..client_count {
            scope.spawn(run_scripts);
        }
        observe(&error_rx);
    });
}

#[test]
fn explains_script_that_blocks_writes() {
    let (cluster, mut gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    gate.process.wait_for_output("cluster_serves");
    let digest: String =
        redis::cmd("SCRIPT").arg("LOAD").arg(ENDLESS_SCRIPT).query(&mut gate.connect()).unwrap();
    let cause = format!("node 1, the leader, was running the script {digest} (up to ");
    with_slow_scripts(&gate, "EVAL", 1, |_| drop(wait_for_cause(&cluster, &[], &cause)));
}

#[test]
fn reads_behind_slow_scripts_report_scripts_not_missing_leader() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let mut gate = Gate::start_with(&cluster, &["--timeout", "2s"]);
    gate.process.wait_for_output("cluster_serves");
    with_slow_scripts(&gate, "EVAL_RO", 24, |errors| {
        wait_until("an error that mentions slow scripts", || {
            let errors: Vec<String> = errors.try_iter().collect();
            assert!(errors.iter().all(|error| !error.contains("no leader")), "{errors:?}");
            errors.iter().any(|error| error.contains("timed out behind slow scripts"))
        });
    });
}
