//! Tests nodes whose disks are full.

use std::time::Duration;

use raft_wire::RequestBody;

use super::cluster::{Cluster, ClusterSpec};

#[test]
fn node_with_full_disk_waits_instead_of_spinning() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::single_node());
    cluster.no_space_for_log.insert(leader);
    let put = cluster.send_put(leader, "k", "v");
    cluster.run_ms(200);
    let now = cluster.now;
    let deadline = cluster.node(leader).driver.deadline().expect("a retry is scheduled");
    assert!(deadline > now, "{deadline:?} {now:?}");
    cluster.no_space_for_log.clear();
    assert_eq!(cluster.wait_for_outcome(put), "done");
}

#[test]
fn leader_with_full_disk_rejects_writes_and_transfers_leadership() {
    let (mut cluster, old_leader) = Cluster::start_and_settle(ClusterSpec::default());
    cluster.no_space_for_log.insert(old_leader);
    let first_put = cluster.send_put(old_leader, "k", "v");
    cluster.run_ms(5);
    assert_eq!(cluster.write(old_leader, "k", "w"), "disk_full");
    cluster.run_until("another leader", |cluster| {
        cluster.leader().is_some_and(|leader| leader != old_leader)
    });
    assert_eq!(cluster.wait_for_outcome(first_put), "done", "the followers had stored the write");
    cluster.run_until("the old leader knows the new one", |cluster| {
        cluster.node(old_leader).driver.raft().term_and_leader().1.is_some()
    });
    assert_eq!(cluster.write(old_leader, "k", "w"), "not_leader", "the new leader has space");
    let term = cluster.node(old_leader).driver.raft().term_and_leader().0;
    let new_leader = cluster.leader().unwrap();
    assert_eq!(cluster.write(new_leader, "k", "x"), "done");
    cluster.run_ms(1000);
    assert_eq!(
        cluster.node(new_leader).driver.raft().leadership_term(),
        Some(term),
        "the new leader isn't disrupted"
    );
    cluster.no_space_for_log.clear();
    cluster.converge();
}

/// How long a leader keeps leading after `break_disk`, if its last commit took `commit_ms`.
fn time_to_hand_over(commit_ms: u32, break_disk: fn(&mut Cluster, u16) -> bool) -> Duration {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    cluster.stalled_log_threads.extend(cluster.peers(leader));
    let slow_put = cluster.send_put(leader, "k", "v");
    cluster.run_ms(commit_ms);
    cluster.stalled_log_threads.clear();
    assert_eq!(cluster.wait_for_outcome(slow_put), "done");
    break_disk(&mut cluster, leader);
    let start = cluster.now;
    cluster.send_put(leader, "k", "w");
    cluster.run_until("another leader", |it| it.leader().is_some_and(|new| new != leader));
    cluster.now.since(start)
}

#[test]
fn slow_commit_does_not_delay_the_transfer_from_a_full_disk() {
    let [usual, after_slow_commit] = [0, 140].map(|commit_ms| {
        time_to_hand_over(commit_ms, |cluster, leader| cluster.no_space_for_log.insert(leader))
    });
    assert!(after_slow_commit <= usual, "{after_slow_commit:?}, instead of {usual:?}");
}

#[test]
fn slow_commit_delays_the_transfer_from_a_hung_disk_by_at_most_two_election_timeouts() {
    let [usual, after_slow_commit] = [0, 600].map(|commit_ms| {
        time_to_hand_over(commit_ms, |cluster, leader| cluster.stalled_log_threads.insert(leader))
    });
    let limit = usual + Duration::from_millis(2 * 100);
    assert!(after_slow_commit <= limit, "{after_slow_commit:?}, instead of {usual:?}");
}

#[test]
fn nodes_with_full_disks_vote_and_follow_and_recover_when_there_is_space() {
    let (mut cluster, old_leader) = Cluster::start_and_settle(ClusterSpec::default());
    let full_node = if old_leader == 1 { 2 } else { 1 };
    // The third node: the node ids add up to 6.
    let new_leader = 6 - old_leader - full_node;
    cluster.no_space_for_log.insert(full_node);
    assert_eq!(cluster.write(old_leader, "k", "v"), "done");
    cluster.run_ms(20);
    cluster.kill(old_leader);
    cluster.run_until("the full node has voted", |cluster| cluster.leader() == Some(new_leader));
    let term = cluster.node(new_leader).driver.raft().leadership_term();
    cluster.run_ms(1000);
    assert_eq!(
        cluster.node(new_leader).driver.raft().leadership_term(),
        term,
        "the full node responds to heartbeats"
    );
    let put = cluster.send_put(new_leader, "k", "w");
    cluster.run_ms(100);
    assert_eq!(cluster.outcome(put), None);
    cluster.no_space_for_log.clear();
    assert_eq!(cluster.wait_for_outcome(put), "done");
}

#[test]
fn leader_stays_and_rejects_writes_while_all_disks_are_full() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    cluster.no_space_for_log.extend([1, 2, 3]);
    let first_put = cluster.send_put(leader, "k", "v");
    cluster.run_ms(3000);
    for _ in 0..1100 {
        assert_eq!(
            cluster.write(leader, "k", "w"),
            "disk_full",
            "even while the leader retries the log write"
        );
        cluster.step();
    }
    assert_eq!(cluster.leader(), Some(leader));
    let snapshot_request = cluster.send(leader, 0, RequestBody::TakeSnapshot);
    assert_eq!(
        cluster.wait_for_outcome(snapshot_request),
        "disk_full",
        "there is no space for its entry either"
    );
    cluster.no_space_for_log.clear();
    assert_eq!(cluster.wait_for_outcome(first_put), "done");
}

#[test]
fn snapshot_request_is_rejected_while_log_has_no_space() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    cluster.no_space_for_log.extend([1, 2, 3]);
    for phase in ["before the full disk is detected", "afterwards"] {
        assert_eq!(cluster.request(leader, RequestBody::TakeSnapshot), "disk_full", "{phase}");
    }
}

#[test]
fn node_with_full_disk_shuts_down_cleanly() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    cluster.no_space_for_log.extend([1, 2, 3]);
    cluster.send_put(leader, "k", "v");
    cluster.run_ms(20);
    let follower = if leader == 1 { 2 } else { 1 };
    cluster.stop(follower, Duration::from_secs(5));
    cluster.run_ms(100);
    assert!(cluster.stopped_nodes.contains(&follower));
}
