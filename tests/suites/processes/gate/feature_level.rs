//! Tests that a gate on a new cluster uses the cluster's feature level from its first command on.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use bytes::BytesMut;
use raft_test_cluster::harness::{Cluster, ClusterSpec, assert_contains};
use raft_wire::{ConnectionKind, DecodedFrame, FrameReader, ReplyBody};
use redis::Value;

use super::{Gate, redis_query};

/// The number of status replies that the proxy rewrites to show a new leader without a feature
/// level.
const REWRITTEN_STATUS_COUNT: usize = 20;

/// Starts a proxy for node 1 that prolongs the time before a new cluster has its feature level.
fn start_proxy(cluster: &Cluster) -> SocketAddr {
    let node_addr = cluster.address(1);
    let address = SocketAddr::new(node_addr.0, cluster.allocate_port());
    let listener = TcpListener::bind(address).expect("the port is free");
    let status_count = Arc::new(AtomicUsize::new(0));
    thread::spawn(move || {
        for gate in listener.incoming().flatten() {
            let Ok(node) = TcpStream::connect(node_addr) else { return };
            let mut from = gate.try_clone().expect("failed to clone the descriptor");
            let mut to = node.try_clone().expect("failed to clone the descriptor");
            thread::spawn(move || io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Both)));
            let status_count = Arc::clone(&status_count);
            thread::spawn(move || forward_replies(node, gate, &status_count));
        }
    });
    address
}

fn forward_replies(
    mut node: TcpStream,
    mut gate: TcpStream,
    status_count: &AtomicUsize,
) -> io::Result<()> {
    let mut reader = FrameReader::outbound(ConnectionKind::Client);
    let mut is_handshake_done = false;
    let mut buffer = [0; 4096];
    while let length @ 1.. = node.read(&mut buffer)? {
        reader.fill(&mut &buffer[..length], length)?;
        let mut out = BytesMut::new();
        if !is_handshake_done
            && let Some(hello_reply) =
                reader.read_hello_reply().expect("the hello reply should be valid")
        {
            hello_reply.encode(&mut out);
            is_handshake_done = true;
        }
        while is_handshake_done
            && let Some(frame) = reader.next_frame().expect("the frame should be valid")
        {
            let Ok(DecodedFrame::Reply(mut reply)) = frame.decode() else { return Ok(()) };
            if let ReplyBody::Status(status) = &mut reply.body
                && status_count.fetch_add(1, Ordering::Relaxed) < REWRITTEN_STATUS_COUNT
            {
                status.feature_level = 0;
                status.role_for = Duration::ZERO;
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
fn command_waits_for_feature_level_of_new_leader() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let proxy_addr = start_proxy(&cluster).to_string();
    let mut gate = Gate::start_with(&cluster, &["--endpoints", &proxy_addr]);
    assert_eq!(redis_query(&mut gate.connect(), "GET missing"), Ok(None::<String>));
    assert_contains(&query_info(&gate, "stats"), &["keyspace_misses:1"]);
    gate.process.wait_for_output("cluster_serves");
    assert!(!gate.output().contains("cluster_outdated"));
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
