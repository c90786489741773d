//! How the dependencies are built: once for all tests, once for all programs, and optimized where it matters.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use raft_test_cluster::harness::in_project;

/// Each crate that `cargo tree` lists with these options, and its features.
fn builds(options: &[&str]) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--prefix=none", "--format={p} [{f}]"]).args(options);
    cargo.current_dir(in_project(""));
    let output = cargo.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

fn names(builds: &BTreeSet<String>) -> BTreeSet<&str> {
    builds.iter().filter_map(|line| Some(line.split_once(" v")?.0)).collect()
}

#[test]
fn the_tests_of_one_package_build_no_dependency_again() {
    let shared = builds(&["--workspace"]);
    let members = builds(&["--depth=0"]);
    for package in names(&members).into_iter().chain(["raft-sim"]) {
        let own = builds(&["--package", package]);
        let Some(build) = own.difference(&shared).next() else { continue };
        let (name, _) = build.split_once('[').unwrap();
        let wanted = Vec::from_iter(shared.iter().filter(|other| other.starts_with(name)));
        panic!(
            "{package} builds {build}; tests/helpers/features/Cargo.toml must ask for {wanted:?}"
        );
    }
}

#[test]
fn a_workspace_build_reuses_the_build_of_the_programs() {
    let programs = builds(&["--edges=no-dev"]);
    let workspace = builds(&["--edges=no-dev", "--workspace"]);
    assert_eq!(Vec::from_iter(programs.difference(&workspace)), [""; 0]);
}

#[test]
fn no_dependency_is_left_unoptimized_by_accident() {
    let manifest = fs::read_to_string(in_project("Cargo.toml")).unwrap();
    let between = |start, end| manifest.split_once(start).unwrap().1.split_once(end).unwrap().0;
    let profile = between("\n[profile.release.package]", "\n[");
    let listed: BTreeSet<&str> =
        between("\nunoptimized = \"\"\"", "\"").split_whitespace().collect();

    let linked = builds(&["--edges=normal,no-proc-macro", "--target=x86_64-unknown-linux-gnu"]);
    let mut unoptimized = names(&linked);
    unoptimized
        .retain(|name| !name.starts_with("raft-") && !profile.contains(&format!("\n{name}.")));
    let differences = Vec::from_iter(unoptimized.symmetric_difference(&listed));
    assert!(
        differences.is_empty(),
        "in Cargo.toml, optimize {differences:?} or update `unoptimized`"
    );
}
