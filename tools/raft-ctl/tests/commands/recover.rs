//! `recover`, with directories that the real storage has written.

use std::fs;
use std::path::Path;

use crate::offline::{directory, open};
use crate::support::{Ran, raft_ctl};

fn text(path: &Path) -> String {
    path.display().to_string()
}

fn run(arguments: &[&str]) -> Ran {
    raft_ctl(&[&["recover"], arguments].concat(), b"")
}

/// The text value of a JSON key.
fn value<'a>(json: &'a str, key: &str) -> &'a str {
    let (_, rest) = json.split_once(&format!("\"{key}\":\"")).expect("the key is there");
    rest.split('"').next().expect("it ends")
}

#[test]
fn the_help_lists_the_steps() {
    let help = run(&["--help"]).out;
    for step in ["recover survey DIR --save FILE ", "recover apply --plan HASH --from PLAN DIR "] {
        assert!(help.contains(step), "{help}");
    }
}

#[test]
fn a_plan_is_shown_named_and_carried_out_once() {
    let (parent, path) = directory();
    let path = text(&path);
    let shown = run(&["plan", "--no-probe", &path]).exits(0);
    let told = run(&["plan", "--no-probe", "--json", &path]);
    let hash = value(&told.out, "hash").to_owned();
    for part in [
        &format!("plan {hash}"),
        "epoch 1 ends, epoch 2 begins in term 8",
        "4@7",
        "10.0.0.3:3111",
        "entries 1..4 may or may not have been committed",
        "1 voter, of which 0 may fail",
        &format!("next: raft-ctl recover apply --plan {hash} {path}"),
    ] {
        assert!(shown.out.contains(part), "{part}: {}", shown.out);
    }
    run(&["apply", "--no-probe", "--plan", &hash, "--dry-run", "--json", &path])
        .exits(0)
        .prints("\"dry_run\":true");
    assert!(!parent.path().join("3/recovery-2.json").exists());
    for before in [false, true] {
        let applied = run(&["apply", "--no-probe", "--plan", &hash, "--json", &path]).exits(0);
        assert!(applied.out.contains(&format!("\"before\":{before}}}")), "{}", applied.out);
        assert!(applied.out.contains("\"epoch\":2,\"nodes\":[{\"node\":3,"), "{}", applied.out);
    }
    raft_ctl(&["meta", "show", "--json", &path], b"").prints("\"epoch\":2,\"term\":8");
    raft_ctl(&["log", "dump", "--from", "5", "--json", &path], b"")
        .prints("\"type\":\"configuration\"");
    // Now the node is a majority by itself, so there is nothing to recover.
    run(&["plan", "--no-probe", "--json", &path]).exits(6).prints("1 of 1 voters survive");
}

#[test]
fn a_survey_does_in_the_place_of_a_directory_and_files_are_never_overwritten() {
    let (parent, path) = directory();
    let path = text(&path);
    let [survey, plan] = ["survey.json", "plan.json"].map(|name| text(&parent.path().join(name)));
    run(&["survey", &path, "--save", &survey]).exits(0);
    let refused = run(&["survey", &path, "--save", &survey, "--json"]);
    assert_eq!((refused.code, value(&refused.out, "code")), (6, "file_exists"));
    let of_directory = run(&["plan", "--no-probe", "--json", &path]);
    let of_survey = run(&["plan", "--no-probe", "--json", &survey, "--save", &plan]);
    assert_eq!(of_survey.out, of_directory.out);
    let hash = value(&of_survey.out, "hash").to_owned();
    let from = ["apply", "--no-probe", "--plan", &hash, "--from", &plan, &path];
    run(&from).exits(0);
    // Neither of the two files is accepted in place of the other.
    run(&["plan", "--no-probe", &plan]).exits(2);
    run(&["apply", "--plan", &hash, "--from", &survey, &path]).exits(2);
}

#[test]
fn a_directory_that_has_changed_since_is_left_as_it_is() {
    let (parent, path) = directory();
    let saved = text(&parent.path().join("plan.json"));
    let planned = run(&["plan", "--no-probe", "--json", "--save", &saved, &text(&path)]);
    let hash = value(&planned.out, "hash").to_owned();
    // A start of the node changes the plan, but not the log that it is for.
    drop(open(&path));
    let refused = run(&["apply", "--no-probe", "--plan", &hash, "--json", &text(&path)]);
    assert_eq!((refused.code, value(&refused.out, "code")), (6, "plan_changed"));
    assert!(!path.join("recovery-2.json").exists());
    let from = ["apply", "--no-probe", "--plan", &hash, "--from", &saved, &text(&path)];
    run(&from).exits(0);
}

#[test]
fn damage_and_directories_without_a_cluster_are_told() {
    let (_parent, path) = directory();
    let segments = fs::read_dir(path.join("log")).unwrap().map(|entry| entry.unwrap().path());
    let segment = segments.filter(|path| path.extension().is_some_and(|end| end == "seg")).min();
    let segment = segment.expect("there is one");
    let mut bytes = fs::read(&segment).unwrap();
    bytes[4096 + 200] ^= 1;
    fs::write(&segment, bytes).unwrap();
    let damaged = run(&["plan", "--no-probe", "--json", &text(&path)]);
    assert_eq!((damaged.code, value(&damaged.out, "code")), (7, "corrupt"), "{damaged:?}");
    assert!(damaged.err.contains("leave its directory out"), "{}", damaged.err);

    let parent = tempfile::tempdir().unwrap();
    drop(open(parent.path()));
    let empty = run(&["plan", "--no-probe", "--json", &text(parent.path())]);
    assert_eq!((empty.code, value(&empty.out, "code")), (6, "no_plan"), "{empty:?}");
    run(&["plan", "--no-probe", "--json", &text(&parent.path().join("log"))]).exits(2);
}
