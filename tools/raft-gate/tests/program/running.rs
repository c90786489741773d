//! A running gate: what it logs, and how it stops.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::{UnixDatagram, UnixStream};

use bytes::BytesMut;
use raft_model::{Incarnation, Member, NodeId};
use raft_wire::{Addressed, FrameReader, HelloAnswer, Party, Verdict, VersionRange};
use rustix::process::Signal;

use crate::support::lone_node::{Begin, free_port, start_from};
use crate::support::{Gate, PATIENCE, PUT, cluster, file, post, wait_for};

#[test]
fn it_serves_before_the_cluster_is_there_and_says_when_it_is() {
    let port = free_port();
    let file = file(port, "", "");
    let mut gate = Gate::start(&file, &["--timeout", "100ms"]);
    gate.wait_for_output("cluster_waits");
    let mut client = gate.connect();
    assert!(client.ask("GET key").starts_with("-LOADING"));
    start_from(&file, Begin::Together);
    gate.wait_for_output("cluster_serves name=test");
    wait_for("the first write", || (client.ask("SET key value") == "+OK").then_some(()));
    assert_eq!(client.ask("GET key"), "$5");
    let output = gate.output();
    let expected = format!(" cluster=test nodes=127.0.0.1:{port}\n");
    assert!(output.contains(&expected), "{output}");
    assert_eq!(output.matches("cluster_").count(), 2, "{output}");
}

#[test]
fn a_unix_socket_replaces_that_of_a_killed_gate_and_nothing_else() {
    let (file, _) = cluster();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("redis.sock");
    let start = || Gate::start(&file, &["--redis-socket", path.to_str().unwrap()]);
    let unavailable = raft_ops::daemon::exit::UNAVAILABLE.into();
    start().serving().kill();
    let mut gate = start().serving();
    start().ends_with(unavailable, &["can't create the socket"]);

    let mut client = UnixStream::connect(&path).unwrap();
    client.write_all(b"INCR k\r\nWAITAOF 1 0 0\r\nQUIT\r\n").unwrap();
    let mut replies = String::new();
    client.read_to_string(&mut replies).unwrap();
    assert_eq!(replies, ":1\r\n*2\r\n:1\r\n:0\r\n+OK\r\n");
    gate.shut_down();
    assert!(!path.exists());

    std::fs::write(&path, "data").unwrap();
    start().ends_with(unavailable, &["can't create the socket"]);
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "data");
}

/// ioredis waits for it when it connects.
#[test]
fn info_is_answered_without_a_cluster() {
    let (mut gate, _socket) = Gate::without_cluster("true", &["--timeout", "400ms"]);
    let mut client = gate.connect();
    client.send("INFO\nSELECT 0\n");
    let replies = String::from_utf8(client.finish()).unwrap();
    assert!(replies.contains("\r\nloading:0\r\n") && replies.ends_with("+OK\r\n"), "{replies}");
}

#[test]
fn a_client_can_end_the_connection_of_another_one() {
    let (mut gate, _socket) = Gate::without_cluster("true", &[]);
    let (mut client, mut other) = (gate.connect(), gate.connect());
    assert_eq!(other.ask("SELECT 0"), "+OK");
    let kill = format!("CLIENT KILL ADDR 127.0.0.1:{} LADDR {}", other.port(), gate.address());
    assert_eq!([client.ask(&kill), other.line(), client.ask("SELECT 0")], [":1", "", "+OK"]);
}

#[test]
fn it_logs_events_as_json_objects() {
    let arguments = ["--timeout", "100ms", "--log-format", "json"];
    let (mut gate, _socket) = Gate::without_cluster("true", &arguments);
    gate.wait_for_output("\"event\":\"cluster_waits\",\"reason\":");
    gate.signal(Signal::TERM);
    assert_eq!(gate.wait(), 0);
    let output = gate.output();
    assert!(output.contains("\"event\":\"serving\",\"redis\":\"127.0.0.1:"), "{output}");
    assert!(output.lines().all(|line| line.starts_with("{\"v\":1,") && line.ends_with('}')));
    assert!(output.contains("\"event\":\"stopped\",\"code\":0"), "{output}");
}

