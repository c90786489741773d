//! Tests the size limits of the log, and volumes (the file systems of data directories) that are
//! nearly too small for the data.

use std::time::Duration;

use raft_model::events::LogEvent::{VolumeFull, VolumeHasRoom};
use raft_model::{LogTime, NodeId, SplitMix64};
use raft_server::driver::{NodeEvent, SnapshotPolicy};
use raft_state::kv::{Command, Operation, SessionId};
use raft_wire::{ReplyBody, RequestBody, StorageKind};

use super::cluster::{Cluster, ClusterSpec, MANUAL_SNAPSHOTS, data_bytes};
use super::log_replay::current_term;
use super::permissions::command;
use super::snapshots::request_snapshot;

/// `LogRatio = auto`.
const AUTO_LOG_RATIO: u64 = 0;
const MIB: u64 = 1 << 20;
const VALUE_BYTES: usize = 60_000;

fn on_disk_spec(node_count: u16) -> ClusterSpec {
    ClusterSpec { node_count, storage: StorageKind::Synced, ..ClusterSpec::default() }
}

fn log_bytes(cluster: &mut Cluster, node_id: u16) -> u64 {
    cluster.node(node_id).driver.status().log_bytes
}

fn health_codes(cluster: &mut Cluster, node_id: u16) -> Vec<String> {
    let reasons = cluster.node(node_id).driver.status().reasons;
    reasons.into_iter().map(|reason| reason.code).collect()
}

#[test]
fn member_with_small_volume_compacts_its_log_independently_of_leader() {
    let mut cluster = Cluster::new(on_disk_spec(3));
    let leader = cluster.wait_for_leader();
    let small_node = leader % 3 + 1;
    cluster.usable_bytes.insert(small_node, 10 * MIB);
    // Wait for the next measurement of the free space.
    cluster.run_ms(1001);
    let value = "v".repeat(VALUE_BYTES);
    let mut max_log_bytes = 0;
    for _ in 0..900 {
        assert_eq!(cluster.write(leader, "key", &value), "done");
        max_log_bytes = max_log_bytes.max(log_bytes(&mut cluster, small_node));
    }
    assert!(log_bytes(&mut cluster, leader) > 50 * MIB);
    // Two checkpoint intervals, plus a segment.
    assert!(max_log_bytes < 20 * MIB, "{max_log_bytes}");
    cluster.converge();
}

#[test]
fn full_volume_rejects_new_keys_but_accepts_overwrites_and_deletes() {
    let mut cluster = Cluster::new(on_disk_spec(1));
    // Half is for the log, and the other half for three snapshots.
    cluster.usable_bytes.insert(1, 12 * MIB);
    cluster.wait_for_leader();
    let value = "v".repeat(VALUE_BYTES);
    let first_rejected =
        (0..100).find(|key| cluster.write(1, &format!("k{key}"), &value) != "done");
    // 35 values take 2 MiB. One more is accepted, because it arrives before the iteration that
    // counts the 35th.
    assert_eq!(first_rejected, Some(36));
    assert_eq!(cluster.write(1, "more", &value), "disk_full");
    assert_eq!(health_codes(&mut cluster, 1), ["volume_full"]);
    for _ in 0..300 {
        assert_eq!(cluster.write(1, "k0", &value), "done");
        assert!(log_bytes(&mut cluster, 1) < 6 * MIB);
    }

    for key in 0..10 {
        let delete = cluster.send_write(1, Operation::Delete { key: format!("k{key}").as_bytes() });
        assert_eq!(cluster.wait_for_outcome(delete), "done");
    }
    assert_eq!(cluster.write(1, "more", &value), "done");
    assert!(health_codes(&mut cluster, 1).is_empty());
    let is_volume_event =
        |event: &&NodeEvent| matches!(event, NodeEvent::Plain(VolumeFull | VolumeHasRoom, _));
    let events: Vec<&NodeEvent> = cluster.node_events(1).filter(is_volume_event).collect();
    assert!(
        matches!(events[..], [NodeEvent::Plain(VolumeFull, _), NodeEvent::Plain(VolumeHasRoom, _)]),
        "{events:?}"
    );
}

