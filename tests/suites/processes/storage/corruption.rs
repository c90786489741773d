//! Tests with corrupt files: a node either repairs itself from its peers or exits with 65.
//!
//! `raft-ctl` exits with 7 if it finds corruption, and with 6 if it rejects an unsafe command.

use std::fs;

use raft_model::Index;
use raft_test_cluster::harness::{
    CONVERGING, Cluster, ClusterSpec, FIRST_ENTRY_OFFSET, NO_LOG_RETENTION, data_files,
    find_in_file, flip_file_bit, json_string_field, make_leader, wait_for_recovery,
};
use rustix::process::Signal;

use crate::storage::snapshots::{compact_logs, take_snapshot, take_snapshots_until};

/// The offset of the second copy in the hard state file and in the identity file.
const SECOND_COPY_OFFSETS: [(&str, u64); 2] = [("hardstate", 32_768), ("identity", 4096)];

/// Stops a running node and corrupts its log before the tail.
pub(crate) fn corrupt_first_segment(cluster: &mut Cluster, id: u16) {
    cluster.node(id).shut_down();
    // Each restart opens a new segment.
    cluster.start_node(id);
    cluster.node(id).wait_for_output("serving");
    cluster.node(id).shut_down();
    flip_file_bit(&data_files(cluster, id, "log", "seg")[0], FIRST_ENTRY_OFFSET);
}

/// Writes 20 keys that start with `prefix`.
fn write_keys(cluster: &Cluster, prefix: &str) {
    let mut client = cluster.client();
    for number in 0..20 {
        client.put_until_acked(&format!("{prefix}-{number}"), "value");
    }
}

/// Checks that the cluster has the keys that `write_keys` wrote for each of `prefixes`.
fn assert_written(cluster: &Cluster, prefixes: &[&str]) {
    let stored = cluster.client().scan();
    for prefix in prefixes {
        for number in 0..20 {
            let key = format!("{prefix}-{number}");
            assert_eq!(stored.get(&key).map(String::as_str), Some("value"), "{key}");
        }
    }
}

/// Returns a three-node cluster in which node 2 has several segments and is stopped.
fn cluster_with_segments() -> Cluster {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    for prefix in ["one", "two", "three"] {
        write_keys(&cluster, prefix);
        cluster.wait_for_convergence();
        cluster.node(2).shut_down();
        cluster.start_node(2);
    }
    write_keys(&cluster, "four");
    cluster.wait_for_convergence();
    cluster.node(2).shut_down();
    assert!(data_files(&cluster, 2, "log", "seg").len() >= 4);
    cluster
}

/// Checks that node 2 counts towards the majority again: the cluster works with it and one other
/// node.
fn assert_node_2_in_quorum(cluster: &mut Cluster) {
    cluster.wait_for_convergence();
    cluster.node(3).kill();
    write_keys(cluster, "with node 2");
    cluster.start_node(3);
    cluster.wait_for_convergence();
    assert_written(cluster, &["with node 2"]);
}

#[test]
fn bit_flip_is_fatal_with_no_repair_and_repaired_by_default() {
    let mut cluster = cluster_with_segments();
    let segment = data_files(&cluster, 2, "log", "seg")[0].clone();
    flip_file_bit(&segment, FIRST_ENTRY_OFFSET);
    let corrupt_bytes = fs::read(&segment).expect("failed to read the file");

    cluster.start_node_with(2, &["--no-repair"]);
    let file_name =
        segment.file_name().expect("the path should have a file name").to_string_lossy();
    cluster
        .node(2)
        .expect_exit(65, &[&file_name, "offset 0x1", "Nothing was changed", "raft-ctl log verify"]);
    assert!(
        fs::read(&segment).expect("failed to read the file") == corrupt_bytes,
        "the file was changed"
    );
    write_keys(&cluster, "meanwhile");

    cluster.start_node(2);
    assert_node_2_in_quorum(&mut cluster);
    assert_written(&cluster, &["one", "two", "three", "four", "meanwhile"]);
    cluster.node(2).wait_for_output("log_repaired");
    let bad_files = data_files(&cluster, 2, "log", "bad");
    assert_eq!(bad_files.len(), 1);
    assert!(
        fs::read(&bad_files[0]).expect("failed to read the file") == corrupt_bytes,
        "the .bad file differs from the corrupt segment"
    );
    cluster.node(2).shut_down();
    cluster.ctl("log verify data/2");
}

