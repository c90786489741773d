//! Snapshots in a whole cluster: taken, kept, sent and installed.

use std::path::Path;
use std::time::Duration;

use raft_consensus::Event;
use raft_model::{Hash128, Index, SnapshotId};
use raft_server::driver::{DriverInput, Notice, SnapshotRules};
use raft_state::kv::CheckpointReport;
use raft_storage::Disk;
use raft_wire::{Consistency, KeptSnapshot, RefusalCode, ReplyBody, RequestBody};

use super::cluster::{Cluster, ON_REQUEST, Shape, member};

/// A cluster that takes snapshots often, with small segments and few entries in memory.
pub(super) fn often() -> Shape {
    let snapshot_rules = SnapshotRules { min_log_bytes: 10_000, ..ON_REQUEST };
    Shape { recent_bytes: 4 << 10, segment_bytes: 16 << 10, snapshot_rules, ..Shape::default() }
}

fn kept(cluster: &mut Cluster, number: u16) -> Vec<KeptSnapshot> {
    match cluster.call(number, RequestBody::Snapshots) {
        ReplyBody::Snapshots(kept) => kept,
        other => panic!("{other:?}"),
    }
}

pub(super) fn take(cluster: &mut Cluster, leader: u16) -> SnapshotId {
    match cluster.call(leader, RequestBody::TakeSnapshot) {
        ReplyBody::Snapshots(taken) => taken[0].id,
        other => panic!("{other:?}"),
    }
}

fn put_many(cluster: &mut Cluster, leader: u16, keys: u32, bytes: usize) {
    let value = "v".repeat(bytes);
    for number in 0..keys {
        assert_eq!(cluster.write(leader, &format!("key{number}"), &value), "done");
    }
}

/// Cuts off a follower and writes this many keys. Returns the leader and that follower.
pub(super) fn cut_off(cluster: &mut Cluster, keys: u32, bytes: usize) -> (u16, u16) {
    let leader = cluster.elect();
    let away = leader % 3 + 1;
    cluster.isolate(away);
    put_many(cluster, leader, keys, bytes);
    (leader, away)
}

fn first(cluster: &mut Cluster, number: u16) -> Index {
    cluster.node(number).driver.raft().status().base.index.next()
}

/// The last checkpoint that a node has reached, and the hash of its state there.
pub(super) fn state_hash(cluster: &mut Cluster, number: u16) -> (Index, u128) {
    match cluster.call(number, RequestBody::Status) {
        ReplyBody::Status(status) => (status.state_hash_index, status.state_hash),
        other => panic!("{other:?}"),
    }
}

pub(super) fn installs(cluster: &Cluster, number: u16) -> usize {
    let is_install = |notice: &&Notice| matches!(notice, Notice::Core(Event::Installed { .. }));
    cluster.notices_of(number).filter(is_install).count()
}

#[test]
fn all_nodes_take_a_requested_snapshot_at_the_same_entry_and_get_the_same_file() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    put_many(&mut cluster, leader, 10, 100);
    let taken = take(&mut cluster, leader);
    cluster.converge();
    cluster.run(20);
    for number in 1..=3 {
        let kept = kept(&mut cluster, number);
        assert_eq!(kept.iter().map(|kept| kept.id).collect::<Vec<_>>(), [taken], "node {number}");
    }
}

#[test]
fn a_snapshot_that_is_due_is_taken_once() {
    let rules = SnapshotRules { min_log_bytes: 15_000, ..ON_REQUEST };
    let (mut cluster, leader) =
        Cluster::elected(Shape { snapshot_rules: rules, ..Shape::default() });
    put_many(&mut cluster, leader, 20, 400);
    cluster.run(20);
    assert_eq!(kept(&mut cluster, leader).len(), 1);
}

