//! Tests that restore a new cluster from a backup, following docs/backup.md.

use std::fs::{self, OpenOptions};
use std::path::Path;

use raft_model::Index;
use raft_state::kv::FEATURE_LEVEL;
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, NO_LOG_RETENTION, assert_healthy, flip_file_bit, number_after,
    raft_command, wait_for,
};
use rustix::process::Signal;

use crate::bootstrap::{bootstrap_and_lose_third, wait_for_feature_level};
use crate::load::Load;
use crate::snapshots::compact_logs;

/// Starts a cluster, writes a few keys and saves a backup. Returns the cluster and the backup's
/// path.
fn cluster_with_backup() -> (Cluster, String) {
    let cluster = Cluster::start(&ClusterSpec::default());
    let mut client = cluster.client();
    for number in 0..50 {
        client.put_until_acked(&format!("key-{}", number % 40), &format!("value-{number}"));
    }
    cluster.wait_for_convergence();
    let file = save_backup(&cluster, "raft.snap");
    (cluster, file)
}

pub(crate) fn save_backup(cluster: &Cluster, name: &str) -> String {
    cluster.ctl(&format!("snapshot save --trigger {name}"));
    cluster.directory().join(name).display().to_string()
}

/// Starts a new cluster whose nodes are all restored from `file`.
fn start_from_backup(file: &str) -> Cluster {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    for id in cluster.ids() {
        cluster.start_node_with(id, &["--restore", file]);
    }
    cluster.wait_for_convergence();
    cluster
}

#[test]
fn restored_cluster_has_all_keys_and_rejects_old_nodes() {
    let (mut old, file) = cluster_with_backup();
    let exported = old.ctl("export");
    assert_eq!(exported.lines().count(), 40);
    let before = wait_for("a snapshot", || old.status(1).filter(|status| status.snapshot.0 > 0));
    assert_eq!(old.stop_all(Signal::TERM), [0; 3]);

    old.ctl("snapshot verify raft.snap");
    let mut new = start_from_backup(&file);
    assert_eq!(new.ctl("export"), exported);
    let after = new.wait_for_status(1);
    assert_ne!(after.cluster, before.cluster);
    assert!(after.log_time >= before.applied_time, "{:?}", after.log_time);
    assert_healthy(&new);

    // New writes get higher indexes than everything in the backup.
    let mut client = new.client();
    client.put_until_acked("key-1", "changed");
    let scanned = new.ctl("scan --json");
    let mod_index = |key: &str| -> u64 {
        let line = scanned.lines().find(|line| line.contains(&format!("\"key\":\"{key}\"")));
        number_after(line.expect("the scan should include the key"), "\"mod_index\":")
    };
    assert!(
        mod_index("key-1") > before.snapshot.0 && mod_index("key-2") < before.snapshot.0,
        "{scanned}"
    );

    // Replace a node of the new cluster with one of the old cluster.
    new.node(3).shut_down();
    let data_dir = old.data_directory(3).display().to_string();
    new.start_node_with(3, &["--data", &data_dir]);
    new.node(3).wait_for_output("refuses this one, wrong_cluster");
    client.put_until_acked("key-2", "changed");
    new.node(3).kill();

    // A service manager runs the same command line at every start, also after the restore.
    new.start_node_with(3, &["--restore", &file]);
    new.node(3).wait_for_output("has no effect any more");
    new.wait_for_convergence();
    new.stop_all(Signal::KILL);
    new.start_all();
    assert_eq!(new.client().get("key-1").as_deref(), Some("changed"));
    new.wait_for_convergence();
}

#[test]
fn restored_cluster_can_be_backed_up_under_load_and_restored_again() {
    let (_old, file) = cluster_with_backup();
    let new = start_from_backup(&file);
    let load = Load::start_and_warm_up(&new);
    let second_backup = save_backup(&new, "again.snap");
    load.stop_and_check(&new);
    let third = start_from_backup(&second_backup);
    assert_eq!(third.client().get("key-3").as_deref(), Some("value-43"));
}

