//! The first release, whose sources are in the history of this project.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use super::{Cluster, ctl, deadline};

/// The commit of version 0.1.
const COMMIT: &str = "f7046d5d12263bd6c9f055720d5de40f7875a688";

/// Version 0.1: its sources, and its programs once they are built.
pub(crate) struct Earlier {
    /// Everything about it is below this folder of the target directory.
    folder: PathBuf,
}

impl Earlier {
    /// Unpacks the sources if they aren't there yet. That needs the git history, which an archive or
    /// a shallow clone lacks.
    pub(crate) fn find() -> &'static Earlier {
        static FOUND: OnceLock<Earlier> = OnceLock::new();
        deadline::start();
        FOUND.get_or_init(unpack)
    }

    /// Builds `raft` and `raft-ctl`, which takes minutes the first time.
    pub(crate) fn build(&self) {
        let mut cargo = self.cargo("sources", &["build", "--package", "raft-node"]);
        cargo.args(["--package", "raft-ctl", "--bins"]);
        // Compiling them is most of the time, and they needn't be fast.
        for package in ["raft-node", "raft-ctl"] {
            for setting in ["opt-level=0", "debug=0"] {
                cargo.args(["--config", &format!("profile.dev.package.{package}.{setting}")]);
            }
        }
        succeed(&mut cargo);
    }

    /// Compiles its examples and its `raft-ctl` with the present library.
    pub(crate) fn check_programs(&self) {
        let (root, mixed) = (Path::new(env!("CARGO_MANIFEST_DIR")), self.folder.join("programs"));
        fs::create_dir_all(mixed.join("tools")).expect("a directory can be made");
        // Cargo may write to this file.
        fs::copy(root.join("Cargo.lock"), mixed.join("Cargo.lock")).expect("it can be copied");
        for name in ["Cargo.toml", "src", "benches", "tests"] {
            link(&root.join(name), &mixed.join(name));
        }
        for name in ["tools/raft-gate", "tools/raft-sim"] {
            link(&root.join(name), &mixed.join(name));
        }
        for name in ["examples", "tools/raft-ctl"] {
            link(&self.folder.join("sources").join(name), &mixed.join(name));
        }
        let mut cargo = self.cargo("programs", &["check", "--package", "raft-node"]);
        succeed(cargo.args(["--package", "raft-ctl", "--examples", "--bins"]));
    }

    /// Compares its library with the present one. Fails if a program that uses it would have to change.
    pub(crate) fn compare_library(&self) {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let described = [("sources", self.folder.join("sources")), ("now", root.to_owned())];
        let described = described.map(|(name, sources)| {
            // Each has a directory of its own, because both descriptions have the same name.
            let folder = self.folder.join("library").join(name);
            let mut cargo = ctl::cargo();
            cargo.current_dir(sources).args(["rustdoc", "--quiet", "--package", "raft-node"]);
            cargo.args(["--lib", "--no-default-features", "--target-dir"]).arg(&folder);
            cargo.args(["--", "--output-format", "json", "--document-hidden-items"]);
            cargo.args(["--cap-lints", "allow", "-Zunstable-options"]);
            // Otherwise only a nightly compiler describes a library in JSON.
            succeed(cargo.env("RUSTC_BOOTSTRAP", "1"));
            folder.join("doc/raft_node.json")
        });
        let compared = Command::new("python3")
            .arg(root.join("tests/versions/library.py"))
            .args(described)
            .output()
            .expect("python3 starts");
        let changed = String::from_utf8_lossy(&compared.stdout);
        let errors = String::from_utf8_lossy(&compared.stderr);
        assert!(compared.status.success(), "{changed}{errors}");
    }

    /// The text of one of its files.
    pub(crate) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.folder.join("sources").join(path)).expect("it had this file")
    }

    pub(crate) fn raft(&self) -> PathBuf {
        self.folder.join("debug/raft")
    }

    /// Its `raft-ctl`, set to use the nodes of `cluster`.
    pub(crate) fn raft_ctl(&self, cluster: &Cluster) -> Command {
        ctl::raft_ctl_of(cluster, &self.folder.join("debug/raft-ctl"))
    }

    /// Cargo in one of the folders. It shares the dependencies that are already built.
    fn cargo(&self, sources: &str, arguments: &[&str]) -> Command {
        let mut cargo = ctl::cargo();
        cargo.current_dir(self.folder.join(sources)).args(arguments);
        cargo.args(["--quiet", "--target-dir"]).arg(&self.folder);
        cargo.env("CARGO_BUILD_BUILD_DIR", target());
        cargo
    }
}

fn target() -> &'static Path {
    Path::new(env!("CARGO_TARGET_TMPDIR")).parent().expect("it is in the target directory")
}

fn unpack() -> Earlier {
    let folder = target().join("0.1");
    let sources = folder.join("sources");
    if !sources.exists() {
        let (archive, unpacked) = (folder.join("sources.tar"), folder.join("unpacked"));
        fs::create_dir_all(&unpacked).expect("a directory can be made");
        let mut git = Command::new("git");
        git.current_dir(env!("CARGO_MANIFEST_DIR"));
        git.args(["archive", "--output"]).arg(&archive).arg(COMMIT);
        let archived = git.output();
        assert!(
            archived.as_ref().is_ok_and(|output| output.status.success()),
            "this test needs the git history: use a clone, and `git fetch --unshallow`: {archived:?}"
        );
        succeed(Command::new("tar").arg("-xf").arg(archive).arg("-C").arg(&unpacked));
        fs::rename(unpacked, &sources).expect("it can be renamed");
    }
    Earlier { folder }
}

fn link(target: &Path, name: &Path) {
    let made = symlink(target, name);
    let is_there = made.as_ref().is_err_and(|error| error.kind() == ErrorKind::AlreadyExists);
    assert!(made.is_ok() || is_there, "{}: {made:?}", name.display());
}

#[track_caller]
fn succeed(command: &mut Command) {
    let output = command.output().expect("the program starts");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {errors}");
}
