//! Tests of forks: a node restored from an old image helps to elect a leader while every node with
//! the newer entries is down, so committed writes are lost.
//!
//! The lost branch has the keys `late-*`, which `roll_back_node_3` writes, and the surviving branch has
//! `other-*`. A node that rejoins quarantines the lost entries in `set-aside/`.

use raft_model::Index;
use raft_test_cluster::harness::{
    ClusterSpec, NO_LOG_RETENTION, TestVolume, assert_contains, data_files, find_in_file,
    flip_file_bit, make_leader,
};

use super::rollbacks::{roll_back_node_3, roll_back_node_3_after};
use super::*;
use crate::membership::auto_join::{AUTO_JOIN, bootstrap_cluster};
use crate::storage::snapshots::compact_logs;

/// Forks the log by running nodes 2 and 3 while node 1 is down, then restarts node 1. Returns the
/// directory in which node 1 quarantines the entries that the other nodes lack.
fn fork_and_rejoin(cluster: &mut Cluster, before_rejoin: impl FnOnce(&mut Cluster)) -> PathBuf {
    let member = wait_for_identity(cluster, 1);
    cluster.node(1).shut_down();
    cluster.start_node(2);
    cluster.start_node(3);
    write_keys(cluster, "other");
    before_rejoin(cluster);
    cluster.start_node(1);
    let health = wait_for_health(cluster, &[r#""code":"entries_set_aside","node":1"#]);
    let dir = quarantine_dir(cluster, 1);
    assert_contains(&health, &[&format!("`raft-ctl log dump {}`", dir.display())]);
    make_leader(cluster, 1);
    assert_eq!(wait_for_identity(cluster, 1), member);
    assert_eq!([count_keys(cluster, "late"), count_keys(cluster, "other")], [0, KEY_COUNT]);
    dir
}

fn assert_holds_lost_writes(cluster: &Cluster, dir: &Path) {
    let dump = cluster.try_ctl(&format!("log dump {}", dir.display())).stdout;
    let found_keys = (0..KEY_COUNT).filter(|i| dump.contains(&format!("\"late-{i}\"")));
    assert_eq!(found_keys.count(), KEY_COUNT, "{dump}");
}

/// Starts node 1 with a full quarantine, so that it exits once it has decided to give up its log.
/// Then empties the quarantine for the next start.
fn run_until_quarantine_is_due(cluster: &mut Cluster) {
    let data_dir = cluster.data_directory(1);
    let existing_dirs = (1..=4).map(|i| format!("set-aside/superseded-{i}"));
    existing_dirs.for_each(|dir| fs::create_dir_all(data_dir.join(dir)).expect("it is writable"));
    cluster.start_node(1);
    cluster.node(1).expect_exit(6, &["has 4 quarantine directories"]);
    assert_holds_lost_writes(cluster, &data_dir);
    fs::remove_dir_all(data_dir.join("set-aside")).expect("it was just created");
}

/// Takes two snapshots, which removes the earlier entries from the log.
fn compact_log(cluster: &Cluster) {
    for _ in 0..2 {
        cluster.client().put_until_acked("padding", "value");
        cluster.try_ctl("snapshot trigger");
    }
}

/// Moves the leadership between nodes 2 and 3 until their lineages no longer reach back to any
/// entry of node 1.
fn outrun_lineage(cluster: &Cluster) {
    for id in [2, 3].repeat(20) {
        make_leader(cluster, id);
        cluster.client_for([id]).put_until_acked("term", "value");
    }
}

/// Like `outrun_lineage`, and leaves nodes 2 and 3 with nothing but a snapshot to send.
fn outrun_lineage_and_log(cluster: &mut Cluster) {
    outrun_lineage(cluster);
    let last = cluster.wait_for_leader_status().commit;
    for id in [2, 3] {
        // A restart opens a new segment, which allows the earlier segments to be deleted.
        cluster.node(id).shut_down();
        cluster.start_node(id);
    }
    wait_until("the logs to be compacted", || {
        compact_log(cluster);
        [2, 3].iter().all(|id| cluster.wait_for_status(*id).first >= last)
    });
}

/// Like `fork_and_rejoin`, but node 1 can't tell whether the log has forked. Returns the directory
/// in which it keeps its log.
fn rejoin_unverified(cluster: &mut Cluster, before_rejoin: impl FnOnce(&Cluster)) -> PathBuf {
    cluster.node(1).shut_down();
    [2, 3].into_iter().for_each(|id| cluster.start_node(id));
    write_keys(cluster, "other");
    outrun_lineage_and_log(cluster);
    before_rejoin(cluster);
    cluster.start_node(1);
    let health = wait_for_health(cluster, &[r#""code":"log_unverified","node":1"#]);
    let dir = quarantine_dir(cluster, 1);
    assert_contains(&health, &[&dir.display().to_string()]);
    make_leader(cluster, 1);
    assert_eq!([count_keys(cluster, "late"), count_keys(cluster, "other")], [0, KEY_COUNT]);
    dir
}

#[test]
fn lost_writes_are_quarantined_and_reported_until_operator_removes_them() {
    let mut cluster = bootstrap_cluster(&ClusterSpec::DEFAULT);
    roll_back_node_3(&mut cluster, 1);
    let dir = fork_and_rejoin(&mut cluster, |_| ());
    assert_holds_lost_writes(&cluster, &dir);
    assert_contains(&cluster.ctl("explain"), &["lost acknowledged writes"]);
    cluster.node(1).kill();
    cluster.start_node(1);
    wait_for_health(&cluster, &["entries_set_aside"]);
    assert_contains(&cluster.ctl("metrics"), &[r#"code="entries_set_aside""#]);
    fs::remove_dir_all(dir).unwrap();
    wait_for_recovery(&cluster, &[CONVERGING, &["entries_set_aside"]].concat());
}

#[test]
fn lost_writes_stay_in_log_while_quarantine_is_full() {
    let mut cluster = bootstrap_cluster(&ClusterSpec::DEFAULT);
    roll_back_node_3(&mut cluster, 1);
    let dir = fork_and_rejoin(&mut cluster, run_until_quarantine_is_due);
    assert_holds_lost_writes(&cluster, &dir);
}

#[test]
fn two_leaders_of_one_term_are_distinguished_after_power_loss() {
    let mut cluster = bootstrap_cluster(&ClusterSpec::DEFAULT);
    make_leader(&cluster, 2);
    let old_lineage_file = take_image(&mut cluster, 1).join("lineage");
    roll_back_node_3(&mut cluster, 2);
    let dir = fork_and_rejoin(&mut cluster, |cluster| {
        // The lineage file records the leader of each recent term, but only as a hint.
        // Here it loses everything that was written to it since the image was taken.
        fs::write(
            cluster.data_directory(1).join("lineage"),
            fs::read(old_lineage_file).unwrap_or_default(),
        )
        .unwrap();
    });
    assert_holds_lost_writes(&cluster, &dir);
}

#[test]
fn returning_node_yields_to_the_majority_despite_its_higher_term() {
    let mut cluster = bootstrap_cluster(&ClusterSpec::DEFAULT);
    make_leader(&cluster, 1);
    let image = take_image(&mut cluster, 3);
    cluster.node(2).kill();
    // Each leadership transfer raises the term.
    [3, 1, 3, 1].into_iter().for_each(|id| make_leader(&cluster, id));
    write_keys(&cluster, "late");
    restore_image(&mut cluster, 3, &image);
    let dir = fork_and_rejoin(&mut cluster, |_| ());
    assert_holds_lost_writes(&cluster, &dir);
    assert!([2, 3].iter().all(|id| !cluster.data_directory(*id).join("set-aside").exists()));
}

#[test]
fn repair_keeps_the_lost_writes_of_a_damaged_log() {
    let mut cluster = bootstrap_cluster(&ClusterSpec::DEFAULT);
    roll_back_node_3_after(&mut cluster, 1, |cluster| {
        cluster.client().put_until_acked("damaged", "value")
    });
    let dir = fork_and_rejoin(&mut cluster, |cluster| {
        let segment = &data_files(cluster, 1, "log", "seg")[0];
        flip_file_bit(segment, find_in_file(segment, "damaged"));
    });
    assert_holds_lost_writes(&cluster, &dir);
}

#[test]
fn both_holders_of_the_lost_branch_rejoin_a_cluster_of_five() {
    let mut cluster = bootstrap_cluster(&ClusterSpec { node_count: 5, ..ClusterSpec::DEFAULT });
    make_leader(&cluster, 1);
    let image = take_image(&mut cluster, 3);
    [4, 5].into_iter().for_each(|id| cluster.node(id).kill());
    write_keys(&cluster, "late");
    // Node 2 isn't restarted, so it remembers what node 1 has acknowledged.
    cluster.node(2).freeze();
    restore_image(&mut cluster, 3, &image);
    cluster.node(1).shut_down();
    (3..=5).for_each(|id| cluster.start_node(id));
    cluster.wait_for_successor(2);
    cluster.client_for(3..=5).put_until_acked("other", "value");
    // Node 1 must meet node 2 with an empty log, before it receives the majority's entries.
    run_until_quarantine_is_due(&mut cluster);
    (3..=5).for_each(|id| cluster.node(id).kill());
    cluster.start_node_with(1, &["--log", "info,wire=debug"]);
    cluster.node(1).wait_for_output("entries_set_aside");
    cluster.node(2).signal(rustix::process::Signal::CONT);
    cluster.node(1).wait_for_output(" connected peer=2");
    (3..=5).for_each(|id| cluster.start_node(id));
    cluster.node(2).wait_for_output("entries_set_aside");
    for id in [1, 2] {
        make_leader(&cluster, id);
        assert_holds_lost_writes(&cluster, &quarantine_dir(&cluster, id));
        assert!(!cluster.node(id).output().contains("[regressed]"));
    }
    assert_eq!([count_keys(&cluster, "late"), count_keys(&cluster, "other")], [0, 1]);
}

#[test]
fn recover_continues_one_side_when_neither_has_a_majority() {
    let mut cluster = bootstrap_cluster(&ClusterSpec::DEFAULT);
    roll_back_node_3(&mut cluster, 1);
    cluster.node(1).shut_down();
    [2, 3].into_iter().for_each(|id| cluster.start_node(id));
    write_keys(&cluster, "other");
    cluster.node(3).kill();
    wait_until("node 2 to lose its quorum", || cluster.wait_for_status(2).leader.is_none());
    cluster.start_node(1);
    wait_for_health(
        &cluster,
        &[r#""code":"forked""#, "`raft-ctl recover` with the directories of one side"],
    );
    [1, 2].into_iter().for_each(|id| cluster.node(id).kill());
    assert_contains(
        &cluster.try_ctl("recover plan data/1 data/2").combined(),
        &["have forked", "one side"],
    );
    recover_from(&mut cluster, &[2]);
    assert_eq!(count_keys(&cluster, "other"), KEY_COUNT);
    assert_holds_lost_writes(&cluster, &cluster.data_directory(1));
}

#[test]
#[ignore = "needs root"]
fn log_on_separate_ext4_volume_can_be_quarantined() {
    let mut cluster = Cluster::new(&ClusterSpec::DEFAULT);
    let _volume = TestVolume::mount(&cluster.data_directory(1).join("log"), 96);
    fs::rename(cluster.data_directory(1).join("log.img"), cluster.directory().join("log.img"))
        .unwrap();
    cluster.start_all();
    roll_back_node_3(&mut cluster, 1);
    let dir = fork_and_rejoin(&mut cluster, |_| ());
    assert_holds_lost_writes(&cluster, &dir);
}

#[test]
fn lost_writes_are_quarantined_when_both_sides_compacted_past_the_fork() {
    let mut cluster = Cluster::start_with(&ClusterSpec::DEFAULT, NO_LOG_RETENTION);
    make_leader(&cluster, 1);
    let image = take_image(&mut cluster, 3);
    cluster.node(2).kill();
    write_keys(&cluster, "late");
    // A restart opens a new segment, which allows the earlier segments to be deleted.
    cluster.node(1).shut_down();
    cluster.start_node(1);
    // A follower skips a snapshot while it still writes the previous one.
    compact_logs(&cluster, &[1], Index(KEY_COUNT as u64));
    restore_image(&mut cluster, 3, &image);
    let dir = fork_and_rejoin(&mut cluster, |cluster| compact_log(cluster));

    // The quarantine directory is a complete data directory, so a cluster can be recovered from it.
    let saved_dir = cluster.directory().join("kept");
    fs::rename(dir, &saved_dir).unwrap();
    restore_image(&mut cluster, 1, &saved_dir);
    recover_from(&mut cluster, &[1]);
    assert_eq!(count_keys(&cluster, "late"), KEY_COUNT);
}

#[test]
fn lost_writes_are_reported_even_if_their_node_was_replaced() {
    let mut cluster = bootstrap_cluster(&AUTO_JOIN);
    let old_member = wait_for_identity(&cluster, 1);
    roll_back_node_3(&mut cluster, 1);
    cluster.node(1).shut_down();
    let volume = cluster.directory().join("volume");
    fs::rename(cluster.data_directory(1), &volume).unwrap();
    let unrelated_dirs = ["notes", "log/lost+found", "snapshots/lost+found"];
    unrelated_dirs.iter().for_each(|name| fs::create_dir(volume.join(name)).unwrap());
    cluster.start_all();
    wait_for_new_incarnation(&cluster, old_member);
    restore_image(&mut cluster, 1, &volume);
    cluster.start_node(1);
    cluster.node(1).wait_for_outputs(&["entries_set_aside", "directory_set_aside", "has joined"]);
    wait_for_health(&cluster, &["entries_set_aside"]);
    assert!(unrelated_dirs.iter().all(|name| cluster.data_directory(1).join(name).exists()));
}

#[test]
fn lost_writes_are_quarantined_after_more_terms_than_a_lineage_holds() {
    let mut cluster = bootstrap_cluster(&ClusterSpec::DEFAULT);
    roll_back_node_3(&mut cluster, 1);
    let dir = fork_and_rejoin(&mut cluster, |cluster| outrun_lineage(cluster));
    assert_holds_lost_writes(&cluster, &dir);
}

#[test]
fn log_is_kept_before_a_snapshot_that_may_lack_its_entries() {
    let mut cluster = Cluster::start_with(&ClusterSpec::DEFAULT, NO_LOG_RETENTION);
    roll_back_node_3(&mut cluster, 1);
    let dir = rejoin_unverified(&mut cluster, |_| ());
    assert_holds_lost_writes(&cluster, &dir);
    cluster.node(1).wait_for_output("log_unverified");

    let saved_dir = cluster.directory().join("kept");
    fs::rename(dir, &saved_dir).unwrap();
    wait_for_recovery(&cluster, &[CONVERGING, &["log_unverified"]].concat());
    restore_image(&mut cluster, 1, &saved_dir);
    recover_from(&mut cluster, &[1]);
    assert_eq!(count_keys(&cluster, "late"), KEY_COUNT);
}

#[test]
#[ignore = "needs tools/test"]
fn repair_keeps_a_log_whose_entries_the_leader_may_lack() {
    let mut cluster = Cluster::start_with(&ClusterSpec::DEFAULT, NO_LOG_RETENTION);
    roll_back_node_3_after(&mut cluster, 1, |cluster| {
        cluster.client().put_until_acked("damaged", "value")
    });
    let dir = rejoin_unverified(&mut cluster, |cluster| {
        let segment = &data_files(cluster, 1, "log", "seg")[0];
        flip_file_bit(segment, find_in_file(segment, "damaged"));
    });
    assert_holds_lost_writes(&cluster, &dir);
}

#[test]
#[ignore = "needs tools/test"]
fn node_that_was_only_down_for_many_terms_completes_a_majority() {
    let mut cluster = Cluster::start_with(&ClusterSpec::DEFAULT, NO_LOG_RETENTION);
    write_keys(&cluster, "early");
    cluster.wait_for_convergence();
    cluster.node(1).shut_down();
    outrun_lineage_and_log(&mut cluster);
    cluster.node(2).kill();
    cluster.start_node(1);
    write_keys(&cluster, "other");
    assert_eq!(count_keys(&cluster, "early"), KEY_COUNT);
    let health = wait_for_health(&cluster, &["log_unverified"]);
    assert!(!health.contains("entries_set_aside"), "{health}");
}

#[test]
fn removed_node_with_lost_writes_is_not_told_to_delete_them() {
    let mut cluster = bootstrap_cluster(&ClusterSpec::DEFAULT);
    roll_back_node_3(&mut cluster, 1);
    cluster.node(1).shut_down();
    [2, 3].into_iter().for_each(|id| cluster.start_node(id));
    write_keys(&cluster, "other");
    cluster.ctl("members rm 1 --yes");
    cluster.start_node(1);
    cluster.node(1).expect_exit(6, &["was removed", "move its data directory aside"]);
    assert_holds_lost_writes(&cluster, &quarantine_dir(&cluster, 1));
}
