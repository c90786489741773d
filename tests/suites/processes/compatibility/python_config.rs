//! Tests the unmodified raft.ini of the Python project from which this project is derived.

use std::fs;

use raft_test_cluster::harness::{Cluster, ClusterSpec, node_label, raft_command};

#[test]
fn python_projects_config_starts_cluster_unmodified() {
    // Only the addresses are overridden, so that they don't conflict with other tests.
    let cluster = Cluster::new(&ClusterSpec { node_count: 5, ..ClusterSpec::default() });
    let original = include_str!("../../../../src/ops/config/tests/original.ini");
    fs::write(cluster.directory().join("original.ini"), original)
        .expect("failed to write the file");
    let mut command = raft_command();
    command.args(["-c", "original.ini", "--all"]);
    for id in cluster.ids() {
        let ((host, port), label) = (cluster.address(id), node_label(id));
        command.args(["--set", &format!("Node.{label}.Host={host}")]);
        command.args(["--set", &format!("Node.{label}.Port={port}")]);
    }
    let mut supervisor = cluster.launch(command, "all nodes");
    supervisor.wait_for_output("debug");
    // The file's election timeout is 12 to 24 seconds.
    let mut client = cluster.client();
    client.put_until_acked("greeting", "hello");
    assert_eq!(client.get("greeting").as_deref(), Some("hello"));
}
