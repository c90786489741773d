//! Tests how a cluster takes, retains, sends and installs snapshots.
//!
//! Snapshots are taken at checkpoints: log entries at which all nodes compare their state hashes. A
//! snapshot is disputed if a peer has reported a different hash and no majority confirms the local
//! one.

use std::path::Path;
use std::time::Duration;

use raft_consensus::Event;
use raft_model::{Hash128, Index, SnapshotId};
use raft_server::driver::{DriverInput, NodeEvent, SnapshotPolicy};
use raft_state::kv::CheckpointReport;
use raft_storage::Disk;
use raft_wire::{Consistency, RejectionCode, ReplyBody, RequestBody, RetainedSnapshot};

use super::cluster::{Cluster, ClusterSpec, MANUAL_SNAPSHOTS, member};

/// Settings with frequent snapshots, small segments and few entries in memory.
pub(super) fn frequent_snapshots() -> ClusterSpec {
    let snapshot_policy = SnapshotPolicy { min_log_bytes: 10_000, ..MANUAL_SNAPSHOTS };
    ClusterSpec {
        max_cache_bytes: 4 << 10,
        segment_bytes: 16 << 10,
        snapshot_policy,
        ..ClusterSpec::default()
    }
}

fn retained_snapshots(cluster: &mut Cluster, node_id: u16) -> Vec<RetainedSnapshot> {
    match cluster.call(node_id, RequestBody::Snapshots) {
        ReplyBody::Snapshots(retained) => retained,
        other => panic!("{other:?}"),
    }
}

pub(super) fn request_snapshot(cluster: &mut Cluster, leader: u16) -> SnapshotId {
    match cluster.call(leader, RequestBody::TakeSnapshot) {
        ReplyBody::Snapshots(snapshots) => snapshots[0].id,
        other => panic!("{other:?}"),
    }
}

fn put_many(cluster: &mut Cluster, leader: u16, key_count: u32, value_len: usize) {
    let value = "v".repeat(value_len);
    for index in 0..key_count {
        assert_eq!(cluster.write(leader, &format!("key{index}"), &value), "done");
    }
}

/// Isolates a follower and writes `key_count` keys. Returns the leader and that follower.
pub(super) fn isolate_follower_and_write(
    cluster: &mut Cluster,
    key_count: u32,
    value_len: usize,
) -> (u16, u16) {
    let leader = cluster.wait_for_leader();
    let lagging = leader % 3 + 1;
    cluster.isolate(lagging);
    put_many(cluster, leader, key_count, value_len);
    (leader, lagging)
}

fn first_index(cluster: &mut Cluster, node_id: u16) -> Index {
    cluster.node(node_id).driver.raft().status().log_base.index.next()
}

/// The last checkpoint that a node has reached, and the hash of its state there.
pub(super) fn checkpoint_hash(cluster: &mut Cluster, node_id: u16) -> (Index, u128) {
    match cluster.call(node_id, RequestBody::Status) {
        ReplyBody::Status(status) => (status.state_hash_index, status.state_hash),
        other => panic!("{other:?}"),
    }
}

pub(super) fn install_count(cluster: &Cluster, node_id: u16) -> usize {
    let is_install =
        |event: &&NodeEvent| matches!(event, NodeEvent::Raft(Event::SnapshotInstalled { .. }));
    cluster.node_events(node_id).filter(is_install).count()
}

#[test]
fn requested_snapshot_is_identical_on_all_nodes() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    put_many(&mut cluster, leader, 10, 100);
    let snapshot = request_snapshot(&mut cluster, leader);
    cluster.converge();
    cluster.run_ms(20);
    for node_id in 1..=3 {
        let retained = retained_snapshots(&mut cluster, node_id);
        assert_eq!(
            retained.iter().map(|retained| retained.id).collect::<Vec<_>>(),
            [snapshot],
            "node {node_id}"
        );
    }
}

#[test]
fn crossing_log_threshold_triggers_one_snapshot() {
    let policy = SnapshotPolicy { min_log_bytes: 15_000, ..MANUAL_SNAPSHOTS };
    let (mut cluster, leader) =
        Cluster::start_and_elect(ClusterSpec { snapshot_policy: policy, ..ClusterSpec::default() });
    put_many(&mut cluster, leader, 20, 400);
    cluster.run_ms(20);
    assert_eq!(retained_snapshots(&mut cluster, leader).len(), 1);
}