#[test]
fn stopped_node_is_repaired_manually_with_plan_and_apply() {
    let mut cluster = cluster_with_segments();
    let segments = data_files(&cluster, 2, "log", "seg");
    flip_file_bit(&segments[0], FIRST_ENTRY_OFFSET);
    flip_file_bit(&segments[2], FIRST_ENTRY_OFFSET);
    let verify_output = cluster.try_ctl("log verify --json data/2").expect_code(7);
    assert_eq!(verify_output.matches("\"kind\":\"corrupt\"").count(), 2, "{verify_output}");
    let plan_json = cluster.ctl("repair plan --json data/2");
    assert!(plan_json.contains("\"possible\":true"), "{plan_json}");
    let plan_hash = json_string_field(&plan_json, "hash").expect("the plan should have a hash");
    let plan_text = cluster.ctl("repair plan data/2");
    assert!(
        plan_text.contains(&format!("raft-ctl repair apply --plan {plan_hash}")),
        "{plan_text}"
    );
    cluster.try_ctl("repair apply --plan 0123456789abcdef data/2").expect_code(6);
    cluster.ctl(&format!("repair apply --dry-run --plan {plan_hash} data/2"));
    assert!(
        data_files(&cluster, 2, "log", "bad").is_empty(),
        "nothing should have been repaired yet"
    );
    let apply_output = cluster.ctl(&format!("repair apply --plan {plan_hash} data/2"));
    assert_eq!(apply_output.matches("repaired").count(), 2, "{apply_output}");
    assert_eq!(data_files(&cluster, 2, "log", "bad").len(), 2);
    cluster.ctl("log verify data/2");
    let empty_plan = cluster.ctl("repair plan data/2");
    assert!(empty_plan.contains("nothing is damaged"), "{empty_plan}");
    cluster.start_node_with(2, &["--no-repair"]);
    assert_node_2_in_quorum(&mut cluster);
    assert_written(&cluster, &["one", "two", "three", "four"]);
    cluster.try_ctl("repair plan data/2").expect_code(6);
}

#[test]
fn any_missing_segment_is_restored() {
    for index in 0..4 {
        let mut cluster = cluster_with_segments();
        let segments = data_files(&cluster, 2, "log", "seg");
        fs::remove_file(&segments[index]).expect("failed to remove the file");
        cluster.start_node(2);
        assert_node_2_in_quorum(&mut cluster);
        assert_written(&cluster, &["one", "two", "three", "four"]);
    }
}

#[test]
fn repair_uses_snapshot_when_peers_have_compacted_the_entries() {
    let mut cluster = Cluster::start_with(&ClusterSpec::default(), NO_LOG_RETENTION);
    write_keys(&cluster, "one");
    cluster.wait_for_convergence();
    cluster.node(2).shut_down();
    let first_segment = data_files(&cluster, 2, "log", "seg")[0].clone();
    for prefix in ["two", "three", "four"] {
        write_keys(&cluster, prefix);
        cluster.ctl("snapshot trigger");
        for id in [1, 3] {
            cluster.node(id).shut_down();
            cluster.start_node(id);
        }
        cluster.wait_for_leader();
    }
    compact_logs(&cluster, &[1, 3], Index(1));
    flip_file_bit(&first_segment, FIRST_ENTRY_OFFSET);
    cluster.start_node(2);
    assert_node_2_in_quorum(&mut cluster);
    assert_written(&cluster, &["one", "two", "three", "four"]);
    cluster.node(2).wait_for_output("log_repaired");
}

#[test]
fn two_nodes_corrupt_at_different_places_are_repaired_from_third() {
    let mut cluster = cluster_with_segments();
    cluster.start_node(2);
    cluster.wait_for_convergence();
    cluster.stop_all(Signal::KILL);
    let last_segment =
        data_files(&cluster, 1, "log", "seg").pop().expect("there should be a segment");
    flip_file_bit(&last_segment, FIRST_ENTRY_OFFSET);
    flip_file_bit(&data_files(&cluster, 2, "log", "seg")[1], FIRST_ENTRY_OFFSET);
    cluster.start_all();
    cluster.wait_for_convergence();
    assert_written(&cluster, &["one", "two", "three", "four"]);
}

