//! Tests of the consensus core in whole clusters: scripted scenarios with golden results, and
//! clusters with random faults.
//!
//! The scenarios are in `tests/data/scripts`. Its `mutants` subdirectory has the shortest scenario
//! that exposes each mutant of the core, with the output of the correct code. With
//! `UPDATE_GOLDEN=1` in the environment, the test rewrites the files with the current output.
//! Review the diff before committing it.

mod backlog;
mod fuzz;
mod hostile_messages;
mod invariants;
mod partitions;
mod recovery;
mod snapshot_transfers;

use std::path::{Path, PathBuf};

use raft_sim_script as script;

fn script_paths() -> Vec<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../data/scripts");
    let list_dir = |dir| std::fs::read_dir(dir).expect("failed to list the script directory");
    let mut paths: Vec<PathBuf> = list_dir(dir.join("mutants"))
        .chain(list_dir(dir))
        .map(|entry| entry.expect("failed to read a directory entry").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    paths.sort();
    paths
}

#[test]
fn every_script_matches_its_golden_output() {
    let should_update = std::env::var_os("UPDATE_GOLDEN").is_some();
    let mut failures = Vec::new();
    let scripts = script_paths();
    assert!(scripts.len() > 20, "the scripts weren't found");
    for path in scripts {
        let name = path.file_name().expect("a file").to_string_lossy().into_owned();
        let golden = std::fs::read_to_string(&path).expect("a script is readable");
        let actual = script::run(&golden);
        if actual == golden {
            continue;
        }
        if should_update {
            std::fs::write(&path, actual).expect("a script can be written");
        } else {
            failures.push(format!("{name}:\n{}", first_difference(&golden, &actual)));
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

fn first_difference(golden: &str, actual: &str) -> String {
    let mut lines = golden.lines().zip(actual.lines()).zip(1..);
    match lines.find(|((golden, actual), _)| golden != actual) {
        Some(((golden, actual), line_number)) => {
            format!("line {line_number}\n  golden: {golden}\n  result: {actual}")
        }
        None => "the outputs differ in length".to_owned(),
    }
}
