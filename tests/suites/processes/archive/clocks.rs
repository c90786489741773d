//! Tests of point-in-time recovery while the archiver's or the leader's clock is wrong.

use std::fs;
use std::time::{Duration, SystemTime};

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_contains, assert_healthy, wait_until,
};

use super::corruption::unpack_fixture_archive;
use super::merging::is_merged;
use super::point_in_time::wait_for_log_time;
use super::{AGE_RECIPIENT, Archive, find_files, format_time};
use crate::explain::build_fake_clock;

/// Sets the clock of the processes that have the fake clock.
fn set_clock_ahead(cluster: &Cluster, is_ahead: bool) {
    let path = cluster.directory().join("ahead");
    let result = if is_ahead { fs::write(path, "") } else { fs::remove_file(path) };
    result.expect("failed to set the clock");
}

fn start_node_with_fake_clock(cluster: &mut Cluster) {
    let preload = format!("LD_PRELOAD={}", build_fake_clock(cluster.directory()).display());
    cluster.start_node_with_wrapper(1, &["env", &preload]);
}

/// Archives a key. Returns the option for a true time between that write and the next.
fn put_and_get_time(cluster: &Cluster, archive: &Archive, key: &str) -> String {
    archive.put_and_wait(cluster, key);
    let time = format_time(SystemTime::now());
    wait_for_log_time(cluster, Duration::from_millis(500));
    format!("--until {time}")
}

#[track_caller]
fn assert_time_is_rejected(cluster: &Cluster, archive: &Archive, until: &str) {
    let output = archive.run(cluster, &format!("export --json {until}")).expect_code(2);
    assert_contains(&output, &["the leader's clock jumped", "give an index"]);
}

#[test]
fn wrong_archiver_clock_affects_neither_restores_nor_retention() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    // With encryption, `ls` has only the names. The fixture has the private key.
    unpack_fixture_archive(&cluster);
    let new_archive = || {
        Archive { target: "own".to_owned(), ..Archive::local() }
            .with_short_interval()
            .with_env("RAFT_ARCHIVE_RECIPIENT", AGE_RECIPIENT)
            .with_env("RAFT_ARCHIVE_IDENTITY", "identity.txt")
    };
    let library = build_fake_clock(cluster.directory());
    let (archive, skewed) =
        (new_archive(), new_archive().with_env("LD_PRELOAD", &library.to_string_lossy()));
    let options = "--merge 3 --keep 30m --base-interval 1s";
    let archiver = skewed.start_archiver(&cluster, options);
    let before = put_and_get_time(&cluster, &archive, "a");
    set_clock_ahead(&cluster, true);
    let during = put_and_get_time(&cluster, &archive, "b");
    drop(archiver);
    let mut archiver = skewed.start_archiver(&cluster, options);
    // The archiver compares its clock with the date in a checkpoint.
    cluster.ctl("snapshot trigger");
    archive.put_and_wait(&cluster, "b");
    archiver.wait_for_output("ahead of the dates in the log");
    set_clock_ahead(&cluster, false);
    let after = put_and_get_time(&cluster, &archive, "c");
    wait_until("merged files", || {
        archive.put_and_wait(&cluster, "d");
        let files = find_files(&cluster.directory().join("own"), ".log.age");
        files.iter().filter(|path| is_merged(&path.to_string_lossy())).count() >= 4
    });
    assert_eq!(archive.exported_keys(&cluster, &before), ["a"]);
    assert_eq!(archive.exported_keys(&cluster, &during), ["a", "b"]);
    assert_eq!(archive.exported_keys(&cluster, &after), ["a", "b", "c"]);
    assert_eq!(archive.periods(&cluster).len(), 1);
    archive.assert_all_periods_restore(&cluster);
}

#[test]
fn step_of_leader_clock_is_reported_and_only_its_times_are_rejected() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    start_node_with_fake_clock(&mut cluster);
    let archive = Archive::local().with_short_interval();
    let mut archiver = archive.start_archiver(&cluster, "--merge 3");
    let before = put_and_get_time(&cluster, &archive, "a");
    set_clock_ahead(&cluster, true);
    archive.put_and_wait(&cluster, "b");
    wait_for_log_time(&cluster, Duration::from_millis(500));
    let during = put_and_get_time(&cluster, &archive, "b");
    assert_time_is_rejected(&cluster, &archive, &during);
    set_clock_ahead(&cluster, false);
    let after = put_and_get_time(&cluster, &archive, "c");
    cluster.ctl("snapshot trigger");
    archive.put_and_wait(&cluster, "d");

    archiver.wait_for_outputs(&["clock jumped forward", "clock jumped back"]);
    assert_eq!(archive.exported_keys(&cluster, &before), ["a"]);
    assert_time_is_rejected(&cluster, &archive, &during);
    assert_eq!(archive.exported_keys(&cluster, &after), ["a", "b", "c"]);
    assert_contains(&archive.run(&cluster, "verify").stderr, &["clock jumped back"]);
    archive.assert_all_periods_restore(&cluster);
    assert_healthy(&cluster);
}

