//! Tests nodes that reach their memory limit. They reject writes with the code `disk_full`, except
//! for those that have a reserve; see "Reserves" in docs/guide/reference/limits.md.

use std::time::Duration;

use raft_commands::redis::{self, Reply};
use raft_model::LogTime;
use raft_model::events::LogEvent::{MemoryFull, MemoryHasRoom};
use raft_server::driver::{NodeEvent, NodeLimits, SnapshotPolicy};
use raft_state::kv::{
    Action, Command, Condition, ExpiryPolicy, Operation, SessionId, TransactionBuilder,
};
use raft_wire::{Consistency, MEMORY_FULL, ReplyBody, RequestBody, StorageKind};

use super::cluster::{Cluster, ClusterSpec, MANUAL_SNAPSHOTS, id};
use super::execution::{call, redis_cluster, redis_read, redis_write};
use super::permissions::{command, transaction};

/// The base usage of an empty node, plus space for about 50 values.
const SMALL_MEMORY_LIMIT: u64 = 28 << 20;

const VALUE_LEN: usize = 60_000;

fn spec_with_memory(max_memory: u64) -> ClusterSpec {
    let (max_cache_bytes, storage) = (256 << 10, StorageKind::Synced);
    ClusterSpec { max_cache_bytes, storage, max_memory: Some(max_memory), ..ClusterSpec::default() }
}

/// Puts large values until one is rejected. Returns the number written, and the rejection message.
fn fill_memory(cluster: &mut Cluster, leader: u16) -> (u32, String) {
    for index in 0..1000 {
        let put = cluster.send_put(leader, &format!("k{index:03}"), &"v".repeat(VALUE_LEN));
        if cluster.wait_for_outcome(put) != "done" {
            let ReplyBody::Refused { text, .. } = &cluster.replies[&put].body else {
                panic!("{:?}", cluster.replies[&put])
            };
            return (index, text.clone());
        }
    }
    panic!("the limit was never reached");
}

fn health_codes(cluster: &mut Cluster, node_id: u16) -> Vec<String> {
    let reasons = cluster.node(node_id).driver.status().reasons;
    reasons.into_iter().map(|reason| reason.code).collect()
}

fn delete(cluster: &mut Cluster, leader: u16, key: &str) {
    let delete = cluster.send_write(leader, Operation::Delete { key: key.as_bytes() });
    assert_eq!(cluster.wait_for_outcome(delete), "done");
}

