//! Frame-level tests of the gate's etcd gRPC API. The tests with etcd's own clients are in
//! tests/suites/processes.
//!
//! Each gRPC message has a five-byte prefix: a compression flag and the length. A status is
//! compared as "CODE message", where "0" is OK.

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

use crate::http::etcd_metric;
use crate::support::{GateProcess, post_request, start_cluster, wait_for};

pub(crate) const PUT: &str = "etcdserverpb.KV/Put";
pub(crate) const RANGE: &str = "etcdserverpb.KV/Range";
const KEEP_ALIVE: &str = "etcdserverpb.Lease/LeaseKeepAlive";

const TXN: &str = "etcdserverpb.KV/Txn";
pub(crate) const WATCH: &str = "etcdserverpb.Watch/Watch";

/// A request to watch the key `a`.
pub(crate) const CREATE_WATCH: &[u8] = &[0, 0, 0, 0, 5, 10, 3, 10, 1, b'a'];

/// A keepalive for lease 5.
const KEEP_ALIVE_REQUEST: &[u8] = &[0, 0, 0, 0, 2, 8, 5];

pub(crate) struct GrpcClient(SendRequest<Bytes>);

impl GrpcClient {
    pub(crate) async fn connect(gate: &mut GateProcess) -> GrpcClient {
        let stream = TcpStream::connect(gate.address()).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let mut builder = h2::client::Builder::new();
        // As in Go, any number of small frames may be unread.
        builder.initial_connection_window_size(16 << 20).data_frame_budget(usize::MAX);
        let (requests, connection) = builder.handshake(stream).await.unwrap();
        tokio::spawn(connection);
        GrpcClient(requests)
    }

    async fn open_stream(
        &mut self,
        method: &str,
        token: &str,
    ) -> (ResponseFuture, SendStream<Bytes>) {
        self.open_stream_with_header(method, ("token", token)).await
    }

    pub(crate) async fn open_stream_with_header(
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
        let (response, mut requests) = self.open_stream(method, "").await;
        requests.send_data(body.into(), true).unwrap();
        read_response(response).await
    }
}

pub(crate) fn encode_frame(message: &impl Message) -> Vec<u8> {
    let length = u32::try_from(message.encoded_len()).unwrap();
    [&[0][..], &length.to_be_bytes(), &message.encode_to_vec()].concat()
}

pub(crate) fn put_request(key: &'static str, value_len: usize) -> Vec<u8> {
    encode_frame(&PutRequest {
        key: key.into(),
        value: vec![7; value_len].into(),
        ..Default::default()
    })
}

/// Reads a whole response. Returns its messages, and its status code followed by the status
/// message.
pub(crate) async fn read_response(response: ResponseFuture) -> (Vec<Bytes>, String) {
    read_to_end(response.await.unwrap()).await
}

/// Like `read_response`, for a response whose headers have arrived.
pub(crate) async fn read_to_end(response: Response<RecvStream>) -> (Vec<Bytes>, String) {
    let (head, mut body) = response.into_parts();
    let (mut bytes, mut status) = (Vec::new(), head.headers);
    if !status.contains_key("grpc-status") {
        while let Some(chunk) = body.data().await.transpose().unwrap() {
            body.flow_control().release_capacity(chunk.len()).unwrap();
            bytes.extend_from_slice(&chunk);
        }
        status = body.trailers().await.unwrap().unwrap();
    }
    let (mut bytes, mut messages) = (Bytes::from(bytes), Vec::new());
    while let Some(&[_, ref length @ ..]) = bytes.first_chunk::<5>() {
        let end = 5 + u32::from_be_bytes(*length) as usize;
        messages.push(bytes.split_to(end).slice(5..));
    }
    let status_fields = ["grpc-status", "grpc-message"].iter().filter_map(|name| status.get(*name));
    (messages, status_fields.map(|value| value.to_str().unwrap()).collect::<Vec<_>>().join(" "))
}

#[tokio::test]
async fn connection_survives_rejected_requests() {
    let mut gate = GateProcess::start_for_etcd(&start_cluster().0).wait_until_serving();
    let mut client = GrpcClient::connect(&mut gate).await;
    for (method, body, expected) in [
        (PUT, put_request("a", 1_000_000), "0"),
        (PUT, put_request("", 1), "3 etcdserver: key is not provided"),
        (PUT, put_request("a", 3_000_000), "3 etcdserver: request is too large"),
        (PUT, Vec::new(), "3 the request can't be read: it has no message"),
        (
            PUT,
            put_request("a", 1)[..7].into(),
            "3 the request can't be read: it ends within a message",
        ),
        (
            KEEP_ALIVE,
            [KEEP_ALIVE_REQUEST, &[0]].concat(),
            "3 the request can't be read: it ends within",
        ),
        ("etcdserverpb.KV/RangeStream", put_request("a", 1), "12 raft-gate doesn't serve"),
        (
            "etcdserverpb.Auth/RoleAdd",
            put_request("a", 1),
            "12 raft-gate doesn't serve /etcdserverpb.Auth/RoleAdd: see `raft-ctl role`",
        ),
    ] {
        let (_, status) = client.call(method, body).await;
        assert!(status.starts_with(expected), "{status}, not {expected}");
    }
    let (response, mut requests) = client.open_stream(PUT, "nobody").await;
    requests.send_data(put_request("a", 1).into(), true).unwrap();
    assert_eq!(read_response(response).await.1, "16 etcdserver: invalid auth token");

    let range = encode_frame(&RangeRequest { key: "a".into(), ..Default::default() });
    let range_response =
        RangeResponse::decode(client.call(RANGE, range).await.0.remove(0)).unwrap();
    assert!(range_response.kvs[0].value == vec![7; 1_000_000]);
}

