//! Tests of the continuous backup, as described in docs/guide/how-to/backup.md.
//!
//! The archiver (`raft-ctl backup follow`) stores full backups ("bases" in its output) and log
//! files in a target, which is a directory or an S3 bucket. The stored files are the archive. A
//! period is a gapless range of entries that can be restored.

mod clocks;
pub(crate) mod corruption;
mod lost_majority;
mod merging;
mod operator_errors;
mod point_in_time;
mod repair;
mod replaced_cluster;
mod retention;
mod rollbacks;
mod s3;
mod service;
mod standby;
mod truncation;
mod undo;
mod upgrade;

use std::fs;
use std::io::{self, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use bytes::BytesMut;
use raft_model::{EntryRef, Index};
use raft_state::kv::Machine;
use raft_storage::{Inspector, RealDisk};
use raft_test_cluster::harness::{
    CONVERGING, Cluster, ClusterSpec, NO_LOG_RETENTION, Process, ProcessOutput, TestVolume,
    assert_contains, json_string_field, number_after, run, wait_for, wait_for_recovery, wait_until,
};
use raft_test_support::certificates::write_private_file;
use redis::Commands;
use rustix::process::Signal;

use crate::gate::{Gate, redis_query};
use crate::load::Load;

/// The archiver prints this text once nodes below feature level 14 have responded to its first
/// progress report.
const FORGETFUL_CLUSTER_WARNING: &str = "set MaxArchiveAge";

/// A public key for `age` encryption. Its private key is in `tests/data/versions/archive-1.tar.gz`.
const AGE_RECIPIENT: &str = "age1ul60yk8v8sjcc9389082lsy9k0xcajc2up4jtxmgcu3wjrhvvy6qvpms5h";

/// A backup target, and the environment variables that commands need to access it.
pub(crate) struct Archive {
    target: String,
    environment: Vec<(&'static str, String)>,
}

impl Archive {
    /// Returns an archive in a subdirectory of the cluster's directory.
    pub(crate) fn local() -> Archive {
        Archive { target: "archive".to_owned(), environment: Vec::new() }
    }

    /// Sets an environment variable, overriding any earlier value.
    fn with_env(mut self, name: &'static str, value: &str) -> Archive {
        self.environment.push((name, value.to_owned()));
        self
    }

    /// Makes the archiver store and audit entries much more often than by default.
    fn with_short_interval(self) -> Archive {
        self.with_env("RAFT_ARCHIVE_INTERVAL", "50ms")
    }

    /// Puts a key, and waits until it can be restored.
    #[track_caller]
    fn put_and_wait(&self, cluster: &Cluster, key: &str) {
        cluster.client().put_until_acked(key, "value");
        self.wait_until_caught_up(cluster);
    }

    /// The keys that `backup export` prints with these options.
    #[track_caller]
    fn exported_keys(&self, cluster: &Cluster, options: &str) -> Vec<String> {
        let lines = self.run(cluster, &format!("export {options}")).expect_code(0);
        lines.lines().filter_map(|line| json_string_field(line, "key")).map(str::to_owned).collect()
    }

    /// Builds a `raft-ctl backup` command. `line` is the subcommand with its arguments, but without
    /// the target.
    fn command(&self, cluster: &Cluster, line: &str) -> Command {
        let (subcommand, args) = line.split_once(' ').unwrap_or((line, ""));
        let line = format!("backup {subcommand} {} {args}", self.target);
        let mut command = cluster.ctl_command(line.trim_end());
        command.envs(self.environment.clone()).env("TMPDIR", cluster.directory());
        command
    }

    pub(crate) fn run(&self, cluster: &Cluster, line: &str) -> ProcessOutput {
        run(&mut self.command(cluster, line))
    }

    pub(crate) fn start_archiver(&self, cluster: &Cluster, options: &str) -> Process {
        cluster.launch(self.command(cluster, &format!("follow {options}")), "the archiver")
    }

    /// Returns the periods that `backup ls` lists, as JSON objects, oldest first.
    fn periods(&self, cluster: &Cluster) -> Vec<String> {
        let listing = self.run(cluster, "ls --json");
        let periods = listing.stdout.split('{').filter(|object| object.contains("last_index"));
        periods.map(str::to_owned).collect()
    }

    /// Waits until everything committed so far can be restored. Returns the newest period.
    #[track_caller]
    pub(crate) fn wait_until_caught_up(&self, cluster: &Cluster) -> String {
        let commit = cluster.wait_for_leader_status().commit.0;
        wait_for("the archive to have all entries", || {
            self.periods(cluster).pop().filter(|period| json_u64(period, "last_index") >= commit)
        })
    }

    /// Restores both ends of each period, by index and by time, and an entry between them.
    #[track_caller]
    fn assert_all_periods_restore(&self, cluster: &Cluster) {
        let report = self.run(cluster, "verify --json").expect_code(0);
        assert!(json_u64(&report, "matched_hashes") > 0, "{report}");
        let restore = |until: &str| {
            let line = format!("restore offered.snap --force --json --until {until}");
            json_u64(&self.run(cluster, &line).expect_code(0), "index")
        };
        for period in self.periods(cluster) {
            let first_index = json_u64(&period, "first_index");
            let last_index = json_u64(&period, "last_index");
            for index in [first_index, first_index.midpoint(last_index), last_index] {
                assert_eq!(restore(&index.to_string()), index);
            }
            for bound in ["from", "until"] {
                let time =
                    json_string_field(&period, bound).expect("the period should have both times");
                assert!((first_index..=last_index).contains(&restore(time)), "{period}");
            }
        }
        cluster.ctl("snapshot verify offered.snap");
    }
}

#[track_caller]
fn json_u64(json: &str, key: &str) -> u64 {
    number_after(json, &format!("\"{key}\":"))
}

/// Returns the sorted paths of all files under `directory` that end with `suffix`.
fn find_files(directory: &Path, suffix: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for path in fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
        files.extend(find_files(&path, suffix));
        files.extend((path.is_file() && path.to_string_lossy().ends_with(suffix)).then_some(path));
    }
    files.sort();
    files
}

/// The first log file of the local archive that has this text.
fn log_file_containing(cluster: &Cluster, text: &str) -> PathBuf {
    let contains_text = |path: &PathBuf| {
        fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text))
    };
    find_files(&cluster.directory().join("archive"), ".log")
        .into_iter()
        .find(contains_text)
        .expect("a log file should contain the text")
}

