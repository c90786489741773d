//! Requests while far more keys have expired than an entry deletes.

use bytes::Bytes;
use raft_commands::etcd::problem::COMPACTED;
use raft_commands::redis::Reply;
use raft_commands::redis::typed_scan::{Detail, Resume, TypedPage, TypedScan};
use raft_state::kv::{Answer, Operation, Query, Scan};
use raft_wire::{Consistency, ReplyBody, RequestBody};

use super::cluster::{Cluster, Shape};
use super::etcd::{Etcd, delete, put, txn};
use super::execution::{self, call, write};
use super::permissions::{encoded, read};

/// It takes 40 checkpoints to delete them.
const KEYS: usize = 40_000;

/// A cluster in which `k00000` and so on have just expired, and `z` lives on. Returns the leader.
fn expired(shape: Shape, keys: usize) -> (Cluster, u16) {
    let (mut cluster, leader) = Cluster::settled(shape);
    cluster.upgrade(leader);
    for first in (0..keys).step_by(5000) {
        let sets = (first..first + 5000).map(|number| format!("SET k{number:05} 7 PX 300"));
        call(&mut cluster, leader, write(&Vec::from_iter(sets).join(", ")));
    }
    assert_eq!(cluster.write(leader, "z", "v"), "done");
    cluster.run(300);
    assert_eq!(stored(&cluster, leader), keys + 1, "no entry has come since");
    (cluster, leader)
}

fn stored(cluster: &Cluster, node: u16) -> usize {
    cluster.nodes[&node].store().keys() as usize
}

/// The pages of a scan's answer.
fn pages(cluster: &mut Cluster, request: u64) -> Vec<Bytes> {
    let is_last = |body: &ReplyBody| !matches!(body, ReplyBody::Part { .. });
    cluster.until("the last page", |it| it.streamed(request).iter().any(|it| is_last(&it.body)));
    let pages = cluster.streamed(request).into_iter().map(|reply| match reply.body {
        ReplyBody::Part { answer, .. } | ReplyBody::Answer { answer, .. } => answer,
        other => panic!("{other:?}"),
    });
    pages.collect()
}

fn keys_of(page: &Bytes) -> Vec<Vec<u8>> {
    let Ok(Answer::Page { items, .. }) = Answer::decode(page) else { panic!("no page") };
    items.iter().map(|item| item.key.to_vec()).collect()
}

#[test]
fn reads_are_answered_long_before_the_keys_are_deleted() {
    let (mut cluster, node) = expired(Shape::lone(), KEYS);
    let consistency = Consistency::Linearizable;
    let get = cluster.get(node, "k39999", consistency);
    let page = cluster.ask(node, 0, read(&Query::Scan(Scan { limit: 1, ..Scan::ALL })));
    assert_eq!(cluster.wait_for(get), "absent");
    assert_eq!(keys_of(&pages(&mut cluster, page)[0]), [b"z"]);

    let (z, none) = (Reply::bulk("z"), Reply::Array(Vec::new()));
    let commands = "GET k39999, DBSIZE, KEYS *, RANDOMKEY, SCAN 0 MATCH k3999* COUNT 99";
    let scanned = Reply::Array(vec![Reply::bulk("0"), none]);
    let expected = vec![Reply::Null, Reply::Integer(1), Reply::Array(vec![z.clone()]), z, scanned];
    assert_eq!(call(&mut cluster, node, execution::read(commands)), Reply::Array(expected));

    let mut etcd = Etcd::of((cluster, node));
    assert_eq!(etcd.range("k39999", 0, 0).unwrap(), " of 0");
    assert_eq!(etcd.range("a..zz", 0, 1).unwrap(), "z=v of 1");
    let revision = etcd.cluster.applied(node).0.cast_signed();
    assert_eq!(etcd.range("a..zz", revision, 0), Err(COMPACTED));
    let left = stored(&etcd.cluster, node);
    assert!(left > KEYS / 2, "only {left} keys are left");
    etcd.cluster.until("all are deleted", |cluster| stored(cluster, node) == 1);
}

#[test]
fn a_leap_over_hidden_keys_stays_in_its_database() {
    let (mut cluster, node) = expired(Shape::lone(), 20_000);
    call(&mut cluster, node, write("SET y v, MOVE y 1"));
    let keys = call(&mut cluster, node, execution::read("KEYS *"));
    assert_eq!(keys, Reply::Array(vec![Reply::bulk("z")]));
    assert!(stored(&cluster, node) > 10_000, "they were hidden all the time");
}

