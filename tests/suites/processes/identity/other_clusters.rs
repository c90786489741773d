//! Tests with a second cluster of the same name: a staging cluster, or one that was bootstrapped by
//! accident while the data volumes weren't mounted.

use raft_test_cluster::harness::{ClusterSpec, assert_contains, make_leader};

use super::*;
use crate::membership::auto_join::{
    AUTO_JOIN, bootstrap_cluster, kill_and_wipe, wait_for_pending_reason,
};
use crate::membership::members::member_infos;
use crate::recovery::restore::save_backup;

const DEFAULT_NAME_SPEC: ClusterSpec = ClusterSpec { name: "raft", ..AUTO_JOIN };
const CLUSTER_ID_SETTINGS: &str = "AutoJoin = True\nClusterId = 00112233445566778899aabbccddeeff";

/// Points staging's node 3 at production's leader while production's node 3 is down, and asserts
/// that it is rejected with `reason`. `map_host` returns the name under which staging reaches the
/// leader's host.
fn assert_staging_node_is_rejected(
    spec: &ClusterSpec,
    map_host: fn(String) -> String,
    reason: &str,
) {
    let mut production = bootstrap_cluster(spec);
    make_leader(&production, 1);
    write_keys(&production, "real");
    let members = member_infos(&production);
    production.node(3).kill();
    let mut staging = Cluster::new(&DEFAULT_NAME_SPEC);
    let (host, port) = production.address(1);
    let host_flag = format!("--set=Node.A.Host={}", map_host(host.to_string()));
    staging.start_node_with(3, &[&host_flag, &format!("--set=Node.A.Port={port}")]);
    wait_for_pending_reason(&staging, 3, reason);
    assert_eq!(member_infos(&production), members);
    assert!(!production.try_ctl("health").stdout.contains("data_lost"));

    // Production's own node 3 can join, even at a new address.
    fs::remove_dir_all(production.data_directory(3)).expect("failed to remove the data directory");
    let port = production.allocate_port().to_string();
    production.start_node_with(3, &["--port", &port]);
    production.node(3).wait_for_output("has joined");
    assert_eq!(count_keys(&production, "real"), KEY_COUNT);
}

#[test]
fn foreign_node_is_detected_by_its_addresses() {
    // A different spelling of the same address stands in for a stale DNS name.
    let alias = |host| format!("::ffff:{host}");
    assert_staging_node_is_rejected(&DEFAULT_NAME_SPEC, alias, "none of this cluster's addresses");
}

#[test]
fn foreign_node_is_detected_by_missing_cluster_id() {
    let spec = ClusterSpec { extra_settings: CLUSTER_ID_SETTINGS, ..DEFAULT_NAME_SPEC };
    assert_staging_node_is_rejected(&spec, |host| host, "lacks this cluster's ClusterId");
}

/// Restarts every node on a different, initially empty directory, as if its volume weren't mounted.
fn restart_without_volumes(cluster: &mut Cluster, flags: &[&str]) {
    cluster.ids().for_each(|id| cluster.node(id).kill());
    for id in cluster.ids() {
        cluster.start_node_with(id, &[&["--data", &format!("beneath-{id}")], flags].concat());
    }
}

fn restart_with_volume(cluster: &mut Cluster, id: u16) {
    cluster.node(id).kill();
    cluster.start_node(id);
}

fn assert_clusters_do_not_merge(spec: &ClusterSpec) {
    let mut cluster = bootstrap_cluster(spec);
    write_keys(&cluster, "real");
    cluster.wait_for_convergence();
    // After a clean stop, the node knows all its keys without a leader.
    cluster.node(1).shut_down();
    cluster.start_node(1);
    restart_without_volumes(&mut cluster, &[]);
    cluster.ctl("bootstrap");
    cluster.client().put_until_acked("stray", "value");
    make_leader(&cluster, 2);
    restart_with_volume(&mut cluster, 1);
    let health = wait_for_health(
        &cluster,
        &["of node 1, ", " old, with 100 keys", "of node 2 and node 3, "],
    );
    // The output has each cluster's age and key count.
    assert_contains(&health, &["other_cluster", " old, with 1 key", "mount the"]);
    assert!(!health.contains("data_lost") && !health.contains("empty"), "{health}");
    assert_contains(&cluster.try_ctl("members replace 1 --yes").stderr, &["another cluster"]);
    cluster.node(2).wait_for_output("other_cluster");
    assert_eq!(cluster.wait_for_status(1).leader, None);

    restart_with_volume(&mut cluster, 2);
    restart_with_volume(&mut cluster, 3);
    make_leader(&cluster, 1);
    assert_eq!([count_keys(&cluster, "real"), count_keys(&cluster, "stray")], [KEY_COUNT, 0]);
}

#[test]
fn health_shows_both_clusters_after_restart_without_volumes() {
    assert_clusters_do_not_merge(&AUTO_JOIN);
}

#[test]
fn separately_bootstrapped_clusters_with_same_id_do_not_merge() {
    assert_clusters_do_not_merge(&ClusterSpec {
        extra_settings: CLUSTER_ID_SETTINGS,
        ..ClusterSpec::DEFAULT
    });
}

#[test]
fn corrupt_node_is_not_repaired_from_another_cluster() {
    let mut cluster = bootstrap_cluster(&ClusterSpec {
        extra_settings: CLUSTER_ID_SETTINGS,
        ..ClusterSpec::DEFAULT
    });
    restart_without_volumes(&mut cluster, &[]);
    cluster.ctl("bootstrap");
    make_leader(&cluster, 2);
    fs::remove_dir_all(cluster.data_directory(1).join("log")).unwrap();
    restart_with_volume(&mut cluster, 1);
    cluster.node(1).wait_for_output("it isn't in the same cluster");
}

#[test]
fn nodes_with_bootstrap_disabled_can_still_join_and_restore() {
    let mut cluster = bootstrap_cluster(&AUTO_JOIN);
    write_keys(&cluster, "real");
    let backup = save_backup(&cluster, "raft.snap");
    cluster.replace_in_config("AutoJoin", "FormCluster = False\nAutoJoin");
    kill_and_wipe(&mut cluster, 3);
    cluster.start_node(3);
    wait_for_role(&cluster, 3, MemberRole::Voter);

    restart_without_volumes(&mut cluster, &[]);
    cluster.ids().for_each(|id| wait_for_pending_reason(&cluster, id, "FormCluster is off"));
    wait_for_health(&cluster, &["not_formed", "mount the volumes", "--restore"]);
    restart_without_volumes(&mut cluster, &["--restore", &backup]);
    assert_eq!(count_keys(&cluster, "real"), KEY_COUNT);
}
