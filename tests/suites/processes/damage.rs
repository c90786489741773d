//! Damaged files: the node repairs itself from the other nodes' data, or refuses to start.

use std::fs;

use raft_model::Index;
use raft_test_cluster::harness::{
    Cluster, NOTHING_STAYS, Shape, assert_healthy, field, files, flip, lead, offset_of,
};
use rustix::process::Signal;

use crate::snapshots::{compact_logs, take_snapshot, take_snapshots_until};

/// An offset in the header of a segment's first entry: after the segment's first page, the block's
/// header, and the entry's length and checksum. A later offset might miss the entry, whose length
/// depends on the addresses in it, and hit the padding between two blocks, which is never read.
const OFFSET: u64 = 4096 + 64 + 20;

/// Where the copies of the hard state and of the identity begin.
const COPIES: [(&str, u64); 2] = [("hardstate", 32_768), ("identity", 4096)];

/// Damages the log of a running node, not at its end, and leaves the node stopped.
pub(crate) fn damage_first_segment(cluster: &mut Cluster, id: u16) {
    cluster.node(id).shut_down();
    // Each start begins a segment.
    cluster.start_node(id);
    cluster.node(id).wait_for_output("serving");
    cluster.node(id).shut_down();
    flip(&files(cluster, id, "log", "seg")[0], OFFSET);
}

/// Writes a few keys, and waits until all nodes have them.
fn write(cluster: &Cluster, what: &str) {
    let mut client = cluster.client();
    for number in 0..20 {
        client.put_until_done(&format!("{what}-{number}"), "value");
    }
}

fn assert_written(cluster: &Cluster, whats: &[&str]) {
    let stored = cluster.client().scan();
    for what in whats {
        for number in 0..20 {
            let key = format!("{what}-{number}");
            assert_eq!(stored.get(&key).map(String::as_str), Some("value"), "{key}");
        }
    }
}

/// A cluster of three nodes. Node 2 has several segments and is stopped.
fn with_segments() -> Cluster {
    let mut cluster = Cluster::start(&Shape::default());
    for what in ["one", "two", "three"] {
        write(&cluster, what);
        cluster.wait_until_all_have_caught_up();
        cluster.node(2).shut_down();
        cluster.start_node(2);
    }
    write(&cluster, "four");
    cluster.wait_until_all_have_caught_up();
    cluster.node(2).shut_down();
    assert!(files(&cluster, 2, "log", "seg").len() >= 4);
    cluster
}

/// Checks that node 2 counts towards the majority again: the cluster works with it and one other
/// node.
fn assert_counts(cluster: &mut Cluster) {
    cluster.wait_until_all_have_caught_up();
    cluster.node(3).kill();
    write(cluster, "with node 2");
    cluster.start_node(3);
    cluster.wait_until_all_have_caught_up();
    assert_written(cluster, &["with node 2"]);
}

#[test]
fn a_flipped_bit_is_refused_without_repair_and_repaired_with_it() {
    let mut cluster = with_segments();
    let segment = files(&cluster, 2, "log", "seg")[0].clone();
    flip(&segment, OFFSET);
    let damaged = fs::read(&segment).expect("it can be read");

    cluster.start_node_with(2, &["--no-repair"]);
    let name = segment.file_name().expect("it has a name").to_string_lossy();
    cluster
        .node(2)
        .ends_with(65, &[&name, "offset 0x1", "Nothing was changed", "raft-ctl log verify"]);
    assert!(fs::read(&segment).expect("it can be read") == damaged, "the file was changed");
    write(&cluster, "meanwhile");

    cluster.start_node(2);
    assert_counts(&mut cluster);
    assert_written(&cluster, &["one", "two", "three", "four", "meanwhile"]);
    cluster.node(2).wait_for_output("log_repaired");
    let kept = files(&cluster, 2, "log", "bad");
    assert_eq!(kept.len(), 1);
    assert!(fs::read(&kept[0]).expect("it can be read") == damaged, "it isn't what was damaged");
    cluster.node(2).shut_down();
    cluster.ctl("log verify data/2");
}

