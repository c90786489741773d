//! Clients of two gates wait for keys and for messages, while leaders fail.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use raft_test_cluster::harness::{Cluster, Shape, number_after, tool, wait_for_more, wait_until};
use rustix::process::Signal;

use super::{Gate, cluster_with_gate, start, users};

/// A client that can send a command without reading its reply.
struct Client(BufReader<TcpStream>);

impl Client {
    fn new(gate: &Gate) -> Client {
        let stream = TcpStream::connect((gate.host, gate.port)).expect("the gate accepts it");
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("it isn't zero");
        Client(BufReader::new(stream))
    }

    /// A client whose command waits.
    fn waiting(gate: &Gate, line: &str) -> Client {
        let (before, mut client) = (blocked(gate), Client::new(gate));
        client.send(line);
        wait_until("the client to wait", || blocked(gate) > before);
        wait_for_link(gate);
        client
    }

    fn send(&mut self, line: &str) {
        self.0.get_mut().write_all(format!("{line}\r\n").as_bytes()).expect("the gate reads");
    }

    /// The next reply, with spaces between its items. It is empty at the end of the connection.
    fn read(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("a reply comes");
        match line.trim_end().split_at_checked(1).unwrap_or_default() {
            (_, "-1") => "nil".to_owned(),
            ("*", count) => {
                let items = (0..count.parse().expect("it is a number")).map(|_: u32| self.read());
                items.collect::<Vec<_>>().join(" ")
            }
            ("$", length) => {
                let (length, mut text) = (length.parse().expect("it is a number"), String::new());
                while text.len() < length + 2
                    && self.0.read_line(&mut text).expect("it goes on") > 0
                {}
                text[..length].to_owned()
            }
            (_, text) => text.to_owned(),
        }
    }

    fn ask(&mut self, line: &str) -> String {
        self.send(line);
        self.read()
    }
}

fn blocked(gate: &Gate) -> u64 {
    number_after(&Client::new(gate).ask("INFO clients"), "blocked_clients:")
}

/// Waits until the present leader knows the gate's waiting clients. A gate tells it everything in order.
fn wait_for_link(gate: &Gate) {
    wait_until("the link", || Client::new(gate).ask("SUBSCRIBE probe") == "subscribe probe 1");
}

/// Kills a leader and pauses the next one. `go_on` waits for progress without them.
fn fail_leaders(cluster: &mut Cluster, mut go_on: impl FnMut()) {
    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();
    go_on();
    cluster.start_node(leader);
    cluster.wait_until_all_answer();
    let leader = cluster.wait_for_leader();
    cluster.node(leader).signal(Signal::STOP);
    go_on();
    cluster.node(leader).signal(Signal::CONT);
    go_on();
}

/// With these flags, a gate leaves a silent leader after two seconds.
const IMPATIENT: [&str; 2] = ["--timeout", "6s"];

#[test]
fn clients_of_both_gates_are_served_in_order_unless_they_have_left() {
    let cluster = Cluster::elected(&Shape::LONE);
    let mut gates = [(); 2].map(|()| Gate::start(&cluster));
    let [mut first, gone, mut second, mut third] =
        [1, 0, 0, 1].map(|at| Client::waiting(&gates[at], "BLPOP other jobs 0"));
    drop(gone);
    wait_until("the gate to notice", || blocked(&gates[0]) == 1);
    let mut pusher = Client::new(&gates[0]);
    for (number, client) in [&mut first, &mut second, &mut third].into_iter().enumerate() {
        assert_eq!(pusher.ask(&format!("RPUSH jobs {number}")), "1");
        assert_eq!(client.read(), format!("jobs {number}"));
    }
    assert_eq!(first.ask("BLPOP jobs 0.05"), "nil");

    let mut earlier = Client::waiting(&gates[1], "BLMOVE jobs done LEFT LEFT 0");
    assert_eq!(second.ask("RPUSH jobs a\r\nBLPOP jobs 0"), "1");
    assert_eq!(earlier.read(), "a");
    assert_eq!(pusher.ask("RPUSH jobs b"), "1");
    assert_eq!(second.read(), "jobs b");

    assert_eq!(pusher.ask("XGROUP CREATE log group $ MKSTREAM"), "OK");
    let mut reader = Client::waiting(&gates[1], "XREAD BLOCK 0 STREAMS log $");
    assert_eq!(pusher.ask("XADD log 1-1 f v"), "1-1");
    assert_eq!(reader.read(), "log 1-1 f v");
    assert_eq!(pusher.ask("XGROUP SETID log group $"), "OK");
    let mut member = Client::waiting(&gates[1], "XREADGROUP GROUP group me BLOCK 0 STREAMS log >");
    assert_eq!(pusher.ask("DEL log"), "1");
    assert!(member.read().starts_with("NOGROUP"));

    let mut last = Client::waiting(&gates[1], "BZPOPMIN ranks 0");
    gates[1].process.shut_down();
    assert_eq!([last.read(), last.read()], ["nil", ""]);
}

#[test]
fn nothing_is_popped_for_a_client_that_leaves_while_the_gate_looks_for_a_leader() {
    let (mut cluster, gate) = cluster_with_gate(&Shape::LONE);
    let [mut stayer, mut leaver] = [(); 2].map(|()| Client::new(&gate));
    assert_eq!(stayer.ask("RPUSH jobs a b"), "2");
    cluster.node(1).kill();
    // Each reply takes a turn of the gate's event loop.
    let mut wait_for_gate = || assert_eq!(stayer.ask("PING"), "PONG");
    wait_for_gate();
    leaver.send("BLPOP jobs 0");
    (0..2).for_each(|_| wait_for_gate());
    drop(leaver);
    (0..2).for_each(|_| wait_for_gate());
    cluster.start_node(1);
    assert_eq!(stayer.ask("RPUSH jobs c"), "3");
}

