//! Tests the memory budget for replies, and the notifications with which a node reports a client's
//! slow requests. In the Redis command lines, commas separate the commands of a transaction.

use std::time::Duration;

use raft_commands::redis::{NO_MEMORY, Reply};
use raft_server::driver::{ClientId, DriverInput, NodeLimits};
use raft_state::kv::Query;
use raft_wire::{Consistency, ReplyBody, Request, RequestBody, SLOW_REQUESTS_PING_ID};

use super::cluster::{CLIENT, Cluster, ClusterSpec};
use super::execution::{call, redis_cluster, redis_read, redis_write, wait_for_replies};
use super::permissions::encoded;

const VALUE_BYTES: usize = 50_000;

/// A single node that has only the 24 MiB reserve for replies, and a large value at `k`.
fn low_memory_cluster() -> Cluster {
    let (mut cluster, node) =
        redis_cluster(ClusterSpec { max_memory: Some(32 << 20), ..ClusterSpec::single_node() });
    assert_eq!(cluster.write(node, "k", &"v".repeat(VALUE_BYTES)), "done");
    cluster
}

/// Sets the memory limit of node 1, and reports that its process uses twice as much.
pub(super) fn exceed_memory(cluster: &mut Cluster, max_memory: u64) {
    cluster.node(1).driver.set_limits(NodeLimits {
        max_value_bytes: 64 << 10,
        max_script_time: Duration::from_secs(2),
        request_timeout: Duration::from_secs(10),
        history_bytes: 1 << 20,
        max_memory: Some(max_memory),
        over_limit_usage: Some(2 * max_memory),
    });
    cluster.run_ms(1);
}

/// A transaction whose reply has about the given size, and isn't streamed.
fn mget(megabytes: usize) -> String {
    format!("PING, MGET{}", " k".repeat(megabytes * 1_000_000 / VALUE_BYTES))
}

#[test]
fn call_exceeding_reply_budget_is_rejected_without_effect() {
    let mut cluster = low_memory_cluster();
    let rejection = Reply::Error(NO_MEMORY.into());
    call(&mut cluster, 1, redis_write("HSET h f v"));
    assert_eq!(
        call(&mut cluster, 1, redis_read("PING, HRANDFIELD h -3300000 WITHVALUES")),
        rejection
    );
    assert!(call(&mut cluster, 1, redis_read(&mget(10))) == rejection);
    assert!(call(&mut cluster, 1, redis_write(&format!("DEL h, {}", mget(10)))) == rejection);
    assert_eq!(call(&mut cluster, 1, redis_read("HLEN h")), Reply::Integer(1));
    // The memory of one reply is free again for the next.
    for _ in 0..5 {
        assert!(matches!(call(&mut cluster, 1, redis_read(&mget(5))), Reply::Array(_)));
    }
}

#[test]
fn large_reply_is_streamed_from_a_consistent_state() {
    const ELEMENT_COUNT: usize = 200;
    let value = "v".repeat(VALUE_BYTES);
    for line in
        [format!("MGET{}", " k".repeat(ELEMENT_COUNT)), format!("SRANDMEMBER s -{ELEMENT_COUNT}")]
    {
        let mut cluster = low_memory_cluster();
        call(&mut cluster, 1, redis_write(&format!("SADD s {value}")));
        let reader = ClientId(1);
        cluster.stalled_clients.insert(reader);
        let request = cluster.send_as(reader, 1, 0, redis_read(&line));
        cluster.run_until("the first part", |cluster| cluster.unread_bytes() > 0);
        call(&mut cluster, 1, redis_write("SETRANGE k 0 new, SADD s new"));
        cluster.run_ms(50);
        assert!(cluster.unread_bytes() < 1 << 20, "{}", cluster.unread_bytes());
        cluster.resume_client(reader);
        let expected = Reply::Array(vec![Reply::bulk(value.clone()); ELEMENT_COUNT]);
        assert!(wait_for_replies(&mut cluster, request) == [expected]);
    }
}

