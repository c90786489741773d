//! SIGHUP reloads the configuration.

use raft_test_cluster::harness::{Cluster, Shape, WriteOutcome};
use rustix::process::Signal;

#[test]
fn limits_change_while_a_node_runs_and_what_needs_a_restart_is_told() {
    let mut cluster = Cluster::start(&Shape::LONE);
    let mut client = cluster.client();
    let value = "v".repeat(2000);
    client.put_until_done("key", &value);
    cluster.configure("[Client]\nMaxValueSize = 1KiB");
    cluster.node(1).signal(Signal::HUP);
    cluster.node(1).wait_for_output("reloaded detail=\"the new limits for clients");
    assert!(!cluster.node(1).output().contains("other changes need a restart"));
    assert_eq!(client.put("key", &value), WriteOutcome::Refused);
    client.put_until_done("key", "short");

    cluster.reconfigure("ElectionTimeout = 500ms", "ElectionTimeout = 900ms");
    cluster.reconfigure("MaxValueSize = 1KiB", "MaxValueSize = 4KiB");
    cluster.node(1).signal(Signal::HUP);
    cluster.node(1).wait_for_output("other changes need a restart");
    client.put_until_done("key", &value);
}

#[test]
fn another_http_address_needs_a_restart() {
    let mut cluster = Cluster::elected(&Shape::LONE);
    // The file ends with the section of the node.
    let (host, _) = cluster.address(1);
    cluster.configure(&format!("Http = {host}:{}", cluster.another_port()));
    cluster.node(1).signal(Signal::HUP);
    cluster.node(1).wait_for_output("other changes need a restart");
}

#[test]
fn a_wrong_file_is_reported_and_the_old_one_stays_in_force() {
    let mut cluster = Cluster::start_with(&Shape::LONE, "[Client]\nMaxValueSize = 1KiB");
    let mut client = cluster.client();
    client.put_until_done("key", "short");

    let good = cluster.config();
    cluster.reconfigure("MaxValueSize = 1KiB", "MaxValueSize = 4KiB\nMaxConections = 1");
    cluster.node(1).signal(Signal::HUP);
    let stays = "the previous settings stay in force";
    cluster.node(1).wait_for_outputs(&["not_reloaded", "MaxConections", "MaxConnections", stays]);
    assert!(!cluster.node(1).output().contains("nothing was started"));

    cluster.write_config(&good.replace("Node1 = A", "Node7 = A"));
    cluster.node(1).signal(Signal::HUP);
    cluster.node(1).wait_for_output("raft.ini has no node 1 any more");

    let value = "v".repeat(2000);
    assert_eq!(client.put("key", &value), WriteOutcome::Refused, "the old limit holds");
    client.put_until_done("key", "short again");
}
