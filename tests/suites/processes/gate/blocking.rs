//! Tests of blocking commands and pub/sub across two gates while leaders fail.
//!
//! `RAFT.ONCE session seq command` runs a command exactly once, so the tests can retry it.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, binary_path, number_after, wait_for_more_successes, wait_until,
};
use rustix::process::Signal;

use super::{Gate, cluster_with_gate, cluster_with_gate_flags, users};

/// A client that can send a command without reading its reply.
struct RawRedisClient(BufReader<TcpStream>);

impl RawRedisClient {
    fn connect(gate: &Gate) -> RawRedisClient {
        let stream = TcpStream::connect((gate.host, gate.redis_port))
            .expect("failed to connect to the gate");
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("failed to set the timeout");
        RawRedisClient(BufReader::new(stream))
    }

    /// Connects a client, sends the command `line`, and waits until the client is blocked.
    fn connect_and_block(gate: &Gate, line: &str) -> RawRedisClient {
        let (blocked_before, mut client) =
            (blocked_client_count(gate), RawRedisClient::connect(gate));
        client.send(line);
        wait_until("the client to block", || blocked_client_count(gate) > blocked_before);
        sync_with_leader(gate);
        client
    }

    fn send(&mut self, line: &str) {
        self.0
            .get_mut()
            .write_all(format!("{line}\r\n").as_bytes())
            .expect("failed to send the request");
    }

    /// Reads the next reply, and joins its items with spaces. Returns an empty string once the
    /// connection is closed.
    fn read_reply(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("failed to read the response");
        match line.trim_end().split_at_checked(1).unwrap_or_default() {
            (_, "-1") => "nil".to_owned(),
            ("*", count) => {
                let items = (0..count.parse().expect("a number")).map(|_: u32| self.read_reply());
                items.collect::<Vec<_>>().join(" ")
            }
            ("$", length) => {
                let (length, mut text) = (length.parse().expect("a number"), String::new());
                while text.len() < length + 2
                    && self.0.read_line(&mut text).expect("failed to read the response") > 0
                {
                }
                text[..length].to_owned()
            }
            (_, text) => text.to_owned(),
        }
    }

    fn call(&mut self, line: &str) -> String {
        self.send(line);
        self.read_reply()
    }
}

fn blocked_client_count(gate: &Gate) -> u64 {
    number_after(&RawRedisClient::connect(gate).call("INFO clients"), "blocked_clients:")
}

/// Waits until the current leader knows the gate's blocked clients. A gate sends everything to the
/// leader in order, so one confirmed subscription is enough.
fn sync_with_leader(gate: &Gate) {
    wait_until("the gate to reach the leader", || {
        RawRedisClient::connect(gate).call("SUBSCRIBE probe") == "subscribe probe 1"
    });
}

/// Kills the leader and then pauses its successor. Calls `wait_for_progress` during each fault and
/// at the end.
fn disrupt_leaders(cluster: &mut Cluster, mut wait_for_progress: impl FnMut()) {
    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();
    wait_for_progress();
    cluster.start_node(leader);
    cluster.wait_until_all_respond();
    let leader = cluster.wait_for_leader();
    cluster.node(leader).signal(Signal::STOP);
    wait_for_progress();
    cluster.node(leader).signal(Signal::CONT);
    wait_for_progress();
}

/// With these flags, a gate abandons an unresponsive leader after two seconds.
const SHORT_TIMEOUT_ARGS: [&str; 2] = ["--timeout", "6s"];

