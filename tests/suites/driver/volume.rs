//! The bounds of the log, and volumes that are small for the data.

use raft_model::{LogTime, NodeId};
use raft_server::driver::{Notice, SnapshotRules};
use raft_state::kv::{Command, Operation, SessionId};
use raft_wire::{ReplyBody, RequestBody, StorageKind};

use super::backlog::term_of;
use super::cluster::{Cluster, ON_REQUEST, Shape};
use super::permissions::command;
use super::snapshots::take;

/// `LogRatio = auto`.
const AUTO: u64 = 0;
const MIB: u64 = 1 << 20;
const VALUE_BYTES: usize = 60_000;

fn on_disk(nodes: u16) -> Shape {
    Shape { nodes, storage: StorageKind::Synced, ..Shape::default() }
}

fn log_bytes(cluster: &mut Cluster, number: u16) -> u64 {
    cluster.node(number).driver.status().log_bytes
}

fn problems(cluster: &mut Cluster, number: u16) -> Vec<String> {
    let reasons = cluster.node(number).driver.status().reasons;
    reasons.into_iter().map(|reason| reason.code).collect()
}

#[test]
fn a_member_with_a_small_volume_shortens_its_log_although_the_leader_takes_no_snapshots() {
    let mut cluster = Cluster::new(on_disk(3));
    let leader = cluster.elect();
    let small = leader % 3 + 1;
    cluster.usable_bytes.insert(small, 10 * MIB);
    cluster.run(1001);
    let value = "v".repeat(VALUE_BYTES);
    let mut longest = 0;
    for _ in 0..900 {
        assert_eq!(cluster.write(leader, "key", &value), "done");
        longest = longest.max(log_bytes(&mut cluster, small));
    }
    assert!(log_bytes(&mut cluster, leader) > 50 * MIB);
    // Two distances between checkpoints, and a segment.
    assert!(longest < 20 * MIB, "{longest}");
    cluster.converge();
}

#[test]
fn a_full_volume_refuses_more_data_but_takes_new_values_and_deletions_and_then_data_again() {
    let mut cluster = Cluster::new(on_disk(1));
    // Half is for the log, and the other half for three snapshots.
    cluster.usable_bytes.insert(1, 12 * MIB);
    cluster.elect();
    let value = "v".repeat(VALUE_BYTES);
    let refused = (0..100).find(|key| cluster.write(1, &format!("k{key}"), &value) != "done");
    // 35 values have 2 MiB. The next one arrives before the turn that counts the last of them.
    assert_eq!(refused, Some(36));
    assert_eq!(cluster.write(1, "more", &value), "disk_full");
    assert_eq!(problems(&mut cluster, 1), ["volume_full"]);
    for _ in 0..300 {
        assert_eq!(cluster.write(1, "k0", &value), "done");
        assert!(log_bytes(&mut cluster, 1) < 6 * MIB);
    }

    for key in 0..10 {
        let delete = cluster.change(1, Operation::Delete { key: format!("k{key}").as_bytes() });
        assert_eq!(cluster.wait_for(delete), "done");
    }
    assert_eq!(cluster.write(1, "more", &value), "done");
    assert!(problems(&mut cluster, 1).is_empty());
    let of_volume =
        |notice: &&Notice| matches!(notice, Notice::VolumeFull(_) | Notice::VolumeHasRoom);
    let notices: Vec<&Notice> = cluster.notices_of(1).filter(of_volume).collect();
    assert!(matches!(notices[..], [Notice::VolumeFull(_), Notice::VolumeHasRoom]), "{notices:?}");
}

