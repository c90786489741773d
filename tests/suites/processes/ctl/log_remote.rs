//! Tests of `raft-ctl log` on a host that doesn't have the nodes' directories, or has others.

use std::fs;
use std::io::{self, BufRead, BufReader, Read};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Stdio;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_client::{Client, Options};
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, NO_LOG_RETENTION, ProcessOutput, assert_contains, copy_directory,
    data_files, find_in_file, flip_file_bit, make_leader, number_after, raft_command, run,
    wait_until,
};
use raft_test_support::certificates::write_private_file;
use serde_json::Value;

use super::log_reading::{compact_log, parse_json_lines, put};

fn remote(cluster: &Cluster, line: &str) -> ProcessOutput {
    cluster.write_remote_config();
    cluster.try_ctl(&format!("-c remote.ini {line}"))
}

fn address(cluster: &Cluster, id: u16) -> String {
    let (host, port) = cluster.address(id);
    format!("{host}:{port}")
}

/// Stores a directory of node 1 in `workstation`.
fn copy_to_workstation(from: &Cluster, to: &Cluster) {
    fs::create_dir_all(to.directory().join("workstation")).expect("failed to create the directory");
    copy_directory(&from.data_directory(1), &to.directory().join("workstation/1"));
}

/// Starts `line` with PROXY replaced. Returns its connection, and one to node 1.
fn run_through_proxy(
    cluster: &Cluster,
    line: &str,
) -> (JoinHandle<ProcessOutput>, TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("failed to listen");
    let proxy = listener.local_addr().expect("the listener has an address");
    let mut command = cluster.ctl_command(&line.replace("PROXY", &proxy.to_string()));
    let reader = thread::spawn(move || run(&mut command));
    let (client, _) = listener.accept().expect("failed to accept");
    (reader, client, TcpStream::connect(cluster.address(1)).expect("failed to connect"))
}

fn forward_requests(mut client: &TcpStream, mut node: &TcpStream) -> io::Result<()> {
    let _ = io::copy(&mut client, &mut node);
    node.shutdown(Shutdown::Both)
}

/// Runs `line`, in which PROXY is an address of node 1. The node compacts its log while it sends
/// the first page. The last entry writes the key `mark`.
fn run_during_compaction(cluster: &Cluster, line: &str) -> ProcessOutput {
    let value = "x".repeat(1 << 19);
    (0..12).for_each(|_| cluster.client().put_until_acked("filler", &value));
    put(cluster, "mark v");
    let (reader, client, node) = run_through_proxy(cluster, line);
    thread::scope(|scope| {
        scope.spawn(|| forward_requests(&client, &node));
        io::copy(&mut (&node).take(100_000), &mut &client).expect("failed to forward");
        compact_log(cluster);
        let _ = io::copy(&mut &node, &mut &client);
    });
    reader.join().expect("failed to run raft-ctl")
}

/// Runs `line`, in which PROXY is an address of node 1. Returns the output, and how many bytes the
/// node has sent.
fn run_metered(cluster: &Cluster, line: &str) -> (String, u64) {
    let (reader, client, node) = run_through_proxy(cluster, line);
    let byte_count = thread::scope(|scope| {
        scope.spawn(|| forward_requests(&client, &node));
        io::copy(&mut &node, &mut &client).expect("failed to forward")
    });
    (reader.join().expect("failed to run raft-ctl").expect_code(0), byte_count)
}

#[test]
fn download_is_limited_to_the_listed_period() {
    const MAX_DOWNLOAD_BYTES: u64 = 8 << 20;
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let value = "x".repeat(1 << 16);
    let fill = |count| (0..count).for_each(|_| cluster.client().put_until_acked("filler", &value));
    let mark = |key: &str| {
        put(&cluster, &format!("{key} v"));
        let entries = parse_json_lines(&cluster.ctl(&format!("-n 1 log dump --json --key {key}")));
        entries[0]["date"].as_str().expect("the entry has a date").to_owned()
    };
    put(&cluster, "early v");
    fill(8);
    let early = mark("middle");
    fill(320);
    let late = mark("late");
    for (command, expected) in [
        (format!("dump --from {late}"), "late"),
        (format!("dump --since {late}"), "late"),
        (format!("dump --to {early}"), "early"),
        (format!("tail --since {late}"), "late"),
        (format!("stat --from {late}"), "put"),
        ("tail".to_owned(), "late"),
    ] {
        let (output, byte_count) = run_metered(&cluster, &format!("-e PROXY log {command}"));
        assert_contains(&output, &[expected]);
        assert!(byte_count < MAX_DOWNLOAD_BYTES, "{command}: {byte_count} bytes");
    }
    for range in
        [format!("--from {late}"), format!("--to {early}"), format!("--from {early} --to {late}")]
    {
        let indexes = |text: &str| {
            Vec::from_iter(parse_json_lines(text).iter().map(|it| it["index"].as_u64()))
        };
        let line = format!("-n 1 log dump --json {range}");
        assert_eq!(indexes(&remote(&cluster, &line).expect_code(0)), indexes(&cluster.ctl(&line)));
    }
}

