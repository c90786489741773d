//! Tests in which single files of running nodes are deleted or damaged, or the end of a log is lost.
//! lost_files.rs of the suite `driver` searches through many more cases.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use raft_test_cluster::harness::{
    CONVERGING, Cluster, ClusterSpec, FIRST_ENTRY_OFFSET, REJOINING, assert_contains, data_files,
    find_in_file, flip_file_bit, make_leader, run, wait_for_recovery, wait_until,
    wait_with_timeout,
};
use rustix::process::Signal;

use super::reuse::{write_and_compact, write_until_reuse};
use crate::identity::recover_from;

/// Runs `rm -rf` with the shell patterns in the data directory of every node.
fn remove_on_all_nodes(cluster: &Cluster, patterns: &str) {
    for id in cluster.ids() {
        let mut shell = Command::new("sh");
        // A node may put a file into a directory that is being removed.
        let script = format!("ls -d {patterns} && {{ rm -rf {patterns} || true; }}");
        run(shell.args(["-c", &script]).current_dir(cluster.data_directory(id))).expect_code(0);
    }
}

fn repair_count(cluster: &mut Cluster, id: u16) -> usize {
    cluster.node(id).output().matches("file_repaired").count()
}

fn assert_survives_kill(cluster: &mut Cluster) {
    let stored = cluster.client().scan();
    assert!(cluster.ids().all(|id| cluster.is_running(id)));
    cluster.stop_all(Signal::KILL);
    for id in cluster.ids() {
        cluster.start_node_with(id, &["--no-repair"]);
    }
    cluster.wait_for_convergence();
    assert!(cluster.client().scan() == stored);
}

#[test]
fn nodes_replace_the_files_that_were_deleted_on_all_hosts() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    write_until_reuse(&cluster);
    for (patterns, repairs) in [
        ("snapshots/*.snap LOCK events.jsonl", 1),
        ("log/*.seg identity hardstate lineage", 4),
        ("log snapshots", 2),
    ] {
        cluster.client().put_until_acked(patterns, "deleted");
        cluster.wait_for_convergence();
        let before = Vec::from_iter(cluster.ids().map(|id| repair_count(&mut cluster, id)));
        remove_on_all_nodes(&cluster, patterns);
        for (id, before) in cluster.ids().zip(before) {
            wait_until("the repairs", || repair_count(&mut cluster, id) >= before + repairs);
            for name in ["LOCK", "events.jsonl", "lineage"] {
                wait_until(name, || cluster.data_directory(id).join(name).exists());
            }
            let lock = cluster.data_directory(id).join("LOCK");
            wait_until("the lock", || File::open(&lock).unwrap().try_lock().is_err());
        }
        wait_for_recovery(&cluster, &[CONVERGING, &["bad_read"]].concat());
        assert_survives_kill(&mut cluster);
    }
}

#[test]
fn files_that_a_node_does_not_need_never_stop_it() {
    let mut cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    write_until_reuse(&cluster);
    let (mut round, mut reusable_count) = (0, 0);
    wait_until("three rounds with files for reuse", || {
        round += 1;
        write_and_compact(&cluster, round);
        let mut unneeded = data_files(&cluster, 1, "log", "spare");
        reusable_count += usize::from(!unneeded.is_empty());
        unneeded.extend(data_files(&cluster, 1, "log", "tmp"));
        unneeded.extend(data_files(&cluster, 1, "snapshots", "snap").into_iter().rev().skip(1));
        // The node may be faster.
        unneeded.iter().for_each(|path| drop(fs::remove_file(path)));
        reusable_count == 3
    });
    write_until_reuse(&cluster);
    assert_survives_kill(&mut cluster);
}

#[test]
fn files_of_other_programs_are_left_alone_and_leave_the_volume_measured() {
    let mut cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    cluster.wait_for_leader();
    let directory = cluster.data_directory(1);
    let files = ["notes.tmp", "log/upload.tmp", "snapshots/1.tmp"].map(|name| directory.join(name));
    files.iter().for_each(|path| fs::write(path, "mine").unwrap());
    symlink("nowhere", directory.join("snapshots/latest")).unwrap();
    run(Command::new("mkfifo").arg(directory.join("snapshots/pipe"))).expect_code(0);
    assert_survives_kill(&mut cluster);
    // A node reuses segments only once it has measured its volume.
    write_until_reuse(&cluster);
    assert!(files.iter().all(|path| path.exists()));
}

#[test]
#[ignore = "needs --full"]
fn scrub_finds_and_repairs_damage_on_a_real_disk() {
    let mut cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    write_until_reuse(&cluster);
    let directory = cluster.data_directory(1);
    flip_file_bit(data_files(&cluster, 1, "snapshots", "snap").pop().unwrap(), 100_000);
    flip_file_bit(data_files(&cluster, 1, "log", "seg").pop().unwrap(), FIRST_ENTRY_OFFSET);
    ["identity", "hardstate"].iter().for_each(|name| flip_file_bit(directory.join(name), 100));
    let is_repaired = || (repair_count(&mut cluster, 1) >= 4).then_some(());
    wait_with_timeout(Duration::from_secs(180), "the scrub", is_repaired);
    assert_survives_kill(&mut cluster);
}

