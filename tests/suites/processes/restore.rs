//! A new cluster from a backup, made as docs/backup.md describes.

use std::fs::{self, OpenOptions};
use std::path::Path;

use raft_model::Index;
use raft_state::kv::FEATURE_LEVEL;
use raft_test_cluster::harness::{
    Cluster, NOTHING_STAYS, Shape, assert_healthy, flip, number_after, raft, wait_for,
};
use rustix::process::Signal;

use crate::forming::{bootstrap_and_lose_third, wait_for_level};
use crate::load::Load;
use crate::snapshots::compact_logs;

/// A cluster with a few keys, and the file name of its backup, which lies in its directory.
fn saved() -> (Cluster, String) {
    let cluster = Cluster::start(&Shape::default());
    let mut client = cluster.client();
    for number in 0..50 {
        client.put_until_done(&format!("key-{}", number % 40), &format!("value-{number}"));
    }
    cluster.wait_until_all_have_caught_up();
    let file = save(&cluster, "raft.snap");
    (cluster, file)
}

pub(crate) fn save(cluster: &Cluster, name: &str) -> String {
    cluster.ctl(&format!("snapshot save --trigger {name}"));
    cluster.directory().join(name).display().to_string()
}

/// A new cluster. Each node is started with this backup.
fn restored(file: &str) -> Cluster {
    let mut cluster = Cluster::new(&Shape::default());
    for id in cluster.ids() {
        cluster.start_node_with(id, &["--restore", file]);
    }
    cluster.wait_until_all_have_caught_up();
    cluster
}

#[test]
fn a_backup_becomes_a_new_cluster_with_all_keys_while_the_old_nodes_are_kept_out() {
    let (mut old, file) = saved();
    let exported = old.ctl("export");
    assert_eq!(exported.lines().count(), 40);
    let before = wait_for("its snapshot", || old.status(1).filter(|it| it.snapshot.0 > 0));
    assert_eq!(old.end_all(Signal::TERM), [0; 3]);

    old.ctl("snapshot verify raft.snap");
    let mut new = restored(&file);
    assert_eq!(new.ctl("export"), exported);
    let after = new.wait_for_status(1);
    assert_ne!(after.cluster, before.cluster);
    assert!(after.log_time >= before.applied_time, "{:?}", after.log_time);
    assert_healthy(&new);

    // New changes get higher indexes than everything in the backup.
    let mut client = new.client();
    client.put_until_done("key-1", "changed");
    let scanned = new.ctl("scan --json");
    let index = |key: &str| -> u64 {
        let line = scanned.lines().find(|line| line.contains(&format!("\"key\":\"{key}\"")));
        number_after(line.expect("it is there"), "\"mod_index\":")
    };
    assert!(index("key-1") > before.snapshot.0 && index("key-2") < before.snapshot.0, "{scanned}");

    // A node of the old cluster takes the place of one of the new cluster.
    new.node(3).shut_down();
    let data = old.data_directory(3).display().to_string();
    new.start_node_with(3, &["--data", &data]);
    new.node(3).wait_for_output("refuses this one, wrong_cluster");
    client.put_until_done("key-2", "changed");
    new.node(3).kill();

    // A service manager runs the same command line at every start, also after the restore.
    new.start_node_with(3, &["--restore", &file]);
    new.node(3).wait_for_output("has no effect any more");
    new.wait_until_all_have_caught_up();
    new.end_all(Signal::KILL);
    new.start_all();
    assert_eq!(new.client().get("key-1").as_deref(), Some("changed"));
    new.wait_until_all_have_caught_up();
}

#[test]
fn a_restored_cluster_goes_on_under_load_and_is_saved_and_restored_again() {
    let (_old, file) = saved();
    let new = restored(&file);
    let load = Load::running(&new);
    let again = save(&new, "again.snap");
    load.stop_and_check(&new);
    let third = restored(&again);
    assert_eq!(third.client().get("key-3").as_deref(), Some("value-43"));
}

