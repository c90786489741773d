//! Nodes that have no memory for more data.

use std::time::Duration;

use raft_model::LogTime;
use raft_server::driver::{Limits, Notice, SnapshotRules};
use raft_state::kv::{
    Action, Command, Condition, Lifetime, Operation, SessionId, TransactionBuilder,
};
use raft_wire::{Consistency, MEMORY_FULL, ReplyBody, RequestBody, StorageKind};

use super::cluster::{Cluster, ON_REQUEST, Shape, id};
use super::permissions::{command, transaction};

/// What a node without data needs, and room for some 50 values.
const SMALL: u64 = 28 << 20;

/// The length of each value.
const VALUE: usize = 60_000;

/// Nodes that may take this much memory.
fn with_memory(max_memory: u64) -> Shape {
    let (recent_bytes, storage) = (256 << 10, StorageKind::Synced);
    Shape { recent_bytes, storage, max_memory: Some(max_memory), ..Shape::default() }
}

/// Puts keys with long values until one is refused. Returns how many were written, and the refusal.
fn fill(cluster: &mut Cluster, leader: u16) -> (u32, String) {
    for number in 0..1000 {
        let put = cluster.put(leader, &format!("k{number:03}"), &"v".repeat(VALUE));
        if cluster.wait_for(put) != "done" {
            let ReplyBody::Refused { text, .. } = &cluster.replies[&put].body else {
                panic!("{:?}", cluster.replies[&put])
            };
            return (number, text.clone());
        }
    }
    panic!("there is no limit");
}

fn reasons(cluster: &mut Cluster, number: u16) -> Vec<String> {
    let reasons = cluster.node(number).driver.status().reasons;
    reasons.into_iter().map(|reason| reason.code).collect()
}

fn delete(cluster: &mut Cluster, leader: u16, key: &str) {
    let delete = cluster.change(leader, Operation::Delete { key: key.as_bytes() });
    assert_eq!(cluster.wait_for(delete), "done");
}

/// Changes a key if the condition holds, with a transaction as gates send it. Returns how that ended.
fn change_if(
    cluster: &mut Cluster,
    leader: u16,
    condition: &Condition<'_>,
    action: &Action<'_>,
) -> String {
    let mut nested = TransactionBuilder::default();
    nested.require(condition).then_do(action);
    let mut builder = TransactionBuilder::default();
    builder.then_do(&Action::Nested(nested.transaction().unwrap()));
    cluster.request(leader, transaction(&builder))
}

#[test]
fn without_memory_data_is_refused_and_deletions_make_room_for_more() {
    let (mut cluster, leader) = Cluster::elected(with_memory(SMALL));
    let (written, refusal) = fill(&mut cluster, leader);
    assert!((45..60).contains(&written), "{written}");
    assert!(refusal.starts_with(MEMORY_FULL), "{refusal}");
    let put = cluster.put(leader, "long", &"v".repeat(VALUE));
    assert_eq!(cluster.wait_for(put), "disk_full", "older clients know this code");
    assert_eq!(cluster.read(leader, "k000", Consistency::Linearizable).len(), VALUE);
    let follower = leader % 3 + 1;
    assert_eq!(cluster.write(follower, "k", "v"), "not_leader");
    cluster.converge();
    for number in 1..=3 {
        assert_eq!(reasons(&mut cluster, number), ["memory_full"], "node {number}");
    }
    delete(&mut cluster, leader, "k000");
    assert_eq!(cluster.write(leader, "k000", "v"), "done");
    cluster.run(10);
    assert_eq!(reasons(&mut cluster, leader), ["memory_low"]);
    for number in 1..40 {
        delete(&mut cluster, leader, &format!("k{number:03}"));
    }
    cluster.run(10);
    assert_eq!(reasons(&mut cluster, leader), Vec::<String>::new());
    let is_told = |it: &&Notice| matches!(it, Notice::MemoryFull(_) | Notice::MemoryHasRoom);
    let told: Vec<&Notice> = cluster.notices_of(leader).filter(is_told).collect();
    assert!(matches!(told[..], [Notice::MemoryFull(_), Notice::MemoryHasRoom]), "{told:?}");
}

