//! Tests what docs/specs/wire-protocol.md says about the order of execution, half-closed
//! connections and the hello's time limit.

use std::io::{Read, Write};
use std::net::Shutdown;

use bytes::Bytes;
use raft_state::kv::{Command, Operation, Query, Response};
use raft_test_cluster::harness::{Cluster, ClusterSpec, raw, wait_until};
use raft_wire::{Consistency, ReplyBody, RequestBody};
use rustix::process::Signal;

use super::{MAGIC_BYTES, read_message};

fn put(key: &[u8]) -> RequestBody {
    let mut command = Vec::new();
    let operation = Operation::Put { key, value: b"v" };
    Command::Change { session: None, operation }.encode(&mut command);
    RequestBody::Write(command.into())
}

fn get(key: &[u8], consistency: Consistency) -> RequestBody {
    let mut query = Vec::new();
    Query::Get { keys: vec![key] }.encode(&mut query);
    RequestBody::Read { consistency, query: query.into() }
}

/// Reads the next reply, which must belong to request `id`. Returns the state machine's response.
#[track_caller]
fn read_response(client: &mut raw::Client, id: u64) -> Bytes {
    let reply = client.read_reply();
    assert_eq!(reply.id, id, "{reply:?}");
    match reply.body {
        ReplyBody::Done { answer, .. } | ReplyBody::Answer { answer, .. } => answer,
        other => panic!("the request has failed: {other:?}"),
    }
}

/// Starts two nodes, and returns the leader and the follower. No write is committed while the
/// follower is paused.
fn start_pair() -> (Cluster, u16, u16) {
    let spec = ClusterSpec { node_count: 2, ..ClusterSpec::STABLE_LEADER };
    let cluster = Cluster::start_and_elect(&spec);
    cluster.client().put_until_acked("ready", "");
    let (leader, follower) = (cluster.wait_for_leader(), cluster.wait_for_followers()[0]);
    (cluster, leader, follower)
}

#[test]
fn read_overtakes_pipelined_write_but_sees_acknowledged_one() {
    let (mut cluster, leader, follower) = start_pair();
    let mut client = raw::Client::connect(&cluster, leader, &raw::client_hello());
    let absent = Ok(Response::Values(vec![None]));
    cluster.node(follower).freeze();
    let write = client.send(put(b"k"));
    // A linearizable read would wait for the follower too, and then race with the write.
    let read = client.send(get(b"k", Consistency::Stale));
    assert_eq!(Response::decode(&read_response(&mut client, read)), absent);
    cluster.node(follower).signal(Signal::CONT);
    read_response(&mut client, write);
    let read = client.send(get(b"k", Consistency::Linearizable));
    assert_ne!(Response::decode(&read_response(&mut client, read)), absent);
}

#[test]
fn pipelined_writes_keep_their_order_and_pass_a_rejected_one() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut client = raw::Client::connect(&cluster, 1, &raw::client_hello());
    let (write_count, rejected_id) = (500, 250);
    for id in 1..=write_count {
        // An empty key is invalid.
        assert_eq!(client.send(put(if id == rejected_id { b"" } else { b"k" })), id);
    }
    for _ in 0..write_count {
        let reply = client.read_reply();
        if let ReplyBody::Done { answer, .. } = &reply.body {
            let version = reply.id - u64::from(reply.id > rejected_id);
            assert_eq!(Response::decode(answer), Ok(Response::Put { version }));
        }
        let is_done = matches!(reply.body, ReplyBody::Done { .. });
        assert_eq!(is_done, reply.id != rejected_id, "{reply:?}");
    }
}

#[test]
fn half_closed_connection_loses_its_reply_but_not_its_write() {
    let (mut cluster, leader, follower) = start_pair();
    let mut stream = raw::connect_with_hello(&cluster, leader);
    read_message(&stream, MAGIC_BYTES).expect("the node should respond to the hello");
    cluster.node(follower).freeze();
    stream.write_all(&raw::repeat_request(1, &put(b"k"))).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    assert_eq!(stream.read(&mut [0]).expect("the node should close the connection"), 0);
    cluster.node(follower).signal(Signal::CONT);
    wait_until("the write to take effect", || cluster.client().get("k").is_some());
}

#[test]
fn incomplete_hello_times_out_but_idle_client_does_not() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let hello = raw::client_hello();
    let mut idle_client = raw::Client::connect(&cluster, 1, &hello);
    let mut stream = raw::connect(&cluster, 1);
    stream.write_all(&hello[..hello.len() - 1]).unwrap();
    assert_eq!(stream.read(&mut [0]).expect("the node should close the connection"), 0);
    cluster.node(1).wait_for_output("within 2 s");
    idle_client.send(RequestBody::Ping);
    assert_eq!(idle_client.read_reply().body, ReplyBody::Pong);
}
