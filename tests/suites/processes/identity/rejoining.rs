//! Tests of nodes that rejoin automatically after losing data, and of the advice that is printed
//! when an operator must step in.
//!
//! A wiped node rejoins as a new incarnation. A node exits with code 6 if its directory is
//! rejected, and with 75 if it needs a restart.

use raft_test_cluster::harness::ClusterSpec;

use super::*;
use crate::membership::auto_join::{
    AUTO_JOIN, bootstrap_cluster, kill_and_wipe, wait_for_pending_reason,
};
use crate::membership::members::{change_members, start_joining_node};
use crate::recovery::restore::save_backup;

fn cluster_with_keys(spec: &ClusterSpec) -> Cluster {
    let cluster = bootstrap_cluster(spec);
    write_keys(&cluster, "kept");
    cluster
}

#[track_caller]
fn assert_serves_all_writes(cluster: &Cluster, id: u16) {
    raft_test_cluster::harness::make_leader(cluster, id);
    assert_eq!(count_keys(cluster, "kept"), KEY_COUNT);
}

#[test]
fn late_mounted_volume_is_quarantined_unless_quarantine_is_full() {
    let mut cluster = cluster_with_keys(&AUTO_JOIN);
    let old_member = wait_for_identity(&cluster, 3);
    let volume = take_image(&mut cluster, 3);
    let existing_dirs = (1..=4).map(|i| format!("set-aside/entries-from-{i}"));
    existing_dirs.for_each(|dir| fs::create_dir_all(volume.join(dir)).unwrap());
    kill_and_wipe(&mut cluster, 3);
    cluster.start_node(3);
    wait_for_new_incarnation(&cluster, old_member);

    // A real mount is atomic, so pause the node during the two renames.
    cluster.node(3).freeze();
    fs::rename(cluster.data_directory(3), cluster.directory().join("beneath")).unwrap();
    fs::rename(volume, cluster.data_directory(3)).unwrap();
    cluster.node(3).signal(rustix::process::Signal::CONT);
    cluster.node(3).expect_exit(75, &["start the node again"]);
    cluster.start_node(3);
    cluster.node(3).expect_exit(6, &["has 4 quarantine directories", "until you have read it"]);

    fs::remove_dir_all(cluster.data_directory(3).join("set-aside")).unwrap();
    cluster.start_node(3);
    wait_for_new_incarnation(&cluster, old_member);
    assert_serves_all_writes(&cluster, 3);
    let dump = cluster.ctl(&format!("log dump {}", quarantine_dir(&cluster, 3).display()));
    assert!(dump.contains("kept-99"), "{dump}");
}

#[test]
fn wiped_node_with_restore_flag_joins_only_the_restored_cluster() {
    let mut cluster = cluster_with_keys(&AUTO_JOIN);
    let backup = save_backup(&cluster, "raft.snap");
    let restore_args = ["--restore", &backup];
    kill_and_wipe(&mut cluster, 3);
    cluster.start_node_with(3, &restore_args);
    cluster.node(3).expect_exit(6, &["start without --restore"]);

    [1, 2].into_iter().for_each(|id| kill_and_wipe(&mut cluster, id));
    cluster.ids().for_each(|id| cluster.start_node_with(id, &restore_args));
    write_keys(&cluster, "later");
    let old_member = wait_for_identity(&cluster, 3);
    kill_and_wipe(&mut cluster, 3);
    cluster.start_node_with(3, &restore_args);
    wait_for_new_incarnation(&cluster, old_member);
    assert_serves_all_writes(&cluster, 3);
    assert_eq!(count_keys(&cluster, "later"), KEY_COUNT);
}

#[test]
fn deleted_subdirectory_is_refetched_from_peers() {
    let mut cluster = cluster_with_keys(&ClusterSpec::DEFAULT);
    for dir in ["log", "snapshots", "log"] {
        cluster.node(3).kill();
        fs::remove_dir_all(cluster.data_directory(3).join(dir)).unwrap();
        cluster.start_node(3);
        assert_serves_all_writes(&cluster, 3);
        cluster.ctl("snapshot trigger");
    }
}

#[test]
fn blocked_replacement_reports_the_abandoned_joining_node() {
    let mut cluster = cluster_with_keys(&ClusterSpec { spare_count: 1, ..AUTO_JOIN });
    // This node never catches up, because it waits for another cluster.
    cluster.start_node_with(4, &["--join", "--set", &format!("Cluster.ClusterId={:032x}", 7)]);
    wait_for_identity(&cluster, 4);
    change_members(
        &cluster,
        &["add", &crate::membership::members::node_address(&cluster, 4), "--no-wait"],
    );
    cluster.node(4).kill();
    let old_member = wait_for_identity(&cluster, 3);
    kill_and_wipe(&mut cluster, 3);
    start_joining_node(&mut cluster, 3);

    let advice = "`raft-ctl members rm 4`";
    wait_for_pending_reason(&cluster, 3, advice);
    wait_for_health(&cluster, &[advice]);
    cluster.start_ctl("members replace 3 --yes").wait_for_output(advice);
    change_members(&cluster, &["rm", "4"]);
    wait_for_new_incarnation(&cluster, old_member);
    assert_serves_all_writes(&cluster, 3);
}

#[test]
fn health_advises_recover_when_two_of_three_nodes_are_wiped() {
    for spec in [AUTO_JOIN, ClusterSpec::DEFAULT] {
        let mut cluster = cluster_with_keys(&spec);
        cluster.wait_for_convergence();
        [2, 3].into_iter().for_each(|id| kill_and_wipe(&mut cluster, id));
        cluster.start_all();
        // Until the leader has met both nodes, it knows of only one loss.
        wait_until("the advice for two losses", || {
            !wait_for_health(&cluster, &["`raft-ctl recover`"]).contains("members replace")
        });
        recover_from(&mut cluster, &[1]);
        assert_eq!(count_keys(&cluster, "kept"), KEY_COUNT);
    }
}
