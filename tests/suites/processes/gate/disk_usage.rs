//! Tests of the disk usage of nodes with the default settings, and of their behaviour on a small
//! volume. The writes go through the gate.

use std::fs;

use raft_test_cluster::harness::{Cluster, ClusterSpec, TestVolume, assert_contains, wait_until};
use redis::{Commands, Connection, RedisResult};

use super::Gate;

const MIB: u64 = 1 << 20;
const LARGE_VALUE_BYTES: usize = 512 << 10;

/// The default `MinFreeSpace`, plus 160 MiB for the node.
const SMALL_VOLUME_MIB: u64 = 256 + 160;

fn cluster_with_default_storage(spec: &ClusterSpec) -> Cluster {
    let cluster = Cluster::new(spec);
    cluster.replace_in_config("SegmentSize = 16MiB\nMinFreeSpace = 0\n", "");
    cluster
}

fn single_node_on_small_volume() -> (Cluster, TestVolume, Gate) {
    let mut cluster = cluster_with_default_storage(&ClusterSpec::SINGLE_NODE);
    let volume = TestVolume::mount_tmpfs(&cluster.data_directory(1), SMALL_VOLUME_MIB);
    cluster.start_all();
    cluster.wait_for_leader();
    let gate = Gate::start(&cluster);
    (cluster, volume, gate)
}

/// Returns the total size of a node's segments and snapshots, in MiB.
fn used_mib(cluster: &Cluster, id: u16) -> u64 {
    let dirs = ["log", "snapshots"].map(|name| cluster.data_directory(id).join(name));
    let files = dirs.iter().filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum::<u64>() / MIB
}

/// A value that shares no byte with that of the round before, so that the log holds all of it.
fn value_for_round(round: usize, len: usize) -> Vec<u8> {
    vec![round as u8; len]
}

/// Replaces 6 MiB of data in one pipeline.
fn overwrite_all_keys(connection: &mut Connection, round: usize) {
    let mut pipeline = redis::pipe();
    for key in 0..1536 {
        pipeline.set(key, value_for_round(round, 4096)).ignore();
    }
    pipeline.exec(connection).expect("the command should succeed");
}

#[test]
#[ignore = "needs tools/test"]
fn overwriting_large_value_uses_under_512_mib_while_member_is_down() {
    let mut cluster = cluster_with_default_storage(&ClusterSpec::STABLE_LEADER);
    cluster.start_all();
    let down_node = cluster.wait_for_followers()[0];
    cluster.node(down_node).kill();
    let gate = Gate::start(&cluster);
    let mut connection = gate.connect();
    let mut peak_mib = 0;
    for round in 0..1200 {
        let () = connection
            .set("key", value_for_round(round, LARGE_VALUE_BYTES))
            .expect("the write should succeed");
        peak_mib = cluster.ids().map(|id| used_mib(&cluster, id)).fold(peak_mib, u64::max);
    }
    println!("a node took {peak_mib} MiB");
    assert!(peak_mib < 512, "a node took {peak_mib} MiB");
    cluster.start_node(down_node);
    cluster.wait_for_convergence();
    assert_contains(&cluster.node(down_node).output(), &["up to 5 times the data + 512 MiB"]);
}

#[test]
#[ignore = "needs root"]
fn pipelines_and_large_values_never_fill_small_volume() {
    let (mut cluster, _volume, gate) = single_node_on_small_volume();
    let mut connection = gate.connect();
    for round in 0..40 {
        overwrite_all_keys(&mut connection, round);
    }
    for round in 0..400 {
        let () = connection
            .set("key", value_for_round(round, LARGE_VALUE_BYTES))
            .expect("the write should succeed");
    }
    let output = cluster.node(1).output();
    assert!(!output.contains("_full") && !output.contains("no_room"), "{output}");
    cluster.node(1).kill();
}

#[test]
#[ignore = "needs root"]
fn full_volume_accepts_deletes_and_recovers_without_restart() {
    let (mut cluster, _volume, gate) = single_node_on_small_volume();
    let mut connection = gate.connect();
    let mut set = |key: usize, round: usize| -> RedisResult<()> {
        connection.set(key, value_for_round(round, LARGE_VALUE_BYTES))
    };
    let key_count = (0..400).find(|key| set(*key, 0).is_err()).expect("200 MiB should not fit");
    // Of the 160 MiB, four segments take 4 * 4 MiB and the log takes 64 MiB, which leaves space for
    // 3 * 26 MiB.
    assert!((50..=56).contains(&key_count), "{key_count}");
    assert_eq!(set(key_count, 0).unwrap_err().code(), Some("OOM"));
    for round in 1..400 {
        set(round % key_count, round).expect("an overwrite should succeed");
    }
    assert_contains(&cluster.try_ctl("health").combined(), &["volume_full"]);

    let all_keys: Vec<usize> = (0..key_count).collect();
    assert_eq!(gate.connect().del(all_keys), Ok(key_count));
    for key in 0..key_count / 2 {
        set(key, 0).expect("the deletes should have freed space");
    }
    wait_until("the event", || cluster.node(1).output().contains("volume_has_room"));
    let output = cluster.node(1).output();
    assert!(!output.contains("disk_full") && !output.contains("no_room"), "{output}");
    cluster.node(1).kill();
}
