//! Tests of `recover`, which rebuilds a cluster that has lost its majority (docs/guide/how-to/recovery.md).
//! The data directories are written by the real storage layer. A *survey* is a summary of one data
//! directory, from which a plan can be computed.
//!
//! Exit codes: 2 usage error, 6 safety check, 7 corrupt data.

use std::fs;
use std::path::Path;

use crate::offline::{create_data_dir, open_data_dir};
use crate::support::{ProcessOutput, raft_ctl};

fn path_string(path: &Path) -> String {
    path.display().to_string()
}

fn run_recover(args: &[&str]) -> ProcessOutput {
    raft_ctl(&[&["recover"], args].concat(), b"")
}

/// Extracts the string value of `key` from a JSON document.
fn json_string_field<'a>(json: &'a str, key: &str) -> &'a str {
    let (_, rest) = json.split_once(&format!("\"{key}\":\"")).expect("the key should be present");
    rest.split('"').next().expect("split yields at least one item")
}

#[test]
fn help_lists_recovery_steps() {
    let help = run_recover(&["--help"]).stdout;
    for step in ["recover survey DIR --save FILE ", "recover apply --plan HASH --from PLAN DIR "] {
        assert!(help.contains(step), "{help}");
    }
}

#[test]
fn plan_is_identified_by_hash_and_applied_once() {
    let (parent, path) = create_data_dir();
    let path = path_string(&path);
    let text_output = run_recover(&["plan", "--no-probe", &path]).expect_code(0);
    let json_output = run_recover(&["plan", "--no-probe", "--json", &path]);
    let hash = json_string_field(&json_output.stdout, "hash").to_owned();
    for expected in [
        &format!("plan {hash}"),
        "epoch 1 ends, epoch 2 begins in term 8",
        "4@7",
        "10.0.0.3:3111",
        "entries 1..4 may or may not have been committed",
        "1 voter, of which 0 may fail",
        &format!("next: raft-ctl recover apply --plan {hash} {path}"),
    ] {
        assert!(text_output.stdout.contains(expected), "{expected}: {}", text_output.stdout);
    }
    run_recover(&["apply", "--no-probe", "--plan", &hash, "--dry-run", "--json", &path])
        .expect_code(0)
        .expect_stdout("\"dry_run\":true");
    assert!(!parent.path().join("3/recovery-2.json").exists());
    for already_applied in [false, true] {
        let output =
            run_recover(&["apply", "--no-probe", "--plan", &hash, "--json", &path]).expect_code(0);
        assert!(
            output.stdout.contains(&format!("\"before\":{already_applied}}}")),
            "{}",
            output.stdout
        );
        assert!(output.stdout.contains("\"epoch\":2,\"nodes\":[{\"node\":3,"), "{}", output.stdout);
    }
    raft_ctl(&["meta", "show", "--json", &path], b"").expect_stdout("\"epoch\":2,\"term\":8");
    raft_ctl(&["log", "dump", "--from", "5", "--json", &path], b"")
        .expect_stdout("\"type\":\"configuration\"");
    // Now the node is a majority by itself, so there is nothing to recover.
    run_recover(&["plan", "--no-probe", "--json", &path])
        .expect_code(6)
        .expect_stdout("1 of 1 voters survive");
}

#[test]
fn survey_substitutes_for_directory_and_files_are_never_overwritten() {
    let (parent, path) = create_data_dir();
    let path = path_string(&path);
    let [survey_file, plan_file] =
        ["survey.json", "plan.json"].map(|name| path_string(&parent.path().join(name)));
    run_recover(&["survey", &path, "--save", &survey_file]).expect_code(0);
    let rejected = run_recover(&["survey", &path, "--save", &survey_file, "--json"]);
    assert_eq!((rejected.code, json_string_field(&rejected.stdout, "code")), (6, "file_exists"));
    let from_directory = run_recover(&["plan", "--no-probe", "--json", &path]);
    let from_survey =
        run_recover(&["plan", "--no-probe", "--json", &survey_file, "--save", &plan_file]);
    assert_eq!(from_survey.stdout, from_directory.stdout);
    let hash = json_string_field(&from_survey.stdout, "hash").to_owned();
    let apply_args = ["apply", "--no-probe", "--plan", &hash, "--from", &plan_file, &path];
    run_recover(&apply_args).expect_code(0);
    // Neither of the two files is accepted in place of the other.
    run_recover(&["plan", "--no-probe", &plan_file]).expect_code(2);
    run_recover(&["apply", "--plan", &hash, "--from", &survey_file, &path]).expect_code(2);
}

#[test]
fn apply_rejects_directory_changed_since_plan() {
    let (parent, path) = create_data_dir();
    let plan_file = path_string(&parent.path().join("plan.json"));
    let plan_output =
        run_recover(&["plan", "--no-probe", "--json", "--save", &plan_file, &path_string(&path)]);
    let hash = json_string_field(&plan_output.stdout, "hash").to_owned();
    // Starting the node changes the plan, but not the log that the plan applies to.
    drop(open_data_dir(&path));
    let rejected =
        run_recover(&["apply", "--no-probe", "--plan", &hash, "--json", &path_string(&path)]);
    assert_eq!((rejected.code, json_string_field(&rejected.stdout, "code")), (6, "plan_changed"));
    assert!(!path.join("recovery-2.json").exists());
    let apply_args =
        ["apply", "--no-probe", "--plan", &hash, "--from", &plan_file, &path_string(&path)];
    run_recover(&apply_args).expect_code(0);
}

#[test]
fn corrupt_and_empty_directories_are_reported() {
    let (_parent, path) = create_data_dir();
    let segments = fs::read_dir(path.join("log")).unwrap().map(|entry| entry.unwrap().path());
    let segment =
        segments.filter(|path| path.extension().is_some_and(|extension| extension == "seg")).min();
    let segment = segment.expect("the log should have a segment");
    let mut bytes = fs::read(&segment).unwrap();
    bytes[4096 + 200] ^= 1;
    fs::write(&segment, bytes).unwrap();
    let corrupt = run_recover(&["plan", "--no-probe", "--json", &path_string(&path)]);
    assert_eq!(
        (corrupt.code, json_string_field(&corrupt.stdout, "code")),
        (7, "corrupt"),
        "{corrupt:?}"
    );
    assert!(corrupt.stderr.contains("leave its directory out"), "{}", corrupt.stderr);

    let parent = tempfile::tempdir().unwrap();
    drop(open_data_dir(parent.path()));
    let empty = run_recover(&["plan", "--no-probe", "--json", &path_string(parent.path())]);
    assert_eq!((empty.code, json_string_field(&empty.stdout, "code")), (6, "no_plan"), "{empty:?}");
    run_recover(&["plan", "--no-probe", "--json", &path_string(&parent.path().join("log"))])
        .expect_code(2);
}
