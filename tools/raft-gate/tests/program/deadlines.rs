//! How long the calls of etcd clients may take.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use h2::client::ResponseFuture;

use crate::grpc::{self, CREATE_WATCH, Client, WATCH, finish};
use crate::locks::{Cut, ask, relay};
use crate::support::lone_node::free_port;
use crate::support::{Gate, PUT, cluster, file, post, start_node, wait_for};

const DEADLINE_EXCEEDED: &str = "4 context deadline exceeded";

/// A gate whose node can fall silent: it then gets requests, but its replies are lost.
struct Relayed {
    gate: Gate,
    replies: Cut,
    /// It reaches the node directly.
    cluster: raft_client::Client,
}

impl Relayed {
    fn start() -> Relayed {
        let (node, cluster) = start_node();
        let replies = Cut::default();
        let port = relay(node, [Cut::default(), Arc::clone(&replies)]);
        let gate = Gate::start_for_etcd(&file(port, "", "")).serving();
        Relayed { gate, replies, cluster }
    }

    fn fall_silent(&mut self) {
        wait_for("a connection", || (ask(&mut self.gate, "kv/put", PUT).0 == 200).then_some(()));
        self.replies.store(true, Ordering::Relaxed);
    }

    /// Ends the silence once a later, small change has timed out.
    fn resume_after_the_usual_time(&mut self) {
        let (_, answer) = ask(&mut self.gate, "kv/put", PUT);
        assert!(answer.contains("request timed out"), "{answer}");
        self.replies.store(false, Ordering::Relaxed);
    }
}

/// Begins to put the key `b`, with this `grpc-timeout`.
async fn put_within(client: &mut Client, timeout: &str) -> ResponseFuture {
    let (response, mut request) = client.open_with(grpc::PUT, ("grpc-timeout", timeout)).await;
    request.send_data(grpc::put("b", 1).into(), true).unwrap();
    response
}

#[test]
fn large_changes_get_their_answers_although_the_leader_is_silent_for_longer_than_usual() {
    let mut relayed = Relayed::start();
    for key in ["k1", "k2", "k3"] {
        relayed.cluster.put(key.as_bytes(), b"").unwrap();
    }
    relayed.fall_silent();
    let long_put = format!(r#"{{"key":"Yg==","value":"{}"}}"#, "AAAA".repeat(30_000));
    let calls = [
        ("kv/deleterange", r#"{"key":"aw==","range_end":"bA=="}"#, r#""deleted":"3""#),
        ("kv/compaction", r#"{"revision":2}"#, "header"),
        ("kv/put", &long_put, "header"),
    ];
    let clients = calls.map(|(path, body, expected)| {
        let mut client = relayed.gate.connect();
        client.send(&post(path, "", body));
        (client, expected)
    });
    relayed.resume_after_the_usual_time();
    for (mut client, expected) in clients {
        let (status, answer) = client.answer();
        assert!(status == 200 && answer.contains(expected), "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_change_with_a_late_deadline_outlasts_an_outage_and_takes_effect_once() {
    let mut relayed = Relayed::start();
    let mut client = Client::connect(&mut relayed.gate).await;
    relayed.fall_silent();
    let response = put_within(&mut client, "1M").await;
    relayed.resume_after_the_usual_time();
    assert_eq!(finish(response).await.1, "0");
    let (_, found) = ask(&mut relayed.gate, "kv/range", r#"{"key":"Yg=="}"#);
    assert!(found.contains(r#""version":"1""#), "{found}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_change_ends_at_an_early_deadline_with_the_status_that_leaves_its_outcome_open() {
    let mut relayed = Relayed::start();
    let mut client = Client::connect(&mut relayed.gate).await;
    relayed.fall_silent();
    let response = put_within(&mut client, "100m").await;
    assert_eq!(finish(response).await.1, DEADLINE_EXCEEDED);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_deadline_ends_a_stream_and_leaves_an_earlier_refusal_as_it_is() {
    let mut gate = Gate::start_for_etcd(&cluster().0).serving();
    let mut client = Client::connect(&mut gate).await;
    let (response, mut requests) = client.open_with(WATCH, ("grpc-timeout", "200m")).await;
    requests.send_data(CREATE_WATCH.into(), false).unwrap();
    assert_eq!(finish(response).await.1, DEADLINE_EXCEEDED);

    let (response, mut request) = client.open_with(grpc::PUT, ("grpc-timeout", "99999999H")).await;
    request.send_data(grpc::put("", 1).into(), true).unwrap();
    let refusal = response.await.unwrap();
    assert_eq!(refusal.headers()["grpc-status"], "3");
    assert!(
        refusal.body().is_end_stream(),
        "gRPC takes a status from the head only if that is all"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_gate_that_is_cut_off_says_so_before_the_deadline_so_that_clients_try_another() {
    let mut gate = Gate::start_for_etcd(&file(free_port(), "", ""));
    let mut client = Client::connect(&mut gate).await;
    let response = put_within(&mut client, "6S").await;
    let status = finish(response).await.1;
    assert!(status.starts_with("14 "), "{status}");
}
