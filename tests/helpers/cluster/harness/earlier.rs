//! The releases, whose sources are in the history of this project.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use super::ctl::{self, target};
use super::{Cluster, deadline, in_project, run};

/// A released version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Release {
    V0_1,
    /// The first one with a gate, users and TLS.
    V0_4,
    /// The first one with collections, etcd's gRPC, and a library for own state machines.
    V0_8,
    /// The first one with the continuous backup, `AutoJoin` and state machines on disk.
    V0_9,
    /// The first one with the Sentinel port, merged archive files and detection of copied data directories.
    V0_10,
}

impl Release {
    const ALL: [Release; 5] =
        [Release::V0_1, Release::V0_4, Release::V0_8, Release::V0_9, Release::V0_10];
    const NEWEST: Release = Release::ALL[Release::ALL.len() - 1];

    const fn commit(self) -> &'static str {
        match self {
            Release::V0_1 => "f7046d5d12263bd6c9f055720d5de40f7875a688",
            Release::V0_4 => "3cd7f9986fc99274f79c1402ffe719fea3ffdcdb",
            Release::V0_8 => "0e3cd9fd72015823e36284ca184ecfa7352c01dc",
            Release::V0_9 => "f7ab92365d1b7bc1246c5a8759dd253ef32c925d",
            Release::V0_10 => "e344826c3317dafdaf6a0ab1764988c2c1821f8b",
        }
    }

    pub const fn feature_level(self) -> u32 {
        match self {
            Release::V0_1 => 1,
            Release::V0_4 => 5,
            Release::V0_8 => 9,
            Release::V0_9 => 10,
            Release::V0_10 => 11,
        }
    }
}

/// The sources of a release, and its programs once they are built.
pub struct Earlier {
    pub release: Release,
    /// Everything about it is below this folder of the target directory.
    folder: PathBuf,
}