#[test]
fn a_bad_backup_is_refused_before_anything_is_restored() {
    let (old, file) = saved();
    let length = fs::metadata(&file).expect("it is there").len();
    let mut new = Cluster::new(&Shape::default());
    for offset in [200, 4200, length - 60] {
        flip(&file, offset);
        new.start_node_with(1, &["--restore", &file]);
        new.node(1).ends_with(65, &[&file, "offset 0x", "nothing was restored", "snapshot verify"]);
        flip(&file, offset);
    }
    let cut = new.directory().join("cut.snap").display().to_string();
    fs::copy(&file, &cut).expect("it can be copied");
    let opened = OpenOptions::new().write(true).open(&cut).expect("it can be opened");
    opened.set_len(length - 10).expect("it can be cut");
    for (bad, what) in [("raft.ini", "it isn't a snapshot"), (&cut, "the file is cut off")] {
        new.start_node_with(1, &["--restore", bad]);
        new.node(1).ends_with(65, &[bad, what, "nothing was restored"]);
        // There is no data directory yet, and so no place for events.
        assert!(!new.node(1).output().contains("events_not_stored"));
    }
    let nowhere = format!("{file}.gone");
    new.start_node_with(1, &["--restore", &nowhere]);
    new.node(1).ends_with(78, &[&nowhere, "nothing was restored"]);
    new.start_node_with(1, &["--restore", &file, "--form"]);
    new.node(1).ends_with(2, &["cannot be used with"]);
    new.start_node_with(1, &["--restore", &file, "--set", "Cluster.StorageClass=InMemoryStorage"]);
    new.node(1).ends_with(78, &["keeps nothing"]);
    let id = old.wait_for_status(1).cluster.expect("it has formed");
    let same = format!("Cluster.ClusterId={id}");
    new.start_node_with(1, &["--restore", &file, "--set", &same]);
    new.node(1).ends_with(78, &["must have another id"]);
    // None of these attempts prevents a correct one.
    for id in new.ids() {
        new.start_node_with(id, &["--restore", &file]);
    }
    assert_eq!(new.client().get("key-3").as_deref(), Some("value-43"));
}

#[test]
fn nodes_with_another_backup_or_with_none_are_told_so_and_form_nothing() {
    let (old, file) = saved();
    old.client().put_until_done("key-1", "later");
    let later = save(&old, "later.snap");
    let mut new = Cluster::new(&Shape::default());
    new.start_node_with(1, &["--restore", &file]);
    new.start_node_with(2, &["--restore", &later]);
    new.start_node(3);
    for id in new.ids() {
        new.node(id).wait_for_output("wrong_snapshot");
        new.node(id).wait_for_output("--restore and the same file");
    }
    for id in new.ids() {
        assert_eq!(new.wait_for_status(id).cluster, None);
    }
    for id in [2, 3] {
        new.node(id).kill();
        new.start_node_with(id, &["--restore", &file]);
    }
    assert_eq!(new.client().get("key-1").as_deref(), Some("value-41"));
}

#[test]
fn a_directory_that_holds_a_cluster_is_never_restored_into() {
    let (mut old, file) = saved();
    old.node(2).kill();
    old.start_node_with(2, &["--restore", &file]);
    old.node(2).ends_with(6, &["wasn't restored from", "nothing was changed"]);
    old.start_node(2);
    old.wait_until_all_have_caught_up();
}

#[test]
fn an_empty_node_that_comes_to_a_cluster_which_was_not_restored_is_told_so() {
    let (_old, file) = saved();
    let mut new = Cluster::new(&Shape::default());
    new.start_node_with(1, &["--form"]);
    new.start_node_with(2, &["--form"]);
    new.client().put_until_done("greeting", "hello");
    new.start_node_with(3, &["--restore", &file]);
    new.node(3).wait_for_output("wasn't restored from a snapshot");
    new.node(3).kill();
    new.start_node(3);
    new.wait_until_all_have_caught_up();
}

#[test]
fn all_nodes_of_a_host_are_restored_together() {
    let (old, file) = saved();
    let exported = old.ctl("export");
    let new = Cluster::new(&Shape::default());
    let mut supervisor = new.supervise(raft(), &["--restore", &file]);
    new.wait_for_leader();
    assert_eq!(new.ctl("export"), exported);
    supervisor.signal(Signal::INT);
    assert_eq!(supervisor.wait(), 0);
}

#[test]
fn an_initial_member_that_comes_when_the_log_has_let_the_beginning_go_gets_all_of_it() {
    let mut cluster = Cluster::new(&Shape::default());
    cluster.configure(NOTHING_STAYS);
    cluster.start_node_with(1, &["--form"]);
    cluster.start_node_with(2, &["--form"]);
    let mut client = cluster.client();
    for round in 0..2 {
        for number in 0..300 {
            client.put_until_done(&format!("key-{number}"), &"v".repeat(60_000 + round));
        }
        cluster.ctl("snapshot trigger");
    }
    compact_logs(&cluster, &[1, 2], Index(1));
    cluster.start_node(3);
    cluster.node(3).wait_for_output("snapshot_installed");
    cluster.wait_until_all_have_caught_up();
    let part = Path::new("snapshots").join("receipt");
    assert!(!cluster.data_directory(3).join(part).exists());
}

#[test]
fn an_old_backup_gets_the_present_feature_level_although_an_initial_member_is_lost() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/data/versions/0.1/backup.snap");
    let mut cluster = Cluster::new(&Shape::default());
    bootstrap_and_lose_third(&mut cluster, &["--restore", file]);
    wait_for_level(&cluster, FEATURE_LEVEL);
}
