//! Tests that the gate keeps serving while clients send huge or incomplete requests, or don't read
//! their replies.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::support::{GateProcess, TestClient, start_cluster, wait_for};

/// A gate with a cluster of one node.
fn start_gate() -> GateProcess {
    // The timeout is generous because other tests compete for the CPUs.
    GateProcess::start(&start_cluster().0, &["--timeout", "20s"]).wait_until_serving()
}

#[test]
fn long_pipeline_gets_replies_in_order() {
    let mut gate = start_gate();
    let mut client = gate.connect();
    client.send(&["INCR n\n".repeat(4_000), "GET n\n".repeat(2_000)].concat().repeat(2));
    for round in 0..2 {
        for number in 1..=4_000 {
            assert_eq!(client.read_line(), format!(":{}", round * 4_000 + number));
        }
        for _ in 0..2_000 {
            assert_eq!([client.read_line(), client.read_line()], ["$4", ["4000", "8000"][round]]);
        }
    }
}

#[test]
fn half_closed_client_gets_all_replies() {
    let mut gate = start_gate();
    let mut client = gate.connect();
    let value = "v".repeat(1 << 20);
    assert_eq!(client.call(&format!("SET k {}", &value[..60_000])), "+OK");
    assert_eq!(client.call(&format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1048576\r\n{value}\r")), "+OK");
    client.send(&"GET k\n".repeat(100));
    client.send("PING\n");
    let replies = client.half_close_and_read();
    assert_eq!(replies.len(), 100 * ("$1048576\r\n\r\n".len() + value.len()) + "+PONG\r\n".len());
    assert!(replies.ends_with(b"v\r\n+PONG\r\n"));
}

#[test]
fn partial_command_blocks_nobody_and_partial_transaction_has_no_effect() {
    let mut gate = start_gate();
    let mut partial_clients =
        ["*2\r\n$4\r\nEC", "GET ", "*1\r\n$536870912\r\nabc"].map(|partial_request| {
            let mut client = gate.connect();
            client.send(partial_request);
            client
        });
    let mut aborting_client = gate.connect();
    assert_eq!([aborting_client.call("MULTI"), aborting_client.call("INCR n")], ["+OK", "+QUEUED"]);
    drop(aborting_client);
    let mut client = gate.connect();
    assert_eq!(client.call("INCR n"), ":1");
    assert_eq!(partial_clients[0].call("HO\r\n$1\r\nx\r"), "$1");
    assert_eq!(partial_clients[1].call("none"), "$-1");
}

#[test]
fn oversized_and_http_requests_get_error_replies() {
    let (mut gate, _socket) = GateProcess::without_cluster("true", &[]);
    let mut client = gate.connect();
    client.send("*2\r\n$4\r\nECHO\r\n$20000000\r\n");
    client.send(&"x".repeat(20_000_000));
    client.send("\r\nSELECT 0\r\n");
    assert_eq!(
        client.read_line(),
        "-ERR a request can have at most 16777216 bytes and 131072 arguments"
    );
    assert_eq!(client.read_line(), "+OK");
    client.send("*2\r\n$536870913\r\n");
    assert_eq!(
        [client.read_line(), client.read_line()],
        ["-ERR Protocol error: invalid bulk length", ""]
    );
    let mut browser = gate.connect();
    browser.send("GET /eval HTTP/1.1\r\nHost: localhost\r\nPING\r\n");
    assert_eq!(browser.read_line(), "-ERR wrong number of arguments for 'get' command");
    assert!(browser.read_line().starts_with("-ERR Protocol error: this is an HTTP request"));
    assert_eq!(browser.read_line(), "");
}

#[test]
fn inline_commands_support_quotes() {
    let mut gate = start_gate();
    let mut client = gate.connect();
    assert_eq!(client.call(r#"set "a key" 'it\'s "here"'"#), "+OK");
    assert_eq!(
        [client.call(r#"  get "a\x20key"  "#), client.read_line()],
        ["$11", r#"it's "here""#]
    );
}

#[test]
fn other_clients_are_served_once_endless_script_is_aborted() {
    let mut gate = start_gate();
    let mut script_client = gate.connect();
    let mut client = gate.connect();
    script_client.send("EVAL 'while true do end' 0\n");
    script_client.send("EVAL \"local s = 'x' while true do s = s .. s end\" 0\n");
    assert_eq!(client.call("INCR n"), ":1");
    assert!(script_client.read_line().starts_with("-ERR the script was aborted after "));
    let reply = script_client.read_line();
    assert!(reply.contains("not enough memory"), "{reply}");
    assert_eq!(script_client.call("INCR n"), ":2");
}

#[test]
fn client_that_never_reads_is_disconnected() {
    let (mut gate, _socket) = GateProcess::without_cluster("true", &["--timeout", "100ms"]);
    let mut client = gate.connect();
    // The replies are far larger than any socket buffer.
    client.send(&"COMMAND\n".repeat(10_000));
    gate.wait_for_output("client_expelled");
    let output = gate.output();
    assert!(output.contains("reason=\"it doesn't read its replies\""), "{output}");
    assert_eq!(gate.connect().call("SELECT 0"), "+OK");
}

/// The resident memory of a process, in bytes.
fn resident_bytes(gate: &GateProcess) -> usize {
    let path = format!("/proc/{}/status", gate.pid().as_raw_nonzero());
    let status = std::fs::read_to_string(path).unwrap();
    let (_, rest) = status.split_once("VmRSS:").unwrap();
    rest.split_whitespace().next().unwrap().parse::<usize>().unwrap() << 10
}

#[test]
#[ignore = "needs 10,000 open files"]
fn five_thousand_connections_work_and_idle_ones_take_little_memory() {
    const CLIENT_COUNT: usize = 5_000;
    let limit = getrlimit(Resource::Nofile);
    let is_enough = limit.maximum.is_none_or(|max| max >= 2 * CLIENT_COUNT as u64);
    assert!(is_enough, "this test needs {} open files: raise `ulimit -Hn`", 2 * CLIENT_COUNT);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    let mut gate = start_gate();
    let mut first_client = gate.connect();
    assert_eq!(first_client.call("SET k v"), "+OK");
    let baseline = resident_bytes(&gate);
    let mut clients: Vec<TestClient> = (0..CLIENT_COUNT).map(|_| gate.connect()).collect();
    for _ in 0..2 {
        clients.iter_mut().for_each(|client| client.send("INCR n\nGET k\n"));
        let mut numbers: Vec<usize> = clients
            .iter_mut()
            .map(|client| {
                let number = client.read_line()[1..].parse().unwrap();
                assert_eq!([client.read_line(), client.read_line()], ["$1", "v"]);
                number
            })
            .collect();
        numbers.sort_unstable();
        let lowest = numbers[0];
        assert!(numbers.into_iter().eq(lowest..lowest + CLIENT_COUNT));
    }
    let bytes_per_client = resident_bytes(&gate).saturating_sub(baseline) / CLIENT_COUNT;
    println!("an idle connection takes {bytes_per_client} bytes");
    assert!(bytes_per_client < 8 << 10, "an idle connection takes {bytes_per_client} bytes");
}

/// Without TCP keepalive, the connections of powered-off hosts would stay open forever.
#[test]
fn tcp_keepalive_is_enabled() {
    let (mut gate, _socket) = GateProcess::without_cluster("true", &[]);
    let mut client = gate.connect();
    assert_eq!(client.call("SELECT 0"), "+OK");
    // As in /proc/net/tcp: the local port, the remote address (127.0.0.1), and state 01
    // (established).
    let address_pair =
        format!("{:04X} 0100007F:{:04X} 01 ", gate.address().port(), client.local_port());
    wait_for("the keepalive timer of the gate's socket", || {
        let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
        let line = table
            .lines()
            .find(|line| line.contains(&address_pair))
            .expect("the connection is established");
        // Timer 2 is the keepalive timer.
        (line.split_whitespace().nth(5).unwrap().starts_with("02:")).then_some(())
    });
}

#[test]
fn clients_exhausting_memory_with_partial_requests_are_disconnected() {
    let (mut gate, _socket) = GateProcess::without_cluster("true", &[]);
    let mut bystander = gate.connect();
    let chunk = "x".repeat(1 << 20);
    // Each client may use 16 MiB, and all clients together 512 MiB.
    let mut clients: Vec<TestClient> = (0..36).map(|_| gate.connect()).collect();
    clients.iter_mut().for_each(|client| client.send("*1\r\n$16000000\r\n"));
    for _ in 0..15 {
        // Sending fails for a client that was disconnected.
        clients.retain_mut(|client| client.try_send(&chunk).is_ok());
    }
    gate.wait_for_output("client_expelled");
    let reason = "clients use too much memory in total, and this one uses the most";
    assert!(gate.output().contains(reason));
    assert_eq!(bystander.call("SELECT 0"), "+OK");
    assert!(resident_bytes(&gate) < 1 << 30, "{} bytes", resident_bytes(&gate));
}

#[test]
fn client_over_limit_is_rejected_until_another_disconnects() {
    let (mut gate, _socket) = GateProcess::without_cluster("true", &["--max-clients", "1"]);
    let mut first = gate.connect();
    assert_eq!(first.call("SELECT 0"), "+OK");
    assert_eq!(gate.connect().read_line(), "-ERR max number of clients reached");
    drop(first);
    wait_for("a free connection slot", || {
        let mut client = gate.connect();
        // If the client was rejected, the connection is already closed.
        client.try_send("SELECT 0\n").ok().filter(|()| client.read_line() == "+OK")
    });
}

#[test]
fn write_too_large_for_log_entry_is_rejected() {
    let mut gate = start_gate();
    let mut client = gate.connect();
    let value = "v".repeat(1 << 20);
    let pairs = (1..=9).map(|number| format!("$1\r\n{number}\r\n$1048576\r\n{value}\r\n"));
    let pairs: String = pairs.collect();
    let once_prefix = "*22\r\n$9\r\nRAFT.ONCE\r\n$1\r\ns\r\n$1\r\n1\r\n$6\r\nMSETNX";
    for (prefix, suffix) in [(once_prefix, "changed"), ("*19\r\n$6\r\nMSETNX", "done")] {
        client.send(&format!("{prefix}\r\n{pairs}"));
        let error = client.read_line();
        assert!(error.starts_with("-ERR "), "{error}");
        assert!(error.ends_with(&format!("nothing was {suffix}")), "{error}");
    }
    assert_eq!(gate.connect().call("EXISTS 1"), ":0");
}
