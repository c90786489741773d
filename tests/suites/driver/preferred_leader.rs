//! Tests leader priorities. The election timeout is 100 ms, so a node counts as stable after one
//! second.

use std::time::Duration;

use raft_server::driver::DriverInput;
use raft_wire::RequestBody;

use super::cluster::{Cluster, ClusterSpec, id};

/// Announces the priority of `node` to all nodes, as its handshakes do.
fn set_priority(cluster: &mut Cluster, node: u16, priority: u16) {
    // No node has the id 0, so these are all running nodes.
    for recipient in cluster.peers(0) {
        cluster.handle(recipient, DriverInput::Priority { node: id(node), priority });
    }
}

/// A cluster, its leader, and a follower that has just been given the priority 5.
fn cluster_with_preferred_follower(spec: ClusterSpec) -> (Cluster, u16, u16) {
    let (mut cluster, leader) = Cluster::start_and_settle(spec);
    let preferred = leader % spec.node_count + 1;
    set_priority(&mut cluster, preferred, 5);
    (cluster, leader, preferred)
}

/// Waits until `node` is the leader, and returns the elapsed whole seconds.
#[track_caller]
fn wait_until_leader(cluster: &mut Cluster, node: u16) -> u64 {
    let started_at = cluster.now;
    cluster.run_until("the node becomes leader", |cluster| cluster.leader() == Some(node));
    cluster.now.since(started_at).as_secs()
}

/// Asserts that `leader` keeps its term for six runs of 700 ms. Calls `between_runs` after each.
#[track_caller]
fn assert_keeps_leadership(
    cluster: &mut Cluster,
    leader: u16,
    mut between_runs: impl FnMut(&mut Cluster),
) {
    let term =
        cluster.node(leader).driver.raft().leadership_term().expect("the node is the leader");
    for _ in 0..6 {
        cluster.run_ms(700);
        between_runs(cluster);
    }
    assert_eq!(cluster.node(leader).driver.raft().leadership_term(), Some(term));
}

#[test]
fn leadership_moves_once_to_the_highest_priority_and_not_between_equal_ones() {
    let (mut cluster, leader, runner_up) = cluster_with_preferred_follower(ClusterSpec::default());
    let (preferred, term) =
        (6 - leader - runner_up, cluster.node(leader).driver.raft().leadership_term().unwrap());
    set_priority(&mut cluster, preferred, 9);
    assert_eq!(wait_until_leader(&mut cluster, preferred), 1);
    assert_eq!(cluster.node(preferred).driver.raft().leadership_term(), Some(term.next()));
    set_priority(&mut cluster, runner_up, 9);
    assert_keeps_leadership(&mut cluster, preferred, |_| {});
}

#[test]
fn transfer_to_node_ahead_of_quorum_leaves_no_write_unknown() {
    let spec = ClusterSpec { node_count: 5, ..ClusterSpec::default() };
    let (mut cluster, leader, preferred) = cluster_with_preferred_follower(spec);
    cluster.run_ms(980);
    cluster.stalled_log_threads.extend((1..=5).filter(|node| ![leader, preferred].contains(node)));
    let write = cluster.send_put(leader, "key", "value");
    cluster.run_until("the transfer starts", |cluster| {
        cluster.node(leader).driver.raft().status().transfer_target.is_some()
    });
    cluster.run_ms(10);
    cluster.stalled_log_threads.clear();
    assert_eq!(cluster.wait_for_outcome(write), "done");
    assert_eq!(wait_until_leader(&mut cluster, preferred), 0);
}

#[test]
fn node_with_flapping_connection_is_not_preferred() {
    let (mut cluster, leader, preferred) = cluster_with_preferred_follower(ClusterSpec::default());
    assert_keeps_leadership(&mut cluster, leader, |cluster| {
        cluster.cut_link(leader, preferred);
        cluster.heal();
    });
    assert_eq!(wait_until_leader(&mut cluster, preferred), 1);
}

#[test]
fn node_with_full_disk_is_ineligible_to_lead_until_it_has_space() {
    let (mut cluster, leader, preferred) = cluster_with_preferred_follower(ClusterSpec::default());
    cluster.no_space_for_log.insert(preferred);
    assert_keeps_leadership(&mut cluster, leader, |cluster| {
        assert_eq!(cluster.write(leader, "key", "value"), "done");
    });
    assert!(!cluster.node(preferred).driver.is_eligible_leader());
    cluster.no_space_for_log.clear();
    wait_until_leader(&mut cluster, preferred);
    assert!(cluster.node(preferred).driver.is_eligible_leader());
}

#[test]
fn node_without_memory_or_client_slots_is_ineligible_to_lead() {
    let (cluster, leader) = Cluster::start_and_settle(ClusterSpec {
        max_memory: Some(1 << 20),
        ..ClusterSpec::single_node()
    });
    assert!(!cluster.nodes[&leader].driver.is_eligible_leader());
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::single_node());
    assert!(cluster.node(leader).driver.is_eligible_leader());
    cluster.handle(leader, DriverInput::ClientsFull(true));
    assert!(!cluster.node(leader).driver.is_eligible_leader());
}

#[test]
fn transfers_to_crashing_node_back_off_exponentially() {
    let (mut cluster, _, preferred) = cluster_with_preferred_follower(ClusterSpec::default());
    for expected_secs in [1, 1, 2, 4, 8] {
        assert_eq!(wait_until_leader(&mut cluster, preferred), expected_secs);
        cluster.run_ms(20);
        cluster.kill(preferred);
        cluster.wait_for_leader();
        cluster.start(preferred);
        set_priority(&mut cluster, preferred, 5);
    }
}

#[test]
fn failed_transfers_back_off_exponentially() {
    let (mut cluster, leader, preferred) = cluster_with_preferred_follower(ClusterSpec::default());
    let is_transferring = |cluster: &mut Cluster| {
        cluster.node(leader).driver.raft().status().transfer_target.is_some()
    };
    for expected_secs in [1, 1, 2, 4] {
        let started_at = cluster.now;
        // The node never stores the last entry, so the transfer can't complete.
        cluster.run_ms(expected_secs * 1000 - 20);
        cluster.stalled_log_threads.insert(preferred);
        cluster.send_put(leader, "key", "value");
        cluster.run_until("a transfer", is_transferring);
        assert_eq!(cluster.now.since(started_at).as_secs(), u64::from(expected_secs));
        cluster.run_until("the transfer fails", |cluster| !is_transferring(cluster));
        cluster.stalled_log_threads.clear();
    }
    assert_eq!(cluster.write(leader, "key", "value"), "done");
}

#[test]
fn leadership_returns_after_manual_transfer_but_not_after_shutdown() {
    let (mut cluster, first_leader, preferred) =
        cluster_with_preferred_follower(ClusterSpec::default());
    wait_until_leader(&mut cluster, preferred);
    cluster.run_ms(20);
    let transfer = RequestBody::Transfer(Some(id(first_leader)));
    assert_eq!(cluster.request(preferred, transfer), format!("leader {first_leader}"));
    assert_eq!(wait_until_leader(&mut cluster, preferred), 1);
    cluster.run_ms(20);
    cluster.stop(preferred, Duration::from_secs(1));
    cluster.run_until("the node has stopped", |cluster| cluster.stopped_nodes.contains(&preferred));
    cluster.kill(preferred);
    let leader = cluster.wait_for_leader();
    assert_keeps_leadership(&mut cluster, leader, |_| {});
}
