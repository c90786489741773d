//! Tests of how commands report errors: the exit code, the JSON object and the message.
//!
//! Exit codes: 2 usage error, 3 no node reachable, 4 temporary failure, 5 unknown outcome, 6 safety
//! check, 8 local I/O error. Nothing listens on ports 1 and 2.

use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use raft_wire::{HelloRejection, RejectionCode};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{
    FakeCluster, NodeBehavior, ProcessOutput, RAFT_CTL_BIN, command_with_default_signals, raft_ctl,
    split_args, voter,
};

/// Asserts that a command failed with this exit code and error code, and reported it both as JSON
/// and as text.
#[track_caller]
fn assert_error(
    output: ProcessOutput,
    exit_code: i32,
    error_code: &str,
    outcome: &str,
) -> ProcessOutput {
    assert_eq!(output.code, exit_code, "{output:?}");
    let prefix = format!(
        "{{\"v\":1,\"outcome\":\"{outcome}\",\"exit\":{exit_code},\"error\":{{\"code\":\"{error_code}\","
    );
    assert!(output.stdout.starts_with(&prefix), "{}", output.stdout);
    assert_eq!(
        output.stdout.lines().count(),
        1,
        "expected a single JSON object: {}",
        output.stdout
    );
    assert!(output.stderr.starts_with("error: "), "{}", output.stderr);
    output
}

#[test]
fn invalid_arguments_are_usage_errors() {
    for args in [
        &["put", "--json"][..],
        &["get", "--json"],
        &["put", "k", "v", "--nope", "--json"],
        &["nonsense", "--json"],
        &["-t", "5", "get", "k", "--json"],
        &["-o", "json", "get", "k", "--client-id", "a"],
        &["-e", "nowhere", "get", "k", "--json"],
        &["-e", "127.0.0.1:1", "cas", "k", "--json", "one"],
        &["-e", "127.0.0.1:1", "cas", "k", "a", "b", "--absent", "--json"],
        &["-e", "127.0.0.1:1", "put", "", "v", "--json"],
        &["-e", "127.0.0.1:1", "put", "k", "v", "--client-id", "", "--seq", "1", "--json"],
        &["-e", "127.0.0.1:1", "bench", "put", "--key-size", "7", "--json"],
    ] {
        assert_error(raft_ctl(args, b""), 2, "usage", "error");
    }
}

#[test]
fn json_error_names_invalid_arguments() {
    let error_message = |line| {
        let output = assert_error(raft_ctl(&split_args(line), b""), 2, "usage", "error");
        let (_, rest) = output.stdout.split_once("\"message\":\"").unwrap();
        rest.split_once('"').unwrap().0.to_owned()
    };
    let missing = "the following required arguments were not provided:";
    assert_eq!(error_message("get --json"), format!("{missing} <KEY>..."));
    assert_eq!(error_message("backup restore --json"), format!("{missing} <TARGET>, <FILE>"));
    assert_eq!(error_message("log show --json"), "<INDEX> is missing");
    assert_eq!(
        error_message("watch --key k --from a --to b --json"),
        "the argument '--key <KEY>' cannot be used with: --from <KEY>, --to <KEY>"
    );
    assert_eq!(
        error_message("get k --json --consistency weak"),
        "invalid value 'weak' for '--consistency <HOW>' [possible values: linearizable, lease, stale]"
    );
    assert_eq!(error_message("get k --json --nope"), "unexpected argument '--nope' found");
    assert_eq!(
        error_message("session --json"),
        "'raft-ctl session' requires a subcommand but one was not provided [subcommands: open, ls, list, close]"
    );
}

#[test]
fn missing_configuration_is_reported() {
    let output = raft_ctl(&["get", "k", "--json"], b"");
    assert_error(output, 2, "configuration", "error")
        .expect_stderr("hint: name one with --config FILE");
    let output = raft_ctl(&["-c", "/nowhere.ini", "get", "k", "--json"], b"");
    assert_error(output, 2, "configuration", "error");
}