/// `rsync` compares the length, and the modification time in whole seconds.
#[test]
fn files_that_have_changed_before_a_clean_stop_look_changed_to_rsync() {
    let mut cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    let look = |path: &PathBuf| {
        let (metadata, contents) = (fs::metadata(path).unwrap(), fs::read(path).unwrap());
        ((metadata.len(), metadata.mtime()), contents)
    };
    // Most rounds take place within one second.
    for _ in 0..3 {
        cluster.client().put_until_acked("key", "first pass");
        let mut paths = data_files(&cluster, 1, "log", "seg");
        paths.push(cluster.data_directory(1).join("hardstate"));
        let first_pass = Vec::from_iter(paths.iter().map(look));
        cluster.client().put_until_acked("key", "second pass");
        cluster.node(1).shut_down();
        for (path, (old_look, old_contents)) in paths.iter().zip(first_pass) {
            let (new_look, new_contents) = look(path);
            assert!(new_look != old_look || new_contents == old_contents, "{}", path.display());
        }
        cluster.start_node(1);
    }
}

/// Makes an acknowledged write, and waits until the running nodes have stored that it is committed.
fn write_last_key(cluster: &mut Cluster) {
    cluster.client().put_until_acked("earlier", "kept");
    cluster.client().put_until_acked("last", "the last value");
    let commit = cluster.wait_for_leader_status().commit.0;
    for id in Vec::from_iter(cluster.ids().filter(|id| cluster.is_running(*id))) {
        wait_until("the commit index to be stored", || {
            let lineage = fs::read(cluster.data_directory(id).join("lineage")).unwrap_or_default();
            lineage.get(72..80).is_some_and(|index| {
                u64::from_le_bytes(index.try_into().expect("8 bytes")) >= commit
            })
        });
    }
}

/// Overwrites a killed node's log from the last write on, so that no mark shows it to be durable.
fn destroy_end_of_log(cluster: &Cluster, id: u16) {
    let segment = data_files(cluster, id, "log", "seg").pop().expect("there is a segment");
    let offset = find_in_file(&segment, "the last value");
    let file = File::options().write(true).open(segment).expect("failed to open the segment");
    file.write_all_at(&[0xa5; 16_384], offset).expect("failed to overwrite the segment");
}

#[test]
fn sole_voter_that_has_lost_acknowledged_writes_exits_until_the_loss_is_accepted() {
    let mut cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    write_last_key(&mut cluster);
    cluster.node(1).kill();
    destroy_end_of_log(&cluster, 1);
    let verified = cluster.try_ctl("log verify data/1").expect_code(7);
    assert_contains(&verified, &["but it had the committed entry"]);
    for _ in 0..2 {
        cluster.start_node(1);
        cluster.node(1).expect_exit(65, &["acknowledged writes are lost", "raft-ctl recover plan"]);
    }
    recover_from(&mut cluster, &[1]);
    cluster.wait_for_leader();
    assert_eq!(Vec::from_iter(cluster.client().scan().into_keys()), ["earlier"]);
}

#[test]
fn loss_of_unsynced_writes_stops_no_node() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    cluster.start_node_with(1, &["--set", "Storage.Sync=none"]);
    write_last_key(&mut cluster);
    cluster.node(1).kill();
    destroy_end_of_log(&cluster, 1);
    cluster.start_node(1);
    wait_for_recovery(&cluster, CONVERGING);
    assert_eq!(cluster.client().get("last"), None);
}

/// Returns a stopped cluster in which only nodes 1 and 2 have had the last write.
fn cluster_with_write_on_two_nodes() -> Cluster {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    cluster.wait_for_convergence();
    make_leader(&cluster, 1);
    cluster.node(3).shut_down();
    write_last_key(&mut cluster);
    [1, 2].into_iter().for_each(|id| cluster.node(id).kill());
    cluster
}

#[test]
fn node_that_has_lost_acknowledged_writes_waits_for_one_that_has_them() {
    let mut cluster = cluster_with_write_on_two_nodes();
    destroy_end_of_log(&cluster, 1);
    // The second start shows that the node remembers the loss.
    for is_restart in [false, true] {
        if is_restart {
            [1, 3].into_iter().for_each(|id| cluster.node(id).kill());
        }
        cluster.start_node(1);
        cluster.start_node(3);
        wait_until("the advice", || {
            let health = cluster.try_ctl("health").combined();
            health.contains("has lost the committed entry") && health.contains("Start node 2")
        });
    }
    cluster.start_node(2);
    wait_for_recovery(&cluster, &[CONVERGING, REJOINING].concat());
    assert_eq!(cluster.client().get("last").as_deref(), Some("the last value"));
}

#[test]
fn cluster_that_has_lost_acknowledged_writes_goes_on_and_fails_health() {
    let mut cluster = cluster_with_write_on_two_nodes();
    [1, 2].into_iter().for_each(|id| destroy_end_of_log(&cluster, id));
    for is_restart in [false, true] {
        if is_restart {
            cluster.stop_all(Signal::KILL);
        }
        cluster.start_all();
        cluster.client().put_until_acked("later", "write");
        wait_until("both nodes to report the loss", || {
            cluster.try_ctl("health --json").combined().matches(r#""code":"writes_lost""#).count()
                >= 2
        });
    }
    assert_eq!(cluster.client().get("last"), None);
    for id in [1, 2] {
        fs::remove_dir_all(cluster.data_directory(id).join("set-aside")).unwrap();
    }
    wait_for_recovery(&cluster, &[CONVERGING, &["writes_lost"]].concat());
}
