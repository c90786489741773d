//! Tests that a leader whose process exits is replaced without waiting for the election timeout,
//! because its followers find its port closed. The timeout here is far longer than any wait in a
//! test.

use raft_test_cluster::harness::{Cluster, ClusterSpec, wait_until};

const LONG_ELECTION_TIMEOUT: ClusterSpec =
    ClusterSpec { election_timeout: "1h", ..ClusterSpec::DEFAULT };

fn start_with_debug_log(mut cluster: Cluster) -> Cluster {
    for id in cluster.ids() {
        cluster.start_node_with(id, &["--log", "debug"]);
    }
    cluster
}

/// Kills the leader once the other nodes follow it and have dialed it, and waits for its successor.
fn kill_leader(cluster: &mut Cluster) {
    let leader = cluster.wait_for_leader();
    let (leader_event, peer_field) =
        (format!(" following node {leader},"), format!(" peer={leader} "));
    for id in cluster.ids().filter(|id| *id != leader) {
        wait_until("a follower to dial its leader", || {
            let output = cluster.node(id).output();
            let is_dial =
                |line: &str| line.contains(&peer_field) && line.contains("direction=called");
            !cluster.is_running(id) || output.contains(&leader_event) && output.lines().any(is_dial)
        });
    }
    cluster.node(leader).kill();
    let new_leader = cluster.wait_for_successor(leader).node.id.number();
    wait_until("the reason in the log", || {
        cluster.node(new_leader).output().contains("port is closed")
    });
}

#[test]
fn five_nodes_fail_over_immediately_twice() {
    let mut cluster =
        start_with_debug_log(Cluster::new(&ClusterSpec { node_count: 5, ..LONG_ELECTION_TIMEOUT }));
    cluster.client().put_until_acked("key", "value");
    kill_leader(&mut cluster);
    kill_leader(&mut cluster);
    assert_eq!(cluster.client().get("key").as_deref(), Some("value"));
}

#[test]
fn nodes_with_tls_fail_over_immediately() {
    kill_leader(&mut start_with_debug_log(Cluster::with_tls(&LONG_ELECTION_TIMEOUT, "prefer")));
}
