//! The memory for replies, and the requests that a node tells its clients it is busy with.

use std::time::Duration;

use raft_commands::redis::{NO_MEMORY, Reply};
use raft_server::driver::{ClientId, DriverInput, Limits};
use raft_state::kv::Query;
use raft_wire::{Consistency, LISTENING_PING, ReplyBody, Request, RequestBody};

use super::cluster::{CLIENT, Cluster, Shape};
use super::execution::{call, read, ready, replies, write};
use super::permissions::encoded;

const VALUE_BYTES: usize = 50_000;

/// A node with only the reserve of 24 MiB for replies, and a long value at `k`.
fn small_node() -> Cluster {
    let (mut cluster, node) = ready(Shape { max_memory: Some(32 << 20), ..Shape::lone() });
    assert_eq!(cluster.write(node, "k", &"v".repeat(VALUE_BYTES)), "done");
    cluster
}

/// Tells node 1 that its process takes twice this limit.
pub(super) fn exceed_memory(cluster: &mut Cluster, max_memory: u64) {
    cluster.node(1).driver.set_limits(Limits {
        max_value_bytes: 64 << 10,
        max_script_time: Duration::from_secs(2),
        request_timeout: Duration::from_secs(10),
        history_bytes: 1 << 20,
        max_memory: Some(max_memory),
        excess_memory: Some(2 * max_memory),
    });
    cluster.run(1);
}

/// A transaction whose reply has about so many megabytes, and is built whole.
fn mget(megabytes: usize) -> String {
    format!("PING, MGET{}", " k".repeat(megabytes * 1_000_000 / VALUE_BYTES))
}

#[test]
fn a_call_that_does_not_fit_is_refused_and_changes_nothing() {
    let mut cluster = small_node();
    let refused = Reply::Error(NO_MEMORY.into());
    call(&mut cluster, 1, write("HSET h f v"));
    assert_eq!(call(&mut cluster, 1, read("PING, HRANDFIELD h -3300000 WITHVALUES")), refused);
    assert!(call(&mut cluster, 1, read(&mget(10))) == refused);
    assert!(call(&mut cluster, 1, write(&format!("DEL h, {}", mget(10)))) == refused);
    assert_eq!(call(&mut cluster, 1, read("HLEN h")), Reply::Integer(1));
    // The memory of one reply is free again for the next.
    for _ in 0..5 {
        assert!(matches!(call(&mut cluster, 1, read(&mget(5))), Reply::Array(_)));
    }
}

#[test]
fn a_long_listing_is_encoded_while_it_is_read_and_shows_one_state() {
    const COUNT: usize = 200;
    let value = "v".repeat(VALUE_BYTES);
    for line in [format!("MGET{}", " k".repeat(COUNT)), format!("SRANDMEMBER s -{COUNT}")] {
        let mut cluster = small_node();
        call(&mut cluster, 1, write(&format!("SADD s {value}")));
        let reader = ClientId(1);
        cluster.silent.insert(reader);
        let request = cluster.ask_as(reader, 1, 0, read(&line));
        cluster.until("the first part", |cluster| cluster.held_bytes() > 0);
        call(&mut cluster, 1, write("SETRANGE k 0 new, SADD s new"));
        cluster.run(50);
        assert!(cluster.held_bytes() < 1 << 20, "{}", cluster.held_bytes());
        cluster.listen(reader);
        let expected = Reply::Array(vec![Reply::bulk(value.clone()); COUNT]);
        assert!(replies(&mut cluster, request) == [expected]);
    }
}

#[test]
fn a_listing_of_tiny_elements_is_spread_over_many_turns() {
    let mut cluster = small_node();
    call(&mut cluster, 1, write("SADD s m"));
    let reader = ClientId(1);
    cluster.silent.insert(reader);
    let request = cluster.ask_as(reader, 1, 0, read("SRANDMEMBER s -200000"));
    cluster.until("the first part", |cluster| cluster.held_bytes() > 0);
    assert!(cluster.held_bytes() < 200_000, "{}", cluster.held_bytes());
    cluster.listen(reader);
    assert!(replies(&mut cluster, request) == [Reply::Array(vec![Reply::bulk("m"); 200_000])]);
}

#[test]
fn a_long_listing_does_not_hold_up_that_of_another_client() {
    let mut cluster = small_node();
    call(&mut cluster, 1, write("SADD s m"));
    let long = cluster.ask_as(ClientId(1), 1, 0, read("SRANDMEMBER s -1000000"));
    let shorter = cluster.ask_as(ClientId(2), 1, 0, read("SRANDMEMBER s -100000"));
    cluster.reply(shorter);
    assert!(!cluster.replies.contains_key(&long));
}

#[test]
fn a_listing_of_a_few_elements_ends_if_it_keeps_a_large_deleted_list_in_memory() {
    let (mut cluster, _) = ready(Shape::lone());
    let push = format!("RPUSH list {}", "v".repeat(VALUE_BYTES));
    let push_30_megabytes = |cluster: &mut Cluster| {
        for _ in 0..30_000_000 / VALUE_BYTES {
            call(cluster, 1, write(&push));
        }
    };
    push_30_megabytes(&mut cluster);
    let reader = ClientId(1);
    cluster.silent.insert(reader);
    let request = cluster.ask_as(reader, 1, 0, read("LRANGE list 0 99"));
    cluster.until("the first part", |cluster| cluster.held_bytes() > 0);
    call(&mut cluster, 1, write("DEL list"));
    push_30_megabytes(&mut cluster);
    exceed_memory(&mut cluster, 64 << 20);
    cluster.listen(reader);
    assert_eq!(cluster.wait_for(request), "busy");
}