/// Waits until `raft-ctl health` reports the problem `code`.
#[track_caller]
fn wait_for_alarm(cluster: &Cluster, code: &str) {
    wait_until(code, || cluster.try_ctl("health").stdout.contains(code));
}

fn put_keys(cluster: &Cluster, prefix: &str, count: usize) {
    let mut client = cluster.client();
    (0..count).for_each(|number| client.put_until_acked(&format!("{prefix}{number}"), "value"));
}

/// Writes until the leader has discarded all entries that it has now.
fn compact_log(cluster: &Cluster) {
    let commit_index = cluster.wait_for_leader_status().commit;
    wait_until("the log to be compacted", || {
        put_mebibytes(cluster, 2);
        cluster.ctl("snapshot trigger");
        cluster.wait_for_leader_status().first > commit_index
    });
}

/// Formats `time` for the `--until` option.
fn format_time(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time).to_string()
}

/// Writes `count` keys with values of 1 MiB each.
fn put_mebibytes(cluster: &Cluster, count: usize) {
    let value = "x".repeat(1 << 20);
    let mut client = cluster.client();
    (0..count).for_each(|number| client.put_until_acked(&format!("large-{number}"), &value));
}

/// Replays a node's log up to `last_index`, and returns the state hash. Returns `None` if the log is
/// shorter.
fn replay_state_hash(data_dir: &Path, last_index: Index) -> Option<String> {
    let mut machine = Machine::new();
    let inspector = Inspector::open(RealDisk, data_dir).expect("failed to open the data directory");
    let result = inspector.for_each_entry(Index(1), last_index, &mut |entry| {
        let mut bytes = BytesMut::new();
        entry.header.encode(&entry.payload, &mut bytes);
        machine
            .apply(
                EntryRef::read(&bytes).expect("the encoded entry should decode"),
                &mut BytesMut::new(),
            )
            .is_ok()
    });
    result.expect("the log should be intact");
    (machine.applied().index == last_index).then(|| format!("{:032x}", machine.state_hash()))
}