#[test]
fn invalid_backup_is_rejected_before_anything_is_restored() {
    let (old, file) = cluster_with_backup();
    let length = fs::metadata(&file).expect("the file should exist").len();
    let mut new = Cluster::new(&ClusterSpec::default());
    for offset in [200, 4200, length - 60] {
        flip_file_bit(&file, offset);
        new.start_node_with(1, &["--restore", &file]);
        new.node(1)
            .expect_exit(65, &[&file, "offset 0x", "nothing was restored", "snapshot verify"]);
        flip_file_bit(&file, offset);
    }
    let truncated = new.directory().join("cut.snap").display().to_string();
    fs::copy(&file, &truncated).expect("failed to copy the backup");
    let handle = OpenOptions::new().write(true).open(&truncated).expect("failed to open the file");
    handle.set_len(length - 10).expect("failed to truncate the file");
    for (path, reason) in
        [("raft.ini", "it isn't a snapshot"), (&truncated, "the file is truncated")]
    {
        new.start_node_with(1, &["--restore", path]);
        new.node(1).expect_exit(65, &[path, reason, "nothing was restored"]);
        // There is no data directory yet, and so no place for events.
        assert!(!new.node(1).output().contains("events_not_stored"));
    }
    let missing = format!("{file}.gone");
    new.start_node_with(1, &["--restore", &missing]);
    new.node(1).expect_exit(78, &[&missing, "nothing was restored"]);
    new.start_node_with(1, &["--restore", &file, "--form"]);
    new.node(1).expect_exit(2, &["cannot be used with"]);
    new.start_node_with(1, &["--restore", &file, "--set", "Cluster.StorageClass=InMemoryStorage"]);
    new.node(1).expect_exit(78, &["keeps nothing"]);
    let id = old.wait_for_status(1).cluster.expect("the cluster should be bootstrapped");
    let same_id = format!("Cluster.ClusterId={id}");
    new.start_node_with(1, &["--restore", &file, "--set", &same_id]);
    new.node(1).expect_exit(78, &["must have another id"]);
    // None of these attempts prevents a correct one.
    for id in new.ids() {
        new.start_node_with(id, &["--restore", &file]);
    }
    assert_eq!(new.client().get("key-3").as_deref(), Some("value-43"));
}

#[test]
fn nodes_with_different_or_no_backup_do_not_bootstrap() {
    let (old, file) = cluster_with_backup();
    old.client().put_until_acked("key-1", "later");
    let later_backup = save_backup(&old, "later.snap");
    let mut new = Cluster::new(&ClusterSpec::default());
    new.start_node_with(1, &["--restore", &file]);
    new.start_node_with(2, &["--restore", &later_backup]);
    new.start_node(3);
    for id in new.ids() {
        new.node(id).wait_for_output("wrong_snapshot");
        new.node(id).wait_for_output("--restore and the same file");
    }
    for id in new.ids() {
        assert_eq!(new.wait_for_status(id).cluster, None);
    }
    for id in [2, 3] {
        new.node(id).kill();
        new.start_node_with(id, &["--restore", &file]);
    }
    assert_eq!(new.client().get("key-1").as_deref(), Some("value-41"));
}

#[test]
fn restore_into_existing_data_directory_is_rejected() {
    let (mut old, file) = cluster_with_backup();
    old.node(2).kill();
    old.start_node_with(2, &["--restore", &file]);
    old.node(2).expect_exit(6, &["wasn't restored from", "nothing was changed"]);
    old.start_node(2);
    old.wait_for_convergence();
}

#[test]
fn restoring_node_cannot_join_cluster_that_was_not_restored() {
    let (_old, file) = cluster_with_backup();
    let mut new = Cluster::new(&ClusterSpec::default());
    new.start_node_with(1, &["--form"]);
    new.start_node_with(2, &["--form"]);
    new.client().put_until_acked("greeting", "hello");
    new.start_node_with(3, &["--restore", &file]);
    new.node(3).wait_for_output("wasn't restored from a snapshot");
    new.node(3).kill();
    new.start_node(3);
    new.wait_for_convergence();
}

#[test]
fn supervisor_restores_all_nodes_of_host() {
    let (old, file) = cluster_with_backup();
    let exported = old.ctl("export");
    let new = Cluster::new(&ClusterSpec::default());
    let mut supervisor = new.supervise(raft_command(), &["--restore", &file]);
    new.wait_for_leader();
    assert_eq!(new.ctl("export"), exported);
    supervisor.signal(Signal::INT);
    assert_eq!(supervisor.wait(), 0);
}

#[test]
fn late_initial_member_gets_snapshot_after_compaction() {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    cluster.append_config(NO_LOG_RETENTION);
    cluster.start_node_with(1, &["--form"]);
    cluster.start_node_with(2, &["--form"]);
    let mut client = cluster.client();
    for round in 0..2 {
        for number in 0..300 {
            client.put_until_acked(&format!("key-{number}"), &"v".repeat(60_000 + round));
        }
        cluster.ctl("snapshot trigger");
    }
    compact_logs(&cluster, &[1, 2], Index(1));
    cluster.start_node(3);
    cluster.node(3).wait_for_output("snapshot_installed");
    cluster.wait_for_convergence();
    let receipt = Path::new("snapshots").join("receipt");
    assert!(!cluster.data_directory(3).join(receipt).exists());
}

#[test]
fn old_backup_reaches_current_feature_level_despite_lost_initial_member() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/data/versions/0.1/backup.snap");
    let mut cluster = Cluster::new(&ClusterSpec::default());
    bootstrap_and_lose_third(&mut cluster, &["--restore", file]);
    wait_for_feature_level(&cluster, FEATURE_LEVEL);
}