#[test]
fn reply_with_many_tiny_elements_is_spread_over_iterations() {
    let mut cluster = low_memory_cluster();
    call(&mut cluster, 1, redis_write("SADD s m"));
    let reader = ClientId(1);
    cluster.stalled_clients.insert(reader);
    let request = cluster.send_as(reader, 1, 0, redis_read("SRANDMEMBER s -200000"));
    cluster.run_until("the first part", |cluster| cluster.unread_bytes() > 0);
    assert!(cluster.unread_bytes() < 200_000, "{}", cluster.unread_bytes());
    cluster.resume_client(reader);
    assert!(
        wait_for_replies(&mut cluster, request) == [Reply::Array(vec![Reply::bulk("m"); 200_000])]
    );
}

#[test]
fn streamed_reply_does_not_delay_that_of_another_client() {
    let mut cluster = low_memory_cluster();
    call(&mut cluster, 1, redis_write("SADD s m"));
    let large_request = cluster.send_as(ClientId(1), 1, 0, redis_read("SRANDMEMBER s -1000000"));
    let smaller_request = cluster.send_as(ClientId(2), 1, 0, redis_read("SRANDMEMBER s -100000"));
    cluster.wait_for_reply(smaller_request);
    assert!(!cluster.replies.contains_key(&large_request));
}

#[test]
fn streamed_reply_is_aborted_if_it_pins_a_large_deleted_list() {
    let (mut cluster, _) = redis_cluster(ClusterSpec::single_node());
    let push = format!("RPUSH list {}", "v".repeat(VALUE_BYTES));
    let push_30_megabytes = |cluster: &mut Cluster| {
        for _ in 0..30_000_000 / VALUE_BYTES {
            call(cluster, 1, redis_write(&push));
        }
    };
    push_30_megabytes(&mut cluster);
    let reader = ClientId(1);
    cluster.stalled_clients.insert(reader);
    let request = cluster.send_as(reader, 1, 0, redis_read("LRANGE list 0 99"));
    cluster.run_until("the first part", |cluster| cluster.unread_bytes() > 0);
    call(&mut cluster, 1, redis_write("DEL list"));
    push_30_megabytes(&mut cluster);
    exceed_memory(&mut cluster, 64 << 20);
    cluster.resume_client(reader);
    assert_eq!(cluster.wait_for_outcome(request), "busy");
}

#[test]
fn batch_whose_arguments_exceed_the_budget_is_not_decoded() {
    let mut cluster = low_memory_cluster();
    // A million empty arguments.
    let line = format!("EXISTS{}", " ".repeat(1_000_000));
    for request in [redis_read(&line), redis_write(&line)] {
        assert_eq!(cluster.request(1, request), "too_large");
    }
}

#[test]
fn unread_replies_hold_memory_until_client_reads_or_disconnects() {
    let mut cluster = low_memory_cluster();
    call(&mut cluster, 1, redis_write("HSET h f v"));
    for client in (1..=4).map(ClientId) {
        cluster.stalled_clients.insert(client);
        cluster.send_as(client, 1, 0, redis_read(&mget(5)));
    }
    cluster.run_until("all replies", |cluster| cluster.unread_bytes() > 20_000_000);
    let large_write = || redis_write(&format!("INCR n, {}", mget(5)));
    assert_eq!(cluster.request(1, redis_read(&mget(5))), "busy");
    assert_eq!(cluster.request(1, large_write()), "busy");
    assert_eq!(call(&mut cluster, 1, redis_write("INCR n")), Reply::Integer(1));
    // A reply that can never fit gets a permanent error instead of `busy`.
    assert_eq!(
        call(&mut cluster, 1, redis_read("PING, HRANDFIELD h -3300000")),
        Reply::Error(NO_MEMORY.into())
    );
    cluster.resume_client(ClientId(1));
    cluster.disconnect_client(1, ClientId(2));
    assert!(matches!(call(&mut cluster, 1, large_write()), Reply::Array(_)));
    assert_eq!(call(&mut cluster, 1, redis_read("GET n")), Reply::bulk("2"));
}

