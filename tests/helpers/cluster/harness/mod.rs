//! The harness for tests and benchmarks that run nodes as real processes.

mod binaries;
mod client;
mod cluster;
mod fake_peer;
mod fault_proxy;
mod files;
mod health;
pub mod raw;
mod releases;
mod volume;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

pub use binaries::{
    ProcessOutput, binary_path, build_release_binaries, make_leader, raft_ctl, run,
};
pub use client::WriteOutcome;
pub use cluster::{Cluster, ClusterSpec, EXPANDED_CONFIG_FILE, NO_LOG_RETENTION, node_label};
pub use fake_peer::FakePeer;
pub use fault_proxy::{DropRule, FaultInjector, FaultProxy};
pub use files::{FIRST_ENTRY_OFFSET, copy_directory, data_files, find_in_file, flip_file_bit};
pub use health::{CONVERGING, REJOINING, assert_healthy, wait_for_recovery};
use raft_test_support::cargo;
pub use raft_test_support::deadline;
pub use raft_test_support::process::Process;
pub use raft_test_support::wait::{WAIT_TIMEOUT, wait_for, wait_until, wait_with_timeout};
pub use releases::PreviousRelease;
pub use volume::TestVolume;

/// Waits until other threads have increased `success_count` by `increment`.
#[track_caller]
pub fn wait_for_more_successes(success_count: &AtomicU64, increment: u64) {
    let target = success_count.load(Ordering::Relaxed) + increment;
    wait_until("more successes", || success_count.load(Ordering::Relaxed) >= target);
}

#[track_caller]
pub fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in {text}");
    }
}

/// Returns the value of the first string field called `name` in `json`.
pub fn json_string_field<'a>(json: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = json.split_once(&format!("\"{name}\":\""))?;
    rest.split('"').next()
}

/// Returns the integer that follows the first occurrence of `prefix` in `text`.
#[track_caller]
pub fn number_after(text: &str, prefix: &str) -> u64 {
    let (_, rest) = text.split_once(prefix).expect(text);
    let digits: String = rest.trim_start().chars().take_while(char::is_ascii_digit).collect();
    digits.parse().expect(text)
}

/// Resolves a path relative to the repository root.
pub fn repo_path(path: &str) -> PathBuf {
    let manifest_dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest_dir.ancestors().nth(3).expect("the helpers are in the repository").join(path)
}

/// Returns a command that runs `wrapper` with the path of the `raft` binary as its last argument.
pub fn wrapped_raft_command(wrapper: &[&str]) -> Command {
    let mut command = isolated_command(Path::new(wrapper[0]));
    command.args(&wrapper[1..]).arg(raft_command().get_program());
    command
}

/// Returns a command that runs the `raft` binary.
pub fn raft_command() -> Command {
    isolated_command(&binary_path("raft"))
}

/// Returns a command that runs the binary at `path` without colors and without inherited `RAFT_*`
/// variables, which would affect its configuration.
pub fn isolated_command(path: &Path) -> Command {
    deadline::start();
    let mut command = Command::new(path);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("RAFT_") {
            command.env_remove(name);
        }
    }
    command.env("NO_COLOR", "1");
    command
}
