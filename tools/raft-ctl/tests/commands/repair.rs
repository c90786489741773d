//! `repair`, with directories that the real storage has written.

use std::fs;

use raft_model::{BootstrapEntry, LogTime};
use raft_storage::Opened;

use crate::offline::{bootstrap, directory, open};
use crate::support::raft_ctl;

#[test]
fn damage_that_cannot_be_repaired_is_told_and_not_taken_for_none() {
    let (parent, path) = directory();
    // The node no longer knows its term, and perhaps not its vote.
    let older = parent.path().join("older");
    let Opened::Unformed(unformed) = open(&older) else { panic!("the directory is new") };
    drop(unformed.bootstrap(&BootstrapEntry::make(bootstrap(), LogTime(1))).unwrap());
    fs::copy(older.join("hardstate"), path.join("hardstate")).unwrap();

    let path = path.display().to_string();
    let run = |arguments: &[&str]| {
        let nobody = ["--endpoints", "127.0.0.1:1", "--json", "repair"];
        raft_ctl(&[&nobody, arguments, &[path.as_str()]].concat(), b"")
    };
    let planned = run(&["plan"]).exits(7);
    let (_, hash) = planned.out.split_once("\"hash\":\"").expect("the plan has one");
    let hash = &hash[..16];
    for arguments in [&["apply", "--plan", hash][..], &["apply", "--dry-run", "--plan", hash]] {
        run(arguments).exits(7).prints("can't be repaired");
    }
}
