//! Tests with full disks, stalled disks and power loss.

use std::fs;
use std::path::Path;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, TestVolume, make_leader, number_after, wait_until,
};
use rustix::process::Signal;

use super::file_systems::mount_xfs;
use super::reuse::write_until_reuse;
use crate::load::Load;

/// The default number of simulated power losses. Set `RAFT_POWER_CUTS=50` for more.
const DEFAULT_POWER_LOSS_COUNT: u32 = 3;

#[test]
#[ignore = "needs root"]
fn acknowledged_writes_survive_power_loss_on_all_nodes() {
    lose_power_under_load("mapping", TestVolume::mount);
}

#[test]
#[ignore = "needs root"]
fn appends_by_system_calls_survive_power_loss_on_all_nodes() {
    lose_power_under_load("auto", TestVolume::mount);
}

#[test]
#[ignore = "needs root, mkfs.xfs and --full"]
fn acknowledged_writes_survive_power_loss_on_xfs() {
    lose_power_under_load("mapping", mount_xfs);
}

#[test]
fn large_appends_go_where_the_setting_says_and_survive_a_kill() {
    for (append, is_mapped) in [("auto", false), ("mapping", true)] {
        let mut cluster = cluster_with_append(append);
        cluster.start_all();
        // First in a new directory, then in a recovered one.
        for letter in ["v", "w"] {
            let value = letter.repeat(900_000);
            cluster.client().put_until_acked("large", &value);
            let leader = cluster.wait_for_leader();
            cluster.wait_for_convergence();
            wait_until("the leader's sync", || {
                cluster.status(leader).is_some_and(|status| status.durable >= status.commit)
            });
            let written_by_calls = bytes_written_by_log_thread(&mut cluster, leader);
            assert_eq!(written_by_calls < 900_000, is_mapped, "{written_by_calls}");
            cluster.stop_all(Signal::KILL);
            cluster.start_all();
            cluster.wait_for_leader();
            assert!(cluster.client().get("large") == Some(value));
        }
    }
}

/// Counts only system calls, not stores through a mapping.
fn bytes_written_by_log_thread(cluster: &mut Cluster, id: u16) -> u64 {
    let pid = cluster.node(id).pid().as_raw_nonzero();
    let read = |thread: &fs::DirEntry, file| {
        fs::read_to_string(thread.path().join(file)).unwrap_or_default()
    };
    let mut threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the node runs").flatten();
    let log_thread = threads.find(|thread| read(thread, "comm") == "raft-log\n");
    number_after(&read(&log_thread.expect("the node has a log thread"), "io"), "wchar:")
}

fn cluster_with_append(append: &str) -> Cluster {
    let cluster = Cluster::new(&ClusterSpec::default());
    cluster.replace_in_config("[Storage]", &format!("[Storage]\nAppend = {append}"));
    cluster
}

/// Every second power loss hits reused segments.
fn lose_power_under_load(append: &str, mount: fn(&Path, u64) -> TestVolume) {
    let mut cluster = cluster_with_append(append);
    let volumes = Vec::from_iter(cluster.ids().map(|id| mount(&cluster.data_directory(id), 160)));
    let rounds = std::env::var("RAFT_POWER_CUTS").ok().and_then(|rounds| rounds.parse().ok());
    cluster.start_all();
    cluster.wait_for_leader();
    let load = Load::start(&cluster, 4);
    for round in 0..rounds.unwrap_or(DEFAULT_POWER_LOSS_COUNT) {
        if round % 2 == 1 {
            write_until_reuse(&cluster);
        }
        // Vary the number of writes between power losses.
        load.wait_for_writes(40 + 17 * u64::from(round % 7));
        // The settings differ only for large blocks.
        let large = round.to_string().repeat(100_000);
        cluster.client().put_until_acked("large", &large);
        TestVolume::simulate_power_loss(&volumes);
        for id in cluster.ids() {
            // A node that has nothing to write doesn't notice the power loss.
            if cluster.is_running(id) {
                cluster.node(id).kill();
            }
        }
        volumes.iter().for_each(TestVolume::remount);
        cluster.start_all();
        cluster.wait_for_leader();
        assert!(cluster.client().get("large") == Some(large));
    }
    load.wait_for_writes(20);
    load.stop_and_check(&cluster);
    cluster.wait_for_convergence();
    cluster.stop_all(Signal::KILL);
}

#[test]
#[ignore = "needs root"]
fn leader_on_full_ext4_transfers_leadership_and_resumes_with_free_space() {
    let (mut cluster, volume) = Cluster::start_on_volume(&ClusterSpec::DEFAULT, TestVolume::mount);
    let mut client = cluster.client();
    client.put_until_acked("greeting", "hello");
    cluster.fill_volume(&volume);
    for number in 0..10 {
        client.put_until_acked(&format!("key-{number}"), "small");
    }
    assert!(cluster.is_running(1), "the node should wait for free space");
    // The node also starts without free space, repeatedly, and votes.
    for _ in 0..2 {
        cluster.node(1).kill();
        cluster.start_node(1);
        cluster.node(1).wait_for_output("the log accepts no entries until space is freed");
        wait_until("node 1 to vote", || {
            make_leader(&cluster, 2);
            make_leader(&cluster, 3);
            cluster.node(1).output().contains(" voted for node ")
        });
    }
    client.put_until_acked("greeting", "hello to two");
    volume.release_space();
    cluster.node(1).wait_for_output("disk_has_room");
    cluster.wait_for_convergence();
    client.put_until_acked("greeting", "hello again");
    cluster.node(1).kill();
}

#[test]
#[ignore = "needs root"]
fn disk_stall_deposes_leader_but_is_harmless_on_follower() {
    let (mut cluster, volume) = Cluster::start_on_volume(&ClusterSpec::DEFAULT, TestVolume::mount);
    let load = Load::start(&cluster, 2);
    for is_leader in [true, false] {
        make_leader(&cluster, if is_leader { 1 } else { 2 });
        load.wait_for_writes(10);
        volume.freeze();
        if is_leader {
            cluster.wait_for_successor(1);
        }
        load.wait_for_writes(20);
        volume.thaw();
        load.wait_for_writes(10);
        assert!(cluster.is_running(1), "the node should continue without a restart");
    }
    load.stop_and_check(&cluster);
    cluster.wait_for_convergence();
    cluster.node(1).kill();
}

#[test]
#[ignore = "needs root"]
fn long_disk_stall_exits_with_dedicated_code() {
    let (mut cluster, volume) = Cluster::start_on_volume(&ClusterSpec::DEFAULT, TestVolume::mount);
    make_leader(&cluster, 2);
    let load = Load::start_and_warm_up(&cluster);
    volume.freeze();
    cluster.node(1).wait_for_output("the disk has not finished an operation");
    // The process can't exit while one of its threads is blocked on the disk.
    volume.thaw();
    assert_eq!(cluster.node(1).wait(), 76);
    cluster.start_node(1);
    cluster.wait_for_convergence();
    load.stop_and_check(&cluster);
    cluster.node(1).kill();
}
