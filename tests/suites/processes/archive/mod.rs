//! The continuous backup, as docs/continuous-backup.md describes it.

pub(crate) mod damage;
mod lost_majority;
mod mending;
mod merging;
mod rollbacks;
mod s3;
mod standby;
mod times;
mod traps;
mod undo;
mod upgrade;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use bytes::BytesMut;
use raft_model::{EntryRef, Index};
use raft_state::kv::Machine;
use raft_storage::{Inspection, RealDisk};
use raft_test_cluster::harness::{
    Cluster, Image, NOTHING_STAYS, Process, Ran, Shape, assert_contains, assert_healthy, field,
    number_after, run, wait_for, wait_until,
};
use redis::Commands;
use rustix::process::Signal;

use crate::gate::{Gate, ask};
use crate::load::Load;

/// The archiver prints this once the nodes have answered its first report.
const HAS_REPORTED: &str = "set MaxArchiveAge";

/// A public key of age. Its private key is in `tests/data/versions/archive-1.tar.gz`.
const RECIPIENT: &str = "age1ul60yk8v8sjcc9389082lsy9k0xcajc2up4jtxmgcu3wjrhvvy6qvpms5h";

/// A target, and the environment that commands need for it.
pub(crate) struct Archive {
    target: String,
    environment: Vec<(&'static str, String)>,
}

impl Archive {
    /// A directory within the cluster's.
    pub(crate) fn local() -> Archive {
        Archive { target: "archive".to_owned(), environment: Vec::new() }
    }

    /// Overrides an earlier value.
    fn with_variable(mut self, name: &'static str, value: &str) -> Archive {
        self.environment.push((name, value.to_owned()));
        self
    }

    /// Its archiver stores entries, and audits them, many times as often as usual.
    fn quick(self) -> Archive {
        self.with_variable("RAFT_ARCHIVE_INTERVAL", "50ms")
    }

    /// Puts a key, and waits until it can be restored.
    #[track_caller]
    fn put(&self, cluster: &Cluster, key: &str) {
        cluster.client().put_until_done(key, "value");
        self.wait_until_complete(cluster);
    }

    /// The keys that `backup export` prints with these options.
    #[track_caller]
    fn keys(&self, cluster: &Cluster, options: &str) -> Vec<String> {
        let lines = self.run(cluster, &format!("export {options}")).expect(0);
        lines.lines().filter_map(|line| field(line, "key")).map(str::to_owned).collect()
    }

    /// `line` is a command of `backup` with its arguments, but without the target.
    fn command(&self, cluster: &Cluster, line: &str) -> Command {
        let (name, arguments) = line.split_once(' ').unwrap_or((line, ""));
        let line = format!("backup {name} {} {arguments}", self.target);
        let mut command = cluster.ctl_command(line.trim_end());
        command.envs(self.environment.clone()).env("TMPDIR", cluster.directory());
        command
    }

    pub(crate) fn run(&self, cluster: &Cluster, line: &str) -> Ran {
        run(&mut self.command(cluster, line))
    }

    pub(crate) fn follow(&self, cluster: &Cluster, options: &str) -> Process {
        cluster.launch(self.command(cluster, &format!("follow {options}")), "the archiver")
    }

    /// The objects of `backup ls`, the oldest first.
    fn periods(&self, cluster: &Cluster) -> Vec<String> {
        let listed = self.run(cluster, "ls --json");
        let periods = listed.out.split('{').filter(|object| object.contains("last_index"));
        periods.map(str::to_owned).collect()
    }

    /// Waits until all that is committed by now can be restored. Returns that period.
    #[track_caller]
    pub(crate) fn wait_until_complete(&self, cluster: &Cluster) -> String {
        let commit = cluster.wait_for_leading().commit.0;
        wait_for("the archive to have all entries", || {
            self.periods(cluster).pop().filter(|period| number(period, "last_index") >= commit)
        })
    }

