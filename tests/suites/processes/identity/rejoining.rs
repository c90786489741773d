//! Nodes that serve again without a person, and the advice where one is needed.

use raft_test_cluster::harness::Shape;

use super::*;
use crate::auto_join::{AUTOMATIC, formed, lose_directory, wait_for_reason};
use crate::members::{change, start_empty};
use crate::restore::save;

fn filled(shape: &Shape) -> Cluster {
    let cluster = formed(shape);
    write_keys(&cluster, "kept");
    cluster
}

#[track_caller]
fn assert_serves_all_writes(cluster: &Cluster, id: u16) {
    raft_test_cluster::harness::lead(cluster, id);
    assert_eq!(count_keys(cluster, "kept"), WRITES);
}

#[test]
fn a_volume_that_is_mounted_late_is_set_aside_within_a_bound() {
    let mut cluster = filled(&AUTOMATIC);
    let old = identity(&cluster, 3);
    let volume = take_image(&mut cluster, 3);
    let earlier = (1..=4).map(|number| format!("set-aside/entries-from-{number}"));
    earlier.for_each(|folder| fs::create_dir_all(volume.join(folder)).unwrap());
    lose_directory(&mut cluster, 3);
    cluster.start_node(3);
    wait_for_successor_of(&cluster, old);

    // A mount takes one step.
    cluster.node(3).freeze();
    fs::rename(cluster.data_directory(3), cluster.directory().join("beneath")).unwrap();
    fs::rename(volume, cluster.data_directory(3)).unwrap();
    cluster.node(3).signal(rustix::process::Signal::CONT);
    cluster.node(3).ends_with(75, &["start the node again"]);
    cluster.start_node(3);
    cluster.node(3).ends_with(6, &["has 4 such folders", "until you have read it"]);

    fs::remove_dir_all(cluster.data_directory(3).join("set-aside")).unwrap();
    cluster.start_node(3);
    wait_for_successor_of(&cluster, old);
    assert_serves_all_writes(&cluster, 3);
    let dump = cluster.ctl(&format!("log dump {}", set_aside(&cluster, 3).display()));
    assert!(dump.contains("kept-99"), "{dump}");
}

#[test]
fn an_emptied_node_with_restore_joins_only_the_cluster_of_its_backup() {
    let mut cluster = filled(&AUTOMATIC);
    let backup = save(&cluster, "raft.snap");
    let restore = ["--restore", &backup];
    lose_directory(&mut cluster, 3);
    cluster.start_node_with(3, &restore);
    cluster.node(3).ends_with(6, &["start without --restore"]);

    [1, 2].into_iter().for_each(|id| lose_directory(&mut cluster, id));
    cluster.ids().for_each(|id| cluster.start_node_with(id, &restore));
    write_keys(&cluster, "later");
    let old = identity(&cluster, 3);
    lose_directory(&mut cluster, 3);
    cluster.start_node_with(3, &restore);
    wait_for_successor_of(&cluster, old);
    assert_serves_all_writes(&cluster, 3);
    assert_eq!(count_keys(&cluster, "later"), WRITES);
}

#[test]
fn a_deleted_folder_is_fetched_from_the_others() {
    let mut cluster = filled(&Shape::USUAL);
    for folder in ["log", "snapshots", "log"] {
        cluster.node(3).kill();
        fs::remove_dir_all(cluster.data_directory(3).join(folder)).unwrap();
        cluster.start_node(3);
        assert_serves_all_writes(&cluster, 3);
        cluster.ctl("snapshot trigger");
    }
}

#[test]
fn an_abandoned_joiner_is_named_to_whoever_waits_for_it() {
    let mut cluster = filled(&Shape { spares: 1, ..AUTOMATIC });
    // This node never catches up, because it waits for another cluster.
    cluster.start_node_with(4, &["--join", "--set", &format!("Cluster.ClusterId={:032x}", 7)]);
    identity(&cluster, 4);
    change(&cluster, &["add", &crate::members::place(&cluster, 4), "--no-wait"]);
    cluster.node(4).kill();
    let old = identity(&cluster, 3);
    lose_directory(&mut cluster, 3);
    start_empty(&mut cluster, 3);

    let advice = "`raft-ctl members rm 4`";
    wait_for_reason(&cluster, 3, advice);
    wait_for_health(&cluster, &[advice]);
    cluster.start_ctl("members replace 3 --yes").wait_for_output(advice);
    change(&cluster, &["rm", "4"]);
    wait_for_successor_of(&cluster, old);
    assert_serves_all_writes(&cluster, 3);
}

#[test]
fn health_advises_recover_when_two_of_three_are_emptied() {
    for shape in [AUTOMATIC, Shape::USUAL] {
        let mut cluster = filled(&shape);
        cluster.wait_until_all_have_caught_up();
        [2, 3].into_iter().for_each(|id| lose_directory(&mut cluster, id));
        cluster.start_all();
        let health = wait_for_health(&cluster, &["`raft-ctl recover`"]);
        assert!(!health.contains("members replace"), "{health}");
        recover_from(&mut cluster, &[1]);
        assert_eq!(count_keys(&cluster, "kept"), WRITES);
    }
}
