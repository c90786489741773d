//! Clients of etcd's JSON API: requests that are whole, in pieces, wrong, too long or too slow.

use std::io::Write;
use std::net::TcpStream;

use crate::support::lone_node::{Begin, free_port, start_from};
use crate::support::{Client, Gate, PUT, cluster, file, post, wait_for};

const MAX_BODY_BYTES: usize = 2 << 20;

fn gate() -> Gate {
    Gate::start_for_etcd(&cluster().0).serving()
}

/// The value of a metric of the etcd side.
pub(crate) fn metric(gate: &mut Gate, name: &str) -> u64 {
    let mut client = gate.connect();
    client.send("GET /metrics HTTP/1.1\r\n\r\n");
    let (page, start) = (client.answer().1, format!("raft_gate_etcd_{name} "));
    page.lines().find_map(|line| line.strip_prefix(&start)).unwrap().parse().unwrap()
}

fn chunk(text: &str) -> String {
    format!("{:x}\r\n{text}\r\n", text.len())
}

fn begin_chunks(path: &str) -> String {
    format!("POST /v3/{path} HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n")
}

/// The next message of a stream, which is a chunk with one line.
#[track_caller]
fn message(client: &mut Client) -> String {
    let line = std::iter::repeat_with(|| client.line()).take(9).find(|it| it.starts_with('{'));
    assert_eq!(client.line(), "", "a newline comes before the end of the chunk");
    line.unwrap()
}