/// Waits until the archiver has reported a complete archive, and the cluster has recorded that.
fn wait_for_first_report(cluster: &Cluster) {
    wait_until("the archiver's first report", || {
        cluster.try_ctl("log dump --node 1 --type archiver").stdout.contains("is up to date")
    });
}

/// Replaces the cluster with a new one that is restored from `file`.
pub(crate) fn restore_cluster(cluster: &mut Cluster, file: &str) {
    for id in cluster.ids() {
        if cluster.is_running(id) {
            cluster.node(id).kill();
        }
    }
    fs::remove_dir_all(cluster.directory().join("data")).expect("failed to remove the directory");
    cluster.ids().for_each(|id| cluster.start_node_with(id, &["--restore", file]));
    cluster.wait_for_leader();
}

#[test]
fn cluster_destroyed_under_load_is_restored_with_same_state_hash() {
    let mut cluster =
        Cluster::start_with(&ClusterSpec::DEFAULT, "[Snapshot]\nKeepEntries = 10000000");
    let archive = Archive::local();
    let mut archiver = archive.start_archiver(&cluster, "");
    let load = Load::start_and_warm_up(&cluster);
    wait_for_first_report(&cluster);
    for _ in 0..2 {
        let leader = cluster.wait_for_leader();
        cluster.node(leader).kill();
        load.wait_for_writes(50);
        cluster.start_all();
    }
    cluster.client().put_until_acked("last", "words");
    archive.wait_until_caught_up(&cluster);
    let leader = cluster.wait_for_leader();
    cluster.stop_all(Signal::KILL);
    drop(load);

    let restore_report = archive.run(&cluster, "restore restored.snap --json").expect_code(0);
    let hash = replay_state_hash(
        &cluster.data_directory(leader),
        Index(json_u64(&restore_report, "index")),
    );
    assert_eq!(json_string_field(&restore_report, "state_hash"), hash.as_deref());
    let snapshot_report = cluster.ctl("snapshot verify restored.snap --json");
    assert_eq!(json_string_field(&snapshot_report, "state_hash"), hash.as_deref());
    assert_eq!(archive.periods(&cluster).len(), 1, "elections should leave no gap");

    restore_cluster(&mut cluster, "restored.snap");
    assert_eq!(cluster.client().get("last").as_deref(), Some("words"));
    // Neither the old archiver nor a new one mixes the two clusters.
    assert_eq!(archiver.wait(), 6);
    archive.start_archiver(&cluster, "").expect_exit(6, &["the archive of another cluster"]);
}

#[test]
fn uncommitted_entry_is_never_archived() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec {
        extra_settings: "CheckQuorum = False",
        ..ClusterSpec::STABLE_LEADER
    });
    let archive = Archive::local();
    let first_archiver = archive.start_archiver(&cluster, "");
    archive.wait_until_caught_up(&cluster);
    drop(first_archiver);
    cluster.client().put_until_acked("committed", "yes");
    let leader = cluster.wait_for_leader();
    cluster.wait_for_followers().into_iter().for_each(|id| cluster.node(id).kill());
    let _put = cluster.start_ctl("put doomed yes");
    wait_until("the entry to be stored", || {
        cluster.ctl(&format!("log dump data/{leader}")).contains("doomed")
    });

    let _archiver = archive.start_archiver(&cluster, "");
    wait_until("a file of the new archiver", || {
        archive.run(&cluster, "log").stdout.contains("committed")
    });
    assert!(!archive.run(&cluster, "log").expect_code(0).contains("doomed"));
}

