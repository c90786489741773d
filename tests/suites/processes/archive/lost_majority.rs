//! An archive that is ahead of the surviving node: the recipes of docs/lost-majority.md.

use std::fs;

use raft_test_cluster::harness::{Cluster, Shape, assert_contains, field, number_after};

use super::{Archive, number, restore_cluster};
use crate::recovery::lose;

/// Only node 3 is left, and it has missed the last writes.
fn lose_majority(archive: &Archive) -> Cluster {
    let mut cluster = Cluster::elected(&Shape::USUAL);
    let _archiver = archive.follow(&cluster, "");
    archive.wait_until_complete(&cluster);
    cluster.client().put_until_done("replicated", "old");
    cluster.client().put_until_done("deleted", "old");
    cluster.wait_until_all_have_caught_up();
    cluster.node(3).shut_down();
    cluster.client().put_until_done("missed", "yes");
    cluster.ctl("del deleted");
    archive.wait_until_complete(&cluster);
    lose(&mut cluster, &[1, 2]);
    cluster
}

/// The plan's advice, without its line breaks.
fn advice(cluster: &Cluster) -> String {
    let plan = cluster.ctl("recover plan data/3");
    Vec::from_iter(plan.split_whitespace()).join(" ")
}

#[test]
fn the_plan_sends_the_operator_to_the_archive_which_has_all_writes() {
    let archive = Archive::local();
    let mut cluster = lose_majority(&archive);
    let advice = advice(&cluster);
    assert_contains(&advice, &["raft-ctl backup ls TARGET"]);
    let kept = number_after(&advice, "ends after entry ");
    assert!(number(&archive.periods(&cluster)[0], "last_index") > kept);

    archive.run(&cluster, "restore restored.snap").expect(0);
    restore_cluster(&mut cluster, "restored.snap");
    assert_eq!(Vec::from_iter(cluster.client().scan().into_keys()), ["missed", "replicated"]);
}

#[test]
fn a_recovered_cluster_gets_the_missed_writes_and_keeps_its_own() {
    let archive = Archive::local();
    let mut cluster = lose_majority(&archive);
    let kept = number_after(&advice(&cluster), "ends after entry ");
    let plan = cluster.ctl("recover plan data/3 --json");
    cluster.ctl(&format!("recover apply --plan {} data/3", field(&plan, "hash").unwrap()));
    cluster.start_node(3);
    let mut client = cluster.client_of([3]);
    client.put_until_done("replicated", "new");
    let _archiver = archive.follow(&cluster, "");
    archive.wait_until_complete(&cluster);

    let last = number(&archive.periods(&cluster)[0], "last_index");
    archive.run(&cluster, &format!("restore old.snap --until {last}")).expect(0);
    let exported = archive.run(&cluster, &format!("export --until {last}")).expect(0);
    let missed = exported.lines().filter(|line| number(line, "mod_index") > kept);
    fs::write(cluster.directory().join("missed.jsonl"), Vec::from_iter(missed).join("\n")).unwrap();
    cluster.ctl("import missed.jsonl");
    assert_eq!(client.get("missed").as_deref(), Some("yes"));
    assert_eq!(client.get("replicated").as_deref(), Some("new"));

    let search = format!("log --from {} --until {last} --type del,ttl", kept + 1);
    assert_contains(&archive.run(&cluster, &search).expect(0), &["\"deleted\""]);
}
