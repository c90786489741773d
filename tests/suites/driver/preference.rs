//! The preferred leader. The election timeout is 100 ms, so a node is steady after a second.

use std::time::Duration;

use raft_server::driver::DriverInput;
use raft_wire::RequestBody;

use super::cluster::{Cluster, Shape, id};

/// Tells all nodes the priority of one, as its hellos do.
fn prioritize(cluster: &mut Cluster, node: u16, priority: u16) {
    for number in cluster.others(0) {
        cluster.handle(number, DriverInput::Priority { node: id(node), priority });
    }
}

/// A cluster, its leader, and a follower that has just been given the priority 5.
fn with_a_preferred_follower(shape: Shape) -> (Cluster, u16, u16) {
    let (mut cluster, leader) = Cluster::settled(shape);
    let preferred = leader % shape.nodes + 1;
    prioritize(&mut cluster, preferred, 5);
    (cluster, leader, preferred)
}

/// How many whole seconds pass until this node leads.
#[track_caller]
fn seconds_until_leading(cluster: &mut Cluster, node: u16) -> u64 {
    let began = cluster.now;
    cluster.until("it leads", |cluster| cluster.leader() == Some(node));
    cluster.now.since(began).as_secs()
}

#[track_caller]
fn assert_stays(cluster: &mut Cluster, leader: u16, mut meanwhile: impl FnMut(&mut Cluster)) {
    let term = cluster.node(leader).driver.raft().leads().expect("it leads");
    for _ in 0..6 {
        cluster.run(700);
        meanwhile(cluster);
    }
    assert_eq!(cluster.node(leader).driver.raft().leads(), Some(term));
}

#[test]
fn leadership_moves_once_to_the_highest_priority_and_not_between_equal_ones() {
    let (mut cluster, leader, second) = with_a_preferred_follower(Shape::default());
    let (first, term) = (6 - leader - second, cluster.node(leader).driver.raft().leads().unwrap());
    prioritize(&mut cluster, first, 9);
    assert_eq!(seconds_until_leading(&mut cluster, first), 1);
    assert_eq!(cluster.node(first).driver.raft().leads(), Some(term.next()));
    prioritize(&mut cluster, second, 9);
    assert_stays(&mut cluster, first, |_| {});
}

#[test]
fn no_write_has_an_unknown_outcome_although_the_preferred_node_is_ahead_of_the_quorum() {
    let five = Shape { nodes: 5, ..Shape::default() };
    let (mut cluster, leader, preferred) = with_a_preferred_follower(five);
    cluster.run(980);
    cluster.still.extend((1..=5).filter(|node| ![leader, preferred].contains(node)));
    let write = cluster.put(leader, "key", "value");
    cluster.until("the transfer begins", |cluster| {
        cluster.node(leader).driver.raft().status().transferring.is_some()
    });
    cluster.run(10);
    cluster.still.clear();
    assert_eq!(cluster.wait_for(write), "done");
    assert_eq!(seconds_until_leading(&mut cluster, preferred), 0);
}

#[test]
fn a_node_whose_connection_keeps_breaking_is_not_steady() {
    let (mut cluster, leader, preferred) = with_a_preferred_follower(Shape::default());
    assert_stays(&mut cluster, leader, |cluster| {
        cluster.cut(leader, preferred);
        cluster.heal();
    });
    assert_eq!(seconds_until_leading(&mut cluster, preferred), 1);
}

#[test]
fn a_node_with_a_full_disk_is_unfit_until_it_has_room_again() {
    let (mut cluster, leader, preferred) = with_a_preferred_follower(Shape::default());
    cluster.full.insert(preferred);
    assert_stays(&mut cluster, leader, |cluster| {
        assert_eq!(cluster.write(leader, "key", "value"), "done");
    });
    assert!(!cluster.node(preferred).driver.is_fit_to_lead());
    cluster.full.clear();
    seconds_until_leading(&mut cluster, preferred);
    assert!(cluster.node(preferred).driver.is_fit_to_lead());
}

#[test]
fn a_node_without_memory_or_places_for_clients_is_unfit() {
    let (cluster, leader) = Cluster::settled(Shape { max_memory: Some(1 << 20), ..Shape::lone() });
    assert!(!cluster.nodes[&leader].driver.is_fit_to_lead());
    let (mut cluster, leader) = Cluster::settled(Shape::lone());
    assert!(cluster.node(leader).driver.is_fit_to_lead());
    cluster.handle(leader, DriverInput::ClientsFull(true));
    assert!(!cluster.node(leader).driver.is_fit_to_lead());
}

#[test]
fn a_node_that_keeps_crashing_as_leader_waits_twice_as_long_each_time() {
    let (mut cluster, _, preferred) = with_a_preferred_follower(Shape::default());
    for expected in [1, 1, 2, 4, 8] {
        assert_eq!(seconds_until_leading(&mut cluster, preferred), expected);
        cluster.run(20);
        cluster.kill(preferred);
        cluster.elect();
        cluster.start(preferred);
        prioritize(&mut cluster, preferred, 5);
    }
}

#[test]
fn a_node_that_does_not_take_over_is_asked_ever_more_rarely() {
    let (mut cluster, leader, preferred) = with_a_preferred_follower(Shape::default());
    let is_transferring =
        |cluster: &mut Cluster| cluster.node(leader).driver.raft().status().transferring.is_some();
    for expected in [1, 1, 2, 4] {
        let began = cluster.now;
        // The node never stores the last entry, which it would need.
        cluster.run(expected * 1000 - 20);
        cluster.still.insert(preferred);
        cluster.put(leader, "key", "value");
        cluster.until("a transfer", is_transferring);
        assert_eq!(cluster.now.since(began).as_secs(), u64::from(expected));
        cluster.until("its failure", |cluster| !is_transferring(cluster));
        cluster.still.clear();
    }
    assert_eq!(cluster.write(leader, "key", "value"), "done");
}

#[test]
fn leadership_returns_after_a_transfer_by_a_client_but_not_to_a_node_that_shuts_down() {
    let (mut cluster, other, preferred) = with_a_preferred_follower(Shape::default());
    seconds_until_leading(&mut cluster, preferred);
    cluster.run(20);
    let transfer = RequestBody::Transfer(Some(id(other)));
    assert_eq!(cluster.request(preferred, transfer), format!("leader {other}"));
    assert_eq!(seconds_until_leading(&mut cluster, preferred), 1);
    cluster.run(20);
    cluster.stop(preferred, Duration::from_secs(1));
    cluster.until("it has stopped", |cluster| cluster.stopped.contains(&preferred));
    cluster.kill(preferred);
    let leader = cluster.elect();
    assert_stays(&mut cluster, leader, |_| {});
}