#[test]
fn operator_finds_flushall_and_restores_one_prefix_into_running_cluster() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let gate = Gate::start_with(&cluster, &["--allow-flush"]);
    let archive = Archive::local();
    let _archiver = archive.start_archiver(&cluster, "");
    archive.wait_until_caught_up(&cluster);
    let mut redis = gate.connect();
    let _: () = redis.rpush("user:jobs", Vec::from_iter(0..2500)).unwrap();
    for command in ["SET other 1", "HSET user:ann age 7", "SET user:token t EX 5000"] {
        let _: () = redis_query(&mut redis, command).unwrap();
    }
    // The time comes from this host's clock, as an operator's would.
    archive.wait_until_caught_up(&cluster);
    let time_before_flush = run(Command::new("date").arg("+%FT%T.%3N%:z")).expect_code(0);
    archive.wait_until_caught_up(&cluster);
    for command in ["FLUSHALL", "SET user:later 1"] {
        let _: () = redis_query(&mut redis, command).unwrap();
    }
    archive.wait_until_caught_up(&cluster);

    let search = format!("log --from {} --prefix user: --type del", time_before_flush.trim());
    let log = archive.run(&cluster, &search).expect_code(0);
    let flush_line = log.lines().find(|line| line.contains("FLUSHALL/FLUSHDB 3 keys")).expect(&log);
    let last_good_index = number_after(flush_line, "") - 1;
    let exported =
        archive.run(&cluster, &format!("export user: --until {last_good_index}")).expect_code(0);
    let by_time = archive
        .run(&cluster, &format!("export user: --until {}", time_before_flush.trim()))
        .expect_code(0);
    assert_eq!(by_time.lines().count(), exported.lines().count());
    fs::write(cluster.directory().join("users.jsonl"), exported).unwrap();
    cluster.ctl("import users.jsonl");
    assert_eq!(redis_query(&mut redis, "HGET user:ann age"), Ok(7));
    assert_eq!(redis_query(&mut redis, "LLEN user:jobs"), Ok(2500));
    assert!((4000..=5000).contains(&redis_query::<i64>(&mut redis, "TTL user:token").unwrap()));
    assert_eq!(redis_query(&mut redis, "MGET other user:later"), Ok((None::<u8>, 1)));

    let future_restore = archive.run(&cluster, "restore no.snap --until 2099-01-01T00:00Z --json");
    assert_contains(&future_restore.expect_code(1), &["not_archived", "it has 20"]);
    let files = find_files(cluster.directory(), "");
    assert!(!files.iter().any(|file| file.to_string_lossy().contains("no.snap")), "{files:?}");
}

#[test]
fn archiver_resumes_after_crash_and_reports_gap_after_compaction() {
    let cluster = Cluster::start_with(&ClusterSpec::SINGLE_NODE, NO_LOG_RETENTION);
    let archive = Archive::local();
    for value in ["one", "two"] {
        cluster.client().put_until_acked("key", value);
        let mut archiver = archive.start_archiver(&cluster, "");
        assert_eq!(json_u64(&archive.wait_until_caught_up(&cluster), "bases"), 1);
        archiver.kill();
    }
    cluster.client().put_until_acked("key", "skipped");
    let skipped_index = cluster.wait_for_leader_status().commit;
    compact_log(&cluster);
    let abandoned_file = cluster.directory().join("archive/unfinished/raft-archive-abandoned");
    fs::write(&abandoned_file, "half a file").unwrap();

    let mut archiver = archive.start_archiver(&cluster, "--json");
    archiver.wait_for_outputs(&[r#""event":"gap""#, r#""event":"base""#]);
    cluster.ctl("snapshot trigger");
    archive.wait_until_caught_up(&cluster);
    assert_eq!(archive.periods(&cluster).len(), 2);
    assert!(!abandoned_file.exists());
    assert_contains(&archive.run(&cluster, "verify").stderr, &["has a gap from"]);
    archive.run(&cluster, &format!("restore no.snap --until {skipped_index}")).expect_code(1);
    archive.assert_all_periods_restore(&cluster);
}

#[test]
fn all_nodes_retain_entries_for_slow_archiver() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let archive = Archive::local();
    let mut archiver = archive.start_archiver(&cluster, "");
    wait_for_first_report(&cluster);
    archiver.freeze();
    // Two snapshots cover whole log segments, which the nodes would otherwise remove.
    for _ in 0..4 {
        put_mebibytes(&cluster, 10);
        cluster.ctl("snapshot trigger");
    }
    let leader = cluster.wait_for_leader();
    cluster.node(leader).shut_down();
    archiver.signal(Signal::CONT);
    archive.wait_until_caught_up(&cluster);
    assert_eq!(archive.periods(&cluster).len(), 1, "{}", archiver.output());
}

#[test]
fn archiver_reads_from_follower_unless_it_hangs() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let followers = cluster.wait_for_followers();
    let archive = Archive::local();
    // With the tests' default timeout, the archiver would wait very long for the frozen node.
    let _archiver = archive.start_archiver(&cluster, "--timeout 2s");
    archive.wait_until_caught_up(&cluster);
    let sender = wait_for("a follower to send entries", || {
        cluster.client().put_until_acked("key", "before");
        followers.iter().copied().find(|id| cluster.node(*id).output().contains("log_read"))
    });
    cluster.node(sender).freeze();
    cluster.client().put_until_acked("key", "after");
    wait_until("the next write", || archive.run(&cluster, "export").stdout.contains("after"));
}

