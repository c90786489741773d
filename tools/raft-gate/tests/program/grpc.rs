//! Clients of gRPC, frame by frame. tests/suites/processes has etcd's own clients.

use std::future::poll_fn;

use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use hyper::{Request, Response};
use prost::Message;
use raft_commands::etcd::messages::{
    PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
};
use rustix::process::Signal;
use tokio::net::TcpStream;

use crate::http::metric;
use crate::support::{Gate, cluster, post, wait_for};

pub(crate) const PUT: &str = "etcdserverpb.KV/Put";
pub(crate) const RANGE: &str = "etcdserverpb.KV/Range";
const KEEP_ALIVE: &str = "etcdserverpb.Lease/LeaseKeepAlive";

const TXN: &str = "etcdserverpb.KV/Txn";
pub(crate) const WATCH: &str = "etcdserverpb.Watch/Watch";

/// A request to watch the key `a`.
pub(crate) const CREATE_WATCH: &[u8] = &[0, 0, 0, 0, 5, 10, 3, 10, 1, b'a'];

/// A keepalive for lease 5.
const LEASE: &[u8] = &[0, 0, 0, 0, 2, 8, 5];

pub(crate) struct Client(SendRequest<Bytes>);

impl Client {
    pub(crate) async fn connect(gate: &mut Gate) -> Client {
        let stream = TcpStream::connect(gate.address()).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let mut builder = h2::client::Builder::new();
        // As in Go, any number of small frames may be unread.
        builder.initial_connection_window_size(16 << 20).data_frame_budget(usize::MAX);
        let (requests, connection) = builder.handshake(stream).await.unwrap();
        tokio::spawn(connection);
        Client(requests)
    }

    async fn open(&mut self, method: &str, token: &str) -> (ResponseFuture, SendStream<Bytes>) {
        self.open_with(method, ("token", token)).await
    }

    pub(crate) async fn open_with(
        &mut self,
        method: &str,
        (header, value): (&str, &str),
    ) -> (ResponseFuture, SendStream<Bytes>) {
        let request = Request::post(format!("http://gate/{method}")).header(header, value);
        let request = request.header("content-type", "application/grpc").body(()).unwrap();
        poll_fn(|context| self.0.poll_ready(context)).await.unwrap();
        self.0.send_request(request, false).unwrap()
    }

    pub(crate) async fn call(&mut self, method: &str, body: Vec<u8>) -> (Vec<Bytes>, String) {
        let (response, mut requests) = self.open(method, "").await;
        requests.send_data(body.into(), true).unwrap();
        finish(response).await
    }
}

pub(crate) fn framed(message: &impl Message) -> Vec<u8> {
    let length = u32::try_from(message.encoded_len()).unwrap();
    [&[0][..], &length.to_be_bytes(), &message.encode_to_vec()].concat()
}

pub(crate) fn put(key: &'static str, length: usize) -> Vec<u8> {
    framed(&PutRequest { key: key.into(), value: vec![7; length].into(), ..Default::default() })
}

/// The messages of an answer, and its code with its text.
pub(crate) async fn finish(response: ResponseFuture) -> (Vec<Bytes>, String) {
    read_to_end(response.await.unwrap()).await
}

/// The same for an answer whose head has arrived.
pub(crate) async fn read_to_end(response: Response<RecvStream>) -> (Vec<Bytes>, String) {
    let (head, mut body) = response.into_parts();
    let (mut bytes, mut status) = (Vec::new(), head.headers);
    if !status.contains_key("grpc-status") {
        while let Some(piece) = body.data().await.transpose().unwrap() {
            body.flow_control().release_capacity(piece.len()).unwrap();
            bytes.extend_from_slice(&piece);
        }
        status = body.trailers().await.unwrap().unwrap();
    }
    let (mut bytes, mut messages) = (Bytes::from(bytes), Vec::new());
    while let Some(&[_, ref length @ ..]) = bytes.first_chunk::<5>() {
        let end = 5 + u32::from_be_bytes(*length) as usize;
        messages.push(bytes.split_to(end).slice(5..));
    }
    let told = ["grpc-status", "grpc-message"].iter().filter_map(|name| status.get(*name));
    (messages, told.map(|it| it.to_str().unwrap()).collect::<Vec<_>>().join(" "))
}