#[test]
fn leader_that_reads_corrupt_entry_transfers_leadership_and_repairs_itself() {
    let (election_timeout, extra_settings) = ("2s", "RecentBytes = 1MiB");
    let mut cluster =
        Cluster::start(&ClusterSpec { election_timeout, extra_settings, ..ClusterSpec::default() });
    cluster.wait_for_convergence();
    cluster.node(3).shut_down();
    write_keys(&cluster, "one");
    // Write enough that the leader must read the older entries from disk.
    let mut client = cluster.client();
    for number in 0..40 {
        client.put_until_acked(&format!("long-{number}"), &"v".repeat(100_000));
    }
    make_leader(&cluster, 1);
    let segment = data_files(&cluster, 1, "log", "seg")[0].clone();
    flip_file_bit(&segment, find_in_file(&segment, "one-17"));
    cluster.start_node(3);
    cluster.node(1).wait_for_outputs(&["bad_read", "[transfer]", "file_repaired"]);
    write_keys(&cluster, "two");
    cluster.node(1).kill();
    cluster.start_node_with(1, &["--no-repair"]);
    assert_node_2_in_quorum(&mut cluster);
    assert_written(&cluster, &["one", "two"]);
}

#[test]
fn corrupt_single_node_exits_with_explanation() {
    let mut cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    write_keys(&cluster, "one");
    cluster.node(1).kill();
    let segment = data_files(&cluster, 1, "log", "seg")[0].clone();
    flip_file_bit(&segment, FIRST_ENTRY_OFFSET);
    let corrupt_bytes = fs::read(&segment).expect("failed to read the file");
    cluster.start_node(1);
    cluster.node(1).expect_exit(65, &["It couldn't be repaired: no other node"]);
    assert!(
        fs::read(&segment).expect("failed to read the file") == corrupt_bytes,
        "the file was changed"
    );
    flip_file_bit(&segment, FIRST_ENTRY_OFFSET);
    cluster.start_node(1);
    cluster.wait_for_leader();
    assert_written(&cluster, &["one"]);
}

#[test]
fn node_waiting_for_peers_to_repair_can_be_shut_down() {
    let mut cluster = cluster_with_segments();
    for id in [1, 3] {
        cluster.node(id).kill();
    }
    flip_file_bit(&data_files(&cluster, 2, "log", "seg")[0], FIRST_ENTRY_OFFSET);
    cluster.start_node(2);
    cluster.node(2).wait_for_output("repair_waits");
    cluster.node(2).shut_down();
    cluster.start_all();
    cluster.wait_for_convergence();
    assert_written(&cluster, &["one", "two", "three", "four"]);
}

#[test]
fn one_corrupt_copy_of_hard_state_or_identity_is_tolerated_but_two_are_fatal() {
    let mut cluster = cluster_with_segments();
    for (name, second_offset) in SECOND_COPY_OFFSETS {
        let (path, offsets) = (cluster.data_directory(2).join(name), [70, second_offset + 70]);
        for offset in offsets {
            flip_file_bit(&path, offset);
            cluster.start_node(2);
            cluster.wait_for_convergence();
            cluster.node(2).shut_down();
        }
        offsets.iter().for_each(|offset| flip_file_bit(&path, *offset));
        cluster.start_node(2);
        assert_eq!(cluster.node(2).wait(), 65, "{name}");
        offsets.iter().for_each(|offset| flip_file_bit(&path, *offset));
    }
    cluster.start_node(2);
    cluster.wait_for_convergence();
    assert_written(&cluster, &["one", "two", "three", "four"]);
}

#[test]
fn node_recovers_from_any_corrupt_snapshots() {
    let mut cluster = Cluster::start_with(&ClusterSpec::default(), NO_LOG_RETENTION);
    for prefix in ["one", "two", "three"] {
        write_keys(&cluster, prefix);
        take_snapshot(&cluster);
        cluster.wait_for_convergence();
        for id in 1..=3 {
            cluster.node(id).shut_down();
            cluster.start_node(id);
        }
        cluster.wait_for_convergence();
    }
    for target in ["the newest", "the others", "all"] {
        cluster.node(2).shut_down();
        let snapshots = data_files(&cluster, 2, "snapshots", "snap");
        let (newest, older) = snapshots.split_last().expect("there should be snapshots");
        assert!(!older.is_empty(), "{snapshots:?}");
        if target != "the others" {
            flip_file_bit(newest, 5000);
        }
        if target != "the newest" {
            older.iter().for_each(|path| flip_file_bit(path, 5000));
        }
        cluster.start_node(2);
        cluster.wait_for_convergence();
        assert_written(&cluster, &["one", "two", "three"]);
        // Make sure that the next round has two snapshots again.
        for prefix in ["more", "and more"] {
            write_keys(&cluster, prefix);
            cluster.ctl("snapshot trigger");
        }
        take_snapshots_until(&cluster, "two snapshots", || {
            data_files(&cluster, 2, "snapshots", "snap").len() >= 2
        });
        cluster.wait_for_convergence();
    }
    wait_for_recovery(&cluster, CONVERGING);
}
