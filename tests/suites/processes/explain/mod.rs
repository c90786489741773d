//! Tests that `raft-ctl explain` identifies the cause of each kind of incident.

mod advice;
mod ambiguous_causes;
mod scripts;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, DropRule, Process, TestVolume, data_files, make_leader, raft_ctl, run,
    wait_for,
};
use rustix::process::Signal;

use crate::load::Load;
use crate::membership::failover::ProxiedCluster;
use crate::membership::members::change_members;

/// Waits until the headline of some incident in the output of `explain` contains `cause`. Returns
/// the whole output. `explain` also reads the events in `data_dirs`, for nodes that are down.
#[track_caller]
fn wait_for_cause(cluster: &Cluster, data_dirs: &[PathBuf], cause: &str) -> String {
    wait_for(&format!("this cause: {cause}"), || {
        let text =
            run(raft_ctl(cluster).args(["explain", "--all", "--since", "1h"]).args(data_dirs))
                .stdout;
        let has_cause = text.lines().any(|line| !line.starts_with(' ') && line.contains(cause));
        has_cause.then_some(text)
    })
}

/// Waits until the output of `explain` contains `expected` anywhere. Returns the whole output.
#[track_caller]
fn wait_for_explanation(cluster: &Cluster, expected: &str) -> String {
    let explain = || Some(cluster.try_ctl("explain --all --since 1h").stdout);
    wait_for(expected, || explain().filter(|text| text.contains(expected)))
}

/// Starts a fully connected cluster, and returns it with its leader. The election timeout is long
/// enough that the leader doesn't change until the test injects a fault, even on a busy host.
fn start_cluster() -> (Cluster, u16) {
    let cluster = Cluster::start(&ClusterSpec { election_timeout: "1s", ..ClusterSpec::DEFAULT });
    cluster.wait_for_convergence();
    let leader = cluster.wait_for_leader();
    (cluster, leader)
}

/// Delays each sync of a node by 1.5 s, until the returned process exits.
fn slow_down_disk(cluster: &mut Cluster, id: u16) -> Process {
    let mut strace = Command::new("strace");
    strace.args(["-f", "-qq", "-o", "/dev/null", "-e", "trace=fsync,fdatasync,msync", "-e"]);
    strace.arg("inject=fsync,fdatasync,msync:delay_exit=1500000");
    strace.arg("-p").arg(cluster.node(id).pid().as_raw_pid().to_string());
    cluster.launch(strace, "strace")
}

#[test]
fn explains_killed_leader_before_and_after_restart() {
    let (mut cluster, leader) = start_cluster();
    cluster.client().put_until_acked("key", "value");
    cluster.node(leader).kill();
    let new_leader = cluster.wait_for_successor(leader).node.id;
    let cause = format!("node {leader}, the leader, exited without shutting down");
    let text = wait_for_cause(&cluster, &[], &cause);
    for expected in [
        format!(
            "Node {new_leader} campaigned because its connection to node {leader} had ended, \
             and the port"
        ),
        format!(" voted for node {new_leader}."),
        "Writes stopped for ".to_owned(),
        format!("The events of node {leader} are missing"),
    ] {
        assert!(text.contains(&expected), "{expected}: {text}");
    }
    let text = wait_for_cause(&cluster, &[cluster.data_directory(leader)], &cause);
    assert!(!text.contains("are missing"), "{text}");
    cluster.start_node(leader);
    wait_for_cause(&cluster, &[], &format!("{cause}: it was killed or crashed, and was restarted"));
}

#[test]
fn explains_leader_shutdown() {
    let (mut cluster, leader) = start_cluster();
    cluster.node(leader).shut_down();
    cluster.wait_for_successor(leader);
    let cause = format!("node {leader}, the leader, was told to stop");
    wait_for_cause(&cluster, &[], &cause);
    wait_for_cause(&cluster, &[cluster.data_directory(leader)], &cause);
}

#[test]
#[ignore = "needs root and strace"]
fn explains_slow_disk_with_sync_duration() {
    let (mut cluster, _) = start_cluster();
    make_leader(&cluster, 1);
    let _load = Load::start_and_warm_up(&cluster);
    let mut strace = slow_down_disk(&mut cluster, 1);
    cluster.wait_for_successor(1);
    wait_for_cause(&cluster, &[], "the disk of node 1, the leader, ");
    strace.signal(Signal::TERM);
    strace.wait();
    wait_for_cause(&cluster, &[], "the disk of node 1, the leader, took ");
}