#[test]
fn unreachable_nodes_are_listed() {
    let output =
        raft_ctl(&split_args("-e 127.0.0.1:1,127.0.0.1:2 -t 1s put k v"), b"").expect_code(3);
    assert_eq!(
        output.stderr,
        "error: none of 2 nodes can be reached\n\
         \x20 127.0.0.1:1  connection refused\n\
         \x20 127.0.0.1:2  connection refused\n\
         \x20 hint: start raft on them, or see --config and --endpoints; nothing was written\n"
    );
    for command in ["status", "health", "ping", "hash"] {
        let output = raft_ctl(&["-e", "127.0.0.1:1", "-t", "1s", command, "--json"], b"");
        assert_eq!(output.code, 3, "{command}: {output:?}");
    }
}

#[test]
fn rejected_handshake_hints_at_credentials() {
    let cluster = FakeCluster::start(NodeBehavior::RejectHello(HelloRejection::AUTHENTICATION));
    for command in ["status", "ping"] {
        let output = cluster.run(&["-t", "1s", command]);
        assert_eq!(output.code, 3, "{command}: {output:?}");
        assert!(
            output.stderr.contains("hint: see --ca, --cert and --token-file"),
            "{}",
            output.stderr
        );
    }
}

#[test]
fn missing_leader_is_reported() {
    let cluster = FakeCluster::start(NodeBehavior::RejectRequests(RejectionCode::NoLeader));
    let output = assert_error(cluster.run_line("-t 1s put k v --json"), 4, "no_leader", "refused");
    let prefix =
        "error: no leader: 1 of 1 voters responded (node 1, candidate, term 7); 1 are needed\n";
    assert!(output.stderr.starts_with(prefix), "{}", output.stderr);
    assert!(output.stdout.contains("\"retry_safe\":true"), "{}", output.stdout);
    assert_error(cluster.run_line("-t 1s wait --leader --json"), 4, "timed_out", "refused");
}

#[test]
fn unresolvable_leader_is_not_reported_as_election() {
    // No DNS label can be that long, so the lookup fails without querying a server.
    let address = format!("{}.invalid:3111", "x".repeat(64));
    let leader = raft_model::MemberInfo { address: address.clone(), ..voter(9, 9, 1) };
    let cluster = FakeCluster::with_peers(NodeBehavior::Follower, &[leader]);
    let expected =
        format!("node 9 leads, but can't be reached from here at {address}: the DNS lookup");
    for line in ["put k v", "snapshot trigger", "wait --leader"] {
        let output = cluster.run_line(&format!("-t 2s {line}")).expect_code(4);
        assert!(
            output.stderr.contains(&expected) && !output.stderr.contains("election"),
            "{}",
            output.stderr
        );
    }
    let status = cluster.run_line("status").stdout;
    assert!(status.contains("node 9 leads, unreachable"), "{status}");
}

#[test]
fn unresolvable_endpoint_is_blamed_on_dns() {
    // As above, the lookup fails without querying a server.
    let host = format!("{}.invalid", "x".repeat(64));
    for line in ["put k v", "status", "ping"] {
        let output = raft_ctl(&split_args(&format!("-e {host}:3111 -t 1s {line}")), b"");
        let stderr = output.expect_code(3).stderr;
        assert!(stderr.contains(&format!("the DNS lookup of {host} failed")), "{stderr}");
        assert!(stderr.contains("name servers") && !stderr.contains("start raft"), "{stderr}");
    }
}

#[test]
fn node_without_data_does_not_count_as_responding_voter() {
    let empty_node = FakeCluster::joining(0, 2);
    let behavior = NodeBehavior::RejectRequests(RejectionCode::NoLeader);
    // Member 2 is registered with incarnation 99, which the empty node doesn't have.
    let cluster =
        FakeCluster::with_peers(behavior, &[voter(2, 99, empty_node.port), voter(3, 3, 1)]);
    let endpoints = format!("127.0.0.1:{},127.0.0.1:{},127.0.0.1:1", cluster.port, empty_node.port);
    let output = raft_ctl(&["-e", &endpoints, "-t", "1s", "put", "k", "v"], b"").expect_code(4);
    let (first_line, rest) = output.stderr.split_once('\n').unwrap();
    assert_eq!(
        first_line,
        "error: no leader: 1 of 3 voters responded (node 1, candidate, term 7); 2 are needed"
    );
    let line =
        format!("127.0.0.1:{}  has lost its data or is new, so it has no vote", empty_node.port);
    assert!(rest.contains(&line), "{rest}");
    assert!(rest.contains("hint: start raft on"), "{rest}");
}

