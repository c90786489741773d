//! What nodes record of what happens to them, and `raft-ctl events`.

use std::fs;
use std::io::Write;

use bytes::BytesMut;
use raft_test_cluster::harness::{Cluster, Shape, raw, wait_for, wait_until};
use raft_wire::{Consistency, FrameReader, NodeQuestion, RequestBody, Traffic};
use rustix::process::Signal;

/// What `raft-ctl events` prints with these further words.
#[track_caller]
fn events(cluster: &Cluster, words: &str) -> String {
    let ran = cluster.try_ctl(&format!("events {words}"));
    assert_eq!(ran.code, 0, "{ran:?}");
    ran.all()
}

/// How many of these lines are this event of this node, with this text in it.
fn count(lines: &str, node: u16, event: &str, text: &str) -> usize {
    let (node, event) = (format!("\"node\":{node},"), format!("\"event\":\"{event}\""));
    let lines = lines.lines().filter(|line| line.contains(&node) && line.contains(&event));
    lines.filter(|line| line.contains(text)).count()
}

#[test]
fn the_events_of_a_killed_leader_outlive_it_and_stand_among_those_of_the_others() {
    let mut cluster = Cluster::start(&Shape::STEADY);
    let killed = cluster.wait_for_leader();
    cluster.client().put_until_done("key", "value");
    let leads = "\"role\":\"leader\"";
    // A busy disk may hold up the events, and those that aren't in the file yet are lost.
    let file = cluster.data_directory(killed).join("events.jsonl");
    wait_for("the record of its election", || {
        fs::read_to_string(&file).ok().filter(|events| events.contains(leads))
    });
    cluster.node(killed).kill();
    let next = cluster.wait_for_leader();
    let missing = format!("the events of node {killed} are missing: ");
    assert!(events(&cluster, "--level info").contains(&missing));
    let found = events(&cluster, &format!("--json data/{killed}"));
    assert!(!found.contains(&missing), "{found}");
    let before = count(&found, killed, "role", leads);
    assert!(before > 0 && count(&found, next, "role", leads) > 0, "{found}");

    cluster.start_node(killed);
    cluster.wait_until_all_answer();
    let found = events(&cluster, "--json --level debug");
    assert_eq!(count(&found, killed, "role", leads), before, "{found}");
    assert_eq!(count(&found, killed, "node_started", "\"boot\":"), 2, "{found}");
    // The present node still has all that its directory has, and each event is shown once.
    let again = events(&cluster, &format!("--json --level debug data/{killed}"));
    assert!(found.lines().all(|line| again.matches(line).count() == 1), "{found}\n{again}");
    let times = found.lines().map(|line| line.split("\"time\":").nth(1).expect("a time"));
    assert!(times.map(|rest| &rest[..26]).is_sorted(), "{found}");
    let text = events(&cluster, "--level warn --since 1d");
    assert!(text.lines().all(|line| !line.contains(" info ")), "{text}");
}

#[test]
fn events_are_followed_through_the_restart_of_a_node() {
    let mut cluster = Cluster::start(&Shape::default());
    let leader = cluster.wait_for_leader();
    let mut follower = cluster.start_ctl("events --follow --json");
    follower.wait_for_output("\"event\"");
    cluster.node(leader).kill();
    follower.wait_for_output(&format!("the events of node {leader} are missing: "));
    cluster.start_node(leader);
    wait_until("its second start", || {
        let output = follower.output();
        count(&output, leader, "node_started", "\"boot\":2") == 1
    });
    cluster.wait_until_all_have_caught_up();
    let output = follower.output();
    let mut lines: Vec<&str> = output.lines().collect();
    lines.sort_unstable();
    let all = lines.len();
    lines.dedup();
    assert_eq!(lines.len(), all, "{output}");
}

#[test]
fn a_node_that_does_not_answer_delays_no_events_of_the_others() {
    let mut cluster = Cluster::start(&Shape::STEADY);
    let leader = cluster.wait_for_leader();
    // Longer than this test waits for anything.
    let follower = cluster.start_ctl("events --follow --json --timeout 1h");
    let roles = |output: &str, node| count(output, node, "role", "");
    let elections = |output: &str| output.matches("won the vote").count();
    wait_until("the leader's election", || {
        count(&follower.output(), leader, "leader_ready", "") > 0
    });
    let before = follower.output();
    cluster.node(leader).signal(Signal::STOP);
    wait_until("the next election", || elections(&follower.output()) > elections(&before));
    cluster.node(leader).signal(Signal::CONT);
    wait_until("the events of the node that was stopped", || {
        roles(&follower.output(), leader) > roles(&before, leader)
    });
}

#[test]
fn a_node_tells_its_events_before_it_has_a_cluster_and_without_a_disk() {
    let mut cluster = Cluster::new(&Shape::default());
    cluster.start_node_with(1, &["--set", "Cluster.StorageClass=InMemoryStorage"]);
    let found = wait_for("the node to say for whom it waits", || {
        let found = cluster.try_ctl("events --node 1 --json").out;
        (count(&found, 1, "waiting_to_form", "node 3") > 0).then_some(found)
    });
    assert_eq!(count(&found, 1, "node_started", "\"data\":null"), 1, "{found}");
    assert!(!cluster.data_directory(1).exists());
}

#[test]
fn how_a_node_has_ended_is_found_in_its_directory() {
    let mut cluster = Cluster::elected(&Shape::LONE);
    let directory = cluster.data_directory(1);
    cluster.node(1).shut_down();
    assert_eq!(count(&cluster.try_ctl("events --json data/1").out, 1, "stopped", "\"code\":0"), 1);
    for name in ["events.jsonl", "events.old.jsonl"] {
        let _ = fs::remove_file(directory.join(name));
    }
    let found = events(&cluster, "data/1");
    assert!(found.contains("a version that didn't record them"), "{found}");
    cluster.start_node(1);
    cluster.wait_for_leader();
    assert_eq!(count(&events(&cluster, "--json"), 1, "node_started", ""), 1);
}

#[test]
fn many_requests_for_events_at_once_take_little_memory() {
    let mut cluster = Cluster::elected(&Shape::LONE);
    cluster.node(1).kill();
    let line = format!("{{\"text\":\"{}\"}}\n", "x".repeat(1000));
    let file = cluster.data_directory(1).join("events.jsonl");
    fs::write(file, line.repeat(500)).expect("the directory is there");
    cluster.start_node(1);
    cluster.wait_for_leader();
    let mut query = BytesMut::new();
    NodeQuestion::Events { from: 0 }.encode(&mut query);
    let body = RequestBody::Read { consistency: Consistency::Stale, query: query.freeze() };
    let mut stream = raw::greet(&cluster, 1);
    raw::answer(&mut stream).expect("there is room for a client");
    stream.write_all(&raw::requests(1000, &body)).expect("the node reads");
    let mut reader = FrameReader::after_handshake(Traffic::Replies);
    let (mut answers, mut bytes) = (0, 0);
    wait_for("all answers", || {
        bytes += reader.fill(&mut stream, 1 << 20).expect("there are more").bytes;
        while reader.frame().expect("it is right").is_some() {
            answers += 1;
        }
        (answers == 1000).then_some(())
    });
    // A page has 256 KiB, so all of them would have had 250 MiB.
    assert!((200_000..100 << 20).contains(&bytes), "{bytes}");
}
