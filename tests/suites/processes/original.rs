//! The unchanged raft.ini of the Python project that this one grew from.

use std::fs;

use raft_test_cluster::harness::{Cluster, Shape, label, raft};

#[test]
fn the_original_file_starts_a_cluster_unchanged() {
    // Flags set only the addresses, so that other tests don't use the same ones.
    let cluster = Cluster::new(&Shape { nodes: 5, ..Shape::default() });
    let original = include_str!("../../../src/ops/config/tests/original.ini");
    fs::write(cluster.directory().join("original.ini"), original).expect("a file can be written");
    let mut command = raft();
    command.args(["-c", "original.ini", "--all"]);
    for id in cluster.ids() {
        let ((host, port), label) = (cluster.address(id), label(id));
        command.args(["--set", &format!("Node.{label}.Host={host}")]);
        command.args(["--set", &format!("Node.{label}.Port={port}")]);
    }
    let mut nodes = cluster.launch(command, "all nodes");
    nodes.wait_for_output("debug");
    // Its election timeout is 12 to 24 seconds.
    let mut client = cluster.client();
    client.put_until_done("greeting", "hello");
    assert_eq!(client.get("greeting").as_deref(), Some("hello"));
}
