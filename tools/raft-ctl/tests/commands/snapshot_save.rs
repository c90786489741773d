//! Tests that `snapshot save` leaves either a complete file or none, whatever fails during the
//! download.

use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use bytes::Bytes;
use raft_model::MAX_CHUNK_BYTES;
use raft_wire::{RejectionCode, RetainedSnapshot};
use rustix::process::{Pid, Signal, kill_process};

use crate::snapshot_files::create_snapshot;
use crate::support::{
    FakeCluster, NodeBehavior, ProcessOutput, TransferFault, command_with_default_signals,
    endpoints, raft_ctl,
};

const CHUNK_BYTES: u64 = MAX_CHUNK_BYTES as u64;

/// A temporary directory, and the path in it to which a snapshot is saved.
struct SaveTarget {
    directory: tempfile::TempDir,
    path: PathBuf,
}

impl SaveTarget {
    fn new() -> SaveTarget {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup.snap");
        SaveTarget { directory, path }
    }

    /// Runs `snapshot save` against `nodes`.
    fn save(&self, nodes: &[&FakeCluster], extra_args: &[&str]) -> ProcessOutput {
        let endpoints = endpoints(nodes);
        let path = self.path.display().to_string();
        let command = ["-e", &endpoints, "-t", "1s", "snapshot", "save", &path];
        raft_ctl(&[&command[..], extra_args].concat(), b"")
    }

    fn file_names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.directory.path()).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    /// Checks that the command fails with these codes, as JSON and as text, and leaves no file.
    #[track_caller]
    fn assert_save_fails(
        &self,
        nodes: &[&FakeCluster],
        extra_args: &[&str],
        exit_code: i32,
        error_code: &str,
    ) -> ProcessOutput {
        let files_before = self.file_names();
        let output = self.save(nodes, &[extra_args, &["--json"]].concat());
        assert_eq!(output.code, exit_code, "{output:?}");
        assert!(output.stdout.contains(&format!("\"code\":\"{error_code}\"")), "{}", output.stdout);
        assert!(output.stderr.contains("  hint: "), "{}", output.stderr);
        assert_eq!(self.file_names(), files_before, "the failed save left a file behind");
        output
    }
}

/// Returns the metadata and the file contents of a snapshot at index 200, which takes four chunks
/// to download.
fn sample_snapshot() -> (RetainedSnapshot, Bytes) {
    let fixture = create_snapshot(200, &[b'v'; 1000]);
    (fixture.metadata, fixture.read_bytes())
}

fn start_leader(snapshot: &(RetainedSnapshot, Bytes), fault: TransferFault) -> FakeCluster {
    FakeCluster::with_snapshot_files(
        1,
        NodeBehavior::Healthy,
        std::slice::from_ref(snapshot),
        fault,
    )
}

fn start_follower(snapshot: &(RetainedSnapshot, Bytes)) -> FakeCluster {
    FakeCluster::with_snapshot_files(
        2,
        NodeBehavior::Leaderless,
        std::slice::from_ref(snapshot),
        TransferFault::None,
    )
}

#[test]
fn saves_newest_snapshot_from_leader() {
    let (snapshot, target) = (sample_snapshot(), SaveTarget::new());
    let older_snapshot = create_snapshot(100, b"v");
    let snapshots = [snapshot.clone(), (older_snapshot.metadata, older_snapshot.read_bytes())];
    let (leader, follower) = (
        FakeCluster::with_snapshot_files(1, NodeBehavior::Healthy, &snapshots, TransferFault::None),
        start_follower(&snapshot),
    );
    let output = target.save(&[&follower, &leader], &["--json"]);
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(fs::read(&target.path).unwrap(), snapshot.1);
    assert_eq!(target.file_names(), ["backup.snap"]);
    assert_eq!(follower.requested_offsets(), [0_u64; 0]);
    let prefix = format!(
        "{{\"v\":1,\"outcome\":\"ok\",\"dry_run\":false,\"file\":\"{}\",\"index\":200,\"term\":4,\
         \"time\":\"2026-11-23T11:08:37.000Z\",\"time_nanoseconds\":1795432117000000000,\
         \"bytes\":{},\"hash\":\"{:032x}\",\"nodes\":[1],\"seconds\":",
        target.path.display(),
        snapshot.1.len(),
        snapshot.0.id.hash
    );
    assert!(output.stdout.starts_with(&prefix), "{}", output.stdout);

    let target = SaveTarget::new();
    let output = target.save(&[&follower, &leader], &["--index", "100"]);
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(fs::read(&target.path).unwrap(), older_snapshot.read_bytes());
    assert!(output.stdout.starts_with("saved 100@4 from node 1  "), "{}", output.stdout);
    assert!(output.stdout.contains(", verified\nit is "), "{}", output.stdout);
    assert!(output.stdout.contains(" old, and the reachable nodes have "), "{}", output.stdout);
    let path = target.path.display().to_string();
    assert_eq!(raft_ctl(&["snapshot", "verify", &path], b"").code, 0);
}