#[test]
fn the_member_with_the_least_memory_counts_also_while_it_is_away() {
    let (mut cluster, leader) = Cluster::elected(with_memory(1 << 30));
    let small = leader % 3 + 1;
    cluster.isolate(small);
    cluster.memory_of.insert(small, SMALL);
    cluster.heal();
    cluster.isolate(small);
    let (written, refusal) = fill(&mut cluster, leader);
    assert!((45..60).contains(&written), "{written}");
    assert!(refusal.contains(&format!("node {small} may take 28 MiB")), "{refusal}");
    assert_eq!(reasons(&mut cluster, leader), Vec::<String>::new(), "it has memory itself");
    cluster.memory_of.insert(small, 1 << 30);
    cluster.heal();
    assert_eq!(cluster.write(leader, "k", "v"), "done");
}

#[test]
fn a_member_whose_process_takes_too_much_gets_no_more_data_until_it_takes_less() {
    let (mut cluster, leader) = Cluster::elected(with_memory(1 << 30));
    for excess_memory in [Some(2 << 30), None] {
        let (max_value_bytes, request_timeout) = (64 << 10, Duration::from_secs(10));
        let (history_bytes, max_memory) = (256 << 10, Some(1 << 30));
        cluster.node(leader).driver.set_limits(Limits {
            max_value_bytes,
            max_script_time: Duration::from_secs(2),
            request_timeout,
            history_bytes,
            max_memory,
            excess_memory,
        });
        let put = cluster.put(leader, "k", "v");
        let expected = if excess_memory.is_some() { "disk_full" } else { "done" };
        assert_eq!(cluster.wait_for(put), expected);
        let is_full = reasons(&mut cluster, leader) == ["memory_full"];
        assert_eq!(is_full, excess_memory.is_some());
    }
    let other = leader % 3 + 1;
    cluster.isolate(other);
    cluster.memory_of.insert(other, 0);
    cluster.heal();
    assert_eq!(cluster.write(leader, "other", "v"), "disk_full", "the other one can't take it");
    assert_eq!(cluster.write(leader, "k", "w"), "done", "it takes the place of the value before");
    cluster.isolate(other);
    let put = cluster.put(leader, "other", "v");
    assert_eq!(cluster.wait_for(put), "done", "its process may have ended, and takes nothing then");
}

#[test]
fn without_memory_values_are_replaced_by_those_of_the_same_length() {
    let (mut cluster, leader) = Cluster::elected(with_memory(SMALL));
    cluster.upgrade(leader);
    fill(&mut cluster, leader);
    let lengths = [(VALUE, "done"), (VALUE - 1, "disk_full"), (VALUE + 1, "disk_full")];
    for (length, expected) in lengths {
        assert_eq!(cluster.write(leader, "k000", &"w".repeat(length)), expected, "{length}");
    }
    let value = vec![b'w'; VALUE];
    for (key, expected) in [("k001", "done"), ("none", "disk_full")] {
        let (key, value) = (key.as_bytes(), &value);
        let replace = Action::Replace { key, value };
        let replaced = change_if(&mut cluster, leader, &Condition::present(key), &replace);
        assert_eq!(replaced, expected);
    }
}