#[test]
fn new_leader_whose_clock_is_ahead_is_not_mistaken_for_an_outage() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    let mut archiver = archive.start_archiver(&cluster, "");
    archive.put_and_wait(&cluster, "a");
    cluster.node(1).shut_down();
    set_clock_ahead(&cluster, true);
    start_node_with_fake_clock(&mut cluster);
    archive.put_and_wait(&cluster, "b");
    wait_for_log_time(&cluster, Duration::from_secs(1));
    let until = put_and_get_time(&cluster, &archive, "b");
    assert_time_is_rejected(&cluster, &archive, &until);
    archiver.wait_for_output("clock jumped forward");
}

#[test]
fn outage_is_no_step_for_a_restarted_archiver_whose_clock_is_slightly_behind() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    let skewed = Archive::local()
        .with_env("LD_PRELOAD", &build_fake_clock(cluster.directory()).to_string_lossy())
        .with_env("AHEAD_SECONDS", "-3");
    set_clock_ahead(&cluster, true);
    let archiver = archive.start_archiver(&cluster, "");
    archive.put_and_wait(&cluster, "a");
    drop(archiver);
    cluster.node(1).shut_down();
    let stopped_at = SystemTime::now();
    wait_until("a long outage", || stopped_at.elapsed().unwrap() > Duration::from_secs(2));
    cluster.start_all();
    cluster.client().put_until_acked("b", "value");
    let _archiver = skewed.start_archiver(&cluster, "");
    archive.wait_until_caught_up(&cluster);
    let until = format!("--until {}", format_time(stopped_at + Duration::from_secs(1)));
    assert_eq!(archive.exported_keys(&cluster, &until), ["a"]);
}

#[test]
fn wrong_time_in_an_older_archivers_file_name_is_not_taken_for_a_date() {
    for skew_ms in [-7_200_000, 7_200_000] {
        let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
        let archive = Archive::local().with_short_interval();
        let archiver = archive.start_archiver(&cluster, "");
        archive.wait_until_caught_up(&cluster);
        drop(archiver);
        let target = cluster.directory().join("archive");
        fs::remove_dir_all(target.join("log")).unwrap();
        let backup = find_files(&target, ".snap").remove(0);
        let name = backup.file_name().unwrap().to_str().unwrap();
        let wall = name.split('-').nth(3).unwrap();
        let skewed = (wall.parse::<i64>().unwrap() + skew_ms).to_string();
        fs::rename(&backup, backup.with_file_name(name.replacen(wall, &skewed, 1))).unwrap();

        let archiver = archive.start_archiver(&cluster, "");
        archive.put_and_wait(&cluster, "a");
        cluster.node(1).shut_down();
        cluster.start_all();
        archive.put_and_wait(&cluster, "b");
        assert!(!archiver.output().contains("clock"), "{}", archiver.output());
        assert_eq!(find_files(&target, ".gap").len(), 0);
    }
}

#[test]
fn period_without_unambiguous_times_is_listed_under_its_own_key() {
    let cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    // The clock runs from second 100 to 200 twice.
    for (directory, after, fields, extension) in [
        ("bases", 1, "1-1-100000-100000", "snap"),
        ("log/1970-01-01T00", 1, "2-1-200000-200000", "log"),
        ("log/1970-01-01T00", 2, "3-1-100000-200000", "log"),
        ("log/1970-01-01T00", 3, "4-1-200000-300000", "log"),
    ] {
        let directory = cluster.directory().join("archive").join(directory);
        fs::create_dir_all(&directory).unwrap();
        let name = format!("{after:019}-{fields}-0000000000000001-00000000.{extension}");
        fs::write(directory.join(name), "").unwrap();
    }
    assert_contains(
        &Archive::local().run(&cluster, "ls --json").expect_code(0),
        &[r#""periods":[],"index_periods":[{"first_index":1,"last_index":4,"#],
    );
}
