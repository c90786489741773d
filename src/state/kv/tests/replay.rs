//! Replays logs that earlier versions wrote, and compares the results with those that they
//! computed. tests/data/versions/README.md describes the recordings.
//!
//! A failure means that a node would diverge from its stored history. Never record again to fix it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use bytes::BytesMut;
use raft_model::{EntryRef, Index};
use raft_storage::{Inspector, RealDisk};
use tempfile::TempDir;

use crate::kv::Machine;

/// What applying an entry has resulted in. Both fields are hexadecimal, as in the recordings.
struct Outcome {
    response: String,
    hash: String,
}

/// Unpacks `NAME.tar.gz`, and reads `NAME.txt`.
fn open_recording(name: &str) -> (TempDir, String) {
    let path = format!("{}/../../tests/data/versions/{name}", env!("CARGO_MANIFEST_DIR"));
    let dir = TempDir::new().expect("failed to create a directory");
    let tarball = format!("{path}.tar.gz");
    let status = Command::new("tar").args(["-xzf", &tarball, "-C"]).arg(dir.path()).status();
    assert!(status.expect("failed to run tar").success(), "can't unpack {tarball}");
    (dir, fs::read_to_string(format!("{path}.txt")).expect("failed to read the file"))
}

/// Applies the whole log of a data directory to an empty state.
fn replay(data_dir: &Path) -> (Machine, BTreeMap<Index, Outcome>) {
    let log = Inspector::open(RealDisk, data_dir).expect("failed to open the data directory");
    let view = log.view().expect("the log is readable");
    let (_, last_index) = view.range().expect("the log has entries");
    let (mut machine, mut outcomes) = (Machine::new(), BTreeMap::new());
    log.for_each_entry(Index(1), last_index, &mut |entry| {
        let (mut bytes, mut response) = (BytesMut::new(), BytesMut::new());
        entry.header.encode(&entry.payload, &mut bytes);
        let entry = EntryRef::read(&bytes).expect("the encoded entry should decode");
        machine.apply(entry, &mut response).expect("the entry should apply");
        let hash = format!("{:032x}", machine.state_hash());
        outcomes.insert(entry.id().index, Outcome { response: format!("{response:x}"), hash });
        true
    })
    .expect("the log should be intact");
    (machine, outcomes)
}

fn parse_index(text: &str) -> Index {
    Index(text.parse().expect("an index"))
}

#[test]
fn logs_of_stopped_clusters_give_their_recorded_hashes() {
    for version in ["0.1", "0.12-released"] {
        let (dir, transcript) = open_recording(&format!("{version}/cluster"));
        for (node, heading) in [(1, "$ state"), (2, "$ state"), (3, "$ state of node 3")] {
            let state = transcript.lines().skip_while(|line| *line != heading).nth(1);
            let (index, hash) = state.and_then(|line| line.split_once(' ')).expect("a state");
            let (_, outcomes) = replay(&dir.path().join(format!("data/{node}")));
            assert_eq!(outcomes[&parse_index(index)].hash, hash, "node {node} of {version}");
        }
    }
}

/// Checks each line `INDEX KIND HEX DESCRIPTION` of a rule's recordings at these feature levels.
fn assert_rule_replays(rule: &str, levels: &[u32]) {
    let mut differences = Vec::new();
    for &level in levels {
        let (dir, text) = open_recording(&format!("rules/{rule}-{level}"));
        let (machine, outcomes) = replay(&dir.path().join("1"));
        assert_eq!(machine.feature_level(), level);
        assert!(text.contains(" hash "), "{rule}-{level} has no hash");
        let first_difference = text.lines().find_map(|line| {
            let fields: Vec<&str> = line.split(' ').collect();
            let outcome = &outcomes[&parse_index(fields[0])];
            let replayed = match fields[1] {
                "response" => &outcome.response,
                "hash" => &outcome.hash,
                other => panic!("unknown kind {other}"),
            };
            (replayed != fields[2]).then(|| format!("{rule}-{level}: {line}: got {replayed}"))
        });
        differences.extend(first_difference);
    }
    assert!(differences.is_empty(), "replay differs:\n{}", differences.join("\n"));
}

#[test]
fn overwriting_loses_creation_index_below_level_5() {
    assert_rule_replays("creation-indexes", &[1, 4]);
}

#[test]
fn overwriting_keeps_creation_index_from_level_5() {
    assert_rule_replays("creation-indexes", &[5]);
}

#[test]
fn leases_are_ordinary_sessions_below_level_6() {
    assert_rule_replays("leases", &[1, 5]);
}

#[test]
fn leases_are_neither_evicted_nor_replaced_from_level_6() {
    assert_rule_replays("leases", &[6]);
}

#[test]
fn leases_have_the_limits_of_sessions_below_level_8() {
    assert_rule_replays("lease-limits", &[7]);
}

#[test]
fn leases_have_their_own_limits_from_level_8() {
    assert_rule_replays("lease-limits", &[8]);
}

#[test]
fn commands_see_expired_keys_below_level_9() {
    assert_rule_replays("hidden-keys", &[1, 8]);
}

#[test]
fn expired_keys_are_hidden_from_level_9() {
    assert_rule_replays("hidden-keys", &[9]);
}

#[test]
fn all_kinds_of_sessions_share_one_limit_below_level_13() {
    assert_rule_replays("session-budgets", &[1, 12]);
}

#[test]
fn each_kind_of_session_has_its_own_limit_from_level_13() {
    assert_rule_replays("session-budgets", &[13]);
}