#[test]
fn learners_do_not_count_towards_the_needed_votes() {
    let standing = raft_model::MemberRole::Learner;
    let learner = raft_model::MemberInfo { standing, ..voter(4, 4, 3) };
    let behavior = NodeBehavior::RejectRequests(RejectionCode::NoLeader);
    let cluster = FakeCluster::with_peers(behavior, &[voter(2, 2, 1), voter(3, 3, 2), learner]);
    let output = cluster.run_line("-t 1s put k v").expect_code(4);
    let expected = "1 of 3 voters responded (node 1, candidate, term 7); 2 are needed";
    assert!(output.stderr.contains(expected), "{}", output.stderr);
}

#[test]
fn each_rejection_has_its_code_and_hint() {
    let (put, nothing_written) = ("-t 1s put k v", "nothing was written");
    let bench = "bench put --clients 1 --seconds 1 --warm-up 0 --no-limits";
    let oversized_bench = format!("{bench} --depth 1 --value-size 2MiB");
    for (behavior, line, exit_code, error_code, expected) in [
        // The last attempt times out before the node responds, but the node must not be reported as
        // down.
        (NodeBehavior::SlowLeaderless, "-t 1s snapshot trigger", 4, "no_leader", ""),
        (NodeBehavior::Bootstrapping, put, 4, "not_formed", nothing_written),
        (NodeBehavior::RejectRequests(RejectionCode::Busy), put, 4, "busy", nothing_written),
        (
            NodeBehavior::RejectRequests(RejectionCode::DiskFull),
            put,
            4,
            "disk_full",
            nothing_written,
        ),
        (
            NodeBehavior::MemoryFull,
            "put k v",
            4,
            "memory_full",
            "hint: delete keys, which still works",
        ),
        (
            NodeBehavior::CustomMachine,
            "get k",
            2,
            "unsupported",
            "hint: use the client of the program",
        ),
        (
            NodeBehavior::RejectHello(HelloRejection::WRONG_NAME),
            put,
            6,
            "wrong_cluster",
            nothing_written,
        ),
        (
            NodeBehavior::RejectHello(HelloRejection::PROTOCOL),
            put,
            3,
            "incompatible",
            nothing_written,
        ),
        (NodeBehavior::MemoryFull, bench, 4, "memory_full", ""),
        (NodeBehavior::DiskFullAfter(0), bench, 4, "disk_full", ""),
        (NodeBehavior::Healthy, &oversized_bench, 2, "too_large", "--value-size"),
    ] {
        let output = FakeCluster::start(behavior).run_line(&format!("{line} --json"));
        assert_error(output, exit_code, error_code, "refused").expect_stderr(expected);
    }
}

#[test]
fn disconnect_during_write_has_unknown_outcome() {
    let cluster = FakeCluster::start(NodeBehavior::DisconnectOnWrite);
    assert_error(cluster.run_line("put k v --json"), 5, "unknown", "unknown")
        .expect_stdout("\"retry_safe\":false");
    let sequenced_put = ["put", "k", "v", "--client-id", "job 1", "--seq", "1", "-t", "1s"];
    cluster
        .run(&sequenced_put)
        .expect_code(5)
        .expect_stderr("--client-id 'job 1' --seq 1: it takes effect only once");
}

#[test]
fn invalid_requests_are_rejected() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let large_value = vec![b'x'; 2 << 20];
    let output = cluster.run_with_input(&["put", "k", "-", "--json"], &large_value);
    assert_error(output, 2, "too_large", "refused");
    let long_key = "k".repeat(5000);
    assert_error(cluster.run(&["put", &long_key, "v", "--json"]), 2, "too_large", "refused");
    cluster.run_ok("put word five");
    assert_error(cluster.run_line("incr word --json"), 2, "not_a_number", "refused");
    cluster.run_ok("put n 9223372036854775807");
    assert_error(cluster.run_line("incr n --json"), 2, "overflow", "refused");
}

