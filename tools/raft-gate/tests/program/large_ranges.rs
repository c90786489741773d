//! Tests of large etcd range responses, which the gate streams in chunks.

use std::fs;
use std::io::{self, Read};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use h2::RecvStream;
use h2::client::ResponseFuture;
use hyper::Response;
use prost::Message;
use raft_commands::etcd::messages::{RangeRequest, RangeResponse};

use crate::grpc::{GrpcClient, RANGE, encode_frame, read_to_end};
use crate::support::{GateProcess, WAIT_TIMEOUT, config_text, post_request, start_node};

const VALUE_BYTES: usize = 1_000_000;

/// A range with this many keys is large enough to be streamed.
const LARGE_KEY_COUNT: usize = 6;

/// The range of all keys, in JSON.
const FULL_RANGE_JSON: &str = r#"{"key":"aw==","range_end":"bA=="}"#;

fn test_value(index: usize) -> Vec<u8> {
    vec![index as u8; VALUE_BYTES]
}

fn start_node_with_keys(key_count: usize) -> SocketAddr {
    let (node, mut client) = start_node();
    for index in 0..key_count {
        client.put(format!("k{index:03}").as_bytes(), &test_value(index)).unwrap();
    }
    node
}

fn start_gate(node: SocketAddr) -> GateProcess {
    // The timeout is generous because other tests compete for the CPUs.
    GateProcess::start_for_etcd(&config_text(node.port(), "", "[Gate]\nTimeout = 20s\n"))
        .wait_until_serving()
}

/// Requests the first `key_count` keys.
async fn send_range(client: &mut GrpcClient, key_count: usize) -> ResponseFuture {
    let limit = key_count as i64;
    let range =
        RangeRequest { key: "k".into(), range_end: "l".into(), limit, ..Default::default() };
    let (response, mut requests) =
        client.open_stream_with_header(RANGE, ("grpc-timeout", "10M")).await;
    requests.send_data(encode_frame(&range).into(), true).unwrap();
    response
}

/// Like `send_range`, but waits for the response headers.
async fn start_range(client: &mut GrpcClient, key_count: usize) -> Response<RecvStream> {
    send_range(client, key_count).await.await.unwrap()
}

async fn assert_keys(response: Response<RecvStream>, key_count: usize) {
    let (mut messages, status) = read_to_end(response).await;
    assert_eq!((messages.len(), &*status), (1, "0"));
    let range = RangeResponse::decode(messages.remove(0)).unwrap();
    assert_eq!(range.kvs.len(), key_count);
    assert!(range.kvs.iter().enumerate().all(|(index, kv)| kv.value == test_value(index)));
}

fn json_range(gate: &mut GateProcess) -> (u16, String) {
    let mut client = gate.connect();
    client.send(&post_request("kv/range", "", FULL_RANGE_JSON));
    client.read_http_response()
}

fn peak_rss_mib(gate: &GateProcess) -> usize {
    let status =
        fs::read_to_string(format!("/proc/{}/status", gate.pid().as_raw_nonzero())).unwrap();
    let (_, rest) = status.split_once("VmHWM:").unwrap();
    let kibibytes: usize = rest.split_whitespace().next().unwrap().parse().unwrap();
    kibibytes >> 10
}

/// Starts a relay to the node that stalls each connection partway through a large range. The
/// receiver then yields the relay's socket to the gate.
fn spawn_stalling_relay(node: SocketAddr) -> (SocketAddr, Receiver<TcpStream>) {
    const FORWARDED_BYTES: u64 = ((LARGE_KEY_COUNT + 1) * VALUE_BYTES) as u64;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, stalled_sockets) = channel();
    thread::spawn(move || {
        for mut to_gate in listener.incoming().flatten() {
            let mut to_node = TcpStream::connect(node).unwrap();
            let mut from_gate = to_gate.try_clone().unwrap();
            let mut from_node = to_node.try_clone().unwrap().take(FORWARDED_BYTES);
            let sender = sender.clone();
            thread::spawn(move || io::copy(&mut from_gate, &mut to_node));
            thread::spawn(move || {
                let _ = io::copy(&mut from_node, &mut to_gate);
                let _ = sender.send(to_gate);
            });
        }
    });
    (address, stalled_sockets)
}

