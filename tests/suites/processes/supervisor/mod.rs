//! Tests of `raft --all`, the supervisor that starts and stops all nodes of a host together.
//!
//! It prefixes each node's output with the node's label (A, B, ...). In its events, `left` is the
//! number of nodes that are still running.

mod supervised_gate;
mod systemd;

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, Process, node_label, number_after, raft_command, wait_for, wait_until,
    wrapped_raft_command,
};
use rustix::process::{Pid, Signal, kill_process};

/// Starts all nodes of the cluster under one supervisor and waits for a leader.
fn start_supervisor(cluster: &Cluster, flags: &[&str]) -> Process {
    let supervisor = cluster.supervise(raft_command(), flags);
    cluster.wait_for_leader();
    supervisor
}

/// The process id of a node, from the supervisor's output.
pub(crate) fn node_pid(supervisor: &Process, id: u16) -> Pid {
    last_started_pid(supervisor, &format!("started node={id} "))
}

/// Returns the process id in the last line of the supervisor's output that contains `event`.
pub(crate) fn last_started_pid(supervisor: &Process, event: &str) -> Pid {
    let line = wait_for("the start to be logged", || {
        let output = supervisor.output();
        let (_, rest) = output.rsplit_once(event)?;
        Some(rest.split_once('\n')?.0.to_owned())
    });
    Pid::from_raw(number_after(&line, "process=") as i32).expect("a process id")
}

/// Returns whether the process has exited. A zombie counts as exited.
fn has_exited(pid: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_pid()));
    stat.map_or(true, |stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('Z')))
}

#[track_caller]
pub(crate) fn wait_until_exited(pids: &[Pid]) {
    wait_until("all processes to exit", || pids.iter().all(|pid| has_exited(*pid)));
}

pub(crate) fn send_signal(pid: Pid, signal: Signal) {
    kill_process(pid, signal).expect("failed to send the signal");
}

#[test]
fn all_nodes_start_together_and_one_signal_stops_all() {
    let cluster = Cluster::new(&ClusterSpec::default());
    let mut supervisor = start_supervisor(&cluster, &[]);
    let pids: Vec<Pid> = cluster.ids().map(|id| node_pid(&supervisor, id)).collect();
    supervisor.signal(Signal::INT);
    assert_eq!(supervisor.wait(), 0);
    wait_until_exited(&pids);
    let output = supervisor.output();
    for label in ["A | ", "B | ", "C | "] {
        assert!(output.lines().any(|line| line.starts_with(label)), "no line of {label}");
    }
}

/// Returns the disk space that `path` occupies, in bytes.
fn disk_usage(path: &Path) -> u64 {
    let metadata = fs::symlink_metadata(path).expect("the file should exist");
    if !metadata.is_dir() {
        return metadata.blocks() * 512;
    }
    let entries = fs::read_dir(path)
        .expect("failed to read the directory")
        .map(|entry| entry.expect("failed to read a directory entry"));
    entries.map(|entry| disk_usage(&entry.path())).sum()
}

#[test]
fn first_start_has_concise_output_and_uses_little_disk_space() {
    let cluster = Cluster::new(&ClusterSpec { node_count: 5, ..ClusterSpec::STABLE_LEADER });
    // Use the segment size of the raft.ini that comes with the project.
    let mut supervisor = cluster.supervise(raft_command(), &["--set", "Storage.SegmentSize=64MiB"]);
    supervisor.wait_for_output(" leads; try: raft-ctl put greeting hello\n");
    cluster.ctl("put greeting hello");
    let output = supervisor.output();
    let is_busy_host_warning = |line: &str| {
        ["slow_sync", "disk_waits", "was_away"].iter().any(|event| line.contains(event))
    };
    let lines: Vec<&str> = output.lines().filter(|line| !is_busy_host_warning(line)).collect();
    assert!(lines.len() <= 20, "{output}");
    assert!(
        lines.last().expect("the output should not be empty").starts_with("5 nodes are up, "),
        "{output}"
    );
    assert!(!output.contains("refused"), "{output}");
    let data_dir = cluster.data_directory(1).display().to_string();
    assert!(data_dir.starts_with('/') && output.contains(&data_dir), "{output}");
    let used_bytes = disk_usage(&cluster.directory().join("data"));
    assert!(used_bytes < 200_000_000, "{used_bytes} bytes");

    let leader = cluster.wait_for_leader();
    send_signal(node_pid(&supervisor, leader), Signal::KILL);
    let new_leader_label = node_label(cluster.wait_for_leader());
    supervisor.wait_for_output(&format!(
        "4 nodes are up, {new_leader_label} leads; to start node {leader}"
    ));
    supervisor.shut_down();
}