    /// Restores both ends of each period, by index and by time, and an entry between them.
    #[track_caller]
    fn assert_all_offers_restore(&self, cluster: &Cluster) {
        let verified = self.run(cluster, "verify --json").expect(0);
        assert!(number(&verified, "matched_hashes") > 0, "{verified}");
        let restore = |until: &str| {
            let line = format!("restore offered.snap --force --json --until {until}");
            number(&self.run(cluster, &line).expect(0), "index")
        };
        for period in self.periods(cluster) {
            let first = number(&period, "first_index");
            let last = number(&period, "last_index");
            for index in [first, first.midpoint(last), last] {
                assert_eq!(restore(&index.to_string()), index);
            }
            for end in ["from", "until"] {
                let time = field(&period, end).expect("a period has times");
                assert!((first..=last).contains(&restore(time)), "{period}");
            }
        }
        cluster.ctl("snapshot verify offered.snap");
    }
}

#[track_caller]
fn number(json: &str, key: &str) -> u64 {
    number_after(json, &format!("\"{key}\":"))
}

/// The files below a directory whose names end like this, in order.
fn files_in(directory: &Path, end: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
        found.extend(files_in(&path, end));
        found.extend((path.is_file() && path.to_string_lossy().ends_with(end)).then_some(path));
    }
    found.sort();
    found
}

/// The first log file of the local archive that has this text.
fn log_with(cluster: &Cluster, text: &str) -> PathBuf {
    let has_it = |path: &PathBuf| {
        fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text))
    };
    files_in(&cluster.directory().join("archive"), ".log")
        .into_iter()
        .find(has_it)
        .expect("it was archived")
}

#[track_caller]
fn wait_for_alarm(cluster: &Cluster, code: &str) {
    wait_until(code, || cluster.try_ctl("health").out.contains(code));
}

fn put_keys(cluster: &Cluster, prefix: &str, count: usize) {
    let mut client = cluster.client();
    (0..count).for_each(|number| client.put_until_done(&format!("{prefix}{number}"), "value"));
}

/// Writes until the leader has discarded all entries that it has now.
fn compact(cluster: &Cluster) {
    let last = cluster.wait_for_leading().commit;
    wait_until("the log to be compacted", || {
        put_mebibytes(cluster, 2);
        cluster.ctl("snapshot trigger");
        cluster.wait_for_leading().first > last
    });
}

/// As `--until` takes it.
fn date(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time).to_string()
}

fn put_mebibytes(cluster: &Cluster, count: usize) {
    let value = "x".repeat(1 << 20);
    let mut client = cluster.client();
    (0..count).for_each(|number| client.put_until_done(&format!("large-{number}"), &value));
}

/// The state hash after an entry, from nothing but a node's own log. `None` if that ends before it.
fn hash_in_log(directory: &Path, last: Index) -> Option<String> {
    let mut machine = Machine::new();
    let inspection = Inspection::open(RealDisk, directory).expect("it is a data directory");
    let read = inspection.entries(Index(1), last, &mut |stored| {
        let mut bytes = BytesMut::new();
        stored.header.encode(&stored.payload, &mut bytes);
        machine.apply(EntryRef::read(&bytes).expect("it is whole"), &mut BytesMut::new()).is_ok()
    });
    read.expect("the log is intact");
    (machine.applied().index == last).then(|| format!("{:032x}", machine.state_hash()))
}

/// Starts a new cluster from a file, in place of the old one.
pub(crate) fn restore_cluster(cluster: &mut Cluster, file: &str) {
    for id in cluster.ids() {
        if cluster.runs(id) {
            cluster.node(id).kill();
        }
    }
    fs::remove_dir_all(cluster.directory().join("data")).expect("it can be removed");
    cluster.ids().for_each(|id| cluster.start_node_with(id, &["--restore", file]));
    cluster.wait_for_leader();
}

#[test]
fn a_cluster_that_is_destroyed_under_load_comes_back_with_the_hash_that_it_had() {
    let mut cluster = Cluster::start_with(&Shape::USUAL, "[Snapshot]\nKeepEntries = 10000000");
    let archive = Archive::local();
    let mut archiver = archive.follow(&cluster, "");
    let load = Load::running(&cluster);
    archiver.wait_for_output(HAS_REPORTED);
    for _ in 0..2 {
        let leader = cluster.wait_for_leader();
        cluster.node(leader).kill();
        load.wait_for_writes(50);
        cluster.start_all();
    }
    cluster.client().put_until_done("last", "words");
    archive.wait_until_complete(&cluster);
    let leader = cluster.wait_for_leader();
    cluster.end_all(Signal::KILL);
    drop(load);

    let restored = archive.run(&cluster, "restore restored.snap --json").expect(0);
    let hash = hash_in_log(&cluster.data_directory(leader), Index(number(&restored, "index")));
    assert_eq!(field(&restored, "state_hash"), hash.as_deref());
    let in_file = cluster.ctl("snapshot verify restored.snap --json");
    assert_eq!(field(&in_file, "state_hash"), hash.as_deref());
    assert_eq!(archive.periods(&cluster).len(), 1, "elections leave no gap");

    restore_cluster(&mut cluster, "restored.snap");
    assert_eq!(cluster.client().get("last").as_deref(), Some("words"));
    // Neither the old archiver nor a new one mixes the two clusters.
    assert_eq!(archiver.wait(), 6);
    archive.follow(&cluster, "").ends_with(6, &["the archive of another cluster"]);
}

