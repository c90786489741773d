//! Tests that snapshots are identical on all nodes, are sent to lagging followers, are loaded at
//! startup, and are verified.

use std::fs;
use std::path::{Path, PathBuf};

use raft_client::Pipeline;
use raft_model::Index;
use raft_state::kv::Operation;
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, NO_LOG_RETENTION, assert_contains, data_files, flip_file_bit,
    json_string_field, run, wait_for,
};

use crate::load::Load;

/// The number of keys that the tests keep overwriting, so that the log grows but the state doesn't.
pub(crate) const KEY_COUNT: usize = 1000;

/// Puts `count` values of `value_bytes` bytes each, and waits until all are acknowledged.
pub(crate) fn put_many(pipeline: &mut Pipeline, count: usize, value_bytes: usize) {
    let mut value = vec![b'v'; value_bytes];
    for number in 0..count {
        let digits = number.to_string();
        value[..digits.len()].copy_from_slice(digits.as_bytes());
        let key = format!("key-{}", number % KEY_COUNT);
        let put = Operation::Put { key: key.as_bytes(), value: &value };
        while pipeline.submit(&put).is_none() {
            receive_ack(pipeline).expect("a full pipeline should have a pending write");
        }
    }
    while receive_ack(pipeline).is_some() {}
}

/// Waits until the next pending write has succeeded. Returns `None` if no write is pending.
fn receive_ack(pipeline: &mut Pipeline) -> Option<()> {
    let response = wait_for("the response to a write", || pipeline.receive().ok());
    response.map(|(_, result)| {
        result.expect("the write should succeed");
    })
}

fn file_name(path: &Path) -> String {
    path.file_name().expect("the path should have a file name").to_string_lossy().into_owned()
}

/// Triggers a snapshot, and waits until all nodes have the same newest snapshot. Returns its index.
#[track_caller]
pub(crate) fn take_snapshot(cluster: &Cluster) -> Index {
    take_snapshot_without(cluster, None)
}

/// Like `take_snapshot`, but doesn't wait for the node `offline`.
#[track_caller]
fn take_snapshot_without(cluster: &Cluster, offline: Option<u16>) -> Index {
    cluster.ctl("snapshot trigger");
    wait_for("all nodes to have the same newest snapshot", || {
        let newest = |id| Some(cluster.status(id)?.snapshot);
        let running = cluster.ids().filter(|id| Some(*id) != offline);
        let indexes: Option<Vec<Index>> = running.map(newest).collect();
        let indexes = indexes?;
        indexes.iter().all(|index| *index == indexes[0]).then_some(indexes[0])
    })
}

/// Triggers snapshots until `is_done` holds. No fixed number is enough, because a trigger waits
/// only for the leader, and a follower that is still writing one snapshot skips the next.
#[track_caller]
pub(crate) fn take_snapshots_until(
    cluster: &Cluster,
    description: &str,
    is_done: impl Fn() -> bool,
) {
    wait_for(description, || {
        if is_done() {
            return Some(());
        }
        cluster.try_ctl("snapshot trigger");
        None
    });
}

/// Triggers snapshots until the logs of the nodes `ids` start after `through`. The segment of that
/// entry must be complete.
#[track_caller]
pub(crate) fn compact_logs(cluster: &Cluster, ids: &[u16], through: Index) {
    let is_compacted = |id: &u16| cluster.status(*id).is_some_and(|status| status.first > through);
    take_snapshots_until(cluster, "the logs to be compacted", || ids.iter().all(is_compacted));
}

fn flip_middle_bit(path: &Path) {
    flip_file_bit(path, fs::metadata(path).expect("the file should exist").len() / 2);
}

/// Waits until the logs of all running nodes start after `through`.
#[track_caller]
fn wait_until_compacted(cluster: &mut Cluster, through: Index) {
    for id in cluster.ids() {
        if cluster.is_running(id) {
            wait_for("the log to be compacted", || {
                (cluster.status(id)?.first > through).then_some(())
            });
        }
    }
}

#[test]
fn snapshots_at_same_index_are_identical_on_all_nodes() {
    let cluster = Cluster::start(&ClusterSpec::default());
    cluster.client().put_until_acked("greeting", "hello");
    put_many(&mut cluster.pipeline("loader"), 3000, 100);
    let index = take_snapshot(&cluster);
    let snapshots = cluster.ids().map(|id| data_files(&cluster, id, "snapshots", "snap"));
    let snapshots: Vec<Vec<PathBuf>> = snapshots.collect();
    let first_snapshot = &snapshots[0][0];
    let expected_bytes = fs::read(first_snapshot).expect("failed to read the file");
    assert!(
        expected_bytes.len() > 100 * KEY_COUNT,
        "the snapshot has only {} bytes",
        expected_bytes.len()
    );
    for node_snapshots in &snapshots {
        assert_eq!(node_snapshots.len(), 1);
        assert_eq!(file_name(&node_snapshots[0]), file_name(first_snapshot));
        assert!(
            fs::read(&node_snapshots[0]).expect("failed to read the file") == expected_bytes,
            "the snapshots differ"
        );
    }
    let listing = cluster.ctl("snapshot ls --json");
    assert!(listing.contains("\"agree\":true"), "{listing}");
    assert_eq!(listing.matches(&format!("\"index\":{index},")).count(), 3, "{listing}");
}

