//! Builds and runs the project's binaries, in particular `raft-ctl`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use super::{
    Cluster, Process, WAIT_TIMEOUT, cargo, deadline, isolated_command, repo_path, wait_until,
};

/// The exit code and output of a process.
#[derive(Debug)]
pub struct ProcessOutput {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl ProcessOutput {
    /// Asserts the exit code, and returns the standard output.
    #[track_caller]
    pub fn expect_code(self, code: i32) -> String {
        assert_eq!(self.code, code, "{}", self.combined());
        self.stdout
    }

    /// The standard output, then the standard error.
    pub fn combined(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }
}

/// Runs a command to completion.
#[track_caller]
pub fn run(command: &mut Command) -> ProcessOutput {
    let output =
        command.output().unwrap_or_else(|error| panic!("this test needs {command:?}: {error}"));
    let [stdout, stderr] = [output.stdout, output.stderr]
        .map(|bytes| String::from_utf8(bytes).expect("the output isn't UTF-8"));
    ProcessOutput {
        code: output.status.code().expect("the process was killed by a signal"),
        stdout,
        stderr,
    }
}

impl Cluster {
    /// Returns a `raft-ctl` command with the space-separated arguments in `line`. Unless they
    /// include `--timeout`, the timeout is long enough for a busy host.
    pub fn ctl_command(&self, line: &str) -> Command {
        let mut command = raft_ctl(self);
        command.env("RAFT_TIMEOUT", format!("{}s", WAIT_TIMEOUT.as_secs())).args(line.split(' '));
        command
    }

    /// Runs `raft-ctl`, which may fail.
    pub fn try_ctl(&self, line: &str) -> ProcessOutput {
        run(&mut self.ctl_command(line))
    }

    /// Runs `raft-ctl`, which must succeed. Returns its standard output.
    #[track_caller]
    pub fn ctl(&self, line: &str) -> String {
        self.try_ctl(line).expect_code(0)
    }

    /// Starts `raft-ctl` in the background.
    pub fn start_ctl(&self, line: &str) -> Process {
        self.launch(self.ctl_command(line), line)
    }
}

/// Returns a `raft-ctl` command that uses the configuration of `cluster` and runs in its directory.
pub fn raft_ctl(cluster: &Cluster) -> Command {
    raft_ctl_with_binary(cluster, &binary_path("raft-ctl"))
}

/// Like `raft_ctl`, but runs the binary at `path`.
pub(super) fn raft_ctl_with_binary(cluster: &Cluster, path: &Path) -> Command {
    let mut command = isolated_command(path);
    // Commands that read no configuration would warn about `--config`.
    command.current_dir(cluster.directory()).env("RAFT_CONFIG", cluster.config_path());
    command
}

/// Transfers leadership to node `id`, and waits until it is the leader.
#[track_caller]
pub fn make_leader(cluster: &Cluster, id: u16) {
    wait_until("the node to become leader", || {
        cluster.try_ctl(&format!("transfer-leader {id} --timeout 5s"));
        cluster.wait_for_leader() == id
    });
}

/// Returns the path of `raft`, `raft-ctl` or `raft-gate`. Testing one package doesn't build the
/// binaries of other packages, so this function builds them first. That is quick if they are up to
/// date, but may take minutes if not: call it before starting anything that has a timeout.
pub fn binary_path(name: &str) -> PathBuf {
    static BIN_DIR: OnceLock<PathBuf> = OnceLock::new();
    deadline::start();
    // With `--examples`, the dependencies get the same features as for the tests, and aren't
    // rebuilt.
    let build = || {
        if cfg!(debug_assertions) {
            build_binaries("debug", &["--examples"])
        } else {
            build_binaries("release", &["--examples", "--release"])
        }
    };
    BIN_DIR.get_or_init(build).join(name)
}

/// Builds the release binaries, and returns their directory.
pub fn build_release_binaries() -> PathBuf {
    build_binaries("release", &["--release"])
}

fn build_binaries(profile_dir: &str, cargo_args: &[&str]) -> PathBuf {
    let mut cargo = cargo::command();
    cargo.current_dir(repo_path("")).args(["build", "--quiet", "--bins"]).args(cargo_args);
    run(cargo.arg("--target-dir").arg(target_dir())).expect_code(0);
    target_dir().join(profile_dir)
}

/// Cargo's target directory.
pub(super) fn target_dir() -> PathBuf {
    let test_binary = std::env::current_exe().expect("the test has a path");
    test_binary.ancestors().nth(3).expect("the test is TARGET/PROFILE/deps/NAME").to_owned()
}