#[test]
fn an_entry_that_is_never_committed_is_never_archived() {
    let mut cluster = Cluster::elected(&Shape { cluster: "CheckQuorum = False", ..Shape::STEADY });
    let archive = Archive::local();
    let first_archiver = archive.follow(&cluster, "");
    archive.wait_until_complete(&cluster);
    drop(first_archiver);
    cluster.client().put_until_done("committed", "yes");
    let leader = cluster.wait_for_leader();
    cluster.wait_for_followers().into_iter().for_each(|id| cluster.node(id).kill());
    let _put = cluster.start_ctl("put doomed yes");
    wait_until("the entry to be stored", || {
        cluster.ctl(&format!("log dump data/{leader}")).contains("doomed")
    });

    let _archiver = archive.follow(&cluster, "");
    wait_until("a file of the new archiver", || {
        archive.run(&cluster, "log").out.contains("committed")
    });
    assert!(!archive.run(&cluster, "log").expect(0).contains("doomed"));
}

#[test]
fn an_operator_finds_a_flushall_and_gets_one_prefix_back_into_the_running_cluster() {
    let cluster = Cluster::elected(&Shape::LONE);
    let gate = Gate::start_with(&cluster, &["--allow-flush"]);
    let archive = Archive::local();
    let _archiver = archive.follow(&cluster, "");
    archive.wait_until_complete(&cluster);
    let mut redis = gate.connect();
    let _: () = redis.rpush("user:jobs", Vec::from_iter(0..2500)).unwrap();
    for command in ["SET other 1", "HSET user:ann age 7", "SET user:token t EX 5000"] {
        let _: () = ask(&mut redis, command).unwrap();
    }
    // The time comes from this machine's clock, as an operator's would.
    archive.wait_until_complete(&cluster);
    let before = run(Command::new("date").arg("+%FT%T.%3N%:z")).expect(0);
    archive.wait_until_complete(&cluster);
    for command in ["FLUSHALL", "SET user:later 1"] {
        let _: () = ask(&mut redis, command).unwrap();
    }
    archive.wait_until_complete(&cluster);

    let search = format!("log --from {} --prefix user: --type del", before.trim());
    let log = archive.run(&cluster, &search).expect(0);
    let harm = log.lines().find(|line| line.contains("FLUSHALL/FLUSHDB 3 keys")).expect(&log);
    let last_good = number_after(harm, "") - 1;
    let exported = archive.run(&cluster, &format!("export user: --until {last_good}")).expect(0);
    let by_time =
        archive.run(&cluster, &format!("export user: --until {}", before.trim())).expect(0);
    assert_eq!(by_time.lines().count(), exported.lines().count());
    fs::write(cluster.directory().join("users.jsonl"), exported).unwrap();
    cluster.ctl("import users.jsonl");
    assert_eq!(ask(&mut redis, "HGET user:ann age"), Ok(7));
    assert_eq!(ask(&mut redis, "LLEN user:jobs"), Ok(2500));
    assert!((4000..=5000).contains(&ask::<i64>(&mut redis, "TTL user:token").unwrap()));
    assert_eq!(ask(&mut redis, "MGET other user:later"), Ok((None::<u8>, 1)));

    let future = archive.run(&cluster, "restore no.snap --until 2099-01-01T00:00Z --json");
    assert_contains(&future.expect(1), &["not_archived", "it has 20"]);
    let files = files_in(cluster.directory(), "");
    assert!(!files.iter().any(|file| file.to_string_lossy().contains("no.snap")), "{files:?}");
}

