//! Leadership while a node replays its log. A replay reads the log from disk, so it lasts for as long as the
//! node's file thread is stalled. The election timeout is 100 ms.

use std::time::Duration;

use raft_server::driver::{DriverInput, Notice};
use raft_wire::{Consistency, RequestBody};

use super::cluster::{Cluster, Shape, id};

/// A cluster whose nodes have applied a write, with its leader and its two followers.
fn written() -> (Cluster, u16, [u16; 2]) {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    assert_eq!(cluster.write(leader, "key", "value"), "done");
    cluster.converge();
    cluster.run(20);
    let followers = cluster.others(leader).try_into().unwrap();
    (cluster, leader, followers)
}

fn restart_slowly(cluster: &mut Cluster, node: u16) {
    cluster.kill(node);
    cluster.files_still.insert(node);
    cluster.start(node);
}

/// Kills the leader, and lets the others find its port closed.
fn crash(cluster: &mut Cluster, leader: u16) {
    cluster.kill(leader);
    for other in cluster.others(leader) {
        cluster.handle(other, DriverInput::PortClosed(id(leader)));
    }
}

/// Waits until `node` leads, which must take less than an election timeout, and writes there.
#[track_caller]
fn assert_serves_soon(cluster: &mut Cluster, node: u16) {
    let began = cluster.now;
    cluster.until("the node leads", |cluster| cluster.leader() == Some(node));
    assert!(cluster.now.since(began) < Duration::from_millis(100));
    assert_eq!(cluster.elect(), node);
    assert_eq!(cluster.write(node, "key", "other"), "done");
}

pub(super) fn term_of(cluster: &Cluster, node: u16) -> u64 {
    cluster.nodes[&node].driver.raft().term_and_leader().0.0
}

#[test]
fn leadership_passes_a_replaying_node_by_at_a_crash_a_stop_and_a_transfer() {
    let endings: [fn(&mut Cluster, u16); 3] = [
        crash,
        |cluster, leader| cluster.stop(leader, Duration::from_secs(5)),
        |cluster, leader| {
            cluster.ask(leader, 1000, RequestBody::Transfer(None));
        },
    ];
    for end_leadership in endings {
        for place in 0..2 {
            let (mut cluster, leader, followers) = written();
            let term = term_of(&cluster, leader);
            restart_slowly(&mut cluster, followers[place]);
            cluster.run(30);
            end_leadership(&mut cluster, leader);
            let fit = followers[1 - place];
            assert_serves_soon(&mut cluster, fit);
            assert_eq!(term_of(&cluster, fit), term + 1, "one election is enough");
        }
    }
}

#[test]
fn a_replaying_node_that_notices_a_crash_late_still_elects_the_other() {
    let (mut cluster, leader, [replaying, fit]) = written();
    restart_slowly(&mut cluster, replaying);
    cluster.run(30);
    cluster.kill(leader);
    cluster.handle(fit, DriverInput::PortClosed(id(leader)));
    // The grace period of the succession is over by then.
    cluster.run(15);
    cluster.handle(replaying, DriverInput::PortClosed(id(leader)));
    cluster.run(15);
    assert_eq!(cluster.leader(), Some(fit));
}

/// Five nodes whose leader has crashed. Of the others, only the two returned ones have its last entry, and the
/// first of these replays. `places` are their places among the followers.
fn crashed_with_differing_logs(places: [usize; 2]) -> (Cluster, [u16; 2]) {
    let (mut cluster, leader) = Cluster::settled(Shape { nodes: 5, ..Shape::default() });
    let followers = cluster.others(leader);
    let newest = places.map(|place| followers[place]);
    restart_slowly(&mut cluster, newest[0]);
    cluster.run(30);
    for older in followers.into_iter().filter(|node| !newest.contains(node)) {
        cluster.cut(leader, older);
    }
    assert_eq!(cluster.write(leader, "newest", "entry"), "done");
    crash(&mut cluster, leader);
    (cluster, newest)
}

#[test]
fn a_replaying_node_does_not_split_the_votes_of_five() {
    for places in [[0, 1], [1, 0], [0, 3], [3, 0], [2, 3], [3, 2]] {
        let (mut cluster, [_, fit]) = crashed_with_differing_logs(places);
        let term = term_of(&cluster, fit);
        cluster.run(20);
        let first = cluster.leader().expect("the succession elects a leader");
        assert!(term_of(&cluster, first) > term);
        cluster.until("a leader that serves", |cluster| {
            cluster.leader().is_some_and(|leader| !cluster.files_still.contains(&leader))
        });
        assert!(term_of(&cluster, fit) <= term + 2, "{places:?}");
    }
}

#[test]
fn a_stopping_leader_chooses_again_if_its_successor_has_only_just_restarted() {
    for place in 0..2 {
        for milliseconds in 0..12 {
            let (mut cluster, leader, followers) = written();
            restart_slowly(&mut cluster, followers[place]);
            cluster.run(milliseconds);
            cluster.stop(leader, Duration::from_secs(5));
            assert_serves_soon(&mut cluster, followers[1 - place]);
        }
    }
}