#[test]
fn existing_snapshot_is_saved_from_any_node_without_leader() {
    let (snapshot, target) = (sample_snapshot(), SaveTarget::new());
    let follower = start_follower(&snapshot);
    let output = target.assert_save_fails(&[&follower], &[], 4, "no_leader");
    assert!(output.stderr.contains("--existing"), "{}", output.stderr);
    let output = target.save(&[&follower], &["--existing", "--json"]);
    assert_eq!(output.code, 0, "{output:?}");
    let report: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
    assert!(report["age_seconds"].is_number(), "{report}");
    assert_eq!(fs::read(&target.path).unwrap(), snapshot.1);
}

#[test]
fn download_resumes_on_same_node_after_disconnect() {
    let (snapshot, target) = (sample_snapshot(), SaveTarget::new());
    let leader = start_leader(&snapshot, TransferFault::DisconnectOnceAt(CHUNK_BYTES * 3 / 2));
    let output = target.save(&[&leader], &["--json"]);
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(fs::read(&target.path).unwrap(), snapshot.1);
    assert_eq!(
        leader.requested_offsets(),
        [0, CHUNK_BYTES, CHUNK_BYTES, 2 * CHUNK_BYTES, 3 * CHUNK_BYTES]
    );
}

#[test]
fn download_fails_over_to_node_with_same_snapshot() {
    let snapshot = sample_snapshot();
    for fault in
        [TransferFault::DisconnectFrom, TransferFault::DeletedFrom, TransferFault::StallFrom]
    {
        let target = SaveTarget::new();
        let (leader, follower) =
            (start_leader(&snapshot, fault(CHUNK_BYTES * 3 / 2)), start_follower(&snapshot));
        let output = target.save(&[&leader, &follower], &["--json", "-t", "3s"]);
        assert_eq!(output.code, 0, "{output:?}");
        assert_eq!(fs::read(&target.path).unwrap(), snapshot.1);
        assert_eq!(follower.requested_offsets(), [CHUNK_BYTES, 2 * CHUNK_BYTES, 3 * CHUNK_BYTES]);
        assert!(output.stdout.contains("\"nodes\":[1,2],"), "{}", output.stdout);
    }
}

#[test]
fn download_fails_over_to_node_that_gets_snapshot_late() {
    let snapshot = sample_snapshot();
    for fault in [TransferFault::DisconnectFrom, TransferFault::DeletedFrom] {
        let target = SaveTarget::new();
        let leader = start_leader(&snapshot, fault(CHUNK_BYTES * 3 / 2));
        let late_node = FakeCluster::with_snapshot_files(
            2,
            NodeBehavior::Leaderless,
            std::slice::from_ref(&snapshot),
            TransferFault::ListedLate,
        );
        let output = target.save(&[&leader, &late_node], &["--trigger", "--json", "-t", "10s"]);
        assert_eq!(output.code, 0, "{output:?}");
        assert_eq!(fs::read(&target.path).unwrap(), snapshot.1);
        assert_eq!(late_node.requested_offsets(), [CHUNK_BYTES, 2 * CHUNK_BYTES, 3 * CHUNK_BYTES]);
    }
}

#[test]
fn snapshot_deleted_during_download_leaves_no_file() {
    let (snapshot, target) = (sample_snapshot(), SaveTarget::new());
    let leader = start_leader(&snapshot, TransferFault::DeletedFrom(CHUNK_BYTES * 3 / 2));
    // The follower has only an older snapshot.
    let older_snapshot = create_snapshot(100, b"v");
    let snapshots = [(older_snapshot.metadata, older_snapshot.read_bytes())];
    let follower = FakeCluster::with_snapshot_files(
        2,
        NodeBehavior::Leaderless,
        &snapshots,
        TransferFault::None,
    );
    let output = target.assert_save_fails(&[&leader, &follower], &[], 4, "snapshot_gone");
    assert!(output.stderr.contains("60.0 KiB of 206.3 KiB had been read"), "{}", output.stderr);
    assert!(output.stdout.contains("\"retry_safe\":true"), "{}", output.stdout);
}

