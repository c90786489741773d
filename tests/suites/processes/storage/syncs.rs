//! Tests with failing or slow disk syncs, which `strace` injects. A node exits with 74 on a disk
//! error.

use std::fs::{self, File};

use raft_storage::{AccessMode, Disk, DiskFile, MappedRegion, RealDisk};
use raft_test_cluster::harness::{Cluster, ClusterSpec, TestVolume, WriteOutcome, wait_for};
use rustix::process::Signal;

use crate::load::Load;

/// Starts a node under `strace`, which injects `fault` into the syncs of each thread. The node's
/// syncs, sends and exit are recorded in the file `trace`.
fn start_with_sync_fault(cluster: &mut Cluster, id: u16, fault: &str) {
    let inject = format!("inject=fsync,fdatasync,msync:{fault}");
    let strace = "strace -D -f -qq -ttt -s 999 -o trace -e trace=fsync,fdatasync,msync,writev,sendto,exit_group -e";
    let wrapper: Vec<&str> = strace.split(' ').chain([&inject[..]]).collect();
    cluster.start_node_with_wrapper(id, &wrapper);
}

#[test]
#[ignore = "needs strace"]
fn any_failed_sync_is_fatal_and_loses_no_data() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    cluster.wait_for_leader();
    let load = Load::start(&cluster, 2);
    load.wait_for_writes(20);
    for failing_sync in (1..=12).chain([15, 20, 30, 45, 70]) {
        if cluster.is_running(2) {
            cluster.node(2).signal(Signal::TERM);
            cluster.node(2).wait();
        }
        // Only this one sync fails. The kernel reports success for later ones.
        start_with_sync_fault(&mut cluster, 2, &format!("error=EIO:when={failing_sync}"));
        assert_eq!(cluster.node(2).wait(), 74, "sync {failing_sync}");
        let output = cluster.node(2).output();
        assert!(output.contains("the disk failed"), "sync {failing_sync}: {output}");
        cluster.start_node(2);
        load.wait_for_writes(5);
    }
    cluster.wait_for_convergence();
    load.stop_and_check(&cluster);
    cluster.wait_for_convergence();
}

/// ext4 can report success for a sync that overlaps its shutdown. Here, every sync reports success.
#[test]
#[ignore = "needs root and strace"]
fn successful_sync_on_shut_down_file_system_acknowledges_nothing() {
    let mut cluster = Cluster::new(&ClusterSpec { node_count: 1, ..ClusterSpec::default() });
    let volumes = [TestVolume::mount(&cluster.data_directory(1), 96)];
    start_with_sync_fault(&mut cluster, 1, "retval=0");
    let mut client = cluster.client();
    client.put_until_acked("before", "value");
    TestVolume::simulate_power_loss(&volumes);
    assert_ne!(client.put("after", "value"), WriteOutcome::Acknowledged);
    assert_eq!(cluster.node(1).wait(), 74);
}

/// Nothing is injected here: ext4 itself reports success for the syncs of the file.
#[test]
#[ignore = "needs root"]
fn every_kind_of_sync_fails_after_journal_abort() {
    let mut accepted = Vec::new();
    // A failed check tells ext4 of the abort, so each kind needs a new volume.
    for kind in ["file", "data", "mapping", "directory"] {
        let parent = tempfile::tempdir().unwrap();
        let backing = TestVolume::mount_tmpfs(parent.path(), 16);
        let directory = parent.path().join("volume");
        let volume = TestVolume::mount(&directory, 32);
        let path = directory.join("lost");
        let file = RealDisk.open(&path, AccessMode::Create).unwrap();
        file.allocate(4096).unwrap();
        let (mut mapping, plain_file) = (file.map(4096).unwrap(), File::open(&path).unwrap());
        volume.abort_journal(&backing);
        let result = match kind {
            "file" => raft_storage::sync_all(&plain_file),
            "data" => file.sync(),
            "mapping" => mapping.sync(0, 4096),
            _ => RealDisk.sync_directory(&directory),
        };
        accepted.extend(result.ok().map(|()| kind));
    }
    assert_eq!(accepted, [""; 0]);
}

/// As under a seccomp filter that returns an error, or on a file of another user.
#[test]
#[ignore = "needs root and strace"]
fn node_works_if_checks_after_syncs_are_forbidden() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let _volume = TestVolume::mount(&cluster.data_directory(1), 96);
    for fault in ["fgetxattr,fstatfs:error=ENOSYS", "ioctl:error=EPERM"] {
        // Only calls on the hard state fail, since sockets need `ioctl`.
        let hard_state = cluster.data_directory(1).join("hardstate").display().to_string();
        let inject = format!("inject={fault}");
        let strace = ["strace", "-D", "-f", "-qq", "-o", "trace", "-P", &hard_state, "-e", &inject];
        cluster.start_node_with_wrapper(1, &strace);
        cluster.client().put_until_acked("key", "value");
        cluster.node(1).shut_down();
        wait_for("the trace to have the fault", || {
            let trace = fs::read_to_string(cluster.directory().join("trace")).ok()?;
            trace.contains("(INJECTED)").then_some(())
        });
    }
}

/// The node's exit in the trace. It has no closing parenthesis, because `strace` ends the line with
/// `<unfinished ...>` if another thread's line comes before the call's result.
const EXIT_SYSCALL: &str = "exit_group(74";

/// Returns the Unix time of a trace line, in seconds.
fn parse_timestamp(line: &str) -> f64 {
    let time = line.split_whitespace().nth(1).expect("a timestamp should follow the thread id");
    time.parse().expect("a number")
}

