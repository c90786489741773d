//! Tests reads of keys that have expired. Keys expire by log time, and are deleted when a later
//! entry is applied.

use std::time::Duration;

use raft_model::LogTime;
use raft_state::kv::{Expiry, ExpiryPolicy, Operation, Query, Response, Scan};
use raft_wire::{Consistency, ReplyBody};

use super::cluster::{Cluster, ClusterSpec};
use super::permissions::read;

const LINEARIZABLE: Consistency = Consistency::Linearizable;

/// A cluster with its leader and one of its followers.
fn start_cluster(lease_reads: bool) -> (Cluster, u16, u16) {
    let (mut cluster, leader) =
        Cluster::start_and_elect(ClusterSpec { lease_reads, ..ClusterSpec::default() });
    cluster.run_ms(30);
    (cluster, leader, leader % 3 + 1)
}

/// Puts a key with a TTL of 50 ms. Returns the log time at which it expires.
fn put_with_short_ttl(cluster: &mut Cluster, leader: u16, key: &str) -> LogTime {
    let lifetime = ExpiryPolicy::TimeToLive(Duration::from_millis(50));
    let put = cluster
        .send_write(leader, Operation::PutFor { key: key.as_bytes(), value: b"v", lifetime });
    assert_eq!(cluster.wait_for_outcome(put), "done");
    match cluster.nodes[&leader].store().expiry(key.as_bytes()) {
        Some(Expiry::At(expiry)) => expiry,
        other => panic!("expected an expiry time: {other:?}"),
    }
}

/// Returns the log time of a read's response, and whether the key was visible.
fn read_result(cluster: &Cluster, request_id: u64) -> (LogTime, bool) {
    match &cluster.replies[&request_id].body {
        ReplyBody::Answer { log_time, .. } => {
            (*log_time, cluster.outcome(request_id).as_deref() == Some("v"))
        }
        other => panic!("not a read response: {other:?}"),
    }
}

#[test]
fn key_is_visible_until_its_expiry_and_never_after() {
    for lease_reads in [false, true] {
        let (mut cluster, leader, follower) = start_cluster(lease_reads);
        let expiry = put_with_short_ttl(&mut cluster, leader, "k");
        let (mut leader_reads, mut follower_reads) = (Vec::new(), Vec::new());
        let leader_consistency = if lease_reads { Consistency::Lease } else { LINEARIZABLE };
        for _ in 0..100 {
            leader_reads.push(cluster.send_get(leader, "k", leader_consistency));
            follower_reads.push(cluster.send_get(follower, "k", LINEARIZABLE));
            cluster.step();
        }
        cluster.run_ms(20);
        for reads in [leader_reads, follower_reads] {
            let results: Vec<_> = reads.iter().map(|read| read_result(&cluster, *read)).collect();
            for (log_time, is_visible) in &results {
                assert_eq!(
                    *is_visible,
                    *log_time < expiry,
                    "at {log_time:?}, it expires at {expiry:?}"
                );
            }
            assert!(results.is_sorted(), "log time went back");
            assert!(
                results[0].1 && !results[99].1,
                "the key expired between the first and the last read"
            );
        }
    }
}

#[test]
fn read_triggers_deletion_of_key_that_expired_while_idle() {
    let (mut cluster, leader, follower) = start_cluster(false);
    for node_id in [leader, follower] {
        let expiry = put_with_short_ttl(&mut cluster, leader, "k");
        cluster.run_until("the follower's log time reaches the expiry", |cluster| {
            cluster.nodes[&follower].driver.raft().log_time() >= expiry
        });
        assert_eq!(cluster.read(node_id, "k", Consistency::Stale), "v", "no entry has deleted it");
        let applied_before = cluster.applied_index(leader);
        let get = cluster.send_get(node_id, "k", LINEARIZABLE);
        let ttl_query = cluster.send(node_id, 0, read(&Query::Lifetime { key: b"k" }));
        cluster.run_ms(20);
        assert_eq!(cluster.outcome(get).as_deref(), Some("absent"));
        let ReplyBody::Answer { answer: response, .. } = &cluster.replies[&ttl_query].body else {
            panic!("not a read response")
        };
        assert_eq!(Response::decode(response), Ok(Response::KeyEnd(None)));
        assert_eq!(
            cluster.applied_index(leader),
            applied_before.next(),
            "the deletion takes one entry"
        );
    }
}

