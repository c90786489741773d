//! Small log files become one.

use raft_test_cluster::harness::{Cluster, Shape, flip, offset_of, wait_until};

use super::damage::unpack_archive;
use super::s3::mock::{Fault, MockS3, Operation};
use super::{Archive, RECIPIENT, files_in, log_with, number};
use crate::load::Load;

/// The start of the tag in the name of a merged file.
const MERGED: &str = "-a23";

pub(super) fn is_merged(path: &str) -> bool {
    let file = path.rsplit('/').next().unwrap_or_default();
    file.match_indices('-').nth(5).is_some_and(|(tag, _)| file[tag..].starts_with(MERGED))
}

fn log_files(mock: &MockS3) -> Vec<String> {
    mock.with_files(|files| files.keys().filter(|path| path.contains(".log")).cloned().collect())
}

/// Archives twelve keys, each in a file of its own, and a checkpoint.
fn fill(cluster: &Cluster, archive: &Archive) {
    let _archiver = archive.follow(cluster, "--merge 0");
    archive.wait_until_complete(cluster);
    cluster.ctl("snapshot trigger");
    (0..12).for_each(|key| archive.put(cluster, &format!("key-{key}")));
}

fn filled_and_encrypted(cluster: &Cluster) -> (MockS3, Archive) {
    unpack_archive(cluster);
    let mock = MockS3::start();
    let archive = mock
        .archive()
        .quick()
        .with_variable("RAFT_ARCHIVE_RECIPIENT", RECIPIENT)
        .with_variable("RAFT_ARCHIVE_IDENTITY", "identity.txt");
    fill(cluster, &archive);
    (mock, archive)
}

#[test]
fn merged_files_keep_dates_checkpoints_and_encryption() {
    let cluster = Cluster::elected(&Shape::LONE);
    let (mock, archive) = filled_and_encrypted(&cluster);
    let last = number(&archive.periods(&cluster)[0], "last_index");
    // A restore tells the last checkpoint that it has matched.
    let facts = || {
        ["log", "restore any.snap --dry-run"].map(|command| {
            archive.run(&cluster, &format!("{command} --until {last} --json")).expect(0)
        })
    };
    let before = facts();
    let files = log_files(&mock).len();

    let _archiver = archive.follow(&cluster, "--merge 4");
    wait_until("the files to be merged", || log_files(&mock).len() <= files - 5);
    assert_eq!(facts(), before);
    archive.assert_all_offers_restore(&cluster);
    let is_plain = |content: &[u8]| String::from_utf8_lossy(content).contains("key-1");
    assert!(!mock.with_files(|files| files.values().any(|content| is_plain(content))));
}

#[test]
fn a_good_copy_stands_in_for_a_damaged_original_within_a_merged_file() {
    let cluster = Cluster::elected(&Shape::LONE);
    let (mock, archive) = filled_and_encrypted(&cluster);
    let path = log_files(&mock).remove(6);
    let good = mock.with_files(|files| files.insert(path.clone(), b"damaged".to_vec())).unwrap();
    let mut archiver = archive.follow(&cluster, "--merge 10");
    wait_until("the file to be merged", || !log_files(&mock).contains(&path));
    archiver.kill();
    archive.run(&cluster, "export").expect(7);
    mock.with_files(|files| files.insert(path, good));
    assert_eq!(archive.keys(&cluster, "").len(), 12);
}

#[test]
fn originals_stay_unless_the_merged_file_can_be_read_back() {
    let cluster = Cluster::elected(&Shape::LONE);
    let mock = MockS3::start();
    let archive = mock.archive().quick();
    fill(&cluster, &archive);
    mock.script(|request| {
        let is_read_back = request.operation == Operation::Get && is_merged(&request.path);
        is_read_back.then_some(Fault::Refuse(404, "NoSuchKey"))
    });
    archive.follow(&cluster, "--merge 4").wait_for_output("doesn't return a merged file");
    mock.script(|_| None);

    mock.set_write_only(true);
    let mut archiver = archive.follow(&cluster, "--merge 4");
    archiver.wait_for_output("files aren't merged");
    archive.put(&cluster, "still-archived");
    assert_eq!(mock.count(Operation::Delete), 0);
}

#[test]
fn a_damaged_file_is_not_merged_and_gets_a_base_after_it() {
    let cluster = Cluster::elected(&Shape::LONE);
    let archive = Archive::local().quick();
    fill(&cluster, &archive);
    let file = log_with(&cluster, "key-5");
    flip(&file, offset_of(&file, "key-5"));
    archive
        .follow(&cluster, "--merge 10")
        .wait_for_outputs(&["checksum is wrong", "stored a base"]);
    assert_eq!(archive.keys(&cluster, "").len(), 12);
    assert!(file.exists());
}

#[test]
fn restores_succeed_while_two_archivers_merge_and_one_keeps_crashing() {
    let cluster = Cluster::elected(&Shape::LONE);
    let archive = Archive::local().quick();
    let load = Load::running(&cluster);
    let steady = archive.follow(&cluster, "--merge 5");
    archive.wait_until_complete(&cluster);
    wait_until("many merged files", || {
        let _crashing = archive.follow(&cluster, "--merge 3");
        archive.run(&cluster, "verify").expect(0);
        archive.run(&cluster, "restore any.snap --dry-run").expect(0);
        let files = files_in(&cluster.directory().join("archive"), ".log");
        files.iter().filter(|path| is_merged(&path.to_string_lossy())).count() >= 20
    });
    load.stop_and_check(&cluster);
    archive.wait_until_complete(&cluster);
    assert_eq!(archive.keys(&cluster, ""), Vec::from_iter(cluster.client().scan().into_keys()));
    assert_eq!(archive.periods(&cluster).len(), 1, "{}", steady.output());
}
