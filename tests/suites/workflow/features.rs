//! The tests of all packages share one build of the dependencies. tests/helpers/features/Cargo.toml says how.

use std::collections::BTreeSet;
use std::process::Command;

/// Each crate that the tests of these packages are built with, and its features.
fn builds(packages: &[&str]) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--prefix=none", "--format={p} [{f}]"]).args(packages);
    let output = cargo.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn the_tests_of_one_package_build_no_dependency_again() {
    let shared = builds(&["--workspace"]);
    for package in ["raft-ctl", "raft-gate", "raft-node", "raft-sim", "raft-tests"] {
        let own = builds(&["--package", package]);
        let Some(build) = own.difference(&shared).next() else { continue };
        let (name, _) = build.split_once('[').unwrap();
        let wanted = Vec::from_iter(shared.iter().filter(|other| other.starts_with(name)));
        panic!(
            "{package} builds {build}; tests/helpers/features/Cargo.toml must ask for {wanted:?}"
        );
    }
}