#[test]
fn a_connection_outlives_refusals() {
    let mut gate = gate();
    let mut client = gate.connect();
    let padded = |length: usize| PUT.to_owned() + &" ".repeat(length - PUT.len());
    let chunked = |body: &str| begin_chunks("kv/put") + &chunk(body) + &chunk("");
    for (request, status, part) in [
        (post("kv/put", "", &padded(MAX_BODY_BYTES)), 200, "revision"),
        (post("kv/put", "", &padded(MAX_BODY_BYTES + 1)), 400, "request is too large"),
        (chunked(&padded(MAX_BODY_BYTES)), 200, "revision"),
        (chunked(&padded(2 * MAX_BODY_BYTES)), 400, "request is too large"),
        (post("kv/put", "Origin: http://a\r\n", &padded(300_000)), 403, "web pages"),
        (post("kv/put", "", ""), 400, "etcdserver: key is not provided"),
        (post("kv/put", "", "{"), 400, "can't be read"),
        (post("kv/put", "Authorization: nobody\r\n", PUT), 401, "invalid auth token"),
        (post("kv/nothing", "", PUT), 501, "docs/etcd.md"),
        (post("maintenance/hash", "", ""), 501, "raft-ctl hash"),
        (post("watch", "", "{}"), 501, "begins with a create_request"),
        (post("kv/range?a", "", PUT).replace("/v3/", "/v3beta/"), 200, r#""value":"YQ==""#),
        (post("kv/range", "", PUT).replace("/v3/", "/v3alpha/"), 200, r#""value":"YQ==""#),
        ("GET /v3/auth/authenticate HTTP/1.1\r\n\r\n".into(), 501, "with this method"),
        ("GET / HTTP/1.1\r\n\r\n".into(), 404, r#""code":5"#),
        ("GET /version HTTP/1.1\r\n\r\n".into(), 200, r#""etcdcluster":"3.5.0""#),
        (
            post("cluster/member/list", "Host: b\r\n", "").replace("/v3/", "http://a:1/v3/"),
            200,
            r#""clientURLs":["http://a:1"]"#,
        ),
    ] {
        client.send(&request);
        let answer = client.answer();
        assert!(answer.0 == status && answer.1.contains(part), "{request:.80}: {answer:?}");
    }
    assert_eq!([metric(&mut gate, "requests_total"), metric(&mut gate, "errors_total")], [18, 11]);
}

#[test]
fn a_client_that_waits_for_a_sign_gets_one_unless_its_body_is_too_long() {
    let mut gate = gate();
    let mut client = gate.connect();
    let head = |length: usize| {
        format!(
            "POST /v3/kv/put HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: {length}\r\n\r\n"
        )
    };
    client.send(&head(PUT.len()));
    assert_eq!([client.line(), client.line()], ["HTTP/1.1 100 Continue", ""]);
    client.send(PUT);
    assert_eq!(client.answer().0, 200);
    client.send(&head(MAX_BODY_BYTES + 1));
    assert_eq!(client.answer().0, 400);
}

#[test]
fn a_probe_gets_its_page_after_it_has_stopped_sending() {
    let mut gate = gate();
    let mut client = gate.connect();
    client.send("GET /health HTTP/1.1\r\n\r\n");
    assert!(client.finish().ends_with(b"\r\n\r\n{\"health\":\"true\"}"));
}

#[test]
fn streams_take_several_requests() {
    let mut gate = gate();
    let [mut client, mut watch, mut lease] = [(); 3].map(|()| gate.connect());
    watch.send(&(begin_chunks("watch") + &chunk(r#"{"create_request":{"key":"Yg=="}}{"create_"#)));
    assert!(message(&mut watch).contains(r#""created":true"#));
    watch.send(&(chunk(r#"request":{"key":"YQ==","watch_id":7}}"#) + &chunk("")));
    assert!(message(&mut watch).contains(r#""watch_id":"7","created":true"#));
    client.send(&post("kv/put", "", PUT));
    assert_eq!(client.answer().0, 200);
    assert!(message(&mut watch).contains(r#""watch_id":"7","events":[{"kv":{"key":"YQ==""#));
    assert_eq!(metric(&mut gate, "watches"), 2);
    drop(watch);
    wait_for("the watches to end", || (metric(&mut gate, "watches") == 0).then_some(()));

    client.send(&post("lease/grant", "", r#"{"ID":5,"TTL":600}"#));
    assert_eq!(client.answer().0, 200);
    lease.send(&begin_chunks("lease/keepalive"));
    for _ in 0..2 {
        lease.send(&chunk("{\"ID\":5}\n"));
        assert!(message(&mut lease).ends_with(r#""ID":"5","TTL":"600"}}"#));
    }
    client.send(&post("lease/keepalive", "", r#"{"ID":5} {"ID":6}"#));
    let answer = client.answer().1;
    let ends: Vec<_> = answer.lines().filter_map(|line| line.split("},").nth(1)).collect();
    assert_eq!(ends, [r#""ID":"5","TTL":"600"}}"#, r#""ID":"6"}}"#]);
}

#[test]
fn the_first_answer_names_the_cluster() {
    let file = file(free_port(), "", "");
    let mut gate = Gate::start_for_etcd(&file);
    let mut client = gate.connect();
    start_from(&file, Begin::Together);
    let (_, answer) = wait_for("an answer", || {
        client.send(&post("kv/put", "", PUT));
        Some(client.answer()).filter(|(status, _)| *status == 200)
    });
    assert!(answer.contains("cluster_id"), "{answer}");
}

#[test]
fn a_slow_client_is_disconnected_and_an_idle_one_is_not() {
    let mut gate = Gate::start_for_etcd(&(cluster().0 + "[Gate]\nTimeout = 100ms\n"));
    let [mut idle, mut slow, mut deaf] = [(); 3].map(|()| gate.connect());
    slow.send(post("kv/put", "", PUT).trim_end_matches('}'));
    // Each answer is longer than its request, and they fill the buffers of the sockets.
    while deaf.try_send(&"GET /metrics HTTP/1.1\r\n\r\n".repeat(1000)).is_ok() {}
    assert_eq!(slow.rest(), b"");
    gate.wait_for_output(&format!("client_expelled client=127.0.0.1:{}", deaf.port()));
    idle.send("GET /version HTTP/1.1\r\n\r\n");
    assert_eq!(idle.answer().0, 200);
}

#[test]
fn the_descriptors_bound_the_connections() {
    raft_ops::daemon::raise_file_limit();
    // Those that the gate always reserves are for 1,000 connections.
    let mut gate = Gate::start_for_etcd_after("ulimit -n 1466", &cluster().0);
    let mut clients: Vec<_> = (0..1003).map(|_| gate.connect()).collect();
    let mut refused = clients.pop().unwrap();
    refused.send("GET /version HTTP/1.1\r\n\r\n");
    let answer = String::from_utf8(refused.rest()).unwrap();
    assert!(answer.starts_with("HTTP/1.1 503") && answer.contains("too many requests"), "{answer}");
    let mut probe = gate.connect();
    probe.send("GET /livez HTTP/1.1\r\n\r\n");
    assert_eq!(probe.answer(), (200, "ok\n".to_owned()), "a busy gate is alive");
    clients[1001].send("GET /version HTTP/1.1\r\n\r\n");
    assert_eq!(clients[1001].answer().0, 200);
}

#[test]
fn the_log_says_why_a_connection_has_failed() {
    let mut gate = gate();
    drop(gate.connect());
    TcpStream::connect(gate.address()).unwrap().write_all(&[0x16, 3, 1]).unwrap();
    gate.wait_for_output("a client uses TLS, and the gate has no certificate");
    for _ in 0..2 {
        let mut client = gate.connect();
        client.send("*1\r\n$4\r\nPING\r\n");
        assert!(client.rest().starts_with(b"HTTP/1.1 400"));
    }
    gate.wait_for_output("connection_failed");
    wait_for("the connections to end", || (metric(&mut gate, "connections") == 1).then_some(()));
    assert_eq!(gate.output().matches("_failed").count(), 2, "{}", gate.output());
}
