//! The tools, which are other packages' binaries.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use super::{Cluster, deadline, program, wait_for};

/// The tool, set to use the nodes of `cluster`.
pub(crate) fn raft_ctl(cluster: &Cluster) -> Command {
    raft_ctl_of(cluster, &tool("raft-ctl"))
}

/// The same for the `raft-ctl` at this path.
pub(crate) fn raft_ctl_of(cluster: &Cluster, path: &Path) -> Command {
    let mut command = program(path);
    command.arg("--config").arg(cluster.config_path());
    command
}

/// Transfers leadership to a node, and waits until it leads.
#[track_caller]
pub(crate) fn lead(cluster: &Cluster, id: u16) {
    wait_for("the node to lead", || {
        let transfer = ["transfer-leader", &id.to_string()];
        raft_ctl(cluster).args(transfer).output().expect("raft-ctl starts");
        (cluster.wait_for_leader() == id).then_some(())
    });
}

/// Checks that `raft-ctl health` finds nothing except slow syncs, which are due to other tests on
/// the same machine.
#[track_caller]
pub(crate) fn assert_healthy(cluster: &Cluster) {
    let output = raft_ctl(cluster).args(["health", "--json"]).output().expect("raft-ctl starts");
    let found = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(found.contains("\"healthy\":"), "{found}{}", String::from_utf8_lossy(&output.stderr));
    let reasons = found.matches("\"code\":").count();
    assert_eq!(reasons, found.matches("\"code\":\"slow_sync\"").count(), "{found}");
}

/// Cargo, without the variables that it sets for the tests. The build of `ring` looks at them: it would run
/// again here, and once more with the next command of a developer, each time with all that depends on it.
pub(crate) fn cargo() -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_MANIFEST_") || text.starts_with("CARGO_PKG_") {
            cargo.env_remove(&name);
        }
    }
    cargo
}

/// The path of a program of another package: `raft-ctl` or `raft-gate`. A test run of one package
/// doesn't build the binaries of others, so this builds them first. That takes no time if they are up
/// to date, but may take minutes if not: call this before anything that has a time limit.
pub(crate) fn tool(name: &str) -> PathBuf {
    static FOLDER: OnceLock<PathBuf> = OnceLock::new();
    deadline::start();
    let folder = FOLDER.get_or_init(|| {
        let folder = Path::new(env!("CARGO_BIN_EXE_raft")).parent().expect("it is in a folder");
        let target = folder.parent().expect("the folder of a profile is in the target directory");
        let mut cargo = cargo();
        cargo.current_dir(env!("CARGO_MANIFEST_DIR"));
        cargo.args(["build", "--quiet", "--package", "raft-ctl", "--package", "raft-gate"]);
        cargo.arg("--target-dir").arg(target);
        if folder.ends_with("release") {
            cargo.arg("--release");
        }
        let output = cargo.output().expect("cargo starts");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "the tools can't be built: {errors}");
        folder.to_owned()
    });
    folder.join(name)
}
