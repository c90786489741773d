//! Tests that common operator errors with the options and copies of a continuous backup don't
//! silently lose data. See mod.rs for the terms.

use std::process::Command;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_contains, copy_directory, run, wait_until,
};

use super::corruption::unpack_fixture_archive;
use super::{AGE_RECIPIENT, Archive, find_files, json_u64};

#[test]
fn ambiguous_or_short_retention_causes_warning() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    archive.start_archiver(&cluster, "--keep 1M").wait_for_outputs(&[
        "minutes or months",
        "keeping 31d",
        "stored a full backup",
    ]);
    archive
        .start_archiver(&cluster, "--keep 1m")
        .wait_for_outputs(&["less than the --base-interval", "keeping 1m"]);
}

#[test]
fn encrypted_archive_accepts_plaintext_only_on_request() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    archive
        .start_archiver(&cluster, &format!("--recipient {AGE_RECIPIENT}"))
        .wait_for_output("stored a full backup");
    let list_files = || find_files(&cluster.directory().join("archive"), "");
    let files_before = list_files();
    archive.start_archiver(&cluster, "").expect_exit(6, &["--recipient", "--allow-plaintext"]);
    archive.run(&cluster, "base").expect_code(6);
    assert_eq!(list_files(), files_before);

    archive.start_archiver(&cluster, "--allow-plaintext").wait_for_output("stored a full backup");
    let _archiver = archive.start_archiver(&cluster, "");
    archive.put_and_wait(&cluster, "plain");
    assert_eq!(archive.exported_keys(&cluster, ""), ["plain"]);
}

#[test]
fn mirror_restores_data_that_expired_in_original() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    let mut archiver = archive.start_archiver(&cluster, "--base-interval 1s");
    let first_index = json_u64(&archive.wait_until_caught_up(&cluster), "first_index");
    archive.put_and_wait(&cluster, "later");
    wait_until("a second full backup", || json_u64(&archive.periods(&cluster)[0], "bases") > 1);
    archiver.kill();
    copy_directory(&cluster.directory().join("archive"), &cluster.directory().join("mirror"));
    let mut archiver = archive.start_archiver(&cluster, "--keep 1s");
    wait_until("the first full backup to expire", || {
        json_u64(&archive.periods(&cluster)[0], "first_index") > first_index
    });
    archiver.kill();
    run(Command::new("cp").args(["-a", "archive/.", "mirror"]).current_dir(cluster.directory()))
        .expect_code(0);

    let mirror = Archive { target: "mirror".to_owned(), ..Archive::local() };
    assert_eq!(mirror.exported_keys(&cluster, &format!("--until {first_index}")), [""; 0]);
    assert_eq!(
        json_u64(&mirror.run(&cluster, "verify --json").expect_code(0), "first_index"),
        first_index
    );
}

#[test]
fn mistyped_url_or_time_gets_hint() {
    let cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    unpack_fixture_archive(&cluster);
    assert_contains(
        &cluster.try_ctl("backup ls s3:/bucket --json").expect_code(2),
        &["s3://BUCKET"],
    );
    for command in ["log --from", "restore any.snap --until"] {
        let output = Archive::local().run(&cluster, &format!("{command} 1798576012"));
        assert_contains(&output.stderr, &["@1798576012"]);
    }
}
