//! Tests that the archiver (`raft-ctl backup follow`; see mod.rs) merges small log files into
//! larger ones.
//!
//! With `--merge N`, the archiver copies N consecutive log files (the *originals*) byte for byte
//! into one *merged file*, reads that file back, and only then deletes the originals. `--merge 0`
//! disables merging. An archiver runs until its handle is dropped.

use raft_test_cluster::harness::{Cluster, ClusterSpec, find_in_file, flip_file_bit, wait_until};

use super::corruption::unpack_fixture_archive;
use super::s3::mock::{Fault, MockS3, Operation};
use super::{AGE_RECIPIENT, Archive, find_files, json_u64, log_file_containing};
use crate::load::Load;

/// The number of keys that `populate_unmerged` writes.
pub(super) const KEY_COUNT: usize = 12;

/// The exit code of `raft-ctl` for corrupt data.
const EXIT_CORRUPT: i32 = 7;

/// Whether `path` is a merged file. A file's name is `AFTER-LAST-TERM-WALL-LOG-LINEAGE-TAG`, and a
/// merged file's `TAG` starts with `a23`; see docs/specs/archive-format.md.
pub(super) fn is_merged(path: &str) -> bool {
    let file_name = path.rsplit('/').next().unwrap_or_default();
    file_name.split('-').nth(6).is_some_and(|tag| tag.starts_with("a23"))
}

pub(super) fn log_files(mock: &MockS3) -> Vec<String> {
    mock.with_files(|files| files.keys().filter(|path| path.contains(".log")).cloned().collect())
}

/// Archives a checkpoint, and then the keys `key-0`, `key-1` and so on, each in a log file of its
/// own. Stops the archiver afterwards.
fn populate_unmerged(cluster: &Cluster, archive: &Archive) {
    let _archiver = archive.start_archiver(cluster, "--merge 0");
    archive.wait_until_caught_up(cluster);
    cluster.ctl("snapshot trigger");
    (0..KEY_COUNT).for_each(|key| archive.put_and_wait(cluster, &format!("key-{key}")));
}

pub(super) fn populated_encrypted_archive(cluster: &Cluster) -> (MockS3, Archive) {
    // Only the fixture's identity.txt is needed: the private key for `AGE_RECIPIENT`.
    unpack_fixture_archive(cluster);
    let mock = MockS3::start();
    let archive = mock
        .archive()
        .with_short_interval()
        .with_env("RAFT_ARCHIVE_RECIPIENT", AGE_RECIPIENT)
        .with_env("RAFT_ARCHIVE_IDENTITY", "identity.txt");
    populate_unmerged(cluster, &archive);
    (mock, archive)
}

#[test]
fn merged_files_keep_dates_checkpoints_and_encryption() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let (mock, archive) = populated_encrypted_archive(&cluster);
    let last_index = json_u64(&archive.periods(&cluster)[0], "last_index");
    // `log` prints the date of each entry, and `restore` the last checkpoint that it has verified.
    let describe_archive = || {
        ["log", "restore any.snap --dry-run"].map(|command| {
            archive.run(&cluster, &format!("{command} --until {last_index} --json")).expect_code(0)
        })
    };
    let before_merge = describe_archive();
    let file_count = log_files(&mock).len();

    let _archiver = archive.start_archiver(&cluster, "--merge 4");
    // A merge replaces four files by one, so this takes at least two merges.
    wait_until("the files to be merged", || log_files(&mock).len() <= file_count - 5);
    assert_eq!(describe_archive(), before_merge);
    archive.assert_all_periods_restore(&cluster);
    let is_plaintext = |content: &[u8]| String::from_utf8_lossy(content).contains("key-1");
    assert!(!mock.with_files(|files| files.values().any(|content| is_plaintext(content))));
}

#[test]
fn intact_copy_replaces_corrupt_original_inside_merged_file() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let (mock, archive) = populated_encrypted_archive(&cluster);
    // Corrupt one of the first ten files. The archiver doesn't decrypt files, and the size is
    // right, so it merges this one without noticing.
    let path = log_files(&mock)[6].clone();
    let intact_bytes =
        mock.with_files(|files| files.insert(path.clone(), vec![0; files[&path].len()])).unwrap();
    let mut archiver = archive.start_archiver(&cluster, "--merge 10");
    wait_until("the file to be merged", || !log_files(&mock).contains(&path));
    archiver.kill();
    archive.run(&cluster, "export").expect_code(EXIT_CORRUPT);

    // An operator puts the intact original back, next to the merged file.
    mock.with_files(|files| files.insert(path, intact_bytes));
    assert_eq!(archive.exported_keys(&cluster, "").len(), KEY_COUNT);
}

#[test]
fn originals_stay_unless_the_merged_file_can_be_read_back() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mock = MockS3::start();
    let archive = mock.archive().with_short_interval();
    populate_unmerged(&cluster, &archive);

    // The bucket accepts the merged file, but then reports it as missing.
    mock.inject_faults(|request| {
        let is_read_back = request.operation == Operation::Get && is_merged(&request.path);
        is_read_back.then_some(Fault::Reject(404, "NoSuchKey"))
    });
    archive.start_archiver(&cluster, "--merge 4").wait_for_output("doesn't return a merged file");
    mock.inject_faults(|_| None);

    // The bucket denies all downloads. Merging stops, but archiving continues.
    mock.set_write_only(true);
    let mut archiver = archive.start_archiver(&cluster, "--merge 4");
    archiver.wait_for_output("files aren't merged");
    archive.put_and_wait(&cluster, "still-archived");
    assert_eq!(mock.request_count(Operation::Delete), 0);
}

#[test]
fn corrupt_file_is_replaced_instead_of_merged() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    populate_unmerged(&cluster, &archive);
    // Without encryption, the archiver verifies the checksums of the files that it merges.
    // The file must be among the first ten, which also include a varying number of checkpoints.
    let file = log_file_containing(&cluster, "key-0");
    flip_file_bit(&file, find_in_file(&file, "key-0"));
    let mut archiver = archive.start_archiver(&cluster, "--merge 10");
    archiver.wait_for_outputs(&["it is corrupt", "stored entries"]);
    wait_until("verify to pass", || archive.run(&cluster, "verify").code == 0);
    assert_eq!(archive.exported_keys(&cluster, "").len(), KEY_COUNT);
}

#[test]
fn restores_succeed_while_two_archivers_merge_and_one_keeps_crashing() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    let load = Load::start_and_warm_up(&cluster);
    let stable_archiver = archive.start_archiver(&cluster, "--merge 5");
    archive.wait_until_caught_up(&cluster);
    wait_until("many merged files", || {
        // Each attempt starts a second archiver, and kills it by dropping the handle.
        let _crashing_archiver = archive.start_archiver(&cluster, "--merge 3");
        archive.run(&cluster, "verify").expect_code(0);
        archive.run(&cluster, "restore any.snap --dry-run").expect_code(0);
        let files = find_files(&cluster.directory().join("archive"), ".log");
        files.iter().filter(|path| is_merged(&path.to_string_lossy())).count() >= 20
    });
    load.stop_and_check(&cluster);
    archive.wait_until_caught_up(&cluster);
    assert_eq!(
        archive.exported_keys(&cluster, ""),
        Vec::from_iter(cluster.client().scan().into_keys())
    );
    // A single period means that the archived log has no gap.
    assert_eq!(archive.periods(&cluster).len(), 1, "{}", stable_archiver.output());
}
