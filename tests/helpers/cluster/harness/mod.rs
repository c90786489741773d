//! The harness of the tests and benchmarks with real processes.

mod client;
mod cluster;
mod ctl;
mod earlier;
mod files;
mod image;
mod pretender;
pub mod raw;
mod tap;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

pub use client::WriteOutcome;
pub use cluster::{Cluster, GROWN, NOTHING_STAYS, Shape, label};
pub use ctl::{Ran, assert_healthy, lead, raft_ctl, release_programs, run, tool};
pub use earlier::{Earlier, Release};
pub use files::{copy, files, flip, offset_of};
pub use image::Image;
pub use pretender::Pretender;
use raft_test_support::cargo;
pub use raft_test_support::deadline;
pub use raft_test_support::process::Process;
pub use raft_test_support::wait::{PATIENCE, wait_for, wait_until, wait_up_to};
pub use tap::{Tap, Taps, Withheld};

/// Waits until other threads have counted so many more successes.
#[track_caller]
pub fn wait_for_more(successes: &AtomicU64, count: u64) {
    let goal = successes.load(Ordering::Relaxed) + count;
    wait_until("more successes", || successes.load(Ordering::Relaxed) >= goal);
}

#[track_caller]
pub fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in {text}");
    }
}

/// The first field of this name in JSON that is a string.
pub fn field<'a>(json: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = json.split_once(&format!("\"{name}\":\""))?;
    rest.split('"').next()
}

/// The whole number that follows the first `name` in a text.
#[track_caller]
pub fn number_after(text: &str, name: &str) -> u64 {
    let (_, rest) = text.split_once(name).expect(text);
    let digits: String = rest.trim_start().chars().take_while(char::is_ascii_digit).collect();
    digits.parse().expect(text)
}

/// The path of a file of this repository.
pub fn in_project(path: &str) -> PathBuf {
    let helpers = Path::new(env!("CARGO_MANIFEST_DIR"));
    helpers.ancestors().nth(3).expect("the helpers are in the repository").join(path)
}

/// The binary under test, started by a program that gets it as its last argument.
pub fn raft_under(starter: &[&str]) -> Command {
    let mut command = program(Path::new(starter[0]));
    command.args(&starter[1..]).arg(raft().get_program());
    command
}

/// The binary under test.
pub fn raft() -> Command {
    program(&tool("raft"))
}

/// A program of this project, without the environment variables that choose a configuration.
pub fn program(path: &Path) -> Command {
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