#[test]
#[ignore = "needs root"]
fn explains_full_disk_of_leader() {
    assert_explains_full_disk(Cluster::fill_volume);
}

#[test]
#[ignore = "needs root"]
fn explains_full_volume_of_idle_leader() {
    assert_explains_full_disk(|cluster, volume| {
        cluster.client().put_until_acked("key", &"v".repeat(900_000));
        let spare_count = || data_files(cluster, 1, "log", "tmp").len();
        wait_for("both spare segments", || (spare_count() == 2).then_some(()));
        // The log can still grow, but snapshots no longer fit.
        volume.fill_except(4 << 20);
    });
}

fn assert_explains_full_disk(fill: fn(&mut Cluster, &TestVolume)) {
    let (mut cluster, volume) =
        Cluster::start_on_volume(&ClusterSpec::STABLE_LEADER, TestVolume::mount_tmpfs);
    make_leader(&cluster, 1);
    fill(&mut cluster, &volume);
    wait_for_cause(&cluster, &[], "the disk of node 1, the leader, has been full since ");
    volume.release_space();
    wait_for_cause(&cluster, &[], "the disk of node 1, the leader, was full from ");
    cluster.node(1).kill();
}

#[test]
fn explains_one_way_partition_with_direction() {
    let proxied = ProxiedCluster::start(ClusterSpec::DEFAULT);
    let leader = proxied.cluster.wait_for_leader();
    proxied.faults.set_drop_rule(Some(DropRule::From(leader)));
    let cause = format!("the network lost what node {leader}, the leader, sent to node");
    let text = wait_for_cause(&proxied.cluster, &[], &cause);
    assert!(text.contains("the other direction worked"), "{text}");
}

#[test]
fn explains_paused_process() {
    let (mut cluster, leader) = start_cluster();
    cluster.node(leader).signal(Signal::STOP);
    cluster.wait_for_successor(leader);
    wait_for_cause(&cluster, &[], &format!("node {leader}, the leader, fell silent"));
    cluster.node(leader).signal(Signal::CONT);
    let text = wait_for_cause(&cluster, &[], &format!("node {leader}, the leader, stalled"));
    assert!(text.contains("its process was stopped, or its host was suspended"), "{text}");
}

#[test]
fn explains_heartbeat_interval_above_election_timeout() {
    let mut cluster = Cluster::new(&ClusterSpec::DEFAULT);
    let slow_timers =
        ["--set", "Cluster.HeartbeatInterval=4s", "--set", "Cluster.ElectionTimeout=40s"];
    cluster.start_node_with(1, &slow_timers);
    cluster.start_all();
    cluster.wait_for_convergence();
    let cause = ": node 1, the leader, has a HeartbeatInterval of 4.0 s, but node ";
    // On a busy host, another cause may come first.
    wait_for(cause, || {
        cluster.try_ctl("transfer-leader 1");
        cluster.wait_for_successor(1);
        cluster.try_ctl("explain").stdout.contains(cause).then_some(())
    });
}

/// Returns a CPU on which this process may run.
fn allowed_cpu() -> String {
    let status = fs::read_to_string("/proc/self/status").expect("failed to read the file");
    let allowed = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    let allowed = allowed.expect("the status should list the allowed CPUs").trim();
    allowed.split(['-', ',']).next().expect("split yields at least one item").to_owned()
}

#[test]
fn explains_overloaded_host() {
    let cpu = allowed_cpu();
    let taskset = ["taskset", "-c", &cpu];
    let mut cluster = Cluster::new(&ClusterSpec::default());
    cluster.start_node_with_wrapper(1, &taskset);
    cluster.start_all();
    make_leader(&cluster, 1);
    // From now on node 1 runs only when its CPU is idle, which the busy loops below prevent.
    let pid = cluster.node(1).pid().as_raw_pid().to_string();
    run(Command::new("chrt").args(["--all-tasks", "--idle", "--pid", "0", &pid])).expect_code(0);
    let spin = |_| {
        let mut command = Command::new(taskset[0]);
        command.args(&taskset[1..]).args(["sh", "-c", "while :; do :; done"]);
        cluster.launch(command, "others")
    };
    let spinners: Vec<Process> = (0..16).map(spin).collect();
    cluster.wait_for_successor(1);
    drop(spinners);
    wait_for_cause(&cluster, &[], "because its host was overloaded: it waited ");
}

