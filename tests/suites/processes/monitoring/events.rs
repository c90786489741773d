//! Tests of the event log of nodes, and of `raft-ctl events`.
//!
//! Each node appends its events to `events.jsonl` in its data directory. The field `boot` counts
//! the starts on that directory.

use std::fs;
use std::io::Write;

use bytes::BytesMut;
use raft_test_cluster::harness::{Cluster, ClusterSpec, raw, wait_for, wait_until};
use raft_wire::{AdminRequest, Consistency, FrameReader, RequestBody, TrafficKind};
use rustix::process::Signal;

/// Returns the output of `raft-ctl events` with `args`.
#[track_caller]
fn run_events(cluster: &Cluster, args: &str) -> String {
    let output = cluster.try_ctl(&format!("events {args}"));
    assert_eq!(output.code, 0, "{output:?}");
    output.combined()
}

/// Counts the JSON lines that record `event` for `node` and contain `text`.
fn count_events(lines: &str, node: u16, event: &str, text: &str) -> usize {
    let (node, event) = (format!("\"node\":{node},"), format!("\"event\":\"{event}\""));
    let lines = lines.lines().filter(|line| line.contains(&node) && line.contains(&event));
    lines.filter(|line| line.contains(text)).count()
}

#[test]
fn killed_leaders_events_survive_and_are_merged_with_other_nodes() {
    let mut cluster = Cluster::start(&ClusterSpec::STABLE_LEADER);
    let old_leader = cluster.wait_for_leader();
    cluster.client().put_until_acked("key", "value");
    let leader_role = "\"role\":\"leader\"";
    // A busy disk may delay events, and the kill loses any that aren't in the file yet.
    let events_path = cluster.data_directory(old_leader).join("events.jsonl");
    wait_for("the election event to be written", || {
        fs::read_to_string(&events_path).ok().filter(|events| events.contains(leader_role))
    });
    cluster.node(old_leader).kill();
    let new_leader = cluster.wait_for_leader();
    let missing_message = format!("the events of node {old_leader} are missing: ");
    assert!(run_events(&cluster, "--level info").contains(&missing_message));
    let output = run_events(&cluster, &format!("--json data/{old_leader}"));
    assert!(!output.contains(&missing_message), "{output}");
    let election_count = count_events(&output, old_leader, "role", leader_role);
    assert!(
        election_count > 0 && count_events(&output, new_leader, "role", leader_role) > 0,
        "{output}"
    );

    cluster.start_node(old_leader);
    cluster.wait_until_all_respond();
    let output = run_events(&cluster, "--json --level debug");
    assert_eq!(count_events(&output, old_leader, "role", leader_role), election_count, "{output}");
    assert_eq!(count_events(&output, old_leader, "node_started", "\"boot\":"), 2, "{output}");
    // The restarted node and its directory have the same events, and each is printed only once.
    let merged = run_events(&cluster, &format!("--json --level debug data/{old_leader}"));
    assert!(output.lines().all(|line| merged.matches(line).count() == 1), "{output}\n{merged}");
    let times = output.lines().map(|line| line.split("\"time\":").nth(1).expect("a time"));
    assert!(times.map(|rest| &rest[..26]).is_sorted(), "{output}");
    let text = run_events(&cluster, "--level warn --since 1d");
    assert!(text.lines().all(|line| !line.contains(" info ")), "{text}");
}

#[test]
fn events_follow_continues_across_node_restart() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let leader = cluster.wait_for_leader();
    let mut tail = cluster.start_ctl("events --follow --json");
    tail.wait_for_output("\"event\"");
    cluster.node(leader).kill();
    tail.wait_for_output(&format!("the events of node {leader} are missing: "));
    cluster.start_node(leader);
    wait_until("the node's second start", || {
        let output = tail.output();
        count_events(&output, leader, "node_started", "\"boot\":2") == 1
    });
    cluster.wait_for_convergence();
    let output = tail.output();
    let mut lines: Vec<&str> = output.lines().collect();
    lines.sort_unstable();
    let line_count = lines.len();
    lines.dedup();
    assert_eq!(lines.len(), line_count, "{output}");
}