/// Reads a response, and asserts that it ends with a lost connection.
async fn assert_disconnected(response: Response<RecvStream>) {
    let mut body = response.into_body();
    loop {
        match body.data().await.expect("the stream must not end normally") {
            Ok(chunk) => drop(body.flow_control().release_capacity(chunk.len())),
            Err(error) => return assert!(error.is_io(), "{error}"),
        }
    }
}

#[tokio::test]
async fn range_over_256_mib_uses_little_memory() {
    const KEY_COUNT: usize = 270;
    let mut gate = start_gate(start_node_with_keys(KEY_COUNT));
    let mut client = GrpcClient::connect(&mut gate).await;
    let peak_before = peak_rss_mib(&gate);
    assert_keys(start_range(&mut client, KEY_COUNT).await, KEY_COUNT).await;
    assert!(json_range(&mut gate).1.contains("at most 256 MiB"));
    let growth_mib = peak_rss_mib(&gate) - peak_before;
    assert!(growth_mib < KEY_COUNT / 3, "{growth_mib} MiB");
}

#[tokio::test]
async fn concurrent_ranges_can_be_read_in_any_order() {
    let mut gate = start_gate(start_node_with_keys(30));
    let mut client = GrpcClient::connect(&mut gate).await;
    let mut calls = Vec::new();
    for key_count in [30, 1, LARGE_KEY_COUNT, 3, 20, 2] {
        calls.push((send_range(&mut client, key_count).await, key_count));
    }
    for (response, key_count) in calls.into_iter().rev() {
        assert_keys(response.await.unwrap(), key_count).await;
    }
}

#[tokio::test]
async fn range_is_buffered_for_json_or_when_permits_are_exhausted() {
    const MAX_STREAMED_RANGES: usize = 64;
    let mut gate = start_gate(start_node_with_keys(LARGE_KEY_COUNT));
    let mut client = GrpcClient::connect(&mut gate).await;
    let mut unread_responses = Vec::new();
    for _ in 0..MAX_STREAMED_RANGES {
        unread_responses.push(start_range(&mut client, LARGE_KEY_COUNT).await);
    }
    assert_keys(start_range(&mut client, LARGE_KEY_COUNT).await, LARGE_KEY_COUNT).await;
    assert_eq!(json_range(&mut gate).1.matches("mod_revision").count(), LARGE_KEY_COUNT);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn canceled_range_closes_node_connection() {
    let (relay, stalled_sockets) = spawn_stalling_relay(start_node_with_keys(2 * LARGE_KEY_COUNT));
    let mut gate = start_gate(relay);
    let mut client = GrpcClient::connect(&mut gate).await;
    drop(start_range(&mut client, 2 * LARGE_KEY_COUNT).await);
    let mut to_gate = stalled_sockets.recv_timeout(WAIT_TIMEOUT).unwrap();
    to_gate.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    if let Err(error) = to_gate.read_to_end(&mut Vec::new()) {
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }
    assert_keys(start_range(&mut client, LARGE_KEY_COUNT).await, LARGE_KEY_COUNT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn node_failure_mid_range_closes_client_connection() {
    let (relay, stalled_sockets) = spawn_stalling_relay(start_node_with_keys(2 * LARGE_KEY_COUNT));
    let mut gate = start_gate(relay);
    let mut client = GrpcClient::connect(&mut gate).await;
    assert_disconnected(start_range(&mut client, 2 * LARGE_KEY_COUNT).await).await;
    gate.wait_for_output("a node didn't finish a large range response: timed out");

    // From now on, the relay closes the connection instead of stalling.
    thread::spawn(move || {
        stalled_sockets.iter().for_each(|socket| drop(socket.shutdown(Shutdown::Write)))
    });
    let mut client = GrpcClient::connect(&mut gate).await;
    assert_disconnected(start_range(&mut client, 2 * LARGE_KEY_COUNT).await).await;
    assert!(json_range(&mut gate).1.contains("request timed out"));
    let mut client = GrpcClient::connect(&mut gate).await;
    assert_keys(start_range(&mut client, LARGE_KEY_COUNT).await, LARGE_KEY_COUNT).await;
}
