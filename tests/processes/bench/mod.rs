//! Helpers for tests with real processes.

mod client;
mod cluster;
mod ctl;
#[path = "../../deadline/mod.rs"]
pub(crate) mod deadline;
mod earlier;
mod image;
mod load;
mod pretender;
mod process;
pub(crate) mod raw;
mod recorder;
mod tap;

pub(crate) use client::Outcome;
pub(crate) use cluster::{Cluster, Shape};
pub(crate) use ctl::{assert_healthy, lead, raft_ctl, tool};
pub(crate) use earlier::{Earlier, Release};
pub(crate) use image::Image;
pub(crate) use load::Load;
pub(crate) use pretender::Pretender;
pub(crate) use process::Process;
pub(crate) use recorder::Recorder;
pub(crate) use tap::{Tap, Taps, Withheld};

use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

/// How long a test waits for something before it fails. This is far longer than anything takes on
/// an idle machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until `condition` returns a value.
#[track_caller]
pub(crate) fn wait_for<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(result) = condition() {
            return result;
        }
        assert!(Instant::now() < deadline, "waited {PATIENCE:?} for {what}");
        thread::sleep(Duration::from_millis(10)); // polls
    }
}

/// The binary under test.
pub(crate) fn raft() -> Command {
    program(Path::new(env!("CARGO_BIN_EXE_raft")))
}

/// A program of this project, without the environment variables that choose a configuration.
pub(crate) fn program(path: &Path) -> Command {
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
