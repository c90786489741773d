//! How commands fail: the exit code, the JSON object, and the text.

use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use raft_wire::{HelloRefusal, RefusalCode};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{FakeCluster, Mood, PROGRAM, Ran, interruptible, raft_ctl, voter, words};

/// Checks that the command fails with this exit code and error code, in both forms.
#[track_caller]
fn check(ran: Ran, exit: i32, code: &str, outcome: &str) -> Ran {
    assert_eq!(ran.code, exit, "{ran:?}");
    let head = format!(
        "{{\"v\":1,\"outcome\":\"{outcome}\",\"exit\":{exit},\"error\":{{\"code\":\"{code}\","
    );
    assert!(ran.out.starts_with(&head), "{}", ran.out);
    assert_eq!(ran.out.lines().count(), 1, "one object: {}", ran.out);
    assert!(ran.err.starts_with("error: "), "{}", ran.err);
    ran
}

#[test]
fn the_command_line_is_wrong() {
    for arguments in [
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
        check(raft_ctl(arguments, b""), 2, "usage", "error");
    }
}

#[test]
fn an_object_names_the_arguments_that_are_wrong() {
    let said = |line| {
        let ran = check(raft_ctl(&words(line), b""), 2, "usage", "error");
        let (_, rest) = ran.out.split_once("\"message\":\"").unwrap();
        rest.split_once('"').unwrap().0.to_owned()
    };
    let missing = "the following required arguments were not provided:";
    assert_eq!(said("get --json"), format!("{missing} <KEY>..."));
    assert_eq!(said("backup restore --json"), format!("{missing} <TARGET>, <FILE>"));
    assert_eq!(said("log show --json"), "<INDEX> is missing");
    assert_eq!(
        said("watch --key k --from a --to b --json"),
        "the argument '--key <KEY>' cannot be used with: --from <KEY>, --to <KEY>"
    );
    assert_eq!(
        said("get k --json --consistency weak"),
        "invalid value 'weak' for '--consistency <HOW>' [possible values: linearizable, lease, stale]"
    );
    assert_eq!(said("get k --json --nope"), "unexpected argument '--nope' found");
    assert_eq!(
        said("session --json"),
        "'raft-ctl session' requires a subcommand but one was not provided [subcommands: open, ls, list, close]"
    );
}

#[test]
fn a_configuration_is_missing_or_wrong() {
    let ran = raft_ctl(&["get", "k", "--json"], b"");
    check(ran, 2, "configuration", "error").says("hint: name one with --config FILE");
    let ran = raft_ctl(&["-c", "/nowhere.ini", "get", "k", "--json"], b"");
    check(ran, 2, "configuration", "error");
}

#[test]
fn nobody_listens() {
    let ran = raft_ctl(&words("-e 127.0.0.1:1,127.0.0.1:2 -t 1s put k v"), b"").exits(3);
    assert_eq!(
        ran.err,
        "error: none of 2 nodes can be reached\n\
         \x20 127.0.0.1:1  connection refused\n\
         \x20 127.0.0.1:2  connection refused\n\
         \x20 hint: start raft on them, or see --config and --endpoints; nothing was written\n"
    );
    for command in ["status", "health", "ping", "hash"] {
        let ran = raft_ctl(&["-e", "127.0.0.1:1", "-t", "1s", command, "--json"], b"");
        assert_eq!(ran.code, 3, "{command}: {ran:?}");
    }
}

#[test]
fn a_node_that_refuses_the_client_is_up() {
    let cluster = FakeCluster::start(Mood::Unwelcoming(HelloRefusal::AUTHENTICATION));
    for command in ["status", "ping"] {
        let ran = cluster.run(&["-t", "1s", command]);
        assert_eq!(ran.code, 3, "{command}: {ran:?}");
        assert!(ran.err.contains("hint: see --ca, --cert and --token-file"), "{}", ran.err);
    }
}

#[test]
fn nobody_leads() {
    let cluster = FakeCluster::start(Mood::Refusing(RefusalCode::NoLeader));
    let ran = check(cluster.ctl("-t 1s put k v --json"), 4, "no_leader", "refused");
    let head =
        "error: no leader: 1 of 1 voters answered (node 1, candidate, term 7); 1 are needed\n";
    assert!(ran.err.starts_with(head), "{}", ran.err);
    assert!(ran.out.contains("\"retry_safe\":true"), "{}", ran.out);
    check(cluster.ctl("-t 1s wait --leader --json"), 4, "timed_out", "refused");
}

