//! Tests with clients that use more than their share of a node's resources.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raft_state::kv::Query;
use raft_test_cluster::harness::{Cluster, ClusterSpec, raw, wait_for, wait_until};
use raft_wire::{Consistency, RequestBody};
use rustix::process::Signal;

/// Calls a closure in a loop on a background thread, until the `Flood` is dropped.
struct Flood {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Flood {
    fn start(mut action: impl FnMut() + Send + 'static) -> Flood {
        let stop = Arc::new(AtomicBool::new(false));
        let should_stop = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            while !should_stop.load(Ordering::Relaxed) {
                action();
            }
        });
        Flood { stop, thread: Some(thread) }
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

#[test]
fn idle_connections_do_not_lock_out_members_or_clients() {
    let mut cluster = Cluster::start(&ClusterSpec::STABLE_LEADER);
    let leader = cluster.wait_for_leader();
    let address = cluster.address(leader);
    let mut idle_streams: Vec<TcpStream> = Vec::new();
    let flood = Flood::start(move || {
        idle_streams.extend(TcpStream::connect(address));
        if idle_streams.len() >= 400 {
            // The node has probably closed the oldest connection.
            let mut oldest = idle_streams.remove(0);
            let _ = oldest.set_read_timeout(Some(Duration::from_millis(10)));
            let _ = oldest.read(&mut [0]);
        }
    });
    let follower = if leader == 1 { 2 } else { 1 };
    cluster.node(follower).kill();
    let mut client = cluster.client();
    client.put_until_acked("greeting", "hello");
    cluster.start_node(follower);
    cluster.wait_for_convergence();
    assert_eq!(client.get("greeting").as_deref(), Some("hello"));
    assert_eq!(cluster.wait_for_leader(), leader, "the leader changed");
    cluster.node(leader).wait_for_output("too many connections haven't sent a hello");
    drop(flood);
}

#[test]
fn burst_of_clients_is_accepted() {
    let mut cluster = Cluster::start(&ClusterSpec::STABLE_LEADER);
    let follower = if cluster.wait_for_leader() == 1 { 2 } else { 1 };
    cluster.node(follower).signal(Signal::STOP);
    let mut clients: Vec<TcpStream> =
        (0..150).map(|_| raw::connect_with_hello(&cluster, follower)).collect();
    cluster.node(follower).signal(Signal::CONT);
    for client in &mut clients {
        raw::read_hello_reply(client).expect("the node should accept the client");
    }
}

#[test]
fn node_raises_file_descriptor_limit_to_hard_limit() {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    cluster.start_node_with_wrapper(1, &["sh", "-c", "ulimit -S -n 200; exec \"$@\"", "sh"]);
    cluster.wait_for_status(1);
    let limits = fs::read_to_string(format!("/proc/{}/limits", cluster.node(1).pid()));
    let limits = limits.expect("the process should be running");
    let line = limits.lines().find(|line| line.starts_with("Max open files"));
    let mut soft_and_hard =
        line.expect("the limits should include open files").split_whitespace().skip(3);
    assert_eq!(soft_and_hard.next(), soft_and_hard.next(), "{limits}");
}

#[test]
fn health_reports_node_at_connection_limit() {
    let cluster = Cluster::start_with(&ClusterSpec::default(), "[Client]\nMaxConnections = 8");
    let leader = cluster.wait_for_leader();
    let connect = |_| {
        let mut stream = raw::connect_with_hello(&cluster, leader);
        raw::read_hello_reply(&mut stream).expect("the node should accept the client");
        stream
    };
    let reason = format!("\"code\":\"clients_full\",\"node\":{leader},");
    let reports_full = || {
        let health = cluster.try_ctl("health --json");
        let is_full = health.stdout.contains(&reason);
        assert!(!is_full || health.code == 1, "{health:?}");
        is_full
    };
    // Connections from the start of the cluster may still be open.
    wait_until("connection slots to be free", || !reports_full());
    let clients: Vec<TcpStream> = (0..8).map(connect).collect();
    assert!(reports_full(), "health should report the connection limit");
    // The events must remain available, because they help to find the cause.
    cluster.ctl(&format!("events --node {leader}"));
    drop(clients);
    wait_until("connection slots to be free again", || !reports_full());
}

#[test]
fn excess_clients_are_rejected_but_members_still_connect() {
    let mut cluster = Cluster::start_with(&ClusterSpec::default(), "[Client]\nMaxConnections = 8");
    let leader = cluster.wait_for_leader();
    let mut clients = Vec::new();
    let rejection = wait_for("a client to be rejected", || {
        let mut stream = raw::connect_with_hello(&cluster, leader);
        let reply = raw::read_hello_reply(&mut stream);
        clients.push(stream);
        reply.err()
    });
    assert!(rejection.contains("its limit of 8 clients"), "{rejection}");
    // A node accepts 16 clients beyond its limit, for status queries. The list also contains the
    // rejected client.
    assert!(clients.len() <= 8 + 16 + 1, "{} clients were accepted", clients.len());
    let follower = if leader == 1 { 2 } else { 1 };
    cluster.node(follower).kill();
    cluster.start_node(follower);
    wait_for("the follower to find the leader", || {
        cluster.status(follower).and_then(|status| status.leader)
    });
    clients.clear();
    cluster.client().put_until_acked("greeting", "hello");
}

#[test]
fn flooding_clients_do_not_starve_members_or_other_clients() {
    let cluster = Cluster::start(&ClusterSpec::STABLE_LEADER);
    let leader = cluster.wait_for_leader();
    let term = cluster.wait_for_status(leader).term;
    let pings = raw::repeat_request(10_000, &RequestBody::Ping).freeze();
    let start_flood = |_| {
        let mut stream = raw::connect_with_hello(&cluster, leader);
        stream
            .set_write_timeout(Some(Duration::from_millis(5)))
            .expect("failed to set the timeout");
        stream.set_read_timeout(Some(Duration::from_millis(1))).expect("failed to set the timeout");
        let (pings, mut sent_bytes) = (pings.clone(), 0);
        let mut replies = vec![0; 64 << 10];
        Flood::start(move || {
            sent_bytes = match stream.write(&pings[sent_bytes..]) {
                Ok(count) => (sent_bytes + count) % pings.len(),
                Err(_) => sent_bytes,
            };
            let _ = stream.read(&mut replies);
        })
    };
    let floods: Vec<Flood> = (0..8).map(start_flood).collect();
    let mut client = cluster.client();
    for number in 0..100 {
        client.put_until_acked("key", &number.to_string());
    }
    drop(floods);
    let status = cluster.wait_for_status(leader);
    assert_eq!(
        (status.term, cluster.wait_for_leader()),
        (term, leader),
        "the leader or the term changed"
    );
}

/// Encodes 1,000 requests for the same large value.
fn large_get_requests() -> BytesMut {
    let mut query = BytesMut::new();
    Query::Get { keys: vec![b"long".as_slice()] }.encode(&mut query);
    let consistency = Consistency::Linearizable;
    raw::repeat_request(1000, &RequestBody::Read { consistency, query: query.freeze() })
}

#[test]
#[ignore = "needs tools/test"]
fn client_that_reads_no_replies_is_disconnected_after_30_seconds() {
    let cluster = Cluster::start(&ClusterSpec::STABLE_LEADER);
    let leader = cluster.wait_for_leader();
    let mut client = cluster.client();
    client.put_until_acked("long", &"v".repeat(500_000));
    let mut stream = raw::connect_with_hello(&cluster, leader);
    let sent_at = Instant::now();
    stream.write_all(&large_get_requests()).expect("failed to send the request");
    // The count includes the two clients above and the one that requests the status.
    let client_count = || cluster.status(leader).map(|status| status.clients);
    wait_for("earlier clients to disconnect", || client_count().filter(|clients| *clients == 3));
    wait_for("the stalled client to be disconnected", || {
        client.put_until_acked("key", "value");
        client_count().filter(|clients| *clients == 2)
    });
    assert!(sent_at.elapsed() >= Duration::from_secs(30), "after {:?}", sent_at.elapsed());
    let mut received = Vec::new();
    if let Err(error) = stream.read_to_end(&mut received) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{error}");
    }
    assert!(
        received.len() < 100 * 500_000,
        "the node sent {} bytes to the stalled client",
        received.len()
    );
    assert_eq!(client.get("key").as_deref(), Some("value"));
}