#[test]
fn a_requested_snapshot_contains_writes_that_an_earlier_leader_acknowledged_after_its_checkpoint() {
    let mut cluster = Cluster::new(Shape::default());
    let (first, old) = (cluster.elect(), 3);
    if first != old {
        assert_eq!(cluster.request(first, RequestBody::Transfer(Some(member(old).id))), "leader 3");
        assert_eq!(cluster.elect(), old);
    }
    cluster.converge();
    // The checkpoint and the second write arrive while the followers store the first write. So they
    // store both at once, and the old leader can't tell them that these are committed.
    cluster.still.extend([1, 2]);
    cluster.put(old, "k", "u");
    cluster.run(5);
    cluster.ask(old, 0, RequestBody::TakeSnapshot);
    cluster.run(5);
    let put = cluster.put(old, "k", "v");
    cluster.run(5);
    cluster.still.clear();
    assert_eq!(cluster.wait_for(put), "done");
    let ReplyBody::Done { at, .. } = cluster.replies[&put].body else { panic!("it is done") };
    cluster.kill(old);
    cluster.until("another leader", |cluster| cluster.leader().is_some());
    let new = cluster.leader().unwrap();
    assert!(cluster.applied(new) < at.index, "it doesn't know yet what is committed");
    assert!(take(&mut cluster, new).last.index > at.index);
}

#[test]
fn a_snapshot_requested_during_a_failed_leadership_transfer_is_taken() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    cluster.converge();
    // A node that is shutting down doesn't take over leadership.
    let other = leader % 3 + 1;
    cluster.stop(other, Duration::from_secs(5));
    let to = Some(member(other).id);
    let transfer = cluster.ask(leader, 0, RequestBody::Transfer(to));
    let request = cluster.ask(leader, 0, RequestBody::TakeSnapshot);
    assert_eq!(cluster.wait_for(transfer), "transfer_failed");
    assert!(matches!(cluster.reply(request), ReplyBody::Snapshots(_)));
}

#[test]
fn without_space_a_requested_snapshot_is_refused_and_taken_when_there_is_space() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    let other = leader % 3 + 1;
    cluster.full_of_snapshots.extend([leader, other]);
    assert_eq!(cluster.request(leader, RequestBody::TakeSnapshot), "disk_full");
    for _ in 0..2 {
        cluster.run(10_000);
        assert_eq!((kept(&mut cluster, leader), kept(&mut cluster, other)), (vec![], vec![]));
        // This causes another checkpoint.
        put_many(&mut cluster, leader, 1, 10);
        cluster.run(2000);
        cluster.full_of_snapshots.clear();
    }
    for number in 1..=3 {
        assert_eq!(kept(&mut cluster, number).len(), 1, "node {number}");
    }
}

#[test]
fn small_writes_count_with_their_overhead_in_the_log() {
    let rules = SnapshotRules { min_log_bytes: 15_000, ..ON_REQUEST };
    let (mut cluster, leader) =
        Cluster::elected(Shape { snapshot_rules: rules, ..Shape::default() });
    // Each write takes a sector of its own.
    put_many(&mut cluster, leader, 40, 1);
    cluster.run(20);
    assert_eq!(kept(&mut cluster, leader).len(), 1);
}

#[test]
fn a_follower_does_not_take_snapshots_on_request() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    assert_eq!(cluster.request(leader % 3 + 1, RequestBody::TakeSnapshot), "not_leader");
}

#[test]
fn the_file_can_be_read_chunk_by_chunk_and_has_the_hash_of_its_name() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    put_many(&mut cluster, leader, 30, 10_000);
    let snapshot = take(&mut cluster, leader);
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
    let hashed = &file[..file.len() - 64];
    assert_eq!(Hash128::new().bytes(hashed).finish(), snapshot.hash);
    let other = SnapshotId { hash: 0, ..snapshot };
    let request = cluster.ask(leader, 0, RequestBody::SnapshotPiece { snapshot: other, offset: 0 });
    assert_eq!(cluster.wait_for(request), "snapshot_gone");
}

#[test]
fn a_log_with_snapshots_stays_short_and_a_node_starts_from_them() {
    let (mut cluster, leader) = Cluster::elected(often());
    put_many(&mut cluster, leader, 200, 400);
    cluster.converge();
    cluster.run(100);
    for number in 1..=3 {
        assert!(first(&mut cluster, number) > Index(1), "node {number} keeps all of its log");
        assert_eq!(kept(&mut cluster, number).len(), 2);
        cluster.kill(number);
        cluster.start(number);
        cluster.elect();
        cluster.converge();
        assert_eq!(installs(&cluster, number), 0, "it has its own");
    }
    let leader = cluster.elect();
    assert_eq!(cluster.read(leader, "key199", Consistency::Linearizable), "v".repeat(400));
}