#[test]
fn write_is_rejected_as_busy_if_unread_replies_hold_its_memory() {
    let (mut cluster, node) =
        redis_cluster(ClusterSpec { max_memory: Some(64 << 20), ..ClusterSpec::single_node() });
    assert_eq!(cluster.write(node, "k", &"v".repeat(VALUE_BYTES)), "done");
    cluster.stalled_clients.insert(ClientId(1));
    cluster.send_as(ClientId(1), node, 0, redis_read(&mget(9)));
    cluster.run_until("the reply", |cluster| cluster.unread_bytes() > 9_000_000);
    let large_write = || redis_write(&format!("INCR n, {}", mget(9)));
    assert_eq!(cluster.request(node, large_write()), "busy");
    cluster.disconnect_client(node, ClientId(1));
    assert!(matches!(call(&mut cluster, node, large_write()), Reply::Array(_)));
    assert_eq!(call(&mut cluster, node, redis_read("GET n")), Reply::bulk("1"));
}

#[test]
fn stalled_clients_share_one_budget_and_small_reads_continue() {
    let mut cluster = low_memory_cluster();
    let query = encoded(|out| Query::Get { keys: vec![&b"k"[..]; 20] }.encode(out));
    for client in (100..200).map(ClientId) {
        cluster.stalled_clients.insert(client);
        let get = RequestBody::Read { consistency: Consistency::Stale, query: query.clone() };
        cluster.send_as(client, 1, 0, get);
    }
    cluster.run_ms(100);
    assert!((16 << 20..=18 << 20).contains(&cluster.unread_bytes()), "{}", cluster.unread_bytes());
    assert_eq!(cluster.read(1, "short", Consistency::Linearizable), "absent");
    assert_eq!(call(&mut cluster, 1, redis_read("STRLEN k")), Reply::count(VALUE_BYTES));
}

/// The request ids in each slow-request notification that the client has received.
fn slow_request_notifications(cluster: &Cluster) -> Vec<Vec<u64>> {
    let decode_ids = |payload: &[u8]| -> Vec<u64> {
        payload.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect()
    };
    let notifications =
        cluster.received_replies(SLOW_REQUESTS_PING_ID).into_iter().filter_map(|reply| match reply
            .body
        {
            ReplyBody::Part { answer: payload, .. } => Some(decode_ids(&payload)),
            _ => None,
        });
    notifications.collect()
}

#[test]
fn subscribed_client_is_notified_when_its_job_is_slow_and_when_it_ends() {
    let (mut cluster, node) = redis_cluster(ClusterSpec::single_node());
    let run_job = |cluster: &mut Cluster, milliseconds| {
        cluster.stalled_executors.insert(node);
        let request = cluster.send(node, 0, redis_write("INCR n"));
        cluster.run_ms(milliseconds);
        cluster.stalled_executors.clear();
        cluster.wait_for_reply(request);
        request
    };
    run_job(&mut cluster, 550);
    assert!(slow_request_notifications(&cluster).is_empty(), "the client hasn't subscribed yet");

    // A ping with this id subscribes to the notifications.
    let request = Request { id: SLOW_REQUESTS_PING_ID, timeout_ms: 0, body: RequestBody::Ping };
    cluster.handle(node, DriverInput::Request { client: CLIENT, request });
    cluster.wait_for_reply(SLOW_REQUESTS_PING_ID);
    cluster.replies.remove(&SLOW_REQUESTS_PING_ID);
    run_job(&mut cluster, 150);
    assert!(slow_request_notifications(&cluster).is_empty(), "the job was short");
    let slow_request = run_job(&mut cluster, 550);
    assert_eq!(slow_request_notifications(&cluster), [vec![slow_request], vec![]]);
}