#[test]
fn requested_snapshot_includes_writes_acknowledged_by_previous_leader() {
    let mut cluster = Cluster::new(ClusterSpec::default());
    let (initial_leader, old_leader) = (cluster.wait_for_leader(), 3);
    if initial_leader != old_leader {
        assert_eq!(
            cluster.request(initial_leader, RequestBody::Transfer(Some(member(old_leader).id))),
            "leader 3"
        );
        assert_eq!(cluster.wait_for_leader(), old_leader);
    }
    cluster.converge();
    // The checkpoint and the second write arrive while the followers are storing the first write.
    // So they store both entries at once, and the old leader dies before it can announce that they
    // are committed.
    cluster.stalled_log_threads.extend([1, 2]);
    cluster.send_put(old_leader, "k", "u");
    cluster.run_ms(5);
    cluster.send(old_leader, 0, RequestBody::TakeSnapshot);
    cluster.run_ms(5);
    let put = cluster.send_put(old_leader, "k", "v");
    cluster.run_ms(5);
    cluster.stalled_log_threads.clear();
    assert_eq!(cluster.wait_for_outcome(put), "done");
    let ReplyBody::Done { at: write_id, .. } = cluster.replies[&put].body else {
        panic!("expected an acknowledgement")
    };
    cluster.kill(old_leader);
    cluster.run_until("another leader", |cluster| cluster.leader().is_some());
    let new_leader = cluster.leader().unwrap();
    assert!(
        cluster.applied_index(new_leader) < write_id.index,
        "the new leader doesn't know the commit index yet"
    );
    assert!(request_snapshot(&mut cluster, new_leader).last.index > write_id.index);
}

#[test]
fn snapshot_requested_during_failed_leadership_transfer_is_taken() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    cluster.converge();
    // A node that is shutting down doesn't take over leadership.
    let follower = leader % 3 + 1;
    cluster.stop(follower, Duration::from_secs(5));
    let target = Some(member(follower).id);
    let transfer = cluster.send(leader, 0, RequestBody::Transfer(target));
    let request = cluster.send(leader, 0, RequestBody::TakeSnapshot);
    assert_eq!(cluster.wait_for_outcome(transfer), "transfer_failed");
    assert!(matches!(cluster.wait_for_reply(request), ReplyBody::Snapshots(_)));
}

#[test]
fn snapshot_rejected_for_lack_of_space_is_taken_later() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    let follower = leader % 3 + 1;
    cluster.no_space_for_snapshots.extend([leader, follower]);
    assert_eq!(cluster.request(leader, RequestBody::TakeSnapshot), "disk_full");
    for _ in 0..2 {
        cluster.run_ms(10_000);
        assert_eq!(
            (retained_snapshots(&mut cluster, leader), retained_snapshots(&mut cluster, follower)),
            (vec![], vec![])
        );
        // This causes another checkpoint.
        put_many(&mut cluster, leader, 1, 10);
        cluster.run_ms(2000);
        cluster.no_space_for_snapshots.clear();
    }
    for node_id in 1..=3 {
        assert_eq!(retained_snapshots(&mut cluster, node_id).len(), 1, "node {node_id}");
    }
}

#[test]
fn log_overhead_of_small_writes_counts_toward_snapshot_threshold() {
    let policy = SnapshotPolicy { min_log_bytes: 15_000, ..MANUAL_SNAPSHOTS };
    let (mut cluster, leader) =
        Cluster::start_and_elect(ClusterSpec { snapshot_policy: policy, ..ClusterSpec::default() });
    // Each write takes a sector of its own.
    put_many(&mut cluster, leader, 40, 1);
    cluster.run_ms(20);
    assert_eq!(retained_snapshots(&mut cluster, leader).len(), 1);
}

#[test]
fn follower_rejects_snapshot_requests() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    assert_eq!(cluster.request(leader % 3 + 1, RequestBody::TakeSnapshot), "not_leader");
}

