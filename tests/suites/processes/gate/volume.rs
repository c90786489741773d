//! How much disk space nodes take with the default settings, and what they do on a small volume.

use std::fs;

use raft_test_cluster::harness::{Cluster, Image, Shape, assert_contains, wait_until};
use redis::{Commands, Connection, RedisResult};

use super::Gate;

const MIB: u64 = 1 << 20;
const LONG_VALUE_BYTES: usize = 512 << 10;

/// The default of `MinFreeSpace`, and 160 MiB for the node.
const SMALL_VOLUME_MIB: u64 = 256 + 160;

fn with_default_storage(shape: &Shape) -> Cluster {
    let cluster = Cluster::new(shape);
    cluster.reconfigure("SegmentSize = 16MiB\nMinFreeSpace = 0\n", "");
    cluster
}

fn lone_node_on_small_volume() -> (Cluster, Image, Gate) {
    let mut cluster = with_default_storage(&Shape::LONE);
    let volume = Image::mount_tmpfs(&cluster.data_directory(1), SMALL_VOLUME_MIB);
    cluster.start_all();
    cluster.wait_for_leader();
    let gate = Gate::start(&cluster);
    (cluster, volume, gate)
}

/// The length of all segments and snapshots of a node.
fn taken_mib(cluster: &Cluster, id: u16) -> u64 {
    let folders = ["log", "snapshots"].map(|name| cluster.data_directory(id).join(name));
    let files = folders.iter().filter_map(|folder| fs::read_dir(folder).ok()).flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum::<u64>() / MIB
}

/// A value that shares no byte with that of the round before, so that the log holds all of it.
fn value(round: usize, bytes: usize) -> Vec<u8> {
    vec![round as u8; bytes]
}

/// Replaces 6 MiB of data in one pipeline.
fn replace_all(connection: &mut Connection, round: usize) {
    let mut pipeline = redis::pipe();
    for key in 0..1536 {
        pipeline.set(key, value(round, 4096)).ignore();
    }
    pipeline.exec(connection).expect("all are set");
}

#[test]
#[ignore = "needs tools/test"]
fn one_long_key_takes_less_than_512_mib_also_while_a_member_is_down() {
    let mut cluster = with_default_storage(&Shape::STEADY);
    cluster.start_all();
    let down = cluster.wait_for_followers()[0];
    cluster.node(down).kill();
    let gate = Gate::start(&cluster);
    let mut connection = gate.connect();
    let mut most_mib = 0;
    for round in 0..1200 {
        let () = connection.set("key", value(round, LONG_VALUE_BYTES)).expect("it is set");
        most_mib = cluster.ids().map(|id| taken_mib(&cluster, id)).fold(most_mib, u64::max);
    }
    println!("a node took {most_mib} MiB");
    assert!(most_mib < 512, "a node took {most_mib} MiB");
    cluster.start_node(down);
    cluster.wait_until_all_have_caught_up();
    assert_contains(&cluster.node(down).output(), &["up to 5 times the data + 512 MiB"]);
}

#[test]
#[ignore = "needs root"]
fn pipelines_and_a_long_key_never_fill_a_small_volume() {
    let (mut cluster, _volume, gate) = lone_node_on_small_volume();
    let mut connection = gate.connect();
    for round in 0..40 {
        replace_all(&mut connection, round);
    }
    for round in 0..400 {
        let () = connection.set("key", value(round, LONG_VALUE_BYTES)).expect("it is set");
    }
    let output = cluster.node(1).output();
    assert!(!output.contains("_full") && !output.contains("no_room"), "{output}");
    cluster.node(1).kill();
}

#[test]
#[ignore = "needs root"]
fn a_volume_that_is_full_of_data_takes_deletions_and_recovers_without_a_restart() {
    let (mut cluster, _volume, gate) = lone_node_on_small_volume();
    let mut connection = gate.connect();
    let mut set = |key: usize, round: usize| -> RedisResult<()> {
        connection.set(key, value(round, LONG_VALUE_BYTES))
    };
    let keys = (0..400).find(|key| set(*key, 0).is_err()).expect("200 MiB don't fit");
    // Four segments of 4 MiB and 64 MiB for the log leave room for three times 26 MiB.
    assert!((50..=56).contains(&keys), "{keys}");
    assert_eq!(set(keys, 0).unwrap_err().code(), Some("OOM"));
    for round in 1..400 {
        set(round % keys, round).expect("a value is replaced");
    }
    assert_contains(&cluster.try_ctl("health").all(), &["volume_full"]);

    let all: Vec<usize> = (0..keys).collect();
    assert_eq!(gate.connect().del(all), Ok(keys));
    for key in 0..keys / 2 {
        set(key, 0).expect("there is room again");
    }
    wait_until("the event", || cluster.node(1).output().contains("volume_has_room"));
    let output = cluster.node(1).output();
    assert!(!output.contains("disk_full") && !output.contains("no_room"), "{output}");
    cluster.node(1).kill();
}