#[test]
fn an_archiver_continues_after_its_crash_and_reports_what_the_nodes_have_compacted() {
    let cluster = Cluster::start_with(&Shape::LONE, NOTHING_STAYS);
    let archive = Archive::local();
    for value in ["one", "two"] {
        cluster.client().put_until_done("key", value);
        let mut archiver = archive.follow(&cluster, "");
        assert_eq!(number(&archive.wait_until_complete(&cluster), "bases"), 1);
        archiver.kill();
    }
    cluster.client().put_until_done("key", "skipped");
    let skipped = cluster.wait_for_leading().commit;
    compact(&cluster);
    let abandoned = cluster.directory().join("archive/unfinished/raft-archive-abandoned");
    fs::write(&abandoned, "half a file").unwrap();

    let mut archiver = archive.follow(&cluster, "--json");
    archiver.wait_for_outputs(&[r#""event":"gap""#, r#""event":"base""#]);
    cluster.ctl("snapshot trigger");
    archive.wait_until_complete(&cluster);
    assert_eq!(archive.periods(&cluster).len(), 2);
    assert!(!abandoned.exists());
    assert_contains(&archive.run(&cluster, "verify").errors, &["has a gap from"]);
    archive.run(&cluster, &format!("restore no.snap --until {skipped}")).expect(1);
    archive.assert_all_offers_restore(&cluster);
}

#[test]
fn all_nodes_keep_the_entries_that_a_slow_archiver_lacks() {
    let mut cluster = Cluster::elected(&Shape::STEADY);
    let archive = Archive::local();
    let mut archiver = archive.follow(&cluster, "");
    archiver.wait_for_output(HAS_REPORTED);
    archiver.freeze();
    // Two snapshots cover whole files of the log, which the nodes would otherwise remove.
    for _ in 0..4 {
        put_mebibytes(&cluster, 10);
        cluster.ctl("snapshot trigger");
    }
    let leader = cluster.wait_for_leader();
    cluster.node(leader).shut_down();
    archiver.signal(Signal::CONT);
    archive.wait_until_complete(&cluster);
    assert_eq!(archive.periods(&cluster).len(), 1, "{}", archiver.output());
}

#[test]
fn a_follower_sends_the_entries_unless_it_hangs() {
    let mut cluster = Cluster::elected(&Shape::STEADY);
    let followers = cluster.wait_for_followers();
    let archive = Archive::local();
    // Commands of tests would otherwise wait very long for the frozen node.
    let _archiver = archive.follow(&cluster, "--timeout 2s");
    archive.wait_until_complete(&cluster);
    let sender = wait_for("a follower to send entries", || {
        cluster.client().put_until_done("key", "before");
        followers.iter().copied().find(|id| cluster.node(*id).output().contains("log_read"))
    });
    cluster.node(sender).freeze();
    cluster.client().put_until_done("key", "after");
    wait_until("the next write", || archive.run(&cluster, "export").out.contains("after"));
}

#[test]
fn two_archivers_delete_what_has_expired_and_nothing_that_a_restore_needs() {
    let cluster = Cluster::elected(&Shape::LONE);
    let archive = Archive::local();
    let load = Load::running(&cluster);
    let mut archivers = [0, 1].map(|_| archive.follow(&cluster, "--keep 4s --base-interval 2s"));
    let first_index = |period: &str| number(period, "first_index");
    let mut oldest = first_index(&archive.wait_until_complete(&cluster));
    let first_files = files_in(&cluster.directory().join("archive/bases"), ".snap");
    for _ in 0..2 {
        oldest = wait_for("a base to expire", || {
            // A nightly check runs beside the archivers.
            archive.run(&cluster, "verify").expect(0);
            Some(first_index(&archive.periods(&cluster)[0])).filter(|first| *first > oldest)
        });
        let periods = archive.periods(&cluster);
        let limit = run(Command::new("date").args(["-ud", "-4 seconds", "+%FT%T.%3NZ"])).expect(0);
        assert!(field(&periods[0], "from") <= Some(&limit), "{periods:?} at {limit}");
    }
    wait_until("the first base to be deleted", || !first_files[0].exists());
    load.stop_and_check(&cluster);
    archivers.iter_mut().for_each(Process::shut_down);
    archive.assert_all_offers_restore(&cluster);
}

#[test]
fn a_node_misses_an_archiver_that_has_never_reported_or_has_fallen_silent() {
    let mut cluster = Cluster::elected(&Shape { cluster: "MaxArchiveAge = 10s", ..Shape::LONE });
    let archive = Archive::local();
    let health = cluster.try_ctl("health").expect(1);
    assert!(health.contains("archive_old") && !health.contains("age of"), "{health}");
    let mut archiver = archive.follow(&cluster, "");
    assert_healthy(&cluster);
    assert_contains(&cluster.try_ctl("health").out, &["age of the continuous backup"]);
    assert_contains(&cluster.ctl("metrics"), &["\nraft_archive_age_seconds "]);

    archiver.kill();
    wait_for_alarm(&cluster, "archive_old");
    cluster.reconfigure("MaxArchiveAge = 10s", "MaxArchiveAge = off");
    cluster.node(1).signal(Signal::HUP);
    assert_healthy(&cluster);
}

#[test]
fn a_leader_without_a_quorum_does_not_keep_the_archive_young() {
    let settings = "CheckQuorum = False\nMaxArchiveAge = 10s";
    let mut cluster = Cluster::elected(&Shape { cluster: settings, ..Shape::STEADY });
    let archive = Archive::local();
    let _archiver = archive.follow(&cluster, "");
    archive.wait_until_complete(&cluster);
    assert_healthy(&cluster);
    cluster.wait_for_followers().into_iter().for_each(|id| cluster.node(id).kill());
    wait_for_alarm(&cluster, "archive_old");
}

#[test]
fn the_archiver_needs_the_right_backup_and_no_other() {
    let cluster = Cluster::elected(&Shape::LONE);
    for right in ["admin", "backup", "monitor"] {
        cluster.ctl(&format!("role set may-{right} --{right}"));
        cluster.ctl(&format!("user add {right} --role may-{right}"));
        let token = cluster.ctl(&format!("user token {right}"));
        fs::write(cluster.directory().join(right), token).unwrap();
    }
    cluster.ctl("user enable admin --token-file admin");
    let archive = Archive::local();
    archive.follow(&cluster, "--token-file monitor").ends_with(6, &["backup"]);
    let mut archiver = archive.follow(&cluster, "--token-file backup");
    archiver.wait_for_outputs(&["stored a base", HAS_REPORTED]);
    cluster.ctl("put key value --token-file admin");
    archive.wait_until_complete(&cluster);
}

#[test]
#[ignore = "needs root"]
fn an_archiver_outlasts_a_full_target() {
    let cluster = Cluster::elected(&Shape::LONE);
    let directory = cluster.directory().join("archive");
    let _volume = Image::mount_tmpfs(&directory, 8);
    let archive = Archive::local();
    let mut archiver = archive.follow(&cluster, "");
    archive.wait_until_complete(&cluster);
    fs::write(directory.join("filler"), vec![1; 15 << 19]).unwrap();
    put_mebibytes(&cluster, 2);
    archiver.wait_for_output("No space left");
    archive.run(&cluster, "verify").expect(0);

    fs::remove_file(directory.join("filler")).unwrap();
    cluster.ctl("snapshot trigger");
    archive.wait_until_complete(&cluster);
    assert_eq!(archive.periods(&cluster).len(), 1);
    archive.assert_all_offers_restore(&cluster);
}

#[test]
#[ignore = "needs root"]
fn a_target_that_takes_not_even_an_empty_file_is_freed_by_what_expires() {
    let cluster = Cluster::elected(&Shape::LONE);
    let directory = cluster.directory().join("archive");
    let _volume = Image::mount_tmpfs(&directory, 8);
    let archive = Archive::local();
    let archiver = archive.follow(&cluster, "--base-interval 1s");
    wait_until("several bases", || {
        cluster.client().put_until_done("key", "old");
        files_in(&directory, ".snap").len() >= 4
    });
    drop(archiver);
    run(Command::new("mount").args(["-o", "remount,nr_inodes=500"]).arg(&directory)).expect(0);
    let fill = |number: &u32| fs::write(directory.join(number.to_string()), "").is_ok();
    assert!((0..500).take_while(fill).count() < 500);

    cluster.client().put_until_done("key", "new");
    let _archiver = archive.follow(&cluster, "--keep 1s");
    wait_until("the horizon", || !files_in(&directory, ".horizon").is_empty());
    archive.wait_until_complete(&cluster);
    assert_contains(&archive.run(&cluster, "export").expect(0), &["new"]);
}

#[test]
#[ignore = "needs etcdctl"]
fn a_backup_of_etcdctl_restores_a_cluster() {
    let mut cluster = Cluster::elected(&Shape::USUAL);
    let gate = Gate::start(&cluster);
    put_mebibytes(&cluster, 3);
    cluster.client().put_until_done("last", "words");
    let mut etcdctl = Command::new("etcdctl");
    etcdctl.arg(format!("--endpoints={}:{}", gate.host, gate.etcd_port));
    run(etcdctl.args(["snapshot", "save", "etcd.db"]).current_dir(cluster.directory())).expect(0);
    assert_eq!(number(&cluster.ctl("snapshot verify etcd.db --json"), "keys"), 4);
    restore_cluster(&mut cluster, "etcd.db");
    assert_eq!(cluster.client().get("last").as_deref(), Some("words"));
}