#[test]
fn snapshot_downloaded_in_chunks_matches_the_hash_in_its_id() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    put_many(&mut cluster, leader, 30, 10_000);
    let snapshot = request_snapshot(&mut cluster, leader);
    let mut file = Vec::new();
    while (file.len() as u64) < snapshot.bytes {
        let offset = file.len() as u64;
        let ReplyBody::Piece(bytes) =
            cluster.call(leader, RequestBody::SnapshotPiece { snapshot, offset })
        else {
            panic!("no chunk")
        };
        file.extend_from_slice(&bytes);
    }
    // The footer contains the hash and isn't hashed itself.
    let hashed_bytes = &file[..file.len() - 64];
    assert_eq!(Hash128::new().bytes(hashed_bytes).finish(), snapshot.hash);
    let unknown_snapshot = SnapshotId { hash: 0, ..snapshot };
    let request = cluster.send(
        leader,
        0,
        RequestBody::SnapshotPiece { snapshot: unknown_snapshot, offset: 0 },
    );
    assert_eq!(cluster.wait_for_outcome(request), "snapshot_gone");
}

#[test]
fn snapshots_compact_the_log_and_nodes_restart_from_them() {
    let (mut cluster, leader) = Cluster::start_and_elect(frequent_snapshots());
    put_many(&mut cluster, leader, 200, 400);
    cluster.converge();
    cluster.run_ms(100);
    for node_id in 1..=3 {
        assert!(
            first_index(&mut cluster, node_id) > Index(1),
            "node {node_id} keeps all of its log"
        );
        assert_eq!(retained_snapshots(&mut cluster, node_id).len(), 2);
        cluster.kill(node_id);
        cluster.start(node_id);
        cluster.wait_for_leader();
        cluster.converge();
        assert_eq!(install_count(&cluster, node_id), 0, "the node starts from its local snapshot");
    }
    let leader = cluster.wait_for_leader();
    assert_eq!(cluster.read(leader, "key199", Consistency::Linearizable), "v".repeat(400));
}

#[test]
fn member_that_needs_compacted_entries_gets_a_snapshot() {
    let mut cluster = Cluster::new(frequent_snapshots());
    let (leader, lagging) = isolate_follower_and_write(&mut cluster, 300, 400);
    cluster.run_ms(50);
    assert!(first_index(&mut cluster, leader) > Index(2));
    cluster.heal();
    cluster.wait_for_leader();
    cluster.converge();
    assert_eq!(install_count(&cluster, lagging), 1);
    let log_start = first_index(&mut cluster, lagging);
    cluster.run_until("the segments before the snapshot are deleted", |cluster| {
        let names = cluster.disks[&lagging].list(Path::new("/data/log")).unwrap();
        // A segment's name contains the index of its first entry.
        let segment_start = |name: &String| name.get(17..37)?.parse().ok().map(Index);
        names.iter().filter_map(segment_start).all(|segment_start| segment_start >= log_start)
    });
    let (index, hash) = checkpoint_hash(&mut cluster, lagging);
    assert!(index > Index::ZERO && hash != 0, "a snapshot ends with a checkpoint");
    // The node starts from the snapshot that it has installed.
    cluster.kill(lagging);
    cluster.start(lagging);
    cluster.wait_for_leader();
    cluster.converge();
    assert_eq!(install_count(&cluster, lagging), 1);
    assert!(cluster.fatal_errors.is_empty(), "{:?}", cluster.fatal_errors);
}

#[test]
fn member_catches_up_on_100_000_entries_in_hundreds_of_segments() {
    for (min_log_bytes, expected_installs) in [(u64::MAX, 0), (100_000, 1)] {
        let policy = SnapshotPolicy { min_log_bytes, ..MANUAL_SNAPSHOTS };
        let mut cluster =
            Cluster::new(ClusterSpec { snapshot_policy: policy, ..frequent_snapshots() });
        let (leader, lagging) = isolate_follower_and_write(&mut cluster, 1, 10);
        for round in 0..500 {
            let puts: Vec<_> = (0..200)
                .map(|index| cluster.send_put(leader, &format!("key{index}"), &round.to_string()))
                .collect();
            puts.into_iter().for_each(|put| assert_eq!(cluster.wait_for_outcome(put), "done"));
        }
        cluster.heal();
        let leader = cluster.wait_for_leader();
        cluster.converge();
        assert_eq!(install_count(&cluster, lagging), expected_installs);
        let status = cluster.node(lagging).driver.raft().status();
        assert!(status.commit_index > Index(100_000), "{}", status.commit_index);
        assert_eq!(checkpoint_hash(&mut cluster, lagging), checkpoint_hash(&mut cluster, leader));
        assert!(cluster.fatal_errors.is_empty(), "{:?}", cluster.fatal_errors);
    }
}

