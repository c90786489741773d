//! Tests in which all nodes are rolled back to a copy of their data, so that they reuse terms and
//! indexes. The archive (see mod.rs) then has two timelines: the lost log and the new one.

use std::fs;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, Process, assert_contains, copy_directory, json_string_field, wait_until,
};
use rustix::process::Signal;

use super::corruption::unpack_fixture_archive;
use super::{AGE_RECIPIENT, Archive, find_files, json_u64, put_keys};

/// Archives 15 keys that the nodes then lose in a rollback, and writes `new_key_count` other keys.
/// Leaves the archiver frozen.
pub(super) fn roll_back_node_3(
    cluster: &mut Cluster,
    archive: &Archive,
    archiver: &mut Process,
    new_key_count: usize,
) {
    let [data_dir, copy_dir] = ["data", "copied"].map(|name| cluster.directory().join(name));
    archive.wait_until_caught_up(cluster);
    cluster.stop_all(Signal::TERM);
    copy_directory(&data_dir, &copy_dir);
    cluster.start_all();
    put_keys(cluster, "lost-", 15);
    archive.wait_until_caught_up(cluster);
    archiver.freeze();
    cluster.stop_all(Signal::TERM);
    fs::remove_dir_all(&data_dir).expect("failed to remove the directory");
    fs::rename(&copy_dir, &data_dir).expect("failed to move the directory");
    cluster.start_all();
    put_keys(cluster, "new-", new_key_count);
}

#[track_caller]
pub(super) fn assert_both_timelines_restore(
    cluster: &Cluster,
    archive: &Archive,
    new_key_count: usize,
) {
    wait_until("a second timeline", || archive.periods(cluster).len() == 2);
    let lost_period = archive.periods(cluster).remove(0);
    let by_time = format!(
        "--until {}",
        json_string_field(&lost_period, "until").expect("the period should have an end time")
    );
    for (options, prefix, count) in
        [("", "new-", new_key_count), ("--timeline 1", "lost-", 15), (&by_time, "lost-", 15)]
    {
        let keys = archive.exported_keys(cluster, options);
        assert!(keys.len() == count && keys.iter().all(|key| key.starts_with(prefix)), "{keys:?}");
    }
    archive.run(cluster, "verify").expect_code(0);
}

#[test]
fn new_archiver_detects_rollback_in_encrypted_archive() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    unpack_fixture_archive(&cluster);
    let archive = Archive { target: "secret".to_owned(), ..Archive::local().with_short_interval() }
        .with_env("RAFT_ARCHIVE_RECIPIENT", AGE_RECIPIENT)
        .with_env("RAFT_ARCHIVE_IDENTITY", "identity.txt");
    let mut archiver = archive.start_archiver(&cluster, "");
    roll_back_node_3(&mut cluster, &archive, &mut archiver, 40);
    archiver.kill();
    let mut archiver = archive.start_archiver(&cluster, "");
    assert_both_timelines_restore(&cluster, &archive, 40);
    archiver.wait_for_output("rolled back");
}

#[test]
fn running_archiver_detects_rollback_and_lost_timeline_expires() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    let mut archiver = archive.start_archiver(&cluster, "");
    roll_back_node_3(&mut cluster, &archive, &mut archiver, 3);
    archiver.signal(Signal::CONT);
    assert_both_timelines_restore(&cluster, &archive, 3);
    let ambiguous_index = json_u64(&archive.periods(&cluster)[1], "first_index");
    let error =
        archive.run(&cluster, &format!("export --until {ambiguous_index} --json")).expect_code(2);
    assert_contains(&error, &["--timeline"]);

    archiver.kill();
    let _archiver = archive.start_archiver(&cluster, "--keep 1s");
    wait_until("the first timeline to expire", || {
        find_files(&cluster.directory().join("archive/log"), "").is_empty()
    });
    assert_eq!(archive.exported_keys(&cluster, "").len(), 3);
    archive.run(&cluster, "verify").expect_code(0);
}
