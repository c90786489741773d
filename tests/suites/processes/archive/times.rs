//! Restores by time, when log time and the wall clock differ.

use std::time::{Duration, SystemTime};

use raft_test_cluster::harness::{Cluster, Shape, assert_contains, wait_until};
use rustix::process::Signal;

use super::{Archive, date, number, put_keys, put_mebibytes, restore_cluster};

/// Returns once the idle cluster's log time has advanced by so much.
fn idle(cluster: &Cluster, time: Duration) {
    let end = cluster.wait_for_leading().log_time + time;
    wait_until("log time to pass", || cluster.wait_for_leading().log_time >= end);
}

/// Writes 55 keys, more than fit into one file, which are archived only after a restart. Returns a time
/// between the two.
fn archive_late(cluster: &mut Cluster, archive: &Archive) -> String {
    let mut archiver = archive.follow(cluster, "");
    archive.wait_until_complete(cluster);
    archiver.kill();
    put_mebibytes(cluster, 5);
    put_keys(cluster, "key-", 50);
    idle(cluster, Duration::from_millis(500));
    let between = date(SystemTime::now());
    idle(cluster, Duration::from_secs(2));
    cluster.end_all(Signal::TERM);
    cluster.start_all();
    cluster.client().put_until_done("later", "value");
    let _archiver = archive.follow(cluster, "");
    archive.wait_until_complete(cluster);
    between
}

#[test]
fn writes_that_were_archived_after_an_outage_have_their_true_dates() {
    let mut cluster = Cluster::elected(&Shape { cluster: "MaxArchiveAge = 1m", ..Shape::LONE });
    let archive = Archive::local().quick();
    let between = archive_late(&mut cluster, &archive);
    assert_eq!(archive.keys(&cluster, &format!("--until {between}")).len(), 55);
    let log = archive.run(&cluster, &format!("log --from {between} --type put")).expect(0);
    assert!(log.contains("later") && !log.contains("key-"), "{log}");
}

#[test]
fn a_restore_warns_where_the_log_has_no_dates() {
    let settings = "MaxArchiveAge = 1m\nMaxFeatureLevel = 10";
    let mut cluster = Cluster::elected(&Shape { cluster: settings, ..Shape::LONE });
    let archive = Archive::local().quick();
    let between = archive_late(&mut cluster, &archive);
    let restored = archive.run(&cluster, &format!("restore any.snap --until {between}"));
    assert_contains(&restored.errors, &["may lack writes"]);
    assert_eq!(archive.run(&cluster, "restore newest.snap").errors, "");
}

#[test]
fn lifetimes_resume_from_the_restored_time() {
    let mut cluster = Cluster::elected(&Shape::LONE);
    let archive = Archive::local().quick();
    let mut archiver = archive.follow(&cluster, "");
    archive.wait_until_complete(&cluster);
    cluster.ctl("put token value --ttl 100s");
    idle(&cluster, Duration::from_secs(3));
    let until = date(SystemTime::now());
    idle(&cluster, Duration::from_millis(500));
    archive.put(&cluster, "later");
    archiver.kill();
    archive.run(&cluster, &format!("restore restored.snap --until {until}")).expect(0);
    restore_cluster(&mut cluster, "restored.snap");
    let left = number(&cluster.ctl("ttl token --json"), "ttl_seconds");
    assert!((60..=97).contains(&left), "{left} s");
}
