//! Extracts earlier releases from the git history and builds them, for compatibility tests.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use super::binaries::{self, target_dir};
use super::{Cluster, deadline, repo_path, run};

/// A released version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Release {
    V0_1,
    /// The first release with `raft-gate`, users and TLS.
    V0_4,
    /// The first release with collections, etcd's gRPC API, and a library for custom state
    /// machines.
    V0_8,
    /// The first release with continuous backup, `AutoJoin` and on-disk state machines.
    V0_9,
    /// The first release with the Sentinel port, merged archive files and detection of copied data
    /// directories.
    V0_10,
    /// The first release with several crates, and whose nodes recover from an old disk image.
    V0_11,
    /// The first release with `Client::connect`, and with `raft-ctl log` over the network.
    V0_12,
}

impl Release {
    const ALL: [Release; 7] = [
        Release::V0_1,
        Release::V0_4,
        Release::V0_8,
        Release::V0_9,
        Release::V0_10,
        Release::V0_11,
        Release::V0_12,
    ];
    const NEWEST: Release = Release::ALL[Release::ALL.len() - 1];

    const fn commit(self) -> &'static str {
        match self {
            Release::V0_1 => "f7046d5d12263bd6c9f055720d5de40f7875a688",
            Release::V0_4 => "3cd7f9986fc99274f79c1402ffe719fea3ffdcdb",
            Release::V0_8 => "0e3cd9fd72015823e36284ca184ecfa7352c01dc",
            Release::V0_9 => "f7ab92365d1b7bc1246c5a8759dd253ef32c925d",
            Release::V0_10 => "e344826c3317dafdaf6a0ab1764988c2c1821f8b",
            Release::V0_11 => "eeab532506993e5fb9505e2c16edc0fc377ad022",
            Release::V0_12 => "033ee8dbf708ab0ac25eb7fa6d7c2c91c4b24723",
        }
    }

    /// The highest feature level that the release supports.
    pub const fn feature_level(self) -> u32 {
        match self {
            Release::V0_1 => 1,
            Release::V0_4 => 5,
            Release::V0_8 => 9,
            Release::V0_9 => 10,
            Release::V0_10 | Release::V0_11 => 11,
            Release::V0_12 => 12,
        }
    }
}

/// The sources of a release, and its binaries once they are built.
pub struct ReleaseCheckout {
    pub release: Release,
    /// The subdirectory of the target directory that holds the sources and binaries.
    directory: PathBuf,
}

