//! Tests of the deadlines and timeouts of etcd calls through the gate.
//!
//! A gRPC status is compared as "CODE message": 0 is OK, 3 INVALID_ARGUMENT and 14 UNAVAILABLE. In
//! a `grpc-timeout`, `m` means milliseconds, `S` seconds, `M` minutes and `H` hours.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use h2::client::ResponseFuture;

use crate::grpc::{self, CREATE_WATCH, GrpcClient, WATCH, read_response};
use crate::locks::{DropSwitch, post_json, spawn_relay};
use crate::support::lone_node::free_port;
use crate::support::{
    GateProcess, PUT_BODY, config_text, post_request, start_cluster, start_node, wait_for,
};

const DEADLINE_EXCEEDED: &str = "4 context deadline exceeded";

/// A gate behind a relay that can drop the node's replies while still forwarding requests.
struct RelayedGate {
    gate: GateProcess,
    drop_replies: DropSwitch,
    /// A client that connects directly to the node.
    cluster: raft_client::Client,
}

impl RelayedGate {
    fn start() -> RelayedGate {
        let (node, cluster) = start_node();
        let drop_replies = DropSwitch::default();
        let port = spawn_relay(node, [DropSwitch::default(), Arc::clone(&drop_replies)]);
        let gate = GateProcess::start_for_etcd(&config_text(port, "", "")).wait_until_serving();
        RelayedGate { gate, drop_replies, cluster }
    }

    fn start_dropping_replies(&mut self) {
        wait_for("a connection", || {
            (post_json(&mut self.gate, "kv/put", PUT_BODY).0 == 200).then_some(())
        });
        self.drop_replies.store(true, Ordering::Relaxed);
    }

    /// Forwards replies again once a later, small write has timed out.
    fn resume_after_default_timeout(&mut self) {
        let (_, response) = post_json(&mut self.gate, "kv/put", PUT_BODY);
        assert!(response.contains("request timed out"), "{response}");
        self.drop_replies.store(false, Ordering::Relaxed);
    }
}

/// Starts a put of the key `b`, with this `grpc-timeout`.
async fn start_put_with_timeout(client: &mut GrpcClient, timeout: &str) -> ResponseFuture {
    let (response, mut request) =
        client.open_stream_with_header(grpc::PUT, ("grpc-timeout", timeout)).await;
    request.send_data(grpc::put_request("b", 1).into(), true).unwrap();
    response
}

#[test]
fn large_writes_get_extended_timeout() {
    let mut fixture = RelayedGate::start();
    for key in ["k1", "k2", "k3"] {
        fixture.cluster.put(key.as_bytes(), b"").unwrap();
    }
    let large_put = format!(r#"{{"key":"Yg==","value":"{}"}}"#, "AAAA".repeat(30_000));
    // Large writes have a connection of their own. Without one, the write isn't sent at all.
    wait_for("a connection for large writes", || {
        (post_json(&mut fixture.gate, "kv/put", &large_put).0 == 200).then_some(())
    });
    fixture.start_dropping_replies();
    // (path, body, expected part of the response). In base64, "aw==" is "k" and "bA==" is "l".
    let calls = [
        ("kv/deleterange", r#"{"key":"aw==","range_end":"bA=="}"#, r#""deleted":"3""#),
        ("kv/compaction", r#"{"revision":2}"#, "header"),
        ("kv/put", &large_put, "header"),
    ];
    let clients = calls.map(|(path, body, expected)| {
        let mut client = fixture.gate.connect();
        client.send(&post_request(path, "", body));
        (client, expected)
    });
    fixture.resume_after_default_timeout();
    for (mut client, expected) in clients {
        let (status, response) = client.read_http_response();
        assert!(status == 200 && response.contains(expected), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn write_with_long_deadline_survives_outage_and_applies_once() {
    let mut fixture = RelayedGate::start();
    let mut client = GrpcClient::connect(&mut fixture.gate).await;
    fixture.start_dropping_replies();
    let response = start_put_with_timeout(&mut client, "1M").await;
    fixture.resume_after_default_timeout();
    assert_eq!(read_response(response).await.1, "0");
    // A probe whose reply was dropped may time out only now, and briefly isolate the gate.
    let range = wait_for("the gate to find the leader", || {
        let (_, range) = post_json(&mut fixture.gate, "kv/range", r#"{"key":"Yg=="}"#);
        (!range.contains("no leader")).then_some(range)
    });
    assert!(range.contains(r#""version":"1""#), "{range}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn write_with_short_deadline_fails_with_deadline_exceeded() {
    let mut fixture = RelayedGate::start();
    let mut client = GrpcClient::connect(&mut fixture.gate).await;
    fixture.start_dropping_replies();
    let response = start_put_with_timeout(&mut client, "100m").await;
    assert_eq!(read_response(response).await.1, DEADLINE_EXCEEDED);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn deadline_ends_stream_but_does_not_alter_earlier_rejection() {
    let mut gate = GateProcess::start_for_etcd(&start_cluster().0).wait_until_serving();
    let mut client = GrpcClient::connect(&mut gate).await;
    let (response, mut requests) =
        client.open_stream_with_header(WATCH, ("grpc-timeout", "200m")).await;
    requests.send_data(CREATE_WATCH.into(), false).unwrap();
    assert_eq!(read_response(response).await.1, DEADLINE_EXCEEDED);

    let (response, mut request) =
        client.open_stream_with_header(grpc::PUT, ("grpc-timeout", "99999999H")).await;
    request.send_data(grpc::put_request("", 1).into(), true).unwrap();
    let rejection = response.await.unwrap();
    assert_eq!(rejection.headers()["grpc-status"], "3");
    assert!(
        rejection.body().is_end_stream(),
        "gRPC accepts a status in the headers only in a trailers-only response"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn isolated_gate_returns_unavailable_before_deadline() {
    let mut gate = GateProcess::start_for_etcd(&config_text(free_port(), "", ""));
    let mut client = GrpcClient::connect(&mut gate).await;
    let response = start_put_with_timeout(&mut client, "6S").await;
    let status = read_response(response).await.1;
    assert!(status.starts_with("14 "), "{status}");
}

#[tokio::test]
async fn isolated_gate_rejects_calls_before_their_deadline() {
    let mut gate = GateProcess::start_for_etcd(&config_text(free_port(), "", ""));
    gate.wait_for_output("cluster_waits");
    let mut client = GrpcClient::connect(&mut gate).await;
    // An attempt to reach the nodes would take 2.4 s, and end with another error.
    for header in [("hasleader", "true"), ("grpc-timeout", "2S")] {
        for method in [grpc::PUT, grpc::RANGE] {
            let (response, mut request) = client.open_stream_with_header(method, header).await;
            // The gate may already have ended the call.
            let _ = request.send_data(grpc::put_request("b", 1).into(), true);
            assert_eq!(read_response(response).await.1, "14 etcdserver: no leader");
        }
    }
}