/// Runs `action` if `condition` holds, in a nested transaction like those that the gate sends.
/// Returns the outcome.
fn write_if(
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
fn full_memory_rejects_writes_until_keys_are_deleted() {
    let (mut cluster, leader) = Cluster::start_and_elect(spec_with_memory(SMALL_MEMORY_LIMIT));
    let (written_count, rejection) = fill_memory(&mut cluster, leader);
    assert!((45..60).contains(&written_count), "{written_count}");
    assert!(rejection.starts_with(MEMORY_FULL), "{rejection}");
    let put = cluster.send_put(leader, "long", &"v".repeat(VALUE_LEN));
    assert_eq!(cluster.wait_for_outcome(put), "disk_full", "older clients know this code");
    assert_eq!(cluster.read(leader, "k000", Consistency::Linearizable).len(), VALUE_LEN);
    let follower = leader % 3 + 1;
    assert_eq!(cluster.write(follower, "k", "v"), "not_leader");
    cluster.converge();
    for node_id in 1..=3 {
        assert_eq!(health_codes(&mut cluster, node_id), ["memory_full"], "node {node_id}");
    }
    delete(&mut cluster, leader, "k000");
    assert_eq!(cluster.write(leader, "k000", "v"), "done");
    cluster.run_ms(10);
    assert_eq!(health_codes(&mut cluster, leader), ["memory_low"]);
    for n in 1..40 {
        delete(&mut cluster, leader, &format!("k{n:03}"));
    }
    cluster.run_ms(10);
    assert_eq!(health_codes(&mut cluster, leader), Vec::<String>::new());
    let is_memory_event =
        |event: &&NodeEvent| matches!(event, NodeEvent::Plain(MemoryFull | MemoryHasRoom, _));
    let events: Vec<&NodeEvent> = cluster.node_events(leader).filter(is_memory_event).collect();
    assert!(
        matches!(events[..], [NodeEvent::Plain(MemoryFull, _), NodeEvent::Plain(MemoryHasRoom, _)]),
        "{events:?}"
    );
}

#[test]
fn lowest_member_limit_applies_even_while_that_member_is_disconnected() {
    let (mut cluster, leader) = Cluster::start_and_elect(spec_with_memory(1 << 30));
    let small_node = leader % 3 + 1;
    cluster.isolate(small_node);
    cluster.advertised_memory.insert(small_node, SMALL_MEMORY_LIMIT);
    cluster.heal();
    cluster.isolate(small_node);
    let (written_count, rejection) = fill_memory(&mut cluster, leader);
    assert!((45..60).contains(&written_count), "{written_count}");
    assert!(rejection.contains(&format!("node {small_node} is limited to 28 MiB")), "{rejection}");
    assert_eq!(
        health_codes(&mut cluster, leader),
        ["out_of_sync"],
        "the leader itself has enough memory"
    );
    cluster.advertised_memory.insert(small_node, 1 << 30);
    cluster.heal();
    assert_eq!(cluster.write(leader, "k", "v"), "done");
}

#[test]
fn writes_are_rejected_while_a_member_process_exceeds_its_limit() {
    let (mut cluster, leader) = Cluster::start_and_elect(spec_with_memory(1 << 30));
    for over_limit_usage in [Some(2 << 30), None] {
        let (max_value_bytes, request_timeout) = (64 << 10, Duration::from_secs(10));
        let (history_bytes, max_memory) = (256 << 10, Some(1 << 30));
        cluster.node(leader).driver.set_limits(NodeLimits {
            max_value_bytes,
            max_script_time: Duration::from_secs(2),
            request_timeout,
            history_bytes,
            max_memory,
            over_limit_usage,
        });
        let put = cluster.send_put(leader, "k", "v");
        let expected = if over_limit_usage.is_some() { "disk_full" } else { "done" };
        assert_eq!(cluster.wait_for_outcome(put), expected);
        let is_full = health_codes(&mut cluster, leader) == ["memory_full"];
        assert_eq!(is_full, over_limit_usage.is_some());
    }
    let follower = leader % 3 + 1;
    cluster.isolate(follower);
    cluster.advertised_memory.insert(follower, 0);
    cluster.heal();
    assert_eq!(
        cluster.write(leader, "other", "v"),
        "disk_full",
        "the follower has no memory for a new key"
    );
    assert_eq!(cluster.write(leader, "k", "w"), "done", "the value replaces an existing one");
    cluster.isolate(follower);
    let put = cluster.send_put(leader, "other", "v");
    assert_eq!(
        cluster.wait_for_outcome(put),
        "done",
        "the follower may have exited, which frees its memory"
    );
}

#[test]
fn full_memory_allows_overwrites_of_the_same_length() {
    let (mut cluster, leader) = Cluster::start_and_elect(spec_with_memory(SMALL_MEMORY_LIMIT));
    cluster.wait_for_upgrade(leader);
    fill_memory(&mut cluster, leader);
    let cases = [(VALUE_LEN, "done"), (VALUE_LEN - 1, "disk_full"), (VALUE_LEN + 1, "disk_full")];
    for (length, expected) in cases {
        assert_eq!(cluster.write(leader, "k000", &"w".repeat(length)), expected, "{length}");
    }
    let value = vec![b'w'; VALUE_LEN];
    for (key, expected) in [("k001", "done"), ("none", "disk_full")] {
        let (key, value) = (key.as_bytes(), &value);
        let replace = Action::Replace { key, value };
        let outcome = write_if(&mut cluster, leader, &Condition::present(key), &replace);
        assert_eq!(outcome, expected);
    }
}

#[test]
fn only_locks_leases_and_counters_use_the_reserve() {
    let (mut cluster, leader) = Cluster::start_and_elect(spec_with_memory(SMALL_MEMORY_LIMIT));
    cluster.wait_for_upgrade(leader);
    let operation = Operation::Increment { key: b"counter", by: 9 };
    let increment = command(Command::Change { session: None, operation });
    assert_eq!(cluster.request(leader, increment.clone()), "done");
    assert_eq!(cluster.write(leader, "state", "a leads"), "done");
    fill_memory(&mut cluster, leader);
    assert_eq!(cluster.request(leader, increment.clone()), "done", "the counter may gain a digit");
    for (key, value, expected) in [
        ("small", "v", "disk_full"),
        ("state", "b leads, and a follows", "done"),
        ("state", &*"v".repeat(100), "done"),
        // Otherwise a value could grow large in small steps.
        ("state", &*"v".repeat(200), "disk_full"),
    ] {
        assert_eq!(cluster.write(leader, key, value), expected, "{key}: {value}");
    }

    let id = SessionId { name: b"lease", opened_at: LogTime(1) };
    let open = Command::OpenSession { id, timeout: None };
    assert_eq!(cluster.request(leader, command(open)), "done");
    let (key, value) = (b"leased", b"v");
    let put_with_lease = Action::PutWithSession { key, value, session: id.name };
    assert_eq!(write_if(&mut cluster, leader, &Condition::absent(key), &put_with_lease), "done");
    assert!(cluster.node(leader).store().get(key).is_some());

    let mut lock = |key: &str, length: usize, seconds: u64| {
        let lifetime = ExpiryPolicy::TimeToLive(Duration::from_secs(seconds));
        let (key, value) = (key.as_bytes(), &*vec![b'v'; length]);
        let put = Action::Change(Operation::PutFor { key, value, lifetime });
        write_if(&mut cluster, leader, &Condition::absent(key), &put)
    };
    assert_eq!(lock("cached", 10, 24 * 3600), "disk_full", "a TTL of a day is too long for a lock");
    assert_eq!(lock("long", 5000, 10), "disk_full");
    assert_eq!(lock("lock", 10, 10), "done");
    // The reserve is (4 MiB + 28 MiB / 64) / 1.25.
    let written_count = (0..1000).find(|index| lock(&format!("lock{index}"), 3900, 3600) != "done");
    assert!(
        written_count.is_some_and(|written_count| (900..920).contains(&written_count)),
        "{written_count:?}"
    );
    assert_eq!(lock("lock", 10, 10), "done", "an existing lock can be renewed");
}

#[test]
fn leases_use_memory_and_can_be_renewed_when_it_is_full() {
    let (mut cluster, leader) = Cluster::start_and_elect(spec_with_memory(SMALL_MEMORY_LIMIT));
    cluster.wait_for_upgrade(leader);
    fill_memory(&mut cluster, leader);
    let mut grant_lease = |index: u32| {
        let name = format!("etcd-lease-{index}");
        let id = SessionId { name: name.as_bytes(), opened_at: LogTime(1) };
        cluster.request(leader, command(Command::OpenSession { id, timeout: None }))
    };
    let granted_count = (0..6000).find(|index| grant_lease(*index) != "done");
    assert!(
        granted_count.is_some_and(|granted_count| granted_count > 4000),
        "leases use the reserve: {granted_count:?}"
    );
    assert_eq!([grant_lease(6000), grant_lease(0)], ["disk_full", "done"]);
}

#[test]
fn values_are_defragmented_if_process_memory_far_exceeds_estimate() {
    let (mut cluster, _) = Cluster::start_and_elect(ClusterSpec {
        node_count: 1,
        ..spec_with_memory(SMALL_MEMORY_LIMIT)
    });
    assert_eq!(cluster.write(1, "k", &"v".repeat(VALUE_LEN)), "done");
    cluster.run_ms(2000);
    let now = cluster.now;
    let has_immediate_deadline =
        |cluster: &mut Cluster| cluster.node(1).driver.deadline() == Some(now);
    assert!(!has_immediate_deadline(&mut cluster));
    cluster.node(1).driver.record_memory_usage(SMALL_MEMORY_LIMIT);
    assert!(has_immediate_deadline(&mut cluster), "defragmentation starts immediately");
    cluster.run_ms(3);
    let now = cluster.now;
    assert!(cluster.node(1).driver.deadline() > Some(now), "defragmentation has finished");
    assert_eq!(cluster.read(1, "k", Consistency::Linearizable).len(), VALUE_LEN);
    for (expected, reason) in [
        (true, "the process still uses as much memory"),
        (false, "the last pass didn't help either, so the backoff is longer"),
        (true, "the backoff has elapsed"),
    ] {
        cluster.run_ms(5000);
        cluster.node(1).driver.record_memory_usage(SMALL_MEMORY_LIMIT);
        assert_eq!(cluster.node(1).driver.is_defragmenting(), expected, "{reason}");
        cluster.run_ms(3);
    }
}

#[test]
fn defragmentation_starts_early_for_large_excess_and_skips_backoff_if_excess_grows() {
    let spec = ClusterSpec { node_count: 1, ..spec_with_memory(1 << 30) };
    let (mut cluster, _) = Cluster::start_and_elect(spec);
    for (usage_mib, expected, reason) in [
        (300, false, "the excess is less than half of the room"),
        (400, true, "new data would soon use up the room"),
        (410, false, "the allocator needs time to release memory"),
        (350, false, "the pass has helped"),
        (450, true, "the last pass can't have removed this excess"),
    ] {
        cluster.node(1).driver.record_memory_usage(usage_mib << 20);
        assert_eq!(cluster.node(1).driver.is_defragmenting(), expected, "{reason}");
        cluster.run_ms(3);
    }
}

/// Deletions have left gaps since the last pass, but new data has used as many as it removed.
#[test]
fn defragmentation_skips_backoff_if_process_grows_near_limit_with_constant_excess() {
    let spec = ClusterSpec { node_count: 1, ..spec_with_memory(32 << 20) };
    let (mut cluster, _) = Cluster::start_and_elect(spec);
    let mut has_started_pass = |index| {
        assert_eq!(put_large(&mut cluster, 1, index), "done");
        let driver = &mut cluster.node(1).driver;
        driver.record_memory_usage(driver.estimated_memory() + (5 << 20));
        driver.is_defragmenting()
    };
    let pass_count = (0..70).filter(|index| has_started_pass(*index)).count();
    // The process grows by 5 MiB, which is five times the margin.
    assert!((4..=7).contains(&pass_count), "{pass_count}");
}

/// Puts a large value, and returns the outcome.
fn put_large(cluster: &mut Cluster, leader: u16, index: u32) -> String {
    cluster.write(leader, &format!("k{index}"), &"v".repeat(VALUE_LEN))
}

/// A cluster whose leader holds `value_count` large values and has started a snapshot, with its file
/// thread stalled. Also returns the leader and the id of the snapshot request.
fn cluster_with_stalled_snapshot(value_count: u32) -> (Cluster, u16, u64) {
    let (mut cluster, leader) = Cluster::start_and_elect(spec_with_memory(SMALL_MEMORY_LIMIT));
    for index in 0..value_count {
        assert_eq!(put_large(&mut cluster, leader, index), "done");
    }
    cluster.stalled_file_threads.insert(leader);
    let snapshot_request = cluster.send(leader, 0, RequestBody::TakeSnapshot);
    cluster.run_ms(20);
    (cluster, leader, snapshot_request)
}

#[test]
fn values_overwritten_during_snapshot_count_twice() {
    let (mut cluster, leader, snapshot_request) = cluster_with_stalled_snapshot(32);
    let first_rejected = (0..32).find(|index| put_large(&mut cluster, leader, *index) == "busy");
    assert!(first_rejected.is_some_and(|index| index > 10), "{first_rejected:?}");
    // A write that needs no memory doesn't overtake the retry, which may come within a second.
    assert_eq!(cluster.write(leader, "k31", ""), "busy");
    // A session must not expire meanwhile.
    let id = SessionId { name: b"lock", opened_at: LogTime(5) };
    assert_eq!(
        cluster.request(leader, command(Command::OpenSession { id, timeout: None })),
        "done"
    );
    cluster.run_ms(1000);
    assert_eq!(cluster.node(leader).driver.metrics().shed_writes, 0);
    delete(&mut cluster, leader, "k0");
    cluster.stalled_file_threads.clear();
    cluster.wait_for_reply(snapshot_request);
    assert_eq!(put_large(&mut cluster, leader, 1), "done");
}

#[test]
fn values_deleted_during_snapshot_count_until_it_is_written() {
    let (mut cluster, leader, snapshot_request) = cluster_with_stalled_snapshot(48);
    (0..48).for_each(|index| delete(&mut cluster, leader, &format!("k{index}")));
    let added_count = (0..48).find(|index| put_large(&mut cluster, leader, 100 + index) == "busy");
    // The node has room for about 50 values, and the estimate adds a quarter only to the new ones.
    assert!(added_count.is_some_and(|count| (5..18).contains(&count)), "{added_count:?}");
    cluster.stalled_file_threads.clear();
    cluster.wait_for_reply(snapshot_request);
    cluster.run_ms(1000);
    (0..48).for_each(|index| assert_eq!(put_large(&mut cluster, leader, 100 + index), "done"));
}

#[test]
fn repeated_overwrites_of_one_key_during_snapshot_are_accepted() {
    let (mut cluster, leader, _) = cluster_with_stalled_snapshot(32);
    let used_bytes = cluster.node(leader).driver.estimated_memory();
    for _ in 0..30 {
        cluster.node(leader).driver.record_memory_usage(used_bytes);
        assert_eq!(put_large(&mut cluster, leader, 0), "done");
    }
}

#[test]
fn keys_that_expire_need_more_memory() {
    let (mut cluster, _) =
        Cluster::start_and_elect(ClusterSpec { node_count: 1, ..spec_with_memory(1 << 30) });
    cluster.run_ms(30);
    let one_hour = ExpiryPolicy::TimeToLive(Duration::from_secs(3600));
    let mut estimates = vec![cluster.node(1).driver.estimated_memory()];
    for (name, lifetime) in [("a", ExpiryPolicy::Permanent), ("b", one_hour)] {
        for index in 10..60 {
            let key = format!("{name}{index}");
            let put = Operation::PutFor { key: key.as_bytes(), value: b"v", lifetime };
            let put = cluster.send_write(1, put);
            assert_eq!(cluster.wait_for_outcome(put), "done");
        }
        estimates.push(cluster.node(1).driver.estimated_memory());
    }
    let (permanent_bytes, expiring_bytes) =
        (estimates[1] - estimates[0], estimates[2] - estimates[1]);
    assert!(expiring_bytes > permanent_bytes + 50 * 100, "{estimates:?}");
}

#[test]
fn leader_whose_log_was_truncated_since_startup_accepts_writes() {
    let (mut cluster, old_leader) = Cluster::start_and_elect(spec_with_memory(SMALL_MEMORY_LIMIT));
    for index in 0..36 {
        assert_eq!(put_large(&mut cluster, old_leader, index), "done");
    }
    cluster.converge();
    cluster.isolate(old_leader);
    for index in 0..200 {
        cluster.send_put(old_leader, &format!("lost{index}"), "v");
    }
    cluster.run_ms(10);
    cluster.kill(old_leader);
    cluster.heal();
    let new_leader = cluster.wait_for_leader();
    cluster.start(old_leader);
    cluster.converge();
    // The leader learns from the next heartbeat round that the replay has finished.
    cluster.run_ms(30);
    let transfer = cluster.send(new_leader, 0, RequestBody::Transfer(Some(id(old_leader))));
    assert_eq!(cluster.wait_for_outcome(transfer), format!("leader {old_leader}"));
    assert_eq!(cluster.wait_for_leader(), old_leader);
    cluster.converge();
    assert_eq!(cluster.write(old_leader, "k", "v"), "done");
}

#[test]
fn node_with_full_memory_takes_no_snapshot_during_replay() {
    let policy = SnapshotPolicy { min_log_bytes: 1_000_000, ..MANUAL_SNAPSHOTS };
    let (mut cluster, _) = Cluster::start_and_elect(ClusterSpec {
        node_count: 1,
        snapshot_policy: policy,
        ..spec_with_memory(SMALL_MEMORY_LIMIT)
    });
    cluster.no_space_for_snapshots.insert(1);
    let (written_count, _) = fill_memory(&mut cluster, 1);
    cluster.kill(1);
    cluster.no_space_for_snapshots.clear();
    cluster.events.clear();
    cluster.start(1);
    cluster.wait_for_leader();
    let is_saved = |event: &NodeEvent| matches!(event, NodeEvent::SnapshotSaved { .. });
    cluster.run_until("a snapshot", |cluster| cluster.node_events(1).any(is_saved));
    let replay_finished_position = cluster
        .node_events(1)
        .position(|node_event| matches!(node_event, NodeEvent::ReplayFinished { .. }));
    assert!(
        replay_finished_position < cluster.node_events(1).position(is_saved),
        "{:?}",
        cluster.events
    );
    let get = cluster.send_get(1, &format!("k{:03}", written_count - 1), Consistency::Linearizable);
    assert_eq!(cluster.wait_for_outcome(get).len(), VALUE_LEN);
}

#[test]
fn large_state_is_snapshotted_at_first_checkpoint_after_replay() {
    let (mut cluster, leader) = Cluster::start_and_elect(spec_with_memory(1 << 30));
    let follower = leader % 3 + 1;
    cluster.no_space_for_snapshots.insert(follower);
    cluster.call(leader, RequestBody::TakeSnapshot);
    assert_eq!(put_large(&mut cluster, leader, 0), "done");
    cluster.converge();
    let replay_end = cluster.applied_index(follower);
    cluster.kill(follower);
    cluster.no_space_for_snapshots.clear();
    cluster.start(follower);
    cluster.node(follower).driver.treat_data_as_large();
    let snapshot_index = |cluster: &mut Cluster| cluster.node(follower).driver.status().snapshot;
    cluster.run_until("a snapshot", |cluster| snapshot_index(cluster).0 > 0);
    assert!(snapshot_index(&mut cluster) > replay_end);
}

/// Returns a full cluster, and a node that needs a snapshot which doesn't fit in memory alongside
/// its current state.
fn cluster_needing_snapshot(storage: StorageKind) -> (Cluster, u16) {
    let spec =
        ClusterSpec { segment_bytes: 64 << 10, storage, ..spec_with_memory(SMALL_MEMORY_LIMIT) };
    let (mut cluster, leader) = Cluster::start_and_elect(spec);
    let (written_count, _) = fill_memory(&mut cluster, leader);
    let take_snapshot = |cluster: &mut Cluster| {
        cluster.call(leader, RequestBody::TakeSnapshot);
        cluster.run_ms(100);
    };
    take_snapshot(&mut cluster);
    let lagging = leader % 3 + 1;
    cluster.kill(lagging);
    for index in 0..written_count / 2 {
        delete(&mut cluster, leader, &format!("k{index:03}"));
    }
    fill_memory(&mut cluster, leader);
    take_snapshot(&mut cluster);
    take_snapshot(&mut cluster);
    cluster.start(lagging);
    (cluster, lagging)
}

/// Like `cluster_needing_snapshot`, but the node has already dropped its data, and its file thread
/// is stalled.
fn cluster_loading_in_place(storage: StorageKind) -> (Cluster, u16) {
    let (mut cluster, lagging) = cluster_needing_snapshot(storage);
    cluster.run_until("the node drops its data", |cluster| {
        cluster.nodes[&lagging].driver.is_loading_in_place()
    });
    cluster.stalled_file_threads.insert(lagging);
    (cluster, lagging)
}

#[test]
fn snapshot_too_large_to_coexist_with_state_is_loaded_in_place() {
    for storage in [StorageKind::Synced, StorageKind::Memory] {
        let (mut cluster, lagging) = cluster_loading_in_place(storage);
        assert_eq!(cluster.node(lagging).store().key_count(), 0);
        assert_eq!(cluster.read(lagging, "k000", Consistency::Stale), "no_leader");
        assert_eq!(cluster.read(lagging, "k000", Consistency::Linearizable), "no_leader");
        let outcome = cluster.request(lagging, RequestBody::Snapshots);
        assert_eq!(
            outcome, "no_leader",
            "the snapshot may contain permissions that forbid the request"
        );
        let status = cluster.node(lagging).driver.status();
        assert!(status.applied < status.snapshot, "{status:?}");
        let unready_reason = cluster.node(lagging).driver.unready_reason();
        assert_eq!(
            unready_reason.as_deref(),
            Some("the node is replacing its data with a snapshot")
        );

        cluster.stalled_file_threads.clear();
        cluster.converge();
        assert_eq!(cluster.read(lagging, "k000", Consistency::Stale).len(), VALUE_LEN);
        assert_eq!(cluster.fatal_errors, []);
    }
}

#[test]
fn node_loading_in_place_counts_toward_quorum_and_applies_entries_later() {
    let (mut cluster, lagging) = cluster_loading_in_place(StorageKind::Synced);
    let follower = lagging % 3 + 1;
    let leader = follower % 3 + 1;
    cluster.kill(follower);
    delete(&mut cluster, leader, "k000");
    assert!(cluster.node(lagging).driver.is_loading_in_place());
    cluster.stalled_file_threads.clear();
    cluster.converge();
}

#[test]
fn node_crashing_during_in_place_load_restarts_from_that_snapshot() {
    let (mut cluster, lagging) = cluster_loading_in_place(StorageKind::Synced);
    cluster.kill(lagging);
    cluster.stalled_file_threads.clear();
    cluster.events.clear();
    cluster.start(lagging);
    cluster.converge();
    assert!(
        !cluster.node_events(lagging).any(|event| matches!(event, NodeEvent::LoadingInPlace(_)))
    );
}

#[test]
fn consumer_can_drain_stream_at_memory_limit() {
    let (mut cluster, leader) = redis_cluster(spec_with_memory(SMALL_MEMORY_LIMIT));
    let mut run = |text: &str| call(&mut cluster, leader, redis_write(text));
    assert_eq!(run("XGROUP CREATE jobs workers 0 MKSTREAM"), Reply::OK);
    let mut ids = Vec::new();
    // Smaller jobs fill the memory that the larger ones have left.
    for job_bytes in [VALUE_LEN, 1000, 10] {
        let rejection = (0..1000).find_map(|_| {
            let id = format!("{}-0", ids.len() + 1);
            let reply = run(&format!("XADD jobs {id} job {}", "v".repeat(job_bytes)));
            if reply != Reply::bulk(id.clone()) {
                return Some(reply);
            }
            ids.push(id);
            None
        });
        assert_eq!(rejection, Some(Reply::Error(redis::MEMORY_FULL.into())));
    }
    assert!(ids.len() > 30, "only {} jobs fit", ids.len());
    for ids in ids.chunks(30) {
        run("XREADGROUP GROUP workers worker COUNT 30 STREAMS jobs >");
        // Only jobs that were delivered count as acknowledged.
        assert_eq!(run(&format!("XACK jobs workers {}", ids.join(" "))), Reply::count(ids.len()));
        assert_eq!(run(&format!("XDEL jobs {}", ids.join(" "))), Reply::count(ids.len()));
    }
}

#[test]
fn consumer_that_grows_data_is_rejected_when_reserve_is_exhausted() {
    const RESULT_LEN: usize = 65_000;
    let (mut cluster, leader) = redis_cluster(spec_with_memory(SMALL_MEMORY_LIMIT));
    call(&mut cluster, leader, redis_write(&format!("RPUSH jobs{}", " job".repeat(200))));
    let work = redis_write(&format!("LPOP jobs, RPUSH results {}", "v".repeat(RESULT_LEN)));
    let rejection = (0..200)
        .map(|_| call(&mut cluster, leader, work.clone()))
        .find(|reply| matches!(reply, Reply::Error(_)));
    assert_eq!(rejection, Some(Reply::Error(redis::MEMORY_FULL.into())));
    // The formula of docs/guide/reference/limits.md: (`MaxMemory` + reserve - base usage) / 1.25.
    let reserve = (4 << 20) + SMALL_MEMORY_LIMIT / 32;
    let max_bytes = (SMALL_MEMORY_LIMIT + reserve - (24 << 20)) as usize * 4 / 5;
    let result_count = call(&mut cluster, leader, redis_read("LLEN results"));
    assert_eq!(result_count, Reply::count(max_bytes / RESULT_LEN));
}