#[test]
fn clients_keep_their_places_through_a_killed_and_a_paused_leader() {
    let (mut cluster, gate) = start(&IMPATIENT);
    let gates = [gate, Gate::start_with(&cluster, &IMPATIENT)];
    let mut clients = [0, 1, 0].map(|at| Client::waiting(&gates[at], "BRPOP jobs 0"));
    let (mut pusher, mut number) = (Client::new(&gates[1]), 0);
    fail_leaders(&mut cluster, || {
        gates.iter().for_each(wait_for_link);
        let line = format!("RAFT.ONCE pusher {} LPUSH jobs {number}", number + 1);
        wait_until("the push", || pusher.ask(&line) == "1");
        assert_eq!(clients[number].read(), format!("jobs {number}"));
        number += 1;
    });
    assert_eq!(pusher.ask("LLEN jobs"), "0");
}

#[test]
fn no_message_is_lost_or_doubled_by_a_killed_or_a_paused_leader() {
    let (mut cluster, gate) = start(&IMPATIENT);
    let other = Gate::start_with(&cluster, &IMPATIENT);
    let [mut named, mut matched, mut publisher] = [&gate, &other, &gate].map(Client::new);
    assert_eq!(publisher.ask("PUBLISH news early"), "0");
    assert_eq!(named.ask("SUBSCRIBE news"), "subscribe news 1");
    assert_eq!(matched.ask("PSUBSCRIBE n?w*"), "psubscribe n?w* 1");
    let (published, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                let number = published.load(Ordering::Relaxed) + 1;
                let line = format!("RAFT.ONCE publisher {number} PUBLISH news {number}");
                wait_until("the message", || publisher.ask(&line).parse::<u8>().is_ok());
                published.store(number, Ordering::Relaxed);
            }
        });
        fail_leaders(&mut cluster, || wait_for_more(&published, 30));
        stop.store(true, Ordering::Relaxed);
    });
    for number in 1..=published.into_inner() {
        assert_eq!(named.read(), format!("message news {number}"));
        assert_eq!(matched.read(), format!("pmessage n?w* news {number}"));
    }
    assert_eq!(named.ask("UNSUBSCRIBE"), "unsubscribe news 0");
    assert_eq!(matched.ask("PING"), "pong ");
}

#[test]
fn subscribers_are_counted_over_both_gates() {
    let cluster = Cluster::elected(&Shape::LONE);
    let gates = [(); 2].map(|()| Gate::start(&cluster));
    let [mut one, mut other, mut asker] = [0, 1, 1].map(|at| Client::new(&gates[at]));
    assert_eq!(one.ask("SUBSCRIBE c"), "subscribe c 1");
    assert_eq!(one.ask("SSUBSCRIBE c"), "ssubscribe c 1");
    assert_eq!(other.ask("SUBSCRIBE c"), "subscribe c 1");
    assert_eq!(other.ask("PSUBSCRIBE *"), "psubscribe * 2");
    let lines =
        ["PUBSUB NUMSUB c d", "PUBSUB NUMPAT", "PUBSUB CHANNELS", "SPUBLISH c s", "PUBLISH c m"];
    assert_eq!(lines.map(|line| asker.ask(line)), ["c 2 d 0", "1", "c", "1", "3"]);
    assert_eq!([one.read(), one.read()], ["smessage c s", "message c m"]);
    assert_eq!([other.read(), other.read()], ["message c m", "pmessage * c m"]);
    assert_eq!(one.ask("UNSUBSCRIBE c"), "unsubscribe c 0");
    assert_eq!(asker.ask("PUBSUB NUMSUB c"), "c 1");
    drop(other);
    wait_until("the subscriber to be gone", || asker.ask("PUBLISH c m") == "0");
}

#[test]
fn users_get_only_what_they_may_read() {
    let (cluster, gate, [bot, cat]) = users::start(&tool("raft-gate"));
    let [mut subscriber, mut waiter, mut asker, mut stranger] =
        [&bot, &bot, &bot, &cat].map(|token| {
            let mut client = Client::new(&gate);
            assert_eq!(client.ask(&format!("AUTH {token}")), "OK");
            client
        });
    assert_eq!(subscriber.ask("PSUBSCRIBE bot/*"), "psubscribe bot/* 1");
    for line in [
        "SUBSCRIBE cat/1 bot/1",
        "PSUBSCRIBE *",
        "PUBLISH bot/1 m",
        "BLPOP bot/1 0",
        "PUBSUB NUMSUB bot/1",
    ] {
        assert!(stranger.ask(line).starts_with("NOPERM"), "{line}");
    }
    assert_eq!(stranger.ask("SUBSCRIBE cat/2"), "subscribe cat/2 1");
    assert_eq!([asker.ask("PUBSUB CHANNELS"), asker.ask("PUBLISH bot/1 m")], ["", "1"]);
    assert_eq!(subscriber.read(), "pmessage bot/* bot/1 m");

    waiter.send("BLPOP bot/jobs 0");
    wait_until("the client to wait", || asker.ask("INFO clients").contains("blocked_clients:1"));
    cluster.ctl("role set bot --read bot/other/ --write bot/");
    assert!(waiter.read().starts_with("NOPERM"));
    assert_eq!(subscriber.read(), "");
    assert_eq!(stranger.ask("PING"), "pong ");
}