/// Answers the hello of node 1 as an empty node 2 of version 0.1 does. Returns the connection.
fn answer_as_old_node(listener: &TcpListener) -> TcpStream {
    listener.set_nonblocking(true).unwrap();
    let (mut stream, _) = wait_for("node 1 to call", || listener.accept().ok());
    stream.set_nonblocking(true).unwrap();
    let mut reader = FrameReader::accepting();
    let hello = wait_for("its hello", || {
        reader.fill(&mut stream, usize::MAX).unwrap();
        reader.hello().unwrap()
    });
    let member = Some(Member { id: NodeId::new(2).unwrap(), incarnation: Incarnation(2) });
    let party = Party { member, features: VersionRange { lowest: 0, highest: 1 }, ..hello.party };
    let verdict = Verdict::Accepted { protocol: 1, feature_level: 1 };
    let to = Addressed { id: NodeId::new(1), incarnation: None };
    let mut answer = BytesMut::new();
    HelloAnswer { party, to, purpose: hello.purpose, verdict }.encode(&mut answer);
    stream.write_all(&answer).unwrap();
    stream
}

#[test]
fn a_cluster_of_a_lower_feature_level_must_be_upgraded() {
    let old = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = old.local_addr().unwrap().port();
    let learner = format!("[Node.B]\nHost = 127.0.0.1\nPort = {port}\nRole = learner\n");
    let file = file(free_port(), "Node2 = B\n", &learner);
    // Without a fixed id, a node in memory wouldn't wait for the learner.
    let file = file
        .replace("Name = test\n", "Name = test\nClusterId = 00000000000000000000000000000007\n");
    start_from(&file, Begin::Together);
    let _connection = answer_as_old_node(&old);
    let mut gate = Gate::start(&file, &[]);
    gate.wait_for_output("cluster_outdated");
    for command in ["INCR counter", "RPUSH list a"] {
        let reply = gate.connect().ask(command);
        assert!(reply.starts_with("-ERR the cluster must be upgraded: run raft "), "{reply}");
    }
}

#[test]
fn what_was_sent_before_the_signal_is_answered_and_the_sessions_are_closed() {
    let (file, mut cluster) = cluster();
    let mut gate = Gate::start(&file, &[]).serving();
    let mut first = gate.connect();
    assert_eq!(first.ask("INCR counter"), ":1");
    let mut idle = gate.connect();
    assert_eq!(idle.ask("PING"), "+PONG");
    // All of this waits until the process runs again.
    gate.signal(Signal::STOP);
    let mut second = gate.connect();
    first.send("INCR counter\nINCR counter\n");
    second.send("PING\n");
    gate.signal(Signal::TERM);
    gate.signal(Signal::CONT);
    assert_eq!([first.line(), first.line(), first.line()], [":2", ":3", ""]);
    assert_eq!([second.line(), second.line()], ["+PONG", ""]);
    assert_eq!(idle.line(), "");
    assert_eq!(gate.wait(), 0, "{}", gate.output());
    let sessions = cluster.sessions(b"").unwrap().answer;
    assert!(sessions.iter().all(|(_, state)| state.is_closed()), "{sessions:?}");
    assert!(!sessions.is_empty(), "the cluster remembers closed sessions for a while");
}

/// redis-py would send all of it again to the next gate.
#[test]
fn a_pipeline_that_is_half_sent_at_the_signal_is_answered_to_its_end() {
    let mut gate = Gate::start(&cluster().0, &[]).serving();
    let (mut long, mut cut, mut idle) = (gate.connect(), gate.connect(), gate.connect());
    long.send(&format!("INCR counter\nEXISTS {}\n", "key ".repeat(500)));
    assert_eq!([long.line(), long.line()], [":1", ":0"]);
    cut.send("PING\n*1\r\n");
    assert_eq!(cut.line(), "+PONG");
    gate.signal(Signal::TERM);
    assert_eq!(idle.line(), "");
    long.send("INCR counter\n");
    cut.send("$4\r\nPING\r\n");
    assert_eq!([cut.line(), cut.line()], ["+PONG", ""]);
    assert_eq!([long.line(), long.line()], [":2", ""]);
    assert_eq!(gate.wait(), 0, "{}", gate.output());
}