#[test]
fn compaction_during_a_read_shows_in_the_result() {
    let cluster = Cluster::start_with(&ClusterSpec::SINGLE_NODE, NO_LOG_RETENTION);
    let tail = run_during_compaction(&cluster, "-e PROXY log tail --key mark").expect_code(0);
    assert_contains(&tail, &["the node has compacted its log before they were read"]);

    let stat = run_during_compaction(&cluster, "-e PROXY log stat --json").expect_code(0);
    assert!(number_after(&stat, "\"skipped\":") > 0, "{stat}");

    let diff = format!("log diff PROXY {}", address(&cluster, 1));
    let text = run_during_compaction(&cluster, &diff).expect_code(8);
    assert_contains(&text, &["incomplete: no entries were compared"]);
    let json = run_during_compaction(&cluster, &format!("{diff} --json")).expect_code(8);
    assert_contains(&json, &["\"agree\":null", "\"local_io\""]);
}

#[test]
fn endpoints_replace_the_directory_only_if_they_lead_to_another_node() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut other = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    put(&cluster, "origin local");
    put(&other, "origin other");
    let dump = |cluster: &Cluster, endpoints: &str| {
        run(cluster.ctl_command("-n 1 log dump --key origin").env("RAFT_ENDPOINTS", endpoints))
    };
    let other_address = address(&other, 1);
    assert_contains(&dump(&cluster, &other_address).expect_code(0), &["= \"other\""]);

    // This is the node's own address, spelled differently.
    let (host, port) = cluster.address(1);
    let endpoints = format!("{other_address},[::ffff:{host}]:{port}");
    other.node(1).shut_down();
    let output = dump(&cluster, &endpoints);
    assert_contains(&output.stderr, &["the directory of node 1"]);
    assert_contains(&output.expect_code(0), &["= \"local\""]);

    cluster.node(1).shut_down();
    for endpoints in [&endpoints, &other_address] {
        let output = dump(&cluster, endpoints);
        assert_contains(&output.stderr, &["node 1 doesn't answer at --endpoints"]);
        assert_contains(&output.expect_code(0), &["= \"local\""]);
    }
}

#[test]
fn argument_selects_a_node_and_one_endpoint_finds_the_others() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    make_leader(&cluster, 1);
    let index = put(&cluster, "key v");
    cluster.wait_for_convergence();
    let show = format!("log show 2 {index}");
    for line in
        ["log dump 2", "log tail B", "log stat 2", &show, "log ls 2", "log verify 2", "meta show 2"]
    {
        let output = cluster.try_ctl(line);
        assert_contains(&output.stderr, &["the directory of node 2"]);
        output.expect_code(0);
    }

    // This directory has no raft.ini.
    let workstation = cluster.directory().join("empty");
    fs::create_dir(&workstation).unwrap();
    let endpoint = address(&cluster, 1);
    let through_node_1 = |cluster: &Cluster, line: &str| {
        let mut command = cluster.ctl_command(&format!("-e {endpoint} {line}"));
        run(command.env_remove("RAFT_CONFIG").current_dir(&workstation))
    };
    cluster.write_remote_config();
    let by_address = format!("log tail {}", address(&cluster, 2));
    let lines = ["log dump 2", "log stat 2", &show, "-n B log tail", "log diff 2 3", &by_address];
    for line in lines.into_iter().chain(["-c ../remote.ini log tail 2"]) {
        let output = through_node_1(&cluster, line);
        assert_contains(&output.stderr, &["reading node 2 at "]);
        assert!(!output.stderr.contains("ignore"), "{line}: {output:?}");
        output.expect_code(0);
    }
    let output = through_node_1(&cluster, "log dump 7");
    assert_contains(&output.stderr, &["leads to no node 7", "node 1, node 2, node 3"]);
    output.expect_code(6);
    cluster.node(3).kill();
    let output = through_node_1(&cluster, "log dump 3");
    assert_contains(&output.stderr, &[&address(&cluster, 3)]);
    output.expect_code(3);

    let (host, port) = cluster.address(3);
    let config = format!(
        "[Cluster]\nName = test\nDataDirectory = other\n[Storage]\nMinFreeSpace = 0\n\
         [Nodes]\nNode3 = C\n[Node.C]\nHost = {host}\nPort = {port}\n"
    );
    fs::write(cluster.directory().join("other.ini"), config).unwrap();
    let mut command = raft_command();
    command.current_dir(cluster.directory()).args(["-c", "other.ini", "-n", "3"]);
    let stranger = cluster.launch(command, "stranger");
    cluster.ctl("-c other.ini wait --leader");
    let output = through_node_1(&cluster, "log dump 3");
    assert_contains(&output.stderr, &["another cluster"]);
    assert_eq!(output.expect_code(6), "");
    drop(stranger);

    // An existing path takes precedence.
    copy_directory(&cluster.data_directory(3), &workstation.join("2"));
    assert_contains(&through_node_1(&cluster, "log dump 2").expect_code(0), &["# node 3 "]);
}

