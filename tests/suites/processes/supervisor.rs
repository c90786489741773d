//! `--all`: the nodes of this host, started and stopped together.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use raft_test_cluster::harness::{
    Cluster, Process, Shape, label, number_after, raft, raft_under, wait_for, wait_until,
};
use rustix::process::{Pid, Signal, kill_process};

/// Starts all nodes of the cluster under one supervisor and waits for a leader.
fn start_all(cluster: &Cluster, flags: &[&str]) -> Process {
    let supervisor = cluster.supervise(raft(), flags);
    cluster.wait_for_leader();
    supervisor
}

/// The process id of a node, from the supervisor's output.
pub(crate) fn process_of(supervisor: &Process, id: u16) -> Pid {
    last_started(supervisor, &format!("started node={id} "))
}

/// The process id in the last line of the supervisor's output that has this text.
pub(crate) fn last_started(supervisor: &Process, event: &str) -> Pid {
    let line = wait_for("the record of the start", || {
        let output = supervisor.output();
        let (_, rest) = output.rsplit_once(event)?;
        Some(rest.split_once('\n')?.0.to_owned())
    });
    Pid::from_raw(number_after(&line, "process=") as i32).expect("a process id")
}

/// Whether the process has ended. A zombie counts as ended.
fn is_gone(pid: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_pid()));
    stat.map_or(true, |stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('Z')))
}

#[track_caller]
pub(crate) fn wait_until_gone(processes: &[Pid]) {
    wait_until("all nodes to be gone", || processes.iter().all(|pid| is_gone(*pid)));
}

pub(crate) fn kill(pid: Pid, signal: Signal) {
    kill_process(pid, signal).expect("the process takes signals");
}

#[test]
fn all_nodes_start_together_and_one_signal_stops_all() {
    let cluster = Cluster::new(&Shape::default());
    let mut supervisor = start_all(&cluster, &[]);
    let processes: Vec<Pid> = cluster.ids().map(|id| process_of(&supervisor, id)).collect();
    supervisor.signal(Signal::INT);
    assert_eq!(supervisor.wait(), 0);
    wait_until_gone(&processes);
    let output = supervisor.output();
    for label in ["A | ", "B | ", "C | "] {
        assert!(output.lines().any(|line| line.starts_with(label)), "no line of {label}");
    }
}

/// How much disk space a directory takes.
fn disk_bytes(path: &Path) -> u64 {
    let found = fs::symlink_metadata(path).expect("it is there");
    let below = match found.is_dir() {
        true => fs::read_dir(path).expect("it can be read").map(|entry| entry.expect("an entry")),
        false => return found.blocks() * 512,
    };
    below.map(|entry| disk_bytes(&entry.path())).sum()
}

#[test]
fn a_first_start_says_in_a_few_lines_when_the_cluster_serves_and_takes_little_room() {
    let cluster = Cluster::new(&Shape { nodes: 5, ..Shape::STEADY });
    // As in the raft.ini that comes with the project.
    let mut supervisor = cluster.supervise(raft(), &["--set", "Storage.SegmentSize=64MiB"]);
    supervisor.wait_for_output(" leads; try: raft-ctl put greeting hello\n");
    cluster.ctl("put greeting hello");
    let output = supervisor.output();
    let is_by_load =
        |line: &str| ["slow_sync", "disk_waits", "was_away"].iter().any(|it| line.contains(it));
    let lines: Vec<&str> = output.lines().filter(|line| !is_by_load(line)).collect();
    assert!(lines.len() <= 20, "{output}");
    assert!(lines.last().expect("lines").starts_with("5 nodes are up, "), "{output}");
    assert!(!output.contains("refused"), "{output}");
    let data = cluster.data_directory(1).display().to_string();
    assert!(data.starts_with('/') && output.contains(&data), "{output}");
    let taken = disk_bytes(&cluster.directory().join("data"));
    assert!(taken < 200_000_000, "{taken} bytes");

    let leader = cluster.wait_for_leader();
    kill(process_of(&supervisor, leader), Signal::KILL);
    let next = label(cluster.wait_for_leader());
    supervisor.wait_for_output(&format!("4 nodes are up, {next} leads; to start node {leader}"));
    supervisor.shut_down();
}