#[test]
fn first_start_with_port_in_use_leaves_no_files() {
    let cluster = Cluster::new(&ClusterSpec::default());
    let _listener = TcpListener::bind(cluster.address(2)).expect("the port is free");
    let expected = ["not_started node=2 label=B", "nothing was started or changed"];
    cluster.supervise(raft_command(), &[]).expect_exit(75, &expected);
    assert!(!cluster.directory().join("data").exists());
}

#[test]
fn second_supervisor_reports_running_nodes_and_leaves_them_alone() {
    let cluster = Cluster::new(&ClusterSpec::default());
    let mut first = start_supervisor(&cluster, &[]);
    let mut second = cluster.supervise(raft_command(), &[]);
    let expected =
        ["not_started node=1 label=A", "Address already in use", "the nodes run already"];
    second.expect_exit(75, &expected);
    let output = second.output();
    assert!(!output.contains(" up, ") && !output.contains("start node"), "{output}");
    first.shut_down();
}

#[test]
fn killed_node_is_reported_and_others_keep_running() {
    let cluster = Cluster::new(&ClusterSpec::default());
    let mut supervisor = start_supervisor(&cluster, &[]);
    send_signal(node_pid(&supervisor, 2), Signal::KILL);
    supervisor.wait_for_output("ended node=2 label=B how=\"killed by signal 9\" left=2");
    cluster.wait_for_leader();
    supervisor.shut_down();
}

#[test]
fn second_signal_kills_paused_node() {
    let cluster = Cluster::new(&ClusterSpec::default());
    let mut supervisor = start_supervisor(&cluster, &["--set", "Cluster.ShutdownTimeout=10m"]);
    let pids: Vec<Pid> = cluster.ids().map(|id| node_pid(&supervisor, id)).collect();
    send_signal(node_pid(&supervisor, 3), Signal::STOP);
    supervisor.signal(Signal::INT);
    supervisor.wait_for_output("left=1");
    supervisor.signal_until_exit(Signal::INT);
    assert_eq!(supervisor.wait(), 128 + 9);
    wait_until_exited(&pids);
}

#[test]
fn nodes_exit_when_supervisor_is_killed() {
    let cluster = Cluster::new(&ClusterSpec::default());
    let mut supervisor = start_supervisor(&cluster, &[]);
    let pids: Vec<Pid> = cluster.ids().map(|id| node_pid(&supervisor, id)).collect();
    supervisor.kill();
    wait_until_exited(&pids);
}

#[test]
fn node_exits_are_detected_if_parent_ignores_sigchld() {
    let cluster = Cluster::new(&ClusterSpec::default());
    let mut supervisor =
        cluster.supervise(wrapped_raft_command(&["env", "--ignore-signal=CHLD"]), &[]);
    cluster.wait_for_leader();
    supervisor.shut_down();
}

#[test]
fn supervisor_and_nodes_stop_if_parent_blocks_signals() {
    let cluster = Cluster::new(&ClusterSpec::default());
    let mut supervisor = cluster.supervise(wrapped_raft_command(&["env", "--block-signal"]), &[]);
    cluster.wait_for_leader();
    supervisor.shut_down();
}

#[test]
fn json_log_format_applies_to_every_line() {
    let cluster = Cluster::new(&ClusterSpec::default());
    let mut supervisor = start_supervisor(&cluster, &["--log-format", "json"]);
    supervisor.shut_down();
    for line in supervisor.output().lines() {
        assert!(line.starts_with("{\"v\":1,") && line.ends_with('}'), "{line}");
    }
}

#[test]
fn nodes_of_other_hosts_are_not_started() {
    let cluster = Cluster::new(&ClusterSpec::default());
    let (host, _) = cluster.address(2);
    cluster.replace_in_config(&format!("[Node.B]\nHost = {host}"), "[Node.B]\nHost = 192.0.2.7");
    let mut supervisor = cluster.supervise(raft_command(), &[]);
    supervisor.wait_for_output("not_started node=2 label=B host=192.0.2.7");
    supervisor.wait_for_output("started node=3");
    supervisor.shut_down();
    assert!(!supervisor.output().contains(" started node=2"));
}
