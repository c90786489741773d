//! `raft-ctl explain` names the cause after trouble of each kind.

mod advice;
mod misleading;
mod scripts;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use raft_test_cluster::harness::{
    Cluster, Image, Process, Shape, Withheld, lead, raft_ctl, run, wait_for,
};
use rustix::process::Signal;

use crate::changing::Tapped;
use crate::load::Load;
use crate::members::change;

/// Waits until `explain` names this cause in the first line about some incident. Returns all that it
/// says.
#[track_caller]
fn wait_for_cause(cluster: &Cluster, directories: &[PathBuf], cause: &str) -> String {
    wait_for(&format!("this cause: {cause}"), || {
        let text =
            run(raft_ctl(cluster).args(["explain", "--all", "--since", "1h"]).args(directories))
                .out;
        let is_said = text.lines().any(|line| !line.starts_with(' ') && line.contains(cause));
        is_said.then_some(text)
    })
}

/// Waits until `explain` says this anywhere. Returns all that it says.
#[track_caller]
fn wait_for_words(cluster: &Cluster, words: &str) -> String {
    let said = || Some(cluster.try_ctl("explain --all --since 1h").out);
    wait_for(words, || said().filter(|text| text.contains(words)))
}

/// A cluster whose nodes have all found each other, and its leader. That stays until the test causes
/// its trouble, even if the machine is busy.
fn start() -> (Cluster, u16) {
    let cluster = Cluster::start(&Shape { election_timeout: "1s", ..Shape::USUAL });
    cluster.wait_until_all_have_caught_up();
    let leader = cluster.wait_for_leader();
    (cluster, leader)
}

/// Lets each sync of a node take 1.5 s longer, until the returned process ends.
fn slow_down_disk(cluster: &mut Cluster, id: u16) -> Process {
    let mut strace = Command::new("strace");
    strace.args(["-f", "-qq", "-o", "/dev/null", "-e", "trace=fsync,fdatasync,msync", "-e"]);
    strace.arg("inject=fsync,fdatasync,msync:delay_exit=1500000");
    strace.arg("-p").arg(cluster.node(id).pid().as_raw_pid().to_string());
    cluster.launch(strace, "strace")
}

#[test]
fn a_leader_that_is_killed_is_named_while_it_is_down_and_when_it_is_back() {
    let (mut cluster, leader) = start();
    cluster.client().put_until_done("key", "value");
    cluster.node(leader).kill();
    let new = cluster.wait_for_successor(leader).node.id;
    let killed = format!("node {leader}, the leader, ended without shutting down");
    let text = wait_for_cause(&cluster, &[], &killed);
    for said in [
        format!("Node {new} stood because its connection to node {leader} had ended, and the port"),
        format!(" voted for node {new}."),
        "Writes stopped for ".to_owned(),
        format!("The events of node {leader} are missing"),
    ] {
        assert!(text.contains(&said), "{said}: {text}");
    }
    let text = wait_for_cause(&cluster, &[cluster.data_directory(leader)], &killed);
    assert!(!text.contains("are missing"), "{text}");
    cluster.start_node(leader);
    wait_for_cause(&cluster, &[], &format!("{killed}: it was killed or crashed, and was started"));
}

#[test]
fn a_leader_that_is_told_to_stop_is_named_as_such() {
    let (mut cluster, leader) = start();
    cluster.node(leader).shut_down();
    cluster.wait_for_successor(leader);
    let told = format!("node {leader}, the leader, was told to stop");
    wait_for_cause(&cluster, &[], &told);
    wait_for_cause(&cluster, &[cluster.data_directory(leader)], &told);
}

