//! Reads of keys that have expired.

use std::time::Duration;

use raft_model::LogTime;
use raft_state::kv::{Answer, KeyEnd, Lifetime, Operation, Query, Scan};
use raft_wire::{Consistency, ReplyBody};

use super::cluster::{Cluster, Shape};
use super::permissions::read;

const FRESH: Consistency = Consistency::Linearizable;

/// A cluster with its leader and one of its followers.
fn cluster(lease_reads: bool) -> (Cluster, u16, u16) {
    let (mut cluster, leader) = Cluster::elected(Shape { lease_reads, ..Shape::default() });
    cluster.run(30);
    (cluster, leader, leader % 3 + 1)
}

/// Puts a key that lives for 50 ms. Returns the log time at which it expires.
fn put_short(cluster: &mut Cluster, leader: u16, key: &str) -> LogTime {
    let lifetime = Lifetime::TimeToLive(Duration::from_millis(50));
    let put =
        cluster.change(leader, Operation::PutFor { key: key.as_bytes(), value: b"v", lifetime });
    assert_eq!(cluster.wait_for(put), "done");
    match cluster.nodes[&leader].store().key_end(key.as_bytes()) {
        Some(KeyEnd::At(end)) => end,
        other => panic!("it has a time to live: {other:?}"),
    }
}

/// The log time of an answer, and whether it shows the key.
fn shown(cluster: &Cluster, request: u64) -> (LogTime, bool) {
    match &cluster.replies[&request].body {
        ReplyBody::Answer { log_time, .. } => {
            (*log_time, cluster.outcome(request).as_deref() == Some("v"))
        }
        other => panic!("not an answer: {other:?}"),
    }
}

#[test]
fn a_key_is_shown_before_its_time_has_come_and_never_from_then_on() {
    for lease_reads in [false, true] {
        let (mut cluster, leader, follower) = cluster(lease_reads);
        let end = put_short(&mut cluster, leader, "k");
        let (mut at_leader, mut at_follower) = (Vec::new(), Vec::new());
        let own = if lease_reads { Consistency::Lease } else { FRESH };
        for _ in 0..100 {
            at_leader.push(cluster.get(leader, "k", own));
            at_follower.push(cluster.get(follower, "k", FRESH));
            cluster.step();
        }
        cluster.run(20);
        for reads in [at_leader, at_follower] {
            let shown: Vec<_> = reads.iter().map(|read| shown(&cluster, *read)).collect();
            for (log_time, is_shown) in &shown {
                assert_eq!(*is_shown, *log_time < end, "at {log_time:?}, it expires at {end:?}");
            }
            assert!(shown.is_sorted(), "log time went back");
            assert!(shown[0].1 && !shown[99].1, "its time came in between");
        }
    }
}

#[test]
fn a_read_finds_a_key_deleted_that_expired_while_nobody_read() {
    let (mut cluster, leader, follower) = cluster(false);
    for number in [leader, follower] {
        let end = put_short(&mut cluster, leader, "k");
        cluster.until("the follower knows that its time has come", |cluster| {
            cluster.nodes[&follower].driver.raft().log_time() >= end
        });
        assert_eq!(cluster.read(number, "k", Consistency::Stale), "v", "no entry has deleted it");
        let before = cluster.applied(leader);
        let get = cluster.get(number, "k", FRESH);
        let lifetime = cluster.ask(number, 0, read(&Query::Lifetime { key: b"k" }));
        cluster.run(20);
        assert_eq!(cluster.outcome(get).as_deref(), Some("absent"));
        let ReplyBody::Answer { answer, .. } = &cluster.replies[&lifetime].body else {
            panic!("not an answer")
        };
        assert_eq!(Answer::decode(answer), Ok(Answer::KeyEnd(None)));
        assert_eq!(cluster.applied(leader), before.next(), "it takes one entry");
    }
}

#[test]
fn no_read_shows_a_key_while_many_are_deleted() {
    let (mut cluster, leader, follower) = cluster(false);
    let lifetime = Lifetime::TimeToLive(Duration::from_millis(500));
    let key = |number: u32| format!("k{number:04}");
    for number in 0..3000 {
        let key = key(number);
        cluster.change(leader, Operation::PutFor { key: key.as_bytes(), value: b"v", lifetime });
        if number % 100 == 99 {
            cluster.step();
        }
    }
    cluster.converge();
    cluster.run(600);
    let before = cluster.applied(leader);
    let scan = Query::Scan(Scan::ALL);
    for number in [leader, follower] {
        let get = cluster.get(number, &key(2999), FRESH);
        let scan = cluster.ask(number, 0, read(&scan));
        assert_eq!(cluster.wait_for(get), "absent");
        let ReplyBody::Answer { answer, .. } = &cluster.reply(scan) else { panic!("no page") };
        let empty = Answer::Page { items: Vec::new(), cursor: None };
        assert_eq!(Answer::decode(answer), Ok(empty));
    }
    cluster.run(30);
    assert_eq!(cluster.applied(leader).0, before.0 + 3, "an entry deletes 1,024 keys");
}

/// A cluster whose log threads have stalled, so that nothing is committed, and in which the key `k`
/// has expired since.
fn stalled() -> (Cluster, u16, u16) {
    let (mut cluster, leader, follower) = cluster(false);
    assert_eq!(cluster.write(leader, "other", "v"), "done");
    put_short(&mut cluster, leader, "k");
    cluster.run(20);
    cluster.still.extend([1, 2, 3]);
    cluster.run(60);
    (cluster, leader, follower)
}

#[test]
fn only_the_reads_of_an_expired_key_wait_and_no_longer_than_their_timeout() {
    let (mut cluster, leader, follower) = stalled();
    for number in [leader, follower] {
        let held = cluster.ask(number, 30, read(&Query::Get { keys: vec![b"k"] }));
        let other = cluster.get(number, "other", FRESH);
        cluster.run(20);
        assert_eq!(cluster.outcome(other).as_deref(), Some("v"));
        assert_eq!(cluster.outcome(held), None);
        cluster.run(10);
        assert_eq!(cluster.outcome(held).as_deref(), Some("timed_out"));
    }
    let held = [leader, follower].map(|number| cluster.get(number, "k", FRESH));
    cluster.run(20);
    cluster.still.clear();
    for held in held {
        assert_eq!(cluster.wait_for(held), "absent");
    }
}

#[test]
fn a_node_that_loses_its_leader_refuses_the_reads_that_wait_for_a_deletion() {
    let (mut cluster, leader, follower) = stalled();
    let [own, held] = [leader, follower].map(|number| cluster.get(number, "k", FRESH));
    cluster.run(20);
    cluster.cut(follower, leader);
    cluster.step();
    assert_eq!(cluster.outcome(held).as_deref(), Some("leadership_lost"));
    assert_eq!(cluster.outcome(own), None);
    cluster.isolate(leader);
    assert_eq!(cluster.wait_for(own), "leadership_lost");
}
