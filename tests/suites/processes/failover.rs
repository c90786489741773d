//! A leader whose process ends is replaced without an election timeout. Here that timeout is far
//! longer than a test waits.

use raft_test_cluster::harness::{Cluster, Shape, wait_until};

const PATIENT: Shape = Shape { election_timeout: "1h", ..Shape::USUAL };

fn start(mut cluster: Cluster) -> Cluster {
    for id in cluster.ids() {
        cluster.start_node_with(id, &["--log", "debug"]);
    }
    cluster
}

/// Kills the leader once the others follow it and know its port, and waits for the next one.
fn kill_leader(cluster: &mut Cluster) {
    let leader = cluster.wait_for_leader();
    let (follows, called) = (format!(" leader leader={leader}"), format!(" peer={leader} "));
    for id in cluster.ids().filter(|id| *id != leader) {
        wait_until("a follower to have called its leader", || {
            let output = cluster.node(id).output();
            let is_call = |line: &str| line.contains(&called) && line.contains("direction=called");
            !cluster.runs(id) || output.contains(&follows) && output.lines().any(is_call)
        });
    }
    cluster.node(leader).kill();
    let new = cluster.wait_for_successor(leader).node.id.number();
    wait_until("the reason in the log", || cluster.node(new).output().contains("port is closed"));
}

#[test]
fn five_nodes_replace_two_killed_leaders_at_once() {
    let mut cluster = start(Cluster::new(&Shape { nodes: 5, ..PATIENT }));
    cluster.client().put_until_done("key", "value");
    kill_leader(&mut cluster);
    kill_leader(&mut cluster);
    assert_eq!(cluster.client().get("key").as_deref(), Some("value"));
}

#[test]
fn nodes_with_tls_replace_a_killed_leader_at_once() {
    kill_leader(&mut start(Cluster::secured(&PATIENT, "prefer")));
}