/// The gate forwards the keys as the node encoded them, and adds its own header.
#[tokio::test]
async fn range_of_any_size_is_one_message_with_one_header() {
    let mut gate = GateProcess::start_for_etcd(&start_cluster().0).wait_until_serving();
    let mut client = GrpcClient::connect(&mut gate).await;
    let keys = ["a", "b", "c", "d", "e", "f", "g"];
    for (key, value_len) in keys.into_iter().zip([1].into_iter().chain([1_000_000; 6])) {
        assert_eq!(client.call(PUT, put_request(key, value_len)).await.1, "0");
    }
    for (key, limit, total_count, returned_count) in
        [("x", 0, 0, 0), ("a", 1, 7, 1), ("a", 6, 7, 6), ("a", 0, 7, 7)]
    {
        let range =
            RangeRequest { key: key.into(), range_end: "z".into(), limit, ..Default::default() };
        let (messages, status) = client.call(RANGE, encode_frame(&range)).await;
        assert_eq!((messages.len(), &*status), (1, "0"));
        let response = RangeResponse::decode(messages[0].clone()).unwrap();
        assert!(response.encode_to_vec() == messages[0], "no field may be encoded twice");
        assert_eq!((response.count, response.more), (total_count, limit > 0));
        assert_eq!(
            response.kvs.iter().map(|kv| &kv.key).collect::<Vec<_>>(),
            keys[..returned_count].iter().collect::<Vec<_>>()
        );
        let header = response.header.unwrap();
        assert!(
            header.cluster_id != 0 && header.raft_term > 0 && header.revision > 7,
            "{header:?}"
        );
    }
    let future_range = RangeRequest { key: "a".into(), revision: i64::MAX, ..Default::default() };
    let (_, status) = client.call(RANGE, encode_frame(&future_range)).await;
    assert_eq!(status, "11 etcdserver: mvcc: required revision is a future revision");
}

/// A Go client renews all its leases at once, each in a frame of its own.
#[tokio::test]
async fn burst_of_tiny_frames_is_served() {
    let mut gate = GateProcess::start_for_etcd(&start_cluster().0).wait_until_serving();
    let (response, mut requests) =
        GrpcClient::connect(&mut gate).await.open_stream(KEEP_ALIVE, "").await;
    for remaining in (0..10_000).rev() {
        requests.send_data(KEEP_ALIVE_REQUEST.into(), remaining == 0).unwrap();
    }
    let (messages, status) = read_response(response).await;
    assert_eq!((messages.len(), status.as_str()), (10_000, "0"));
}

/// Together, the bursts have more frames than the HTTP/2 library buffers, and they arrive faster
/// than the cluster responds.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn bursts_on_several_watch_streams_are_served() {
    const REQUESTS_PER_STREAM: usize = 12_000;
    let mut gate = GateProcess::start_for_etcd(&start_cluster().0).wait_until_serving();
    let mut client = GrpcClient::connect(&mut gate).await;
    let mut streams = Vec::new();
    for _ in 0..4 {
        let (response, requests) = client.open_stream(WATCH, "").await;
        streams.push((response.await.unwrap().into_body(), requests));
    }
    gate.freeze();
    for _ in 0..REQUESTS_PER_STREAM {
        for (_, requests) in &mut streams {
            requests.send_data(CREATE_WATCH.into(), false).unwrap();
        }
    }
    gate.signal(Signal::CONT);
    for (responses, _) in &mut streams {
        let mut buffer = Vec::new();
        for _ in 0..REQUESTS_PER_STREAM {
            while first_message_len(&buffer).is_none() {
                let chunk = responses.data().await.unwrap().unwrap();
                responses.flow_control().release_capacity(chunk.len()).unwrap();
                buffer.extend_from_slice(&chunk);
            }
            buffer.drain(..first_message_len(&buffer).unwrap());
        }
    }
    assert_eq!(etcd_metric(&mut gate, "watches"), 4 * REQUESTS_PER_STREAM as u64);
}

