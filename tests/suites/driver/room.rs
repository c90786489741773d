//! Nodes whose disks are full.

use std::time::Duration;

use raft_wire::RequestBody;

use super::cluster::{Cluster, Shape};

#[test]
fn a_node_with_a_full_disk_waits_instead_of_spinning() {
    let (mut cluster, leader) = Cluster::elected(Shape::lone());
    cluster.full.insert(leader);
    let put = cluster.put(leader, "k", "v");
    cluster.run(200);
    let now = cluster.now;
    let deadline = cluster.node(leader).driver.deadline().expect("it tries again");
    assert!(deadline > now, "{deadline:?} {now:?}");
    cluster.full.clear();
    assert_eq!(cluster.wait_for(put), "done");
}

#[test]
fn a_leader_with_a_full_disk_refuses_writes_and_transfers_leadership() {
    let (mut cluster, old) = Cluster::settled(Shape::default());
    cluster.full.insert(old);
    let first = cluster.put(old, "k", "v");
    cluster.run(5);
    assert_eq!(cluster.write(old, "k", "w"), "disk_full");
    cluster.until("another leader", |cluster| cluster.leader().is_some_and(|leader| leader != old));
    assert_eq!(cluster.wait_for(first), "done", "the others had it durably");
    assert_eq!(cluster.write(old, "k", "w"), "not_leader", "the new leader has space");
    let term = cluster.node(old).driver.raft().term_and_leader().0;
    let new = cluster.leader().unwrap();
    assert_eq!(cluster.write(new, "k", "x"), "done");
    cluster.run(1000);
    assert_eq!(cluster.node(new).driver.raft().leads(), Some(term), "no other node disturbs it");
    cluster.full.clear();
    cluster.converge();
}

#[test]
fn nodes_with_full_disks_vote_and_follow_and_recover_when_there_is_space() {
    let (mut cluster, old) = Cluster::settled(Shape::default());
    let full = if old == 1 { 2 } else { 1 };
    let new = 6 - old - full;
    cluster.full.insert(full);
    assert_eq!(cluster.write(old, "k", "v"), "done");
    cluster.run(20);
    cluster.kill(old);
    cluster.until("the full one has voted", |cluster| cluster.leader() == Some(new));
    let term = cluster.node(new).driver.raft().leads();
    cluster.run(1000);
    assert_eq!(cluster.node(new).driver.raft().leads(), term, "the full one answers heartbeats");
    let put = cluster.put(new, "k", "w");
    cluster.run(100);
    assert_eq!(cluster.outcome(put), None);
    cluster.full.clear();
    assert_eq!(cluster.wait_for(put), "done");
}

#[test]
fn if_all_disks_are_full_the_leader_stays_and_refuses_writes_until_there_is_space() {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    cluster.full.extend([1, 2, 3]);
    let first = cluster.put(leader, "k", "v");
    cluster.run(3000);
    for _ in 0..1100 {
        assert_eq!(cluster.write(leader, "k", "w"), "disk_full", "also while it tries again");
        cluster.step();
    }
    assert_eq!(cluster.leader(), Some(leader));
    let snapshot = cluster.ask(leader, 0, RequestBody::TakeSnapshot);
    assert_eq!(cluster.wait_for(snapshot), "disk_full", "there is no space for its entry either");
    cluster.full.clear();
    assert_eq!(cluster.wait_for(first), "done");
}

#[test]
fn a_request_for_a_snapshot_is_refused_while_the_log_has_no_space() {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    cluster.full.extend([1, 2, 3]);
    for when in ["before it is known", "afterwards"] {
        assert_eq!(cluster.request(leader, RequestBody::TakeSnapshot), "disk_full", "{when}");
    }
}

#[test]
fn a_node_with_a_full_disk_shuts_down_in_good_order() {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    cluster.full.extend([1, 2, 3]);
    cluster.put(leader, "k", "v");
    cluster.run(20);
    let follower = if leader == 1 { 2 } else { 1 };
    cluster.stop(follower, Duration::from_secs(5));
    cluster.run(100);
    assert!(cluster.stopped.contains(&follower));
}
