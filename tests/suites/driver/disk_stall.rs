//! Tests nodes whose file thread is stalled. That thread does the disk work outside the commit
//! path, such as reading old entries and preallocating segments. A read that stalls for 20 s is
//! fatal.

use std::time::Duration;

use raft_server::driver::{FatalError, NodeEvent};

use super::cluster::{Cluster, ClusterSpec};
use super::cluster_with_lagging_follower;

/// A follower lags so far behind that the leader has to read entries from its disk for it, but that
/// disk is stalled.
fn cluster_with_stalled_read() -> (Cluster, u16) {
    let spec = ClusterSpec { max_cache_bytes: 4 << 10, ..ClusterSpec::default() };
    let (mut cluster, leader, _) = cluster_with_lagging_follower(spec);
    cluster.stalled_file_threads.insert(leader);
    cluster.heal();
    (cluster, leader)
}

fn stall_warning_count(cluster: &Cluster, node_id: u16) -> usize {
    cluster.node_events(node_id).filter(|event| matches!(event, NodeEvent::SlowDisk(_))).count()
}

#[test]
fn stalled_read_is_reported_and_then_fatal() {
    let (mut cluster, leader) = cluster_with_stalled_read();
    cluster.run_ms(5000);
    assert_eq!(stall_warning_count(&cluster, leader), 1);
    assert_eq!(cluster.fatal_errors, []);
    cluster.run_ms(20_000);
    assert!(
        matches!(cluster.fatal_errors[..], [(failed_node, FatalError::DiskStalled(_)), ..] if failed_node == leader)
    );
}

#[test]
fn stalled_read_that_recovers_in_time_is_not_fatal() {
    let (mut cluster, leader) = cluster_with_stalled_read();
    cluster.run_ms(15_000);
    cluster.stalled_file_threads.remove(&leader);
    cluster.converge();
    cluster.run_ms(15_000);
    assert_eq!(cluster.fatal_errors, []);
}

#[test]
fn process_pause_does_not_count_as_disk_stall() {
    let (mut cluster, leader) = cluster_with_stalled_read();
    cluster.stalled_log_threads.insert(leader);
    cluster.send_put(leader, "k", "v");
    cluster.run_ms(15);
    cluster.now = cluster.now + Duration::from_secs(25);
    let now = cluster.now;
    cluster.node(leader).driver.on_process_pause(now);
    cluster.run_ms(15);
    assert_eq!(stall_warning_count(&cluster, leader), 0);
    assert!(!cluster.fatal_errors.iter().any(|(failed_node, _)| *failed_node == leader));
}

#[test]
fn stalled_segment_preallocation_blocks_nothing() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::single_node());
    cluster.run_ms(50);
    cluster.stalled_file_threads.insert(leader);
    for n in 0..100 {
        assert_eq!(
            cluster.write(leader, &format!("k{n}"), &"v".repeat(60 << 10)),
            "done",
            "put {n}"
        );
    }
    cluster.run_ms(25_000);
    assert!(
        stall_warning_count(&cluster, leader) > 0,
        "the preallocation of a spare segment is stalled"
    );
    assert_eq!(cluster.fatal_errors, []);
    let now = cluster.now;
    let deadline = cluster.node(leader).driver.deadline();
    assert!(deadline.is_some_and(|wakeup| wakeup > now), "the event loop must not spin");
}