#[test]
fn a_scan_that_passes_many_hidden_keys_leaves_the_event_loop_free() {
    let (mut cluster, node) = expired(Shape::lone(), KEYS);
    // With so many keys that expire later, a scan can't leap.
    let sets = (0..5000).map(|number| format!("SET a{number} 7 EX 60"));
    call(&mut cluster, node, write(&Vec::from_iter(sets).join(", ")));
    let (scan, consistency) = (Scan { from: b"k", ..Scan::ALL }, Consistency::Linearizable);
    let typed = TypedScan { scan, detail: Detail::All, resume: Resume::default() }.encode().into();
    let [stream, typed] = [encoded(|out| Query::Scan(scan).encode(out)), typed]
        .map(|query| cluster.ask(node, 0, RequestBody::Scan { consistency, query }));
    let [stream, typed] = [stream, typed].map(|request| pages(&mut cluster, request));
    assert!(stream.len() > 1 && typed.len() > 1, "a page passes a limited number of keys");
    assert_eq!(Vec::from_iter(stream.iter().flat_map(keys_of)), [b"z"]);
    let records = typed.iter().flat_map(|page| TypedPage::decode(page).expect("a page").records);
    assert_eq!(Vec::from_iter(records.map(|record| record.key)), ["z"]);

    cluster.executing.insert(node);
    let page = cluster.ask(node, 0, read(&Query::Scan(scan)));
    assert_eq!(cluster.read(node, "z", consistency), "v");
    assert!(cluster.node(node).job.is_some() && cluster.outcome(page).is_none());
    cluster.executing.clear();
    assert_eq!(keys_of(&pages(&mut cluster, page)[0]), [b"z"]);
}

#[test]
fn writes_in_flight_do_not_wait_for_the_deletion() {
    let (mut cluster, node) = expired(Shape::lone(), 20_000);
    let puts: Vec<u64> = (0..200).map(|_| cluster.put(node, "z", "w")).collect();
    cluster.run(5);
    assert!(puts.iter().all(|put| cluster.outcome(*put).as_deref() == Some("done")));
    assert!(stored(&cluster, node) > 10_000);
}

#[test]
fn no_write_finds_a_key_that_a_read_has_shown_as_gone_also_after_an_election() {
    let (mut cluster, old) = expired(Shape::default(), 20_000);
    assert_eq!(cluster.read(old % 3 + 1, "k19999", Consistency::Linearizable), "absent");
    cluster.kill(old);
    let leader = cluster.elect();
    let increment = cluster.change(leader, Operation::Increment { key: b"k19999", by: 1 });
    assert_eq!(cluster.wait_for(increment), "done");
    assert_eq!(cluster.read(leader, "k19999", Consistency::Linearizable), "1");
    assert_eq!(call(&mut cluster, leader, write("INCR k19998")), Reply::Integer(1));

    let mut etcd = Etcd::of((cluster, leader));
    let done = etcd.call(&txn(vec![delete("k19000..k19997"), put("k19997", "new")])).unwrap();
    let deleted = done.txn.and_then(|mut it| it.responses.remove(0).response_delete_range);
    assert_eq!(deleted.map(|it| it.deleted), Some(0));
    let store = etcd.cluster.nodes[&leader].store();
    assert_eq!(store.get(b"k19997").map(|it| it.version), Some(1));
    assert!(store.get(b"k19996").is_some(), "the keys were hidden all the time");
    etcd.cluster.until("all are deleted", |cluster| stored(cluster, leader) == 4);
    etcd.cluster.converge();
}

#[test]
fn a_range_of_etcd_waits_for_the_end_of_a_time_to_live() {
    let mut etcd = Etcd::of(Cluster::settled(Shape::default()));
    let node = etcd.node;
    call(&mut etcd.cluster, node, write("SET k v PX 50, SET other v"));
    etcd.cluster.run(60);
    assert_eq!(stored(&etcd.cluster, node), 2, "no entry has deleted it");
    assert_eq!(etcd.range("a..z", 0, 0).unwrap(), "other=v of 1");

    call(&mut etcd.cluster, node, write("SET k v PX 50"));
    etcd.cluster.run(20);
    etcd.cluster.still.extend([1, 2, 3]);
    etcd.cluster.run(40);
    assert_eq!(etcd.range("other", 0, 0).unwrap(), "other=v of 1", "it needs no entry");
}
