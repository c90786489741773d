//! Tests of the `raft-ctl` commands that inspect a running cluster.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use raft_test_cluster::harness::{Cluster, ClusterSpec, number_after, wait_for, wait_until};
use raft_wire::AdminRequest;

#[test]
fn log_tail_follows_across_node_restart() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let leader = cluster.wait_for_leader();
    let mut tail = cluster.start_ctl(&format!("log tail --lines 1 --follow --json data/{leader}"));
    tail.wait_for_output("\"index\":");
    cluster.client().put_until_acked("first", "1");
    tail.wait_for_output("\"key\":\"first\",\"value\":\"1\"");
    cluster.node(leader).kill();
    cluster.start_node(leader);
    cluster.wait_until_all_respond();
    cluster.client().put_until_acked("second", "2");
    tail.wait_for_output("\"key\":\"second\",\"value\":\"2\"");
    let indexes: Vec<u64> = tail
        .output()
        .lines()
        .filter_map(|line| line.strip_prefix("{\"index\":")?.split(',').next()?.parse().ok())
        .collect();
    // The last entries of the killed leader may have been replaced.
    assert!(indexes.windows(2).all(|pair| pair[1] <= pair[0] + 1), "{indexes:?}");
}

#[test]
fn status_watch_survives_loss_of_nodes_and_quorum() {
    let mut cluster = Cluster::start(&ClusterSpec::STABLE_LEADER);
    let leader = cluster.wait_for_leader();
    let mut watch = cluster.start_ctl("status --watch=50ms");
    watch.wait_for_output("healthy");
    watch.wait_for_output(&format!("leader {leader} \""));
    cluster.node(leader).kill();
    watch.wait_for_output("voters 2/3 up");
    watch.wait_for_output("DOWN");
    let new_leader = cluster.wait_for_leader();
    // The new leader has never received a message from the node that is down.
    let status = cluster.try_ctl("status --json").stdout;
    let down_node = status.split("\"up\":false").nth(1).expect("one node should be down");
    let down_node = down_node.split("waits_for").next().expect("split yields at least one item");
    assert!(down_node.contains("\"matched\":null,\"round_trip_seconds\":null"), "{status}");
    watch.wait_for_output(&format!("leader {new_leader} \""));
    cluster.node(new_leader).kill();
    watch.wait_for_output("voters 1/3 up");
    watch.wait_for_output("no leader");
    let last_node = cluster
        .ids()
        .find(|id| ![leader, new_leader].contains(id))
        .expect("one node should remain");
    cluster.node(last_node).kill();
    watch.wait_for_output("no node answers");
    cluster.start_all();
    cluster.wait_for_leader();
    let offset = watch.output().len();
    wait_until("all voters to be up again", || watch.output()[offset..].contains("voters 3/3 up"));
    assert!(watch.is_running(), "{}", watch.output());
}

#[test]
fn log_level_can_be_changed_at_runtime() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let initial_levels = cluster.ctl("log-level --json");
    assert!(!initial_levels.contains("wire=debug"), "{initial_levels}");
    assert!(!cluster.node(1).output().contains(" client_gone "));
    let changed_levels = cluster.ctl("log-level wire=debug --json");
    assert!(changed_levels.contains(",wire=debug\""), "{changed_levels}");
    cluster.client().put_until_acked("key", "value");
    cluster.node(1).wait_for_output(" client_gone ");
    assert_eq!(cluster.ctl("log-level --json"), changed_levels);
    assert_eq!(cluster.ctl("log-level --reset --json"), initial_levels);
}

#[test]
fn node_lists_its_busiest_clients() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    // A new leader may briefly reject writes, and each retry would count as a request.
    cluster.retrying_client().put(b"key", b"").expect("the write should succeed");
    let mut busy_client = cluster.retrying_client();
    for _ in 0..50 {
        busy_client.put(b"key", &[b'v'; 1000]).expect("the write should succeed");
    }
    let mut idle_client = cluster.retrying_client();
    idle_client.ping().expect("the node should respond");
    let mut admin = cluster.retrying_client();
    // The requesting client isn't listed. Earlier clients are, until the node sees them disconnect.
    let text = wait_for("two clients to be listed", || {
        let response =
            admin.admin_request(&AdminRequest::Clients).expect("the node should respond");
        let text = String::from_utf8(response.to_vec()).expect("valid UTF-8");
        (text.matches("\n\n").count() == 2).then_some(text)
    });
    // The first section describes the node. One section per client follows, busiest first.
    let sections: Vec<&str> = text.split("\n\n").collect();
    assert!(sections[0].contains("process_resident_memory_bytes="), "{text}");
    assert!(sections[0].contains("\nwrites=51"), "{text}");
    assert!((50..55).contains(&number_after(sections[1], "\nrequests=")), "{text}");
    assert!((50_000..60_000).contains(&number_after(sections[1], "\nbytes_in=")), "{text}");
    assert!(number_after(sections[1], "\nbytes_out=") > 1000, "{text}");
    assert!(number_after(sections[2], "\nrequests=") < 5, "{text}");
}

#[test]
fn ctl_shell_survives_failover() {
    let mut cluster = Cluster::start(&ClusterSpec::STABLE_LEADER);
    let leader = cluster.wait_for_leader();
    let mut command = cluster.ctl_command("shell");
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut shell = command.spawn().expect("failed to start the process");
    let mut input = shell.stdin.take().expect("the stream should be piped");
    let mut output =
        BufReader::new(shell.stdout.take().expect("the stream should be piped")).lines();
    let mut execute = |line: &str| {
        writeln!(input, "{line}").expect("failed to write to the shell");
        output.next().expect("the shell should print a line").expect("the output should be UTF-8")
    };
    assert!(execute("put key value").starts_with("version 1  "));
    cluster.node(leader).kill();
    assert_eq!(execute("get key"), "value");
    drop(input);
    assert!(shell.wait().expect("failed to wait for the process").success());
}
