//! Tests of the archiver as a service: under a user of its own, and with a stalled log reader.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::os::unix::process::CommandExt;
use std::process::Command;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_contains, run, wait_for_recovery, wait_until,
};
use rustix::fs::{Mode, OFlags};
use rustix::process::Signal;

use super::s3::mock::{Fault, MockS3};
use super::{
    Archive, FORGETFUL_CLUSTER_WARNING, find_files, log_file_containing, wait_for_first_report,
};

const SERVICE_USER: u32 = 65534;

#[test]
#[ignore = "needs root"]
fn root_leaves_no_files_that_the_service_cannot_read() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    let [target, program] = ["archive", "raft-ctl"].map(|name| cluster.directory().join(name));
    // The service's user may be unable to reach the build directory.
    run(Command::new("cp").arg(cluster.ctl_command("").get_program()).arg(&program)).expect_code(0);
    for path in [cluster.directory(), &cluster.config_path(), &program] {
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    }
    fs::create_dir(&target).unwrap();
    chown(&target, Some(SERVICE_USER), Some(SERVICE_USER)).unwrap();
    let as_service = |line: &str| {
        let mut command = Command::new(&program);
        command.args(archive.command(&cluster, line).get_args()).env("TMPDIR", &target);
        command.current_dir(cluster.directory()).uid(SERVICE_USER).gid(SERVICE_USER);
        command
    };
    let start_service = || cluster.launch(as_service("follow --interval 50ms"), "the archiver");
    let archiver = start_service();
    archive.wait_until_caught_up(&cluster);
    drop(archiver);
    // Root has to create directories too.
    fs::remove_dir_all(target.join("log")).unwrap();
    cluster.client().put_until_acked("first", "value");
    archive.run(&cluster, "base").expect_code(0);
    assert_eq!(run(Command::new("find").arg(&target).args(["-uid", "0"])).expect_code(0), "");

    // What an older version has left is skipped or replaced.
    let old_hour = target.join("log/2001-01-01T01");
    fs::create_dir(&old_hour).unwrap();
    fs::set_permissions(&old_hour, Permissions::from_mode(0o750)).unwrap();
    let mut archiver = start_service();
    archiver.wait_for_outputs(&["skipping it", "continuing after"]);
    fs::remove_dir(old_hour).unwrap();
    archive.put_and_wait(&cluster, "second");
    let log_file = log_file_containing(&cluster, "second");
    chown(&log_file, Some(0), Some(0)).unwrap();
    archiver.wait_for_outputs(&["may not read it", "stored entries"]);
    wait_until("a restore to work", || run(&mut as_service("export")).stdout.contains("second"));
    chown(find_files(&target, ".snap").pop().unwrap(), Some(0), Some(0)).unwrap();
    archiver.wait_for_output("stored a full backup");
    wait_for_recovery(&cluster, &["archive_broken"]);
    assert!(run(&mut as_service("export")).expect_code(0).contains("second"));
}

#[test]
#[ignore = "needs root"]
fn root_writes_nothing_where_the_archive_owner_cannot() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let outside = cluster.directory().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::set_permissions(&outside, Permissions::from_mode(0o755)).unwrap();
    for link in ["bases", "log", "unfinished"] {
        let archive = Archive { target: format!("linked-{link}"), ..Archive::local() };
        let target = cluster.directory().join(&archive.target);
        fs::create_dir(&target).unwrap();
        chown(&target, Some(SERVICE_USER), Some(SERVICE_USER)).unwrap();
        symlink(&outside, target.join(link)).unwrap();
        let mut archiver = archive.with_short_interval().start_archiver(&cluster, "");
        archiver.wait_for_output("doesn't belong to the archive's owner");
        assert_contains(&archiver.output(), &[&format!("linked-{link}/{link}")]);
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
    }
}

#[test]
fn archiver_works_and_exits_while_nobody_reads_its_output() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let path = cluster.directory().join("pipe");
    run(Command::new("mkfifo").arg(&path)).expect_code(0);
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut pipe = fs::File::from(rustix::fs::open(&path, flags, Mode::empty()).unwrap());
    while pipe.write(&[0; 4096]).is_ok() {}

    let mock = MockS3::start();
    let archive = mock.archive().with_short_interval();
    // This retention causes a warning.
    let follow = archive.command(&cluster, "follow --keep 1h --json");
    let mut command = Command::new("sh");
    command.args(["-c", r#"exec "$0" "$@" >pipe 2>&1"#]).arg(follow.get_program());
    command.args(follow.get_args()).envs(archive.environment.clone());
    let mut archiver = cluster.launch(command, "the archiver");
    archive.put_and_wait(&cluster, "key");
    mock.inject_faults(|_| Some(Fault::Reject(400, "ExpiredToken")));
    assert_eq!(archiver.wait(), 3);
}

#[test]
fn archiver_warns_with_timestamp_if_feature_level_is_too_low_to_record_it() {
    let extra_settings = "MaxFeatureLevel = 13";
    let cluster =
        Cluster::start_and_elect(&ClusterSpec { extra_settings, ..ClusterSpec::SINGLE_NODE });
    let mut archiver = Archive::local().with_short_interval().start_archiver(&cluster, "");
    archiver.wait_for_output(FORGETFUL_CLUSTER_WARNING);
    cluster.client().put_until_acked("key", "value");
    assert!(
        !cluster.ctl("log dump --node 1").contains("archiver"),
        "release 0.13 can't apply that entry"
    );
    for line in archiver.output().lines() {
        assert!(humantime::parse_rfc3339(line.split(' ').next().unwrap()).is_ok(), "{line}");
    }
}

#[test]
fn signals_of_log_rotation_do_not_stop_the_archiver() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local().with_short_interval();
    let mut archiver = archive.start_archiver(&cluster, "");
    wait_for_first_report(&cluster);
    for signal in [Signal::USR1, Signal::USR2, Signal::HUP] {
        archiver.signal(signal);
        archive.put_and_wait(&cluster, &format!("after-{}", signal.as_raw()));
    }
    archiver.shut_down();
}
