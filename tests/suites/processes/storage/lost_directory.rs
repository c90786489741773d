//! Tests in which the data directory of a running node is deleted or replaced.

use std::fs;
use std::path::Path;
use std::process::Command;

use raft_test_cluster::harness::{Cluster, ClusterSpec, copy_directory, run};
use rustix::process::Signal;

/// Applies `modify` to the data directory of a running node. The node must exit.
#[track_caller]
fn assert_exits_after(modify: impl FnOnce(&mut Cluster, &Path)) {
    let mut cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    cluster.client().put_until_acked("greeting", "hello");
    let directory = cluster.data_directory(1);
    modify(&mut cluster, &directory);
    let reason = format!("{} was deleted, moved or replaced", directory.display());
    cluster.node(1).expect_exit(6, &[&reason]);
}

#[test]
fn node_exits_when_its_directory_is_deleted() {
    assert_exits_after(|cluster, directory| {
        // Rename first, so that the node can't observe a partial deletion.
        let trash = cluster.directory().join("trash");
        fs::rename(directory, &trash).expect("failed to move the directory");
        fs::remove_dir_all(trash).expect("failed to remove the directory");
    });
}

#[test]
fn loss_is_reported_even_if_a_file_operation_fails_first() {
    assert_exits_after(|cluster, directory| {
        fs::rename(directory, cluster.directory().join("moved")).expect("failed to move it");
        cluster.try_ctl("snapshot trigger --timeout 1s");
    });
}

#[test]
fn node_exits_when_its_directory_is_replaced_by_copy() {
    assert_exits_after(|cluster, directory| {
        let backup = cluster.directory().join("backup");
        copy_directory(directory, &backup);
        fs::rename(directory, cluster.directory().join("old"))
            .expect("failed to move the directory");
        fs::rename(backup, directory).expect("failed to move the directory");
    });
}

#[test]
fn node_exits_when_its_directory_is_emptied() {
    assert_exits_after(|cluster, directory| {
        // Stop the node meanwhile, or it might repair the first files.
        cluster.node(1).freeze();
        run(Command::new("find").arg(directory).args(["-mindepth", "1", "-delete"])).expect_code(0);
        cluster.node(1).signal(Signal::CONT);
    });
}
