//! Tests that a cluster remembers its archiver.

use std::time::Duration;

use raft_model::Index;
use raft_ops::config::MaxArchiveAge;
use raft_server::driver::SnapshotPolicy;
use raft_wire::{AdminRequest, ArchiveState, ArchiverStatus, Consistency, ReplyBody, RequestBody};

use super::cluster::{Cluster, ClusterSpec, MANUAL_SNAPSHOTS};
use super::permissions::encoded;
use super::snapshots::request_snapshot;

/// A report with this age leaves the archive within the default limit for one more second.
const ALMOST_OLD: Duration = Duration::from_secs(59);

/// Sends the report of an archiver that has everything to all nodes, as the archiver does.
fn report(cluster: &mut Cluster, age: Duration) -> ArchiveState {
    let leader = cluster.wait_for_leader();
    let last = cluster.applied_index(leader);
    let status = ArchiverStatus { archiver: 1, last, age: Some(age), ..ArchiverStatus::default() };
    let query = encoded(|out| AdminRequest::ArchiverReport(status).encode(out));
    let mut state = None;
    for node in Vec::from_iter(cluster.nodes.keys().copied()) {
        let request = RequestBody::Read { consistency: Consistency::Stale, query: query.clone() };
        let ReplyBody::Answer { answer, .. } = cluster.call(node, request) else { panic!() };
        state = Some(ArchiveState::decode(&answer).unwrap());
    }
    cluster.run_ms(20);
    state.unwrap()
}

fn start_with_archiver(spec: ClusterSpec, age: Duration) -> (Cluster, u16) {
    let (mut cluster, leader) = Cluster::start_and_settle(spec);
    cluster.wait_for_upgrade(leader);
    cluster.converge();
    report(&mut cluster, age);
    (cluster, leader)
}

fn is_archive_old(cluster: &mut Cluster) -> bool {
    let leader = cluster.wait_for_leader();
    cluster.converge();
    let reasons = cluster.node(leader).driver.status().reasons;
    reasons.iter().any(|reason| reason.code == "archive_old")
}

fn restart_all(cluster: &mut Cluster) {
    let nodes = Vec::from_iter(cluster.nodes.keys().copied());
    nodes.iter().for_each(|node| cluster.kill(*node));
    nodes.iter().for_each(|node| cluster.start(*node));
}

/// Writes several segments, and compacts them unless something still needs them. Returns the first
/// entry that the leader has left.
fn write_and_compact(cluster: &mut Cluster) -> Index {
    let leader = cluster.wait_for_leader();
    for _ in 0..3 {
        for _ in 0..4 {
            assert_eq!(cluster.write(leader, "key", &"v".repeat(8000)), "done");
        }
        request_snapshot(cluster, leader);
    }
    cluster.run_ms(100);
    cluster.node(leader).driver.status().first
}

fn small_segments(node_count: u16) -> ClusterSpec {
    let snapshot_policy = SnapshotPolicy { max_lag_bytes: 1 << 20, ..MANUAL_SNAPSHOTS };
    ClusterSpec { node_count, segment_bytes: 16 << 10, snapshot_policy, ..ClusterSpec::default() }
}

#[test]
fn restarted_node_gives_archiver_a_minute_to_report() {
    let (mut cluster, _) = start_with_archiver(ClusterSpec::single_node(), Duration::ZERO);
    restart_all(&mut cluster);
    cluster.wait_for_leader();
    cluster.run_ms(58_000);
    assert!(!is_archive_old(&mut cluster));
    cluster.run_ms(2000);
    assert!(is_archive_old(&mut cluster));
    report(&mut cluster, Duration::ZERO);
    assert!(!is_archive_old(&mut cluster));
    restart_all(&mut cluster);
    cluster.node(1).driver.set_max_archive_age(MaxArchiveAge::Limit(Duration::from_secs(10)));
    assert!(!is_archive_old(&mut cluster), "the recovery is remembered too");
}

#[test]
fn alarm_survives_snapshots_restarts_and_leader_changes() {
    let (mut cluster, leader) = start_with_archiver(ClusterSpec::default(), ALMOST_OLD);
    cluster.run_ms(1100);
    assert!(is_archive_old(&mut cluster));
    request_snapshot(&mut cluster, leader);
    request_snapshot(&mut cluster, leader);
    restart_all(&mut cluster);
    assert!(is_archive_old(&mut cluster));
    let leader = cluster.wait_for_leader();
    cluster.kill(leader);
    assert!(is_archive_old(&mut cluster));
}

#[test]
fn node_that_gets_its_state_from_a_snapshot_learns_of_archiver() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec {
        snapshot_policy: SnapshotPolicy { max_lag_bytes: 0, ..MANUAL_SNAPSHOTS },
        ..small_segments(3)
    });
    cluster.wait_for_upgrade(leader);
    let absent = leader % 3 + 1;
    cluster.kill(absent);
    report(&mut cluster, 2 * ALMOST_OLD);
    let recorded_by = cluster.applied_index(leader);
    assert!(write_and_compact(&mut cluster) > recorded_by);
    cluster.start(absent);
    cluster.converge();
    // Only the node that was absent has this write, so no other can win the election.
    let other = absent % 3 + 1;
    cluster.kill(other);
    assert_eq!(cluster.write(leader, "key", "value"), "done");
    cluster.kill(leader);
    cluster.start(other);
    assert_eq!(cluster.wait_for_leader(), absent);
    assert!(is_archive_old(&mut cluster));
}

#[test]
fn restarted_node_retains_entries_until_archiver_has_them() {
    let (mut cluster, node) = start_with_archiver(small_segments(1), Duration::ZERO);
    let needed = cluster.applied_index(node);
    write_and_compact(&mut cluster);
    restart_all(&mut cluster);
    assert!(write_and_compact(&mut cluster) <= needed);
    report(&mut cluster, Duration::ZERO);
    assert!(write_and_compact(&mut cluster) > needed);
}

#[test]
fn turning_the_check_off_on_the_leader_retires_archiver_for_good() {
    let (mut cluster, leader) = start_with_archiver(small_segments(3), 2 * ALMOST_OLD);
    let needed = cluster.applied_index(leader);
    assert!(is_archive_old(&mut cluster));
    for max_age in [MaxArchiveAge::Off, MaxArchiveAge::Unset] {
        cluster.node(leader).driver.set_max_archive_age(max_age);
        cluster.run_ms(20);
        assert!(!is_archive_old(&mut cluster), "{max_age:?}");
    }
    cluster.kill(leader);
    assert!(!is_archive_old(&mut cluster), "the next leader has dropped its old report");
    cluster.start(leader);
    restart_all(&mut cluster);
    assert!(!is_archive_old(&mut cluster));
    assert!(write_and_compact(&mut cluster) > needed);
}

#[test]
fn reports_without_news_append_nothing() {
    let (mut cluster, leader) = start_with_archiver(ClusterSpec::default(), Duration::ZERO);
    let last = cluster.node(leader).driver.status().last;
    let state = report(&mut cluster, Duration::ZERO);
    assert!(state.is_configured, "the archiver needn't ask for a setting");
    assert_eq!(cluster.node(leader).driver.status().last, last);
}
