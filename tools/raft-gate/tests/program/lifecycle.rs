//! Tests of the startup, logging and shutdown of `raft-gate`. The first argument of
//! `without_cluster` is a shell command to run before the gate; `true` does nothing.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::net::{UnixDatagram, UnixStream};

use rustix::process::Signal;

use crate::support::lone_node::{BootstrapMode, free_port, start_with_config};
use crate::support::{
    GateProcess, PUT_BODY, WAIT_TIMEOUT, config_text, post_request, start_cluster, wait_for,
};

#[test]
fn serves_before_cluster_is_up_and_logs_when_it_is() {
    let port = free_port();
    let config = config_text(port, "", "");
    let mut gate = GateProcess::start(&config, &["--timeout", "100ms"]);
    gate.wait_for_output("cluster_waits");
    let mut client = gate.connect();
    assert!(client.call("GET key").starts_with("-LOADING"));
    start_with_config(&config, BootstrapMode::AllNodes);
    gate.wait_for_output("cluster_serves name=test");
    wait_for("the first write", || (client.call("SET key value") == "+OK").then_some(()));
    let reply = wait_for("a read within the timeout", || {
        Some(client.call("GET key")).filter(|reply| !reply.starts_with("-LOADING"))
    });
    assert_eq!(reply, "$5");
    let output = gate.output();
    let expected = format!(" cluster=test nodes=127.0.0.1:{port}\n");
    assert!(output.contains(&expected), "{output}");
    // Only changes are logged. A node that pauses for the timeout causes two more.
    for (index, event) in output.split("cluster_").skip(1).enumerate() {
        assert!(event.starts_with(["waits", "serves"][index % 2]), "{output}");
    }
}

#[test]
fn unix_socket_replaces_only_stale_socket() {
    let (config, _) = start_cluster();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("redis.sock");
    let start = || GateProcess::start(&config, &["--redis-socket", path.to_str().unwrap()]);
    let unavailable = raft_ops::daemon::exit::UNAVAILABLE.into();
    start().wait_until_serving().kill();
    let mut gate = start().wait_until_serving();
    start().expect_exit(unavailable, &["can't create the socket"]);

    let mut client = UnixStream::connect(&path).unwrap();
    client.write_all(b"INCR k\r\nWAITAOF 1 0 0\r\nQUIT\r\n").unwrap();
    let mut replies = String::new();
    client.read_to_string(&mut replies).unwrap();
    assert_eq!(replies, ":1\r\n*2\r\n:1\r\n:0\r\n+OK\r\n");
    gate.shut_down();
    assert!(!path.exists());

    std::fs::write(&path, "data").unwrap();
    start().expect_exit(unavailable, &["can't create the socket"]);
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "data");
}

/// ioredis waits for the reply to `INFO` when it connects.
#[test]
fn info_works_without_cluster() {
    let (mut gate, _socket) = GateProcess::without_cluster("true", &["--timeout", "400ms"]);
    let mut client = gate.connect();
    client.send("INFO\nSELECT 0\n");
    let replies = String::from_utf8(client.half_close_and_read()).unwrap();
    assert!(replies.contains("\r\nloading:0\r\n") && replies.ends_with("+OK\r\n"), "{replies}");
}

#[test]
fn client_kill_closes_other_connection() {
    let (mut gate, _socket) = GateProcess::without_cluster("true", &[]);
    let (mut client, mut other) = (gate.connect(), gate.connect());
    assert_eq!(other.call("SELECT 0"), "+OK");
    let kill =
        format!("CLIENT KILL ADDR 127.0.0.1:{} LADDR {}", other.local_port(), gate.address());
    assert_eq!([client.call(&kill), other.read_line(), client.call("SELECT 0")], [":1", "", "+OK"]);
}

#[test]
fn logs_events_as_json() {
    let args = ["--timeout", "100ms", "--log-format", "json"];
    let (mut gate, _socket) = GateProcess::without_cluster("true", &args);
    gate.wait_for_output("\"event\":\"cluster_waits\",\"reason\":");
    gate.signal(Signal::TERM);
    assert_eq!(gate.wait(), 0);
    let output = gate.output();
    assert!(output.contains("\"event\":\"serving\",\"redis\":\"127.0.0.1:"), "{output}");
    assert!(output.lines().all(|line| line.starts_with("{\"v\":1,") && line.ends_with('}')));
    assert!(output.contains("\"event\":\"stopped\",\"code\":0"), "{output}");
}

#[test]
fn shutdown_serves_received_requests_and_closes_sessions() {
    let (config, mut cluster) = start_cluster();
    let mut gate = GateProcess::start(&config, &[]).wait_until_serving();
    let mut first = gate.connect();
    assert_eq!(first.call("INCR counter"), ":1");
    let mut idle = gate.connect();
    assert_eq!(idle.call("PING"), "+PONG");
    // The following requests and signals stay queued until the process is resumed.
    gate.signal(Signal::STOP);
    let mut second = gate.connect();
    first.send("INCR counter\nINCR counter\n");
    second.send("PING\n");
    gate.signal(Signal::TERM);
    gate.signal(Signal::CONT);
    assert_eq!([first.read_line(), first.read_line(), first.read_line()], [":2", ":3", ""]);
    assert_eq!([second.read_line(), second.read_line()], ["+PONG", ""]);
    assert_eq!(idle.read_line(), "");
    assert_eq!(gate.wait(), 0, "{}", gate.output());
    let sessions = cluster.sessions(b"").unwrap().answer;
    assert!(sessions.iter().all(|(_, state)| state.is_closed()), "{sessions:?}");
    assert!(!sessions.is_empty(), "the cluster remembers closed sessions for a while");
}