#[tokio::test]
async fn a_connection_outlives_refusals() {
    let mut gate = Gate::start_for_etcd(&cluster().0).serving();
    let mut client = Client::connect(&mut gate).await;
    for (method, body, expected) in [
        (PUT, put("a", 1_000_000), "0"),
        (PUT, put("", 1), "3 etcdserver: key is not provided"),
        (PUT, put("a", 3_000_000), "3 etcdserver: request is too large"),
        (PUT, Vec::new(), "3 the request can't be read: it has no message"),
        (PUT, put("a", 1)[..7].into(), "3 the request can't be read: it ends within a message"),
        (KEEP_ALIVE, [LEASE, &[0]].concat(), "3 the request can't be read: it ends within"),
        ("etcdserverpb.KV/RangeStream", put("a", 1), "12 raft-gate doesn't serve"),
        (
            "etcdserverpb.Auth/RoleAdd",
            put("a", 1),
            "12 raft-gate doesn't serve /etcdserverpb.Auth/RoleAdd: see `raft-ctl role`",
        ),
    ] {
        let (_, status) = client.call(method, body).await;
        assert!(status.starts_with(expected), "{status}, not {expected}");
    }
    let (response, mut requests) = client.open(PUT, "nobody").await;
    requests.send_data(put("a", 1).into(), true).unwrap();
    assert_eq!(finish(response).await.1, "16 etcdserver: invalid auth token");

    let range = framed(&RangeRequest { key: "a".into(), ..Default::default() });
    let answer = RangeResponse::decode(client.call(RANGE, range).await.0.remove(0)).unwrap();
    assert!(answer.kvs[0].value == vec![7; 1_000_000]);
}

/// The gate passes the keys on as the node has encoded them, with a header of its own.
#[tokio::test]
async fn a_range_of_any_length_is_one_message_with_one_header() {
    let mut gate = Gate::start_for_etcd(&cluster().0).serving();
    let mut client = Client::connect(&mut gate).await;
    let keys = ["a", "b", "c", "d", "e", "f", "g"];
    for (key, length) in keys.into_iter().zip([1].into_iter().chain([1_000_000; 6])) {
        assert_eq!(client.call(PUT, put(key, length)).await.1, "0");
    }
    for (key, limit, count, shown) in
        [("x", 0, 0, 0), ("a", 1, 7, 1), ("a", 6, 7, 6), ("a", 0, 7, 7)]
    {
        let range =
            RangeRequest { key: key.into(), range_end: "z".into(), limit, ..Default::default() };
        let (messages, status) = client.call(RANGE, framed(&range)).await;
        assert_eq!((messages.len(), &*status), (1, "0"));
        let answer = RangeResponse::decode(messages[0].clone()).unwrap();
        assert!(answer.encode_to_vec() == messages[0], "no field is there twice");
        assert_eq!((answer.count, answer.more), (count, limit > 0));
        assert_eq!(
            answer.kvs.iter().map(|it| &it.key).collect::<Vec<_>>(),
            keys[..shown].iter().collect::<Vec<_>>()
        );
        let header = answer.header.unwrap();
        assert!(
            header.cluster_id != 0 && header.raft_term > 0 && header.revision > 7,
            "{header:?}"
        );
    }
    let future = RangeRequest { key: "a".into(), revision: i64::MAX, ..Default::default() };
    let (_, status) = client.call(RANGE, framed(&future)).await;
    assert_eq!(status, "11 etcdserver: mvcc: required revision is a future revision");
}

/// A Go client renews all its leases at once, each in a frame of its own.
#[tokio::test]
async fn a_burst_of_tiny_frames_is_answered() {
    let mut gate = Gate::start_for_etcd(&cluster().0).serving();
    let (response, mut requests) = Client::connect(&mut gate).await.open(KEEP_ALIVE, "").await;
    for left in (0..10_000).rev() {
        requests.send_data(LEASE.into(), left == 0).unwrap();
    }
    let (messages, status) = finish(response).await;
    assert_eq!((messages.len(), status.as_str()), (10_000, "0"));
}

/// Together they are more frames than the HTTP/2 library keeps unread, and they come faster than the cluster
/// answers.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn bursts_on_several_streams_of_watches_are_answered() {
    const REQUESTS: usize = 12_000;
    let mut gate = Gate::start_for_etcd(&cluster().0).serving();
    let mut client = Client::connect(&mut gate).await;
    let mut streams = Vec::new();
    for _ in 0..4 {
        let (response, requests) = client.open(WATCH, "").await;
        streams.push((response.await.unwrap().into_body(), requests));
    }
    gate.freeze();
    for _ in 0..REQUESTS {
        for (_, requests) in &mut streams {
            requests.send_data(CREATE_WATCH.into(), false).unwrap();
        }
    }
    gate.signal(Signal::CONT);
    for (answers, _) in &mut streams {
        let mut unread = Vec::new();
        for _ in 0..REQUESTS {
            while first_length(&unread).is_none() {
                let piece = answers.data().await.unwrap().unwrap();
                answers.flow_control().release_capacity(piece.len()).unwrap();
                unread.extend_from_slice(&piece);
            }
            unread.drain(..first_length(&unread).unwrap());
        }
    }
    assert_eq!(metric(&mut gate, "watches"), 4 * REQUESTS as u64);
}