#[test]
fn expired_keys_are_invisible_during_mass_deletion() {
    let (mut cluster, leader, follower) = start_cluster(false);
    let lifetime = ExpiryPolicy::TimeToLive(Duration::from_millis(500));
    let key = |n: u32| format!("k{n:04}");
    for n in 0..3000 {
        let key = key(n);
        cluster
            .send_write(leader, Operation::PutFor { key: key.as_bytes(), value: b"v", lifetime });
        if n % 100 == 99 {
            cluster.step();
        }
    }
    cluster.converge();
    cluster.run_ms(600);
    let applied_before = cluster.applied_index(leader);
    let scan = Query::Scan(Scan::ALL);
    for node_id in [leader, follower] {
        let get = cluster.send_get(node_id, &key(2999), LINEARIZABLE);
        let scan_id = cluster.send(node_id, 0, read(&scan));
        assert_eq!(cluster.wait_for_outcome(get), "absent");
        let ReplyBody::Answer { answer: response, .. } = &cluster.wait_for_reply(scan_id) else {
            panic!("no page")
        };
        let empty_page = Response::Page { items: Vec::new(), cursor: None };
        assert_eq!(Response::decode(response), Ok(empty_page));
    }
    cluster.run_ms(30);
    assert_eq!(
        cluster.applied_index(leader).0,
        applied_before.0 + 3,
        "an entry deletes 1,024 keys"
    );
}

/// A cluster whose log threads have stalled, so that nothing is committed, and in which the key `k`
/// has expired since.
fn stalled_cluster() -> (Cluster, u16, u16) {
    let (mut cluster, leader, follower) = start_cluster(false);
    assert_eq!(cluster.write(leader, "other", "v"), "done");
    put_with_short_ttl(&mut cluster, leader, "k");
    cluster.run_ms(20);
    cluster.stalled_log_threads.extend([1, 2, 3]);
    cluster.run_ms(60);
    (cluster, leader, follower)
}

#[test]
fn only_reads_of_expired_key_block_and_they_time_out() {
    let (mut cluster, leader, follower) = stalled_cluster();
    for node_id in [leader, follower] {
        let blocked_read = cluster.send(node_id, 30, read(&Query::Get { keys: vec![b"k"] }));
        let other_read = cluster.send_get(node_id, "other", LINEARIZABLE);
        cluster.run_ms(20);
        assert_eq!(cluster.outcome(other_read).as_deref(), Some("v"));
        assert_eq!(cluster.outcome(blocked_read), None);
        cluster.run_ms(10);
        assert_eq!(cluster.outcome(blocked_read).as_deref(), Some("timed_out"));
    }
    let blocked_reads =
        [leader, follower].map(|node_id| cluster.send_get(node_id, "k", LINEARIZABLE));
    cluster.run_ms(20);
    cluster.stalled_log_threads.clear();
    for blocked_read in blocked_reads {
        assert_eq!(cluster.wait_for_outcome(blocked_read), "absent");
    }
}

#[test]
fn losing_leader_rejects_reads_waiting_for_deletion() {
    let (mut cluster, leader, follower) = stalled_cluster();
    let [leader_read, follower_read] =
        [leader, follower].map(|node_id| cluster.send_get(node_id, "k", LINEARIZABLE));
    cluster.run_ms(20);
    cluster.cut_link(follower, leader);
    cluster.step();
    assert_eq!(cluster.outcome(follower_read).as_deref(), Some("leadership_lost"));
    assert_eq!(cluster.outcome(leader_read), None);
    cluster.isolate(leader);
    assert_eq!(cluster.wait_for_outcome(leader_read), "leadership_lost");
}