#[test]
fn a_leader_whose_name_does_not_resolve_is_no_election() {
    // No DNS label is that long, so the look-up fails without asking a server.
    let address = format!("{}.invalid:3111", "x".repeat(64));
    let leader = raft_model::MemberInfo { address: address.clone(), ..voter(9, 9, 1) };
    let cluster = FakeCluster::among(Mood::Following, &[leader]);
    let expected =
        format!("node 9 leads, but can't be reached from here at {address}: failed to look");
    for line in ["put k v", "snapshot trigger", "wait --leader"] {
        let ran = cluster.ctl(&format!("-t 2s {line}")).exits(4);
        assert!(ran.err.contains(&expected) && !ran.err.contains("election"), "{}", ran.err);
    }
    let status = cluster.ctl("status").out;
    assert!(status.contains("node 9 leads, unreachable"), "{status}");
}

#[test]
fn a_node_without_data_is_no_voter_that_answers() {
    let waiting = FakeCluster::joining(0, 2);
    let mood = Mood::Refusing(RefusalCode::NoLeader);
    let cluster = FakeCluster::among(mood, &[voter(2, 99, waiting.port), voter(3, 3, 1)]);
    let all = format!("127.0.0.1:{},127.0.0.1:{},127.0.0.1:1", cluster.port, waiting.port);
    let ran = raft_ctl(&["-e", &all, "-t", "1s", "put", "k", "v"], b"").exits(4);
    let (head, rest) = ran.err.split_once('\n').unwrap();
    assert_eq!(
        head,
        "error: no leader: 1 of 3 voters answered (node 1, candidate, term 7); 2 are needed"
    );
    let line =
        format!("127.0.0.1:{}  has lost its data or is new, so it has no vote", waiting.port);
    assert!(rest.contains(&line), "{rest}");
    assert!(rest.contains("hint: start raft on"), "{rest}");
}

#[test]
fn each_refusal_has_its_code_and_its_hint() {
    let (put, nothing) = ("-t 1s put k v", "nothing was written");
    let bench = "bench put --clients 1 --seconds 1 --warm-up 0 --no-limits";
    let large = format!("{bench} --depth 1 --value-size 2MiB");
    for (mood, line, exit, code, said) in [
        // The last attempt is shorter than the node takes, but the node isn't said to be down.
        (Mood::SlowlyLeaderless, "-t 1s snapshot trigger", 4, "no_leader", ""),
        (Mood::Forming, put, 4, "not_formed", nothing),
        (Mood::Refusing(RefusalCode::Busy), put, 4, "busy", nothing),
        (Mood::Refusing(RefusalCode::DiskFull), put, 4, "disk_full", nothing),
        (Mood::WithoutMemory, "put k v", 4, "memory_full", "hint: delete keys, which still works"),
        (Mood::OtherMachine, "get k", 2, "unsupported", "hint: use the client of the program"),
        (Mood::Unwelcoming(HelloRefusal::WRONG_NAME), put, 6, "wrong_cluster", nothing),
        (Mood::Unwelcoming(HelloRefusal::PROTOCOL), put, 3, "incompatible", nothing),
        (Mood::WithoutMemory, bench, 4, "memory_full", ""),
        (Mood::Filling(0), bench, 4, "disk_full", ""),
        (Mood::Good, &large, 2, "too_large", "--value-size"),
    ] {
        let ran = FakeCluster::start(mood).ctl(&format!("{line} --json"));
        check(ran, exit, code, "refused").says(said);
    }
}

#[test]
fn the_outcome_is_not_known() {
    let cluster = FakeCluster::start(Mood::Cutting);
    check(cluster.ctl("put k v --json"), 5, "unknown", "unknown").prints("\"retry_safe\":false");
    let numbered = ["put", "k", "v", "--client-id", "job 1", "--seq", "1", "-t", "1s"];
    cluster.run(&numbered).exits(5).says("--client-id 'job 1' --seq 1: it takes effect only once");
}

#[test]
fn the_request_can_never_be_done() {
    let cluster = FakeCluster::start(Mood::Good);
    let large = vec![b'x'; 2 << 20];
    let ran = cluster.run_with_input(&["put", "k", "-", "--json"], &large);
    check(ran, 2, "too_large", "refused");
    let long = "k".repeat(5000);
    check(cluster.run(&["put", &long, "v", "--json"]), 2, "too_large", "refused");
    cluster.out("put word five");
    check(cluster.ctl("incr word --json"), 2, "not_a_number", "refused");
    cluster.out("put n 9223372036854775807");
    check(cluster.ctl("incr n --json"), 2, "overflow", "refused");
}

