//! Tests a node's metrics, readiness and health warnings.

use std::time::Duration;

use raft_server::driver::{ClientId, DriverInput};
use raft_wire::{AdminRequest, ArchiverStatus, Consistency, RequestBody};

use super::cluster::{Cluster, ClusterSpec, id};
use super::permissions::encoded;

/// Why the node isn't ready, or an empty string if it is.
fn unready_reason(cluster: &mut Cluster, node_id: u16) -> String {
    cluster.node(node_id).driver.unready_reason().unwrap_or_default()
}

#[test]
fn requests_commits_syncs_and_round_trips_are_timed() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    for n in 0..5 {
        assert_eq!(cluster.write(leader, &format!("k{n}"), "v"), "done");
    }
    for consistency in [Consistency::Linearizable, Consistency::Stale] {
        assert_eq!(cluster.read(leader, "k0", consistency), "v");
    }
    assert_eq!(cluster.write(if leader == 1 { 2 } else { 1 }, "k", "v"), "not_leader");
    for node_id in 1..=3 {
        let metrics = cluster.node(node_id).driver.metrics();
        let counts = [&metrics.write_latency, &metrics.commit_latency, &metrics.read_latency]
            .map(|histogram| histogram.count());
        assert_eq!(counts, if node_id == leader { [5, 5, 2] } else { [0, 0, 0] });
        assert!(metrics.sync_latency.count() > 0);
        assert_eq!((metrics.leader_changes, metrics.failed_writes), (1, 0));
        let timed_peer_count =
            metrics.peers.values().filter(|peer| peer.round_trips.count() > 0).count();
        assert_eq!(timed_peer_count, if node_id == leader { 2 } else { 0 });
    }
}

#[test]
fn leader_is_not_ready_while_followers_store_nothing() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    cluster.run_ms(3000);
    assert_eq!(unready_reason(&mut cluster, leader), "", "a cluster without writes isn't stalled");
    let followers = cluster.peers(leader);
    cluster.no_space_for_log.extend(&followers);
    cluster.send_put(leader, "k", "v");
    cluster.run_until("the stall", |cluster| {
        unready_reason(cluster, leader).starts_with("no majority has stored a write")
    });
    assert_eq!(
        unready_reason(&mut cluster, followers[0]),
        "the disk is full, so the log can't grow"
    );
    cluster.no_space_for_log.clear();
    cluster.run_until("the next commit", |cluster| unready_reason(cluster, leader).is_empty());
}

#[test]
fn node_is_ready_while_it_has_a_leader_and_keeps_up() {
    let mut cluster = Cluster::new(ClusterSpec::default());
    assert_eq!(unready_reason(&mut cluster, 1), "the node knows no leader");
    let leader = cluster.wait_for_leader();
    cluster.converge();
    let lagging = if leader == 1 { 2 } else { 1 };
    assert_eq!(
        [unready_reason(&mut cluster, leader), unready_reason(&mut cluster, lagging)],
        ["", ""]
    );
    cluster.isolate(lagging);
    // Enough writes that the node receives several heartbeats before it has caught up.
    for n in 0..5000 {
        cluster.send_put(leader, &format!("k{n}"), &"v".repeat(500));
        if n % 1000 == 999 {
            cluster.run_ms(50);
        }
    }
    cluster.run_ms(6000);
    assert_eq!(unready_reason(&mut cluster, lagging), "the node knows no leader");
    let peers = &cluster.node(leader).driver.metrics().peers;
    assert!(peers[&id(lagging)].dropped_messages > 100, "undelivered heartbeats are counted");
    assert_eq!(peers.values().filter(|peer| peer.dropped_messages > 0).count(), 1);
    cluster.heal();
    cluster.run_until("the node learns how far it is behind", |cluster| {
        unready_reason(cluster, lagging).ends_with(" entries behind the leader")
    });
    cluster.converge();
    assert_eq!(unready_reason(&mut cluster, lagging), "");
    cluster.stop(lagging, Duration::from_secs(5));
    assert_eq!(unready_reason(&mut cluster, lagging), "the node is shutting down");
}

#[test]
fn write_with_unknown_outcome_counts_as_failed() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    cluster.isolate(leader);
    assert_eq!(cluster.write(leader, "k", "v"), "unknown");
    let metrics = cluster.node(leader).driver.metrics();
    assert_eq!((metrics.failed_writes, metrics.write_latency.count()), (1, 0));
}

#[test]
fn health_warns_before_clients_have_used_up_the_file_descriptors() {
    let (mut cluster, _) = Cluster::start_and_elect(ClusterSpec::single_node());
    let has_warning = |cluster: &mut Cluster| {
        let reasons = cluster.node(1).driver.status().reasons;
        reasons.iter().any(|reason| reason.code == "few_descriptors")
    };
    for client in 0..9 {
        assert!(!has_warning(&mut cluster), "{client} clients");
        cluster.send_as(ClientId(100 + client), 1, 0, RequestBody::Ping);
        cluster.handle(1, DriverInput::DescriptorLimit(Some(10)));
    }
    assert!(has_warning(&mut cluster), "9 of 10 are connected");
    cluster.handle(1, DriverInput::DescriptorLimit(None));
    assert!(!has_warning(&mut cluster), "MaxConnections is the limit again");
}

#[test]
fn health_fails_when_silent_archiver_falls_a_minute_behind() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::single_node());
    let status = ArchiverStatus { age: Some(Duration::from_secs(58)), ..ArchiverStatus::default() };
    let query = encoded(|out| AdminRequest::ArchiverReport(status).encode(out));
    cluster.call(leader, RequestBody::Read { consistency: Consistency::Stale, query });
    let mut is_old_after = |milliseconds| {
        cluster.run_ms(milliseconds);
        let reasons = cluster.node(leader).driver.status().reasons;
        reasons.iter().any(|reason| reason.code == "archive_old")
    };
    assert!(!is_old_after(1900));
    assert!(is_old_after(200));
}
