//! Stalled file threads.

use std::time::Duration;

use raft_server::driver::{Halt, Notice};

use super::cluster::{Cluster, Shape};
use super::cluster_with_one_that_lags;

/// A follower lags so far behind that the leader has to read entries from its disk for it, but that
/// disk is stalled.
fn leader_that_cannot_read() -> (Cluster, u16) {
    let shape = Shape { recent_bytes: 4 << 10, ..Shape::default() };
    let (mut cluster, leader, _) = cluster_with_one_that_lags(shape);
    cluster.files_still.insert(leader);
    cluster.heal();
    (cluster, leader)
}

fn disk_waits(cluster: &Cluster, number: u16) -> usize {
    cluster.notices_of(number).filter(|notice| matches!(notice, Notice::DiskWaits(_))).count()
}

#[test]
fn a_stalled_read_is_reported_and_then_ends_the_node() {
    let (mut cluster, leader) = leader_that_cannot_read();
    cluster.run(5000);
    assert_eq!(disk_waits(&cluster, leader), 1);
    assert_eq!(cluster.halts, []);
    cluster.run(20_000);
    assert!(matches!(cluster.halts[..], [(who, Halt::DiskStill(_)), ..] if who == leader));
}

#[test]
fn a_stalled_read_that_recovers_in_time_does_no_harm() {
    let (mut cluster, leader) = leader_that_cannot_read();
    cluster.run(15_000);
    cluster.files_still.remove(&leader);
    cluster.converge();
    cluster.run(15_000);
    assert_eq!(cluster.halts, []);
}

#[test]
fn a_pause_of_the_process_does_not_count_as_a_stalled_disk() {
    let (mut cluster, leader) = leader_that_cannot_read();
    cluster.still.insert(leader);
    cluster.put(leader, "k", "v");
    cluster.run(15);
    cluster.now = cluster.now + Duration::from_secs(25);
    let now = cluster.now;
    cluster.node(leader).driver.note_process_pause(now);
    cluster.run(15);
    assert_eq!(disk_waits(&cluster, leader), 0);
    assert!(!cluster.halts.iter().any(|(who, _)| *who == leader));
}

#[test]
fn a_missing_spare_segment_holds_nothing_up() {
    let (mut cluster, leader) = Cluster::elected(Shape::lone());
    cluster.run(50);
    cluster.files_still.insert(leader);
    for n in 0..100 {
        assert_eq!(
            cluster.write(leader, &format!("k{n}"), &"v".repeat(60 << 10)),
            "done",
            "put {n}"
        );
    }
    cluster.run(25_000);
    assert!(disk_waits(&cluster, leader) > 0, "a spare is being made");
    assert_eq!(cluster.halts, []);
    let now = cluster.now;
    let deadline = cluster.node(leader).driver.deadline();
    assert!(deadline.is_some_and(|at| at > now), "it doesn't spin");
}