#[test]
fn locks_leases_and_counters_have_a_reserve_that_other_small_writes_cannot_use_up() {
    let (mut cluster, leader) = Cluster::elected(with_memory(SMALL));
    cluster.upgrade(leader);
    let operation = Operation::Increment { key: b"counter", by: 9 };
    let increment = command(Command::Change { session: None, operation });
    assert_eq!(cluster.request(leader, increment.clone()), "done");
    assert_eq!(cluster.write(leader, "state", "a leads"), "done");
    fill(&mut cluster, leader);
    assert_eq!(cluster.request(leader, increment.clone()), "done", "the number becomes longer");
    for (key, value, expected) in [
        ("small", "v", "disk_full"),
        ("state", "b leads, and a follows", "done"),
        ("state", &*"v".repeat(100), "done"),
        // Otherwise a value could become long step by step.
        ("state", &*"v".repeat(200), "disk_full"),
    ] {
        assert_eq!(cluster.write(leader, key, value), expected, "{key}: {value}");
    }

    let id = SessionId { name: b"lease", opened_at: LogTime(1) };
    let open = Command::OpenSession { id, timeout: None };
    assert_eq!(cluster.request(leader, command(open)), "done");
    let (key, value) = (b"leased", b"v");
    let leased = Action::PutWithSession { key, value, session: id.name };
    assert_eq!(change_if(&mut cluster, leader, &Condition::absent(key), &leased), "done");
    assert!(cluster.node(leader).store().get(key).is_some());

    let mut lock = |key: &str, length: usize, seconds: u64| {
        let lifetime = Lifetime::TimeToLive(Duration::from_secs(seconds));
        let (key, value) = (key.as_bytes(), &*vec![b'v'; length]);
        let put = Action::Change(Operation::PutFor { key, value, lifetime });
        change_if(&mut cluster, leader, &Condition::absent(key), &put)
    };
    assert_eq!(lock("cached", 10, 24 * 3600), "disk_full", "it would stay for a day");
    assert_eq!(lock("long", 5000, 10), "disk_full");
    assert_eq!(lock("lock", 10, 10), "done");
    // The reserve has (4 MiB + 28 MiB / 64) / 1.25.
    let written = (0..1000).find(|number| lock(&format!("lock{number}"), 3900, 3600) != "done");
    assert!(written.is_some_and(|written| (900..920).contains(&written)), "{written:?}");
    assert_eq!(lock("lock", 10, 10), "done", "it can be renewed");
}

#[test]
fn leases_count_as_memory_and_are_renewed_while_it_is_full() {
    let (mut cluster, leader) = Cluster::elected(with_memory(SMALL));
    cluster.upgrade(leader);
    fill(&mut cluster, leader);
    let mut open = |number: u32| {
        let name = format!("etcd-lease-{number}");
        let id = SessionId { name: name.as_bytes(), opened_at: LogTime(1) };
        cluster.request(leader, command(Command::OpenSession { id, timeout: None }))
    };
    let granted = (0..6000).find(|number| open(*number) != "done");
    assert!(granted.is_some_and(|granted| granted > 4000), "they use the reserve: {granted:?}");
    assert_eq!([open(6000), open(0)], ["disk_full", "done"]);
}

#[test]
fn values_move_together_if_the_process_takes_much_more_than_they_need() {
    let (mut cluster, _) = Cluster::elected(Shape { nodes: 1, ..with_memory(SMALL) });
    assert_eq!(cluster.write(1, "k", &"v".repeat(VALUE)), "done");
    cluster.run(2000);
    let now = cluster.now;
    let is_due = |cluster: &mut Cluster| cluster.node(1).driver.deadline() == Some(now);
    assert!(!is_due(&mut cluster));
    cluster.node(1).driver.note_memory(SMALL);
    assert!(is_due(&mut cluster), "it begins at once");
    cluster.run(3);
    let now = cluster.now;
    assert!(cluster.node(1).driver.deadline() > Some(now), "it has ended");
    assert_eq!(cluster.read(1, "k", Consistency::Linearizable).len(), VALUE);
    for (expected, reason) in [
        (true, "the process still takes as much"),
        (false, "it didn't help the last time either, so the pause is longer"),
        (true, "the pause is over"),
    ] {
        cluster.run(5000);
        cluster.node(1).driver.note_memory(SMALL);
        assert_eq!(cluster.node(1).driver.relocates_values(), expected, "{reason}");
        cluster.run(3);
    }
}

/// Puts a key with a long value. Returns how that ended.
fn put(cluster: &mut Cluster, leader: u16, number: u32) -> String {
    cluster.write(leader, &format!("k{number}"), &"v".repeat(VALUE))
}

/// A cluster whose leader has 32 long values and has begun a snapshot, which its disk doesn't take yet.
/// Returns the leader, and the request for the snapshot.
fn with_slow_snapshot() -> (Cluster, u16, u64) {
    let (mut cluster, leader) = Cluster::elected(with_memory(SMALL));
    for number in 0..32 {
        assert_eq!(put(&mut cluster, leader, number), "done");
    }
    cluster.files_still.insert(leader);
    let snapshot = cluster.ask(leader, 0, RequestBody::TakeSnapshot);
    cluster.run(20);
    (cluster, leader, snapshot)
}

