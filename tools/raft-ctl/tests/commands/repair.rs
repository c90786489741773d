//! Tests of `repair`, on data directories written by the real storage layer. Exit code 7 means
//! corrupt data.

use std::fs;

use raft_model::{BootstrapEntry, LogTime};
use raft_storage::OpenOutcome;

use crate::offline::{create_data_dir, open_data_dir, sample_bootstrap};
use crate::support::raft_ctl;

#[test]
fn unrepairable_corruption_is_reported() {
    let (parent, path) = create_data_dir();
    // With an older hard state, the node has lost its term, and perhaps its vote.
    let older_dir = parent.path().join("older");
    let OpenOutcome::Empty(empty_dir) = open_data_dir(&older_dir) else {
        panic!("expected an empty directory")
    };
    drop(empty_dir.bootstrap(&BootstrapEntry::make(sample_bootstrap(), LogTime(1))).unwrap());
    fs::copy(older_dir.join("hardstate"), path.join("hardstate")).unwrap();

    let path = path.display().to_string();
    let run = |args: &[&str]| {
        let base_args = ["--endpoints", "127.0.0.1:1", "--json", "repair"];
        raft_ctl(&[&base_args, args, &[path.as_str()]].concat(), b"")
    };
    let plan_output = run(&["plan"]).expect_code(7);
    let (_, hash) =
        plan_output.stdout.split_once("\"hash\":\"").expect("the plan should have a hash");
    let hash = &hash[..16];
    for args in [&["apply", "--plan", hash][..], &["apply", "--dry-run", "--plan", hash]] {
        run(args).expect_code(7).expect_stdout("can't be repaired");
    }
}
