//! Tests leadership while a restarted node replays its log. A replay reads the log from disk, so it
//! lasts for as long as the node's file thread is stalled. The election timeout is 100 ms.

use std::time::Duration;

use raft_server::driver::{DriverInput, NodeEvent};
use raft_wire::{Consistency, RequestBody, StorageKind};

use super::cluster::{Cluster, ClusterSpec, id};
use super::snapshots::request_snapshot;

/// A cluster whose nodes have applied a write, with its leader and its two followers.
fn cluster_with_write() -> (Cluster, u16, [u16; 2]) {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    assert_eq!(cluster.write(leader, "key", "value"), "done");
    cluster.converge();
    cluster.run_ms(20);
    let followers = cluster.peers(leader).try_into().unwrap();
    (cluster, leader, followers)
}

fn restart_with_stalled_replay(cluster: &mut Cluster, node: u16) {
    cluster.kill(node);
    cluster.stalled_file_threads.insert(node);
    cluster.start(node);
}

/// Kills the leader, and notifies the followers that its port is closed.
fn crash_leader(cluster: &mut Cluster, leader: u16) {
    cluster.kill(leader);
    for follower in cluster.peers(leader) {
        cluster.handle(follower, DriverInput::PortClosed(id(leader)));
    }
}

/// Asserts that `node` becomes leader within an election timeout, and accepts a write.
#[track_caller]
fn assert_serves_soon(cluster: &mut Cluster, node: u16) {
    let started_at = cluster.now;
    cluster.run_until("the node leads", |cluster| cluster.leader() == Some(node));
    assert!(cluster.now.since(started_at) < Duration::from_millis(100));
    assert_eq!(cluster.wait_for_leader(), node);
    assert_eq!(cluster.write(node, "key", "other"), "done");
}

pub(super) fn current_term(cluster: &Cluster, node: u16) -> u64 {
    cluster.nodes[&node].driver.raft().term_and_leader().0.0
}

#[test]
fn replaying_node_is_skipped_on_crash_shutdown_and_transfer() {
    let leader_exits: [fn(&mut Cluster, u16); 3] = [
        crash_leader,
        |cluster, leader| cluster.stop(leader, Duration::from_secs(5)),
        |cluster, leader| {
            cluster.send(leader, 1000, RequestBody::Transfer(None));
        },
    ];
    for end_leadership in leader_exits {
        for position in 0..2 {
            let (mut cluster, leader, followers) = cluster_with_write();
            let term = current_term(&cluster, leader);
            restart_with_stalled_replay(&mut cluster, followers[position]);
            cluster.run_ms(30);
            end_leadership(&mut cluster, leader);
            let caught_up = followers[1 - position];
            assert_serves_soon(&mut cluster, caught_up);
            assert_eq!(current_term(&cluster, caught_up), term + 1, "one election is enough");
        }
    }
}

#[test]
fn replaying_node_that_detects_crash_late_still_elects_its_peer() {
    let (mut cluster, leader, [replaying, caught_up]) = cluster_with_write();
    restart_with_stalled_replay(&mut cluster, replaying);
    cluster.run_ms(30);
    cluster.kill(leader);
    cluster.handle(caught_up, DriverInput::PortClosed(id(leader)));
    // The grace period for electing a successor expires during this time.
    cluster.run_ms(15);
    cluster.handle(replaying, DriverInput::PortClosed(id(leader)));
    cluster.run_ms(15);
    assert_eq!(cluster.leader(), Some(caught_up));
}

/// Returns a five-node cluster whose leader has crashed, and the only two followers that have its
/// last entry. The first of them is replaying its log. `positions` selects the two from the list of
/// followers.
fn crashed_with_differing_logs(positions: [usize; 2]) -> (Cluster, [u16; 2]) {
    let (mut cluster, leader) =
        Cluster::start_and_settle(ClusterSpec { node_count: 5, ..ClusterSpec::default() });
    let followers = cluster.peers(leader);
    let up_to_date = positions.map(|position| followers[position]);
    restart_with_stalled_replay(&mut cluster, up_to_date[0]);
    cluster.run_ms(30);
    for lagging in followers.into_iter().filter(|node| !up_to_date.contains(node)) {
        cluster.cut_link(leader, lagging);
    }
    assert_eq!(cluster.write(leader, "newest", "entry"), "done");
    crash_leader(&mut cluster, leader);
    (cluster, up_to_date)
}