#[test]
fn stalled_download_leaves_no_file() {
    let (snapshot, target) = (sample_snapshot(), SaveTarget::new());
    let unresponsive_node = start_leader(&snapshot, TransferFault::StallFrom(CHUNK_BYTES));
    target.assert_save_fails(&[&unresponsive_node], &[], 4, "timed_out");
    let dead_node = start_leader(&snapshot, TransferFault::DisconnectFrom(CHUNK_BYTES));
    let output = target.assert_save_fails(&[&dead_node], &[], 4, "timed_out");
    assert!(output.stderr.contains("60.0 KiB of 206.3 KiB had been read"), "{}", output.stderr);
}

#[test]
fn interrupted_save_leaves_no_file() {
    let (snapshot, target) = (sample_snapshot(), SaveTarget::new());
    let leader = start_leader(&snapshot, TransferFault::StallFrom(CHUNK_BYTES));
    let endpoint = leader.endpoint();
    for signal in [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM] {
        let mut child = command_with_default_signals(env!("CARGO_BIN_EXE_raft-ctl"))
            .args(["-e", &endpoint, "snapshot", "save"])
            .arg(&target.path)
            .spawn()
            .unwrap();
        while target.file_names().is_empty() {
            thread::sleep(Duration::from_millis(5));
        }
        kill_process(Pid::from_child(&child), signal).unwrap();
        assert_eq!(child.wait().unwrap().signal(), Some(signal.as_raw()));
        assert!(target.file_names().is_empty(), "{:?}", target.file_names());
    }
}

