//! Node 3 returns on an old image, and only node 1 has the latest writes.

use raft_node::wire::StatusRole;

use super::*;
use crate::auto_join::{AUTOMATIC, formed};
use crate::harness::{NOTHING_STAYS, Shape, assert_contains, lead};
use crate::members::{change, start_empty};

/// Leaves only node 1 running. If node 2 leads at first, the writes get a term that the others will use again.
fn roll_back(cluster: &mut Cluster, leader: u16) {
    lead(cluster, leader);
    let image = take_image(cluster, 3);
    cluster.node(2).kill();
    write_keys(cluster, "late");
    let commit = cluster.wait_for_leading().commit;
    wait_until("node 1 to hear of the commit", || cluster.wait_for_status(1).commit >= commit);
    put_back(cluster, 3, &image);
}

/// Waits until node 2 has stood for election twice, in vain.
fn assert_no_leader_is_elected(cluster: &Cluster) {
    wait_until("two election timeouts", || {
        assert_eq!([2, 3].map(|id| cluster.wait_for_status(id).leader), [None, None]);
        let status = cluster.wait_for_status(2);
        status.role == StatusRole::PreCandidate && status.role_for.as_secs() >= 2
    });
}

#[test]
fn one_proof_ends_its_voting_across_restarts_until_it_has_joined_anew() {
    let mut cluster = formed(&AUTOMATIC);
    let old = identity(&cluster, 3);
    roll_back(&mut cluster, 1);
    cluster.start_node(3);
    wait_for_health(&cluster, &[r#""code":"data_lost","node":3"#, "older copy"]);
    assert_contains(&cluster.ctl("explain"), &["node 3 has lost durable state"]);
    cluster.node(1).kill();
    cluster.node(3).shut_down();
    cluster.start_node(3);
    cluster.start_node(2);
    assert_no_leader_is_elected(&cluster);
    assert!(!cluster.data_directory(3).join("set-aside").exists());

    cluster.start_node(1);
    wait_for_successor_of(&cluster, old);
    assert_eq!(count_keys(&cluster, "late"), WRITES);
    cluster.ctl(&format!("log verify {}", set_aside(&cluster, 3).display()));
}

#[test]
fn without_auto_join_it_exits_and_is_replaced_as_health_says() {
    let mut cluster = formed(&Shape::USUAL);
    roll_back(&mut cluster, 2);
    cluster.start_all();
    cluster.node(3).ends_with(6, &["older copy", "`raft-ctl members replace 3`"]);
    wait_for_health(&cluster, &["older copy", "`raft-ctl members replace 3`"]);
    fs::remove_dir_all(cluster.data_directory(3)).unwrap();
    start_empty(&mut cluster, 3);
    change(&cluster, &["replace", "3"]);
    assert_healthy(&cluster);
    assert_eq!(count_keys(&cluster, "late"), WRITES);
}

#[test]
fn recover_lets_it_vote_again() {
    let mut cluster = formed(&Shape::USUAL);
    write_keys(&cluster, "early");
    roll_back(&mut cluster, 1);
    cluster.start_node(3);
    cluster.node(3).ends_with(6, &["regressed"]);
    recover_from(&mut cluster, 3);
    assert_eq!(count_keys(&cluster, "early"), WRITES);
}

#[test]
fn a_member_that_was_restarted_still_keeps_the_others_from_electing_each_other() {
    let mut cluster = formed(&Shape::USUAL);
    roll_back(&mut cluster, 1);
    cluster.node(1).shut_down();
    // The others stand long before it does.
    cluster.start_node_with(1, &["--set", "Cluster.ElectionTimeout=10s"]);
    cluster.wait_for_status(1);
    cluster.start_all();
    assert_eq!(count_keys(&cluster, "late"), WRITES);
}

/// Nodes 2 and 3 go on while node 1 is down. Returns the folder in which that node keeps what they lack.
fn fork(cluster: &mut Cluster, meanwhile: impl FnOnce(&mut Cluster)) -> PathBuf {
    let member = identity(cluster, 1);
    let term = cluster.wait_for_status(1).term;
    cluster.node(1).shut_down();
    cluster.start_node(2);
    cluster.start_node(3);
    write_keys(cluster, "other");
    // After a split vote, node 1 would return with the higher term, and might win.
    while cluster.wait_for_leading().term < term {
        cluster.try_ctl("transfer-leader");
    }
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
    let dump = cluster.ctl(&format!("log dump {}", folder.display()));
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
fn they_stay_in_the_log_while_they_cannot_be_set_aside() {
    let mut cluster = formed(&Shape::USUAL);
    roll_back(&mut cluster, 1);
    let directory = cluster.data_directory(1);
    let folder = fork(&mut cluster, |cluster| {
        let earlier = (1..=4).map(|number| format!("set-aside/superseded-{number}"));
        earlier.for_each(|folder| fs::create_dir_all(directory.join(folder)).unwrap());
        cluster.start_node(1);
        cluster.node(1).ends_with(6, &["has 4 such folders"]);
        fs::remove_dir_all(directory.join("set-aside")).unwrap();

        // A sparse file makes the data as large as its volume.
        let volume = rustix::fs::statvfs(&directory).unwrap();
        let sparse = directory.join("snapshots/sparse.tmp");
        fs::File::create(&sparse).unwrap().set_len(volume.f_blocks * volume.f_frsize).unwrap();
        cluster.start_node(1);
        cluster.node(1).ends_with(74, &["a copy must keep the writes"]);
        assert_shows_the_lost_writes(cluster, &directory);
        fs::remove_file(sparse).unwrap();
    });
    assert_shows_the_lost_writes(&cluster, &folder);
}

#[test]
fn they_are_set_aside_also_if_their_term_is_used_again() {
    let mut cluster = formed(&Shape::USUAL);
    roll_back(&mut cluster, 2);
    let folder = fork(&mut cluster, |_| ());
    assert_shows_the_lost_writes(&cluster, &folder);
}

#[test]
fn they_are_set_aside_also_if_snapshots_cover_the_fork_on_both_sides() {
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
    cluster.start_node(1);
    cluster.node(1).ends_with(6, &["regressed"]);
    recover_from(&mut cluster, 1);
    assert_eq!(count_keys(&cluster, "late"), WRITES);
}

#[test]
fn they_are_reported_also_if_their_node_was_replaced_meanwhile() {
    let mut cluster = formed(&AUTOMATIC);
    let old = identity(&cluster, 1);
    roll_back(&mut cluster, 1);
    cluster.node(1).shut_down();
    let volume = cluster.directory().join("volume");
    fs::rename(cluster.data_directory(1), &volume).unwrap();
    fs::create_dir(volume.join("notes")).unwrap();
    cluster.start_all();
    wait_for_successor_of(&cluster, old);
    put_back(&mut cluster, 1, &volume);
    cluster.start_node(1);
    cluster.node(1).wait_for_outputs(&["entries_set_aside", "directory_set_aside", "has joined"]);
    wait_for_health(&cluster, &["entries_set_aside"]);
    assert!(cluster.data_directory(1).join("notes").exists());
}