#[test]
fn disputed_snapshot_is_withheld_from_peers_until_majority_agrees() {
    let mut cluster = Cluster::new(frequent_snapshots());
    let (leader, lagging) = isolate_follower_and_write(&mut cluster, 300, 400);
    let index = request_snapshot(&mut cluster, leader).last.index;
    cluster.run_ms(50);
    let (checkpoint_index, hash) = checkpoint_hash(&mut cluster, leader);
    assert_eq!(checkpoint_index, index);
    let report_hash = |cluster: &mut Cluster, hash| {
        // The report comes from the third node: the node ids add up to 6.
        let (from, report) = (member(6 - leader - lagging), CheckpointReport { index, hash });
        cluster.handle(leader, DriverInput::CheckpointReport { from, report });
    };
    report_hash(&mut cluster, hash ^ 1);
    cluster.heal();
    cluster.run_ms(1000);
    assert_eq!((cluster.leader(), install_count(&cluster, lagging)), (Some(leader), 0));
    report_hash(&mut cluster, hash);
    cluster.converge();
    assert_eq!(install_count(&cluster, lagging), 1);
}

#[test]
fn disputed_snapshot_is_withheld_from_clients_until_majority_agrees() {
    let mut cluster = Cluster::new(frequent_snapshots());
    let (leader, lagging) = isolate_follower_and_write(&mut cluster, 10, 400);
    let snapshot = request_snapshot(&mut cluster, leader);
    cluster.run_ms(50);
    let (index, hash) = checkpoint_hash(&mut cluster, leader);
    let report_hash_and_download = |cluster: &mut Cluster, hash| {
        let (from, report) = (member(6 - leader - lagging), CheckpointReport { index, hash });
        cluster.handle(leader, DriverInput::CheckpointReport { from, report });
        cluster.call(leader, RequestBody::SnapshotPiece { snapshot, offset: 0 })
    };
    let rejection = report_hash_and_download(&mut cluster, hash ^ 1);
    assert!(
        matches!(rejection, ReplyBody::Refused { code: RejectionCode::NotYet, .. }),
        "{rejection:?}"
    );
    assert!(matches!(report_hash_and_download(&mut cluster, hash), ReplyBody::Piece(_)));
}

#[test]
fn interrupted_snapshot_transfer_resumes() {
    let policy = SnapshotPolicy { min_log_bytes: 400_000, ..MANUAL_SNAPSHOTS };
    let mut cluster = Cluster::new(ClusterSpec { snapshot_policy: policy, ..frequent_snapshots() });
    let (leader, lagging) = isolate_follower_and_write(&mut cluster, 100, 10_000);
    request_snapshot(&mut cluster, leader);
    request_snapshot(&mut cluster, leader);
    cluster.run_ms(50);
    assert!(first_index(&mut cluster, leader) > Index(2));
    let mut previous_bytes = 0;
    for _ in 0..10 {
        cluster.heal();
        cluster.wait_for_leader();
        cluster.run_ms(12);
        let received_bytes =
            cluster.events.iter().rev().find_map(|(node_id, event)| match event {
                NodeEvent::Raft(Event::ReceivingSnapshot {
                    stored_bytes: received_bytes, ..
                }) if *node_id == lagging => Some(*received_bytes),
                _ => None,
            });
        assert!(
            received_bytes.unwrap_or(0) >= previous_bytes,
            "the transfer restarted from the beginning"
        );
        previous_bytes = received_bytes.unwrap_or(0);
        if install_count(&cluster, lagging) > 0 {
            break;
        }
        cluster.isolate(lagging);
        cluster.run_ms(5);
    }
    cluster.heal();
    cluster.wait_for_leader();
    cluster.converge();
    assert_eq!(install_count(&cluster, lagging), 1);
}

