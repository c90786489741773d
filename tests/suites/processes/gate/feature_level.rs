//! Tests a gate with a cluster that is new, or too old.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use bytes::BytesMut;
use raft_model::feature_level::UPGRADE_ADVICE;
use raft_test_cluster::harness::{Cluster, ClusterSpec, assert_contains, wait_until};
use raft_wire::{ConnectionKind, DecodedFrame, FrameReader, HelloResult, ReplyBody};
use redis::Value;

use super::etcd::EtcdClient;
use super::{Gate, redis_query};

/// Starts a proxy for node 1 that makes it look like release 0.12 while `is_old` is set.
fn start_proxy(cluster: &Cluster, is_old: Arc<AtomicBool>) -> SocketAddr {
    let node_addr = cluster.address(1);
    let address = SocketAddr::new(node_addr.0, cluster.allocate_port());
    let listener = TcpListener::bind(address).expect("the port is free");
    thread::spawn(move || {
        for gate in listener.incoming().flatten() {
            let Ok(node) = TcpStream::connect(node_addr) else { continue };
            let mut from = gate.try_clone().expect("failed to clone the descriptor");
            let mut to = node.try_clone().expect("failed to clone the descriptor");
            thread::spawn(move || io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Both)));
            let is_old = is_old.load(Ordering::Relaxed);
            thread::spawn(move || {
                let result = forward_replies(node, &gate, is_old);
                gate.shutdown(Shutdown::Both).and(result)
            });
        }
    });
    address
}

fn forward_replies(mut node: TcpStream, mut gate: &TcpStream, is_old: bool) -> io::Result<()> {
    let mut reader = FrameReader::outbound(ConnectionKind::Client);
    let mut is_handshake_done = false;
    let mut buffer = [0; 4096];
    while let length @ 1.. = node.read(&mut buffer)? {
        reader.fill(&mut &buffer[..length], length)?;
        let mut out = BytesMut::new();
        if !is_handshake_done
            && let Some(mut hello_reply) =
                reader.read_hello_reply().expect("the hello reply should be valid")
        {
            if is_old {
                hello_reply.party.features.highest = 12;
                hello_reply.verdict = HelloResult::Accepted { protocol: 1, feature_level: 12 };
            }
            hello_reply.encode(&mut out);
            is_handshake_done = true;
        }
        while is_handshake_done
            && let Some(frame) = reader.next_frame().expect("the frame should be valid")
        {
            let Ok(DecodedFrame::Reply(mut reply)) = frame.decode() else { return Ok(()) };
            if let ReplyBody::Status(status) = &mut reply.body
                && is_old
            {
                status.feature_level = 12;
            }
            reply.encode(&mut out);
        }
        gate.write_all(&out)?;
    }
    Ok(())
}

fn query_info(gate: &Gate, section: &str) -> String {
    redis_query(&mut gate.connect(), &format!("INFO {section}"))
        .expect("the command should succeed")
}

#[test]
fn gate_serves_nothing_until_old_cluster_is_upgraded() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let is_old = Arc::new(AtomicBool::new(true));
    let proxy_addr = start_proxy(&cluster, Arc::clone(&is_old)).to_string();
    let mut gate = Gate::start_with(&cluster, &["--endpoints", &proxy_addr, "--timeout", "1s"]);
    gate.process.wait_for_outputs(&["cluster_outdated", "needed=13", UPGRADE_ADVICE]);
    // Every request must fail. It has the advice only if a handshake has ended within its timeout.
    for command in ["GET a", "SET a b", "RPUSH a b"] {
        wait_until("the advice", || {
            let error = redis_query::<Value>(&mut gate.connect(), command).unwrap_err();
            error.to_string().contains(UPGRADE_ADVICE)
        });
    }
    let mut etcd = EtcdClient::connect(&gate);
    for path in ["kv/range", "kv/put"] {
        wait_until("the advice", || {
            let response = etcd.call(path, r#"{"key":"YQ=="}"#);
            assert_contains(&response, &["\"code\":14"]);
            response.contains(UPGRADE_ADVICE)
        });
    }
    etcd.send_request("GET /health", "", "");
    assert!(!etcd.read_response().contains("true"));
    assert_eq!(cluster.client().get("a"), None);

    cluster.node(1).shut_down();
    is_old.store(false, Ordering::Relaxed);
    cluster.start_node(1);
    gate.process.wait_for_output("cluster_serves");
    wait_until("a write", || redis_query(&mut gate.connect(), "SET a b") == Ok(()));
}

#[test]
fn commands_queued_before_cluster_start_use_its_feature_level() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    // The commands must outlast the start of the node.
    let gate = Gate::start_with(&cluster, &["--timeout", "60s"]);
    let clients = ["GET missing\r\n", "CLIENT TRACKING ON\r\n"].map(|line| {
        let mut client = gate.connect();
        client.send_packed_command(line.as_bytes()).unwrap();
        client
    });
    // The gate reads the commands above before it replies to a later client.
    assert_eq!(redis_query(&mut gate.connect(), "PING"), Ok(()));
    cluster.start_node(1);
    let replies = clients.map(|mut client| client.recv_response());
    assert_eq!(replies, [Ok(Value::Nil), Ok(Value::Okay)]);
    assert_contains(&query_info(&gate, "stats"), &["keyspace_misses:1"]);
}