#[test]
fn directory_without_a_recorded_address_is_read_with_a_warning() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    put(&cluster, "key v");
    cluster.node(1).kill();
    let segment = data_files(&cluster, 1, "log", "seg").remove(0);
    flip_file_bit(&segment, find_in_file(&segment, &address(&cluster, 1)));
    // Without its token, raft-ctl connects to nothing.
    let no_token = "--token-file missing";
    assert_contains(&cluster.try_ctl(&format!("status {no_token}")).stderr, &["nothing was sent"]);
    cluster.replace_in_config(&format!("Host = {}", cluster.address(1).0), "Host = 192.0.2.1");
    let output = cluster.try_ctl(&format!("-n 1 log verify {no_token}"));
    assert_contains(&output.stderr, &["it records no address, and 192.0.2.1 isn't"]);
    output.expect_code(7);
}

#[test]
fn running_node_yields_the_same_entries_as_its_files() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let large_value = "x".repeat(300_000);
    let mut marks = Vec::new();
    for round in 0..3 {
        cluster.node(1).shut_down();
        cluster.start_node(1);
        // Each term has several pages, so its clock offset is far from the mark.
        (0..8).for_each(|_| cluster.client().put_until_acked("filler", &large_value));
        marks.push(put(&cluster, &format!("mark {round} --client-id job{round} --seq 1")));
        (0..8).for_each(|_| cluster.client().put_until_acked("filler", &large_value));
    }
    let last = put(&cluster, "mark 2 --client-id job2 --seq 1").max(put(&cluster, "last v"));
    let show = |index| cluster.ctl(&format!("-n 1 log show {index} --json"));
    let term = number_after(&show(marks[1]), "\"term\":");
    wait_until("the commit on disk", || show(last).contains("\"committed\":true"));

    let mut lines = vec![
        (format!("dump --to {last} --type bootstrap,noop"), 5),
        (format!("dump --from {} --to {} --key mark", marks[1], marks[2]), 2),
        (format!("dump --term {term} --key mark"), 1),
        (format!("tail --term {term} --term 1,000 --key mark"), 1),
        ("dump --key mark --replay".to_owned(), 4),
        ("tail --key mark --lines 1".to_owned(), 1),
        (format!("stat --to {last} --type put"), 1),
    ];
    lines.extend(marks.iter().map(|index| (format!("show {index}"), 1)));
    for (line, count) in lines {
        let line = format!("-n 1 log {line} --json");
        let mut expected = parse_json_lines(&cluster.ctl(&line));
        let mut found = parse_json_lines(&remote(&cluster, &line).expect_code(0));
        for (from_files, from_node) in expected.iter_mut().zip(&mut found) {
            for key in ["segment", "offset", "ends_block", "blocks"] {
                from_files.get_mut(key).map(Value::take);
            }
            // The node may append a checkpoint at any time.
            for object in [from_files, from_node] {
                object.get_mut("commit").map(Value::take);
            }
        }
        assert_eq!(found, expected, "{line}");
        assert_eq!(found.len(), count, "{line}");
    }

    let output = cluster.try_ctl(&format!("-e {} log dump --key last", address(&cluster, 1)));
    assert_contains(&output.stderr, &["reading node 1 at ", "\"test\" over the network"]);
    assert_contains(&output.expect_code(0), &["# node 1  cluster ", "put   \"last\" = \"v\""]);
    assert_contains(&cluster.try_ctl("-n 1 log ls").stderr, &["the directory of node 1"]);
    for types in ["bootstrap", "founding"] {
        let text = remote(&cluster, &format!("-n 1 log stat --type {types}")).expect_code(0);
        assert_contains(&text, &["\nbootstrap "]);
    }
    let text = remote(&cluster, "-n 1 log show 1").expect_code(0);
    assert_contains(&text, &["entry 1  bootstrap", "members", "role voter"]);
    let output = remote(&cluster, "-n 1 log show 161,491");
    assert_contains(&output.stderr, &["there is no entry 161491"]);
}