#[test]
fn save_ignores_signal_that_parent_ignores() {
    let (snapshot, target) = (sample_snapshot(), SaveTarget::new());
    let leader = start_leader(&snapshot, TransferFault::StallFrom(CHUNK_BYTES));
    let endpoint = leader.endpoint();
    let mut child = Command::new("sh")
        .args(["-c", "trap '' HUP; exec \"$0\" -e \"$2\" snapshot save \"$1\""])
        .arg(env!("CARGO_BIN_EXE_raft-ctl"))
        .arg(&target.path)
        .arg(&endpoint)
        .spawn()
        .unwrap();
    while target.file_names().is_empty() {
        thread::sleep(Duration::from_millis(5));
    }
    // Of two pending signals, the one with the lower number is delivered first.
    kill_process(Pid::from_child(&child), Signal::HUP).unwrap();
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    assert_eq!(child.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
    assert!(target.file_names().is_empty(), "{:?}", target.file_names());
}

#[test]
fn stale_temp_file_with_same_pid_does_not_block_save() {
    let (snapshot, target) = (sample_snapshot(), SaveTarget::new());
    let leader = start_leader(&snapshot, TransferFault::None);
    let endpoint = leader.endpoint();
    // The program replaces the shell, so it has the shell's process id.
    let output = Command::new("sh")
        .args(["-c", "echo rest > \"$1.$$.tmp\" && exec \"$0\" -e \"$2\" snapshot save \"$1\""])
        .arg(env!("CARGO_BIN_EXE_raft-ctl"))
        .arg(&target.path)
        .arg(&endpoint)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(fs::read(&target.path).unwrap(), snapshot.1);
    assert_eq!(target.file_names(), ["backup.snap"]);
}

#[test]
fn corrupt_download_is_rejected() {
    let (snapshot, target) = (sample_snapshot(), SaveTarget::new());
    for offset in [20, CHUNK_BYTES, snapshot.1.len() as u64 - 1] {
        let output = target.assert_save_fails(
            &[&start_leader(&snapshot, TransferFault::CorruptAt(offset))],
            &[],
            7,
            "corrupt",
        );
        assert!(
            output.stderr.contains("node 1 sent something other than snapshot 200@4"),
            "{}",
            output.stderr
        );
    }
    target.assert_save_fails(
        &[&start_leader(&snapshot, TransferFault::ExtraBytes)],
        &[],
        7,
        "corrupt",
    );
    // The file is valid, but it isn't the snapshot that the node listed.
    let other_snapshot = create_snapshot(200, &[b'w'; 1000]);
    let mismatched_node =
        start_leader(&(snapshot.0, other_snapshot.read_bytes()), TransferFault::None);
    target.assert_save_fails(&[&mismatched_node], &[], 7, "corrupt");
    fs::write(&target.path, "before").unwrap();
    target.assert_save_fails(&[&mismatched_node], &["--force"], 7, "corrupt");
    assert_eq!(fs::read(&target.path).unwrap(), b"before");
}

#[test]
fn existing_file_is_replaced_only_with_force() {
    let (snapshot, target) = (sample_snapshot(), SaveTarget::new());
    let leader = start_leader(&snapshot, TransferFault::None);
    fs::write(&target.path, "before").unwrap();
    target.assert_save_fails(&[&leader], &[], 6, "file_exists");
    target.assert_save_fails(&[&leader], &["--dry-run"], 6, "file_exists");
    assert_eq!(fs::read(&target.path).unwrap(), b"before");
    assert_eq!(leader.requested_offsets(), [0_u64; 0]);
    assert_eq!(target.save(&[&leader], &["--force"]).code, 0);
    assert_eq!(fs::read(&target.path).unwrap(), snapshot.1);
    assert_eq!(target.file_names(), ["backup.snap"]);
}

#[test]
fn invalid_target_path_is_rejected() {
    let target = SaveTarget::new();
    let directory = target.directory.path().display().to_string();
    for (path, exit_code) in [("-", 2), (&directory, 2), ("..", 2), ("/nowhere/at/all", 8)] {
        let output = raft_ctl(&["-e", "127.0.0.1:1", "snapshot", "save", path, "--json"], b"");
        assert_eq!(output.code, exit_code, "{path}: {output:?}");
    }
}

#[test]
fn save_fails_if_snapshot_does_not_exist() {
    let (snapshot, target) = (sample_snapshot(), SaveTarget::new());
    let empty_node = FakeCluster::start(NodeBehavior::Healthy);
    let output = target.assert_save_fails(&[&empty_node], &["--existing"], 1, "no_snapshot");
    assert!(output.stderr.contains("leave out --existing"), "{}", output.stderr);
    let output = target.assert_save_fails(
        &[&start_leader(&snapshot, TransferFault::None)],
        &["--index", "7"],
        1,
        "no_snapshot",
    );
    assert!(output.stderr.contains("doesn't have a snapshot of entry 7"), "{}", output.stderr);
}

#[test]
fn save_fails_if_snapshots_at_same_index_differ() {
    let (snapshot, target) = (sample_snapshot(), SaveTarget::new());
    let other_snapshot = create_snapshot(200, &[b'w'; 1000]);
    let leader = start_leader(&snapshot, TransferFault::None);
    let follower = start_follower(&(other_snapshot.metadata, other_snapshot.read_bytes()));
    let output = target.assert_save_fails(&[&leader, &follower], &[], 6, "snapshots_differ");
    assert!(output.stderr.contains("node 2  200@4  206.3 KiB  hash "), "{}", output.stderr);
    // With --node, the user has chosen a snapshot.
    assert_eq!(target.save(&[&follower], &["--existing", "--node", "2"]).code, 0);
    assert_eq!(fs::read(&target.path).unwrap(), other_snapshot.read_bytes());
}

#[test]
fn trigger_takes_snapshot_before_saving() {
    let (snapshot, target) = (sample_snapshot(), SaveTarget::new());
    let leader = start_leader(&snapshot, TransferFault::None);
    let output = target.save(&[&leader], &["--trigger", "--dry-run", "--json"]);
    assert_eq!(output.code, 0, "{output:?}");
    assert!(
        output.stdout.contains("\"dry_run\":true,") && output.stdout.contains("\"index\":null,")
    );
    assert_eq!(target.save(&[&leader], &["--trigger"]).code, 0);
    assert_eq!(fs::read(&target.path).unwrap(), snapshot.1);
    let target = SaveTarget::new();
    target.assert_save_fails(&[&start_follower(&snapshot)], &["--trigger"], 4, "no_leader");
    let leaderless = FakeCluster::start(NodeBehavior::RejectRequests(RejectionCode::NoLeader));
    target.assert_save_fails(&[&leaderless], &["--trigger", "--dry-run"], 4, "no_leader");
}

#[test]
fn dry_run_reports_what_would_be_saved() {
    let (snapshot, target) = (sample_snapshot(), SaveTarget::new());
    let leader = start_leader(&snapshot, TransferFault::None);
    let output = target.save(&[&leader], &["--dry-run"]);
    assert_eq!((output.code, output.stdout.as_str()), (0, "would save a new snapshot\n"));
    let output = target.save(&[&leader], &["--existing", "--dry-run"]);
    let expected = "would save 200@4 from node 1  206.3 KiB\nit is ";
    assert!(output.code == 0 && output.stdout.starts_with(expected), "{output:?}");
    let output = target.save(&[&leader], &["--existing", "--dry-run", "--json"]);
    assert!(output.stdout.contains("\"nodes\":[1],\"seconds\":null,"), "{}", output.stdout);
    assert_eq!((target.file_names(), leader.requested_offsets()), (Vec::new(), Vec::new()));
}