#[test]
fn unresponsive_node_does_not_delay_events_of_other_nodes() {
    let mut cluster = Cluster::start(&ClusterSpec::STABLE_LEADER);
    let leader = cluster.wait_for_leader();
    // The timeout is longer than any wait in this test.
    let tail = cluster.start_ctl("events --follow --json --timeout 1h");
    let count_role_changes = |output: &str, node| count_events(output, node, "role", "");
    let count_elections = |output: &str| output.matches("won the vote").count();
    wait_until("the leader's election", || {
        count_events(&tail.output(), leader, "leader_ready", "") > 0
    });
    let earlier_output = tail.output();
    cluster.node(leader).signal(Signal::STOP);
    wait_until("the next election", || {
        count_elections(&tail.output()) > count_elections(&earlier_output)
    });
    cluster.node(leader).signal(Signal::CONT);
    wait_until("the events of the node that was stopped", || {
        count_role_changes(&tail.output(), leader) > count_role_changes(&earlier_output, leader)
    });
}

#[test]
fn events_are_served_before_bootstrap_and_without_disk() {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    cluster.start_node_with(1, &["--set", "Cluster.StorageClass=InMemoryStorage"]);
    let output = wait_for("the node to report the missing nodes", || {
        let output = cluster.try_ctl("events --node 1 --json").stdout;
        (count_events(&output, 1, "waiting_to_form", "node 3") > 0).then_some(output)
    });
    assert_eq!(count_events(&output, 1, "node_started", "\"data\":null"), 1, "{output}");
    assert!(!cluster.data_directory(1).exists());
}

#[test]
fn exit_is_recorded_in_data_directory() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let directory = cluster.data_directory(1);
    cluster.node(1).shut_down();
    assert_eq!(
        count_events(&cluster.try_ctl("events --json data/1").stdout, 1, "stopped", "\"code\":0"),
        1
    );
    for name in ["events.jsonl", "events.old.jsonl"] {
        let _ = fs::remove_file(directory.join(name));
    }
    let output = run_events(&cluster, "data/1");
    assert!(output.contains("a version that didn't record them"), "{output}");
    cluster.start_node(1);
    cluster.wait_for_leader();
    assert_eq!(count_events(&run_events(&cluster, "--json"), 1, "node_started", ""), 1);
}

#[test]
fn many_pipelined_event_requests_use_bounded_memory() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    cluster.node(1).kill();
    let line = format!("{{\"text\":\"{}\"}}\n", "x".repeat(1000));
    let events_path = cluster.data_directory(1).join("events.jsonl");
    fs::write(events_path, line.repeat(500)).expect("failed to write the file");
    cluster.start_node(1);
    cluster.wait_for_leader();
    let mut query = BytesMut::new();
    AdminRequest::Events { from: 0 }.encode(&mut query);
    let body = RequestBody::Read { consistency: Consistency::Stale, query: query.freeze() };
    let mut stream = raw::connect_with_hello(&cluster, 1);
    raw::read_hello_reply(&mut stream).expect("the node should accept the client");
    stream.write_all(&raw::repeat_request(1000, &body)).expect("failed to send the request");
    let mut reader = FrameReader::after_handshake(TrafficKind::Replies);
    let (mut reply_count, mut received_bytes) = (0, 0);
    wait_for("all replies", || {
        received_bytes +=
            reader.fill(&mut stream, 1 << 20).expect("failed to read more replies").bytes;
        while reader.next_frame().expect("the frame should be valid").is_some() {
            reply_count += 1;
        }
        (reply_count == 1000).then_some(())
    });
    // A full page of events is 256 KiB, so 1,000 full pages would be 250 MiB.
    assert!((200_000..100 << 20).contains(&received_bytes), "{received_bytes}");
}
