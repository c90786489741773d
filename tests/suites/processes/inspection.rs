//! The tools that inspect a running cluster, on a real one.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use raft_test_cluster::harness::{Cluster, Shape, number_after, wait_for, wait_until};
use raft_wire::NodeQuestion;

#[test]
fn a_log_is_followed_while_its_node_writes_it_and_after_it_was_killed() {
    let mut cluster = Cluster::start(&Shape::default());
    let leader = cluster.wait_for_leader();
    let mut follower =
        cluster.start_ctl(&format!("log tail --lines 1 --follow --json data/{leader}"));
    follower.wait_for_output("\"index\":");
    cluster.client().put_until_done("first", "1");
    follower.wait_for_output("\"key\":\"first\",\"value\":\"1\"");
    cluster.node(leader).kill();
    cluster.start_node(leader);
    cluster.wait_until_all_answer();
    cluster.client().put_until_done("second", "2");
    follower.wait_for_output("\"key\":\"second\",\"value\":\"2\"");
    let indexes: Vec<u64> = follower
        .output()
        .lines()
        .filter_map(|line| line.strip_prefix("{\"index\":")?.split(',').next()?.parse().ok())
        .collect();
    // The last entries of the killed leader may have been replaced.
    assert!(indexes.windows(2).all(|pair| pair[1] <= pair[0] + 1), "{indexes:?}");
}

#[test]
fn the_cluster_is_watched_through_the_loss_of_nodes_and_of_the_quorum() {
    let mut cluster = Cluster::start(&Shape::STEADY);
    let leader = cluster.wait_for_leader();
    let mut watch = cluster.start_ctl("status --watch=50ms");
    watch.wait_for_output("healthy");
    watch.wait_for_output(&format!("leader {leader} \""));
    cluster.node(leader).kill();
    watch.wait_for_output("voters 2/3 up");
    watch.wait_for_output("DOWN");
    let next = cluster.wait_for_leader();
    // The present leader has never heard from the node that is down.
    let status = cluster.try_ctl("status --json").out;
    let down = status.split("\"up\":false").nth(1).expect("one is down");
    let down = down.split("waits_for").next().expect("it has fields");
    assert!(down.contains("\"matched\":null,\"round_trip_seconds\":null"), "{status}");
    watch.wait_for_output(&format!("leader {next} \""));
    cluster.node(next).kill();
    watch.wait_for_output("voters 1/3 up");
    watch.wait_for_output("no leader");
    let last = cluster.ids().find(|id| ![leader, next].contains(id)).expect("one is left");
    cluster.node(last).kill();
    watch.wait_for_output("no node answers");
    cluster.start_all();
    cluster.wait_for_leader();
    let before = watch.output().len();
    wait_until("it to be well again", || watch.output()[before..].contains("voters 3/3 up"));
    assert!(watch.runs(), "{}", watch.output());
}

#[test]
fn what_a_node_logs_is_changed_while_it_runs() {
    let mut cluster = Cluster::elected(&Shape::LONE);
    let first = cluster.ctl("log-level --json");
    assert!(!first.contains("wire=debug"), "{first}");
    assert!(!cluster.node(1).output().contains(" client_gone "));
    let changed = cluster.ctl("log-level wire=debug --json");
    assert!(changed.contains(",wire=debug\""), "{changed}");
    cluster.client().put_until_done("key", "value");
    cluster.node(1).wait_for_output(" client_gone ");
    assert_eq!(cluster.ctl("log-level --json"), changed);
    assert_eq!(cluster.ctl("log-level --reset --json"), first);
}

#[test]
fn a_node_lists_its_busiest_clients() {
    let cluster = Cluster::elected(&Shape::LONE);
    // A new leader may refuse a write for a moment, which would count as a request.
    cluster.patient_client().put(b"key", b"").expect("the node serves");
    let mut busy = cluster.patient_client();
    for _ in 0..50 {
        busy.put(b"key", &[b'v'; 1000]).expect("the node serves");
    }
    let mut idle = cluster.patient_client();
    idle.ping().expect("the node answers");
    let mut asking = cluster.patient_client();
    // The client that asks isn't listed. Earlier ones are until the node has seen that they left.
    let text = wait_for("two clients to be listed", || {
        let answer = asking.ask_node(&NodeQuestion::Clients).expect("the node answers");
        let text = String::from_utf8(answer.to_vec()).expect("it is text");
        (text.matches("\n\n").count() == 2).then_some(text)
    });
    let groups: Vec<&str> = text.split("\n\n").collect();
    assert!(groups[0].contains("process_resident_memory_bytes="), "{text}");
    assert!(groups[0].contains("\nwrites=51"), "{text}");
    assert!((50..55).contains(&number_after(groups[1], "\nrequests=")), "{text}");
    assert!((50_000..60_000).contains(&number_after(groups[1], "\nbytes_in=")), "{text}");
    assert!(number_after(groups[1], "\nbytes_out=") > 1000, "{text}");
    assert!(number_after(groups[2], "\nrequests=") < 5, "{text}");
}

#[test]
fn a_shell_goes_on_at_the_next_leader() {
    let mut cluster = Cluster::start(&Shape::STEADY);
    let leader = cluster.wait_for_leader();
    let mut command = cluster.ctl_command("shell");
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut shell = command.spawn().expect("it starts");
    let mut input = shell.stdin.take().expect("it is piped");
    let mut output = BufReader::new(shell.stdout.take().expect("it is piped")).lines();
    let mut answer = |line: &str| {
        writeln!(input, "{line}").expect("the shell reads it");
        output.next().expect("the shell answers").expect("the answer is text")
    };
    assert!(answer("put key value").starts_with("version 1  "));
    cluster.node(leader).kill();
    assert_eq!(answer("get key"), "value");
    drop(input);
    assert!(shell.wait().expect("it ends").success());
}
