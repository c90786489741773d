//! The programs, which are other packages' binaries.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use super::{Cluster, PATIENCE, Process, cargo, deadline, in_project, program, wait_until};

/// The exit code of a program, and what it has printed.
#[derive(Debug)]
pub struct Ran {
    pub code: i32,
    pub out: String,
    pub errors: String,
}

impl Ran {
    /// Checks the exit code, and returns the standard output.
    #[track_caller]
    pub fn expect(self, code: i32) -> String {
        assert_eq!(self.code, code, "{}", self.all());
        self.out
    }

    /// The standard output, then the standard error.
    pub fn all(&self) -> String {
        format!("{}{}", self.out, self.errors)
    }
}

/// Runs a program to its end.
#[track_caller]
pub fn run(command: &mut Command) -> Ran {
    let output =
        command.output().unwrap_or_else(|error| panic!("this test needs {command:?}: {error}"));
    let [out, errors] =
        [output.stdout, output.stderr].map(|it| String::from_utf8(it).expect("UTF-8"));
    Ran { code: output.status.code().expect("no signal ends it"), out, errors }
}

impl Cluster {
    /// `raft-ctl` with the words of this line. Without `--timeout` in it, no answer comes too late
    /// only because the machine is busy.
    pub fn ctl_command(&self, line: &str) -> Command {
        let mut command = raft_ctl(self);
        command.env("RAFT_TIMEOUT", format!("{}s", PATIENCE.as_secs())).args(line.split(' '));
        command
    }

    pub fn try_ctl(&self, line: &str) -> Ran {
        run(&mut self.ctl_command(line))
    }

    /// Runs `raft-ctl`, which must succeed. Returns its standard output.
    #[track_caller]
    pub fn ctl(&self, line: &str) -> String {
        self.try_ctl(line).expect(0)
    }

    pub fn start_ctl(&self, line: &str) -> Process {
        self.launch(self.ctl_command(line), line)
    }
}

/// The tool, set to use the nodes of `cluster` and to run in its directory.
pub fn raft_ctl(cluster: &Cluster) -> Command {
    raft_ctl_of(cluster, &tool("raft-ctl"))
}

/// The same for the `raft-ctl` at this path.
pub(super) fn raft_ctl_of(cluster: &Cluster, path: &Path) -> Command {
    let mut command = program(path);
    command.current_dir(cluster.directory()).arg("--config").arg(cluster.config_path());
    command
}

/// Transfers leadership to a node, and waits until it leads.
#[track_caller]
pub fn lead(cluster: &Cluster, id: u16) {
    wait_until("the node to lead", || {
        cluster.try_ctl(&format!("transfer-leader {id} --timeout 5s"));
        cluster.wait_for_leader() == id
    });
}

/// Checks that `raft-ctl health` finds nothing except slow syncs, which are due to other tests on
/// the same machine. They may cause an election, too, so it asks again.
#[track_caller]
pub fn assert_healthy(cluster: &Cluster) {
    wait_until("the cluster to be healthy", || {
        let found = cluster.try_ctl("health --json").all();
        print!("{found}");
        let [all, slow] =
            ["\"code\":", "\"code\":\"slow_sync\""].map(|it| found.matches(it).count());
        found.contains("\"healthy\":") && all == slow
    });
}

/// The path of `raft`, `raft-ctl` or `raft-gate`. A test run of one package doesn't build the binaries
/// of others, so this builds them first. That takes no time if they are up to date, but may take minutes
/// if not: call this before anything that has a time limit.
pub fn tool(name: &str) -> PathBuf {
    static FOLDER: OnceLock<PathBuf> = OnceLock::new();
    deadline::start();
    // With the examples, the dependencies have the same features as for the tests, and aren't built again.
    let build = || match cfg!(debug_assertions) {
        true => build_programs("debug", &["--examples"]),
        false => build_programs("release", &["--examples", "--release"]),
    };
    FOLDER.get_or_init(build).join(name)
}

/// Builds the programs that users run, and returns their folder.
pub fn release_programs() -> PathBuf {
    build_programs("release", &["--release"])
}

fn build_programs(folder: &str, options: &[&str]) -> PathBuf {
    let mut cargo = cargo::command();
    cargo.current_dir(in_project("")).args(["build", "--quiet", "--bins"]).args(options);
    run(cargo.arg("--target-dir").arg(target())).expect(0);
    target().join(folder)
}

/// Cargo's target directory.
pub(super) fn target() -> PathBuf {
    let test = std::env::current_exe().expect("the test has a path");
    test.ancestors().nth(3).expect("the test is TARGET/PROFILE/deps/NAME").to_owned()
}