#[test]
fn unreadable_file_is_local_io_error() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    assert_error(cluster.run_line("put k --file /nowhere/at/all --json"), 8, "local_io", "error")
        .expect_stderr("/nowhere/at/all can't be read");
    assert_error(cluster.run_line("import /nowhere --json"), 8, "local_io", "error");
}

#[test]
fn bench_fails_if_cluster_stops_responding() {
    let cluster = FakeCluster::start(NodeBehavior::DisconnectAfter(5000));
    let output =
        cluster.run_line("bench put --clients 2 --depth 4 --no-limits --seconds 600 -t 1s --json");
    assert_error(output, 4, "timed_out", "refused")
        .expect_stderr("the cluster stopped responding")
        .expect_stderr("requests had completed by then");
}

#[test]
fn transfer_leader_fails_without_valid_target() {
    let cluster = FakeCluster::start(NodeBehavior::RejectRequests(RejectionCode::NoTarget));
    assert_error(cluster.run_line("-t 1s transfer-leader 9 --json"), 2, "usage", "error")
        .expect_stderr("node 9 isn't a member");
    assert_error(cluster.run_line("-t 1s transfer-leader --json"), 4, "no_target", "refused");
}

#[test]
fn non_numeric_arguments_are_named_in_error() {
    let endpoint_args = ["-e", "127.0.0.1:1"];
    for (args, expected) in [
        (&["incr", "k", "many"][..], "'[BY]': expected a whole number from -9223372036854775808"),
        (&["wait", "--applied", "x"], "'--applied <INDEX>': expected a whole number"),
        (&["log", "show", "/nowhere", "x"], "'[INDEX]': expected a whole number"),
    ] {
        raft_ctl(&[&endpoint_args, args].concat(), b"").expect_code(2).expect_stderr(expected);
    }
}

#[test]
fn failed_import_reports_where_to_resume() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("it's all.jsonl");
    let lines = "{\"key\":\"k\",\"value\":\"v\"}\n".repeat(3);
    std::fs::write(&file, &lines).unwrap();
    let file = file.display().to_string();
    let cluster = FakeCluster::start(NodeBehavior::DisconnectAfter(3));
    let output = cluster.run(&["-t", "1s", "import", "--clients", "1", &file, "--json"]);
    assert!([4, 5].contains(&output.code), "{output:?}");
    let resume_command =
        format!("'{}' | raft-ctl -e 127.0.0.1:PORT import -`", file.replace('\'', "'\\''"));
    assert!(output.stderr.contains(&resume_command), "{}", output.stderr);
    assert!(
        output.stderr.contains("lines are done, including all before line "),
        "{}",
        output.stderr
    );
    let cluster = FakeCluster::start(NodeBehavior::DisconnectAfter(3));
    let args = ["-t", "1s", "import", "--clients", "1", "-"];
    let output = cluster.run_with_input(&args, lines.as_bytes());
    output.expect_stderr("run it again from the start, or from line ");
}

#[test]
fn import_into_full_disk_reports_exact_progress() {
    let lines: String =
        (0..50).map(|key| format!("{{\"key\":\"k{key}\",\"value\":\"v\"}}\n")).collect();
    let cluster = FakeCluster::start(NodeBehavior::DiskFullAfter(12));
    let args = ["-t", "2s", "import", "--clients", "1", "-", "--json"];
    let output = cluster.run_with_input(&args, lines.as_bytes());
    let output = assert_error(output, 4, "disk_full", "refused").expect_stderr("10 lines are done");
    assert!(!output.stderr.contains("may be done"), "{}", output.stderr);
}

#[test]
fn signals_do_not_extend_timeout() {
    let cluster = FakeCluster::start(NodeBehavior::Unresponsive);
    let endpoint = cluster.endpoint();
    let mut child = command_with_default_signals(RAFT_CTL_BIN)
        .args(["-e", &endpoint, "-t", "1s", "lock", "l", "--", "true"])
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let started_at = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait().unwrap() {
            break status;
        }
        // The signal handlers might not be installed until the request has been sent.
        if cluster.request_count() > 0 {
            kill_process(Pid::from_child(&child), Signal::HUP).unwrap();
        }
        assert!(started_at.elapsed() < Duration::from_secs(30), "the command never timed out");
        thread::sleep(Duration::from_millis(20));
    };
    assert_eq!(status.code(), Some(4));
}