#[test]
#[ignore = "needs tools/test"]
fn backpressure_applies_to_stalled_client_before_bootstrap() {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    cluster.start_node(1);
    cluster.node(1).wait_for_output("waiting_to_form");
    let requests = raw::repeat_request(20_000, &RequestBody::Status);
    let mut stream = raw::connect_with_hello(&cluster, 1);
    stream.set_write_timeout(Some(Duration::from_millis(20))).expect("failed to set the timeout");
    let mut sent_bytes = 0;
    wait_for("the stalled client to be disconnected", || {
        match stream.write(&requests[sent_bytes % requests.len()..]) {
            Ok(count) => sent_bytes += count,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_) => return Some(()),
        }
        (sent_bytes > 1 << 30).then_some(())
    });
    // The client can send no more than fits into the socket buffers.
    assert!(sent_bytes < 10 << 20, "the node accepted {sent_bytes} bytes");
    // A client that reads its replies gets all of them.
    let mut stream = raw::connect_with_hello(&cluster, 1);
    stream.write_all(&requests).expect("the requests should fit in the socket buffers");
    let mut replies = vec![0; 1 << 20];
    let mut received_bytes = 0;
    wait_until("the replies", || {
        received_bytes += stream.read(&mut replies).expect("failed to read more replies");
        received_bytes > 20_000 * 100
    });
}