/// Starts all nodes, and keeps them from electing a leader until the last one is running.
fn start_together(cluster: &mut Cluster) {
    for id in cluster.ids() {
        cluster.start_node(id);
        wait_for("the node to respond", || cluster.status(id));
        cluster.node(id).freeze();
    }
    cluster.ids().for_each(|id| cluster.node(id).signal(Signal::CONT));
}

#[test]
fn explains_restart_of_all_nodes() {
    let (mut cluster, _) = start_cluster();
    cluster.client().put_until_acked("key", "value");
    for (signal, cause) in [
        (Signal::TERM, "all nodes were told to stop, and were restarted"),
        (Signal::KILL, "all nodes exited without shutting down, as when the power fails"),
    ] {
        cluster.wait_for_convergence();
        cluster.stop_all(signal);
        start_together(&mut cluster);
        cluster.wait_for_leader();
        wait_for_cause(&cluster, &[], cause);
    }
}

#[test]
fn explains_requested_leadership_transfer() {
    let (cluster, old_leader) = start_cluster();
    make_leader(&cluster, old_leader % 3 + 1);
    wait_for_cause(
        &cluster,
        &[],
        &format!("a client asked node {old_leader} to transfer leadership"),
    );
}

#[test]
fn explains_removed_leader_without_its_events() {
    let (cluster, leader) = start_cluster();
    change_members(&cluster, &["rm", &leader.to_string()]);
    let cause = format!("node {leader}, the leader, was removed from the cluster's voters");
    wait_for_cause(&cluster, &[], &cause);
}

#[test]
fn explains_lost_majority_during_and_after_outage() {
    let (mut cluster, leader) = start_cluster();
    let followers: Vec<u16> = cluster.ids().filter(|id| *id != leader).collect();
    for id in &followers {
        cluster.node(*id).kill();
    }
    let cause = format!(
        "node {leader}, the leader, lost its majority, because nodes {} and {} ",
        followers[0], followers[1]
    );
    let text = wait_for_cause(&cluster, &[], &cause);
    assert!(text.contains("There has been no leader since "), "{text}");
    cluster.start_all();
    cluster.wait_for_leader();
    wait_for_cause(&cluster, &[], &format!("{cause}exited without shutting down"));
}

/// A replacement for libc's `clock_gettime`. It puts the wall clock an hour ahead once the file
/// `ahead` exists in the working directory.
const FAKE_CLOCK_SOURCE: &str = r#"
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME && access("ahead", F_OK) == 0)
        time->tv_sec += getenv("AHEAD_SECONDS") ? atoi(getenv("AHEAD_SECONDS")) : 3600;
    return result;
}
"#;

/// Compiles [`FAKE_CLOCK_SOURCE`] to a library.
pub(crate) fn build_fake_clock(directory: &Path) -> PathBuf {
    let (source, library) = (directory.join("clock.c"), directory.join("clock.so"));
    fs::write(&source, FAKE_CLOCK_SOURCE).expect("failed to write the file");
    run(Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source))
        .expect_code(0);
    library
}

#[test]
fn clock_jump_is_reported_without_affecting_diagnosis() {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    let library = build_fake_clock(cluster.directory());
    let preload = format!("LD_PRELOAD={}", library.display());
    cluster.start_node_with_wrapper(1, &["env", &preload]);
    cluster.start_all();
    make_leader(&cluster, 1);
    fs::write(cluster.directory().join("ahead"), "").expect("failed to write the file");
    // The kill loses any events that the node hasn't written yet.
    let events_path = cluster.data_directory(1).join("events.jsonl");
    wait_for("the clock_set event to be written", || {
        fs::read_to_string(&events_path).ok().filter(|text| text.contains("clock_set"))
    });
    cluster.node(1).kill();
    cluster.wait_for_successor(1);
    let cause = "node 1, the leader, exited without shutting down";
    let text = wait_for_cause(&cluster, &[cluster.data_directory(1)], cause);
    let clock_note = "The clock of node 1 was set forward by 1h 0m. Elections don't depend on it.";
    assert!(text.contains(clock_note), "{text}");
}
