//! Tests of etcd's JSON API with complete, chunked, invalid, oversized and slow requests. Keys and
//! values are base64: "YQ==" is "a", and "Yg==" is "b".

use std::io::Write;
use std::net::TcpStream;

use crate::support::lone_node::{BootstrapMode, free_port, start_with_config};
use crate::support::{
    GateProcess, PUT_BODY, TestClient, config_text, post_request, start_cluster, wait_for,
};

const MAX_BODY_BYTES: usize = 2 << 20;

fn start_gate() -> GateProcess {
    GateProcess::start_for_etcd(&start_cluster().0).wait_until_serving()
}

/// The value of a metric of the etcd side.
pub(crate) fn etcd_metric(gate: &mut GateProcess, name: &str) -> u64 {
    let mut client = gate.connect();
    client.send("GET /metrics HTTP/1.1\r\n\r\n");
    let (page, prefix) = (client.read_http_response().1, format!("raft_gate_etcd_{name} "));
    page.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
}

fn encode_chunk(text: &str) -> String {
    format!("{:x}\r\n{text}\r\n", text.len())
}

fn chunked_request_head(path: &str) -> String {
    format!("POST /v3/{path} HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n")
}

/// The next message of a stream, which is a chunk with one line.
#[track_caller]
fn read_message(client: &mut TestClient) -> String {
    let line =
        std::iter::repeat_with(|| client.read_line()).take(9).find(|text| text.starts_with('{'));
    assert_eq!(client.read_line(), "", "a newline comes before the end of the chunk");
    line.unwrap()
}

