//! Tests of the wire trace that `--log trace` enables.

use raft_test_cluster::harness::{Cluster, ClusterSpec, make_leader, wait_until};
use raft_test_support::certificates::write_private_file;

use crate::gate::{Gate, redis_query};

/// Waits until node `id` has logged a line that contains all of `parts`.
#[track_caller]
fn wait_for_line(cluster: &mut Cluster, id: u16, parts: &[&str]) {
    wait_until(&format!("a line of node {id} with {parts:?}"), || {
        cluster.node(id).output().lines().any(|line| parts.iter().all(|part| line.contains(part)))
    });
}

#[test]
fn trace_logs_peer_and_client_messages_without_tokens_or_values() {
    let mut cluster = Cluster::new(&ClusterSpec::STABLE_LEADER);
    cluster.start_node_with(1, &["--log", "trace"]);
    cluster.start_node_with(2, &["--log", "wire=trace", "--log-format", "json"]);
    cluster.start_node_with(3, &["--log", "debug"]);
    cluster.wait_for_leader();
    make_leader(&cluster, 1);
    cluster.ctl("role set root --admin");
    cluster.ctl("user add ann --role root");
    let token = cluster.ctl("user token ann");
    write_private_file(&cluster.directory().join("token"), &token);
    cluster.ctl("put user:1 secret-value --token-file token");
    cluster.ctl("get user:1");
    cluster.try_ctl("incr user:1");
    let gate = Gate::start(&cluster);
    redis_query::<u64>(&mut gate.connect(), "HSET user:2 name secret-value").unwrap();
    cluster.node(1).shut_down();

    for parts in [
        &["sent peer=2 kind=hello caller=peer sender=1"][..],
        &["received peer=2 kind=hello_answer", "verdict=accepted"],
        &["sent peer=2 kind=heartbeat "],
        &["received peer=3 kind=heartbeat_reply "],
        &["sent peer=3 kind=append ", "entries=1"],
        &["received address=", "kind=hello caller=client", "authentication=1"],
        &["received address=", "operation=write command=put key=user:1"],
        &["command=redis calls=1 call=hset key=user:2 number="],
        &["sent address=", "kind=reply", "outcome=done", "code=not_a_number"],
        &["sent peer=2 kind=goodbye"],
    ] {
        wait_for_line(&mut cluster, 1, parts);
    }
    wait_for_line(&mut cluster, 2, &[r#""event":"received","peer":1,"kind":"append""#]);
    for id in [1, 2] {
        let output = cluster.node(id).output();
        assert!(!output.contains("secret-value") && !output.contains(token.trim()), "{output}");
        assert!(!output.contains("poller"), "mio's trace records should be filtered out: {output}");
    }

    assert!(!cluster.node(3).output().contains(" trace "));
    cluster.ctl("-n 3 log-level wire=trace");
    wait_for_line(&mut cluster, 3, &[" trace ", "kind=heartbeat"]);
}

#[test]
fn trace_can_omit_heartbeats() {
    let mut cluster = Cluster::new(&ClusterSpec::DEFAULT);
    cluster.start_node_with(1, &["--log", "wire=trace,heartbeat=off"]);
    cluster.start_node_with(2, &["--log", "heartbeat=trace"]);
    cluster.start_node(3);
    make_leader(&cluster, 1);
    wait_for_line(&mut cluster, 2, &["received peer=1 kind=heartbeat "]);
    wait_for_line(&mut cluster, 2, &["received peer=3 kind=follows "]);
    cluster.ctl("put marker value");
    wait_for_line(&mut cluster, 1, &["key=marker"]);
    assert!(!cluster.node(1).output().contains("kind=heartbeat"));
    assert!(!cluster.node(2).output().contains("kind=append"));
}
