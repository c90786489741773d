//! Tests that restore a new cluster from a backup, following docs/guide/how-to/restore.md.
//!
//! A node exits with 2 on a usage error, 6 if its directory is rejected, 65 on corrupt data, and 78
//! on a configuration error.

use std::fs::{self, OpenOptions};
use std::path::Path;

use raft_model::Index;
use raft_state::kv::FEATURE_LEVEL;
use raft_test_cluster::harness::{
    CONVERGING, Cluster, ClusterSpec, NO_LOG_RETENTION, flip_file_bit, number_after, raft_command,
    wait_for, wait_for_recovery,
};
use rustix::process::Signal;

use crate::load::Load;
use crate::membership::bootstrap::{bootstrap_and_lose_third, wait_for_feature_level};
use crate::storage::snapshots::compact_logs;

/// Starts a cluster, writes a few keys and saves a backup. Returns the cluster and the backup's
/// path.
fn cluster_with_backup() -> (Cluster, String) {
    let cluster = Cluster::start(&ClusterSpec::default());
    let mut client = cluster.client();
    for number in 0..50 {
        client.put_until_acked(&format!("key-{}", number % 40), &format!("value-{number}"));
    }
    cluster.wait_for_convergence();
    let backup = save_backup(&cluster, "raft.snap");
    (cluster, backup)
}

/// Saves a fresh snapshot as `name`, and returns its path.
pub(crate) fn save_backup(cluster: &Cluster, name: &str) -> String {
    cluster.ctl(&format!("snapshot save --trigger {name}"));
    cluster.directory().join(name).display().to_string()
}

/// Starts a new cluster whose nodes are all restored from `backup`.
fn start_from_backup(backup: &str) -> Cluster {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    for id in cluster.ids() {
        cluster.start_node_with(id, &["--restore", backup]);
    }
    cluster.wait_for_convergence();
    cluster
}

#[test]
fn restored_cluster_has_all_keys_and_rejects_old_nodes() {
    let (mut original, backup) = cluster_with_backup();
    let exported = original.ctl("export");
    assert_eq!(exported.lines().count(), 40);
    let old_status =
        wait_for("a snapshot", || original.status(1).filter(|status| status.snapshot.0 > 0));
    assert_eq!(original.stop_all(Signal::TERM), [0; 3]);

    original.ctl("snapshot verify raft.snap");
    let mut restored = start_from_backup(&backup);
    assert_eq!(restored.ctl("export"), exported);
    let new_status = restored.wait_for_status(1);
    assert_ne!(new_status.cluster, old_status.cluster);
    assert!(new_status.log_time >= old_status.applied_time, "{:?}", new_status.log_time);
    wait_for_recovery(&restored, CONVERGING);

    // New writes get higher indexes than everything in the backup.
    let mut client = restored.client();
    client.put_until_acked("key-1", "changed");
    let scanned = restored.ctl("scan --json");
    let mod_index = |key: &str| -> u64 {
        let line = scanned.lines().find(|line| line.contains(&format!("\"key\":\"{key}\"")));
        number_after(line.expect("the scan should include the key"), "\"mod_index\":")
    };
    assert!(
        mod_index("key-1") > old_status.snapshot.0 && mod_index("key-2") < old_status.snapshot.0,
        "{scanned}"
    );

    // Replace a node of the new cluster with one of the old cluster.
    restored.node(3).shut_down();
    let data_dir = original.data_directory(3).display().to_string();
    restored.start_node_with(3, &["--data", &data_dir]);
    restored.node(3).wait_for_output("refuses this one, wrong_cluster");
    client.put_until_acked("key-2", "changed");
    restored.node(3).kill();

    // A service manager runs the same command line at every start, also after the restore.
    restored.start_node_with(3, &["--restore", &backup]);
    restored.node(3).wait_for_output("has no effect any more");
    restored.wait_for_convergence();
    restored.stop_all(Signal::KILL);
    restored.start_all();
    assert_eq!(restored.client().get("key-1").as_deref(), Some("changed"));
    restored.wait_for_convergence();
}

#[test]
fn restored_cluster_can_be_backed_up_under_load_and_restored_again() {
    let (_original, backup) = cluster_with_backup();
    let restored = start_from_backup(&backup);
    let load = Load::start_and_warm_up(&restored);
    let second_backup = save_backup(&restored, "again.snap");
    load.stop_and_check(&restored);
    let restored_again = start_from_backup(&second_backup);
    assert_eq!(restored_again.client().get("key-3").as_deref(), Some("value-43"));
}

