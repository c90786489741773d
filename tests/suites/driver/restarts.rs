//! Tests what a restarted node serves before it has a leader. Only the shell stores the commit index
//! while a node runs, so a node that is killed here knows of no commit.

use std::time::Duration;

use raft_state::kv::{KeyRange, PermissionChange};
use raft_wire::Consistency::Stale;
use raft_wire::{AdminRequest, LogRequest, ReplyBody, RequestBody};

use super::access::{ALICE, ROOT, authenticate_clients, cluster_with_auth, request_as};
use super::cluster::{CLIENT, Cluster, ClusterSpec};
use super::permissions::{encoded, permission_request, watch};
use super::snapshots::request_snapshot;

/// Stops `node` cleanly, kills all others, and starts `node` again.
fn restart_alone(cluster: &mut Cluster, node: u16) {
    cluster.peers(node).into_iter().for_each(|peer| cluster.kill(peer));
    restart(cluster, node);
}

fn restart(cluster: &mut Cluster, node: u16) {
    cluster.stop(node, Duration::from_secs(1));
    cluster.run_until("the node stops", |cluster| cluster.stopped_nodes.remove(&node));
    cluster.kill(node);
    cluster.start(node);
}

/// A cluster in which `key` is `new`, and was `old` in the snapshot. Also returns the leader and a
/// follower.
fn cluster_with_old_snapshot() -> (Cluster, u16, u16) {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    assert_eq!(cluster.write(leader, "key", "old"), "done");
    request_snapshot(&mut cluster, leader);
    assert_eq!(cluster.write(leader, "key", "new"), "done");
    cluster.converge();
    (cluster, leader, leader % 3 + 1)
}

fn log_request() -> RequestBody {
    RequestBody::Log(LogRequest { behind: Vec::new(), until: None })
}

#[test]
fn lone_node_rejects_stale_reads_until_it_has_replayed_its_log() {
    let (mut cluster, _, node) = cluster_with_old_snapshot();
    restart_alone(&mut cluster, node);
    cluster.stalled_file_threads.insert(node);
    assert_eq!(cluster.read(node, "key", Stale), "not_yet");
    let query = encoded(|out| AdminRequest::Events { from: 0 }.encode(out));
    for body in [RequestBody::Read { consistency: Stale, query }, log_request()] {
        let reply = cluster.call(node, body);
        assert!(matches!(reply, ReplyBody::Answer { .. } | ReplyBody::Log(_)), "{reply:?}");
    }
    cluster.stalled_file_threads.clear();
    cluster.run_ms(10);
    assert_eq!(cluster.read(node, "key", Stale), "new");
}

#[test]
fn watch_from_now_does_not_start_during_the_replay() {
    let (mut cluster, _, node) = cluster_with_old_snapshot();
    restart(&mut cluster, node);
    cluster.stalled_file_threads.insert(node);
    cluster.run_ms(50);
    assert_eq!(cluster.request(node, watch(&KeyRange::prefix(b""))), "not_yet");
}

#[test]
fn node_that_could_not_store_what_it_served_waits_for_a_leader() {
    let (mut cluster, leader, node) = cluster_with_old_snapshot();
    cluster.no_space_for_log.insert(node);
    assert_eq!(cluster.write(leader, "key", "unstored"), "done");
    cluster.run_ms(50);
    assert_eq!(cluster.read(node, "key", Stale), "unstored");
    restart_alone(&mut cluster, node);
    cluster.no_space_for_log.clear();
    cluster.run_ms(500);
    assert_eq!(cluster.read(node, "key", Stale), "no_leader");
    cluster.start(leader);
    cluster.wait_for_leader();
    cluster.converge();
    assert_eq!(cluster.read(node, "key", Stale), "unstored");
}

#[test]
fn entries_that_a_lost_truncation_has_revived_are_not_applied() {
    let (mut cluster, node, _) = cluster_with_old_snapshot();
    let applied = cluster.applied_index(node);
    cluster.isolate(node);
    cluster.send_put(node, "key", "uncommitted");
    cluster.run_ms(10);
    cluster.no_space_for_log.insert(node);
    cluster.run_until("another leader", |cluster| cluster.leader().is_some_and(|id| id != node));
    cluster.heal();
    cluster.run_until("the entry is replaced", |cluster| cluster.applied_index(node) > applied);
    restart_alone(&mut cluster, node);
    cluster.run_ms(50);
    assert!(cluster.nodes[&node].driver.raft().last_log_id().index > applied, "it is revived");
    assert!(cluster.applied_index(node) <= applied);
    assert_eq!(cluster.read(node, "key", Stale), "no_leader");
}

#[test]
fn node_without_a_stored_commit_waits_for_a_leader() {
    let (mut cluster, _, node) = cluster_with_old_snapshot();
    (1..=3).for_each(|id| cluster.kill(id));
    cluster.start(node);
    cluster.run_ms(500);
    assert_eq!(cluster.read(node, "key", Stale), "no_leader");
}

#[test]
fn stopping_node_serves_nothing_that_it_will_forget() {
    let (mut cluster, leader, node) = cluster_with_old_snapshot();
    cluster.stalled_log_threads.insert(node);
    cluster.stop(node, Duration::from_secs(1));
    cluster.run_ms(5);
    assert_eq!(cluster.write(leader, "key", "late"), "done");
    cluster.run_ms(50);
    assert_eq!(cluster.read(node, "key", Stale), "new");
}

#[test]
fn lone_node_knows_its_admin_but_no_uncommitted_permission() {
    let (mut cluster, leader) = cluster_with_auth(ClusterSpec::default());
    cluster.peers(leader).into_iter().for_each(|peer| cluster.kill(peer));
    let roles = ["admin"].into();
    let promotion = PermissionChange::SetUser { name: "alice", roles };
    cluster.send_as(ROOT, leader, 0, permission_request(&promotion));
    cluster.run_ms(10);
    restart(&mut cluster, leader);
    authenticate_clients(&mut cluster);
    cluster.run_ms(10);
    assert!(request_as(&mut cluster, ROOT, leader, log_request()).starts_with("Log("));
    for client in [ALICE, CLIENT] {
        assert_eq!(request_as(&mut cluster, client, leader, log_request()), "no_leader");
    }
}