#[test]
fn etcd_clients_alone_are_served_until_the_signal_and_their_watches_end() {
    let (file, mut cluster) = cluster();
    let mut gate = Gate::start_for_etcd(&file).serving();
    let mut client = gate.connect();
    client.send(&post("kv/put", "", PUT));
    assert_eq!(client.line(), "HTTP/1.1 200 OK");
    let mut watch = gate.connect();
    watch.send(&post("watch", "", r#"{"create_request":{"key":"YQ=="}}"#));
    wait_for("the watch to begin", || watch.line().contains("\"created\":true").then_some(()));
    gate.signal(Signal::TERM);
    wait_for("the last chunk", || (watch.line() == "0").then_some(()));
    assert_eq!(gate.wait(), 0, "{}", gate.output());
    let sessions = cluster.sessions(b"").unwrap().answer;
    assert!(!sessions.is_empty() && sessions.iter().all(|(_, state)| state.is_closed()));
}

/// They have asked another gate since, and may rely on what that one has done.
#[test]
fn after_it_stood_still_it_does_not_do_what_etcd_clients_have_given_up() {
    let (file, mut cluster) = cluster();
    let mut gate = Gate::start_for_etcd(&file).serving();
    let mut client = gate.connect();
    gate.freeze();
    client.send(&post("kv/put", "", PUT));
    drop(client);
    gate.signal(Signal::CONT);
    wait_for("the end of the connection", || {
        let mut other = gate.connect();
        other.send("GET /metrics HTTP/1.0\r\n\r\n");
        let metrics = String::from_utf8(other.finish()).unwrap();
        metrics.contains("\nraft_gate_etcd_connections 1\n").then_some(())
    });
    assert_eq!(cluster.get_one(b"a").unwrap().answer, None);
}

#[test]
fn a_second_signal_stops_it_at_once() {
    // It takes connections and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = silent.local_addr().unwrap().to_string();
    let mut gate = Gate::start("", &["-e", &endpoint, "--timeout", "1h"]);
    let mut client = gate.connect();
    client.send("INCR counter\n");
    gate.signal(Signal::TERM);
    gate.wait_for_output("stopping");
    // Signals that come right after the first one belong to the same request.
    wait_for("the gate to stop", || {
        let runs = gate.runs();
        if runs {
            gate.signal(Signal::TERM);
        }
        (!runs).then_some(())
    });
    assert_eq!(gate.wait(), 143, "{}", gate.output());
}

#[test]
fn it_says_how_many_clients_fit_into_the_limit_of_open_files() {
    let (mut gate, _socket) = Gate::without_cluster("ulimit -n 200", &[]);
    gate.wait_for_output("few_descriptors");
    let output = gate.output();
    assert!(output.contains("136 clients may connect, not 10000 as MaxClients says"), "{output}");
}

#[test]
fn it_reports_to_systemd_when_it_serves_and_when_it_stops() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(PATIENCE)).unwrap();
    let hear = || {
        let mut buffer = [0; 4096];
        let length = manager.recv(&mut buffer).unwrap();
        String::from_utf8(buffer[..length].to_vec()).unwrap()
    };
    let variables = format!("export NOTIFY_SOCKET={} WATCHDOG_USEC=100000", path.display());
    let (mut gate, _socket) = Gate::without_cluster(&variables, &[]);
    assert_eq!([hear(), hear(), hear()], ["READY=1\n", "WATCHDOG=1\n", "WATCHDOG=1\n"]);
    gate.signal(Signal::TERM);
    wait_for("the report", || (hear() == "STOPPING=1\n").then_some(()));
    assert_eq!(gate.wait(), 0);
}
