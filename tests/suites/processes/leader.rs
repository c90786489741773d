//! The leader is killed, paused or told to stop while clients write.

use std::thread;
use std::time::Instant;

use raft_ops::daemon::ONE_REQUEST;
use raft_test_cluster::harness::{Cluster, PATIENCE, Shape, wait_for};
use rustix::process::{Signal, kill_process};

use crate::load::Load;

/// How many writes each round of a test waits for, before and after it disturbs the cluster.
const WRITES: u64 = 200;

#[test]
fn every_acknowledged_write_outlives_the_leaders_that_are_killed_under_load() {
    let mut cluster = Cluster::start(&Shape::default());
    let load = Load::start(&cluster, 4);
    for _ in 0..3 {
        load.wait_for_writes(WRITES);
        let leader = cluster.wait_for_leader();
        cluster.node(leader).kill();
        load.wait_for_writes(WRITES);
        cluster.start_node(leader);
        cluster.wait_until_all_answer();
    }
    load.stop_and_check(&cluster);
    cluster.wait_until_all_have_caught_up();
}

#[test]
fn every_acknowledged_write_outlives_a_kill_of_all_nodes_at_once() {
    let mut cluster = Cluster::start(&Shape::default());
    let load = Load::start(&cluster, 4);
    load.wait_for_writes(WRITES);
    cluster.end_all(Signal::KILL);
    cluster.start_all();
    load.wait_for_writes(WRITES);
    load.stop_and_check(&cluster);
}

#[test]
fn a_leader_that_stands_still_is_replaced_and_follows_when_it_goes_on() {
    let mut cluster = Cluster::start(&Shape::default());
    let mut client = cluster.client();
    client.put_until_done("key", "before");
    let stopped = cluster.wait_for_leader();
    cluster.node(stopped).signal(Signal::STOP);
    let mut others = cluster.client_of(cluster.ids().filter(|id| *id != stopped));
    others.put_until_done("key", "while it stood still");
    // The request waits in the socket of the old leader, which still believes that it leads.
    let mut old = cluster.client_of([stopped]);
    cluster.node(stopped).signal(Signal::CONT);
    if let Ok(value) = old.try_get("key") {
        assert_eq!(value.as_deref(), Some("while it stood still"), "it answers from its past");
    }
    cluster.wait_until_all_have_caught_up();
    let mut client = cluster.client();
    assert_eq!(client.get("key").as_deref(), Some("while it stood still"));
}

#[test]
fn a_leader_that_is_told_to_stop_hands_over_and_exits_in_good_order() {
    let mut cluster = Cluster::start(&Shape::default());
    let load = Load::start(&cluster, 2);
    load.wait_for_writes(WRITES);
    stop_the_leader(&mut cluster, &[Signal::TERM]);
    load.wait_for_writes(WRITES);
    load.stop_and_check(&cluster);
}

/// Sends the leader these signals. It must transfer leadership and shut down cleanly.
fn stop_the_leader(cluster: &mut Cluster, signals: &[Signal]) {
    wait_for("a node to be told to stop while it leads", || {
        let leader = cluster.wait_for_leader();
        let process = cluster.node(leader);
        let begun = Instant::now();
        for signal in signals {
            let _ = kill_process(process.pid(), *signal);
        }
        // A busy machine may pause this thread between two signals.
        let is_one_request = begun.elapsed() < ONE_REQUEST / 2;
        let (code, output) = (process.wait(), process.output());
        if !is_one_request && code != 0 {
            cluster.start_node(leader);
            return None;
        }
        assert_eq!(code, 0, "{output}");
        let told = output.lines().find(|line| line.contains(" stopping")).expect("it says so");
        if !told.contains(" leader ") {
            // It has just lost leadership: try again.
            cluster.start_node(leader);
            return None;
        }
        assert!(output.contains(" transfer "), "it handed nothing over: {output}");
        Some(())
    });
}

#[test]
fn a_node_that_is_told_to_stop_while_it_starts_does_so_in_good_order() {
    let mut cluster = Cluster::new(&Shape::default());
    cluster.start_node(1);
    let data = cluster.data_directory(1);
    let deadline = Instant::now() + PATIENCE;
    // A starting node creates its directory early, and takes a while to fill it.
    while !data.exists() {
        assert!(Instant::now() < deadline, "the node makes its directory");
        thread::yield_now();
    }
    cluster.node(1).shut_down();
}

#[test]
fn two_signals_at_once_are_one_request_to_stop_in_good_order() {
    // The program `timeout` does this: it signals the process and its group.
    let in_a_row = [Signal::TERM, Signal::INT, Signal::TERM];
    // Both wait until the process runs again.
    let together = [Signal::STOP, Signal::TERM, Signal::INT, Signal::CONT];
    for signals in [&in_a_row[..], &together] {
        let mut cluster = Cluster::start(&Shape::default());
        stop_the_leader(&mut cluster, signals);
        cluster.wait_for_leader();
    }
}

#[test]
fn a_second_signal_ends_a_node_at_once() {
    // Without the others, the leader can neither transfer leadership nor answer open requests until
    // it steps down.
    let (election_timeout, cluster) = ("10s", "ShutdownTimeout = 10m");
    let mut cluster = Cluster::start(&Shape { election_timeout, cluster, ..Shape::default() });
    let leader = cluster.wait_for_leader();
    for id in cluster.ids().filter(|id| *id != leader) {
        cluster.node(id).signal(Signal::STOP);
    }
    cluster.node(leader).signal(Signal::TERM);
    cluster.node(leader).wait_for_output("stop");
    cluster.node(leader).insist(Signal::TERM);
    assert_eq!(cluster.node(leader).wait(), 143);
}

#[test]
fn a_page_that_the_disk_cannot_back_ends_a_node_as_a_disk_error_does() {
    let mut cluster = Cluster::start(&Shape::default());
    let leader = cluster.wait_for_leader();
    cluster.node(leader).signal(Signal::BUS);
    assert_eq!(cluster.node(leader).wait(), 74);
}

#[test]
fn a_lone_leader_refuses_a_transfer_without_waiting_for_the_timeout() {
    let cluster = Cluster::elected(&Shape::LONE);
    cluster.start_ctl("transfer-leader --timeout 1h --json").ends_with(4, &["no_target"]);
    cluster.start_ctl("transfer-leader 2 --timeout 1h").ends_with(2, &["isn't a member"]);
    cluster.ctl("transfer-leader 1");
}