#[test]
fn two_archivers_delete_only_expired_files() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let archive = Archive::local();
    let load = Load::start_and_warm_up(&cluster);
    let mut archivers =
        [0, 1].map(|_| archive.start_archiver(&cluster, "--keep 4s --base-interval 2s"));
    let first_index = |period: &str| json_u64(period, "first_index");
    let mut oldest_index = first_index(&archive.wait_until_caught_up(&cluster));
    let initial_backups = find_files(&cluster.directory().join("archive/bases"), ".snap");
    for _ in 0..2 {
        oldest_index = wait_for("a full backup to expire", || {
            // Simulate a nightly verification that runs alongside the archivers.
            archive.run(&cluster, "verify").expect_code(0);
            Some(first_index(&archive.periods(&cluster)[0])).filter(|first| *first > oldest_index)
        });
        let periods = archive.periods(&cluster);
        let cutoff =
            run(Command::new("date").args(["-ud", "-4 seconds", "+%FT%T.%3NZ"])).expect_code(0);
        assert!(json_string_field(&periods[0], "from") <= Some(&cutoff), "{periods:?} at {cutoff}");
    }
    wait_until("the first full backup to be deleted", || !initial_backups[0].exists());
    load.stop_and_check(&cluster);
    archivers.iter_mut().for_each(Process::shut_down);
    archive.assert_all_periods_restore(&cluster);
}

#[test]
fn health_fails_until_archiver_reports_or_max_archive_age_is_off() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec {
        extra_settings: "MaxArchiveAge = 1h",
        ..ClusterSpec::SINGLE_NODE
    });
    let health = cluster.try_ctl("health").expect_code(1);
    assert!(health.contains("archive_old") && !health.contains("age of"), "{health}");
    cluster.replace_in_config("MaxArchiveAge = 1h", "MaxArchiveAge = off");
    cluster.node(1).signal(Signal::HUP);
    wait_for_recovery(&cluster, &["archive_old"]);
    cluster.replace_in_config("MaxArchiveAge = off", "MaxArchiveAge = 1h");
    cluster.node(1).signal(Signal::HUP);
    wait_for_alarm(&cluster, "archive_old");

    let _archiver = Archive::local().start_archiver(&cluster, "");
    wait_for_recovery(&cluster, &["archive_old"]);
    assert_contains(&cluster.try_ctl("health").stdout, &["age of the continuous backup"]);
    assert_contains(&cluster.ctl("metrics"), &["\nraft_archive_age_seconds "]);
}

#[test]
fn cluster_remembers_archiver_but_its_restored_copy_does_not() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let http = format!("{}:{}", cluster.address(1).0, cluster.allocate_port());
    cluster.append_config(&format!("Http = {http}"));
    cluster.start_all();
    let has_archiver = |cluster: &Cluster| {
        cluster.client().put_until_acked("key", "value");
        let mut stream = TcpStream::connect(&http).unwrap();
        stream.write_all(b"GET /metrics HTTP/1.1\r\nConnection: close\r\n\r\n").unwrap();
        io::read_to_string(stream).unwrap().contains("\nraft_archive_age_seconds{")
    };
    assert!(!has_archiver(&cluster));
    let mut archiver = Archive::local().with_short_interval().start_archiver(&cluster, "");
    wait_for_first_report(&cluster);
    archiver.kill();
    assert!(!archiver.output().contains(FORGETFUL_CLUSTER_WARNING));
    cluster.ctl("snapshot save backup.snap");
    cluster.node(1).kill();
    cluster.start_node(1);
    assert!(has_archiver(&cluster));
    restore_cluster(&mut cluster, "backup.snap");
    assert!(!has_archiver(&cluster));
}