#[test]
fn partial_snapshot_is_deleted_when_entries_arrive_first() {
    let mut cluster =
        Cluster::new(ClusterSpec { snapshot_policy: MANUAL_SNAPSHOTS, ..frequent_snapshots() });
    let (leader, lagging) = isolate_follower_and_write(&mut cluster, 100, 10_000);
    // The third node takes no snapshots, so it keeps its whole log.
    cluster.no_space_for_snapshots.insert(6 - leader - lagging);
    request_snapshot(&mut cluster, leader);
    request_snapshot(&mut cluster, leader);
    cluster.run_until("the leader compacts its log", |cluster| {
        first_index(cluster, leader) > Index(2)
    });
    cluster.heal();
    // A transfer has a `.part` file for the data and a `receipt` file for its progress.
    let partial_file_count = |cluster: &Cluster| {
        let names = cluster.disks[&lagging].list(Path::new("/data/snapshots")).unwrap_or_default();
        names.iter().filter(|name| name.ends_with(".part") || *name == "receipt").count()
    };
    cluster.run_until("a partial snapshot", |cluster| partial_file_count(cluster) == 2);
    cluster.kill(leader);
    cluster.run_until("all entries", |cluster| {
        cluster
            .leader()
            .is_some_and(|leader| cluster.applied_index(lagging) == cluster.applied_index(leader))
    });
    assert_eq!(install_count(&cluster, lagging), 0);
    cluster
        .run_until("the partial snapshot is deleted", |cluster| partial_file_count(cluster) == 0);
}

#[test]
fn snapshot_transfer_survives_leader_change() {
    let mut cluster = Cluster::new(frequent_snapshots());
    let (leader, _) = isolate_follower_and_write(&mut cluster, 100, 10_000);
    cluster.run_ms(50);
    cluster.heal();
    cluster.run_ms(4);
    cluster.kill(leader);
    cluster.wait_for_leader();
    cluster.start(leader);
    cluster.wait_for_leader();
    cluster.converge();
    assert!(cluster.fatal_errors.is_empty(), "{:?}", cluster.fatal_errors);
}

#[test]
fn snapshot_transfer_resumes_when_disk_has_space_again() {
    let mut cluster = Cluster::new(frequent_snapshots());
    let (leader, lagging) = isolate_follower_and_write(&mut cluster, 100, 10_000);
    cluster.run_ms(50);
    assert!(first_index(&mut cluster, leader) > Index(2));
    cluster.no_space_for_chunks.insert(lagging);
    cluster.heal();
    cluster.wait_for_leader();
    cluster.run_until("no space for a chunk", |cluster| {
        cluster.node_events(lagging).any(|event| matches!(event, NodeEvent::NoSpaceForChunk(_)))
    });
    cluster.run_ms(300);
    cluster.no_space_for_chunks.clear();
    cluster.converge();
    assert_eq!(install_count(&cluster, lagging), 1);
}

#[test]
fn member_receiving_snapshot_redirects_reads_to_leader() {
    let (mut cluster, _) = Cluster::start_and_settle(frequent_snapshots());
    let (_, lagging) = isolate_follower_and_write(&mut cluster, 100, 10_000);
    cluster.run_ms(50);
    cluster.stalled_file_threads.insert(lagging);
    cluster.heal();
    cluster.run_until("the transfer", |cluster| {
        cluster.nodes[&lagging].driver.raft().is_receiving_snapshot()
    });
    let read = cluster.send_get(lagging, "key", Consistency::Linearizable);
    let reply = cluster.wait_for_reply(read);
    let is_redirected =
        matches!(reply, ReplyBody::Refused { code: RejectionCode::NotLeader, leader: Some(_), .. });
    assert!(is_redirected, "{reply:?}");
    let stale_read = cluster.send_get(lagging, "key", Consistency::Stale);
    assert!(matches!(cluster.wait_for_reply(stale_read), ReplyBody::Answer { .. }));
}
