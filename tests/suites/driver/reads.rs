//! Reads at followers.

use raft_model::LogTime;
use raft_state::kv::Query;
use raft_wire::{Consistency, ReplyBody, RequestBody};

use super::cluster::{Cluster, Shape, id};

const FRESH: Consistency = Consistency::Linearizable;

/// The log time of the answer to a read at this node.
fn log_time(cluster: &mut Cluster, number: u16) -> LogTime {
    let get = cluster.get(number, "k", FRESH);
    match cluster.reply(get) {
        ReplyBody::Answer { log_time, .. } => log_time,
        other => panic!("not an answer: {other:?}"),
    }
}

/// A cluster with its leader and one of its followers.
fn cluster() -> (Cluster, u16, u16) {
    let (cluster, leader) = Cluster::settled(Shape::default());
    (cluster, leader, leader % 3 + 1)
}

#[test]
fn a_read_at_a_follower_sees_every_write_that_was_done_before() {
    let (mut cluster, leader, follower) = cluster();
    for number in 0..50 {
        let value = number.to_string();
        assert_eq!(cluster.write(leader, "k", &value), "done");
        assert_eq!(cluster.read(follower, "k", FRESH), value);
    }
}

#[test]
fn log_time_never_goes_back_from_the_leader_to_a_follower() {
    let (mut cluster, leader, follower) = cluster();
    for _ in 0..30 {
        assert!(log_time(&mut cluster, leader) <= log_time(&mut cluster, follower));
    }
}

#[test]
fn a_follower_that_is_cut_off_from_its_leader_refuses_reads_at_once() {
    let (mut cluster, leader, follower) = cluster();
    let waiting = cluster.get(follower, "k", FRESH);
    cluster.step();
    cluster.cut(follower, leader);
    let later = cluster.get(follower, "k", FRESH);
    cluster.step();
    assert_eq!(cluster.outcome(waiting).as_deref(), Some("leadership_lost"));
    assert_eq!(cluster.outcome(later).as_deref(), Some("not_leader"));
    let ReplyBody::Refused { leader: Some(hint), .. } = &cluster.replies[&later].body else {
        panic!("the leader is named");
    };
    assert_eq!(hint.id, id(leader));
}

#[test]
fn when_its_leader_is_killed_a_follower_refuses_reads_until_it_knows_the_next_one() {
    let (mut cluster, leader, follower) = cluster();
    cluster.kill(leader);
    assert_eq!(cluster.read(follower, "k", FRESH), "not_leader");
    cluster.until("no leader is known", |cluster| {
        cluster.nodes[&follower].driver.raft().term_and_leader().1.is_none()
    });
    assert_eq!(cluster.read(follower, "k", FRESH), "no_leader");
    let next = cluster.elect();
    cluster.run(20);
    assert_eq!(cluster.write(next, "k", "new"), "done");
    for number in [1, 2, 3].into_iter().filter(|number| *number != leader) {
        assert_eq!(cluster.read(number, "k", FRESH), "new");
    }
}

#[test]
fn a_leader_with_a_lease_answers_in_the_same_turn_and_one_without_asks_a_quorum() {
    for lease_reads in [true, false] {
        let (mut cluster, leader) = Cluster::elected(Shape { lease_reads, ..Shape::default() });
        cluster.run(30);
        assert_eq!(cluster.write(leader, "k", "v"), "done");
        let get = cluster.get(leader, "k", Consistency::Lease);
        let fresh = cluster.get(leader, "k", FRESH);
        cluster.step();
        assert_eq!(cluster.outcome(get).as_deref(), lease_reads.then_some("v"));
        assert_eq!(cluster.outcome(fresh), None);
        assert_eq!(cluster.wait_for(get), "v");
        assert_eq!(cluster.wait_for(fresh), "v");
    }
}

#[test]
fn a_lease_ends_before_another_node_can_lead() {
    let (mut cluster, old) = Cluster::elected(Shape { lease_reads: true, ..Shape::default() });
    cluster.run(30);
    cluster.isolate(old);
    cluster.until("another leader", |cluster| {
        let get = cluster.get(old, "k", Consistency::Lease);
        let is_answered = cluster.outcome(get).is_some_and(|outcome| outcome == "absent");
        assert!(!is_answered || cluster.leader() == Some(old), "answered beside another leader");
        cluster.leader() != Some(old)
    });
}

#[test]
fn only_a_leader_answers_reads_by_its_lease() {
    let (mut cluster, leader, follower) = cluster();
    let get = cluster.get(follower, "k", Consistency::Lease);
    assert_eq!(cluster.wait_for(get), "not_leader");
    let ReplyBody::Refused { leader: Some(hint), .. } = &cluster.replies[&get].body else {
        panic!("the leader is named");
    };
    assert_eq!(hint.id, id(leader));
}

#[test]
fn queries_of_many_keys_take_several_turns() {
    let (mut cluster, leader) = Cluster::elected(Shape::lone());
    cluster.run(30);
    let names: Vec<String> = (0..1024).map(|number| format!("nothing here {number}")).collect();
    let mut query = Vec::new();
    Query::Get { keys: names.iter().map(String::as_bytes).collect() }.encode(&mut query);
    let body = RequestBody::Read { consistency: Consistency::Stale, query: query.into() };
    let requests = [(); 100].map(|()| cluster.ask(leader, 0, body.clone()));
    cluster.step();
    let is_answered = |cluster: &Cluster| {
        requests.iter().filter(|request| cluster.replies.contains_key(*request)).count()
    };
    assert!((1..50).contains(&is_answered(&cluster)), "{}", is_answered(&cluster));
    cluster.until("all to be answered", |cluster| is_answered(cluster) == 100);
}