#[test]
fn a_replaying_node_with_the_newest_log_is_elected_and_passes_leadership_on() {
    let (mut cluster, leader, [replaying, fit]) = written();
    restart_slowly(&mut cluster, replaying);
    cluster.run(30);
    cluster.cut(leader, fit);
    assert_eq!(cluster.write(leader, "newest", "entry"), "done");
    crash(&mut cluster, leader);
    assert_eq!(cluster.elect(), replaying);
    let write = cluster.put(replaying, "key", "lost");
    let read = cluster.get(replaying, "key", Consistency::Linearizable);
    assert_serves_soon(&mut cluster, fit);
    assert_eq!([cluster.wait_for(write), cluster.wait_for(read)], ["transferring"; 2]);
}

#[test]
fn if_all_nodes_replay_one_leads_until_another_has_finished() {
    let (mut cluster, ..) = written();
    (1..=3).for_each(|node| restart_slowly(&mut cluster, node));
    let leader = cluster.elect();
    let term = term_of(&cluster, leader);
    cluster.run(1000);
    assert_eq!((cluster.leader(), term_of(&cluster, leader)), (Some(leader), term));
    let finished = cluster.others(leader)[0];
    cluster.files_still.remove(&finished);
    assert_serves_soon(&mut cluster, finished);
}

#[test]
fn a_replaying_node_gets_no_leadership_by_name_or_priority_until_it_has_finished() {
    let (mut cluster, leader, [replaying, _]) = written();
    restart_slowly(&mut cluster, replaying);
    cluster.run(30);
    assert_eq!(cluster.request(leader, RequestBody::Transfer(Some(id(replaying)))), "no_target");
    cluster.handle(leader, DriverInput::Priority { node: id(replaying), priority: 5 });
    cluster.run(3000);
    assert_eq!(cluster.leader(), Some(leader));
    assert!(!cluster.node(replaying).driver.is_fit_to_lead());
    cluster.files_still.clear();
    cluster.until("it leads", |cluster| cluster.leader() == Some(replaying));
}

#[test]
fn a_replaying_node_is_not_ready_and_logs_its_progress() {
    let (mut cluster, leader, [replaying, _]) = written();
    let entries = cluster.applied(leader).0;
    restart_slowly(&mut cluster, replaying);
    cluster.run(4500);
    let expected = format!("the node replays its log: 0 of {entries} entries are applied");
    assert_eq!(cluster.node(replaying).driver.unready(), Some(expected));
    let reasons = cluster.node(replaying).driver.status().reasons;
    assert!(reasons.iter().any(|reason| reason.code == "replaying"), "{reasons:?}");
    let progress = Notice::Replaying { applied: 0, entries };
    assert_eq!(cluster.notices_of(replaying).filter(|notice| **notice == progress).count(), 2);
    cluster.files_still.clear();
    cluster.converge();
    assert_eq!(cluster.node(replaying).driver.unready(), None);
    assert!(cluster.notices_of(replaying).any(|notice| *notice == Notice::CaughtUp { entries }));
}

#[test]
fn a_replay_ends_although_the_end_of_the_log_is_replaced() {
    let (mut cluster, old_leader, _) = written();
    cluster.isolate(old_leader);
    for _ in 0..50 {
        cluster.put(old_leader, "key", "never committed");
    }
    cluster.run(20);
    cluster.kill(old_leader);
    let leader = cluster.elect();
    cluster.heal();
    cluster.start(old_leader);
    cluster.converge();
    assert!(cluster.applied(leader).0 < 50);
    assert_eq!(cluster.node(old_leader).driver.unready(), None);
    let is_end = |notice: &&Notice| matches!(notice, Notice::CaughtUp { .. });
    assert_eq!(cluster.notices_of(old_leader).filter(is_end).count(), 1);
}

#[test]
fn a_node_is_not_ready_while_it_lacks_a_few_committed_entries_for_long() {
    let (mut cluster, leader) = Cluster::settled(Shape { recent_bytes: 1000, ..Shape::default() });
    let away = cluster.others(leader)[0];
    cluster.isolate(away);
    for _ in 0..20 {
        assert_eq!(cluster.write(leader, "key", &"v".repeat(500)), "done");
    }
    // The leader can't read the entries that the node lacks.
    cluster.files_still.insert(leader);
    cluster.heal();
    cluster.run(300);
    let reason = cluster.node(away).driver.unready().unwrap_or_default();
    assert!(reason.ends_with(" entries behind the leader"), "{reason}");
    cluster.files_still.clear();
    cluster.converge();
    assert_eq!(cluster.node(away).driver.unready(), None);
}

#[test]
fn a_read_that_waits_at_a_replaying_node_is_referred_to_the_leader() {
    let (mut cluster, _, [replaying, _]) = written();
    restart_slowly(&mut cluster, replaying);
    cluster.run(30);
    let outcome = cluster.read(replaying, "key", Consistency::Linearizable);
    assert!(outcome.contains("not_leader"), "{outcome}");
    cluster.files_still.clear();
    cluster.converge();
    assert_eq!(cluster.read(replaying, "key", Consistency::Linearizable), "value");
}
