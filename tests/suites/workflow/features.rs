//! Checks how dependencies are built: with one feature set for all tests, and with one for all
//! programs.

use std::collections::BTreeSet;
use std::process::Command;

use crate::repo_root;

/// Returns each crate that `cargo tree` lists with `options`, together with its features.
fn cargo_tree(options: &[&str]) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--prefix=none", "--format={p} [{f}]"]).args(options);
    cargo.current_dir(repo_root());
    let output = cargo.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

fn crate_names(builds: &BTreeSet<String>) -> BTreeSet<&str> {
    builds.iter().filter_map(|line| Some(line.split_once(" v")?.0)).collect()
}

#[test]
fn testing_one_package_rebuilds_no_dependency() {
    let workspace_builds = cargo_tree(&["--workspace"]);
    let members = cargo_tree(&["--depth=0"]);
    for package in crate_names(&members).into_iter().chain(["raft-sim"]) {
        let package_builds = cargo_tree(&["--package", package]);
        let Some(build) = package_builds.difference(&workspace_builds).next() else { continue };
        let (name, _) = build.split_once('[').unwrap();
        let expected =
            Vec::from_iter(workspace_builds.iter().filter(|other| other.starts_with(name)));
        panic!(
            "{package} builds {build}; tests/helpers/features or base-features must enable {expected:?}"
        );
    }
}

#[test]
fn workspace_build_reuses_program_builds() {
    let program_builds = cargo_tree(&["--edges=no-dev"]);
    let workspace_builds = cargo_tree(&["--edges=no-dev", "--workspace"]);
    assert_eq!(Vec::from_iter(program_builds.difference(&workspace_builds)), [""; 0]);
}
