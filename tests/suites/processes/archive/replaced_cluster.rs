//! Tests that the archiver (see mod.rs) exits when another cluster has replaced its own, but not
//! because a single address leads to another cluster.

use raft_test_cluster::harness::{Cluster, ClusterSpec, Process, make_leader, wait_until};
use rustix::process::Signal;

use super::{Archive, wait_for_first_report};

/// Starts an archiver, and waits until it is bound to the cluster.
fn start_archiver(cluster: &Cluster) -> Process {
    let mut archiver = Archive::local().with_short_interval().start_archiver(cluster, "");
    archiver.wait_for_output("stored a full backup");
    wait_for_first_report(cluster);
    archiver
}

/// Replaces a stopped node with a cluster of its own, which is restored from `backup.snap`.
fn restore_alone(cluster: &mut Cluster, id: u16) {
    let (config, data) = (cluster.write_single_node_config(id), format!("restored-{id}"));
    cluster.start_node_with_config(id, &config, &["--data", &data, "--restore", "backup.snap"]);
    cluster.client_for([id]).put_until_acked("restored", "yes");
}

fn start_cluster_with_backup() -> Cluster {
    let cluster = Cluster::start_and_elect(&ClusterSpec { node_count: 3, ..ClusterSpec::DEFAULT });
    cluster.ctl("snapshot save backup.snap --trigger");
    cluster
}

#[test]
fn archiver_and_readers_exit_after_a_restore_to_fewer_nodes() {
    let mut cluster = start_cluster_with_backup();
    let mut archiver = start_archiver(&cluster);
    cluster.write_remote_config();
    let mut tail = cluster.start_ctl("-c remote.ini -n 1 log tail --follow");
    let mut watch = cluster.start_ctl("watch key --since 1 --timeout 5s");
    cluster.client().put_until_acked("key", "before");
    [&mut tail, &mut watch].into_iter().for_each(|reader| reader.wait_for_output("before"));
    // The watch would give up if the restore took longer than its timeout.
    watch.freeze();
    cluster.stop_all(Signal::KILL);
    restore_alone(&mut cluster, 1);
    watch.signal(Signal::CONT);
    tail.expect_exit(6, &["cluster"]);
    watch.wait_for_output("replaced or restored");
    archiver.expect_exit(6, &["this is cluster"]);
}

#[test]
fn archiver_exits_after_a_restore_although_an_old_node_still_runs() {
    let mut cluster = start_cluster_with_backup();
    let mut archiver = start_archiver(&cluster);
    [1, 2].into_iter().for_each(|id| cluster.node(id).kill());
    [1, 2].into_iter().for_each(|id| restore_alone(&mut cluster, id));
    archiver.expect_exit(6, &["this is cluster"]);
}

#[test]
fn archiver_outlasts_an_outage_although_one_address_was_reassigned() {
    let mut cluster = start_cluster_with_backup();
    let mut archiver = start_archiver(&cluster);
    cluster.node(3).kill();
    restore_alone(&mut cluster, 3);
    archiver.wait_for_output("belongs to another cluster");
    [1, 2].into_iter().for_each(|id| cluster.node(id).kill());
    archiver.wait_for_output("none of 2 nodes responds");
    cluster.start_all();
    cluster.client_for([1, 2]).put_until_acked("key", "after");
    wait_until("the write", || Archive::local().run(&cluster, "export").stdout.contains("after"));
}

#[test]
fn archiver_does_not_count_reassigned_addresses_that_a_survivor_still_lists() {
    // The archiver doesn't repeat a warning within a minute, so it mustn't miss a leader before the
    // outage.
    let spec = ClusterSpec { node_count: 5, ..ClusterSpec::STABLE_LEADER };
    let mut cluster = Cluster::start_and_elect(&spec);
    make_leader(&cluster, 1);
    cluster.ctl("snapshot save backup.snap");
    let mut archiver = start_archiver(&cluster);
    for id in [4, 5] {
        cluster.node(id).kill();
        restore_alone(&mut cluster, id);
        let (host, port) = cluster.address(id);
        archiver.wait_for_output(&format!("{host}:{port} belongs to another cluster"));
    }
    archiver.signal(Signal::STOP);
    [1, 2, 3].into_iter().for_each(|id| cluster.node(id).kill());
    archiver.signal(Signal::CONT);
    archiver.wait_for_output("none of 3 nodes responds");
    let outage_start = archiver.output().len();
    cluster.start_node(1);
    wait_until("the archiver to judge the cluster", || {
        assert!(archiver.is_running(), "the archiver has exited");
        archiver.output()[outage_start..].contains("no leader")
    });
    cluster.start_all();
    cluster.client_for([1, 2, 3]).put_until_acked("key", "after");
    wait_until("the write", || Archive::local().run(&cluster, "export").stdout.contains("after"));
}
