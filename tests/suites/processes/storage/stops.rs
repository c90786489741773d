//! Tests that a stop is reported as clean if and only if the node has closed its files.

use std::fs;

use raft_node::embedded::{Node, Options};
use raft_node::machine::{Context, SerdeMachine};
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, Process, TestVolume, assert_contains, raft_command, wait_until,
};
use rustix::process::Signal;

use super::syncs::start_with_lineage_fault;

const SHORT_TIMEOUT: ClusterSpec =
    ClusterSpec { extra_settings: "ShutdownTimeout = 200ms", ..ClusterSpec::SINGLE_NODE };
const UNFINISHED: &str = "didn't close its files within ShutdownTimeout";

fn cluster_on_volume() -> (Cluster, TestVolume) {
    let cluster = Cluster::new(&SHORT_TIMEOUT);
    let volume = TestVolume::mount(&cluster.data_directory(1), 96);
    (cluster, volume)
}

fn assert_stop_fails(process: &mut Process, volume: &TestVolume) {
    volume.freeze();
    process.signal(Signal::TERM);
    process.wait_for_output(UNFINISHED);
    // The process can't exit while one of its threads is blocked on the disk.
    volume.thaw();
    assert_eq!(process.wait(), 76);
    assert!(!process.output().contains("cleanly"), "{}", process.output());
}

#[test]
#[ignore = "needs root"]
fn stop_with_hung_disk_fails_in_node_and_supervisor() {
    let (mut cluster, volume) = cluster_on_volume();
    cluster.start_node(1);
    cluster.client().put_until_acked("key", "value");
    assert_stop_fails(cluster.node(1), &volume);

    let mut supervisor = cluster.supervise(raft_command(), &[]);
    cluster.wait_for_leader();
    assert_eq!(cluster.client().get("key").as_deref(), Some("value"));
    assert_stop_fails(&mut supervisor, &volume);
}

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Stateless;

impl SerdeMachine for Stateless {
    const NAME: &'static str = "stateless";
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: &Context<'_>, (): ()) {}
    fn query(&self, _: &Context<'_>, (): ()) {}
}

#[test]
#[ignore = "needs root"]
fn stop_with_hung_disk_fails_in_embedded_node() {
    let (cluster, volume) = cluster_on_volume();
    let node = Node::<Stateless>::start(Options::new(cluster.config_path(), "1")).unwrap();
    wait_until("a write", || node.client().propose::<Stateless>(&()).is_ok());
    volume.freeze();
    node.begin_shutdown();
    wait_until("the node to stop", || node.has_stopped());
    let error = node.shut_down().expect_err("the log is still open");
    assert_eq!(error.code, 76);
    assert_contains(&error.text, &[UNFINISHED]);
}

#[test]
#[ignore = "needs strace"]
fn stop_with_hung_sync_of_commit_index_fails() {
    let mut cluster = start_with_lineage_fault(&SHORT_TIMEOUT, "delay_enter=4s");
    let trace = cluster.directory().join("trace");
    wait_until("the sync to begin", || {
        fs::read_to_string(&trace).is_ok_and(|calls| calls.contains("fdatasync("))
    });
    cluster.node(1).signal(Signal::TERM);
    cluster.node(1).expect_exit(76, &[UNFINISHED]);
}

#[test]
#[ignore = "needs root"]
fn stop_with_full_disk_is_clean() {
    let (mut cluster, volume) =
        Cluster::start_on_volume(&ClusterSpec::SINGLE_NODE, TestVolume::mount);
    cluster.fill_volume(&volume);
    cluster.node(1).shut_down();
}

#[test]
fn stop_is_clean_if_only_the_leadership_transfer_times_out() {
    let extra_settings = "ShutdownTimeout = 1s\nStorageClass = InMemoryStorage";
    let mut cluster =
        Cluster::start_and_elect(&ClusterSpec { extra_settings, ..ClusterSpec::STABLE_LEADER });
    let leader = cluster.wait_for_leader();
    cluster.wait_for_followers().into_iter().for_each(|id| cluster.node(id).freeze());
    cluster.node(leader).shut_down();
}
