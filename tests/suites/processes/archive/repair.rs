//! Tests that the archiver (`raft-ctl backup follow`) repairs its archive, and that
//! `raft-ctl health` fails while it can't. See mod.rs for the terms. `verify` exits with 7 if it
//! finds a problem.

use std::fs;
use std::process::Command;
use std::time::{Duration, SystemTime};

use raft_test_cluster::harness::{
    CONVERGING, Cluster, ClusterSpec, TestVolume, assert_contains, assert_healthy, find_in_file,
    flip_file_bit, run, wait_for_recovery, wait_until,
};
use rustix::process::Signal;

use super::point_in_time::wait_for_log_time;
use super::s3::mock::{Fault, MockS3, Operation};
use super::{
    Archive, compact_log, format_time, json_u64, log_file_containing, put_mebibytes,
    wait_for_alarm, wait_for_first_report,
};

pub(super) fn reject_full_backups(mock: &MockS3) {
    mock.inject_faults(|request| {
        let is_full_backup = request.operation == Operation::Put && request.path.ends_with(".snap");
        is_full_backup.then_some(Fault::Reject(403, "AccessDenied"))
    });
}

#[test]
fn lost_file_is_fetched_again() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    let mut archiver = archive.start_archiver(&cluster, "--json --merge 0");
    for key in ["a-first", "b-lost", "c-last"] {
        archive.put_and_wait(&cluster, key);
    }
    fs::remove_file(log_file_containing(&cluster, "b-lost")).unwrap();
    archiver.wait_for_outputs(&[r#""event":"missing""#, r#""event":"mended""#]);
    wait_for_recovery(&cluster, &["archive_broken"]);
    assert_eq!(archive.exported_keys(&cluster, ""), ["a-first", "b-lost", "c-last"]);
    assert_eq!(json_u64(&archive.run(&cluster, "verify --json").expect_code(0), "bases"), 1);
}

#[test]
fn full_backup_covers_lost_entries_that_nodes_have_compacted() {
    let cluster = Cluster::start_with(&ClusterSpec::SINGLE_NODE, "[Snapshot]\nKeepEntries = 0");
    let archive = Archive::local().with_short_interval();
    // During a merge two files have the entry, so deleting one would lose nothing.
    let _archiver = archive.start_archiver(&cluster, "--merge 0");
    wait_for_first_report(&cluster);
    archive.put_and_wait(&cluster, "lost");
    compact_log(&cluster);
    archive.wait_until_caught_up(&cluster);
    fs::remove_file(log_file_containing(&cluster, "lost")).unwrap();
    archive.wait_until_caught_up(&cluster);
    assert_eq!(archive.periods(&cluster).len(), 2);
    assert_eq!(archive.exported_keys(&cluster, "lost"), ["lost"]);
}

#[test]
fn health_fails_after_loss_until_new_full_backup() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mock = MockS3::start();
    let archive = mock.archive().with_short_interval();
    let mut archiver = archive.start_archiver(&cluster, "");
    archive.put_and_wait(&cluster, "before");
    wait_for_first_report(&cluster);
    assert_healthy(&cluster);

    reject_full_backups(&mock);
    mock.with_files(|files| files.clear());
    wait_for_alarm(&cluster, "archive_broken");
    archiver.wait_for_output("has lost all full backups");
    mock.inject_faults(|_| None);
    wait_for_recovery(&cluster, &["archive_broken"]);
    assert_eq!(archive.exported_keys(&cluster, "before"), ["before"]);

    // A new archiver has never seen a full backup, but the nodes remember that there was one.
    archiver.kill();
    reject_full_backups(&mock);
    mock.with_files(|files| files.clear());
    let _archiver = archive.start_archiver(&cluster, "");
    wait_for_alarm(&cluster, "archive_broken");
}

#[test]
fn nothing_is_written_to_unmounted_target() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    let mut archiver = archive.start_archiver(&cluster, "");
    wait_for_first_report(&cluster);
    let [target, unmounted] = ["archive", "away"].map(|name| cluster.directory().join(name));
    fs::rename(&target, &unmounted).unwrap();
    cluster.client().put_until_acked("meanwhile", "value");
    archiver.wait_for_output("has vanished");
    wait_for_alarm(&cluster, "archive_broken");
    assert!(!target.exists());

    fs::rename(&unmounted, &target).unwrap();
    archiver.wait_for_output("can be restored again");
    archive.put_and_wait(&cluster, "then");
    wait_for_recovery(&cluster, &["archive_broken"]);
    assert_eq!(archive.exported_keys(&cluster, ""), ["meanwhile", "then"]);
    archive.run(&cluster, "verify").expect_code(0);

    archiver.kill();
    fs::rename(&target, &unmounted).unwrap();
    let mut archiver = archive.start_archiver(&cluster, "");
    archiver.wait_for_outputs(&["the nodes know of an archive", "stored a full backup"]);
    archive.put_and_wait(&cluster, "hidden");
    wait_for_recovery(&cluster, &["archive_broken"]);
    archiver.freeze();
    fs::remove_dir_all(&target).unwrap();
    fs::rename(&unmounted, &target).unwrap();
    archiver.signal(Signal::CONT);
    archiver.wait_for_output("stored entries");
    archive.wait_until_caught_up(&cluster);
    assert_eq!(archive.periods(&cluster).len(), 1);
}

