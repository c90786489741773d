//! Ordinary mistakes with options and copies must not cost data in silence.

use std::process::Command;

use raft_test_cluster::harness::{Cluster, Shape, assert_contains, copy, run, wait_until};

use super::damage::unpack_archive;
use super::{Archive, RECIPIENT, files_in, number};

#[test]
fn an_ambiguous_or_short_retention_gets_a_warning() {
    let cluster = Cluster::elected(&Shape::LONE);
    let archive = Archive::local().quick();
    archive.follow(&cluster, "--keep 1M").wait_for_outputs(&[
        "minutes or months",
        "keeping 31d",
        "stored a base",
    ]);
    archive
        .follow(&cluster, "--keep 1m")
        .wait_for_outputs(&["less than the --base-interval", "keeping 1m"]);
}

#[test]
fn an_encrypted_archive_gets_plain_files_only_on_request() {
    let cluster = Cluster::elected(&Shape::LONE);
    let archive = Archive::local().quick();
    archive.follow(&cluster, &format!("--recipient {RECIPIENT}")).wait_for_output("stored a base");
    let files = || files_in(&cluster.directory().join("archive"), "");
    let before = files();
    archive.follow(&cluster, "").ends_with(6, &["--recipient", "--allow-plaintext"]);
    archive.run(&cluster, "base").expect(6);
    assert_eq!(files(), before);

    archive.follow(&cluster, "--allow-plaintext").wait_for_output("stored a base");
    let _archiver = archive.follow(&cluster, "");
    archive.put(&cluster, "plain");
    assert_eq!(archive.keys(&cluster, ""), ["plain"]);
}

#[test]
fn a_mirror_restores_what_has_expired_in_the_original() {
    let cluster = Cluster::elected(&Shape::LONE);
    let archive = Archive::local().quick();
    let mut archiver = archive.follow(&cluster, "--base-interval 1s");
    let first = number(&archive.wait_until_complete(&cluster), "first_index");
    archive.put(&cluster, "later");
    wait_until("a second base", || number(&archive.periods(&cluster)[0], "bases") > 1);
    archiver.kill();
    copy(&cluster.directory().join("archive"), &cluster.directory().join("mirror"));
    let mut archiver = archive.follow(&cluster, "--keep 1s");
    wait_until("the first base to expire", || {
        number(&archive.periods(&cluster)[0], "first_index") > first
    });
    archiver.kill();
    run(Command::new("cp").args(["-a", "archive/.", "mirror"]).current_dir(cluster.directory()))
        .expect(0);

    let mirror = Archive { target: "mirror".to_owned(), ..Archive::local() };
    assert_eq!(mirror.keys(&cluster, &format!("--until {first}")), [""; 0]);
    assert_eq!(number(&mirror.run(&cluster, "verify --json").expect(0), "first_index"), first);
}

#[test]
fn a_mistyped_url_or_time_is_pointed_out() {
    let cluster = Cluster::new(&Shape::LONE);
    unpack_archive(&cluster);
    assert_contains(&cluster.try_ctl("backup ls s3:/bucket --json").expect(2), &["s3://BUCKET"]);
    for command in ["log --from", "restore any.snap --until"] {
        let ran = Archive::local().run(&cluster, &format!("{command} 1798576012"));
        assert_contains(&ran.errors, &["@1798576012"]);
    }
}