#[test]
fn connection_survives_rejected_requests() {
    let mut gate = start_gate();
    let mut client = gate.connect();
    let padded = |length: usize| PUT_BODY.to_owned() + &" ".repeat(length - PUT_BODY.len());
    let chunked =
        |body: &str| chunked_request_head("kv/put") + &encode_chunk(body) + &encode_chunk("");
    for (request, status, expected) in [
        (post_request("kv/put", "", &padded(MAX_BODY_BYTES)), 200, "revision"),
        (post_request("kv/put", "", &padded(MAX_BODY_BYTES + 1)), 400, "request is too large"),
        (chunked(&padded(MAX_BODY_BYTES)), 200, "revision"),
        (chunked(&padded(2 * MAX_BODY_BYTES)), 400, "request is too large"),
        (post_request("kv/put", "Origin: http://a\r\n", &padded(300_000)), 403, "web pages"),
        (post_request("kv/put", "", ""), 400, "etcdserver: key is not provided"),
        (post_request("kv/put", "", "{"), 400, "can't be read"),
        (post_request("kv/put", "Authorization: nobody\r\n", PUT_BODY), 401, "invalid auth token"),
        (post_request("kv/nothing", "", PUT_BODY), 501, "docs/guide/reference/etcd.md"),
        (post_request("maintenance/hash", "", ""), 501, "raft-ctl hash"),
        (post_request("watch", "", "{}"), 501, "begins with a create_request"),
        (
            post_request("kv/range?a", "", PUT_BODY).replace("/v3/", "/v3beta/"),
            200,
            r#""value":"YQ==""#,
        ),
        (
            post_request("kv/range", "", PUT_BODY).replace("/v3/", "/v3alpha/"),
            200,
            r#""value":"YQ==""#,
        ),
        ("GET /v3/auth/authenticate HTTP/1.1\r\n\r\n".into(), 501, "with this method"),
        ("GET / HTTP/1.1\r\n\r\n".into(), 404, r#""code":5"#),
        ("GET /version HTTP/1.1\r\n\r\n".into(), 200, r#""etcdcluster":"3.5.0""#),
        (
            post_request("cluster/member/list", "Host: b\r\n", "")
                .replace("/v3/", "http://a:1/v3/"),
            200,
            r#""clientURLs":["http://a:1"]"#,
        ),
    ] {
        client.send(&request);
        let response = client.read_http_response();
        assert!(
            response.0 == status && response.1.contains(expected),
            "{request:.80}: {response:?}"
        );
    }
    // The first request for the metrics counts too.
    assert_eq!(
        [etcd_metric(&mut gate, "requests_total"), etcd_metric(&mut gate, "errors_total")],
        [18, 11]
    );
}

#[test]
fn expect_continue_is_honored_unless_body_is_too_large() {
    let mut gate = start_gate();
    let mut client = gate.connect();
    let head = |length: usize| {
        format!(
            "POST /v3/kv/put HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: {length}\r\n\r\n"
        )
    };
    client.send(&head(PUT_BODY.len()));
    assert_eq!([client.read_line(), client.read_line()], ["HTTP/1.1 100 Continue", ""]);
    client.send(PUT_BODY);
    assert_eq!(client.read_http_response().0, 200);
    client.send(&head(MAX_BODY_BYTES + 1));
    assert_eq!(client.read_http_response().0, 400);
}

#[test]
fn health_probe_gets_response_after_half_close() {
    let mut gate = start_gate();
    let mut client = gate.connect();
    client.send("GET /health HTTP/1.1\r\n\r\n");
    assert!(client.half_close_and_read().ends_with(b"\r\n\r\n{\"health\":\"true\"}"));
}

#[test]
fn streams_accept_multiple_requests() {
    let mut gate = start_gate();
    let [mut client, mut watch, mut lease] = [(); 3].map(|()| gate.connect());
    watch.send(
        &(chunked_request_head("watch")
            + &encode_chunk(r#"{"create_request":{"key":"Yg=="}}{"create_"#)),
    );
    assert!(read_message(&mut watch).contains(r#""created":true"#));
    watch.send(&(encode_chunk(r#"request":{"key":"YQ==","watch_id":7}}"#) + &encode_chunk("")));
    assert!(read_message(&mut watch).contains(r#""watch_id":"7","created":true"#));
    client.send(&post_request("kv/put", "", PUT_BODY));
    assert_eq!(client.read_http_response().0, 200);
    assert!(read_message(&mut watch).contains(r#""watch_id":"7","events":[{"kv":{"key":"YQ==""#));
    assert_eq!(etcd_metric(&mut gate, "watches"), 2);
    drop(watch);
    wait_for("the watches to end", || (etcd_metric(&mut gate, "watches") == 0).then_some(()));

    client.send(&post_request("lease/grant", "", r#"{"ID":5,"TTL":600}"#));
    assert_eq!(client.read_http_response().0, 200);
    lease.send(&chunked_request_head("lease/keepalive"));
    for _ in 0..2 {
        lease.send(&encode_chunk("{\"ID\":5}\n"));
        assert!(read_message(&mut lease).ends_with(r#""ID":"5","TTL":"600"}}"#));
    }
    client.send(&post_request("lease/keepalive", "", r#"{"ID":5} {"ID":6}"#));
    let response = client.read_http_response().1;
    let suffixes: Vec<_> = response.lines().filter_map(|line| line.split("},").nth(1)).collect();
    assert_eq!(suffixes, [r#""ID":"5","TTL":"600"}}"#, r#""ID":"6"}}"#]);
}

#[test]
fn first_response_includes_cluster_id() {
    let config = config_text(free_port(), "", "");
    let mut gate = GateProcess::start_for_etcd(&config);
    let mut client = gate.connect();
    start_with_config(&config, BootstrapMode::AllNodes);
    let (_, response) = wait_for("a response", || {
        client.send(&post_request("kv/put", "", PUT_BODY));
        Some(client.read_http_response()).filter(|(status, _)| *status == 200)
    });
    assert!(response.contains("cluster_id"), "{response}");
}

#[test]
fn slow_clients_are_disconnected_but_idle_ones_are_not() {
    let mut gate = GateProcess::start_for_etcd(&(start_cluster().0 + "[Gate]\nTimeout = 100ms\n"));
    let [mut idle, mut slow, mut non_reader] = [(); 3].map(|()| gate.connect());
    slow.send(post_request("kv/put", "", PUT_BODY).trim_end_matches('}'));
    // Each response is larger than its request, so the responses fill the socket buffers.
    while non_reader.try_send(&"GET /metrics HTTP/1.1\r\n\r\n".repeat(1000)).is_ok() {}
    assert_eq!(slow.read_to_end(), b"");
    gate.wait_for_output(&format!("client_expelled client=127.0.0.1:{}", non_reader.local_port()));
    idle.send("GET /version HTTP/1.1\r\n\r\n");
    assert_eq!(idle.read_http_response().0, 200);
}

#[test]
fn file_descriptor_limit_bounds_connections() {
    raft_ops::daemon::raise_fd_limit();
    // The 1,464 descriptors that the gate always reserves are enough for 1,000 connections, so this
    // limit allows 1,002.
    let mut gate = GateProcess::start_for_etcd_with_setup("ulimit -n 1466", &start_cluster().0);
    let mut clients: Vec<_> = (0..1003).map(|_| gate.connect()).collect();
    let mut rejected = clients.pop().unwrap();
    rejected.send("GET /version HTTP/1.1\r\n\r\n");
    let response = String::from_utf8(rejected.read_to_end()).unwrap();
    assert!(
        response.starts_with("HTTP/1.1 503") && response.contains("too many requests"),
        "{response}"
    );
    let mut probe = gate.connect();
    probe.send("GET /livez HTTP/1.1\r\n\r\n");
    assert_eq!(probe.read_http_response(), (200, "ok\n".to_owned()), "a busy gate is alive");
    clients[1001].send("GET /version HTTP/1.1\r\n\r\n");
    assert_eq!(clients[1001].read_http_response().0, 200);
}

#[test]
fn connection_failure_reason_is_logged() {
    let mut gate = start_gate();
    drop(gate.connect());
    // The start of a TLS handshake record.
    TcpStream::connect(gate.address()).unwrap().write_all(&[0x16, 3, 1]).unwrap();
    gate.wait_for_output("a client uses TLS, and the gate has no certificate");
    for _ in 0..2 {
        let mut client = gate.connect();
        client.send("*1\r\n$4\r\nPING\r\n");
        assert!(client.read_to_end().starts_with(b"HTTP/1.1 400"));
    }
    gate.wait_for_output("connection_failed");
    wait_for("the connections to end", || {
        (etcd_metric(&mut gate, "connections") == 1).then_some(())
    });
    assert_eq!(gate.output().matches("_failed").count(), 2, "{}", gate.output());
}
