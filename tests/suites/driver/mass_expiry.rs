//! Tests requests while far more keys have expired than one entry deletes. Expired keys are hidden
//! until they are deleted.

use bytes::Bytes;
use raft_commands::etcd::error::COMPACTED;
use raft_commands::redis::Reply;
use raft_commands::redis::typed_scan::{ResumePosition, ScanDetail, TypedPage, TypedScan};
use raft_state::kv::{Operation, Query, Response, Scan};
use raft_wire::{Consistency, ReplyBody, RequestBody};

use super::cluster::{Cluster, ClusterSpec};
use super::etcd::{EtcdClient, delete, put, txn};
use super::execution::{self, call, redis_write};
use super::permissions::{encoded, read};

/// Deleting this many keys takes 40 checkpoint entries, at 1,024 keys per entry.
const KEY_COUNT: usize = 40_000;

/// Returns a cluster in which the keys `k00000` and up have just expired and `z` has no TTL, and
/// its leader.
fn cluster_with_expired_keys(spec: ClusterSpec, key_count: usize) -> (Cluster, u16) {
    let (mut cluster, leader) = Cluster::start_and_settle(spec);
    cluster.wait_for_upgrade(leader);
    for start in (0..key_count).step_by(5000) {
        let sets = (start..start + 5000).map(|index| format!("SET k{index:05} 7 PX 300"));
        call(&mut cluster, leader, redis_write(&Vec::from_iter(sets).join(", ")));
    }
    assert_eq!(cluster.write(leader, "z", "v"), "done");
    cluster.run_ms(300);
    assert_eq!(
        stored_key_count(&cluster, leader),
        key_count + 1,
        "no entry has deleted any key yet"
    );
    (cluster, leader)
}

fn stored_key_count(cluster: &Cluster, node: u16) -> usize {
    cluster.nodes[&node].store().key_count() as usize
}

/// Waits for a scan to finish, and returns its pages.
fn wait_for_pages(cluster: &mut Cluster, request_id: u64) -> Vec<Bytes> {
    let is_last = |body: &ReplyBody| !matches!(body, ReplyBody::Part { .. });
    cluster.run_until("the last page", |cluster| {
        cluster.received_replies(request_id).iter().any(|reply| is_last(&reply.body))
    });
    let pages = cluster.received_replies(request_id).into_iter().map(|reply| match reply.body {
        ReplyBody::Part { answer: response, .. } | ReplyBody::Answer { answer: response, .. } => {
            response
        }
        other => panic!("{other:?}"),
    });
    pages.collect()
}

fn page_keys(page: &Bytes) -> Vec<Vec<u8>> {
    let Ok(Response::Page { items, .. }) = Response::decode(page) else { panic!("no page") };
    items.iter().map(|item| item.key.to_vec()).collect()
}

#[test]
fn reads_complete_long_before_expired_keys_are_deleted() {
    let (mut cluster, node) = cluster_with_expired_keys(ClusterSpec::single_node(), KEY_COUNT);
    let consistency = Consistency::Linearizable;
    let get = cluster.send_get(node, "k39999", consistency);
    let scan_id = cluster.send(node, 0, read(&Query::Scan(Scan { limit: 1, ..Scan::ALL })));
    assert_eq!(cluster.wait_for_outcome(get), "absent");
    assert_eq!(page_keys(&wait_for_pages(&mut cluster, scan_id)[0]), [b"z"]);

    let (z, no_keys) = (Reply::bulk("z"), Reply::Array(Vec::new()));
    let commands = "GET k39999, DBSIZE, KEYS *, RANDOMKEY, SCAN 0 MATCH k3999* COUNT 99";
    let scan_reply = Reply::Array(vec![Reply::bulk("0"), no_keys]);
    let expected =
        vec![Reply::Null, Reply::Integer(1), Reply::Array(vec![z.clone()]), z, scan_reply];
    assert_eq!(call(&mut cluster, node, execution::redis_read(commands)), Reply::Array(expected));

    let mut etcd = EtcdClient::new((cluster, node));
    assert_eq!(etcd.range("k39999", 0, 0).unwrap(), " of 0");
    assert_eq!(etcd.range("a..zz", 0, 1).unwrap(), "z=v of 1");
    let revision = etcd.cluster.applied_index(node).0.cast_signed();
    assert_eq!(etcd.range("a..zz", revision, 0), Err(COMPACTED));
    let remaining_key_count = stored_key_count(&etcd.cluster, node);
    assert!(remaining_key_count > KEY_COUNT / 2, "only {remaining_key_count} keys are left");
    etcd.cluster.run_until("all are deleted", |cluster| stored_key_count(cluster, node) == 1);
}

#[test]
fn skipping_hidden_keys_stays_within_the_database() {
    let (mut cluster, node) = cluster_with_expired_keys(ClusterSpec::single_node(), 20_000);
    call(&mut cluster, node, redis_write("SET y v, MOVE y 1"));
    let keys = call(&mut cluster, node, execution::redis_read("KEYS *"));
    assert_eq!(keys, Reply::Array(vec![Reply::bulk("z")]));
    assert!(stored_key_count(&cluster, node) > 10_000, "the keys were hidden, not deleted");
}