#[test]
fn blocked_clients_of_both_gates_are_served_in_order_unless_disconnected() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut gates = [(); 2].map(|()| Gate::start(&cluster));
    let [mut first, disconnected, mut second, mut third] = [1, 0, 0, 1]
        .map(|index| RawRedisClient::connect_and_block(&gates[index], "BLPOP other jobs 0"));
    drop(disconnected);
    wait_until("the gate to notice", || blocked_client_count(&gates[0]) == 1);
    let mut pusher = RawRedisClient::connect(&gates[0]);
    for (number, client) in [&mut first, &mut second, &mut third].into_iter().enumerate() {
        assert_eq!(pusher.call(&format!("RPUSH jobs {number}")), "1");
        assert_eq!(client.read_reply(), format!("jobs {number}"));
    }
    assert_eq!(first.call("BLPOP jobs 0.05"), "nil");

    let mut earlier = RawRedisClient::connect_and_block(&gates[1], "BLMOVE jobs done LEFT LEFT 0");
    assert_eq!(second.call("RPUSH jobs a\r\nBLPOP jobs 0"), "1");
    assert_eq!(earlier.read_reply(), "a");
    assert_eq!(pusher.call("RPUSH jobs b"), "1");
    assert_eq!(second.read_reply(), "jobs b");

    assert_eq!(pusher.call("XGROUP CREATE log group $ MKSTREAM"), "OK");
    let mut reader = RawRedisClient::connect_and_block(&gates[1], "XREAD BLOCK 0 STREAMS log $");
    assert_eq!(pusher.call("XADD log 1-1 f v"), "1-1");
    assert_eq!(reader.read_reply(), "log 1-1 f v");
    assert_eq!(pusher.call("XGROUP SETID log group $"), "OK");
    let mut consumer = RawRedisClient::connect_and_block(
        &gates[1],
        "XREADGROUP GROUP group me BLOCK 0 STREAMS log >",
    );
    assert_eq!(pusher.call("DEL log"), "1");
    assert!(consumer.read_reply().starts_with("NOGROUP"));

    let mut last = RawRedisClient::connect_and_block(&gates[1], "BZPOPMIN ranks 0");
    gates[1].process.shut_down();
    assert_eq!([last.read_reply(), last.read_reply()], ["nil", ""]);
}

#[test]
fn nothing_is_popped_for_client_that_disconnects_during_leader_search() {
    let (mut cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let [mut pusher, mut popper] = [(); 2].map(|()| RawRedisClient::connect(&gate));
    assert_eq!(pusher.call("RPUSH jobs a b"), "2");
    cluster.node(1).kill();
    // Each reply takes one iteration of the gate's event loop.
    let mut wait_for_gate = || assert_eq!(pusher.call("PING"), "PONG");
    wait_for_gate();
    popper.send("BLPOP jobs 0");
    (0..2).for_each(|_| wait_for_gate());
    drop(popper);
    (0..2).for_each(|_| wait_for_gate());
    cluster.start_node(1);
    assert_eq!(pusher.call("RPUSH jobs c"), "3");
}

#[test]
fn blocked_clients_keep_their_order_across_leader_kill_and_pause() {
    let (mut cluster, gate) = cluster_with_gate_flags(&SHORT_TIMEOUT_ARGS);
    let gates = [gate, Gate::start_with(&cluster, &SHORT_TIMEOUT_ARGS)];
    let mut clients =
        [0, 1, 0].map(|index| RawRedisClient::connect_and_block(&gates[index], "BRPOP jobs 0"));
    let (mut pusher, mut number) = (RawRedisClient::connect(&gates[1]), 0);
    disrupt_leaders(&mut cluster, || {
        gates.iter().for_each(sync_with_leader);
        let line = format!("RAFT.ONCE pusher {} LPUSH jobs {number}", number + 1);
        wait_until("the push", || pusher.call(&line) == "1");
        assert_eq!(clients[number].read_reply(), format!("jobs {number}"));
        number += 1;
    });
    assert_eq!(pusher.call("LLEN jobs"), "0");
}

#[test]
fn no_message_is_lost_or_duplicated_across_leader_kill_and_pause() {
    let (mut cluster, gate) = cluster_with_gate_flags(&SHORT_TIMEOUT_ARGS);
    let other_gate = Gate::start_with(&cluster, &SHORT_TIMEOUT_ARGS);
    let [mut channel_subscriber, mut pattern_subscriber, mut publisher] =
        [&gate, &other_gate, &gate].map(RawRedisClient::connect);
    assert_eq!(publisher.call("PUBLISH news early"), "0");
    assert_eq!(channel_subscriber.call("SUBSCRIBE news"), "subscribe news 1");
    assert_eq!(pattern_subscriber.call("PSUBSCRIBE n?w*"), "psubscribe n?w* 1");
    let (published_count, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                let number = published_count.load(Ordering::Relaxed) + 1;
                let line = format!("RAFT.ONCE publisher {number} PUBLISH news {number}");
                wait_until("the message", || publisher.call(&line).parse::<u8>().is_ok());
                published_count.store(number, Ordering::Relaxed);
            }
        });
        disrupt_leaders(&mut cluster, || wait_for_more_successes(&published_count, 30));
        stop.store(true, Ordering::Relaxed);
    });
    for number in 1..=published_count.into_inner() {
        assert_eq!(channel_subscriber.read_reply(), format!("message news {number}"));
        assert_eq!(pattern_subscriber.read_reply(), format!("pmessage n?w* news {number}"));
    }
    assert_eq!(channel_subscriber.call("UNSUBSCRIBE"), "unsubscribe news 0");
    assert_eq!(pattern_subscriber.call("PING"), "pong ");
}