#[test]
fn replaying_node_does_not_split_the_vote_among_five_nodes() {
    for positions in [[0, 1], [1, 0], [0, 3], [3, 0], [2, 3], [3, 2]] {
        let (mut cluster, [_, caught_up]) = crashed_with_differing_logs(positions);
        let term = current_term(&cluster, caught_up);
        cluster.run_ms(20);
        let first_leader = cluster.leader().expect("a successor is elected");
        assert!(current_term(&cluster, first_leader) > term);
        cluster.run_until("a leader that serves", |cluster| {
            cluster.leader().is_some_and(|leader| !cluster.stalled_file_threads.contains(&leader))
        });
        assert!(current_term(&cluster, caught_up) <= term + 2, "{positions:?}");
    }
}

#[test]
fn stopping_leader_picks_another_successor_if_the_first_just_restarted() {
    for position in 0..2 {
        for delay_ms in 0..12 {
            let (mut cluster, leader, followers) = cluster_with_write();
            restart_with_stalled_replay(&mut cluster, followers[position]);
            cluster.run_ms(delay_ms);
            cluster.stop(leader, Duration::from_secs(5));
            assert_serves_soon(&mut cluster, followers[1 - position]);
        }
    }
}

#[test]
fn replaying_node_with_newest_log_is_elected_and_transfers_leadership() {
    let (mut cluster, leader, [replaying, caught_up]) = cluster_with_write();
    restart_with_stalled_replay(&mut cluster, replaying);
    cluster.run_ms(30);
    cluster.cut_link(leader, caught_up);
    assert_eq!(cluster.write(leader, "newest", "entry"), "done");
    crash_leader(&mut cluster, leader);
    assert_eq!(cluster.wait_for_leader(), replaying);
    let write = cluster.send_put(replaying, "key", "lost");
    let read = cluster.send_get(replaying, "key", Consistency::Linearizable);
    assert_serves_soon(&mut cluster, caught_up);
    assert_eq!(
        [cluster.wait_for_outcome(write), cluster.wait_for_outcome(read)],
        ["transferring"; 2]
    );
}

#[test]
fn if_all_nodes_replay_one_leads_until_another_has_finished() {
    let (mut cluster, ..) = cluster_with_write();
    (1..=3).for_each(|node| restart_with_stalled_replay(&mut cluster, node));
    let leader = cluster.wait_for_leader();
    let term = current_term(&cluster, leader);
    cluster.run_ms(1000);
    assert_eq!((cluster.leader(), current_term(&cluster, leader)), (Some(leader), term));
    let caught_up = cluster.peers(leader)[0];
    cluster.stalled_file_threads.remove(&caught_up);
    assert_serves_soon(&mut cluster, caught_up);
}

#[test]
fn replaying_node_gets_no_leadership_by_transfer_or_priority() {
    let (mut cluster, leader, [replaying, _]) = cluster_with_write();
    restart_with_stalled_replay(&mut cluster, replaying);
    cluster.run_ms(30);
    assert_eq!(cluster.request(leader, RequestBody::Transfer(Some(id(replaying)))), "no_target");
    cluster.handle(leader, DriverInput::Priority { node: id(replaying), priority: 5 });
    cluster.run_ms(3000);
    assert_eq!(cluster.leader(), Some(leader));
    assert!(!cluster.node(replaying).driver.is_eligible_leader());
    cluster.stalled_file_threads.clear();
    cluster.run_until("the node becomes leader after its replay", |cluster| {
        cluster.leader() == Some(replaying)
    });
}

#[test]
fn replaying_node_is_not_ready_and_logs_its_progress() {
    let (mut cluster, leader, [replaying, _]) = cluster_with_write();
    let entry_count = cluster.applied_index(leader).0;
    restart_with_stalled_replay(&mut cluster, replaying);
    cluster.run_ms(4500);
    let expected = format!("the node is replaying its log: 0 of {entry_count} entries are applied");
    assert_eq!(cluster.node(replaying).driver.unready_reason(), Some(expected));
    let reasons = cluster.node(replaying).driver.status().reasons;
    assert!(reasons.iter().any(|reason| reason.code == "replaying"), "{reasons:?}");
    let progress = NodeEvent::Replaying { applied: 0, entries: entry_count };
    assert_eq!(cluster.node_events(replaying).filter(|event| **event == progress).count(), 2);
    cluster.stalled_file_threads.clear();
    cluster.converge();
    assert_eq!(cluster.node(replaying).driver.unready_reason(), None);
    assert!(
        cluster
            .node_events(replaying)
            .any(|event| *event == NodeEvent::ReplayFinished { entries: entry_count })
    );
}

