//! Tests of behaviour that programs rely on because Redis has it.

use std::collections::BTreeSet;
use std::thread;

use crate::sentinel::run_commands;
use crate::support::{GateProcess, TestClient, start_cluster, wait_for};

fn start_gate() -> GateProcess {
    GateProcess::start(&start_cluster().0, &[]).wait_until_serving()
}

#[test]
fn workers_that_read_and_trim_in_one_packet_miss_no_element() {
    let mut gate = start_gate();
    let elements: String = (0..2000).map(|number| format!(" {number}")).collect();
    assert_eq!(gate.connect().call(&format!("RPUSH q{elements}")), ":2000");
    let take_all = |mut client: TestClient| {
        let mut lines = Vec::new();
        while client.call("LRANGE q 0 19\nLTRIM q 20 -1") != "*0" {
            lines.extend((0..40).map(|_| client.read_line()).filter(|line| !line.starts_with('$')));
            assert_eq!(client.read_line(), "+OK");
        }
        lines
    };
    let workers =
        [(); 8].map(|()| gate.connect()).map(|client| thread::spawn(move || take_all(client)));
    let seen: BTreeSet<_> = workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect();
    assert_eq!(seen.len(), 2000);
}

#[test]
fn blocking_command_of_half_closed_connection_gets_an_available_element() {
    let mut gate = start_gate();
    // A half-closed connection doesn't wait until the new cluster accepts writes.
    assert_eq!(gate.connect().call("SET n 0"), "+OK");
    for round in 1..=20 {
        let replies = run_commands(gate.connect(), "RPUSH l x\nBLPOP l 1\nINCR n");
        assert_eq!(replies, format!(":1 *2 l x :{round}"));
    }
}

#[test]
fn introspection_commands_reply_as_in_redis() {
    let mut gate = start_gate();
    for (commands, expected) in [
        ("COMMAND GETKEYS SORT a STORE b LIMIT 0 1 STORE c BY store ALPHA", "*2 a c"),
        ("COMMAND LIST FILTERBY PATTERN LTR?M", "*1 ltrim"),
        ("COMMAND LIST FILTERBY MODULE json", "*0"),
        ("LATENCY RESET\nLATENCY HISTORY command", ":0 *0"),
        ("INFO cpu", "# CPU used_cpu_sys:"),
        ("INFO", " used_memory_peak_human:"),
        ("CLIENT TRACKING ON BCAST\nCLIENT INFO", " flags=tB "),
    ] {
        let replies = run_commands(gate.connect(), commands);
        assert!(replies.contains(expected), "{commands}: {replies}");
    }
}

#[test]
fn client_that_blocks_without_a_leader_is_flagged() {
    let (mut gate, _node) = GateProcess::without_cluster("true", &["--timeout", "200ms"]);
    let mut worker = gate.connect();
    worker.send("BLPOP jobs 0\n");
    wait_for("the flag", || {
        run_commands(gate.connect(), "CLIENT LIST").contains(" flags=b ").then_some(())
    });
}
