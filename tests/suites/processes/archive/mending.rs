//! The archiver mends its archive, or `health` says that it can't.

use std::fs;
use std::time::SystemTime;

use raft_test_cluster::harness::{
    Cluster, Image, Shape, assert_contains, assert_healthy, flip, offset_of, wait_until,
};
use rustix::process::Signal;

use super::s3::mock::{Fault, MockS3, Operation};
use super::{
    Archive, HAS_REPORTED, compact, date, log_with, number, put_mebibytes, wait_for_alarm,
};

fn refuse_bases(mock: &MockS3) {
    mock.script(|request| {
        let is_base = request.operation == Operation::Put && request.path.ends_with(".snap");
        is_base.then_some(Fault::Refuse(403, "AccessDenied"))
    });
}

#[test]
fn a_lost_file_is_fetched_again() {
    let cluster = Cluster::elected(&Shape::LONE);
    let archive = Archive::local().quick();
    let mut archiver = archive.follow(&cluster, "--json");
    for key in ["a-first", "b-lost", "c-last"] {
        archive.put(&cluster, key);
    }
    fs::remove_file(log_with(&cluster, "b-lost")).unwrap();
    archiver.wait_for_outputs(&[r#""event":"missing""#, r#""event":"mended""#]);
    assert_healthy(&cluster);
    assert_eq!(archive.keys(&cluster, ""), ["a-first", "b-lost", "c-last"]);
    assert_eq!(number(&archive.run(&cluster, "verify --json").expect(0), "bases"), 1);
}

#[test]
fn a_base_makes_up_for_lost_entries_that_the_nodes_have_discarded() {
    let cluster = Cluster::start_with(&Shape::LONE, "[Snapshot]\nKeepEntries = 0");
    let archive = Archive::local().quick();
    let mut archiver = archive.follow(&cluster, "");
    archiver.wait_for_output(HAS_REPORTED);
    archive.put(&cluster, "lost");
    compact(&cluster);
    archive.wait_until_complete(&cluster);
    fs::remove_file(log_with(&cluster, "lost")).unwrap();
    archive.wait_until_complete(&cluster);
    assert_eq!(archive.periods(&cluster).len(), 2);
    assert_eq!(archive.keys(&cluster, "lost"), ["lost"]);
}

#[test]
fn health_fails_from_a_loss_until_a_base_makes_up_for_it() {
    let cluster = Cluster::elected(&Shape::LONE);
    let mock = MockS3::start();
    let archive = mock.archive().quick();
    let mut archiver = archive.follow(&cluster, "");
    archive.put(&cluster, "before");
    archiver.wait_for_output(HAS_REPORTED);
    assert_healthy(&cluster);

    refuse_bases(&mock);
    mock.with_files(|files| files.clear());
    wait_for_alarm(&cluster, "archive_broken");
    archiver.wait_for_output("has lost all bases");
    mock.script(|_| None);
    assert_healthy(&cluster);
    assert_eq!(archive.keys(&cluster, "before"), ["before"]);

    // A new process has never seen a base, but the nodes have.
    archiver.kill();
    refuse_bases(&mock);
    mock.with_files(|files| files.clear());
    let _archiver = archive.follow(&cluster, "");
    wait_for_alarm(&cluster, "archive_broken");
}

#[test]
fn nothing_is_written_below_a_mount_that_is_away() {
    let cluster = Cluster::elected(&Shape::LONE);
    let archive = Archive::local().quick();
    let mut archiver = archive.follow(&cluster, "");
    archiver.wait_for_output(HAS_REPORTED);
    let [place, away] = ["archive", "away"].map(|name| cluster.directory().join(name));
    fs::rename(&place, &away).unwrap();
    cluster.client().put_until_done("meanwhile", "value");
    archiver.wait_for_output("has vanished");
    wait_for_alarm(&cluster, "archive_broken");
    assert!(!place.exists());

    fs::rename(&away, &place).unwrap();
    archiver.wait_for_output("can be restored again");
    archive.put(&cluster, "then");
    assert_healthy(&cluster);
    assert_eq!(archive.keys(&cluster, ""), ["meanwhile", "then"]);
    archive.run(&cluster, "verify").expect(0);

    archiver.kill();
    fs::rename(&place, &away).unwrap();
    let mut archiver = archive.follow(&cluster, "");
    archiver.wait_for_outputs(&["the nodes know of an archive", "stored a base"]);
    archive.put(&cluster, "hidden");
    assert_healthy(&cluster);
    archiver.freeze();
    fs::remove_dir_all(&place).unwrap();
    fs::rename(&away, &place).unwrap();
    archiver.signal(Signal::CONT);
    archiver.wait_for_output("stored entries");
    archive.wait_until_complete(&cluster);
    assert_eq!(archive.periods(&cluster).len(), 1);
}

#[test]
fn the_remedies_that_verify_names_for_a_damaged_file_work() {
    let cluster = Cluster::elected(&Shape::LONE);
    let archive = Archive::local().quick();
    archive.run(&cluster, "base").expect(1);
    let _archiver = archive.follow(&cluster, "");
    archive.wait_until_complete(&cluster);
    archive.put(&cluster, "damaged");
    archive.put(&cluster, "later");
    let file = log_with(&cluster, "damaged");
    flip(&file, offset_of(&file, "damaged"));
    assert_contains(
        &archive.run(&cluster, "verify --json").expect(7),
        &["move the bad files", "raft-ctl backup base"],
    );
    archive.run(&cluster, &format!("verify --since {}", date(SystemTime::now()))).expect(7);

    assert_contains(&archive.run(&cluster, "base").expect(0), &["stored a base"]);
    assert_eq!(archive.keys(&cluster, ""), ["damaged", "later"]);
    let verified = archive.run(&cluster, "verify --json").expect(7);
    let since = verified.split(' ').skip_while(|word| *word != "--since").nth(1).unwrap();
    archive.run(&cluster, &format!("verify --since {since}")).expect(0);
}

#[test]
fn an_overdue_base_fails_health_and_verify() {
    let cluster = Cluster::elected(&Shape::LONE);
    let mock = MockS3::start();
    let archive = mock.archive().quick();
    let _archiver = archive.follow(&cluster, "--base-interval 1s");
    archive.wait_until_complete(&cluster);
    refuse_bases(&mock);
    archive.put(&cluster, "key");
    wait_for_alarm(&cluster, "archive_base_overdue");
    wait_until("verify to fail", || archive.run(&cluster, "verify").code == 7);
    assert_contains(&archive.run(&cluster, "verify --json").out, &[r#""kind":"overdue""#]);

    mock.script(|_| None);
    assert_healthy(&cluster);
    archive.run(&cluster, "verify").expect(0);
}

#[test]
fn a_base_that_the_target_acknowledges_but_never_lists_has_failed() {
    let cluster = Cluster::elected(&Shape::LONE);
    let mock = MockS3::start();
    let archive = mock.archive().quick();
    let _archiver = archive.follow(&cluster, "--base-interval 1s");
    archive.wait_until_complete(&cluster);
    mock.script(|request| request.path.ends_with(".snap").then_some(Fault::Discard));
    archive.put(&cluster, "key");
    wait_for_alarm(&cluster, "archive_base_overdue");
}

#[test]
fn restarted_nodes_keep_the_entries_for_an_archiver_that_is_down() {
    let shape = Shape { cluster: "MaxArchiveAge = 1m", ..Shape::USUAL };
    let mut cluster =
        Cluster::start_with(&shape, "[Snapshot]\nMaxLagSize = 1GiB\nMinLogSize = 2MiB");
    let archive = Archive::local().quick();
    let mut archiver = archive.follow(&cluster, "");
    archive.wait_until_complete(&cluster);
    assert_healthy(&cluster);
    archiver.kill();
    put_mebibytes(&cluster, 18);
    cluster.end_all(Signal::TERM);
    cluster.start_all();
    for _ in 0..2 {
        put_mebibytes(&cluster, 1);
        cluster.ctl("snapshot trigger");
    }

    let archiver = archive.follow(&cluster, "");
    archive.wait_until_complete(&cluster);
    assert_eq!(archive.periods(&cluster).len(), 1, "{}", archiver.output());
}

#[test]
fn an_expired_token_ends_the_archiver() {
    let cluster = Cluster::elected(&Shape::LONE);
    let mock = MockS3::start();
    let archive = mock.archive().quick();
    let mut archiver = archive.follow(&cluster, "");
    archive.wait_until_complete(&cluster);
    mock.script(|_| Some(Fault::Refuse(400, "ExpiredToken")));
    archiver.ends_with(3, &["ExpiredToken", "new credentials"]);
}

#[test]
#[ignore = "needs root"]
fn a_full_target_with_one_base_is_freed_as_far_as_keep_allows() {
    let cluster = Cluster::elected(&Shape::LONE);
    let _volume = Image::mount_tmpfs(&cluster.directory().join("archive"), 8);
    let archive = Archive::local().quick();
    let mut archiver = archive.follow(&cluster, "");
    archive.wait_until_complete(&cluster);
    archive.put(&cluster, "kept");
    (0..12).for_each(|_| put_mebibytes(&cluster, 1));
    archiver.wait_for_output("No space left");
    wait_for_alarm(&cluster, "archive_broken");
    archiver.kill();
    assert_eq!(archive.keys(&cluster, "kept"), ["kept"]);

    let _archiver = archive.follow(&cluster, "--keep 1s");
    archive.put(&cluster, "new");
    assert_eq!(archive.keys(&cluster, ""), ["kept", "large-0", "new"]);
    archive.run(&cluster, "verify").expect(0);
}