#[test]
#[ignore = "needs strace"]
fn failed_sync_logs_one_error_and_node_exits_without_further_replies() {
    // Waiting for an election or for a clean shutdown would exceed the time that the test allows.
    let election_timeout = "10s";
    let mut cluster =
        Cluster::new(&ClusterSpec { node_count: 1, election_timeout, ..ClusterSpec::default() });
    start_with_sync_fault(&mut cluster, 1, "error=EIO:when=40");
    cluster.wait_for_leader();
    let mut client = cluster.client();
    let mut acked_writes = 0;
    while client.put(&format!("key-{acked_writes}"), "value") == WriteOutcome::Acknowledged {
        acked_writes += 1;
    }
    assert_eq!(cluster.node(1).wait(), 74);
    let output = cluster.node(1).output();
    let errors: Vec<&str> = output.lines().filter(|line| line.contains("error")).collect();
    let [error] = errors[..] else { panic!("expected one error line: {errors:#?}") };
    let log_dir = cluster.data_directory(1).join("log").display().to_string();
    for part in [&log_dir[..], ".seg: Input/output error", "repair or replace the disk"] {
        assert!(error.contains(part), "{part}: {error}");
    }
    let trace = wait_for("the trace to be complete", || {
        let trace = fs::read_to_string(cluster.directory().join("trace")).ok()?;
        trace.contains(EXIT_SYSCALL).then_some(trace)
    });
    let (before_fault, after_fault) =
        trace.split_once("(INJECTED)").expect("the trace should have the injected fault");
    let is_send = |line: &&str| line.contains(" writev(") || line.contains(" sendto(");
    assert!(
        before_fault.lines().filter(is_send).count() >= acked_writes,
        "the trace lacks replies"
    );
    let sends = after_fault.lines().filter(is_send);
    let is_reply = |line: &&str| !line.contains("the node is stopping");
    assert_eq!(sends.filter(is_reply).collect::<Vec<_>>(), [""; 0]);
    let fault_line = trace
        .lines()
        .find(|line| line.contains("(INJECTED)"))
        .expect("the trace should have the injected fault");
    let exit_line = trace
        .lines()
        .rfind(|line| line.contains(EXIT_SYSCALL))
        .expect("the trace should have the exit");
    let elapsed_secs = parse_timestamp(exit_line) - parse_timestamp(fault_line);
    assert!(
        elapsed_secs < 5.0,
        "the exit took {elapsed_secs} s; it takes milliseconds on an idle host"
    );

    cluster.start_node(1);
    let stored = cluster.client().scan();
    assert!(
        (0..acked_writes).all(|number| stored.contains_key(&format!("key-{number}"))),
        "{stored:?}"
    );
}

#[test]
#[ignore = "needs strace"]
fn slow_sync_is_logged_with_duration() {
    let mut cluster = Cluster::new(&ClusterSpec { node_count: 1, ..ClusterSpec::default() });
    start_with_sync_fault(&mut cluster, 1, "delay_exit=300000:when=20+");
    let mut client = cluster.client();
    wait_for("a line about a slow sync", || {
        client.put_until_acked("key", "value");
        let output = cluster.node(1).output();
        let mut slow_syncs =
            output.lines().filter_map(|line| line.split_once(" and recently up to "));
        slow_syncs.find_map(|(_, rest)| {
            let (number, unit) = rest.split_once(' ')?;
            let per_second = if unit.starts_with("ms") { 1e3 } else { 1.0 };
            (number.parse::<f64>().ok()? / per_second >= 0.3).then_some(())
        })
    });
}

/// Starts a single node under `strace`, which injects `fault` only into the syncs of the file with
/// the commit index. The file `trace` records these syncs.
pub(super) fn start_with_lineage_fault(spec: &ClusterSpec, fault: &str) -> Cluster {
    let mut cluster = Cluster::new(spec);
    let path = cluster.data_directory(1).join("lineage").display().to_string();
    let inject = format!("inject=fdatasync:{fault}");
    let strace = "strace -D -f -qq -o trace -e trace=fdatasync -e";
    let wrapper: Vec<&str> = strace.split(' ').chain([&inject[..], "-P", &path]).collect();
    cluster.start_node_with_wrapper(1, &wrapper);
    cluster
}

#[test]
#[ignore = "needs strace"]
fn failed_sync_of_commit_index_is_fatal() {
    let mut cluster = start_with_lineage_fault(&ClusterSpec::SINGLE_NODE, "error=EIO");
    assert_eq!(cluster.node(1).wait(), 74);
    let output = cluster.node(1).output();
    assert!(output.contains("lineage: Input/output error"), "{output}");
}

#[test]
#[ignore = "needs strace"]
fn stalled_sync_of_commit_index_delays_no_write_but_eventually_stops_the_node() {
    // A node gives up on its disk after 20 s.
    let mut cluster = start_with_lineage_fault(&ClusterSpec::SINGLE_NODE, "delay_enter=23s");
    let trace_path = cluster.directory().join("trace");
    let read_trace = || fs::read_to_string(&trace_path).unwrap_or_default();
    wait_for("the sync to begin", || read_trace().contains("fdatasync(").then_some(()));
    cluster.client().put_until_acked("key", "value");
    assert!(!read_trace().contains("(DELAYED)"), "the sync ended before the write");
    assert_eq!(cluster.node(1).wait(), 76);
}
