//! Tests the archiver (`raft-ctl backup follow`; see mod.rs) together with the programs of the previous
//! release.

use raft_test_cluster::harness::{Cluster, ClusterSpec, PreviousRelease, Process, run, wait_until};

use super::merging::is_merged;
use super::rollbacks::{assert_both_timelines_restore, roll_back_node_3};
use super::{Archive, FORGETFUL_CLUSTER_WARNING, find_files};
use crate::compatibility::upgrade::interfaces::{
    LONG_TIMEOUT_ARGS, assert_none_removed, json_keys,
};

pub(super) fn start_old_archiver(checkout: &PreviousRelease, cluster: &Cluster) -> Process {
    let mut command = checkout.raft_ctl(cluster);
    command.args(["backup", "follow", "archive"]);
    cluster.launch(command, "the old archiver")
}

#[test]
#[ignore = "needs the git history"]
fn old_archive_is_continued_and_merged_with_old_nodes_and_archiver() {
    let checkout = PreviousRelease::built();
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    cluster.start_node_with_binary(1, &checkout.raft_binary());
    let archive = Archive::local().with_short_interval();
    let mut old_archiver = start_old_archiver(checkout, &cluster);
    (0..4).for_each(|key| archive.put_and_wait(&cluster, &format!("old-{key}")));
    old_archiver.kill();
    cluster.node(1).shut_down();
    cluster.start_node_with_binary(1, &checkout.raft_binary());

    let mut new_archiver = archive.start_archiver(&cluster, "--merge 3");
    new_archiver.wait_for_output(FORGETFUL_CLUSTER_WARNING);
    wait_until("a merged file", || {
        archive.put_and_wait(&cluster, "new");
        let files = find_files(&cluster.directory().join("archive"), ".log");
        files.iter().any(|path| is_merged(&path.to_string_lossy()))
    });
    let mut old_archiver = start_old_archiver(checkout, &cluster);
    old_archiver.wait_for_output("continuing after");
    (0..4).for_each(|key| archive.put_and_wait(&cluster, &format!("both-{key}")));
    new_archiver.kill();
    cluster.ctl("snapshot trigger");
    archive.put_and_wait(&cluster, "old-again");
    assert_eq!(archive.periods(&cluster).len(), 1, "{}", old_archiver.output());
    assert_eq!(archive.exported_keys(&cluster, "").len(), 10);
    archive.assert_all_periods_restore(&cluster);

    let report = run(checkout.raft_ctl(&cluster).args(["backup", "verify", "archive", "--json"]));
    report.expect_code(0);
    let mut old_ctl = checkout.raft_ctl(&cluster);
    let old_output =
        run(old_ctl.args(["backup", "base", "archive", "--json"]).args(LONG_TIMEOUT_ARGS))
            .expect_code(0);
    let new_output = archive.run(&cluster, "base --json").expect_code(0);
    assert_none_removed("backup base", &json_keys(&old_output), &json_keys(&new_output));
}

#[test]
#[ignore = "needs the git history"]
fn rollback_after_last_file_of_old_archiver_is_detected() {
    let checkout = PreviousRelease::built();
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    let mut old_archiver = start_old_archiver(checkout, &cluster);
    roll_back_node_3(&mut cluster, &archive, &mut old_archiver, 40);
    old_archiver.kill();
    let _new_archiver = archive.start_archiver(&cluster, "");
    assert_both_timelines_restore(&cluster, &archive, 40);
}