#[test]
fn a_member_that_needs_removed_entries_gets_a_snapshot() {
    let mut cluster = Cluster::new(often());
    let (leader, away) = cut_off(&mut cluster, 300, 400);
    cluster.run(50);
    assert!(first(&mut cluster, leader) > Index(2));
    cluster.heal();
    cluster.elect();
    cluster.converge();
    assert_eq!(installs(&cluster, away), 1);
    let begins = first(&mut cluster, away);
    cluster.until("what was before is off its disk", |cluster| {
        let names = cluster.disks[&away].list(Path::new("/data/log")).unwrap();
        // A segment's name contains the index of its first entry.
        let first = |name: &String| name.get(17..37)?.parse().ok().map(Index);
        names.iter().filter_map(first).all(|first| first >= begins)
    });
    let (index, hash) = state_hash(&mut cluster, away);
    assert!(index > Index::ZERO && hash != 0, "a snapshot ends with a checkpoint");
    // The node starts from the snapshot that it has installed.
    cluster.kill(away);
    cluster.start(away);
    cluster.elect();
    cluster.converge();
    assert_eq!(installs(&cluster, away), 1);
    assert!(cluster.halts.is_empty(), "{:?}", cluster.halts);
}

#[test]
fn a_member_that_lags_100_000_entries_in_hundreds_of_segments_gets_them_all() {
    for (min_log_bytes, snapshots) in [(u64::MAX, 0), (100_000, 1)] {
        let rules = SnapshotRules { min_log_bytes, ..ON_REQUEST };
        let mut cluster = Cluster::new(Shape { snapshot_rules: rules, ..often() });
        let (leader, away) = cut_off(&mut cluster, 1, 10);
        for round in 0..500 {
            let puts: Vec<_> = (0..200)
                .map(|number| cluster.put(leader, &format!("key{number}"), &round.to_string()))
                .collect();
            puts.into_iter().for_each(|put| assert_eq!(cluster.wait_for(put), "done"));
        }
        cluster.heal();
        let leader = cluster.elect();
        cluster.converge();
        assert_eq!(installs(&cluster, away), snapshots);
        let status = cluster.node(away).driver.raft().status();
        assert!(status.commit > Index(100_000), "{}", status.commit);
        assert_eq!(state_hash(&mut cluster, away), state_hash(&mut cluster, leader));
        assert!(cluster.halts.is_empty(), "{:?}", cluster.halts);
    }
}

#[test]
fn a_disputed_snapshot_is_not_sent_until_a_majority_has_its_state() {
    let mut cluster = Cluster::new(often());
    let (leader, away) = cut_off(&mut cluster, 300, 400);
    let index = take(&mut cluster, leader).last.index;
    cluster.run(50);
    let (reported, hash) = state_hash(&mut cluster, leader);
    assert_eq!(reported, index);
    let report = |cluster: &mut Cluster, hash| {
        let (from, report) = (member(6 - leader - away), CheckpointReport { index, hash });
        cluster.handle(leader, DriverInput::CheckpointReport { from, report });
    };
    report(&mut cluster, hash ^ 1);
    cluster.heal();
    cluster.run(1000);
    assert_eq!((cluster.leader(), installs(&cluster, away)), (Some(leader), 0));
    report(&mut cluster, hash);
    cluster.converge();
    assert_eq!(installs(&cluster, away), 1);
}

#[test]
fn a_client_gets_no_disputed_snapshot_until_a_majority_has_its_state() {
    let mut cluster = Cluster::new(often());
    let (leader, away) = cut_off(&mut cluster, 10, 400);
    let snapshot = take(&mut cluster, leader);
    cluster.run(50);
    let (index, hash) = state_hash(&mut cluster, leader);
    let read = |cluster: &mut Cluster, hash| {
        let (from, report) = (member(6 - leader - away), CheckpointReport { index, hash });
        cluster.handle(leader, DriverInput::CheckpointReport { from, report });
        cluster.call(leader, RequestBody::SnapshotPiece { snapshot, offset: 0 })
    };
    let refused = read(&mut cluster, hash ^ 1);
    assert!(matches!(refused, ReplyBody::Refused { code: RefusalCode::NotYet, .. }), "{refused:?}");
    assert!(matches!(read(&mut cluster, hash), ReplyBody::Piece(_)));
}