#[test]
#[ignore = "needs root and strace"]
fn a_slow_disk_is_named_with_the_time_that_it_took() {
    let (mut cluster, _) = start();
    lead(&cluster, 1);
    let _load = Load::running(&cluster);
    let mut strace = slow_down_disk(&mut cluster, 1);
    cluster.wait_for_successor(1);
    wait_for_cause(&cluster, &[], "the disk of node 1, the leader, ");
    strace.signal(Signal::TERM);
    strace.wait();
    wait_for_cause(&cluster, &[], "the disk of node 1, the leader, took ");
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_is_named() {
    let (mut cluster, disk) = Cluster::start_on(&Shape::STEADY, Image::mount_tmpfs);
    lead(&cluster, 1);
    cluster.fill(&disk);
    wait_for_cause(&cluster, &[], "the disk of node 1, the leader, has been full since ");
    disk.make_room();
    wait_for_cause(&cluster, &[], "the disk of node 1, the leader, was full from ");
    cluster.node(1).kill();
}

#[test]
fn a_link_that_is_cut_in_one_direction_is_named_with_the_direction() {
    let tapped = Tapped::start(Shape::USUAL);
    let leader = tapped.cluster.wait_for_leader();
    tapped.taps.withhold(Some(Withheld::From(leader)));
    let lost = format!("the network lost what node {leader}, the leader, sent to node");
    let text = wait_for_cause(&tapped.cluster, &[], &lost);
    assert!(text.contains("the other direction worked"), "{text}");
}

#[test]
fn a_process_that_was_paused_is_named_with_the_time() {
    let (mut cluster, leader) = start();
    cluster.node(leader).signal(Signal::STOP);
    cluster.wait_for_successor(leader);
    wait_for_cause(&cluster, &[], &format!("node {leader}, the leader, fell silent"));
    cluster.node(leader).signal(Signal::CONT);
    let text = wait_for_cause(&cluster, &[], &format!("node {leader}, the leader, stood still"));
    assert!(text.contains("its process was stopped, or its host was suspended"), "{text}");
}

#[test]
fn a_leader_whose_heartbeats_are_rarer_than_the_timeout_of_the_others_is_named() {
    let mut cluster = Cluster::new(&Shape::USUAL);
    let slow = ["--set", "Cluster.HeartbeatInterval=4s", "--set", "Cluster.ElectionTimeout=40s"];
    cluster.start_node_with(1, &slow);
    cluster.start_all();
    cluster.wait_until_all_have_caught_up();
    let cause = ": node 1, the leader, has a HeartbeatInterval of 4.0 s, but node ";
    // On a busy machine, another cause may come first.
    wait_for(cause, || {
        cluster.try_ctl("transfer-leader 1");
        cluster.wait_for_successor(1);
        cluster.try_ctl("explain").out.contains(cause).then_some(())
    });
}

/// A processor that this process may use.
fn processor() -> String {
    let status = fs::read_to_string("/proc/self/status").expect("Linux has it");
    let allowed = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    let allowed = allowed.expect("Linux says it").trim();
    allowed.split(['-', ',']).next().expect("there is at least one").to_owned()
}

#[test]
fn an_overloaded_host_is_named() {
    let processor = processor();
    let pinned = ["taskset", "-c", &processor];
    let mut cluster = Cluster::new(&Shape::default());
    cluster.start_node_under(1, &pinned);
    cluster.start_all();
    lead(&cluster, 1);
    // From now on node 1 only gets what others leave of its processor, and they leave nothing.
    let pid = cluster.node(1).pid().as_raw_pid().to_string();
    run(Command::new("chrt").args(["--all-tasks", "--idle", "--pid", "0", &pid])).expect(0);
    let spin = |_| {
        let mut command = Command::new(pinned[0]);
        command.args(&pinned[1..]).args(["sh", "-c", "while :; do :; done"]);
        cluster.launch(command, "others")
    };
    let others: Vec<Process> = (0..16).map(spin).collect();
    cluster.wait_for_successor(1);
    drop(others);
    wait_for_cause(&cluster, &[], "because its host was overloaded: it waited ");
}

/// Starts all nodes, and lets no two of them elect a leader before the last one runs.
fn start_together(cluster: &mut Cluster) {
    for id in cluster.ids() {
        cluster.start_node(id);
        wait_for("the node to answer", || cluster.status(id));
        cluster.node(id).freeze();
    }
    cluster.ids().for_each(|id| cluster.node(id).signal(Signal::CONT));
}

#[test]
fn a_restart_of_all_nodes_is_named() {
    let (mut cluster, _) = start();
    cluster.client().put_until_done("key", "value");
    for (signal, cause) in [
        (Signal::TERM, "all nodes were told to stop, and were started again"),
        (Signal::KILL, "all nodes ended without shutting down, as when the power fails"),
    ] {
        cluster.wait_until_all_have_caught_up();
        cluster.end_all(signal);
        start_together(&mut cluster);
        cluster.wait_for_leader();
        wait_for_cause(&cluster, &[], cause);
    }
}

#[test]
fn a_transfer_that_a_client_asked_for_is_named() {
    let (cluster, old) = start();
    lead(&cluster, old % 3 + 1);
    wait_for_cause(&cluster, &[], &format!("a client asked node {old} to transfer leadership"));
}

#[test]
fn a_leader_that_was_removed_is_named_although_its_events_are_missing() {
    let (cluster, leader) = start();
    change(&cluster, &["rm", &leader.to_string()]);
    let cause = format!("node {leader}, the leader, was removed from the cluster's voters");
    wait_for_cause(&cluster, &[], &cause);
}

#[test]
fn a_majority_that_is_lost_is_named_while_there_is_no_leader_and_afterwards() {
    let (mut cluster, leader) = start();
    let others: Vec<u16> = cluster.ids().filter(|id| *id != leader).collect();
    for id in &others {
        cluster.node(*id).kill();
    }
    let cause = format!(
        "node {leader}, the leader, lost its majority, because nodes {} and {} ",
        others[0], others[1]
    );
    let text = wait_for_cause(&cluster, &[], &cause);
    assert!(text.contains("There has been no leader since "), "{text}");
    cluster.start_all();
    cluster.wait_for_leader();
    wait_for_cause(&cluster, &[], &format!("{cause}ended without shutting down"));
}

/// Replaces the C library's function that reads the wall clock. It is an hour ahead as soon as the
/// file `ahead` is in the working directory.
const CLOCK: &str = r#"
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME && access("ahead", F_OK) == 0)
        time->tv_sec += 3600;
    return result;
}
"#;

/// Compiles [`CLOCK`] to a library.
fn clock_library(directory: &Path) -> PathBuf {
    let (source, library) = (directory.join("clock.c"), directory.join("clock.so"));
    fs::write(&source, CLOCK).expect("a file can be written");
    run(Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source)).expect(0);
    library
}

#[test]
fn a_clock_that_is_set_confuses_nothing_and_is_told() {
    let mut cluster = Cluster::new(&Shape::default());
    let library = clock_library(cluster.directory());
    let preload = format!("LD_PRELOAD={}", library.display());
    cluster.start_node_under(1, &["env", &preload]);
    cluster.start_all();
    lead(&cluster, 1);
    fs::write(cluster.directory().join("ahead"), "").expect("a file can be written");
    // What a process that is killed hasn't written to the disk yet is lost.
    let events = cluster.data_directory(1).join("events.jsonl");
    wait_for("the record of the new time", || {
        fs::read_to_string(&events).ok().filter(|text| text.contains("clock_set"))
    });
    cluster.node(1).kill();
    cluster.wait_for_successor(1);
    let cause = "node 1, the leader, ended without shutting down";
    let text = wait_for_cause(&cluster, &[cluster.data_directory(1)], cause);
    let set = "The clock of node 1 was set forward by 1h 0m. Elections don't depend on it.";
    assert!(text.contains(set), "{text}");
}
