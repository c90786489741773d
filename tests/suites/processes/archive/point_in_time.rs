//! Tests of point-in-time recovery when log time differs from the wall clock.

use std::time::{Duration, SystemTime};

use raft_model::feature_level::UPGRADE_ADVICE;
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, PreviousRelease, Process, assert_contains, wait_until,
};
use rustix::process::Signal;

use super::upgrade::start_old_archiver;
use super::{Archive, format_time, json_u64, put_keys, put_mebibytes, restore_cluster};

const SPEC: ClusterSpec =
    ClusterSpec { extra_settings: "MaxArchiveAge = 1m", ..ClusterSpec::SINGLE_NODE };

/// Waits until the idle cluster's log time has advanced by `duration`.
pub(super) fn wait_for_log_time(cluster: &Cluster, duration: Duration) {
    let deadline = cluster.wait_for_leader_status().log_time + duration;
    wait_until("log time to pass", || cluster.wait_for_leader_status().log_time >= deadline);
}

/// Starts the node, writes 55 keys, more than fit into one file, and archives them only after a
/// restart. Returns a time between the writes and the restart.
fn archive_after_restart(
    cluster: &mut Cluster,
    archive: &Archive,
    node_flags: &[&str],
    start_archiver: impl Fn(&Cluster) -> Process,
) -> String {
    cluster.start_node_with(1, node_flags);
    let mut archiver = start_archiver(cluster);
    archive.wait_until_caught_up(cluster);
    archiver.kill();
    put_mebibytes(cluster, 5);
    put_keys(cluster, "key-", 50);
    wait_for_log_time(cluster, Duration::from_millis(500));
    let restore_time = format_time(SystemTime::now());
    wait_for_log_time(cluster, Duration::from_secs(2));
    // Unlike a clean stop, a crash loses the idle log time.
    cluster.stop_all(Signal::KILL);
    cluster.start_node_with(1, node_flags);
    cluster.client().put_until_acked("later", "value");
    let _archiver = start_archiver(cluster);
    archive.wait_until_caught_up(cluster);
    restore_time
}

#[test]
fn writes_archived_after_outage_keep_original_dates() {
    let mut cluster = Cluster::new(&SPEC);
    let archive = Archive::local().with_short_interval();
    let start_archiver = |cluster: &Cluster| archive.start_archiver(cluster, "");
    let restore_time = archive_after_restart(&mut cluster, &archive, &[], start_archiver);
    assert_eq!(archive.exported_keys(&cluster, &format!("--until {restore_time}")).len(), 55);
    let log =
        archive.run(&cluster, &format!("log --from {restore_time} --type put")).expect_code(0);
    assert!(log.contains("later") && !log.contains("key-"), "{log}");
}

#[test]
#[ignore = "needs the git history"]
fn restore_warns_if_old_archive_has_no_dates() {
    let release = PreviousRelease::built();
    let mut cluster = Cluster::new(&SPEC);
    cluster.node_binary = release.raft_binary();
    let archive = Archive::local();
    let node_flags = ["--set", "Cluster.MaxFeatureLevel=10"];
    let start_archiver = |cluster: &Cluster| start_old_archiver(release, cluster);
    let restore_time = archive_after_restart(&mut cluster, &archive, &node_flags, start_archiver);
    let output = archive.run(&cluster, &format!("restore any.snap --until {restore_time}"));
    assert_contains(&output.stderr, &["may lack writes"]);
    assert_eq!(archive.run(&cluster, "restore newest.snap").stderr, "");
    archive.start_archiver(&cluster, "").wait_for_output(UPGRADE_ADVICE);
}

#[test]
fn ttls_resume_from_restored_time() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    let mut archiver = archive.start_archiver(&cluster, "");
    archive.wait_until_caught_up(&cluster);
    cluster.ctl("put token value --ttl 100s");
    wait_for_log_time(&cluster, Duration::from_secs(3));
    let restore_time = format_time(SystemTime::now());
    wait_for_log_time(&cluster, Duration::from_millis(500));
    archive.put_and_wait(&cluster, "later");
    archiver.kill();
    archive.run(&cluster, &format!("restore restored.snap --until {restore_time}")).expect_code(0);
    restore_cluster(&mut cluster, "restored.snap");
    let remaining_secs = json_u64(&cluster.ctl("ttl token --json"), "ttl_seconds");
    assert!((60..=97).contains(&remaining_secs), "{remaining_secs} s");
}