#[test]
fn subscribers_are_counted_across_gates() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let gates = [(); 2].map(|()| Gate::start(&cluster));
    let [mut first, mut second, mut publisher] =
        [0, 1, 1].map(|index| RawRedisClient::connect(&gates[index]));
    assert_eq!(first.call("SUBSCRIBE c"), "subscribe c 1");
    assert_eq!(first.call("SSUBSCRIBE c"), "ssubscribe c 1");
    assert_eq!(second.call("SUBSCRIBE c"), "subscribe c 1");
    assert_eq!(second.call("PSUBSCRIBE *"), "psubscribe * 2");
    let lines =
        ["PUBSUB NUMSUB c d", "PUBSUB NUMPAT", "PUBSUB CHANNELS", "SPUBLISH c s", "PUBLISH c m"];
    assert_eq!(lines.map(|line| publisher.call(line)), ["c 2 d 0", "1", "c", "1", "3"]);
    assert_eq!([first.read_reply(), first.read_reply()], ["smessage c s", "message c m"]);
    assert_eq!([second.read_reply(), second.read_reply()], ["message c m", "pmessage * c m"]);
    assert_eq!(first.call("UNSUBSCRIBE c"), "unsubscribe c 0");
    assert_eq!(publisher.call("PUBSUB NUMSUB c"), "c 1");
    drop(second);
    wait_until("the subscriber to be gone", || publisher.call("PUBLISH c m") == "0");
}

#[test]
fn subscriptions_and_blocking_commands_respect_permissions() {
    let (cluster, gate, [bot_token, cat_token]) =
        users::start_with_users(&binary_path("raft-gate"));
    let [mut subscriber, mut waiter, mut publisher, mut other_user] =
        [&bot_token, &bot_token, &bot_token, &cat_token].map(|token| {
            let mut client = RawRedisClient::connect(&gate);
            assert_eq!(client.call(&format!("AUTH {token}")), "OK");
            client
        });
    assert_eq!(subscriber.call("PSUBSCRIBE bot/*"), "psubscribe bot/* 1");
    for line in [
        "SUBSCRIBE cat/1 bot/1",
        "PSUBSCRIBE *",
        "PUBLISH bot/1 m",
        "BLPOP bot/1 0",
        "PUBSUB NUMSUB bot/1",
    ] {
        assert!(other_user.call(line).starts_with("NOPERM"), "{line}");
    }
    assert_eq!(other_user.call("SUBSCRIBE cat/2"), "subscribe cat/2 1");
    assert_eq!([publisher.call("PUBSUB CHANNELS"), publisher.call("PUBLISH bot/1 m")], ["", "1"]);
    assert_eq!(subscriber.read_reply(), "pmessage bot/* bot/1 m");

    waiter.send("BLPOP bot/jobs 0");
    wait_until("the client to block", || {
        publisher.call("INFO clients").contains("blocked_clients:1")
    });
    cluster.ctl("role set bot --read bot/other/ --write bot/ --replace");
    assert!(waiter.read_reply().starts_with("NOPERM"));
    assert_eq!(subscriber.read_reply(), "");
    assert_eq!(other_user.call("PING"), "pong ");
}