#[test]
fn replay_finishes_even_if_log_suffix_is_replaced() {
    let (mut cluster, old_leader, _) = cluster_with_write();
    cluster.isolate(old_leader);
    for _ in 0..50 {
        cluster.send_put(old_leader, "key", "never committed");
    }
    cluster.run_ms(20);
    cluster.kill(old_leader);
    let leader = cluster.wait_for_leader();
    cluster.heal();
    cluster.start(old_leader);
    cluster.converge();
    assert!(cluster.applied_index(leader).0 < 50);
    assert_eq!(cluster.node(old_leader).driver.unready_reason(), None);
    let is_replay_finished = |event: &&NodeEvent| matches!(event, NodeEvent::ReplayFinished { .. });
    assert_eq!(cluster.node_events(old_leader).filter(is_replay_finished).count(), 1);
}

#[test]
fn replay_from_slow_disk_does_not_starve_snapshot_transfer() {
    assert_snapshot_overtakes_replay(ClusterSpec::default(), 20);
}

#[test]
fn space_checks_do_not_starve_snapshot_transfer_during_replay() {
    // A node with files checks its space once a second, so another check is due after each read.
    let spec = ClusterSpec { storage: StorageKind::Synced, ..ClusterSpec::default() };
    assert_snapshot_overtakes_replay(spec, 1100);
}

/// Sends a snapshot to a replaying follower, whose file thread takes `task_ms` for each task.
fn assert_snapshot_overtakes_replay(spec: ClusterSpec, task_ms: u32) {
    let (mut cluster, leader) = Cluster::start_and_settle(spec);
    let write_mebibytes = |cluster: &mut Cluster, mebibytes| {
        for _ in 0..32 * mebibytes {
            assert_eq!(cluster.write(leader, "key", &"v".repeat(32 << 10)), "done");
        }
    };
    write_mebibytes(&mut cluster, 64);
    cluster.converge();
    let follower = cluster.peers(leader)[0];
    let replay_end = cluster.applied_index(follower);
    restart_with_stalled_replay(&mut cluster, follower);
    cluster.run_ms(50);
    cluster.isolate(follower);
    for _ in 0..3 {
        write_mebibytes(&mut cluster, 2);
        request_snapshot(&mut cluster, leader);
    }
    cluster.run_until("the follower needs a snapshot", |cluster| {
        cluster.nodes[&leader].driver.raft().status().log_base.index > replay_end
    });
    cluster.heal();
    cluster.run_until("the follower has loaded the snapshot", |cluster| {
        // Reading entries takes longer than applying them.
        cluster.stalled_file_threads.insert(follower);
        cluster.run_ms(task_ms);
        cluster.stalled_file_threads.clear();
        assert_ne!(cluster.applied_index(follower), replay_end, "the whole log was replayed first");
        cluster.applied_index(follower) > replay_end
    });
}

#[test]
fn node_is_not_ready_while_it_persistently_lacks_committed_entries() {
    let (mut cluster, leader) =
        Cluster::start_and_settle(ClusterSpec { max_cache_bytes: 1000, ..ClusterSpec::default() });
    let lagging = cluster.peers(leader)[0];
    cluster.isolate(lagging);
    for _ in 0..20 {
        assert_eq!(cluster.write(leader, "key", &"v".repeat(500)), "done");
    }
    // The leader can't read the entries that the node lacks.
    cluster.stalled_file_threads.insert(leader);
    cluster.heal();
    cluster.run_ms(300);
    let reason = cluster.node(lagging).driver.unready_reason().unwrap_or_default();
    assert!(reason.ends_with(" entries behind the leader"), "{reason}");
    cluster.stalled_file_threads.clear();
    cluster.converge();
    assert_eq!(cluster.node(lagging).driver.unready_reason(), None);
}

#[test]
fn read_at_replaying_node_is_redirected_to_leader() {
    let (mut cluster, _, [replaying, _]) = cluster_with_write();
    restart_with_stalled_replay(&mut cluster, replaying);
    cluster.run_ms(30);
    let outcome = cluster.read(replaying, "key", Consistency::Linearizable);
    assert!(outcome.contains("not_leader"), "{outcome}");
    cluster.stalled_file_threads.clear();
    cluster.converge();
    assert_eq!(cluster.read(replaying, "key", Consistency::Linearizable), "value");
}
