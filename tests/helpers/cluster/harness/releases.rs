//! Extracts the previous release from the git history and builds it, for compatibility tests.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Once, OnceLock};

use super::binaries::{self, target_dir};
use super::{Cluster, deadline, repo_path, run};

/// The commit of release 0.13.0.
const COMMIT: &str = "1193af469358e40a576ae91165b4b4297a2c4324";

/// The sources of the previous release, and its binaries once they are built.
pub struct PreviousRelease {
    /// The subdirectory of the target directory that holds the sources and binaries.
    directory: PathBuf,
}

impl PreviousRelease {
    /// The highest feature level that the release supports.
    pub const FEATURE_LEVEL: u32 = 13;

    /// Unpacks the sources if they aren't there yet. That needs the git history, which an archive or
    /// a shallow clone lacks.
    pub fn unpacked() -> &'static PreviousRelease {
        static RELEASE: OnceLock<PreviousRelease> = OnceLock::new();
        deadline::start();
        RELEASE.get_or_init(unpack)
    }

    /// Builds the binaries, which takes minutes the first time.
    pub fn built() -> &'static PreviousRelease {
        static BUILD: Once = Once::new();
        let release = PreviousRelease::unpacked();
        BUILD.call_once(|| {
            let mut cargo = release.cargo("sources", &["build", "--workspace"]);
            for binary in ["raft", "raft-ctl", "raft-gate"] {
                cargo.args(["--bin", binary]);
            }
            run(&mut cargo).expect_code(0);
        });
        release
    }

    /// Checks that the release's examples compile against the current library.
    pub fn check_api_compatibility(&self) {
        let (root, workspace) = (repo_path(""), self.directory.join("programs"));
        fs::create_dir_all(&workspace).expect("failed to create a directory");
        // Cargo may write to these, so they can't be links.
        for name in ["Cargo.toml", "Cargo.lock"] {
            fs::copy(root.join(name), workspace.join(name)).expect("failed to copy a file");
        }
        for name in ["src", "benches", "tests", "tools"] {
            ensure_symlink(&root.join(name), &workspace.join(name));
        }
        ensure_symlink(&self.directory.join("sources/examples"), &workspace.join("examples"));
        let args = ["check", "--package", "raft-node", "--examples"];
        run(&mut self.cargo("programs", &args)).expect_code(0);
    }

    /// Reads a file from the release's source tree.
    pub fn read_source(&self, path: &str) -> String {
        fs::read_to_string(self.directory.join("sources").join(path))
            .expect("the release has no such file")
    }

    pub fn raft_binary(&self) -> PathBuf {
        self.directory.join("debug/raft")
    }

    pub fn gate_binary(&self) -> PathBuf {
        self.directory.join("debug/raft-gate")
    }

    /// Returns a command that runs the release's `raft-ctl` against `cluster`.
    pub fn raft_ctl(&self, cluster: &Cluster) -> Command {
        binaries::raft_ctl_with_binary(cluster, &self.directory.join("debug/raft-ctl"))
    }

    /// Returns a cargo command for the subdirectory `workspace`. It reuses the dependencies that
    /// are already built.
    fn cargo(&self, workspace: &str, args: &[&str]) -> Command {
        let mut cargo = super::cargo::command();
        cargo.current_dir(&self.directory).args(args);
        cargo.arg("--manifest-path").arg(self.directory.join(workspace).join("Cargo.toml"));
        cargo.args(["--quiet", "--target-dir"]).arg(&self.directory);
        cargo.env("CARGO_BUILD_BUILD_DIR", target_dir());
        // With different profile settings, cargo would rebuild the dependencies.
        let manifest =
            fs::read_to_string(repo_path("Cargo.toml")).expect("failed to read Cargo.toml");
        for section in manifest.split("\n[").filter(|section| section.starts_with("profile.dev")) {
            let (name, lines) = section.split_once("]\n").expect("unterminated section header");
            for setting in lines.lines().filter(|line| line.contains(" = ")) {
                cargo.args(["--config", &format!("{name}.{setting}")]);
            }
        }
        cargo.env("CARGO_INCREMENTAL", "0");
        // The release needn't run fast. Also, cargo distinguishes builds by version and profile, not
        // by directory: with the same profile, it would take the current crates for up to date.
        let crates = manifest.lines().filter(|line| line.contains(" = { path = "));
        for package in crates.filter_map(|line| line.split(' ').next()) {
            for setting in ["opt-level=0", "codegen-units=200"] {
                cargo.args(["--config", &format!("profile.dev.package.{package}.{setting}")]);
            }
        }
        cargo
    }
}

fn unpack() -> PreviousRelease {
    let directory = target_dir().join("releases").join(&COMMIT[..8]);
    let sources = directory.join("sources");
    if !sources.exists() {
        let (archive, staging_dir) = (directory.join("sources.tar"), directory.join("unpacked"));
        fs::create_dir_all(&staging_dir).expect("failed to create a directory");
        let mut git = Command::new("git");
        git.current_dir(repo_path(""));
        git.args(["archive", "--output"]).arg(&archive).arg(COMMIT);
        let git_output = git.output();
        assert!(
            git_output.as_ref().is_ok_and(|output| output.status.success()),
            "this test needs the git history: use a clone, and `git fetch --unshallow`: \
             {git_output:?}"
        );
        run(Command::new("tar").arg("-xf").arg(archive).arg("-C").arg(&staging_dir)).expect_code(0);
        fs::rename(staging_dir, &sources).expect("failed to rename the unpacked sources");
    }
    PreviousRelease { directory }
}

fn ensure_symlink(target: &Path, link: &Path) {
    let result = symlink(target, link);
    let already_exists =
        result.as_ref().is_err_and(|error| error.kind() == ErrorKind::AlreadyExists);
    assert!(result.is_ok() || already_exists, "{}: {result:?}", link.display());
}