impl ReleaseCheckout {
    /// Unpacks the sources if they aren't there yet. That needs the git history, which an archive or
    /// a shallow clone lacks.
    fn unpacked(release: Release) -> &'static ReleaseCheckout {
        static CHECKOUTS: OnceLock<[ReleaseCheckout; Release::ALL.len()]> = OnceLock::new();
        deadline::start();
        // The output of a failed test then names the release.
        println!("with release {release:?}");
        &CHECKOUTS.get_or_init(|| Release::ALL.map(unpack))[release as usize]
    }

    /// Returns the sources of `first` and all later releases.
    pub fn unpacked_since(first: Release) -> impl Iterator<Item = &'static ReleaseCheckout> {
        Release::ALL
            .into_iter()
            .filter(move |release| *release >= first)
            .map(ReleaseCheckout::unpacked)
    }

    /// Returns a release after building its binaries, which takes minutes the first time.
    pub fn built(release: Release) -> &'static ReleaseCheckout {
        let checkout = ReleaseCheckout::unpacked(release);
        checkout.build();
        checkout
    }

    /// Builds and returns the newest release or, under `tools/test --full`, `first` and all later
    /// releases.
    pub fn built_since(first: Release) -> impl Iterator<Item = &'static ReleaseCheckout> {
        let is_full_run = std::env::var_os("FULL_TESTS").is_some();
        let first = if is_full_run { first } else { Release::NEWEST };
        ReleaseCheckout::unpacked_since(first).inspect(|checkout| checkout.build())
    }

    fn build(&self) {
        let binaries =
            [("raft-node", "raft"), ("raft-ctl", "raft-ctl"), ("raft-gate", "raft-gate")];
        let mut cargo = self.cargo("sources", &["build", "--workspace"]);
        // Release 0.1 has no `raft-gate`.
        for (package, binary) in &binaries[..if self.release == Release::V0_1 { 2 } else { 3 }] {
            cargo.args(["--bin", binary]);
            // These packages dominate the build time, and needn't run fast.
            cargo.args(["--config", &format!("profile.dev.package.{package}.opt-level=0")]);
        }
        run(&mut cargo).expect_code(0);
    }

    /// Checks that the release's examples compile against the current library, and for version 0.1
    /// also its `raft-ctl`. The tools of later releases depend heavily on unstable API.
    pub fn check_api_compatibility(&self) {
        let (root, workspace) = (repo_path(""), self.directory.join("programs"));
        let sources = self.directory.join("sources");
        fs::create_dir_all(workspace.join("tools")).expect("failed to create a directory");
        // Cargo may write to this file.
        fs::copy(root.join("Cargo.lock"), workspace.join("Cargo.lock"))
            .expect("failed to copy Cargo.lock");
        // Earlier programs use names that are deprecated now.
        let manifest =
            fs::read_to_string(root.join("Cargo.toml")).expect("failed to read Cargo.toml");
        let manifest = manifest.replace("\nmissing_docs", "\ndeprecated = \"allow\"\nmissing_docs");
        // The `raft-ctl` of an earlier release has no inner crates.
        let manifest = manifest.replace("    \"tools/raft-ctl/", "# ");
        // A direct write would follow a symlink left by an earlier run. A rename replaces the
        // symlink.
        fs::write(workspace.join("manifest"), manifest).expect("failed to write the manifest");
        fs::rename(workspace.join("manifest"), workspace.join("Cargo.toml"))
            .expect("failed to rename the manifest");
        for name in
            ["src", "benches", "tests", "tools/compare", "tools/raft-gate", "tools/raft-sim"]
        {
            ensure_symlink(&root.join(name), &workspace.join(name));
        }
        ensure_symlink(&sources.join("examples"), &workspace.join("examples"));
        let mut cargo = self.cargo("programs", &["check", "--package", "raft-node", "--examples"]);
        // Selecting the same packages for every release keeps the features of the dependencies the
        // same.
        cargo.args(["--package", "raft-ctl"]);
        if self.release == Release::V0_1 {
            ensure_symlink(&sources.join("tools/raft-ctl"), &workspace.join("tools/raft-ctl"));
            cargo.arg("--bins");
        } else {
            ensure_symlink(&root.join("tools/raft-ctl"), &workspace.join("tools/raft-ctl"));
        }
        run(&mut cargo).expect_code(0);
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
        // If run inside the sources of 0.8, cargo would pick up different C compiler flags. It
        // would rebuild the shared `ring` and mimalloc and all their dependents, and so would the
        // developer's next command.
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
        // Cargo distinguishes builds by version and profile, not by directory. Without a distinct
        // profile per release, it would consider a build of different sources up to date.
        let codegen_units = 200 + self.release as u32;
        let crates = manifest.lines().filter(|line| line.contains(" = { path = "));
        for package in crates.filter_map(|line| line.split(' ').next()) {
            cargo.args([
                "--config",
                &format!("profile.dev.package.{package}.codegen-units={codegen_units}"),
            ]);
        }
        cargo
    }
}

fn unpack(release: Release) -> ReleaseCheckout {
    let directory = target_dir().join("releases").join(&release.commit()[..8]);
    let sources = directory.join("sources");
    if !sources.exists() {
        let (archive, staging_dir) = (directory.join("sources.tar"), directory.join("unpacked"));
        fs::create_dir_all(&staging_dir).expect("failed to create a directory");
        let mut git = Command::new("git");
        git.current_dir(repo_path(""));
        git.args(["archive", "--output"]).arg(&archive).arg(release.commit());
        let git_output = git.output();
        assert!(
            git_output.as_ref().is_ok_and(|output| output.status.success()),
            "this test needs the git history: use a clone, and `git fetch --unshallow`: \
             {git_output:?}"
        );
        run(Command::new("tar").arg("-xf").arg(archive).arg("-C").arg(&staging_dir)).expect_code(0);
        fs::rename(staging_dir, &sources).expect("failed to rename the unpacked sources");
    }
    ReleaseCheckout { release, directory }
}

fn ensure_symlink(target: &Path, link: &Path) {
    let result = symlink(target, link);
    let already_exists =
        result.as_ref().is_err_and(|error| error.kind() == ErrorKind::AlreadyExists);
    assert!(result.is_ok() || already_exists, "{}: {result:?}", link.display());
}