#[test]
fn scan_over_many_hidden_keys_does_not_block_event_loop() {
    let (mut cluster, node) = cluster_with_expired_keys(ClusterSpec::single_node(), KEY_COUNT);
    // With this many keys that expire later, a scan can't skip the hidden keys in one step.
    let sets = (0..5000).map(|index| format!("SET a{index} 7 EX 60"));
    call(&mut cluster, node, redis_write(&Vec::from_iter(sets).join(", ")));
    let (scan, consistency) = (Scan { from: b"k", ..Scan::ALL }, Consistency::Linearizable);
    let typed_query =
        TypedScan { scan, detail: ScanDetail::Full, resume: ResumePosition::default() }
            .encode()
            .into();
    let [plain_scan_id, typed_scan_id] =
        [encoded(|out| Query::Scan(scan).encode(out)), typed_query]
            .map(|query| cluster.send(node, 0, RequestBody::Scan { consistency, query }));
    let [plain_pages, typed_pages] =
        [plain_scan_id, typed_scan_id].map(|request| wait_for_pages(&mut cluster, request));
    assert!(
        plain_pages.len() > 1 && typed_pages.len() > 1,
        "a page visits a limited number of keys"
    );
    assert_eq!(Vec::from_iter(plain_pages.iter().flat_map(page_keys)), [b"z"]);
    let records =
        typed_pages.iter().flat_map(|page| TypedPage::decode(page).expect("a page").records);
    assert_eq!(Vec::from_iter(records.map(|record| record.key)), ["z"]);

    cluster.stalled_executors.insert(node);
    let scan_id = cluster.send(node, 0, read(&Query::Scan(scan)));
    assert_eq!(cluster.read(node, "z", consistency), "v");
    assert!(cluster.node(node).executor_job.is_some() && cluster.outcome(scan_id).is_none());
    cluster.stalled_executors.clear();
    assert_eq!(page_keys(&wait_for_pages(&mut cluster, scan_id)[0]), [b"z"]);
}

#[test]
fn writes_in_flight_do_not_wait_for_the_deletion() {
    let (mut cluster, node) = cluster_with_expired_keys(ClusterSpec::single_node(), 20_000);
    let puts: Vec<u64> = (0..200).map(|_| cluster.send_put(node, "z", "w")).collect();
    cluster.run_ms(5);
    assert!(puts.iter().all(|put| cluster.outcome(*put).as_deref() == Some("done")));
    assert!(stored_key_count(&cluster, node) > 10_000);
}

#[test]
fn key_read_as_expired_stays_expired_for_writes_after_election() {
    let (mut cluster, old_leader) = cluster_with_expired_keys(ClusterSpec::default(), 20_000);
    assert_eq!(cluster.read(old_leader % 3 + 1, "k19999", Consistency::Linearizable), "absent");
    cluster.kill(old_leader);
    let leader = cluster.wait_for_leader();
    let increment = cluster.send_write(leader, Operation::Increment { key: b"k19999", by: 1 });
    assert_eq!(cluster.wait_for_outcome(increment), "done");
    assert_eq!(cluster.read(leader, "k19999", Consistency::Linearizable), "1");
    assert_eq!(call(&mut cluster, leader, redis_write("INCR k19998")), Reply::Integer(1));

    let mut etcd = EtcdClient::new((cluster, leader));
    let response = etcd.call(&txn(vec![delete("k19000..k19997"), put("k19997", "new")])).unwrap();
    let delete_response =
        response.txn.and_then(|mut result| result.responses.remove(0).response_delete_range);
    assert_eq!(delete_response.map(|result| result.deleted), Some(0));
    let store = etcd.cluster.nodes[&leader].store();
    assert_eq!(store.get(b"k19997").map(|item| item.version), Some(1));
    assert!(store.get(b"k19996").is_some(), "the keys were hidden, not deleted");
    etcd.cluster.run_until("all are deleted", |cluster| stored_key_count(cluster, leader) == 4);
    etcd.cluster.converge();
}

#[test]
fn etcd_range_waits_for_deletion_of_expired_key() {
    let mut etcd = EtcdClient::new(Cluster::start_and_settle(ClusterSpec::default()));
    let node = etcd.node_id;
    call(&mut etcd.cluster, node, redis_write("SET k v PX 50, SET other v"));
    etcd.cluster.run_ms(60);
    assert_eq!(stored_key_count(&etcd.cluster, node), 2, "no entry has deleted it");
    assert_eq!(etcd.range("a..z", 0, 0).unwrap(), "other=v of 1");

    call(&mut etcd.cluster, node, redis_write("SET k v PX 50"));
    etcd.cluster.run_ms(20);
    etcd.cluster.stalled_log_threads.extend([1, 2, 3]);
    etcd.cluster.run_ms(40);
    assert_eq!(
        etcd.range("other", 0, 0).unwrap(),
        "other=v of 1",
        "reading a live key needs no entry"
    );
}