#[test]
fn invalid_backup_is_rejected_before_anything_is_restored() {
    let (original, backup) = cluster_with_backup();
    let length = fs::metadata(&backup).expect("the file should exist").len();
    let mut restored = Cluster::new(&ClusterSpec::default());
    for offset in [200, 4200, length - 60] {
        flip_file_bit(&backup, offset);
        restored.start_node_with(1, &["--restore", &backup]);
        restored
            .node(1)
            .expect_exit(65, &[&backup, "offset 0x", "nothing was restored", "snapshot verify"]);
        flip_file_bit(&backup, offset);
    }
    let truncated = restored.directory().join("cut.snap").display().to_string();
    fs::copy(&backup, &truncated).expect("failed to copy the backup");
    let handle = OpenOptions::new().write(true).open(&truncated).expect("failed to open the file");
    handle.set_len(length - 10).expect("failed to truncate the file");
    for (path, reason) in
        [("raft.ini", "it isn't a snapshot"), (&truncated, "the file is truncated")]
    {
        restored.start_node_with(1, &["--restore", path]);
        restored.node(1).expect_exit(65, &[path, reason, "nothing was restored"]);
        // There is no data directory yet, and so no place for events.
        assert!(!restored.node(1).output().contains("events_not_stored"));
    }
    let missing = format!("{backup}.gone");
    restored.start_node_with(1, &["--restore", &missing]);
    restored.node(1).expect_exit(78, &[&missing, "nothing was restored"]);
    restored.start_node_with(1, &["--restore", &backup, "--form"]);
    restored.node(1).expect_exit(2, &["cannot be used with"]);
    restored.start_node_with(
        1,
        &["--restore", &backup, "--set", "Cluster.StorageClass=InMemoryStorage"],
    );
    restored.node(1).expect_exit(78, &["keeps nothing"]);
    let id = original.wait_for_status(1).cluster.expect("the cluster should be bootstrapped");
    let same_id = format!("Cluster.ClusterId={id}");
    restored.start_node_with(1, &["--restore", &backup, "--set", &same_id]);
    restored.node(1).expect_exit(78, &["must have another id"]);
    // None of these attempts prevents a correct one.
    for id in restored.ids() {
        restored.start_node_with(id, &["--restore", &backup]);
    }
    assert_eq!(restored.client().get("key-3").as_deref(), Some("value-43"));
}

#[test]
fn nodes_with_different_or_no_backup_do_not_bootstrap() {
    let (original, backup) = cluster_with_backup();
    original.client().put_until_acked("key-1", "later");
    let later_backup = save_backup(&original, "later.snap");
    let mut restored = Cluster::new(&ClusterSpec::default());
    restored.start_node_with(1, &["--restore", &backup]);
    restored.start_node_with(2, &["--restore", &later_backup]);
    restored.start_node(3);
    for id in restored.ids() {
        restored.node(id).wait_for_output("wrong_snapshot");
        restored.node(id).wait_for_output("--restore and the same file");
    }
    for id in restored.ids() {
        assert_eq!(restored.wait_for_status(id).cluster, None);
    }
    for id in [2, 3] {
        restored.node(id).kill();
        restored.start_node_with(id, &["--restore", &backup]);
    }
    assert_eq!(restored.client().get("key-1").as_deref(), Some("value-41"));
}

#[test]
fn restore_into_existing_data_directory_is_rejected() {
    let (mut original, backup) = cluster_with_backup();
    original.node(2).kill();
    original.start_node_with(2, &["--restore", &backup]);
    original.node(2).expect_exit(6, &["wasn't restored from", "nothing was changed"]);
    original.start_node(2);
    original.wait_for_convergence();
}

#[test]
fn restoring_node_cannot_join_cluster_that_was_not_restored() {
    let (_original, backup) = cluster_with_backup();
    let mut restored = Cluster::new(&ClusterSpec::default());
    restored.start_node_with(1, &["--form"]);
    restored.start_node_with(2, &["--form"]);
    restored.client().put_until_acked("greeting", "hello");
    restored.start_node_with(3, &["--restore", &backup]);
    restored.node(3).wait_for_output("wasn't restored from a snapshot");
    restored.node(3).kill();
    restored.start_node(3);
    restored.wait_for_convergence();
}

#[test]
fn supervisor_restores_all_nodes_of_host() {
    let (original, backup) = cluster_with_backup();
    let exported = original.ctl("export");
    let restored = Cluster::new(&ClusterSpec::default());
    let mut supervisor = restored.supervise(raft_command(), &["--restore", &backup]);
    restored.wait_for_leader();
    assert_eq!(restored.ctl("export"), exported);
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
    let backup = concat!(env!("CARGO_MANIFEST_DIR"), "/data/versions/0.1/backup.snap");
    let mut cluster = Cluster::new(&ClusterSpec::default());
    bootstrap_and_lose_third(&mut cluster, &["--restore", backup]);
    wait_for_feature_level(&cluster, FEATURE_LEVEL);
}