#[test]
fn a_new_cluster_whose_port_is_taken_leaves_nothing_behind() {
    let cluster = Cluster::new(&Shape::default());
    let _taken = TcpListener::bind(cluster.address(2)).expect("the port is free");
    let texts = ["not_started node=2 label=B", "nothing was started or changed"];
    cluster.supervise(raft(), &[]).ends_with(75, &texts);
    assert!(!cluster.directory().join("data").exists());
}

#[test]
fn a_second_start_says_that_the_nodes_already_run_and_leaves_them_alone() {
    let cluster = Cluster::new(&Shape::default());
    let mut first = start_all(&cluster, &[]);
    let mut second = cluster.supervise(raft(), &[]);
    let texts = ["not_started node=1 label=A", "Address already in use", "the nodes run already"];
    second.ends_with(75, &texts);
    let output = second.output();
    assert!(!output.contains(" up, ") && !output.contains("start node"), "{output}");
    first.shut_down();
}

#[test]
fn a_node_that_dies_is_reported_and_the_others_go_on() {
    let cluster = Cluster::new(&Shape::default());
    let mut supervisor = start_all(&cluster, &[]);
    kill(process_of(&supervisor, 2), Signal::KILL);
    supervisor.wait_for_output("ended node=2 label=B how=\"killed by signal 9\" left=2");
    cluster.wait_for_leader();
    supervisor.shut_down();
}

#[test]
fn a_second_signal_stops_even_a_node_that_stands_still() {
    let cluster = Cluster::new(&Shape::default());
    let mut supervisor = start_all(&cluster, &["--set", "Cluster.ShutdownTimeout=10m"]);
    let processes: Vec<Pid> = cluster.ids().map(|id| process_of(&supervisor, id)).collect();
    kill(process_of(&supervisor, 3), Signal::STOP);
    supervisor.signal(Signal::INT);
    supervisor.wait_for_output("left=1");
    supervisor.insist(Signal::INT);
    assert_eq!(supervisor.wait(), 128 + 9);
    wait_until_gone(&processes);
}

#[test]
fn nodes_end_when_their_supervisor_does() {
    let cluster = Cluster::new(&Shape::default());
    let mut supervisor = start_all(&cluster, &[]);
    let processes: Vec<Pid> = cluster.ids().map(|id| process_of(&supervisor, id)).collect();
    supervisor.kill();
    wait_until_gone(&processes);
}

#[test]
fn the_end_of_nodes_is_seen_where_the_caller_ignores_those_of_its_children() {
    let cluster = Cluster::new(&Shape::default());
    let mut supervisor = cluster.supervise(raft_under(&["env", "--ignore-signal=CHLD"]), &[]);
    cluster.wait_for_leader();
    supervisor.shut_down();
}

#[test]
fn every_line_is_json_where_programs_read_the_log() {
    let cluster = Cluster::new(&Shape::default());
    let mut supervisor = start_all(&cluster, &["--log-format", "json"]);
    supervisor.shut_down();
    for line in supervisor.output().lines() {
        assert!(line.starts_with("{\"v\":1,") && line.ends_with('}'), "{line}");
    }
}

#[test]
fn nodes_of_other_hosts_are_not_started() {
    let cluster = Cluster::new(&Shape::default());
    let (host, _) = cluster.address(2);
    cluster.reconfigure(&format!("[Node.B]\nHost = {host}"), "[Node.B]\nHost = 192.0.2.7");
    let mut supervisor = cluster.supervise(raft(), &[]);
    supervisor.wait_for_output("not_started node=2 label=B host=192.0.2.7");
    supervisor.wait_for_output("started node=3");
    supervisor.shut_down();
    assert!(!supervisor.output().contains(" started node=2"));
}