#[test]
fn writes_wait_for_a_snapshot_that_falls_behind_but_not_for_one_that_is_stalled() {
    let snapshot_rules = SnapshotRules { min_log_bytes: MIB, log_ratio: AUTO, ..ON_REQUEST };
    let (mut cluster, leader) = Cluster::elected(Shape { snapshot_rules, ..Shape::lone() });
    let value = "v".repeat(VALUE_BYTES);
    for key in 0..140 {
        assert_eq!(cluster.write(leader, &format!("k{key}"), &value), "done");
    }
    take(&mut cluster, leader);
    cluster.run(100);
    assert_eq!(cluster.write(leader, "k0", &value), "done");

    // The snapshot has 8 MiB, so the log may grow by 4 MiB until it is complete.
    cluster.ask(leader, 0, RequestBody::TakeSnapshot);
    cluster.run(6);
    cluster.files_still.insert(leader);
    let waiting = (0..70).find_map(|_| {
        let put = cluster.put(leader, "k0", &value);
        cluster.run(3);
        cluster.outcome(put).is_none().then_some(put)
    });
    let waiting = waiting.expect("a write waits before the allowance is used up");
    cluster.run(50);
    assert_eq!(cluster.outcome(waiting), None);
    assert_eq!(cluster.wait_for(waiting), "done");
}

#[test]
fn a_leader_whose_volume_is_too_small_for_the_data_hands_over() {
    let (mut cluster, small) = Cluster::elected(on_disk(3));
    let value = "v".repeat(VALUE_BYTES);
    for key in 0..10 {
        assert_eq!(cluster.write(small, &format!("k{key}"), &value), "done");
    }
    cluster.usable_bytes.insert(small, 2 * MIB);
    cluster.until("another leader", |cluster| cluster.leader().is_some_and(|new| new != small));
    let leader = cluster.elect();
    assert_eq!(cluster.write(leader, "more", &value), "done");
}

#[test]
fn a_node_whose_volume_is_full_is_not_preferred_and_hands_over_as_soon_as_it_leads() {
    let (mut cluster, leader) = Cluster::elected(on_disk(3));
    let small = leader % 3 + 1;
    let value = "v".repeat(VALUE_BYTES);
    for key in 0..10 {
        assert_eq!(cluster.write(leader, &format!("k{key}"), &value), "done");
    }
    cluster.usable_bytes.insert(small, 2 * MIB);
    cluster.run(1100);
    assert!(!cluster.node(small).driver.is_fit_to_lead());

    let term = term_of(&cluster, leader);
    cluster.ask(leader, 1000, RequestBody::Transfer(NodeId::new(small)));
    cluster.run(1000);
    let next = cluster.elect();
    assert_ne!(next, small);
    assert_eq!(term_of(&cluster, next), term + 2, "it has led in between");
}

#[test]
fn leases_are_granted_although_the_data_is_far_above_the_limit_of_the_volume() {
    let (mut cluster, leader) = Cluster::elected(on_disk(1));
    cluster.upgrade(leader);
    let value = "v".repeat(VALUE_BYTES);
    for key in 0..40 {
        assert_eq!(cluster.write(leader, &format!("k{key}"), &value), "done");
    }
    cluster.usable_bytes.insert(leader, 2 * MIB);
    cluster.run(1100);
    assert_eq!(cluster.write(leader, "more", &value), "disk_full");
    let id = SessionId { name: b"etcd-lease-1", opened_at: LogTime(1) };
    let grant = command(Command::OpenSession { id, timeout: None });
    assert_eq!(cluster.request(leader, grant), "done");
}

#[test]
fn a_snapshot_stays_while_a_client_downloads_it() {
    // A log without a limit would leave no room for a further snapshot.
    let snapshot_rules = SnapshotRules { min_log_bytes: 64 * MIB, ..ON_REQUEST };
    let (mut cluster, leader) = Cluster::elected(Shape { snapshot_rules, ..Shape::lone() });
    let value = "v".repeat(VALUE_BYTES);
    for key in 0..40 {
        assert_eq!(cluster.write(leader, &format!("k{key}"), &value), "done");
    }
    let snapshot = take(&mut cluster, leader);
    let first_chunk = || RequestBody::SnapshotPiece { snapshot, offset: 0 };
    for _ in 0..4 {
        assert!(matches!(cluster.call(leader, first_chunk()), ReplyBody::Piece(_)));
        take(&mut cluster, leader);
        cluster.run(10);
    }
    cluster.run(30_000);
    assert_eq!(cluster.request(leader, first_chunk()), "snapshot_gone");
}
