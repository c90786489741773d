//! Tests that SIGHUP reloads the configuration.

use raft_test_cluster::harness::{Cluster, ClusterSpec, WriteOutcome};
use rustix::process::Signal;

#[test]
fn reload_applies_limits_and_reports_changes_that_need_restart() {
    let mut cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    let mut client = cluster.client();
    let large_value = "v".repeat(2000);
    client.put_until_acked("key", &large_value);
    cluster.append_config("[Client]\nMaxValueSize = 1KiB");
    cluster.node(1).signal(Signal::HUP);
    cluster.node(1).wait_for_event("reloaded", "the new limits for clients");
    assert!(!cluster.node(1).output().contains("other changes need a restart"));
    assert_eq!(client.put("key", &large_value), WriteOutcome::Rejected);
    client.put_until_acked("key", "short");

    cluster.replace_in_config("ElectionTimeout = 500ms", "ElectionTimeout = 900ms");
    cluster.replace_in_config("MaxValueSize = 1KiB", "MaxValueSize = 4KiB");
    cluster.node(1).signal(Signal::HUP);
    cluster.node(1).wait_for_output("other changes need a restart");
    client.put_until_acked("key", &large_value);
}

#[test]
fn changing_http_address_needs_restart() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    // The file ends with the section of the node.
    let (host, _) = cluster.address(1);
    cluster.append_config(&format!("Http = {host}:{}", cluster.allocate_port()));
    cluster.node(1).signal(Signal::HUP);
    cluster.node(1).wait_for_output("other changes need a restart");
}

#[test]
fn invalid_config_is_reported_and_old_settings_are_kept() {
    let mut cluster =
        Cluster::start_with(&ClusterSpec::SINGLE_NODE, "[Client]\nMaxValueSize = 1KiB");
    let mut client = cluster.client();
    client.put_until_acked("key", "short");

    let valid_config = cluster.config();
    cluster.replace_in_config("MaxValueSize = 1KiB", "MaxValueSize = 4KiB\nMaxConections = 1");
    cluster.node(1).signal(Signal::HUP);
    let fallback_message = "the previous settings stay in force";
    cluster.node(1).wait_for_outputs(&[
        "not_reloaded",
        "MaxConections",
        "MaxConnections",
        fallback_message,
    ]);
    assert!(!cluster.node(1).output().contains("nothing was started"));

    cluster.write_config(&valid_config.replace("Node1 = A", "Node7 = A"));
    cluster.node(1).signal(Signal::HUP);
    cluster.node(1).wait_for_output("raft.ini has no node 1 any more");

    let large_value = "v".repeat(2000);
    assert_eq!(
        client.put("key", &large_value),
        WriteOutcome::Rejected,
        "the old limit should still apply"
    );
    client.put_until_acked("key", "short again");
}