#[test]
fn writes_are_throttled_for_slow_snapshot_but_not_for_stalled_one() {
    let snapshot_policy =
        SnapshotPolicy { min_log_bytes: MIB, log_ratio: AUTO_LOG_RATIO, ..MANUAL_SNAPSHOTS };
    let (mut cluster, leader) =
        Cluster::start_and_elect(ClusterSpec { snapshot_policy, ..ClusterSpec::single_node() });
    let value = "v".repeat(VALUE_BYTES);
    for key in 0..140 {
        assert_eq!(cluster.write(leader, &format!("k{key}"), &value), "done");
    }
    request_snapshot(&mut cluster, leader);
    cluster.run_ms(100);
    assert_eq!(cluster.write(leader, "k0", &value), "done");

    // The snapshot has 8 MiB, so the log may grow by 4 MiB until it is complete.
    cluster.send(leader, 0, RequestBody::TakeSnapshot);
    cluster.run_ms(6);
    cluster.stalled_file_threads.insert(leader);
    let throttled_put = (0..70).find_map(|_| {
        let put = cluster.send_put(leader, "k0", &value);
        cluster.run_ms(3);
        cluster.outcome(put).is_none().then_some(put)
    });
    let throttled_put =
        throttled_put.expect("a write is throttled before the log reaches its limit");
    cluster.run_ms(50);
    assert_eq!(cluster.outcome(throttled_put), None);
    assert_eq!(cluster.wait_for_outcome(throttled_put), "done");
}

#[test]
fn leader_with_too_small_volume_transfers_leadership() {
    let (mut cluster, small_node) = Cluster::start_and_elect(on_disk_spec(3));
    let value = "v".repeat(VALUE_BYTES);
    for key in 0..10 {
        assert_eq!(cluster.write(small_node, &format!("k{key}"), &value), "done");
    }
    cluster.usable_bytes.insert(small_node, 2 * MIB);
    cluster.run_until("another leader", |cluster| {
        cluster.leader().is_some_and(|new_leader| new_leader != small_node)
    });
    let leader = cluster.wait_for_leader();
    assert_eq!(cluster.write(leader, "more", &value), "done");
}

#[test]
fn node_with_full_volume_is_ineligible_and_gives_up_leadership_at_once() {
    let (mut cluster, leader) = Cluster::start_and_elect(on_disk_spec(3));
    let small_node = leader % 3 + 1;
    let value = "v".repeat(VALUE_BYTES);
    for key in 0..10 {
        assert_eq!(cluster.write(leader, &format!("k{key}"), &value), "done");
    }
    cluster.usable_bytes.insert(small_node, 2 * MIB);
    cluster.run_ms(1100);
    assert!(!cluster.node(small_node).driver.is_eligible_leader());

    let term = current_term(&cluster, leader);
    cluster.send(leader, 1000, RequestBody::Transfer(NodeId::new(small_node)));
    cluster.run_ms(1000);
    let new_leader = cluster.wait_for_leader();
    assert_ne!(new_leader, small_node);
    assert_eq!(current_term(&cluster, new_leader), term + 2, "the full node led for one term");
}

#[test]
fn leases_are_granted_even_far_above_the_volume_limit() {
    let (mut cluster, leader) = Cluster::start_and_elect(on_disk_spec(1));
    cluster.wait_for_upgrade(leader);
    let value = "v".repeat(VALUE_BYTES);
    for key in 0..40 {
        assert_eq!(cluster.write(leader, &format!("k{key}"), &value), "done");
    }
    cluster.usable_bytes.insert(leader, 2 * MIB);
    cluster.run_ms(1100);
    assert_eq!(cluster.write(leader, "more", &value), "disk_full");
    let id = SessionId { name: b"etcd-lease-1", opened_at: LogTime(1) };
    let grant = command(Command::OpenSession { id, timeout: None });
    assert_eq!(cluster.request(leader, grant), "done");
}

#[test]
fn snapshot_is_retained_while_client_downloads_it() {
    // An unbounded log would leave no space for another snapshot.
    let snapshot_policy = SnapshotPolicy { min_log_bytes: 64 * MIB, ..MANUAL_SNAPSHOTS };
    let (mut cluster, leader) =
        Cluster::start_and_elect(ClusterSpec { snapshot_policy, ..ClusterSpec::single_node() });
    let value = "v".repeat(VALUE_BYTES);
    for key in 0..40 {
        assert_eq!(cluster.write(leader, &format!("k{key}"), &value), "done");
    }
    let snapshot = request_snapshot(&mut cluster, leader);
    let first_chunk = || RequestBody::SnapshotPiece { snapshot, offset: 0 };
    for _ in 0..4 {
        assert!(matches!(cluster.call(leader, first_chunk()), ReplyBody::Piece(_)));
        request_snapshot(&mut cluster, leader);
        cluster.run_ms(10);
    }
    cluster.run_ms(30_000);
    assert_eq!(cluster.request(leader, first_chunk()), "snapshot_gone");
}

