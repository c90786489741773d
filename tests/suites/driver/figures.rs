//! What monitoring shows of a node.

use std::time::Duration;

use raft_server::driver::{ClientId, DriverInput};
use raft_wire::{Consistency, RequestBody};

use super::cluster::{Cluster, Shape, id};

fn unready(cluster: &mut Cluster, number: u16) -> String {
    cluster.node(number).driver.unready().unwrap_or_default()
}

#[test]
fn requests_commits_syncs_and_round_trips_are_timed() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    for n in 0..5 {
        assert_eq!(cluster.write(leader, &format!("k{n}"), "v"), "done");
    }
    for consistency in [Consistency::Linearizable, Consistency::Stale] {
        assert_eq!(cluster.read(leader, "k0", consistency), "v");
    }
    assert_eq!(cluster.write(if leader == 1 { 2 } else { 1 }, "k", "v"), "not_leader");
    for number in 1..=3 {
        let figures = cluster.node(number).driver.figures();
        let counts = [&figures.writes, &figures.commits, &figures.reads].map(|one| one.count());
        assert_eq!(counts, if number == leader { [5, 5, 2] } else { [0, 0, 0] });
        assert!(figures.syncs.count() > 0);
        assert_eq!((figures.leader_changes, figures.failed_writes), (1, 0));
        let timed = figures.peers.values().filter(|peer| peer.round_trips.count() > 0).count();
        assert_eq!(timed, if number == leader { 2 } else { 0 });
    }
}

#[test]
fn a_leader_is_not_ready_while_its_followers_store_nothing() {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    cluster.run(3000);
    assert_eq!(unready(&mut cluster, leader), "", "a cluster without writes isn't stalled");
    let followers = cluster.others(leader);
    cluster.full.extend(&followers);
    cluster.put(leader, "k", "v");
    cluster.until("the stall", |cluster| {
        unready(cluster, leader).starts_with("no majority has stored a write")
    });
    assert_eq!(unready(&mut cluster, followers[0]), "the disk is full, so the log can't grow");
    cluster.full.clear();
    cluster.until("the next commit", |cluster| unready(cluster, leader).is_empty());
}

#[test]
fn a_node_is_ready_while_it_has_a_leader_and_keeps_up() {
    let mut cluster = Cluster::new(Shape::default());
    assert_eq!(unready(&mut cluster, 1), "the node knows no leader");
    let leader = cluster.elect();
    cluster.converge();
    let away = if leader == 1 { 2 } else { 1 };
    assert_eq!([unready(&mut cluster, leader), unready(&mut cluster, away)], ["", ""]);
    cluster.isolate(away);
    // So many that the node hears several heartbeats before it has caught up.
    for n in 0..5000 {
        cluster.put(leader, &format!("k{n}"), &"v".repeat(500));
        if n % 1000 == 999 {
            cluster.run(50);
        }
    }
    cluster.run(6000);
    assert_eq!(unready(&mut cluster, away), "the node knows no leader");
    let peers = &cluster.node(leader).driver.figures().peers;
    assert!(peers[&id(away)].unsent > 100, "heartbeats");
    assert_eq!(peers.values().filter(|peer| peer.unsent > 0).count(), 1);
    cluster.heal();
    cluster.until("the node learns how far it is behind", |cluster| {
        unready(cluster, away).ends_with(" entries behind the leader")
    });
    cluster.converge();
    assert_eq!(unready(&mut cluster, away), "");
    cluster.stop(away, Duration::from_secs(5));
    assert_eq!(unready(&mut cluster, away), "the node is shutting down");
}

#[test]
fn a_write_whose_outcome_stays_unknown_has_failed() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    cluster.isolate(leader);
    assert_eq!(cluster.write(leader, "k", "v"), "unknown");
    let figures = cluster.node(leader).driver.figures();
    assert_eq!((figures.failed_writes, figures.writes.count()), (1, 0));
}

#[test]
fn health_warns_before_clients_have_used_up_the_file_descriptors() {
    let (mut cluster, _) = Cluster::elected(Shape::lone());
    let warns = |cluster: &mut Cluster| {
        let reasons = cluster.node(1).driver.status().reasons;
        reasons.iter().any(|reason| reason.code == "few_descriptors")
    };
    for client in 0..9 {
        assert!(!warns(&mut cluster), "{client} clients");
        cluster.ask_as(ClientId(100 + client), 1, 0, RequestBody::Ping);
        cluster.handle(1, DriverInput::FewDescriptors(Some(10)));
    }
    assert!(warns(&mut cluster), "9 of 10 are connected");
    cluster.handle(1, DriverInput::FewDescriptors(None));
    assert!(!warns(&mut cluster), "MaxConnections is the limit again");
}