#[test]
fn a_batch_whose_words_do_not_fit_is_not_decoded() {
    let mut cluster = small_node();
    let line = format!("EXISTS{}", " ".repeat(1_000_000));
    for request in [read(&line), write(&line)] {
        assert_eq!(cluster.request(1, request), "too_large");
    }
}

#[test]
fn unread_replies_hold_their_memory_until_their_client_reads_or_leaves() {
    let mut cluster = small_node();
    call(&mut cluster, 1, write("HSET h f v"));
    for client in (1..=4).map(ClientId) {
        cluster.silent.insert(client);
        cluster.ask_as(client, 1, 0, read(&mget(5)));
    }
    cluster.until("all replies", |cluster| cluster.held_bytes() > 20_000_000);
    let long_write = || write(&format!("INCR n, {}", mget(5)));
    assert_eq!(cluster.request(1, read(&mget(5))), "busy");
    assert_eq!(cluster.request(1, long_write()), "busy");
    assert_eq!(call(&mut cluster, 1, write("INCR n")), Reply::Integer(1));
    // What can never fit isn't put off.
    assert_eq!(
        call(&mut cluster, 1, read("PING, HRANDFIELD h -3300000")),
        Reply::Error(NO_MEMORY.into())
    );
    cluster.listen(ClientId(1));
    cluster.leave(1, ClientId(2));
    assert!(matches!(call(&mut cluster, 1, long_write()), Reply::Array(_)));
    assert_eq!(call(&mut cluster, 1, read("GET n")), Reply::bulk("2"));
}

#[test]
fn a_write_that_lacks_only_the_memory_of_unread_replies_is_put_off() {
    let (mut cluster, node) = ready(Shape { max_memory: Some(64 << 20), ..Shape::lone() });
    assert_eq!(cluster.write(node, "k", &"v".repeat(VALUE_BYTES)), "done");
    cluster.silent.insert(ClientId(1));
    cluster.ask_as(ClientId(1), node, 0, read(&mget(9)));
    cluster.until("the reply", |cluster| cluster.held_bytes() > 9_000_000);
    let long_write = || write(&format!("INCR n, {}", mget(9)));
    assert_eq!(cluster.request(node, long_write()), "busy");
    cluster.leave(node, ClientId(1));
    assert!(matches!(call(&mut cluster, node, long_write()), Reply::Array(_)));
    assert_eq!(call(&mut cluster, node, read("GET n")), Reply::bulk("1"));
}

#[test]
fn many_clients_that_read_nothing_share_one_account_and_short_reads_go_on() {
    let mut cluster = small_node();
    let query = encoded(|out| Query::Get { keys: vec![&b"k"[..]; 20] }.encode(out));
    for client in (100..200).map(ClientId) {
        cluster.silent.insert(client);
        let get = RequestBody::Read { consistency: Consistency::Stale, query: query.clone() };
        cluster.ask_as(client, 1, 0, get);
    }
    cluster.run(100);
    assert!((16 << 20..=18 << 20).contains(&cluster.held_bytes()), "{}", cluster.held_bytes());
    assert_eq!(cluster.read(1, "short", Consistency::Linearizable), "absent");
    assert_eq!(call(&mut cluster, 1, read("STRLEN k")), Reply::count(VALUE_BYTES));
}

/// The ids in each notice about suspects that the client has got.
fn suspects(cluster: &Cluster) -> Vec<Vec<u64>> {
    let ids = |answer: &[u8]| -> Vec<u64> {
        answer.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect()
    };
    let notices =
        cluster.streamed(LISTENING_PING).into_iter().filter_map(|reply| match reply.body {
            ReplyBody::Part { answer, .. } => Some(ids(&answer)),
            _ => None,
        });
    notices.collect()
}

#[test]
fn a_listener_hears_of_its_requests_in_a_long_job_and_of_the_end_of_that() {
    let (mut cluster, node) = ready(Shape::lone());
    let run_job = |cluster: &mut Cluster, milliseconds| {
        cluster.executing.insert(node);
        let request = cluster.ask(node, 0, write("INCR n"));
        cluster.run(milliseconds);
        cluster.executing.clear();
        cluster.reply(request);
        request
    };
    run_job(&mut cluster, 550);
    assert!(suspects(&cluster).is_empty(), "the client doesn't listen yet");

    let request = Request { id: LISTENING_PING, timeout_ms: 0, body: RequestBody::Ping };
    cluster.handle(node, DriverInput::Request { client: CLIENT, request });
    cluster.reply(LISTENING_PING);
    cluster.replies.remove(&LISTENING_PING);
    run_job(&mut cluster, 150);
    assert!(suspects(&cluster).is_empty(), "the job was short");
    let slow = run_job(&mut cluster, 550);
    assert_eq!(suspects(&cluster), [vec![slow], vec![]]);
}
