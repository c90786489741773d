//! Tests a connection whose large replies leave the node more slowly than their reads arrive.

use raft_state::kv::Query;
use raft_wire::RequestBody;

use super::cluster::{CLIENT, Cluster, ClusterSpec};
use super::etcd::{range, request_body, txn};
use super::execution::{redis_cluster, redis_read};
use super::permissions::read;

const LARGE_BYTES: usize = 50_000;

/// The read of a key, in each protocol.
const PROTOCOLS: [fn(&str) -> RequestBody; 3] = [
    |key| read(&Query::Get { keys: vec![key.as_bytes()] }),
    |key| redis_read(&format!("GET {key}")),
    |key| request_body(&txn(vec![range(key, 0, 0)]), None),
];

/// A single node whose client has stopped reading after the responses to many large reads.
fn cluster_with_backlog(read: fn(&str) -> RequestBody) -> (Cluster, Vec<u64>) {
    let (mut cluster, _) = redis_cluster(ClusterSpec::single_node());
    assert_eq!(cluster.write(1, "large", &"v".repeat(LARGE_BYTES)), "done");
    assert_eq!(cluster.write(1, "medium", &"v".repeat(4000)), "done");
    assert_eq!(cluster.write(1, "small", "v"), "done");
    cluster.stalled_clients.insert(CLIENT);
    let requests = (0..400).map(|_| cluster.send(1, 0, read("large"))).collect();
    cluster.run_ms(100);
    (cluster, requests)
}

fn is_overloaded(cluster: &mut Cluster) -> bool {
    let reasons = cluster.node(1).driver.status().reasons;
    reasons.iter().any(|reason| reason.code == "overloaded")
}

#[test]
fn small_read_passes_the_parked_reads_of_its_connection() {
    for read in PROTOCOLS {
        let (mut cluster, large_requests) = cluster_with_backlog(read);
        assert!(cluster.node(1).driver.can_accept_requests(CLIENT));
        let small_request = cluster.send(1, 0, read("small"));
        cluster.run_ms(5);
        assert!(cluster.unread_bytes() < 23 * LARGE_BYTES);
        cluster.resume_client(CLIENT);
        assert!(cluster.replies.contains_key(&small_request));
        assert!(!cluster.replies.contains_key(&large_requests[30]));
        large_requests.into_iter().for_each(|request| drop(cluster.wait_for_reply(request)));
    }
}

#[test]
fn node_stops_reading_once_small_replies_add_up() {
    for read in PROTOCOLS {
        let (mut cluster, _) = cluster_with_backlog(read);
        for _ in 0..3000 {
            cluster.send(1, 0, read("small"));
        }
        cluster.run_ms(100);
        assert!(!cluster.node(1).driver.can_accept_requests(CLIENT));
        assert!(cluster.unread_bytes() < 24 * LARGE_BYTES, "{}", cluster.unread_bytes());
    }
}

#[test]
fn small_reads_do_not_keep_a_backlog_from_draining() {
    let (mut cluster, large_requests) = cluster_with_backlog(PROTOCOLS[0]);
    // The link carries 40 KB in each round, and the client asks for as much in small replies.
    for _ in 0..100 {
        for _ in 0..10 {
            cluster.send(1, 0, PROTOCOLS[0]("medium"));
        }
        cluster.run_ms(2);
        cluster.read_some_replies(CLIENT, 40_000);
    }
    assert!(cluster.replies.contains_key(&large_requests[30]));
}

#[test]
fn node_stops_reading_once_parked_reads_add_up() {
    let (mut cluster, _) = cluster_with_backlog(PROTOCOLS[0]);
    let keys = vec![&b"large"[..]; 100];
    for _ in 0..200 {
        cluster.send(1, 0, read(&Query::Get { keys: keys.clone() }));
    }
    cluster.run_ms(300);
    assert!(!cluster.node(1).driver.can_accept_requests(CLIENT));
    assert!(cluster.unread_bytes() < 23 * LARGE_BYTES, "{}", cluster.unread_bytes());
}

#[test]
fn health_reports_a_series_of_slow_replies_but_not_one_pause() {
    let (mut cluster, _) = cluster_with_backlog(PROTOCOLS[0]);
    cluster.run_ms(3000);
    for round in 0..10 {
        cluster.resume_client(CLIENT);
        cluster.stalled_clients.insert(CLIENT);
        assert_eq!(is_overloaded(&mut cluster), round >= 7, "{round}");
        cluster.run_ms(300);
    }
    cluster.run_ms(1000);
    assert!(!is_overloaded(&mut cluster));
}