/// The length of the first message with its prefix, if all of it is there.
fn first_length(bytes: &[u8]) -> Option<usize> {
    let [_, length @ ..] = *bytes.first_chunk::<5>()?;
    Some(5 + u32::from_be_bytes(length) as usize).filter(|length| *length <= bytes.len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_operator_sets_how_many_operations_a_transaction_may_have() {
    const TOO_MANY: &str = "etcdserver: too many operations in txn request";
    let (file, _) = cluster();
    let txn = |count: usize| {
        let put =
            |number: usize| PutRequest { key: number.to_string().into(), ..Default::default() };
        let operation = |put| RequestOp { request_put: Some(put), ..Default::default() };
        let success: Vec<_> = (0..count).map(put).map(operation).collect();
        framed(&TxnRequest { failure: success.clone(), success, compare: Vec::new() })
    };
    let json = |count: usize| {
        let operations = vec![r#"{"request_range":{"key":"YQ=="}}"#; count].join(",");
        post("kv/txn", "", &format!(r#"{{"success":[{operations}]}}"#))
    };
    for (section, limit) in [("", 128), ("[Gate]\nMaxTxnOps = 10000\n", 10_000)] {
        let mut gate = Gate::start_for_etcd(&format!("{file}{section}")).serving();
        let mut client = Client::connect(&mut gate).await;
        assert_eq!(client.call(TXN, txn(limit)).await.1, "0");
        assert_eq!(client.call(TXN, txn(limit + 1)).await.1, format!("3 {TOO_MANY}"));
        let mut client = gate.connect();
        client.send(&json(limit));
        assert_eq!(client.answer().1.matches("response_range").count(), limit);
        client.send(&json(limit + 1));
        assert!(client.answer().1.contains(TOO_MANY));
    }
}

#[tokio::test]
async fn after_it_stood_still_it_does_not_do_what_clients_have_canceled() {
    let (file, mut cluster) = cluster();
    let mut gate = Gate::start_for_etcd(&file).serving();
    let mut client = Client::connect(&mut gate).await;
    assert_eq!(client.call(PUT, put("first", 1)).await.1, "0");
    gate.freeze();
    let mut calls = Vec::new();
    for _ in 0..50 {
        let (response, mut requests) = client.open(PUT, "").await;
        requests.send_data(put("a", 1).into(), true).unwrap();
        calls.push((response, requests));
    }
    // The connection's task writes what is queued.
    tokio::task::yield_now().await;
    calls.iter_mut().for_each(|(_, requests)| requests.send_reset(h2::Reason::CANCEL));
    tokio::task::yield_now().await;
    gate.signal(Signal::CONT);
    assert_eq!(client.call(PUT, put("last", 1)).await.1, "0");
    assert_eq!(cluster.get_one(b"a").unwrap().answer, None);
    assert_eq!(metric(&mut gate, "requests_total"), 53, "all of them have arrived");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn streams_end_as_unavailable_when_the_gate_stops() {
    let mut gate = Gate::start_for_etcd(&cluster().0).serving();
    let (mut client, _idle) = (Client::connect(&mut gate).await, Client::connect(&mut gate).await);
    let (lease, _keepalives) = client.open(KEEP_ALIVE, "").await;
    let (watch, mut requests) = client.open(WATCH, "").await;
    requests.send_data(CREATE_WATCH.into(), true).unwrap();
    wait_for("the watch", || (metric(&mut gate, "watches") == 1).then_some(()));
    gate.signal(Signal::TERM);
    for response in [lease, watch] {
        assert_eq!(finish(response).await.1, "14 etcdserver: server stopped");
    }
    assert_eq!(gate.wait(), 0, "{}", gate.output());
    assert!(!gate.output().contains("_failed"), "{}", gate.output());
}

/// Its socket takes everything, but it allows no more bytes on the stream.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_client_that_withholds_flow_control_is_disconnected() {
    let mut gate = Gate::start_for_etcd(&(cluster().0 + "[Gate]\nTimeout = 100ms\n"));
    let stream = TcpStream::connect(gate.address()).await.unwrap();
    let handshake = h2::client::Builder::new().initial_window_size(1).handshake::<_, Bytes>(stream);
    let (mut requests, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    let request = Request::get("http://gate/version").body(()).unwrap();
    let response = requests.send_request(request, true).unwrap().0.await.unwrap();
    assert_eq!(response.status(), 200);
    gate.wait_for_output("client_expelled");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_stream_that_is_not_read_does_not_end_its_connection() {
    let (file, mut cluster) = cluster();
    let mut gate = Gate::start_for_etcd(&(file + "[Gate]\nTimeout = 200ms\n")).serving();
    let mut client = Client::connect(&mut gate).await;
    let (watch, mut requests) = client.open(WATCH, "").await;
    requests.send_data(CREATE_WATCH.into(), true).unwrap();
    let mut body = watch.await.unwrap().into_body();
    body.data().await.unwrap().unwrap();
    cluster.put(b"a", &vec![7; 200_000]).unwrap();
    let mut read = body.data().await.unwrap().unwrap().len();
    // By the time that this client has missed its deadline, the stream would have missed its own.
    let mut slow = gate.connect();
    slow.send("POST /v3/kv/put HTTP/1.1\r\nContent-Length: 1\r\n\r\n");
    assert_eq!(slow.rest(), b"");
    while read < 200_000 {
        let used = body.flow_control().used_capacity();
        body.flow_control().release_capacity(used).unwrap();
        read += body.data().await.unwrap().unwrap().len();
    }
}
