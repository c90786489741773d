//! Tests the procedures of docs/guide/how-to/recovery.md for an archive (see mod.rs) that is
//! ahead of the surviving node.

use std::fs;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_contains, json_string_field, number_after,
};

use super::undo::run_recipe;
use super::{Archive, json_u64, restore_cluster};
use crate::recovery::destroy_nodes;

/// Returns a cluster of which only node 3 survives, and that node has missed the last writes.
fn lose_majority(archive: &Archive) -> Cluster {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::DEFAULT);
    let _archiver = archive.start_archiver(&cluster, "");
    archive.wait_until_caught_up(&cluster);
    cluster.client().put_until_acked("replicated", "old");
    cluster.client().put_until_acked("deleted", "old");
    cluster.client().put_until_acked("outdated", "old");
    cluster.wait_for_convergence();
    cluster.node(3).shut_down();
    cluster.client().put_until_acked("missed", "yes");
    cluster.client().put_until_acked("outdated", "missed");
    cluster.client().put_until_acked("replicated", "missed");
    cluster.ctl("del deleted");
    archive.wait_until_caught_up(&cluster);
    destroy_nodes(&mut cluster, &[1, 2]);
    cluster
}

/// The plan's advice, without its line breaks.
fn plan_advice(cluster: &Cluster) -> String {
    let plan = cluster.ctl("recover plan data/3");
    Vec::from_iter(plan.split_whitespace()).join(" ")
}

#[test]
fn recovery_plan_points_to_archive_that_has_all_writes() {
    let archive = Archive::local();
    let mut cluster = lose_majority(&archive);
    let advice = plan_advice(&cluster);
    assert_contains(&advice, &["raft-ctl backup ls TARGET"]);
    let survivor_last_index = number_after(&advice, "ends after entry ");
    assert!(json_u64(&archive.periods(&cluster)[0], "last_index") > survivor_last_index);

    archive.run(&cluster, "restore restored.snap").expect_code(0);
    restore_cluster(&mut cluster, "restored.snap");
    assert_eq!(
        Vec::from_iter(cluster.client().scan().into_keys()),
        ["missed", "outdated", "replicated"]
    );
}

#[test]
#[ignore = "needs jq"]
fn recovered_cluster_imports_missed_writes_and_keeps_new_ones() {
    let archive = Archive::local();
    let mut cluster = lose_majority(&archive);
    let survivor_last_index = number_after(&plan_advice(&cluster), "ends after entry ");
    let plan = cluster.ctl("recover plan data/3 --json");
    cluster
        .ctl(&format!("recover apply --plan {} data/3", json_string_field(&plan, "hash").unwrap()));
    cluster.start_node(3);
    let mut client = cluster.client_for([3]);
    client.put_until_acked("replicated", "new");
    let _archiver = archive.start_archiver(&cluster, "");
    archive.wait_until_caught_up(&cluster);

    let archive_last_index = json_u64(&archive.periods(&cluster)[0], "last_index");
    archive.run(&cluster, &format!("restore old.snap --until {archive_last_index}")).expect_code(0);
    let exported =
        archive.run(&cluster, &format!("export --until {archive_last_index}")).expect_code(0);
    let missed_writes =
        exported.lines().filter(|line| json_u64(line, "mod_index") > survivor_last_index);
    fs::write(cluster.directory().join("missed.jsonl"), Vec::from_iter(missed_writes).join("\n"))
        .unwrap();
    run_recipe(&cluster, "recovery.md", "newer.jsonl", ("LAST", archive_last_index));
    assert_eq!(client.get("outdated").as_deref(), Some("missed"));
    assert_eq!(client.get("missed").as_deref(), Some("yes"));
    assert_eq!(client.get("replicated").as_deref(), Some("new"));

    let search = format!(
        "log --from {} --until {archive_last_index} --type del,ttl",
        survivor_last_index + 1
    );
    assert_contains(&archive.run(&cluster, &search).expect_code(0), &["\"deleted\""]);
}