#[test]
fn leader_without_quorum_does_not_refresh_archive_age() {
    let settings = "CheckQuorum = False\nMaxArchiveAge = 10s";
    let mut cluster = Cluster::start_and_elect(&ClusterSpec {
        extra_settings: settings,
        ..ClusterSpec::STABLE_LEADER
    });
    let archive = Archive::local();
    let _archiver = archive.start_archiver(&cluster, "");
    archive.wait_until_caught_up(&cluster);
    wait_for_recovery(&cluster, &[CONVERGING, &["archive_old"]].concat());
    cluster.wait_for_followers().into_iter().for_each(|id| cluster.node(id).kill());
    wait_for_alarm(&cluster, "archive_old");
}

#[test]
fn archiver_needs_only_backup_privilege() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    for privilege in ["admin", "backup", "monitor"] {
        cluster.ctl(&format!("role set may-{privilege} --{privilege}"));
        cluster.ctl(&format!("user add {privilege} --role may-{privilege}"));
        let token = cluster.ctl(&format!("user token {privilege}"));
        write_private_file(&cluster.directory().join(privilege), &token);
    }
    cluster.ctl("user enable admin --token-file admin");
    let archive = Archive::local();
    archive.start_archiver(&cluster, "--token-file monitor").expect_exit(6, &["backup"]);
    let mut archiver = archive.start_archiver(&cluster, "--token-file backup");
    archiver.wait_for_output("stored a full backup");
    wait_until("the archiver's first report", || {
        cluster.try_ctl("health --token-file admin").stdout.contains("age of the continuous backup")
    });
    cluster.ctl("put key value --token-file admin");
    archive.wait_until_caught_up(&cluster);
}

#[test]
#[ignore = "needs root"]
fn archiver_survives_full_target() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let directory = cluster.directory().join("archive");
    let _volume = TestVolume::mount_tmpfs(&directory, 8);
    let archive = Archive::local();
    let mut archiver = archive.start_archiver(&cluster, "");
    archive.wait_until_caught_up(&cluster);
    // Take up 7.5 of the volume's 8 MiB.
    fs::write(directory.join("filler"), vec![1; 15 << 19]).unwrap();
    put_mebibytes(&cluster, 2);
    archiver.wait_for_output("No space left");
    archive.run(&cluster, "verify").expect_code(0);

    fs::remove_file(directory.join("filler")).unwrap();
    cluster.ctl("snapshot trigger");
    archive.wait_until_caught_up(&cluster);
    assert_eq!(archive.periods(&cluster).len(), 1);
    archive.assert_all_periods_restore(&cluster);
}

#[test]
#[ignore = "needs root"]
fn target_without_free_inodes_is_freed_by_expiry() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let directory = cluster.directory().join("archive");
    let _volume = TestVolume::mount_tmpfs(&directory, 8);
    let archive = Archive::local();
    let archiver = archive.start_archiver(&cluster, "--base-interval 1s");
    wait_until("several full backups", || {
        cluster.client().put_until_acked("key", "old");
        find_files(&directory, ".snap").len() >= 4
    });
    drop(archiver);
    run(Command::new("mount").args(["-o", "remount,nr_inodes=500"]).arg(&directory)).expect_code(0);
    let create_empty_file =
        |number: &u32| fs::write(directory.join(number.to_string()), "").is_ok();
    assert!((0..500).take_while(create_empty_file).count() < 500);

    cluster.client().put_until_acked("key", "new");
    let _archiver = archive.start_archiver(&cluster, "--keep 1s");
    // A horizon file marks everything before a full backup as expired.
    wait_until("the horizon", || !find_files(&directory, ".horizon").is_empty());
    archive.wait_until_caught_up(&cluster);
    assert_contains(&archive.run(&cluster, "export").expect_code(0), &["new"]);
}

#[test]
#[ignore = "needs etcdctl"]
fn etcdctl_snapshot_restores_cluster() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::DEFAULT);
    let gate = Gate::start(&cluster);
    put_mebibytes(&cluster, 3);
    cluster.client().put_until_acked("last", "words");
    let mut etcdctl = Command::new("etcdctl");
    etcdctl.arg(format!("--endpoints={}:{}", gate.host, gate.etcd_port));
    run(etcdctl.args(["snapshot", "save", "etcd.db"]).current_dir(cluster.directory()))
        .expect_code(0);
    assert_eq!(json_u64(&cluster.ctl("snapshot verify etcd.db --json"), "keys"), 4);
    restore_cluster(&mut cluster, "etcd.db");
    assert_eq!(cluster.client().get("last").as_deref(), Some("words"));
}
