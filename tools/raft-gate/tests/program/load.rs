//! Clients that ask for much, send half of something, or don't read: the others are served.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::support::{Client, Gate, cluster, wait_for};

/// A gate with a cluster of one node.
fn serving() -> Gate {
    // Other tests take their share of the processors.
    Gate::start(&cluster().0, &["--timeout", "20s"]).serving()
}

#[test]
fn ten_thousand_commands_are_answered_in_order_even_if_all_are_sent_first() {
    let mut gate = serving();
    let mut client = gate.connect();
    client.send(&["INCR n\n".repeat(4_000), "GET n\n".repeat(2_000)].concat().repeat(2));
    for round in 0..2 {
        for number in 1..=4_000 {
            assert_eq!(client.line(), format!(":{}", round * 4_000 + number));
        }
        for _ in 0..2_000 {
            assert_eq!([client.line(), client.line()], ["$4", ["4000", "8000"][round]]);
        }
    }
}

#[test]
fn a_client_that_has_stopped_sending_gets_all_replies() {
    let mut gate = serving();
    let mut client = gate.connect();
    let value = "v".repeat(1 << 20);
    assert_eq!(client.ask(&format!("SET k {}", &value[..60_000])), "+OK");
    assert_eq!(client.ask(&format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1048576\r\n{value}\r")), "+OK");
    client.send(&"GET k\n".repeat(100));
    client.send("PING\n");
    let replies = client.finish();
    assert_eq!(replies.len(), 100 * ("$1048576\r\n\r\n".len() + value.len()) + "+PONG\r\n".len());
    assert!(replies.ends_with(b"v\r\n+PONG\r\n"));
}

#[test]
fn half_a_command_keeps_nobody_waiting_and_half_a_transaction_does_nothing() {
    let mut gate = serving();
    let mut halves = ["*2\r\n$4\r\nEC", "GET ", "*1\r\n$536870912\r\nabc"].map(|half| {
        let mut client = gate.connect();
        client.send(half);
        client
    });
    let mut vanishing = gate.connect();
    assert_eq!([vanishing.ask("MULTI"), vanishing.ask("INCR n")], ["+OK", "+QUEUED"]);
    drop(vanishing);
    let mut client = gate.connect();
    assert_eq!(client.ask("INCR n"), ":1");
    assert_eq!(halves[0].ask("HO\r\n$1\r\nx\r"), "$1");
    assert_eq!(halves[1].ask("none"), "$-1");
}

#[test]
fn lengths_beyond_all_bounds_are_refused_in_words() {
    let (mut gate, _socket) = Gate::without_cluster("true", &[]);
    let mut client = gate.connect();
    client.send("*2\r\n$4\r\nECHO\r\n$20000000\r\n");
    client.send(&"x".repeat(20_000_000));
    client.send("\r\nSELECT 0\r\n");
    assert_eq!(client.line(), "-ERR a request can have at most 16777216 bytes and 131072 words");
    assert_eq!(client.line(), "+OK");
    client.send("*2\r\n$536870913\r\n");
    assert_eq!([client.line(), client.line()], ["-ERR Protocol error: invalid bulk length", ""]);
    let mut browser = gate.connect();
    browser.send("GET /eval HTTP/1.1\r\nHost: localhost\r\nPING\r\n");
    assert_eq!(browser.line(), "-ERR wrong number of arguments for 'get' command");
    assert!(browser.line().starts_with("-ERR Protocol error: this is an HTTP request"));
    assert_eq!(browser.line(), "");
}

#[test]
fn lines_with_quotes_are_commands_too() {
    let mut gate = serving();
    let mut client = gate.connect();
    assert_eq!(client.ask(r#"set "a key" 'it\'s "here"'"#), "+OK");
    assert_eq!([client.ask(r#"  get "a\x20key"  "#), client.line()], ["$11", r#"it's "here""#]);
}

#[test]
fn others_are_served_as_soon_as_an_endless_script_is_ended() {
    let mut gate = serving();
    let mut endless = gate.connect();
    let mut client = gate.connect();
    endless.send("EVAL 'while true do end' 0\n");
    endless.send("EVAL \"local s = 'x' while true do s = s .. s end\" 0\n");
    assert_eq!(client.ask("INCR n"), ":1");
    assert!(endless.line().starts_with("-ERR the script was ended after "));
    let reply = endless.line();
    assert!(reply.contains("not enough memory"), "{reply}");
    assert_eq!(endless.ask("INCR n"), ":2");
}

#[test]
fn a_client_that_never_reads_is_disconnected() {
    let (mut gate, _socket) = Gate::without_cluster("true", &["--timeout", "100ms"]);
    let mut client = gate.connect();
    // Their replies have far more bytes than any socket takes.
    client.send(&"COMMAND\n".repeat(10_000));
    gate.wait_for_output("client_expelled");
    let output = gate.output();
    assert!(output.contains("reason=\"it doesn't read its replies\""), "{output}");
    assert_eq!(gate.connect().ask("SELECT 0"), "+OK");
}

/// The resident memory of a process, in bytes.
fn resident(gate: &Gate) -> usize {
    let path = format!("/proc/{}/status", gate.pid().as_raw_nonzero());
    let status = std::fs::read_to_string(path).unwrap();
    let (_, rest) = status.split_once("VmRSS:").unwrap();
    rest.split_whitespace().next().unwrap().parse::<usize>().unwrap() << 10
}

#[test]
#[ignore = "needs 10,000 open files"]
fn five_thousand_connections_work_and_idle_ones_take_little_memory() {
    const CLIENTS: usize = 5_000;
    let limit = getrlimit(Resource::Nofile);
    let is_enough = limit.maximum.is_none_or(|most| most >= 2 * CLIENTS as u64);
    assert!(is_enough, "this test needs {} open files: raise `ulimit -Hn`", 2 * CLIENTS);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    let mut gate = serving();
    let mut first = gate.connect();
    assert_eq!(first.ask("SET k v"), "+OK");
    let before = resident(&gate);
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| gate.connect()).collect();
    for _ in 0..2 {
        clients.iter_mut().for_each(|client| client.send("INCR n\nGET k\n"));
        let mut numbers: Vec<usize> = clients
            .iter_mut()
            .map(|client| {
                let number = client.line()[1..].parse().unwrap();
                assert_eq!([client.line(), client.line()], ["$1", "v"]);
                number
            })
            .collect();
        numbers.sort_unstable();
        let first = numbers[0];
        assert!(numbers.into_iter().eq(first..first + CLIENTS));
    }
    let each = resident(&gate).saturating_sub(before) / CLIENTS;
    println!("an idle connection takes {each} bytes");
    assert!(each < 8 << 10, "an idle connection takes {each} bytes");
}

/// Otherwise the connections of hosts that were switched off would stay for ever.
#[test]
fn the_system_checks_whether_silent_clients_are_still_there() {
    let (mut gate, _socket) = Gate::without_cluster("true", &[]);
    let mut client = gate.connect();
    assert_eq!(client.ask("SELECT 0"), "+OK");
    let ends = format!("{:04X} 0100007F:{:04X} 01 ", gate.address().port(), client.port());
    wait_for("the timer of the gate's end", || {
        let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
        let line = table.lines().find(|line| line.contains(&ends)).expect("it is connected");
        // Timer 2 is the one for silent connections.
        (line.split_whitespace().nth(5).unwrap().starts_with("02:")).then_some(())
    });
}

#[test]
fn clients_that_fill_the_memory_with_half_requests_are_disconnected() {
    let (mut gate, _socket) = Gate::without_cluster("true", &[]);
    let mut others = gate.connect();
    let piece = "x".repeat(1 << 20);
    // Each may hold 16 MiB, and all together 512.
    let mut clients: Vec<Client> = (0..36).map(|_| gate.connect()).collect();
    clients.iter_mut().for_each(|client| client.send("*1\r\n$16000000\r\n"));
    for _ in 0..15 {
        // One that was disconnected takes no more.
        clients.retain_mut(|client| client.try_send(&piece).is_ok());
    }
    gate.wait_for_output("client_expelled");
    let reason = "all clients together take too much memory, and this one the most";
    assert!(gate.output().contains(reason));
    assert_eq!(others.ask("SELECT 0"), "+OK");
    assert!(resident(&gate) < 1 << 30, "{} bytes", resident(&gate));
}

#[test]
fn a_client_too_many_is_refused_until_another_one_leaves() {
    let (mut gate, _socket) = Gate::without_cluster("true", &["--max-clients", "1"]);
    let mut first = gate.connect();
    assert_eq!(first.ask("SELECT 0"), "+OK");
    assert_eq!(gate.connect().line(), "-ERR max number of clients reached");
    drop(first);
    wait_for("a free place", || {
        let mut client = gate.connect();
        // If it was refused, the rest of the connection is gone.
        client.try_send("SELECT 0\n").ok().filter(|()| client.line() == "+OK")
    });
}

#[test]
fn changes_that_no_entry_can_hold_are_refused_and_others_go_on() {
    let mut gate = serving();
    let mut client = gate.connect();
    let value = "v".repeat(1 << 20);
    let pairs = (1..=9).map(|number| format!("$1\r\n{number}\r\n$1048576\r\n{value}\r\n"));
    let pairs: String = pairs.collect();
    let numbered = "*22\r\n$9\r\nRAFT.ONCE\r\n$1\r\ns\r\n$1\r\n1\r\n$6\r\nMSETNX";
    for (start, end) in [(numbered, "changed"), ("*19\r\n$6\r\nMSETNX", "done")] {
        client.send(&format!("{start}\r\n{pairs}"));
        let refused = client.line();
        assert!(refused.starts_with("-ERR "), "{refused}");
        assert!(refused.ends_with(&format!("nothing was {end}")), "{refused}");
    }
    assert_eq!(gate.connect().ask("EXISTS 1"), ":0");
}
