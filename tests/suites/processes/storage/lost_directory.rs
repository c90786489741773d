//! Tests in which the files of a running node are deleted or replaced.

use std::fs;
use std::path::Path;

use raft_test_cluster::harness::{Cluster, ClusterSpec, copy_directory, data_files, wait_until};

/// Applies `modify` to the data directory of a running node. The node must exit with an error that
/// mentions `file`.
#[track_caller]
fn assert_exits_after(file: &str, modify: impl FnOnce(&Cluster, &Path)) {
    let mut cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    cluster.client().put_until_acked("greeting", "hello");
    // Restart the node so that it tracks its first segment at once, rather than within a second.
    cluster.node(1).shut_down();
    cluster.start_node(1);
    cluster.client().put_until_acked("greeting", "hello again");
    // If the node is just creating a file, it notices the loss as a disk error instead.
    wait_until("both spare segments", || data_files(&cluster, 1, "log", "tmp").len() == 2);
    let directory = cluster.data_directory(1);
    modify(&cluster, &directory);
    let reason = format!("{} was deleted, moved or replaced", directory.join(file).display());
    cluster.node(1).expect_exit(6, &[&reason]);
}

#[test]
fn node_exits_when_its_directory_is_deleted() {
    assert_exits_after("LOCK", |cluster, directory| {
        // Rename first, so that the node can't observe a partial deletion.
        let trash = cluster.directory().join("trash");
        fs::rename(directory, &trash).expect("failed to move the directory");
        fs::remove_dir_all(trash).expect("failed to remove the directory");
    });
}

#[test]
fn node_exits_when_its_directory_is_replaced_by_copy() {
    assert_exits_after("LOCK", |cluster, directory| {
        let backup = cluster.directory().join("backup");
        copy_directory(directory, &backup);
        fs::rename(directory, cluster.directory().join("old"))
            .expect("failed to move the directory");
        fs::rename(backup, directory).expect("failed to move the directory");
    });
}

#[test]
fn node_exits_when_its_log_is_deleted() {
    assert_exits_after("log", |cluster, _| {
        for segment in data_files(cluster, 1, "log", "seg") {
            fs::remove_file(segment).expect("failed to remove the file");
        }
    });
}