#[test]
fn while_a_snapshot_is_written_what_changes_counts_twice() {
    let (mut cluster, leader, snapshot) = with_slow_snapshot();
    let refused = (0..32).find(|number| put(&mut cluster, leader, *number) == "busy");
    assert!(refused.is_some_and(|number| number > 10), "{refused:?}");
    delete(&mut cluster, leader, "k0");
    cluster.files_still.clear();
    cluster.reply(snapshot);
    assert_eq!(put(&mut cluster, leader, 1), "done");
}

#[test]
fn a_key_that_changes_again_and_again_while_a_snapshot_is_written_is_not_refused() {
    let (mut cluster, leader, _) = with_slow_snapshot();
    let taken = cluster.node(leader).driver.needed_memory();
    for _ in 0..30 {
        cluster.node(leader).driver.note_memory(taken);
        assert_eq!(put(&mut cluster, leader, 0), "done");
    }
}

#[test]
fn keys_that_expire_need_more_memory() {
    let (mut cluster, _) = Cluster::elected(Shape { nodes: 1, ..with_memory(1 << 30) });
    cluster.run(30);
    let hour = Lifetime::TimeToLive(Duration::from_secs(3600));
    let mut needed = vec![cluster.node(1).driver.needed_memory()];
    for (name, lifetime) in [("a", Lifetime::Permanent), ("b", hour)] {
        for number in 10..60 {
            let key = format!("{name}{number}");
            let put = Operation::PutFor { key: key.as_bytes(), value: b"v", lifetime };
            let put = cluster.change(1, put);
            assert_eq!(cluster.wait_for(put), "done");
        }
        needed.push(cluster.node(1).driver.needed_memory());
    }
    let (permanent, expiring) = (needed[1] - needed[0], needed[2] - needed[1]);
    assert!(expiring > permanent + 50 * 100, "{needed:?}");
}

#[test]
fn a_leader_whose_log_was_cut_since_its_start_takes_data() {
    let (mut cluster, first) = Cluster::elected(with_memory(SMALL));
    for number in 0..36 {
        assert_eq!(put(&mut cluster, first, number), "done");
    }
    cluster.converge();
    cluster.isolate(first);
    for number in 0..200 {
        cluster.put(first, &format!("lost{number}"), "v");
    }
    cluster.run(10);
    cluster.kill(first);
    cluster.heal();
    let second = cluster.elect();
    cluster.start(first);
    cluster.converge();
    // The next heartbeats tell the leader that the replay is over.
    cluster.run(30);
    let transfer = cluster.ask(second, 0, RequestBody::Transfer(Some(id(first))));
    assert_eq!(cluster.wait_for(transfer), format!("leader {first}"));
    assert_eq!(cluster.elect(), first);
    cluster.converge();
    assert_eq!(cluster.write(first, "k", "v"), "done");
}

#[test]
fn a_node_without_memory_takes_no_snapshot_before_it_has_applied_its_log() {
    let rules = SnapshotRules { min_log_bytes: 1_000_000, ..ON_REQUEST };
    let (mut cluster, _) =
        Cluster::elected(Shape { nodes: 1, snapshot_rules: rules, ..with_memory(SMALL) });
    cluster.full_of_snapshots.insert(1);
    let (written, _) = fill(&mut cluster, 1);
    cluster.kill(1);
    cluster.full_of_snapshots.clear();
    cluster.notices.clear();
    cluster.start(1);
    cluster.elect();
    let is_saved = |notice: &Notice| matches!(notice, Notice::SnapshotSaved { .. });
    cluster.until("a snapshot", |cluster| cluster.notices_of(1).any(is_saved));
    let caught_up = cluster.notices_of(1).position(|it| matches!(it, Notice::CaughtUp { .. }));
    assert!(caught_up < cluster.notices_of(1).position(is_saved), "{:?}", cluster.notices);
    let get = cluster.get(1, &format!("k{:03}", written - 1), Consistency::Linearizable);
    assert_eq!(cluster.wait_for(get).len(), VALUE);
}

