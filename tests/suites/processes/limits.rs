//! Clients that ask for more than their share.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raft_state::kv::Query;
use raft_test_cluster::harness::{Cluster, Shape, raw, wait_for, wait_until};
use raft_wire::{Consistency, RequestBody};
use rustix::process::Signal;

/// Repeats something on its own thread until it is dropped.
struct Flood {
    ends: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Flood {
    fn start(mut round: impl FnMut() + Send + 'static) -> Flood {
        let ends = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&ends);
        let thread = thread::spawn(move || {
            while !seen.load(Ordering::Relaxed) {
                round();
            }
        });
        Flood { ends, thread: Some(thread) }
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

#[test]
fn idle_connections_keep_neither_members_nor_clients_out() {
    let mut cluster = Cluster::start(&Shape::STEADY);
    let leader = cluster.wait_for_leader();
    let address = cluster.address(leader);
    let mut idle: Vec<TcpStream> = Vec::new();
    let flood = Flood::start(move || {
        idle.extend(TcpStream::connect(address));
        if idle.len() >= 400 {
            // The node has probably closed the oldest connection.
            let mut oldest = idle.remove(0);
            let _ = oldest.set_read_timeout(Some(Duration::from_millis(10)));
            let _ = oldest.read(&mut [0]);
        }
    });
    let follower = if leader == 1 { 2 } else { 1 };
    cluster.node(follower).kill();
    let mut client = cluster.client();
    client.put_until_done("greeting", "hello");
    cluster.start_node(follower);
    cluster.wait_until_all_have_caught_up();
    assert_eq!(client.get("greeting").as_deref(), Some("hello"));
    assert_eq!(cluster.wait_for_leader(), leader, "nobody else was elected meanwhile");
    cluster.node(leader).wait_for_output("too many connections haven't sent a hello");
    drop(flood);
}

#[test]
fn clients_that_all_come_at_once_are_all_let_in() {
    let mut cluster = Cluster::start(&Shape::STEADY);
    let node = if cluster.wait_for_leader() == 1 { 2 } else { 1 };
    cluster.node(node).signal(Signal::STOP);
    let mut clients: Vec<TcpStream> = (0..150).map(|_| raw::greet(&cluster, node)).collect();
    cluster.node(node).signal(Signal::CONT);
    for client in &mut clients {
        raw::answer(client).expect("there is room for it");
    }
}

#[test]
fn a_node_takes_as_many_descriptors_as_it_may_have() {
    let mut cluster = Cluster::new(&Shape::default());
    cluster.start_node_under(1, &["sh", "-c", "ulimit -S -n 200; exec \"$@\"", "sh"]);
    cluster.wait_for_status(1);
    let limits = fs::read_to_string(format!("/proc/{}/limits", cluster.node(1).pid()));
    let limits = limits.expect("it runs");
    let line = limits.lines().find(|line| line.starts_with("Max open files"));
    let mut numbers = line.expect("Linux has it").split_whitespace().skip(3);
    assert_eq!(numbers.next(), numbers.next(), "{limits}");
}

#[test]
fn health_tells_of_a_node_whose_places_for_clients_are_all_taken() {
    let cluster = Cluster::start_with(&Shape::default(), "[Client]\nMaxConnections = 8");
    let leader = cluster.wait_for_leader();
    let greet = |_| {
        let mut stream = raw::greet(&cluster, leader);
        raw::answer(&mut stream).expect("there is a place");
        stream
    };
    let reason = format!("\"code\":\"clients_full\",\"node\":{leader},");
    let finds_it = || {
        let health = cluster.try_ctl("health --json");
        let is_full = health.out.contains(&reason);
        assert!(!is_full || health.code == 1, "{health:?}");
        is_full
    };
    // Connections from the start of the cluster may still be open.
    wait_until("places to be free", || !finds_it());
    let clients: Vec<TcpStream> = (0..8).map(greet).collect();
    assert!(finds_it(), "every other client is refused");
    // The events help to find the reason.
    cluster.ctl(&format!("events --node {leader}"));
    drop(clients);
    wait_until("places to be free again", || !finds_it());
}

#[test]
fn clients_beyond_their_number_are_told_so_and_members_still_come_in() {
    let mut cluster = Cluster::start_with(&Shape::default(), "[Client]\nMaxConnections = 8");
    let leader = cluster.wait_for_leader();
    let mut clients = Vec::new();
    let refusal = wait_for("a client to be refused", || {
        let mut stream = raw::greet(&cluster, leader);
        let answer = raw::answer(&mut stream);
        clients.push(stream);
        answer.err()
    });
    assert!(refusal.contains("8 clients, as many as it may have"), "{refusal}");
    assert!(clients.len() <= 8 + 16 + 1, "{} were let in", clients.len());
    let follower = if leader == 1 { 2 } else { 1 };
    cluster.node(follower).kill();
    cluster.start_node(follower);
    wait_for("the follower to follow", || {
        cluster.status(follower).and_then(|status| status.leader)
    });
    clients.clear();
    cluster.client().put_until_done("greeting", "hello");
}

#[test]
fn clients_that_never_stop_talking_hold_up_neither_members_nor_others() {
    let cluster = Cluster::start(&Shape::STEADY);
    let leader = cluster.wait_for_leader();
    let term = cluster.wait_for_status(leader).term;
    let pings = raw::requests(10_000, &RequestBody::Ping).freeze();
    let talk = |_| {
        let mut stream = raw::greet(&cluster, leader);
        stream.set_write_timeout(Some(Duration::from_millis(5))).expect("it can be set");
        stream.set_read_timeout(Some(Duration::from_millis(1))).expect("it can be set");
        let (pings, mut sent) = (pings.clone(), 0);
        let mut replies = vec![0; 64 << 10];
        Flood::start(move || {
            sent = match stream.write(&pings[sent..]) {
                Ok(count) => (sent + count) % pings.len(),
                Err(_) => sent,
            };
            let _ = stream.read(&mut replies);
        })
    };
    let floods: Vec<Flood> = (0..8).map(talk).collect();
    let mut client = cluster.client();
    for number in 0..100 {
        client.put_until_done("key", &number.to_string());
    }
    drop(floods);
    let status = cluster.wait_for_status(leader);
    assert_eq!((status.term, cluster.wait_for_leader()), (term, leader), "it led all the time");
}

/// 1,000 requests for the same long value.
fn gets() -> BytesMut {
    let mut query = BytesMut::new();
    Query::Get { keys: vec![b"long".as_slice()] }.encode(&mut query);
    let consistency = Consistency::Linearizable;
    raw::requests(1000, &RequestBody::Read { consistency, query: query.freeze() })
}

#[test]
#[ignore = "needs tools/test"]
fn a_client_that_reads_no_reply_for_half_a_minute_is_dropped_and_others_go_on() {
    let cluster = Cluster::start(&Shape::STEADY);
    let leader = cluster.wait_for_leader();
    let mut client = cluster.client();
    client.put_until_done("long", &"v".repeat(500_000));
    let mut stream = raw::greet(&cluster, leader);
    let asked = Instant::now();
    stream.write_all(&gets()).expect("the node reads");
    // The two clients, and the one that asks for the status.
    let connected = || cluster.status(leader).map(|status| status.clients);
    wait_for("all earlier ones to be gone", || connected().filter(|clients| *clients == 3));
    wait_for("the one that does not read to be dropped", || {
        client.put_until_done("key", "value");
        connected().filter(|clients| *clients == 2)
    });
    assert!(asked.elapsed() >= Duration::from_secs(30), "after {:?}", asked.elapsed());
    let mut rest = Vec::new();
    if let Err(error) = stream.read_to_end(&mut rest) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{error}");
    }
    assert!(rest.len() < 100 * 500_000, "{} bytes were made for it", rest.len());
    assert_eq!(client.get("key").as_deref(), Some("value"));
}

#[test]
#[ignore = "needs tools/test"]
fn a_client_that_reads_no_replies_is_not_read_either_before_there_is_a_cluster() {
    let mut cluster = Cluster::new(&Shape::default());
    cluster.start_node(1);
    cluster.node(1).wait_for_output("waiting_to_form");
    let requests = raw::requests(20_000, &RequestBody::Status);
    let mut stream = raw::greet(&cluster, 1);
    stream.set_write_timeout(Some(Duration::from_millis(20))).expect("it can be set");
    let mut sent = 0;
    wait_for("the one that does not read to be dropped", || {
        match stream.write(&requests[sent % requests.len()..]) {
            Ok(count) => sent += count,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_) => return Some(()),
        }
        (sent > 1 << 30).then_some(())
    });
    // At most what fits into the socket buffers.
    assert!(sent < 10 << 20, "{sent} bytes were taken of it");
    // A client that reads its replies gets all of them.
    let mut stream = raw::greet(&cluster, 1);
    stream.write_all(&requests).expect("it fits between the two");
    let mut replies = vec![0; 1 << 20];
    let mut taken = 0;
    wait_until("the replies", || {
        taken += stream.read(&mut replies).expect("there are more");
        taken > 20_000 * 100
    });
}