impl Earlier {
    /// Unpacks the sources if they aren't there yet. That needs the git history, which an archive or
    /// a shallow clone lacks.
    fn find(release: Release) -> &'static Earlier {
        static FOUND: OnceLock<[Earlier; Release::ALL.len()]> = OnceLock::new();
        deadline::start();
        // The output of a failed test then names the release.
        println!("with release {release:?}");
        &FOUND.get_or_init(|| Release::ALL.map(unpack))[release as usize]
    }

    /// This release and all later ones.
    pub fn find_since(first: Release) -> impl Iterator<Item = &'static Earlier> {
        Release::ALL.into_iter().filter(move |release| *release >= first).map(Earlier::find)
    }

    /// A release whose programs are built, which takes minutes the first time.
    pub fn built(release: Release) -> &'static Earlier {
        let earlier = Earlier::find(release);
        earlier.build();
        earlier
    }

    /// The newest release, built. Under `tools/test --full`, all releases from this one on.
    pub fn built_since(first: Release) -> impl Iterator<Item = &'static Earlier> {
        let is_full = std::env::var_os("FULL_TESTS").is_some();
        let first = if is_full { first } else { Release::NEWEST };
        Earlier::find_since(first).inspect(|earlier| earlier.build())
    }

    fn build(&self) {
        let programs =
            [("raft-node", "raft"), ("raft-ctl", "raft-ctl"), ("raft-gate", "raft-gate")];
        let mut cargo = self.cargo("sources", &["build", "--workspace"]);
        for (package, program) in &programs[..if self.release == Release::V0_1 { 2 } else { 3 }] {
            cargo.args(["--bin", program]);
            // Compiling them is most of the time, and they needn't be fast.
            cargo.args(["--config", &format!("profile.dev.package.{package}.opt-level=0")]);
        }
        run(&mut cargo).expect(0);
    }

    /// Compiles its examples with the present library, and the `raft-ctl` of version 0.1. The tools of
    /// later releases use much of what any version may change.
    pub fn check_programs(&self) {
        let (root, mixed) = (in_project(""), self.folder.join("programs"));
        let sources = self.folder.join("sources");
        fs::create_dir_all(mixed.join("tools")).expect("a directory can be made");
        // Cargo may write to this file.
        fs::copy(root.join("Cargo.lock"), mixed.join("Cargo.lock")).expect("it can be copied");
        // Earlier programs use names that are deprecated now.
        let manifest = fs::read_to_string(root.join("Cargo.toml")).expect("it is there");
        let manifest = manifest.replace("\nmissing_docs", "\ndeprecated = \"allow\"\nmissing_docs");
        // The `raft-ctl` of an earlier release has no inner crates.
        let manifest = manifest.replace("    \"tools/raft-ctl/", "# ");
        // A write would go through a link that an earlier run has left. A rename replaces it.
        fs::write(mixed.join("manifest"), manifest).expect("it can be written");
        fs::rename(mixed.join("manifest"), mixed.join("Cargo.toml")).expect("it can be renamed");
        for name in ["src", "benches", "tests", "tools/raft-gate", "tools/raft-sim"] {
            link(&root.join(name), &mixed.join(name));
        }
        link(&sources.join("examples"), &mixed.join("examples"));
        let mut cargo = self.cargo("programs", &["check", "--package", "raft-node", "--examples"]);
        // The same packages for each release ask for the same features of the dependencies.
        cargo.args(["--package", "raft-ctl"]);
        if self.release == Release::V0_1 {
            link(&sources.join("tools/raft-ctl"), &mixed.join("tools/raft-ctl"));
            cargo.arg("--bins");
        } else {
            link(&root.join("tools/raft-ctl"), &mixed.join("tools/raft-ctl"));
        }
        run(&mut cargo).expect(0);
    }

    /// The text of one of its files.
    pub fn read(&self, path: &str) -> String {
        fs::read_to_string(self.folder.join("sources").join(path)).expect("it had this file")
    }

    pub fn raft(&self) -> PathBuf {
        self.folder.join("debug/raft")
    }

    pub fn raft_gate(&self) -> PathBuf {
        self.folder.join("debug/raft-gate")
    }

    /// Its `raft-ctl`, set to use the nodes of `cluster`.
    pub fn raft_ctl(&self, cluster: &Cluster) -> Command {
        ctl::raft_ctl_of(cluster, &self.folder.join("debug/raft-ctl"))
    }

    /// Cargo in one of the folders. It shares the dependencies that are already built.
    fn cargo(&self, sources: &str, arguments: &[&str]) -> Command {
        let mut cargo = super::cargo::command();
        // In the sources of 0.8, cargo would find other flags for the C compiler. It would build the shared `ring`
        // and mimalloc again, and so would the next command of a developer, with all that depends on them.
        cargo.current_dir(&self.folder).args(arguments);
        cargo.arg("--manifest-path").arg(self.folder.join(sources).join("Cargo.toml"));
        cargo.args(["--quiet", "--target-dir"]).arg(&self.folder);
        cargo.env("CARGO_BUILD_BUILD_DIR", target());
        // With another profile, cargo would build the dependencies again.
        let manifest = fs::read_to_string(in_project("Cargo.toml")).expect("it is there");
        for section in manifest.split("\n[").filter(|section| section.starts_with("profile.dev")) {
            let (name, lines) = section.split_once("]\n").expect("the header ends");
            for setting in lines.lines().filter(|line| line.contains(" = ")) {
                cargo.args(["--config", &format!("{name}.{setting}")]);
            }
        }
        cargo.env("CARGO_INCREMENTAL", "0");
        // Cargo tells builds apart by version and profile, not by folder. Without a profile for each
        // release, it would take the build of other sources for an up-to-date one of these.
        let units = 200 + self.release as u32;
        let crates = manifest.lines().filter(|line| line.contains(" = { path = "));
        for package in crates.filter_map(|line| line.split(' ').next()) {
            cargo.args([
                "--config",
                &format!("profile.dev.package.{package}.codegen-units={units}"),
            ]);
        }
        cargo
    }
}

fn unpack(release: Release) -> Earlier {
    let folder = target().join("releases").join(&release.commit()[..8]);
    let sources = folder.join("sources");
    if !sources.exists() {
        let (archive, unpacked) = (folder.join("sources.tar"), folder.join("unpacked"));
        fs::create_dir_all(&unpacked).expect("a directory can be made");
        let mut git = Command::new("git");
        git.current_dir(in_project(""));
        git.args(["archive", "--output"]).arg(&archive).arg(release.commit());
        let archived = git.output();
        assert!(
            archived.as_ref().is_ok_and(|output| output.status.success()),
            "this test needs the git history: use a clone, and `git fetch --unshallow`: {archived:?}"
        );
        run(Command::new("tar").arg("-xf").arg(archive).arg("-C").arg(&unpacked)).expect(0);
        fs::rename(unpacked, &sources).expect("it can be renamed");
    }
    Earlier { release, folder }
}

fn link(target: &Path, name: &Path) {
    let made = symlink(target, name);
    let is_there = made.as_ref().is_err_and(|error| error.kind() == ErrorKind::AlreadyExists);
    assert!(made.is_ok() || is_there, "{}: {made:?}", name.display());
}