#[test]
fn a_file_cannot_be_read() {
    let cluster = FakeCluster::start(Mood::Good);
    check(cluster.ctl("put k @/nowhere/at/all --json"), 8, "local_io", "error")
        .says("/nowhere/at/all can't be read");
    check(cluster.ctl("import /nowhere --json"), 8, "local_io", "error");
}

#[test]
fn a_benchmark_whose_cluster_goes_away_has_no_result() {
    let cluster = FakeCluster::start(Mood::Dying(5000));
    let ran = cluster.ctl("bench put --clients 2 --depth 4 --no-limits --seconds 600 -t 1s --json");
    check(ran, 4, "timed_out", "refused")
        .says("the cluster stopped answering")
        .says("requests were answered until then");
}

#[test]
fn a_node_outside_the_cluster_cannot_be_given_leadership() {
    let cluster = FakeCluster::start(Mood::Refusing(RefusalCode::NoTarget));
    check(cluster.ctl("-t 1s transfer-leader 9 --json"), 2, "usage", "error")
        .says("node 9 isn't a member");
    check(cluster.ctl("-t 1s transfer-leader --json"), 4, "no_target", "refused");
}

#[test]
fn numbers_that_are_none_are_named() {
    let endpoint = ["-e", "127.0.0.1:1"];
    for (arguments, said) in [
        (&["incr", "k", "many"][..], "'[BY]': expected a whole number from -9223372036854775808"),
        (&["wait", "--applied", "x"], "'--applied <INDEX>': expected a whole number"),
        (&["log", "show", "/nowhere", "x"], "'[INDEX]': expected a whole number"),
    ] {
        raft_ctl(&[&endpoint, arguments].concat(), b"").exits(2).says(said);
    }
}

#[test]
fn an_import_that_stops_says_from_where_it_goes_on() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("it's all.jsonl");
    let lines = "{\"key\":\"k\",\"value\":\"v\"}\n".repeat(3);
    std::fs::write(&file, &lines).unwrap();
    let file = file.display().to_string();
    let cluster = FakeCluster::start(Mood::Dying(3));
    let ran = cluster.run(&["-t", "1s", "import", "--clients", "1", &file, "--json"]);
    assert!([4, 5].contains(&ran.code), "{ran:?}");
    let quoted = format!("'{}' | raft-ctl import -", file.replace('\'', "'\\''"));
    assert!(ran.err.contains(&quoted), "{}", ran.err);
    assert!(ran.err.contains("lines are done, all before line "), "{}", ran.err);
    let cluster = FakeCluster::start(Mood::Dying(3));
    let arguments = ["-t", "1s", "import", "--clients", "1", "-"];
    let ran = cluster.run_with_input(&arguments, lines.as_bytes());
    ran.says("run it again from the start, or from line ");
}

#[test]
fn an_import_into_a_disk_that_becomes_full_leaves_no_doubt() {
    let lines: String =
        (0..50).map(|key| format!("{{\"key\":\"k{key}\",\"value\":\"v\"}}\n")).collect();
    let cluster = FakeCluster::start(Mood::Filling(12));
    let arguments = ["-t", "2s", "import", "--clients", "1", "-", "--json"];
    let ran = cluster.run_with_input(&arguments, lines.as_bytes());
    let ran = check(ran, 4, "disk_full", "refused").says("10 lines are done");
    assert!(!ran.err.contains("may be done"), "{}", ran.err);
}

#[test]
fn signals_do_not_lengthen_the_time_that_a_node_is_waited_for() {
    let cluster = FakeCluster::start(Mood::Silent);
    let endpoint = cluster.endpoint();
    let mut waiting = interruptible(PROGRAM)
        .args(["-e", &endpoint, "-t", "1s", "lock", "l", "--", "true"])
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let begun = Instant::now();
    let status = loop {
        if let Some(status) = waiting.try_wait().unwrap() {
            break status;
        }
        // The program may not handle signals before it has sent its request.
        if cluster.count() > 0 {
            kill_process(Pid::from_child(&waiting), Signal::HUP).unwrap();
        }
        assert!(begun.elapsed() < Duration::from_secs(30), "it waits for ever");
        thread::sleep(Duration::from_millis(20));
    };
    assert_eq!(status.code(), Some(4));
}
