//! Ranges that the gate passes on in parts.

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

use crate::grpc::{Client, RANGE, framed, read_to_end};
use crate::support::{Gate, PATIENCE, file, post, start_node};

const VALUE_BYTES: usize = 1_000_000;

/// So many keys are a long range.
const LONG: usize = 6;

/// The range of all keys, in JSON.
const ALL_IN_JSON: &str = r#"{"key":"aw==","range_end":"bA=="}"#;

fn value(number: usize) -> Vec<u8> {
    vec![number as u8; VALUE_BYTES]
}

fn node_with(keys: usize) -> SocketAddr {
    let (node, mut client) = start_node();
    for number in 0..keys {
        client.put(format!("k{number:03}").as_bytes(), &value(number)).unwrap();
    }
    node
}

fn gate_for(node: SocketAddr) -> Gate {
    // Other tests take their share of the processors.
    Gate::start_for_etcd(&file(node.port(), "", "[Gate]\nTimeout = 20s\n")).serving()
}

/// Asks for the first keys.
async fn ask(client: &mut Client, keys: usize) -> ResponseFuture {
    let limit = keys as i64;
    let range =
        RangeRequest { key: "k".into(), range_end: "l".into(), limit, ..Default::default() };
    let (response, mut requests) = client.open_with(RANGE, ("grpc-timeout", "10M")).await;
    requests.send_data(framed(&range).into(), true).unwrap();
    response
}

/// The same, and waits until the answer begins.
async fn begin(client: &mut Client, keys: usize) -> Response<RecvStream> {
    ask(client, keys).await.await.unwrap()
}

async fn expect_keys(response: Response<RecvStream>, keys: usize) {
    let (mut messages, status) = read_to_end(response).await;
    assert_eq!((messages.len(), &*status), (1, "0"));
    let found = RangeResponse::decode(messages.remove(0)).unwrap();
    assert_eq!(found.kvs.len(), keys);
    assert!(found.kvs.iter().enumerate().all(|(number, key)| key.value == value(number)));
}

fn ask_in_json(gate: &mut Gate) -> (u16, String) {
    let mut client = gate.connect();
    client.send(&post("kv/range", "", ALL_IN_JSON));
    client.answer()
}

fn peak_mebibytes(gate: &Gate) -> usize {
    let status =
        fs::read_to_string(format!("/proc/{}/status", gate.pid().as_raw_nonzero())).unwrap();
    let (_, rest) = status.split_once("VmHWM:").unwrap();
    let kibibytes: usize = rest.split_whitespace().next().unwrap().parse().unwrap();
    kibibytes >> 10
}

/// A relay to the node that falls silent on each connection within a long range. The receiver then gets the
/// relay's socket to the gate.
fn failing_relay(node: SocketAddr) -> (SocketAddr, Receiver<TcpStream>) {
    const PASSED_BYTES: u64 = ((LONG + 1) * VALUE_BYTES) as u64;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, silent) = channel();
    thread::spawn(move || {
        for mut to_gate in listener.incoming().flatten() {
            let mut to_node = TcpStream::connect(node).unwrap();
            let mut from_gate = to_gate.try_clone().unwrap();
            let mut from_node = to_node.try_clone().unwrap().take(PASSED_BYTES);
            let sender = sender.clone();
            thread::spawn(move || io::copy(&mut from_gate, &mut to_node));
            thread::spawn(move || {
                let _ = io::copy(&mut from_node, &mut to_gate);
                let _ = sender.send(to_gate);
            });
        }
    });
    (address, silent)
}

/// Reads an answer, which must end with the loss of its connection.
async fn expect_disconnection(response: Response<RecvStream>) {
    let mut body = response.into_body();
    loop {
        match body.data().await.expect("the stream has no regular end") {
            Ok(piece) => drop(body.flow_control().release_capacity(piece.len())),
            Err(error) => return assert!(error.is_io(), "{error}"),
        }
    }
}

#[tokio::test]
async fn a_range_of_more_than_256_mib_takes_little_memory() {
    const KEYS: usize = 270;
    let mut gate = gate_for(node_with(KEYS));
    let mut client = Client::connect(&mut gate).await;
    let peak_before = peak_mebibytes(&gate);
    expect_keys(begin(&mut client, KEYS).await, KEYS).await;
    assert!(ask_in_json(&mut gate).1.contains("at most 256 MiB"));
    let growth = peak_mebibytes(&gate) - peak_before;
    assert!(growth < KEYS / 3, "{growth} MiB");
}

#[tokio::test]
async fn ranges_that_are_asked_together_can_be_read_in_any_order() {
    let mut gate = gate_for(node_with(30));
    let mut client = Client::connect(&mut gate).await;
    let mut calls = Vec::new();
    for keys in [30, 1, LONG, 3, 20, 2] {
        calls.push((ask(&mut client, keys).await, keys));
    }
    for (response, keys) in calls.into_iter().rev() {
        expect_keys(response.await.unwrap(), keys).await;
    }
}

#[tokio::test]
async fn a_range_is_collected_for_json_and_while_slow_clients_have_all_permits() {
    const MAX_RANGES_IN_PARTS: usize = 64;
    let mut gate = gate_for(node_with(LONG));
    let mut client = Client::connect(&mut gate).await;
    let mut unread = Vec::new();
    for _ in 0..MAX_RANGES_IN_PARTS {
        unread.push(begin(&mut client, LONG).await);
    }
    expect_keys(begin(&mut client, LONG).await, LONG).await;
    assert_eq!(ask_in_json(&mut gate).1.matches("mod_revision").count(), LONG);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_canceled_range_closes_its_connection_to_the_node() {
    let (relay, silent) = failing_relay(node_with(2 * LONG));
    let mut gate = gate_for(relay);
    let mut client = Client::connect(&mut gate).await;
    drop(begin(&mut client, 2 * LONG).await);
    let mut to_gate = silent.recv_timeout(PATIENCE).unwrap();
    to_gate.set_read_timeout(Some(PATIENCE)).unwrap();
    if let Err(error) = to_gate.read_to_end(&mut Vec::new()) {
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }
    expect_keys(begin(&mut client, LONG).await, LONG).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_that_fails_within_a_range_ends_the_connection_of_the_client() {
    let (relay, silent) = failing_relay(node_with(2 * LONG));
    let mut gate = gate_for(relay);
    let mut client = Client::connect(&mut gate).await;
    expect_disconnection(begin(&mut client, 2 * LONG).await).await;
    gate.wait_for_output("a node hasn't finished a long range: timed out");

    // From now on, the node is lost instead of silent.
    thread::spawn(move || silent.iter().for_each(|socket| drop(socket.shutdown(Shutdown::Write))));
    let mut client = Client::connect(&mut gate).await;
    expect_disconnection(begin(&mut client, 2 * LONG).await).await;
    assert!(ask_in_json(&mut gate).1.contains("request timed out"));
    let mut client = Client::connect(&mut gate).await;
    expect_keys(begin(&mut client, LONG).await, LONG).await;
}
