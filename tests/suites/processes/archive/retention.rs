//! Tests that an archive keeps its retention period when the archiver is restarted. See mod.rs for
//! the terms.

use std::fs;

use raft_test_cluster::harness::{Cluster, ClusterSpec, wait_until};

use super::{Archive, find_files, json_u64};

#[test]
fn period_applies_until_another_is_given() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    for (options, period) in
        [("", "7d"), ("--keep 90d", "90d"), ("", "90d"), ("--keep 30d", "30d"), ("", "30d")]
    {
        let mut archiver = archive.start_archiver(&cluster, options);
        archiver.wait_for_output(&format!("keeping {period} 0h,"));
        archive.put_and_wait(&cluster, "key");
        archiver.kill();
        archive.run(&cluster, "base").expect_code(0);
    }
    let markers = cluster.directory().join("archive/retention");
    assert_eq!(find_files(&markers, ""), [markers.join("2592000000")]);

    // A mirror that never deletes files has several markers.
    fs::write(markers.join("86400000"), "").unwrap();
    archive.start_archiver(&cluster, "").wait_for_output("keeping 30d 0h,");
}

#[test]
fn files_expire_by_the_recorded_period() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    archive.start_archiver(&cluster, "--keep 1s").wait_for_output("stored a full backup");
    let _archiver = archive.start_archiver(&cluster, "--base-interval 1s");
    let first_index = json_u64(&archive.wait_until_caught_up(&cluster), "first_index");
    wait_until("the first full backup to expire", || {
        cluster.client().put_until_acked("key", "value");
        json_u64(&archive.periods(&cluster)[0], "first_index") > first_index
    });
}

#[test]
fn archive_without_recorded_period_keeps_all_files() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    archive.start_archiver(&cluster, "--keep 90d").wait_for_output("stored a full backup");
    let markers = cluster.directory().join("archive/retention");
    fs::remove_dir_all(&markers).unwrap();
    let mut archiver = archive.start_archiver(&cluster, "");
    archiver.wait_for_outputs(&["pass --keep once", "keeping all files"]);
    archive.put_and_wait(&cluster, "key");
    assert!(!markers.exists());
}