#[test]
fn what_needs_the_files_says_so() {
    let cluster = Cluster::start_with(&ClusterSpec::SINGLE_NODE, NO_LOG_RETENTION);
    cluster.wait_for_leader();
    compact_log(&cluster);
    for line in ["log ls", "log verify", "meta show", "log tail --offsets"] {
        let output = remote(&cluster, &format!("-n 1 {line}"));
        assert_contains(&output.stderr, &[" files", "on the node's host"]);
        assert_eq!(output.expect_code(2), "");
    }
}

#[test]
fn compacted_log_is_replayed_from_a_downloaded_snapshot() {
    let cluster = Cluster::start_with(&ClusterSpec::SINGLE_NODE, NO_LOG_RETENTION);
    cluster.wait_for_leader();
    put(&cluster, "count 41");
    compact_log(&cluster);
    cluster.ctl("incr count");
    cluster.ctl("snapshot trigger");
    let from = number_after(&cluster.ctl("incr count --json"), "\"index\":");
    let sums = [r#""count" +1 = 42"#, r#""count" +1 = 43"#];
    for (line, expected) in
        [("dump 1", &sums[..]), ("tail 1", &sums), (&format!("dump 1 --from {from}"), &sums[1..])]
    {
        let listing = remote(&cluster, &format!("log {line} --key count --replay")).expect_code(0);
        assert_contains(&listing, expected);
    }
    let mut dump = cluster.ctl_command("-c remote.ini log dump 1 --replay");
    let output = run(dump.env("TMPDIR", "missing"));
    assert_contains(&output.stderr, &["set TMPDIR"]);
    output.expect_code(8);

    // After a gap, the replay starts over from a newer snapshot.
    let mut tail = cluster.start_ctl("-c remote.ini log tail 1 -f --key count --replay");
    tail.wait_for_output(sums[1]);
    tail.freeze();
    cluster.ctl("incr count");
    compact_log(&cluster);
    cluster.ctl("incr count");
    tail.signal(rustix::process::Signal::CONT);
    tail.wait_for_output(r#""count" +1 = 45"#);
}

#[test]
fn directory_of_another_cluster_is_never_read() {
    for (name, reason) in [("demo", r#"is named "demo", not "test""#), ("test", "doesn't use it")] {
        let mut demo = Cluster::start_and_elect(&ClusterSpec { name, ..ClusterSpec::SINGLE_NODE });
        put(&demo, "origin demo");
        demo.node(1).shut_down();
        let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
        put(&cluster, "origin real");
        copy_to_workstation(&demo, &cluster);

        let output = remote(&cluster, "-n 1 log tail --key origin");
        assert_contains(&output.stderr, &["workstation/1 isn't the directory of node 1", reason]);
        assert_contains(&output.expect_code(0), &[r#""origin" = "real""#]);
        for line in ["log verify", "log ls", "meta show"] {
            let output = remote(&cluster, &format!("-n 1 {line}"));
            assert_contains(&output.stderr, &[reason]);
            assert_eq!(output.expect_code(6), "");
        }
        assert_contains(&cluster.ctl("log dump workstation/1"), &[r#""origin" = "demo""#]);
        let diff = remote(&cluster, "log diff 1 workstation/1").expect_code(1);
        assert_contains(&diff, &["different clusters"]);
        // No entries are transferred to find the first difference.
        let diff = remote(&cluster, "log diff 1 workstation/1 --json").expect_code(1);
        assert_contains(&diff, &["\"agree\":false", "\"difference\":null"]);
    }
}

#[test]
fn directory_of_a_stopped_node_is_checked_against_the_configuration() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let config = cluster.config();
    cluster.replace_in_config("Name = test", "Name = other");
    let output = cluster.try_ctl("-n 1 log tail");
    assert_contains(&output.stderr, &[r#"the name of this cluster is "test", not "other""#]);
    output.expect_code(6);

    cluster.node(1).shut_down();
    let other_id = format!("Name = test\nClusterId = {}", "7".repeat(32));
    for (from, to, reason) in [
        ("Name = test", "Name = other", r#"is named "test", not "other""#),
        ("Name = test", &other_id, "not 7777"),
    ] {
        cluster.write_config(&config.replace(from, to));
        for (line, code) in [("-n 1 log verify", 6), ("-n 1 log tail", 3)] {
            let output = cluster.try_ctl(line);
            assert_contains(&output.stderr, &[reason]);
            assert_eq!(output.expect_code(code), "");
        }
    }
    cluster.write_config(&config.replace("Node1 =", "Node2 ="));
    copy_directory(&cluster.data_directory(1), &cluster.data_directory(2));
    assert_contains(&cluster.try_ctl("-n 2 meta show").stderr, &["it has the data of node 1"]);

    // A node that has moved keeps its directory, and so does a running node of a renamed cluster.
    cluster.write_config(&config);
    cluster.reassign_ports();
    cluster.ctl("-n 1 log verify");
    cluster.replace_in_config("Name = test", "Name = renamed");
    cluster.start_node(1);
    cluster.wait_until_all_respond();
    cluster.ctl("-n 1 log verify");
}

#[test]
fn uncommitted_entries_are_read_compared_and_followed_without_a_leader() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    make_leader(&cluster, 1);
    put(&cluster, "balance 100");
    cluster.wait_for_convergence();
    cluster.write_remote_config();
    let mut tail = cluster.start_ctl("-c remote.ini -n 1 log tail -f --key balance");
    tail.wait_for_output(r#""balance" = "100""#);
    cluster.node(2).kill();
    cluster.node(3).kill();
    cluster.try_ctl("-n 1 put balance 999 --timeout 1s").expect_code(5);
    let lost = r#"UNCOMMITTED? "balance" = "999""#;
    tail.wait_for_output(lost);
    cluster.node(1).kill();
    tail.wait_for_output("waiting for the node");

    cluster.start_node(2);
    cluster.start_node(3);
    cluster.client().put_until_acked("balance", "200");
    cluster.node(2).kill();
    cluster.node(3).kill();
    cluster.start_node(1);
    assert_eq!(cluster.wait_for_status(1).leader, None);
    assert_contains(&remote(&cluster, "-n 1 log dump --key balance").expect_code(0), &[lost]);
    let diff = remote(&cluster, "log diff 1 data/2").expect_code(1);
    assert_contains(&diff, &["node 1 at ", "different from entry ", "two leaders wrote"]);

    cluster.start_all();
    tail.wait_for_outputs(&["never committed, and now replaced", r#""balance" = "200""#]);
    assert_eq!(tail.output().matches(r#""balance" = "#).count(), 3, "{}", tail.output());
    cluster.wait_for_convergence();
    let by_address = format!("log diff {} {}", address(&cluster, 1), address(&cluster, 3));
    for line in ["log diff 1 2", "-n 3 log diff A", &by_address] {
        assert_contains(&remote(&cluster, line).expect_code(0), &["equal: both hold entries 1.."]);
    }
    assert_contains(&remote(&cluster, "log diff 1 7").stderr, &["7 is neither a directory nor"]);
}

#[test]
fn replacement_before_the_followed_entries_is_noticed() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    make_leader(&cluster, 1);
    // The larger the average entry, the fewer entries a listing reads before its first one.
    let value = "x".repeat(1 << 19);
    (0..32).for_each(|_| cluster.client().put_until_acked("filler", &value));
    cluster.wait_for_convergence();
    cluster.node(2).kill();
    cluster.node(3).kill();
    let timeout = Duration::from_secs(2);
    thread::scope(|scope| {
        for _ in 0..30 {
            let mut client = Client::new(Options { timeout, ..cluster.client_options([1]) });
            scope.spawn(move || assert!(client.put(b"balance", b"999").is_err()));
        }
    });
    wait_until("the uncommitted entries", || {
        cluster.status(1).is_some_and(|status| status.durable.0 >= status.commit.0 + 30)
    });
    cluster.write_remote_config();
    let mut tail = cluster.start_ctl("-c remote.ini -n 1 log tail -f --lines 1");
    tail.wait_for_output("UNCOMMITTED?");

    cluster.node(1).kill();
    cluster.start_node(2);
    cluster.start_node(3);
    cluster.client().put_until_acked("balance", "200");
    cluster.start_node(1);
    tail.wait_for_outputs(&["never committed, and now replaced", r#""balance" = "200""#]);
}

#[test]
fn slow_reader_does_not_hold_back_compaction() {
    let mut cluster = Cluster::start_with(&ClusterSpec::SINGLE_NODE, NO_LOG_RETENTION);
    let value = "x".repeat(1 << 19);
    (0..12).for_each(|_| cluster.client().put_until_acked("filler", &value));
    let last = put(&cluster, "mark before");
    cluster.write_remote_config();
    let mut tail = cluster.start_ctl("-c remote.ini -n 1 log tail -f --key mark");
    tail.wait_for_output("before");
    tail.freeze();

    // The dump blocks once the pipe is full, as it would under a pager.
    let mut dump = cluster.ctl_command("-c remote.ini -n 1 log dump");
    let mut dump = dump.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(dump.stdout.take().unwrap()).lines().map(Result::unwrap);
    let first_line = lines.find(|line| line.contains("filler")).unwrap();
    compact_log(&cluster);
    let compacted = "the node has compacted its log before they were read";
    let rest: Vec<String> = lines.collect();
    assert!(rest.iter().any(|line| line.contains(compacted)));
    // Each entry is either listed, or reported as missed.
    let mut next = number_after(&first_line, "") + 1;
    for line in &rest {
        let indexes = line.trim_start_matches(|char: char| !char.is_ascii_digit());
        assert_eq!(number_after(indexes, ""), next);
        next = 1 + if line.starts_with("# entries") { number_after(line, "..") } else { next };
    }
    assert!(next > last);
    assert!(dump.wait().unwrap().success());

    put(&cluster, "mark between");
    tail.signal(rustix::process::Signal::CONT);
    tail.wait_for_outputs(&[compacted, "between"]);
    cluster.node(1).kill();
    cluster.start_node(1);
    put(&cluster, "mark after");
    tail.wait_for_output("\"after\"");
    assert_eq!(tail.output().matches(r#""mark" = "#).count(), 3, "{}", tail.output());
}

#[test]
fn follower_of_the_log_says_when_it_is_behind() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    put(&cluster, "mark before");
    cluster.write_remote_config();
    let mut tails =
        ["log tail 1 -f --json", "-c remote.ini log tail 1 -f --key mark"].map(|line| {
            let mut tail = cluster.start_ctl(line);
            tail.wait_for_output("before");
            tail.freeze();
            tail
        });
    put(&cluster, "other v");
    let written_at = cluster.wait_for_status(1).log_time;
    wait_until("2 s of log time", || {
        cluster.wait_for_status(1).log_time.0 > written_at.0 + 2_000_000_000
    });
    put(&cluster, "mark after");
    for tail in &mut tails {
        tail.signal(rustix::process::Signal::CONT);
        tail.wait_for_outputs(&["s behind the log, with at least ", "after", "has caught up"]);
    }
}

#[test]
fn reading_over_the_network_needs_the_backup_privilege() {
    let cluster = Cluster::start_and_elect(&ClusterSpec {
        extra_settings: "StorageClass = InMemoryStorage",
        ..ClusterSpec::SINGLE_NODE
    });
    put(&cluster, "secret value");
    for role in ["admin", "backup", "monitor"] {
        cluster.ctl(&format!("role set {role} --{role}"));
        cluster.ctl(&format!("user add {role}-user --role {role}"));
        let token = cluster.ctl(&format!("user token {role}-user"));
        write_private_file(&cluster.directory().join(role), &token);
    }
    cluster.ctl("user enable admin-user --token-file admin");
    for line in ["dump", "tail -f", "stat", "diff 1"] {
        let output = cluster.try_ctl(&format!("-n 1 log {line} --token-file monitor"));
        assert_contains(&output.stderr, &["needs the backup privilege", "--token-file"]);
        assert!(!output.stderr.contains("role set"), "that would replace the role's permissions");
        assert_eq!(output.expect_code(6), "");
    }
    assert_contains(&cluster.ctl("-n 1 log dump --token-file backup"), &["secret"]);
}

#[test]
fn entries_that_the_node_cannot_read_are_reported_as_corrupt() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    put(&cluster, "key needle");
    let segment = data_files(&cluster, 1, "log", "seg").remove(0);
    flip_file_bit(&segment, find_in_file(&segment, "needle"));
    let output = remote(&cluster, "-n 1 log dump");
    assert_contains(&output.stderr, &["can't read its log after entry ", "log verify"]);
    output.expect_code(7);
}