#[test]
fn a_stopped_node_is_repaired_by_hand_as_planned_and_starts_without_any_repair() {
    let mut cluster = with_segments();
    let segments = files(&cluster, 2, "log", "seg");
    flip(&segments[0], OFFSET);
    flip(&segments[2], OFFSET);
    let verified = cluster.try_ctl("log verify --json data/2").expect(7);
    assert_eq!(verified.matches("\"kind\":\"corrupt\"").count(), 2, "{verified}");
    let planned = cluster.ctl("repair plan --json data/2");
    assert!(planned.contains("\"possible\":true"), "{planned}");
    let hash = field(&planned, "hash").expect("a plan has one");
    let shown = cluster.ctl("repair plan data/2");
    assert!(shown.contains(&format!("raft-ctl repair apply --plan {hash}")), "{shown}");
    cluster.try_ctl("repair apply --plan 0123456789abcdef data/2").expect(6);
    cluster.ctl(&format!("repair apply --dry-run --plan {hash} data/2"));
    assert!(files(&cluster, 2, "log", "bad").is_empty(), "nothing was done yet");
    let done = cluster.ctl(&format!("repair apply --plan {hash} data/2"));
    assert_eq!(done.matches("repaired").count(), 2, "{done}");
    assert_eq!(files(&cluster, 2, "log", "bad").len(), 2);
    cluster.ctl("log verify data/2");
    let nothing = cluster.ctl("repair plan data/2");
    assert!(nothing.contains("nothing is damaged"), "{nothing}");
    cluster.start_node_with(2, &["--no-repair"]);
    assert_counts(&mut cluster);
    assert_written(&cluster, &["one", "two", "three", "four"]);
    cluster.try_ctl("repair plan data/2").expect(6);
}

#[test]
fn a_segment_that_is_gone_is_made_anew_whichever_it_is() {
    for which in 0..4 {
        let mut cluster = with_segments();
        let segments = files(&cluster, 2, "log", "seg");
        fs::remove_file(&segments[which]).expect("it is there");
        cluster.start_node(2);
        assert_counts(&mut cluster);
        assert_written(&cluster, &["one", "two", "three", "four"]);
    }
}

#[test]
fn where_the_others_have_let_the_entries_go_a_snapshot_takes_their_place() {
    let mut cluster = Cluster::start_with(&Shape::default(), NOTHING_STAYS);
    write(&cluster, "one");
    cluster.wait_until_all_have_caught_up();
    cluster.node(2).shut_down();
    let first = files(&cluster, 2, "log", "seg")[0].clone();
    for what in ["two", "three", "four"] {
        write(&cluster, what);
        cluster.ctl("snapshot trigger");
        for id in [1, 3] {
            cluster.node(id).shut_down();
            cluster.start_node(id);
        }
        cluster.wait_for_leader();
    }
    compact_logs(&cluster, &[1, 3], Index(1));
    flip(&first, OFFSET);
    cluster.start_node(2);
    assert_counts(&mut cluster);
    assert_written(&cluster, &["one", "two", "three", "four"]);
    cluster.node(2).wait_for_output("log_repaired");
}

#[test]
fn two_of_three_that_are_damaged_at_different_places_are_repaired_out_of_the_third() {
    let mut cluster = with_segments();
    cluster.start_node(2);
    cluster.wait_until_all_have_caught_up();
    cluster.end_all(Signal::KILL);
    let last = files(&cluster, 1, "log", "seg").pop().expect("it has one");
    flip(&last, OFFSET);
    flip(&files(&cluster, 2, "log", "seg")[1], OFFSET);
    cluster.start_all();
    cluster.wait_until_all_have_caught_up();
    assert_written(&cluster, &["one", "two", "three", "four"]);
}

#[test]
fn a_leader_that_reads_damage_sends_none_of_it_hands_over_and_repairs_itself_when_started_again() {
    let (election_timeout, cluster) = ("2s", "RecentBytes = 1MiB");
    let mut cluster = Cluster::start(&Shape { election_timeout, cluster, ..Shape::default() });
    cluster.wait_until_all_have_caught_up();
    cluster.node(3).shut_down();
    write(&cluster, "one");
    // So much that the leader must read older entries from its disk.
    let mut client = cluster.client();
    for number in 0..40 {
        client.put_until_done(&format!("long-{number}"), &"v".repeat(100_000));
    }
    lead(&cluster, 1);
    let segment = files(&cluster, 1, "log", "seg")[0].clone();
    flip(&segment, offset_of(&segment, "one-17"));
    cluster.start_node(3);
    cluster.node(1).ends_with(65, &["bad_read", " transfer ", "raft-ctl log verify"]);
    write(&cluster, "two");
    cluster.start_node(1);
    assert_counts(&mut cluster);
    cluster.node(1).wait_for_output("log_repaired");
    assert_written(&cluster, &["one", "two"]);
}

