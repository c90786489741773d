//! Tests of `export` against real nodes.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use raft_test_cluster::harness::{Cluster, ClusterSpec, assert_contains};

#[test]
fn resumed_export_is_complete_and_does_not_claim_to_know_the_cause() {
    // More than the sockets can buffer.
    const KEY_COUNT: usize = 64;
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let (mut client, value) = (cluster.client(), "v".repeat(512 << 10));
    (0..KEY_COUNT).for_each(|number| client.put_until_acked(&format!("key-{number}"), &value));
    let mut command = cluster.ctl_command("export key-");
    let mut export = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(export.stdout.take().unwrap()).lines();
    lines.next().unwrap().unwrap();
    // To the client, this looks the same as being disconnected for not reading.
    cluster.node(1).kill();
    cluster.start_node(1);
    client.put_until_acked("other", "value");
    assert_eq!(lines.count(), KEY_COUNT - 1);
    let output = export.wait_with_output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && !stderr.contains("a node failed"), "{stderr}");
    assert_contains(&stderr, &["not at one moment", "read too slowly"]);
}