/// Otherwise redis-py would resend the whole pipeline to the next gate.
#[test]
fn shutdown_waits_for_partly_sent_pipeline() {
    let mut gate = GateProcess::start(&start_cluster().0, &[]).wait_until_serving();
    let (mut long_pipeline, mut partial_request, mut idle) =
        (gate.connect(), gate.connect(), gate.connect());
    long_pipeline.send(&format!("INCR counter\nEXISTS {}\n", "key ".repeat(500)));
    assert_eq!([long_pipeline.read_line(), long_pipeline.read_line()], [":1", ":0"]);
    partial_request.send("PING\n*1\r\n");
    assert_eq!(partial_request.read_line(), "+PONG");
    gate.signal(Signal::TERM);
    assert_eq!(idle.read_line(), "");
    long_pipeline.send("INCR counter\n");
    partial_request.send("$4\r\nPING\r\n");
    assert_eq!([partial_request.read_line(), partial_request.read_line()], ["+PONG", ""]);
    assert_eq!([long_pipeline.read_line(), long_pipeline.read_line()], [":2", ""]);
    assert_eq!(gate.wait(), 0, "{}", gate.output());
}

#[test]
fn etcd_only_gate_ends_watches_on_shutdown() {
    let (config, mut cluster) = start_cluster();
    let mut gate = GateProcess::start_for_etcd(&config).wait_until_serving();
    let mut client = gate.connect();
    client.send(&post_request("kv/put", "", PUT_BODY));
    assert_eq!(client.read_line(), "HTTP/1.1 200 OK");
    let mut watch = gate.connect();
    watch.send(&post_request("watch", "", r#"{"create_request":{"key":"YQ=="}}"#));
    wait_for("the watch to begin", || watch.read_line().contains("\"created\":true").then_some(()));
    gate.signal(Signal::TERM);
    wait_for("the last chunk", || (watch.read_line() == "0").then_some(()));
    assert_eq!(gate.wait(), 0, "{}", gate.output());
    let sessions = cluster.sessions(b"").unwrap().answer;
    assert!(!sessions.is_empty() && sessions.iter().all(|(_, state)| state.is_closed()));
}

/// The clients have since retried on another gate, and may rely on the result.
#[test]
fn resumed_gate_skips_requests_abandoned_by_etcd_clients() {
    let (config, mut cluster) = start_cluster();
    let mut gate = GateProcess::start_for_etcd(&config).wait_until_serving();
    let mut client = gate.connect();
    gate.freeze();
    client.send(&post_request("kv/put", "", PUT_BODY));
    drop(client);
    gate.signal(Signal::CONT);
    wait_for("the end of the connection", || {
        let mut other = gate.connect();
        other.send("GET /metrics HTTP/1.0\r\n\r\n");
        let metrics = String::from_utf8(other.half_close_and_read()).unwrap();
        metrics.contains("\nraft_gate_etcd_connections 1\n").then_some(())
    });
    assert_eq!(cluster.get_one(b"a").unwrap().answer, None);
}

#[test]
fn second_signal_exits_immediately() {
    // This node accepts connections but never responds.
    let silent_node = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = silent_node.local_addr().unwrap().to_string();
    let mut gate = GateProcess::start("", &["-e", &endpoint, "--timeout", "1h"]);
    let mut client = gate.connect();
    client.send("INCR counter\n");
    gate.signal(Signal::TERM);
    gate.wait_for_output("stopping");
    // Signals that come right after the first one belong to the same request.
    wait_for("the gate to stop", || {
        let is_running = gate.is_running();
        if is_running {
            gate.signal(Signal::TERM);
        }
        (!is_running).then_some(())
    });
    // 143 = 128 + SIGTERM.
    assert_eq!(gate.wait(), 143, "{}", gate.output());
}

#[test]
fn logs_client_limit_imposed_by_open_file_limit() {
    let (mut gate, _socket) = GateProcess::without_cluster("ulimit -n 200", &[]);
    gate.wait_for_output("few_descriptors");
    let output = gate.output();
    // The gate reserves 64 of the 200 descriptors for itself.
    assert!(output.contains("136 clients may connect, not 10000 as MaxClients says"), "{output}");
}

#[test]
fn notifies_systemd_when_ready_and_stopping() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let recv_notification = || {
        let mut buffer = [0; 4096];
        let length = manager.recv(&mut buffer).unwrap();
        String::from_utf8(buffer[..length].to_vec()).unwrap()
    };
    let variables = format!("export NOTIFY_SOCKET={} WATCHDOG_USEC=100000", path.display());
    let (mut gate, _socket) = GateProcess::without_cluster(&variables, &[]);
    assert_eq!(
        [recv_notification(), recv_notification(), recv_notification()],
        ["READY=1\n", "WATCHDOG=1\n", "WATCHDOG=1\n"]
    );
    gate.signal(Signal::TERM);
    wait_for("the STOPPING notification", || (recv_notification() == "STOPPING=1\n").then_some(()));
    assert_eq!(gate.wait(), 0);
}
