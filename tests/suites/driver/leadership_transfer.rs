//! Tests what clients see during a leadership transfer to a follower that is behind.

use std::time::Duration;

use raft_wire::{Consistency, RequestBody};

use super::cluster::{Cluster, ClusterSpec, id};
use super::snapshots::{frequent_snapshots, install_count};

/// Returns a cluster, its leader, and a follower whose stalled disk lacks 1,500 entries.
fn cluster_with_stalled_follower() -> (Cluster, u16, u16) {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    let target = leader % 3 + 1;
    cluster.stalled_log_threads.insert(target);
    for _ in 0..15 {
        for _ in 0..99 {
            cluster.send_put(leader, "key", "old");
        }
        assert_eq!(cluster.write(leader, "key", "old"), "done");
    }
    (cluster, leader, target)
}

/// Requests a transfer, and asserts that it waits for three election timeouts while writes succeed.
fn start_waiting_transfer(cluster: &mut Cluster, leader: u16, target: u16) -> u64 {
    let transfer = cluster.send(leader, 0, RequestBody::Transfer(Some(id(target))));
    let until = cluster.now + Duration::from_millis(300);
    while cluster.now < until {
        assert_eq!(cluster.write(leader, "key", "new"), "done");
    }
    assert_eq!(cluster.outcome(transfer), None);
    transfer
}

#[test]
fn lagging_target_takes_over_under_load_once_it_has_caught_up() {
    let (mut cluster, leader, target) = cluster_with_stalled_follower();
    let transfer = start_waiting_transfer(&mut cluster, leader, target);
    cluster.stalled_log_threads.clear();
    let mut writes = Vec::new();
    cluster.run_until("the transfer ends", |cluster| {
        writes.extend((0..10).map(|_| cluster.send_put(leader, "load", "value")));
        cluster.outcome(transfer).is_some()
    });
    assert_eq!(cluster.wait_for_outcome(transfer), format!("leader {target}"));
    for write in writes {
        assert_ne!(cluster.wait_for_outcome(write), "unknown");
    }
    assert_eq!(cluster.wait_for_leader(), target);
    assert_eq!(cluster.read(target, "key", Consistency::Linearizable), "new");
}

#[test]
fn writes_continue_while_target_receives_a_snapshot() {
    let (mut cluster, leader) = Cluster::start_and_settle(frequent_snapshots());
    let target = leader % 3 + 1;
    cluster.isolate(target);
    for _ in 0..200 {
        assert_eq!(cluster.write(leader, "filler", &"v".repeat(5000)), "done");
    }
    cluster.stalled_file_threads.insert(target);
    cluster.heal();
    cluster.run_ms(30);
    let transfer = start_waiting_transfer(&mut cluster, leader, target);
    cluster.stalled_file_threads.clear();
    assert_eq!(cluster.wait_for_outcome(transfer), format!("leader {target}"));
    assert!(install_count(&cluster, target) > 0);
}

#[test]
fn transfer_to_target_that_never_catches_up_fails_and_rejects_no_write() {
    let (mut cluster, leader, target) = cluster_with_stalled_follower();
    let transfer = start_waiting_transfer(&mut cluster, leader, target);
    cluster.run_until("the transfer ends", |cluster| {
        assert_eq!(cluster.write(leader, "key", "new"), "done");
        cluster.outcome(transfer).is_some()
    });
    assert_eq!(cluster.wait_for_outcome(transfer), "transfer_failed");
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
fn shutdown_replaces_transfer_to_lagging_target() {
    let (mut cluster, leader, target) = cluster_with_stalled_follower();
    let transfer = start_waiting_transfer(&mut cluster, leader, target);
    cluster.stop(leader, Duration::from_secs(5));
    // The node ids add up to 6.
    let successor = 6 - leader - target;
    cluster.run_until("the third node leads", |cluster| cluster.leader() == Some(successor));
    assert_eq!(cluster.wait_for_outcome(transfer), "transfer_failed");
}

#[test]
fn transfer_to_lagging_target_fails_within_the_timeout_of_the_request() {
    let (mut cluster, leader, target) = cluster_with_stalled_follower();
    let transfer = cluster.send(leader, 200, RequestBody::Transfer(Some(id(target))));
    cluster.run_ms(190);
    cluster.stalled_log_threads.clear();
    assert_eq!(cluster.wait_for_outcome(transfer), "transfer_failed");
    cluster.converge();
    assert_eq!(cluster.leader(), Some(leader));
}
