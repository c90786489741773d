//! Tests that nodes reuse their log segments.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, PreviousRelease, TestVolume, data_files, run, wait_until,
};
use rustix::process::Signal;

/// Whether a segment has the format of a reused one.
fn is_reused(path: &PathBuf) -> bool {
    let mut head = [0; 9];
    // The node may have compacted it just now.
    File::open(path).and_then(|mut file| file.read_exact(&mut head)).is_ok() && head[8] == 3
}

/// Writes about 4 MiB, and lets the nodes compact their logs. Returns the last value.
pub(super) fn write_and_compact(cluster: &Cluster, round: usize) -> String {
    let value = format!("{round:010}").repeat(90_000);
    let mut client = cluster.client();
    for _ in 0..5 {
        client.put_until_acked("filler", &value);
    }
    cluster.try_ctl("snapshot trigger");
    value
}

/// Writes until each node appends to a reused segment.
pub(super) fn write_until_reuse(cluster: &Cluster) {
    let mut round = 0;
    wait_until("all nodes to reuse a segment", || {
        round += 1;
        write_and_compact(cluster, round);
        cluster.ids().all(|id| data_files(cluster, id, "log", "seg").last().is_some_and(is_reused))
    });
}

/// The files below `directory` that contain `text`.
fn files_with(directory: &Path, text: &str) -> Vec<String> {
    let output = run(Command::new("grep").args(["-rlF", text]).arg(directory));
    output.stdout.lines().map(str::to_owned).collect()
}

/// Follows the steps in security.md.
#[test]
fn documented_steps_remove_deleted_value_from_all_files() {
    const SECRET: &str = "a value that must be forgotten";
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let directory = cluster.data_directory(1);
    let restart = |cluster: &mut Cluster| {
        cluster.stop_all(Signal::TERM);
        cluster.start_node(1);
        cluster.wait_for_leader();
    };
    cluster.start_node(1);
    for round in 0..6 {
        cluster.client().put_until_acked("secret", SECRET);
        write_and_compact(&cluster, round);
    }
    cluster.ctl("del secret");
    assert!(files_with(&directory, SECRET).len() > 2, "the log and the snapshots have the value");

    restart(&mut cluster);
    for value in ["one", "two"] {
        cluster.client().put_until_acked("any", value);
        cluster.ctl("snapshot trigger");
    }
    restart(&mut cluster);
    assert_eq!(files_with(&directory, SECRET), [""; 0]);
}

/// Lets a pinned node reuse its segments, lets `crash` end it, and starts the previous release on
/// its data.
fn downgrade_after(cluster: &mut Cluster, crash: impl FnOnce(&mut Cluster)) {
    let old_build = PreviousRelease::built();
    let setting = format!("Cluster.MaxFeatureLevel={}", PreviousRelease::FEATURE_LEVEL);
    cluster.start_node_with(1, &["--set", &setting, "--set", "Storage.SegmentSize=16MiB"]);
    let values = Vec::from_iter((0..10).map(|round| write_and_compact(cluster, round)));
    crash(cluster);
    cluster.start_node_with_binary(1, &old_build.raft_binary());
    cluster.wait_for_leader();
    assert!(cluster.client().get("filler").as_ref() == values.last());
}

#[test]
#[ignore = "needs the git history"]
fn pinned_node_can_be_downgraded_after_a_kill() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    downgrade_after(&mut cluster, |cluster| drop(cluster.stop_all(Signal::KILL)));
}

#[test]
#[ignore = "needs root, the git history and --full"]
fn pinned_node_can_be_downgraded_after_a_power_loss() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let volumes = [TestVolume::mount(&cluster.data_directory(1), 160)];
    downgrade_after(&mut cluster, |cluster| {
        TestVolume::simulate_power_loss(&volumes);
        if cluster.is_running(1) {
            cluster.node(1).kill();
        }
        volumes[0].remount();
    });
    cluster.stop_all(Signal::KILL);
}
