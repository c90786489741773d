//! Checks how dependencies are built: with one feature set for all tests, with one for all
//! programs, and with optimization where it matters.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use raft_test_cluster::harness::repo_path;

/// Returns each crate that `cargo tree` lists with `options`, together with its features.
fn cargo_tree(options: &[&str]) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--prefix=none", "--format={p} [{f}]"]).args(options);
    cargo.current_dir(repo_path(""));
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
            "{package} builds {build}; tests/helpers/features/Cargo.toml must enable {expected:?}"
        );
    }
}

#[test]
fn workspace_build_reuses_program_builds() {
    let program_builds = cargo_tree(&["--edges=no-dev"]);
    let workspace_builds = cargo_tree(&["--edges=no-dev", "--workspace"]);
    assert_eq!(Vec::from_iter(program_builds.difference(&workspace_builds)), [""; 0]);
}

#[test]
fn no_dependency_is_left_unoptimized_by_accident() {
    let manifest = fs::read_to_string(repo_path("Cargo.toml")).unwrap();
    let manifest_between =
        |start, end| manifest.split_once(start).unwrap().1.split_once(end).unwrap().0;
    let profile = manifest_between("\n[profile.release.package]", "\n[");
    let allowed_unoptimized: BTreeSet<&str> =
        manifest_between("\nunoptimized = \"\"\"", "\"").split_whitespace().collect();

    let linked_builds =
        cargo_tree(&["--edges=normal,no-proc-macro", "--target=x86_64-unknown-linux-gnu"]);
    let mut unoptimized = crate_names(&linked_builds);
    unoptimized
        .retain(|name| !name.starts_with("raft-") && !profile.contains(&format!("\n{name}.")));
    let differences = Vec::from_iter(unoptimized.symmetric_difference(&allowed_unoptimized));
    assert!(
        differences.is_empty(),
        "in Cargo.toml, optimize {differences:?} or update `unoptimized`"
    );
}