#[test]
fn intervals_stretch_under_load_where_there_is_space_and_return_it_afterwards() {
    let snapshot_policy = SnapshotPolicy {
        min_log_bytes: 4 * MIB,
        log_ratio: AUTO_LOG_RATIO,
        stretches_intervals: true,
        ..MANUAL_SNAPSHOTS
    };
    let (mut cluster, leader) =
        Cluster::start_and_elect(ClusterSpec { snapshot_policy, ..on_disk_spec(3) });
    let small_node = leader % 3 + 1;
    cluster.usable_bytes.extend([(1, 1 << 30), (2, 1 << 30), (3, 1 << 30), (small_node, 30 * MIB)]);
    cluster.run_ms(1001);
    let value = "v".repeat(VALUE_BYTES);
    let mut peak_mib = [0; 2];
    for number in 0..1000 {
        assert_eq!(cluster.write(leader, &format!("k{}", number % 35), &value), "done");
        for (peak, node) in peak_mib.iter_mut().zip([leader, small_node]) {
            *peak = (log_bytes(&mut cluster, node) / MIB).max(*peak);
        }
    }
    // With 2 MiB of data, two stretched intervals take 40 MiB.
    assert!((38..44).contains(&peak_mib[0]) && peak_mib[1] < 24, "{peak_mib:?}");
    cluster.run_ms(11_000);
    for node in 1..=3 {
        assert!(log_bytes(&mut cluster, node) < 4 * MIB);
    }
    let last = cluster.applied_index(leader);
    cluster.run_ms(11_000);
    assert_eq!(cluster.applied_index(leader), last, "no further snapshot is due");
}

/// Overwrites keys at full speed, on a volume and with a speed of removals that `seed` draws.
fn overwrite_with_slow_removals(seed: u64) {
    let mut rng = SplitMix64::new(seed);
    let mut between = |low: u64, high: u64| low + rng.next_u64() % (high - low + 1);
    let snapshot_policy = SnapshotPolicy {
        min_log_bytes: between(2, 30) * MIB,
        log_ratio: between(0, 2),
        stretches_intervals: true,
        ..MANUAL_SNAPSHOTS
    };
    let spec = ClusterSpec { seed, snapshot_policy, ..on_disk_spec([1, 3][seed as usize % 2]) };
    let (mut cluster, _) = Cluster::start_and_elect(spec);
    let (keys, usable_bytes) = (between(10, 100), between(40, 64) * MIB);
    cluster.usable_bytes.extend((1..=spec.node_count).map(|node| (node, usable_bytes)));
    cluster.run_ms(1001);
    cluster.removal_time_per_mib = Duration::from_millis(between(10, 300));

    let value = "v".repeat(VALUE_BYTES);
    let (mut in_flight, mut written) = (Vec::new(), 0);
    for key in (0..keys).cycle().take(200_000) {
        in_flight.retain(|put| {
            let outcome = cluster.outcome(*put);
            written += u64::from(outcome.as_deref() == Some("done"));
            outcome.is_none()
        });
        if written * VALUE_BYTES as u64 >= 3 * usable_bytes {
            return cluster.converge();
        }
        if let Some(leader) = cluster.leader().filter(|_| in_flight.len() < 16) {
            in_flight.push(cluster.send_put(leader, &format!("k{key}"), &value));
        }
        cluster.step();
        for (node, disk) in &cluster.disks {
            // The usable space excludes four segments.
            let (bytes, limit) = (data_bytes(disk), usable_bytes + 4 * spec.segment_bytes);
            assert!(bytes <= limit, "seed {seed}: node {node} uses {bytes} of {limit} bytes");
        }
    }
    panic!("seed {seed}: writes have stopped after {written}");
}

#[test]
fn log_leaves_the_space_for_snapshots_however_slowly_files_are_removed() {
    let seeds = std::env::var("VOLUME_SEEDS").map_or(3, |count| count.parse().unwrap());
    // With seed 51, a follower begins a fourth interval while it still removes the first.
    (0..seeds).chain([51]).for_each(overwrite_with_slow_removals);
}

#[test]
fn health_fails_while_the_volume_cannot_be_measured() {
    let (mut cluster, _) = Cluster::start_and_settle(on_disk_spec(1));
    cluster.unmeasurable_volumes.insert(1);
    cluster.run_ms(5000);
    assert_eq!(health_codes(&mut cluster, 1), [""; 0]);
    cluster.run_ms(7000);
    assert_eq!(health_codes(&mut cluster, 1), ["volume_unmeasured"]);
    cluster.unmeasurable_volumes.clear();
    cluster.run_ms(1100);
    assert_eq!(health_codes(&mut cluster, 1), [""; 0]);
}