#[test]
fn who_is_alone_refuses_and_says_so() {
    let mut cluster = Cluster::start(&Shape::LONE);
    write(&cluster, "one");
    cluster.node(1).kill();
    let segment = files(&cluster, 1, "log", "seg")[0].clone();
    flip(&segment, OFFSET);
    let damaged = fs::read(&segment).expect("it can be read");
    cluster.start_node(1);
    cluster.node(1).ends_with(65, &["It couldn't be repaired: no other node"]);
    assert!(fs::read(&segment).expect("it can be read") == damaged, "the file was changed");
    flip(&segment, OFFSET);
    cluster.start_node(1);
    cluster.wait_for_leader();
    assert_written(&cluster, &["one"]);
}

#[test]
fn who_waits_for_others_that_are_not_there_can_be_told_to_stop() {
    let mut cluster = with_segments();
    for id in [1, 3] {
        cluster.node(id).kill();
    }
    flip(&files(&cluster, 2, "log", "seg")[0], OFFSET);
    cluster.start_node(2);
    cluster.node(2).wait_for_output("repair_waits");
    cluster.node(2).shut_down();
    cluster.start_all();
    cluster.wait_until_all_have_caught_up();
    assert_written(&cluster, &["one", "two", "three", "four"]);
}

#[test]
fn one_bad_copy_of_the_hard_state_or_the_identity_does_no_harm_and_two_are_refused() {
    let mut cluster = with_segments();
    for (name, second) in COPIES {
        let (path, offsets) = (cluster.data_directory(2).join(name), [70, second + 70]);
        for offset in offsets {
            flip(&path, offset);
            cluster.start_node(2);
            cluster.wait_until_all_have_caught_up();
            cluster.node(2).shut_down();
        }
        offsets.iter().for_each(|offset| flip(&path, *offset));
        cluster.start_node(2);
        assert_eq!(cluster.node(2).wait(), 65, "{name}");
        offsets.iter().for_each(|offset| flip(&path, *offset));
    }
    cluster.start_node(2);
    cluster.wait_until_all_have_caught_up();
    assert_written(&cluster, &["one", "two", "three", "four"]);
}

#[test]
fn whichever_snapshots_are_damaged_the_node_comes_back() {
    let mut cluster = Cluster::start_with(&Shape::default(), NOTHING_STAYS);
    for what in ["one", "two", "three"] {
        write(&cluster, what);
        take_snapshot(&cluster);
        cluster.wait_until_all_have_caught_up();
        for id in 1..=3 {
            cluster.node(id).shut_down();
            cluster.start_node(id);
        }
        cluster.wait_until_all_have_caught_up();
    }
    for which in ["the newest", "the others", "all"] {
        cluster.node(2).shut_down();
        let snapshots = files(&cluster, 2, "snapshots", "snap");
        let (newest, others) = snapshots.split_last().expect("there are some");
        assert!(!others.is_empty(), "{snapshots:?}");
        if which != "the others" {
            flip(newest, 5000);
        }
        if which != "the newest" {
            others.iter().for_each(|path| flip(path, 5000));
        }
        cluster.start_node(2);
        cluster.wait_until_all_have_caught_up();
        assert_written(&cluster, &["one", "two", "three"]);
        // Afterwards there are two snapshots again.
        for what in ["more", "and more"] {
            write(&cluster, what);
            cluster.ctl("snapshot trigger");
        }
        take_snapshots_until(&cluster, "two snapshots", || {
            files(&cluster, 2, "snapshots", "snap").len() >= 2
        });
        cluster.wait_until_all_have_caught_up();
    }
    assert_healthy(&cluster);
}