#[test]
fn lagging_follower_installs_snapshot_and_restarts_from_it() {
    let mut cluster = Cluster::start_with(
        &ClusterSpec::default(),
        &format!("{NO_LOG_RETENTION}\nMinLogSize = 1MiB\nLogRatio = 1"),
    );
    let mut pipeline = cluster.pipeline("loader");
    put_many(&mut pipeline, KEY_COUNT, 200);
    let leader = cluster.wait_for_leader();
    let offline = cluster.ids().find(|id| *id != leader).expect("there should be a follower");
    cluster.wait_for_convergence();
    let last_index = cluster.wait_for_status(offline).last;
    cluster.node(offline).shut_down();
    put_many(&mut pipeline, 100_000, 200);
    for id in cluster.ids().filter(|id| *id != offline) {
        wait_for("the entries that the offline node needs to be compacted", || {
            (cluster.status(id)?.first > last_index.next()).then_some(())
        });
    }

    cluster.start_node(offline);
    cluster.node(offline).wait_for_output("snapshot_installed");
    cluster.wait_for_convergence();
    cluster.node(offline).kill();
    cluster.client().put_until_acked("greeting", "hello");
    cluster.start_node(offline);
    cluster.node(offline).wait_for_output(" bytes) loaded");
    cluster.wait_for_convergence();
    let output = cluster.node(offline).output();
    assert!(
        !output.contains("snapshot_installed"),
        "no second snapshot should be needed: {output}"
    );
}

#[test]
fn snapshot_transfer_resumes_after_receiver_is_killed() {
    // Use small chunks, so that the transfer takes a while.
    let settings = "MaxInflightBytes = 64KiB";
    let mut cluster = Cluster::start_with(
        &ClusterSpec { extra_settings: settings, ..ClusterSpec::default() },
        NO_LOG_RETENTION,
    );
    let leader = cluster.wait_for_leader();
    let offline = cluster.ids().find(|id| *id != leader).expect("there should be a follower");
    cluster.wait_for_convergence();
    cluster.node(offline).kill();
    let mut pipeline = cluster.pipeline("loader");
    let partial_file = wait_for("the node to be killed in the middle of the transfer", || {
        let last_index = cluster.wait_for_status(leader).last;
        for _ in 0..2 {
            put_many(&mut pipeline, KEY_COUNT, 40_000);
            // A node that is still writing the previous snapshot would skip this one.
            take_snapshot_without(&cluster, Some(offline));
        }
        wait_until_compacted(&mut cluster, last_index);
        cluster.start_node(offline);
        // If the transfer completes before this thread runs again, the outer loop retries.
        let partial_file = wait_for("a partial snapshot file", || {
            let is_large = |partial_file: &PathBuf| {
                fs::metadata(partial_file).is_ok_and(|metadata| metadata.len() > 2 << 20)
            };
            let partial_file =
                data_files(&cluster, offline, "snapshots", "part").pop().filter(is_large);
            let is_installed = cluster.node(offline).output().contains("snapshot_installed");
            (partial_file.is_some() || is_installed).then_some(partial_file)
        });
        cluster.node(offline).kill();
        partial_file.filter(|partial_file| partial_file.exists())
    });
    cluster.start_node(offline);
    cluster.node(offline).wait_for_output("snapshot_installed");
    cluster.wait_for_convergence();
    let output = cluster.node(offline).output();
    assert!(output.contains("the transfer goes on"), "{output}");
    assert!(!output.contains("the transfer begins"), "{output}");
    assert!(!partial_file.exists());
}

#[test]
fn node_falls_back_to_older_snapshot_if_newest_is_corrupt() {
    let mut cluster = Cluster::start_with(&ClusterSpec::default(), NO_LOG_RETENTION);
    let mut pipeline = cluster.pipeline("loader");
    for _ in 0..2 {
        put_many(&mut pipeline, 400, 60_000);
        take_snapshot(&cluster);
    }
    wait_until_compacted(&mut cluster, Index(1));
    cluster.wait_for_convergence();
    cluster.node(2).shut_down();
    let snapshots = data_files(&cluster, 2, "snapshots", "snap");
    let [older, newest] = &snapshots[..] else { panic!("expected two snapshots: {snapshots:?}") };
    flip_middle_bit(newest);
    flip_middle_bit(older);
    let corrupt_bytes = fs::read(newest).expect("failed to read the file");

    cluster.start_node_with(2, &["--no-repair"]);
    let verify_hint = format!("`raft-ctl snapshot verify {}`", newest.display());
    cluster
        .node(2)
        .expect_exit(65, &[&file_name(newest), "offset 0x", "Nothing was changed", &verify_hint]);
    assert!(
        fs::read(newest).expect("failed to read the file") == corrupt_bytes,
        "the file was changed"
    );
    let report = run(cluster.ctl_command("snapshot verify --json").arg(newest)).expect_code(7);
    assert!(report.contains("\"kind\":\"corrupt\""), "{report}");
    cluster.client_for([1, 3]).put_until_acked("greeting", "the others go on");

    // Flipping the same bit again repairs the older snapshot.
    flip_middle_bit(older);
    cluster.start_node(2);
    cluster.wait_for_convergence();
    cluster.node(2).wait_for_outputs(&["is damaged", "it is now", "was loaded"]);
    assert!(!newest.exists() && newest.with_extension("bad").exists());
}

#[test]
fn backup_under_load_verifies_and_bit_flip_is_detected() {
    let cluster = Cluster::start(&ClusterSpec::default());
    let load = Load::start_and_warm_up(&cluster);
    let file = cluster.directory().join("backup.snap");
    let save_output = cluster.ctl("snapshot save --trigger --json backup.snap");
    load.wait_for_writes(100);
    let verify_output = cluster.ctl("snapshot verify --json backup.snap");
    assert_contains(
        &verify_output,
        &[
            "\"verdict\":\"ok\"",
            json_string_field(&save_output, "hash").expect("the output should have a hash"),
        ],
    );
    flip_middle_bit(&file);
    let report = cluster.try_ctl("snapshot verify --json backup.snap").expect_code(7);
    assert!(report.contains("\"offset\":"), "{report}");
    load.stop_and_check(&cluster);
}