#[test]
fn remedies_suggested_by_verify_work() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    archive.run(&cluster, "base").expect_code(1);
    let _archiver = archive.start_archiver(&cluster, "--merge 0");
    archive.wait_until_caught_up(&cluster);
    archive.put_and_wait(&cluster, "damaged");
    archive.put_and_wait(&cluster, "later");
    let file = log_file_containing(&cluster, "damaged");
    flip_file_bit(&file, find_in_file(&file, "damaged"));
    assert_contains(
        &archive.run(&cluster, "verify --json").expect_code(7),
        &["move the bad files", "raft-ctl backup base"],
    );
    archive
        .run(&cluster, &format!("verify --since {}", format_time(SystemTime::now())))
        .expect_code(7);

    assert_contains(&archive.run(&cluster, "base").expect_code(0), &["stored a full backup"]);
    assert_eq!(archive.exported_keys(&cluster, ""), ["damaged", "later"]);
    let report = archive.run(&cluster, "verify --json").expect_code(7);
    let since = report.split(' ').skip_while(|word| *word != "--since").nth(1).unwrap();
    archive.run(&cluster, &format!("verify --since {since}")).expect_code(0);
}

#[test]
fn overdue_full_backup_fails_health_and_verify() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mock = MockS3::start();
    let archive = mock.archive().with_short_interval();
    let _archiver = archive.start_archiver(&cluster, "--base-interval 1s");
    archive.wait_until_caught_up(&cluster);
    reject_full_backups(&mock);
    archive.put_and_wait(&cluster, "key");
    wait_for_alarm(&cluster, "archive_base_overdue");
    wait_until("verify to fail", || archive.run(&cluster, "verify").code == 7);
    assert_contains(&archive.run(&cluster, "verify --json").stdout, &[r#""kind":"overdue""#]);

    mock.inject_faults(|_| None);
    wait_for_recovery(&cluster, &["archive_base_overdue"]);
    archive.run(&cluster, "verify").expect_code(0);
}

#[test]
fn acknowledged_but_unlisted_full_backup_counts_as_failed() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mock = MockS3::start();
    let archive = mock.archive().with_short_interval();
    let _archiver = archive.start_archiver(&cluster, "--base-interval 1s");
    archive.wait_until_caught_up(&cluster);
    mock.inject_faults(|request| request.path.ends_with(".snap").then_some(Fault::Discard));
    archive.put_and_wait(&cluster, "key");
    wait_for_alarm(&cluster, "archive_base_overdue");
}

#[test]
fn restarted_nodes_retain_entries_while_archiver_is_down() {
    let spec = ClusterSpec { extra_settings: "MaxArchiveAge = 1m", ..ClusterSpec::DEFAULT };
    let mut cluster =
        Cluster::start_with(&spec, "[Snapshot]\nMaxLagSize = 1GiB\nMinLogSize = 2MiB");
    let archive = Archive::local().with_short_interval();
    let mut archiver = archive.start_archiver(&cluster, "");
    archive.wait_until_caught_up(&cluster);
    wait_for_recovery(&cluster, &[CONVERGING, &["archive_old"]].concat());
    archiver.kill();
    put_mebibytes(&cluster, 18);
    cluster.stop_all(Signal::TERM);
    cluster.start_all();
    for _ in 0..2 {
        put_mebibytes(&cluster, 1);
        cluster.ctl("snapshot trigger");
    }

    let archiver = archive.start_archiver(&cluster, "");
    archive.wait_until_caught_up(&cluster);
    assert_eq!(archive.periods(&cluster).len(), 1, "{}", archiver.output());
}

#[test]
fn archiver_exits_on_expired_token() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mock = MockS3::start();
    let archive = mock.archive().with_short_interval();
    let mut archiver = archive.start_archiver(&cluster, "");
    archive.wait_until_caught_up(&cluster);
    mock.inject_faults(|_| Some(Fault::Reject(400, "ExpiredToken")));
    archiver.expect_exit(3, &["ExpiredToken", "new credentials"]);
}

#[test]
#[ignore = "needs root"]
fn full_target_keeps_its_last_chain_until_space_is_added() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let _volume = TestVolume::mount_tmpfs(&cluster.directory().join("archive"), 8);
    let archive = Archive::local().with_short_interval();
    let mut archiver = archive.start_archiver(&cluster, "");
    archive.wait_until_caught_up(&cluster);
    archive.put_and_wait(&cluster, "kept");
    (0..12).for_each(|_| put_mebibytes(&cluster, 1));
    archiver.wait_for_output("No space left");
    wait_for_alarm(&cluster, "archive_broken");
    archiver.kill();
    assert_eq!(archive.exported_keys(&cluster, "kept"), ["kept"]);

    let mut archiver = archive.start_archiver(&cluster, "--keep 1s");
    archiver.wait_for_output("add space");
    // All archived entries expire several times over.
    wait_for_log_time(&cluster, Duration::from_secs(6));
    wait_for_alarm(&cluster, "archive_broken");
    assert_eq!(archive.exported_keys(&cluster, "kept"), ["kept"]);
    let directory = cluster.directory().join("archive");
    run(Command::new("mount").args(["-o", "remount,size=64m"]).arg(directory)).expect_code(0);
    archive.put_and_wait(&cluster, "new");
    assert_eq!(archive.exported_keys(&cluster, ""), ["kept", "large-0", "new"]);
    archive.run(&cluster, "verify").expect_code(0);
}