#[test]
fn a_large_state_gets_its_snapshot_at_the_first_checkpoint_after_the_replay() {
    let (mut cluster, leader) = Cluster::elected(with_memory(1 << 30));
    let follower = leader % 3 + 1;
    cluster.full_of_snapshots.insert(follower);
    cluster.call(leader, RequestBody::TakeSnapshot);
    assert_eq!(put(&mut cluster, leader, 0), "done");
    cluster.converge();
    let replayed = cluster.applied(follower);
    cluster.kill(follower);
    cluster.full_of_snapshots.clear();
    cluster.start(follower);
    cluster.node(follower).driver.treat_as_large();
    let newest = |cluster: &mut Cluster| cluster.node(follower).driver.status().snapshot;
    cluster.until("a snapshot", |cluster| newest(cluster).0 > 0);
    assert!(newest(&mut cluster) > replayed);
}

/// A full cluster with a node that needs a snapshot, which doesn't fit beside its present state. Returns
/// that node.
fn with_one_far_behind(storage: StorageKind) -> (Cluster, u16) {
    let shape = Shape { segment_bytes: 64 << 10, storage, ..with_memory(SMALL) };
    let (mut cluster, leader) = Cluster::elected(shape);
    let (written, _) = fill(&mut cluster, leader);
    let take = |cluster: &mut Cluster| {
        cluster.call(leader, RequestBody::TakeSnapshot);
        cluster.run(100);
    };
    take(&mut cluster);
    let away = leader % 3 + 1;
    cluster.kill(away);
    for number in 0..written / 2 {
        delete(&mut cluster, leader, &format!("k{number:03}"));
    }
    fill(&mut cluster, leader);
    take(&mut cluster);
    take(&mut cluster);
    cluster.start(away);
    (cluster, away)
}

/// Like [`with_one_far_behind`], when that node has dropped its data. Its file thread stands still.
fn with_one_loading_in_place(storage: StorageKind) -> (Cluster, u16) {
    let (mut cluster, away) = with_one_far_behind(storage);
    cluster
        .until("it to drop its data", |cluster| cluster.nodes[&away].driver.is_loading_in_place());
    cluster.files_still.insert(away);
    (cluster, away)
}

#[test]
fn a_snapshot_that_does_not_fit_beside_the_present_state_is_loaded_in_its_place() {
    for storage in [StorageKind::Synced, StorageKind::Memory] {
        let (mut cluster, away) = with_one_loading_in_place(storage);
        assert_eq!(cluster.node(away).store().keys(), 0);
        assert_eq!(cluster.read(away, "k000", Consistency::Stale), "no_leader");
        assert_eq!(cluster.read(away, "k000", Consistency::Linearizable), "no_leader");
        let snapshots = cluster.request(away, RequestBody::Snapshots);
        assert_eq!(snapshots, "no_leader", "the snapshot may have users that forbid it");
        let status = cluster.node(away).driver.status();
        assert!(status.applied < status.snapshot, "{status:?}");
        let unready = cluster.node(away).driver.unready();
        assert_eq!(unready.as_deref(), Some("the node loads a snapshot in place of its data"));

        cluster.files_still.clear();
        cluster.converge();
        assert_eq!(cluster.read(away, "k000", Consistency::Stale).len(), VALUE);
        assert_eq!(cluster.halts, []);
    }
}

#[test]
fn a_node_that_loads_in_place_counts_for_the_majority_and_applies_those_entries_later() {
    let (mut cluster, away) = with_one_loading_in_place(StorageKind::Synced);
    let other = away % 3 + 1;
    let leader = other % 3 + 1;
    cluster.kill(other);
    delete(&mut cluster, leader, "k000");
    assert!(cluster.node(away).driver.is_loading_in_place());
    cluster.files_still.clear();
    cluster.converge();
}

#[test]
fn a_node_that_crashes_while_it_loads_in_place_starts_with_that_snapshot() {
    let (mut cluster, away) = with_one_loading_in_place(StorageKind::Synced);
    cluster.kill(away);
    cluster.files_still.clear();
    cluster.notices.clear();
    cluster.start(away);
    cluster.converge();
    assert!(!cluster.notices_of(away).any(|notice| matches!(notice, Notice::LoadingInPlace(_))));
}
