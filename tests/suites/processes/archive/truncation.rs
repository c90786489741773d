//! Tests that the archiver notices truncated files by their sizes, and replaces them.

use std::fs;
use std::path::Path;
use std::time::Duration;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_healthy, wait_for, wait_for_recovery, wait_until,
};
use rustix::process::Signal;

use super::corruption::unpack_fixture_archive;
use super::merging::{KEY_COUNT, is_merged, log_files, populated_encrypted_archive};
use super::point_in_time::wait_for_log_time;
use super::repair::reject_full_backups;
use super::s3::mock::{Fault, MockS3, Operation};
use super::{AGE_RECIPIENT, Archive, find_files, json_u64, log_file_containing, wait_for_alarm};

fn remove_last_byte(path: &Path) {
    let bytes = fs::read(path).expect("failed to read the file");
    fs::write(path, &bytes[..bytes.len() - 1]).expect("failed to write the file");
}

#[track_caller]
fn wait_until_verified(cluster: &Cluster, archive: &Archive) {
    wait_until("verify to pass", || archive.run(cluster, "verify").code == 0);
}

#[test]
fn truncated_log_files_are_replaced_even_without_saved_sizes() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    let mut archiver = archive.start_archiver(&cluster, "--merge 0");
    archive.wait_until_caught_up(&cluster);
    let keys = ["a-emptied", "b-cut", "c-cut"];
    keys.iter().for_each(|key| archive.put_and_wait(&cluster, key));
    // Damage that appears during a repair would cause a full backup.
    archiver.freeze();
    fs::write(log_file_containing(&cluster, "a-emptied"), "").unwrap();
    remove_last_byte(&log_file_containing(&cluster, "b-cut"));
    archiver.signal(Signal::CONT);
    archiver.wait_for_outputs(&["truncated to 0 bytes", "stored entries"]);
    wait_until_verified(&cluster, &archive);

    archiver.kill();
    remove_last_byte(&log_file_containing(&cluster, "c-cut"));
    fs::write(cluster.directory().join("archive/sizes"), "damaged too").unwrap();
    let _archiver = archive.start_archiver(&cluster, "--merge 0");
    wait_until_verified(&cluster, &archive);
    assert_eq!(archive.exported_keys(&cluster, ""), keys);
    assert_eq!(json_u64(&archive.periods(&cluster)[0], "bases"), 1);
}

#[test]
fn truncated_merged_file_that_starts_before_the_full_backup_is_replaced() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    let _archiver = archive.start_archiver(&cluster, "--merge 8");
    archive.wait_until_caught_up(&cluster);
    archive.put_and_wait(&cluster, "first-key");
    let merged = wait_for("the originals to be merged and deleted", || {
        archive.put_and_wait(&cluster, "later");
        let files = find_files(&cluster.directory().join("archive"), ".log");
        let are_merged =
            files.len() > 1 && files[..2].iter().all(|path| is_merged(&path.to_string_lossy()));
        are_merged.then(|| files[0].clone())
    });
    remove_last_byte(&merged);
    wait_until_verified(&cluster, &archive);
    assert_eq!(archive.exported_keys(&cluster, ""), ["first-key", "later"]);
}

#[test]
fn health_fails_until_truncated_encrypted_file_is_replaced_after_restart() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let (mock, archive) = populated_encrypted_archive(&cluster);
    let archiver = archive.start_archiver(&cluster, "--merge 0");
    let path = log_files(&mock)[6].clone();
    let size = mock.with_files(|files| files[&path].len() as u64).to_le_bytes();
    let saved = || mock.with_files(|files| files.get("sizes").cloned()).unwrap_or_default();
    let old_sizes = saved();
    archive.put_and_wait(&cluster, "key-0");
    wait_until("the size to be saved", || {
        saved() != old_sizes && saved().chunks(8).any(|field| field == size)
    });
    drop(archiver);

    mock.with_files(|files| files.get_mut(&path).unwrap().pop());
    mock.inject_faults(|request| {
        (request.operation == Operation::Put).then_some(Fault::Reject(400, "Rejected"))
    });
    let _archiver = archive.start_archiver(&cluster, "--merge 0");
    wait_for_alarm(&cluster, "archive_broken");
    mock.inject_faults(|_| None);
    wait_for_recovery(&cluster, &["archive_broken"]);
    assert_eq!(archive.exported_keys(&cluster, "").len(), KEY_COUNT);
}

#[test]
fn truncated_full_backup_fails_health_and_lets_no_earlier_one_expire() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mock = MockS3::start();
    let archive = mock.archive().with_short_interval();
    let archiver = archive.start_archiver(&cluster, "");
    archive.wait_until_caught_up(&cluster);
    archive.put_and_wait(&cluster, "key");
    drop(archiver);
    archive.run(&cluster, "base").expect_code(0);
    mock.with_files(|files| {
        files.iter_mut().rfind(|(path, _)| path.ends_with(".snap")).unwrap().1.pop()
    });

    reject_full_backups(&mock);
    wait_for_log_time(&cluster, Duration::from_secs(2));
    let mut archiver = archive.start_archiver(&cluster, "--keep 1s");
    archiver.wait_for_output("expired file");
    assert_eq!(archive.exported_keys(&cluster, ""), ["key"]);
    wait_for_alarm(&cluster, "archive_broken");
    mock.inject_faults(|_| None);
    wait_for_recovery(&cluster, &["archive_broken"]);
    wait_until_verified(&cluster, &archive);
}

#[test]
fn truncated_full_backup_is_deleted_once_it_is_replaced() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    let _archiver = archive.start_archiver(&cluster, "");
    archive.wait_until_caught_up(&cluster);
    assert_healthy(&cluster);
    archive.put_and_wait(&cluster, "key");
    let backup = find_files(&cluster.directory().join("archive"), ".snap").remove(0);
    remove_last_byte(&backup);
    wait_until_verified(&cluster, &archive);
    assert!(!backup.exists());
    assert_eq!(archive.exported_keys(&cluster, ""), ["key"]);
}

#[test]
fn corrupt_full_backup_of_the_right_size_lets_no_earlier_one_expire() {
    for is_encrypted in [false, true] {
        let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
        unpack_fixture_archive(&cluster);
        let mock = MockS3::start();
        let mut archive = mock.archive().with_short_interval();
        if is_encrypted {
            archive = archive
                .with_env("RAFT_ARCHIVE_RECIPIENT", AGE_RECIPIENT)
                .with_env("RAFT_ARCHIVE_IDENTITY", "identity.txt");
        }
        let archiver = archive.start_archiver(&cluster, "");
        archive.wait_until_caught_up(&cluster);
        archive.put_and_wait(&cluster, "key");
        drop(archiver);
        archive.run(&cluster, "base").expect_code(0);
        mock.with_files(|files| {
            let (_, newest) = files.iter_mut().rfind(|(path, _)| path.contains(".snap")).unwrap();
            *newest.last_mut().unwrap() ^= 1;
        });

        reject_full_backups(&mock);
        wait_for_log_time(&cluster, Duration::from_secs(2));
        let mut archiver = archive.start_archiver(&cluster, "--keep 1s");
        archiver.wait_for_output("expired file");
        assert_eq!(archive.exported_keys(&cluster, ""), ["key"]);
        if !is_encrypted {
            wait_for_alarm(&cluster, "archive_broken");
        }
    }
}
