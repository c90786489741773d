//! An old image helps to elect a leader while every node that knows better is down.

use raft_test_cluster::harness::{
    Image, NOTHING_STAYS, Shape, assert_contains, files, flip, lead, offset_of,
};

use super::rollbacks::{roll_back, roll_back_after};
use super::*;
use crate::auto_join::{AUTOMATIC, formed};

/// Nodes 2 and 3 go on while node 1 is down. Returns the folder in which that node keeps what they lack.
fn fork(cluster: &mut Cluster, meanwhile: impl FnOnce(&mut Cluster)) -> PathBuf {
    let member = identity(cluster, 1);
    cluster.node(1).shut_down();
    cluster.start_node(2);
    cluster.start_node(3);
    write_keys(cluster, "other");
    meanwhile(cluster);
    cluster.start_node(1);
    let health = wait_for_health(cluster, &[r#""code":"entries_set_aside","node":1"#]);
    let folder = set_aside(cluster, 1);
    assert_contains(&health, &[&format!("`raft-ctl log dump {}`", folder.display())]);
    lead(cluster, 1);
    assert_eq!(identity(cluster, 1), member);
    assert_eq!([count_keys(cluster, "late"), count_keys(cluster, "other")], [0, WRITES]);
    folder
}

fn assert_shows_the_lost_writes(cluster: &Cluster, folder: &Path) {
    let dump = cluster.try_ctl(&format!("log dump {}", folder.display())).out;
    let shown = (0..WRITES).filter(|number| dump.contains(&format!("\"late-{number}\"")));
    assert_eq!(shown.count(), WRITES, "{dump}");
}

/// Two snapshots, after which the log no longer has the entries before them.
fn compact(cluster: &Cluster) {
    for _ in 0..2 {
        cluster.client().put_until_done("padding", "value");
        cluster.try_ctl("snapshot trigger");
    }
}

#[test]
fn lost_writes_are_set_aside_and_reported_until_a_person_clears_them() {
    let mut cluster = formed(&Shape::USUAL);
    roll_back(&mut cluster, 1);
    let folder = fork(&mut cluster, |_| ());
    assert_shows_the_lost_writes(&cluster, &folder);
    assert_contains(&cluster.ctl("explain"), &["lost acknowledged writes"]);
    cluster.node(1).kill();
    cluster.start_node(1);
    wait_for_health(&cluster, &["entries_set_aside"]);
    assert_contains(&cluster.ctl("metrics"), &[r#"code="entries_set_aside""#]);
    fs::remove_dir_all(folder).unwrap();
    assert_healthy(&cluster);
}

#[test]
fn lost_writes_stay_in_the_log_while_they_cannot_be_set_aside() {
    let mut cluster = formed(&Shape::USUAL);
    roll_back(&mut cluster, 1);
    let directory = cluster.data_directory(1);
    let folder = fork(&mut cluster, |cluster| {
        let earlier = (1..=4).map(|number| format!("set-aside/superseded-{number}"));
        earlier.for_each(|folder| fs::create_dir_all(directory.join(folder)).unwrap());
        cluster.start_node(1);
        cluster.node(1).ends_with(6, &["has 4 such folders"]);
        assert_shows_the_lost_writes(cluster, &directory);
        fs::remove_dir_all(directory.join("set-aside")).unwrap();
    });
    assert_shows_the_lost_writes(&cluster, &folder);
}

#[test]
fn two_leaders_of_one_term_are_told_apart_after_a_power_cut() {
    let mut cluster = formed(&Shape::USUAL);
    lead(&cluster, 2);
    let synced = take_image(&mut cluster, 1).join("lineage");
    roll_back(&mut cluster, 2);
    let folder = fork(&mut cluster, |cluster| {
        // This file is never synced, so a power cut may take all that was written to it since.
        fs::write(cluster.data_directory(1).join("lineage"), fs::read(synced).unwrap_or_default())
            .unwrap();
    });
    assert_shows_the_lost_writes(&cluster, &folder);
}

#[test]
fn returning_node_yields_to_the_majority_despite_its_higher_term() {
    let mut cluster = formed(&Shape::USUAL);
    lead(&cluster, 1);
    let image = take_image(&mut cluster, 3);
    cluster.node(2).kill();
    [3, 1, 3, 1].into_iter().for_each(|id| lead(&cluster, id));
    write_keys(&cluster, "late");
    put_back(&mut cluster, 3, &image);
    let folder = fork(&mut cluster, |_| ());
    assert_shows_the_lost_writes(&cluster, &folder);
    assert!([2, 3].iter().all(|id| !cluster.data_directory(*id).join("set-aside").exists()));
}

#[test]
fn repair_keeps_the_lost_writes_of_a_damaged_log() {
    let mut cluster = formed(&Shape::USUAL);
    roll_back_after(&mut cluster, 1, |cluster| cluster.client().put_until_done("damaged", "value"));
    let folder = fork(&mut cluster, |cluster| {
        let segment = &files(cluster, 1, "log", "seg")[0];
        flip(segment, offset_of(segment, "damaged"));
    });
    assert_shows_the_lost_writes(&cluster, &folder);
}

#[test]
fn both_holders_of_the_lost_branch_rejoin_a_cluster_of_five() {
    let mut cluster = formed(&Shape { nodes: 5, ..Shape::USUAL });
    lead(&cluster, 1);
    let image = take_image(&mut cluster, 3);
    [4, 5].into_iter().for_each(|id| cluster.node(id).kill());
    write_keys(&cluster, "late");
    // Node 2 isn't restarted, so it remembers what node 1 has acknowledged.
    cluster.node(2).freeze();
    put_back(&mut cluster, 3, &image);
    cluster.node(1).shut_down();
    (3..=5).for_each(|id| cluster.start_node(id));
    cluster.wait_for_successor(2);
    cluster.client_of(3..=5).put_until_done("other", "value");
    cluster.start_node_with(1, &["--log", "info,wire=debug"]);
    cluster.node(1).wait_for_output("entries_set_aside");
    // Node 1 meets node 2 without the others.
    (3..=5).for_each(|id| cluster.node(id).kill());
    cluster.node(2).signal(rustix::process::Signal::CONT);
    cluster.node(1).wait_for_output(" connected peer=2");
    (3..=5).for_each(|id| cluster.start_node(id));
    cluster.node(2).wait_for_output("entries_set_aside");
    for id in [1, 2] {
        lead(&cluster, id);
        assert_shows_the_lost_writes(&cluster, &set_aside(&cluster, id));
        assert!(!cluster.node(id).output().contains(" regressed detail"));
    }
    assert_eq!([count_keys(&cluster, "late"), count_keys(&cluster, "other")], [0, 1]);
}

#[test]
fn recover_continues_one_side_when_neither_has_a_majority() {
    let mut cluster = formed(&Shape::USUAL);
    roll_back(&mut cluster, 1);
    cluster.node(1).shut_down();
    [2, 3].into_iter().for_each(|id| cluster.start_node(id));
    write_keys(&cluster, "other");
    cluster.node(3).kill();
    wait_until("node 2 to miss its quorum", || cluster.wait_for_status(2).leader.is_none());
    cluster.start_node(1);
    wait_for_health(
        &cluster,
        &[r#""code":"forked""#, "`raft-ctl recover` with the directories of one side"],
    );
    [1, 2].into_iter().for_each(|id| cluster.node(id).kill());
    assert_contains(
        &cluster.try_ctl("recover plan data/1 data/2").all(),
        &["have forked", "one side"],
    );
    recover_from(&mut cluster, &[2]);
    assert_eq!(count_keys(&cluster, "other"), WRITES);
    assert_shows_the_lost_writes(&cluster, &cluster.data_directory(1));
}

#[test]
#[ignore = "needs root"]
fn log_on_its_own_ext4_volume_is_set_aside() {
    let mut cluster = Cluster::new(&Shape::USUAL);
    let _volume = Image::mount(&cluster.data_directory(1).join("log"), 96);
    fs::rename(cluster.data_directory(1).join("log.ext4"), cluster.directory().join("log.ext4"))
        .unwrap();
    cluster.start_all();
    roll_back(&mut cluster, 1);
    let folder = fork(&mut cluster, |_| ());
    assert_shows_the_lost_writes(&cluster, &folder);
}

#[test]
fn lost_writes_are_set_aside_also_if_snapshots_cover_the_fork_on_both_sides() {
    let mut cluster = Cluster::start_with(&Shape::USUAL, NOTHING_STAYS);
    lead(&cluster, 1);
    let image = take_image(&mut cluster, 3);
    cluster.node(2).kill();
    write_keys(&cluster, "late");
    // A start begins a segment, so that the earlier ones can go.
    cluster.node(1).shut_down();
    cluster.start_node(1);
    compact(&cluster);
    wait_until("the log to be compacted", || cluster.wait_for_status(1).first.0 > WRITES as u64);
    put_back(&mut cluster, 3, &image);
    let folder = fork(&mut cluster, |cluster| compact(cluster));

    // The folder is a whole directory, from which a cluster can continue.
    let kept = cluster.directory().join("kept");
    fs::rename(folder, &kept).unwrap();
    put_back(&mut cluster, 1, &kept);
    recover_from(&mut cluster, &[1]);
    assert_eq!(count_keys(&cluster, "late"), WRITES);
}

#[test]
fn lost_writes_are_reported_also_if_their_node_was_replaced_meanwhile() {
    let mut cluster = formed(&AUTOMATIC);
    let old = identity(&cluster, 1);
    roll_back(&mut cluster, 1);
    cluster.node(1).shut_down();
    let volume = cluster.directory().join("volume");
    fs::rename(cluster.data_directory(1), &volume).unwrap();
    let foreign = ["notes", "log/lost+found", "snapshots/lost+found"];
    foreign.iter().for_each(|name| fs::create_dir(volume.join(name)).unwrap());
    cluster.start_all();
    wait_for_successor_of(&cluster, old);
    put_back(&mut cluster, 1, &volume);
    cluster.start_node(1);
    cluster.node(1).wait_for_outputs(&["entries_set_aside", "directory_set_aside", "has joined"]);
    wait_for_health(&cluster, &["entries_set_aside"]);
    assert!(foreign.iter().all(|name| cluster.data_directory(1).join(name).exists()));
}