/// The length of the first message including its prefix, if the message is complete.
fn first_message_len(bytes: &[u8]) -> Option<usize> {
    let [_, length @ ..] = *bytes.first_chunk::<5>()?;
    Some(5 + u32::from_be_bytes(length) as usize).filter(|length| *length <= bytes.len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn max_txn_ops_is_configurable() {
    const TOO_MANY_OPS: &str = "etcdserver: too many operations in txn request";
    let (config, _) = start_cluster();
    let txn = |count: usize| {
        let put =
            |number: usize| PutRequest { key: number.to_string().into(), ..Default::default() };
        let operation = |put| RequestOp { request_put: Some(put), ..Default::default() };
        let success: Vec<_> = (0..count).map(put).map(operation).collect();
        encode_frame(&TxnRequest { failure: success.clone(), success, compare: Vec::new() })
    };
    let json = |count: usize| {
        let operations = vec![r#"{"request_range":{"key":"YQ=="}}"#; count].join(",");
        post_request("kv/txn", "", &format!(r#"{{"success":[{operations}]}}"#))
    };
    for (section, limit) in [("", 128), ("[Gate]\nMaxTxnOps = 10000\n", 10_000)] {
        let mut gate =
            GateProcess::start_for_etcd(&format!("{config}{section}")).wait_until_serving();
        let mut client = GrpcClient::connect(&mut gate).await;
        assert_eq!(client.call(TXN, txn(limit)).await.1, "0");
        assert_eq!(client.call(TXN, txn(limit + 1)).await.1, format!("3 {TOO_MANY_OPS}"));
        let mut client = gate.connect();
        client.send(&json(limit));
        assert_eq!(client.read_http_response().1.matches("response_range").count(), limit);
        client.send(&json(limit + 1));
        assert!(client.read_http_response().1.contains(TOO_MANY_OPS));
    }
}

#[tokio::test]
async fn resumed_gate_skips_canceled_requests() {
    let (config, mut cluster) = start_cluster();
    let mut gate = GateProcess::start_for_etcd(&config).wait_until_serving();
    let mut client = GrpcClient::connect(&mut gate).await;
    assert_eq!(client.call(PUT, put_request("first", 1)).await.1, "0");
    gate.freeze();
    let mut calls = Vec::new();
    for _ in 0..50 {
        let (response, mut requests) = client.open_stream(PUT, "").await;
        requests.send_data(put_request("a", 1).into(), true).unwrap();
        calls.push((response, requests));
    }
    // The connection's task writes what is queued.
    tokio::task::yield_now().await;
    calls.iter_mut().for_each(|(_, requests)| requests.send_reset(h2::Reason::CANCEL));
    tokio::task::yield_now().await;
    gate.signal(Signal::CONT);
    assert_eq!(client.call(PUT, put_request("last", 1)).await.1, "0");
    assert_eq!(cluster.get_one(b"a").unwrap().answer, None);
    // 50 canceled puts, two completed puts, and this request for the metrics.
    assert_eq!(
        etcd_metric(&mut gate, "requests_total"),
        53,
        "all requests must have reached the gate"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn streams_end_as_unavailable_when_the_gate_stops() {
    let mut gate = GateProcess::start_for_etcd(&start_cluster().0).wait_until_serving();
    let (mut client, _idle) =
        (GrpcClient::connect(&mut gate).await, GrpcClient::connect(&mut gate).await);
    let (lease, _keepalives) = client.open_stream(KEEP_ALIVE, "").await;
    let (watch, mut requests) = client.open_stream(WATCH, "").await;
    requests.send_data(CREATE_WATCH.into(), true).unwrap();
    wait_for("the watch", || (etcd_metric(&mut gate, "watches") == 1).then_some(()));
    gate.signal(Signal::TERM);
    for response in [lease, watch] {
        assert_eq!(read_response(response).await.1, "14 etcdserver: server stopped");
    }
    assert_eq!(gate.wait(), 0, "{}", gate.output());
    assert!(!gate.output().contains("_failed"), "{}", gate.output());
}

/// The client keeps reading its socket, but never extends the stream's flow-control window.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn client_that_withholds_flow_control_is_disconnected() {
    let mut gate = GateProcess::start_for_etcd(&(start_cluster().0 + "[Gate]\nTimeout = 100ms\n"));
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
async fn unread_stream_does_not_close_connection() {
    let (config, mut cluster) = start_cluster();
    let mut gate =
        GateProcess::start_for_etcd(&(config + "[Gate]\nTimeout = 200ms\n")).wait_until_serving();
    let mut client = GrpcClient::connect(&mut gate).await;
    let (watch, mut requests) = client.open_stream(WATCH, "").await;
    requests.send_data(CREATE_WATCH.into(), true).unwrap();
    let mut body = watch.await.unwrap().into_body();
    body.data().await.unwrap().unwrap();
    cluster.put(b"a", &vec![7; 200_000]).unwrap();
    let mut received_bytes = body.data().await.unwrap().unwrap().len();
    // By the time that this client has missed its deadline, the stream would have missed its own.
    let mut slow_client = gate.connect();
    slow_client.send("POST /v3/kv/put HTTP/1.1\r\nContent-Length: 1\r\n\r\n");
    assert_eq!(slow_client.read_to_end(), b"");
    while received_bytes < 200_000 {
        let used = body.flow_control().used_capacity();
        body.flow_control().release_capacity(used).unwrap();
        received_bytes += body.data().await.unwrap().unwrap().len();
    }
}