#[test]
fn an_interrupted_snapshot_transfer_continues_where_it_stopped() {
    let rules = SnapshotRules { min_log_bytes: 400_000, ..ON_REQUEST };
    let mut cluster = Cluster::new(Shape { snapshot_rules: rules, ..often() });
    let (leader, away) = cut_off(&mut cluster, 100, 10_000);
    take(&mut cluster, leader);
    take(&mut cluster, leader);
    cluster.run(50);
    assert!(first(&mut cluster, leader) > Index(2));
    let mut reached = 0;
    for _ in 0..10 {
        cluster.heal();
        cluster.elect();
        cluster.run(12);
        let has = cluster.notices.iter().rev().find_map(|(number, notice)| match notice {
            Notice::Core(Event::Receiving { has, .. }) if *number == away => Some(*has),
            _ => None,
        });
        assert!(has.unwrap_or(0) >= reached, "it began again");
        reached = has.unwrap_or(0);
        if installs(&cluster, away) > 0 {
            break;
        }
        cluster.isolate(away);
        cluster.run(5);
    }
    cluster.heal();
    cluster.elect();
    cluster.converge();
    assert_eq!(installs(&cluster, away), 1);
}

#[test]
fn a_partly_received_snapshot_is_deleted_when_the_entries_arrive_first() {
    let mut cluster = Cluster::new(Shape { snapshot_rules: ON_REQUEST, ..often() });
    let (leader, away) = cut_off(&mut cluster, 100, 10_000);
    // The third node takes no snapshots, so it keeps its whole log.
    cluster.full_of_snapshots.insert(6 - leader - away);
    take(&mut cluster, leader);
    take(&mut cluster, leader);
    cluster.until("a log that begins late", |cluster| first(cluster, leader) > Index(2));
    cluster.heal();
    let parts = |cluster: &Cluster| {
        let names = cluster.disks[&away].list(Path::new("/data/snapshots")).unwrap_or_default();
        names.iter().filter(|name| name.ends_with(".part") || *name == "receipt").count()
    };
    cluster.until("a part of it", |cluster| parts(cluster) == 2);
    cluster.kill(leader);
    cluster.until("all entries", |cluster| {
        cluster.leader().is_some_and(|leader| cluster.applied(away) == cluster.applied(leader))
    });
    assert_eq!(installs(&cluster, away), 0);
    cluster.until("nothing is left of it", |cluster| parts(cluster) == 0);
}

#[test]
fn a_new_leader_continues_the_snapshot_transfer_of_the_old_one() {
    let mut cluster = Cluster::new(often());
    let (leader, _) = cut_off(&mut cluster, 100, 10_000);
    cluster.run(50);
    cluster.heal();
    cluster.run(4);
    cluster.kill(leader);
    cluster.elect();
    cluster.start(leader);
    cluster.elect();
    cluster.converge();
    assert!(cluster.halts.is_empty(), "{:?}", cluster.halts);
}

#[test]
fn a_snapshot_transfer_continues_when_the_disk_has_space_again() {
    let mut cluster = Cluster::new(often());
    let (leader, away) = cut_off(&mut cluster, 100, 10_000);
    cluster.run(50);
    assert!(first(&mut cluster, leader) > Index(2));
    cluster.full_of_chunks.insert(away);
    cluster.heal();
    cluster.elect();
    cluster.until("no space for a chunk", |cluster| {
        cluster.notices_of(away).any(|notice| matches!(notice, Notice::NoRoomForChunk(_)))
    });
    cluster.run(300);
    cluster.full_of_chunks.clear();
    cluster.converge();
    assert_eq!(installs(&cluster, away), 1);
}

#[test]
fn a_member_that_receives_a_snapshot_refers_reads_to_the_leader() {
    let mut cluster = Cluster::new(often());
    let (_, away) = cut_off(&mut cluster, 100, 10_000);
    cluster.run(50);
    cluster.files_still.insert(away);
    cluster.heal();
    cluster.until("the transfer", |cluster| {
        cluster.nodes[&away].driver.raft().is_receiving_snapshot()
    });
    let read = cluster.get(away, "key", Consistency::Linearizable);
    let reply = cluster.reply(read);
    let is_referred =
        matches!(reply, ReplyBody::Refused { code: RefusalCode::NotLeader, leader: Some(_), .. });
    assert!(is_referred, "{reply:?}");
    let stale = cluster.get(away, "key", Consistency::Stale);
    assert!(matches!(cluster.reply(stale), ReplyBody::Answer { .. }));
}
