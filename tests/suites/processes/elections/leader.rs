//! Tests in which the leader is killed, paused or shut down while clients write.

use std::thread;
use std::time::Instant;

use raft_ops::daemon::SIGNAL_DEBOUNCE;
use raft_test_cluster::harness::{Cluster, ClusterSpec, WAIT_TIMEOUT, wait_for};
use rustix::process::{Signal, kill_process};

use crate::load::Load;

/// How many writes each round of a test waits for, before and after it disturbs the cluster.
const WRITES_PER_PHASE: u64 = 200;

#[test]
fn acknowledged_writes_survive_leader_kills_under_load() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let load = Load::start(&cluster, 4);
    for _ in 0..3 {
        load.wait_for_writes(WRITES_PER_PHASE);
        let leader = cluster.wait_for_leader();
        cluster.node(leader).kill();
        load.wait_for_writes(WRITES_PER_PHASE);
        cluster.start_node(leader);
        cluster.wait_until_all_respond();
    }
    load.stop_and_check(&cluster);
    cluster.wait_for_convergence();
}

#[test]
fn acknowledged_writes_survive_killing_all_nodes() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let load = Load::start(&cluster, 4);
    load.wait_for_writes(WRITES_PER_PHASE);
    cluster.stop_all(Signal::KILL);
    cluster.start_all();
    load.wait_for_writes(WRITES_PER_PHASE);
    load.stop_and_check(&cluster);
}

#[test]
fn paused_leader_is_replaced_and_follows_after_resuming() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let mut client = cluster.client();
    client.put_until_acked("key", "before");
    let old_leader = cluster.wait_for_leader();
    cluster.node(old_leader).signal(Signal::STOP);
    let mut majority_client = cluster.client_for(cluster.ids().filter(|id| *id != old_leader));
    majority_client.put_until_acked("key", "while it stood still");
    // The request waits in the socket of the old leader, which still believes that it leads.
    let mut old_leader_client = cluster.client_for([old_leader]);
    cluster.node(old_leader).signal(Signal::CONT);
    if let Ok(value) = old_leader_client.try_get("key") {
        assert_eq!(
            value.as_deref(),
            Some("while it stood still"),
            "the old leader served a stale read"
        );
    }
    cluster.wait_for_convergence();
    let mut client = cluster.client();
    assert_eq!(client.get("key").as_deref(), Some("while it stood still"));
}

#[test]
fn leader_transfers_leadership_on_graceful_shutdown() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let load = Load::start(&cluster, 2);
    load.wait_for_writes(WRITES_PER_PHASE);
    shut_down_leader(&mut cluster, &[Signal::TERM]);
    load.wait_for_writes(WRITES_PER_PHASE);
    load.stop_and_check(&cluster);
}

/// Sends the leader these signals. It must transfer leadership and shut down cleanly.
fn shut_down_leader(cluster: &mut Cluster, signals: &[Signal]) {
    wait_for("a node to receive the signals while it is the leader", || {
        let leader = cluster.wait_for_leader();
        let process = cluster.node(leader);
        let started_at = Instant::now();
        for signal in signals {
            let _ = kill_process(process.pid(), *signal);
        }
        // A busy host may pause this thread between two signals.
        let is_one_request = started_at.elapsed() < SIGNAL_DEBOUNCE / 2;
        let (code, output) = (process.wait(), process.output());
        if !is_one_request && code != 0 {
            cluster.start_node(leader);
            return None;
        }
        assert_eq!(code, 0, "{output}");
        let stopping_line = output
            .lines()
            .find(|line| line.contains(" stopping"))
            .expect("the node should log its shutdown");
        if !stopping_line.contains(" leader ") {
            // The node had just lost leadership, so try again.
            cluster.start_node(leader);
            return None;
        }
        assert!(output.contains("[transfer]"), "no leadership transfer: {output}");
        Some(())
    });
}

#[test]
fn node_shuts_down_gracefully_during_startup() {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    cluster.start_node(1);
    let data_dir = cluster.data_directory(1);
    let deadline = Instant::now() + WAIT_TIMEOUT;
    // A starting node creates its directory early, and takes a while to fill it.
    while !data_dir.exists() {
        assert!(Instant::now() < deadline, "the node didn't create its directory");
        thread::yield_now();
    }
    cluster.node(1).shut_down();
}

#[test]
fn simultaneous_signals_count_as_one_shutdown_request() {
    // The program `timeout` does this: it signals the process and its group.
    let consecutive = [Signal::TERM, Signal::INT, Signal::TERM];
    // SIGTERM and SIGINT both stay pending until the process resumes.
    let simultaneous = [Signal::STOP, Signal::TERM, Signal::INT, Signal::CONT];
    for signals in [&consecutive[..], &simultaneous] {
        let mut cluster = Cluster::start(&ClusterSpec::default());
        shut_down_leader(&mut cluster, signals);
        cluster.wait_for_leader();
    }
}

#[test]
fn second_signal_exits_immediately() {
    // Without its followers, the leader can neither transfer leadership nor respond to pending
    // requests until it steps down.
    let (election_timeout, extra_settings) = ("10s", "ShutdownTimeout = 10m");
    let mut cluster =
        Cluster::start(&ClusterSpec { election_timeout, extra_settings, ..ClusterSpec::default() });
    let leader = cluster.wait_for_leader();
    for id in cluster.ids().filter(|id| *id != leader) {
        cluster.node(id).signal(Signal::STOP);
    }
    cluster.node(leader).signal(Signal::TERM);
    cluster.node(leader).wait_for_output("stop");
    cluster.node(leader).signal_until_exit(Signal::TERM);
    // 143 = 128 + SIGTERM.
    assert_eq!(cluster.node(leader).wait(), 143);
}

#[test]
fn sigbus_exits_with_disk_error_code() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let leader = cluster.wait_for_leader();
    cluster.node(leader).signal(Signal::BUS);
    assert_eq!(cluster.node(leader).wait(), 74);
}

#[test]
fn single_node_rejects_transfer_without_waiting_for_timeout() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    cluster.start_ctl("transfer-leader --timeout 1h --json").expect_exit(4, &["no_target"]);
    cluster.start_ctl("transfer-leader 2 --timeout 1h").expect_exit(2, &["isn't a member"]);
    cluster.ctl("transfer-leader 1");
}
