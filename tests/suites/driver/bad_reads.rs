//! Nodes that can no longer read what they once wrote.

use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_server::driver::{Download, Halt, Notice};
use raft_storage::{Access, Disk, DiskFile};
use raft_wire::{Consistency, LogQuestion, ReplyBody, RequestBody};

use super::cluster::{Cluster, Shape};
use super::cluster_with_one_that_lags;

impl Cluster {
    /// The first segment of a node's log.
    fn first_segment(&self, number: u16) -> PathBuf {
        let log = Path::new("/data/log");
        let mut names = self.disks[&number].list(log).expect("it is there");
        names.retain(|name| name.ends_with(".seg"));
        log.join(names.iter().min().expect("there is one"))
    }

    /// Damages the first entries of a node's log.
    fn spoil_log(&mut self, number: u16) {
        let path = self.first_segment(number);
        let file = self.disks[&number].open(&path, Access::Write).expect("it is there");
        file.write_at(4096 + 200, &[0xA5; 64]).expect("it is long enough");
    }

    /// Cuts off the first entries of a node's log, so that they can't be read.
    fn lose_log(&mut self, number: u16) {
        let path = self.first_segment(number);
        let file = self.disks[&number].open(&path, Access::Write).expect("it is there");
        file.cut(4096).expect("it is longer");
    }
}

/// A follower lags so far behind that the leader has to read entries from its disk for it. Returns
/// the leader, that follower and the third node.
fn leader_that_has_to_read() -> (Cluster, u16, u16, u16) {
    let shape = Shape { recent_bytes: 4 << 10, segment_bytes: 16 << 10, ..Shape::default() };
    let (cluster, leader, away) = cluster_with_one_that_lags(shape);
    (cluster, leader, away, 6 - leader - away)
}

fn tells_of_a_bad_read(cluster: &Cluster, node: u16) -> bool {
    cluster.notices_of(node).any(|notice| matches!(notice, Notice::BadRead(_)))
}

#[test]
fn a_leader_that_reads_damage_sends_none_of_it_hands_over_and_ends() {
    let (mut cluster, old, away, _) = leader_that_has_to_read();
    cluster.spoil_log(old);
    cluster.heal();
    cluster.until("the old leader ends", |cluster| !cluster.halts.is_empty());
    let [(who, Halt::Corrupt(text))] = &cluster.halts[..] else {
        panic!("{:?}", cluster.halts);
    };
    assert_eq!(*who, old);
    assert!(text.contains("offset") && text.contains("repairs itself"), "{text}");
    assert!(tells_of_a_bad_read(&cluster, old));
    let new = cluster.leader().expect("another one leads before the old one ends");
    assert_ne!(new, old);
    cluster.kill(old);
    cluster.converge();
    assert_eq!(cluster.read(away, "k7", Consistency::Stale), "v".repeat(200));
}

#[test]
fn a_leader_whose_disk_does_not_give_what_is_read_hands_over_and_ends() {
    let (mut cluster, old, _, _) = leader_that_has_to_read();
    cluster.lose_log(old);
    cluster.heal();
    cluster.until("the old leader ends", |cluster| !cluster.halts.is_empty());
    assert!(matches!(&cluster.halts[..], [(who, Halt::Disk(_))] if *who == old));
    assert!(cluster.leader().is_some_and(|new| new != old));
    cluster.kill(old);
    cluster.converge();
}

#[test]
fn a_leader_that_reads_damage_ends_also_where_nobody_can_take_over() {
    let (mut cluster, leader, _, third) = leader_that_has_to_read();
    cluster.spoil_log(leader);
    cluster.heal();
    cluster.kill(third);
    cluster.until("it tells", |cluster| tells_of_a_bad_read(cluster, leader));
    let told = cluster.now;
    cluster.until("it ends", |cluster| !cluster.halts.is_empty());
    assert!(matches!(&cluster.halts[..], [(who, Halt::Corrupt(_))] if *who == leader));
    let took = cluster.now.since(told);
    assert!(took <= Duration::from_millis(250), "that is two election timeouts: {took:?}");
}

/// A damaged node asks this one for the first entries of its log, and gets none.
fn lends_nothing(cluster: &mut Cluster, node: u16) {
    let behind = vec![cluster.node(node).driver.raft().base()];
    let reply = cluster.call(node, RequestBody::Log(LogQuestion { behind, until: None }));
    let ReplyBody::Log(part) = reply else { panic!("{reply:?}") };
    assert!(part.behind.is_none() && part.entries.is_empty(), "{part:?}");
}

#[test]
fn a_client_that_fetches_the_log_is_reported_once_for_all_its_requests() {
    let (mut cluster, leader, ..) = leader_that_has_to_read();
    for _ in 0..3 {
        let behind = vec![cluster.node(leader).driver.raft().base()];
        cluster.call(leader, RequestBody::Log(LogQuestion { behind, until: None }));
    }
    let is_report = |notice: &&Notice| matches!(notice, Notice::Downloaded(_, Download::Log));
    assert_eq!(cluster.notices_of(leader).filter(is_report).count(), 1);
}

#[test]
fn a_follower_that_reads_damage_for_another_node_says_so_and_goes_on() {
    for spoil in [Cluster::spoil_log, Cluster::lose_log] {
        let (mut cluster, leader, away, follower) = leader_that_has_to_read();
        spoil(&mut cluster, follower);
        lends_nothing(&mut cluster, follower);
        assert!(tells_of_a_bad_read(&cluster, follower));
        // Without this follower there would be no majority.
        cluster.kill(away);
        assert_eq!(cluster.write(leader, "k", "v"), "done");
        assert_eq!(cluster.halts, []);
    }
}

#[test]
fn a_leader_that_reads_damage_for_another_node_hands_over_and_goes_on() {
    let (mut cluster, old, away, next) = leader_that_has_to_read();
    cluster.kill(away);
    cluster.spoil_log(old);
    lends_nothing(&mut cluster, old);
    cluster.until("another one leads", |cluster| cluster.leader() == Some(next));
    cluster.elect();
    assert_eq!(cluster.write(next, "k", "v"), "done");
    assert_eq!(cluster.halts, []);
}

#[test]
fn a_damaged_leader_hands_over_once_so_that_one_stays_where_all_are_damaged() {
    let (mut cluster, old, away, next) = leader_that_has_to_read();
    cluster.kill(away);
    cluster.spoil_log(old);
    cluster.spoil_log(next);
    for (node, other) in [(old, next), (next, old)] {
        lends_nothing(&mut cluster, node);
        cluster.until("another one leads", |cluster| cluster.leader() == Some(other));
        cluster.elect();
    }
    lends_nothing(&mut cluster, old);
    cluster.run(1000);
    assert_eq!(cluster.leader(), Some(old));
    assert_eq!(cluster.halts, []);
}

#[test]
fn a_leader_goes_on_after_entries_were_removed_before_it_could_read_them() {
    let (mut cluster, leader, _, _) = leader_that_has_to_read();
    cluster.removed.insert(leader, 1);
    cluster.heal();
    cluster.converge();
    assert!(cluster.removed.is_empty(), "it has read some");
}
