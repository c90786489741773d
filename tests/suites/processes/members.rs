//! Members that join, leave, are replaced and move: an operator follows the procedures of
//! docs/membership.md while clients write.

use std::fs;

use raft_model::{Member, MemberInfo, MemberRole};
use raft_test_cluster::harness::{
    Cluster, GROWN, Ran, Shape, assert_contains, assert_healthy, lead, wait_for, wait_until,
};

use crate::load::Load;

pub(crate) const GROWING: Shape = Shape { spares: 2, ..Shape::USUAL };

/// Runs `raft-ctl members` with these arguments.
fn members(cluster: &Cluster, words: &[&str]) -> Ran {
    cluster.try_ctl(&format!("members {}", words.join(" ")))
}

/// The same, and it must succeed.
#[track_caller]
pub(crate) fn change(cluster: &Cluster, words: &[&str]) -> String {
    members(cluster, words).expect(0)
}

/// Starts a node that waits to be added. Returns its identity.
pub(crate) fn start_empty(cluster: &mut Cluster, id: u16) -> Member {
    cluster.start_node_with(id, &["--join"]);
    identity(cluster, id)
}

pub(crate) fn place(cluster: &Cluster, id: u16) -> String {
    let (host, port) = cluster.address(id);
    format!("{host}:{port}")
}

/// The members of the leader's configuration.
pub(crate) fn member_infos(cluster: &Cluster) -> Vec<MemberInfo> {
    cluster.wait_for_leading().configuration.members().to_vec()
}

pub(crate) fn voters(cluster: &Cluster) -> Vec<u16> {
    let voters =
        member_infos(cluster).into_iter().filter(|member| member.standing == MemberRole::Voter);
    voters.map(|member| member.id.number()).collect()
}

/// The identity of a node, once it answers.
pub(crate) fn identity(cluster: &Cluster, id: u16) -> Member {
    cluster.wait_for_status(id).node
}

/// Waits until the configuration contains this port for a node.
fn wait_until_it_is_written_down(cluster: &Cluster, id: u16, port: u16) {
    let (host, _) = cluster.address(id);
    let moved = format!("{host}:{port}");
    wait_until("the new address to be written down", || {
        // The moved node may lead, and the test doesn't ask it at its new port.
        let mut statuses = cluster.ids().filter_map(|other| cluster.status(other));
        let is_moved = |member: &MemberInfo| member.address == moved;
        statuses.any(|status| status.configuration.members().iter().any(is_moved))
    });
}

#[test]
fn a_cluster_grows_from_three_to_five_while_clients_write() {
    let mut cluster = Cluster::start(&GROWING);
    let load = Load::running(&cluster);
    for id in [4, 5] {
        start_empty(&mut cluster, id);
        change(&cluster, &["add", &place(&cluster, id)]);
        load.wait_for_writes(50);
    }
    assert_eq!(voters(&cluster), [1, 2, 3, 4, 5]);
    // Five nodes survive the loss of any two.
    let leader = cluster.wait_for_leader();
    let other = if leader == 1 { 2 } else { 1 };
    cluster.node(leader).kill();
    cluster.node(other).kill();
    load.wait_for_writes(50);
    cluster.start_all();
    load.stop_and_check(&cluster);
    cluster.wait_until_all_have_caught_up();
}

#[test]
fn a_node_finds_the_cluster_through_one_address_alone() {
    let mut cluster = Cluster::elected(&Shape { spares: 1, ..GROWING });
    let alone = cluster.only_in_a_file_of_its_own(4);
    let contact = place(&cluster, 2);
    cluster.start_node_from(4, &alone, &["--join", &contact]);
    let hint = format!("members add {}", place(&cluster, 4));
    cluster.node(4).wait_for_output(&hint);
    change(&cluster, &["add", &place(&cluster, 4), "--learner-only"]);
    wait_for("node 4 to have the members", || {
        let status = cluster.status(4)?;
        (status.configuration.members().len() == 4).then_some(())
    });
    change(&cluster, &["promote", "4"]);
    assert_eq!(voters(&cluster), [1, 2, 3, 4]);
    change(&cluster, &["demote", "4"]);
    assert_eq!(voters(&cluster), [1, 2, 3]);
    change(&cluster, &["rm", "4"]);
    assert_eq!(member_infos(&cluster).len(), 3);
}

#[test]
fn a_node_that_joins_waits_and_says_what_to_run_and_one_that_does_not_is_refused() {
    let mut cluster = Cluster::elected(&Shape { spares: 1, ..GROWING });
    cluster.start_node(4);
    let hint = format!("members add {}", place(&cluster, 4));
    cluster.node(4).ends_with(6, &[&hint]);
    cluster.start_node_with(4, &["--join"]);
    cluster.node(4).wait_for_output(&hint);
    assert!(cluster.runs(4));
    // It was started with `--join`, so it doesn't advise that.
    assert!(!cluster.node(4).output().contains("start it with --join"));
    assert_eq!(member_infos(&cluster).len(), 3);
}

#[test]
fn adding_a_node_again_that_is_down_says_that_it_was_added_and_goes_on_when_it_is_back() {
    let mut cluster = Cluster::elected(&GROWING);
    start_empty(&mut cluster, 4);
    let place = place(&cluster, 4);
    change(&cluster, &["add", &place, "--learner-only"]);
    cluster.node(4).kill();
    let again = members(&cluster, &["add", &place, "--timeout", "5s"]);
    assert_ne!(again.code, 0);
    assert_contains(&again.errors, &[&format!("node 4 was added at {place} before")]);
    cluster.start_node(4);
    identity(&cluster, 4);
    change(&cluster, &["add", &place]);
    assert_eq!(voters(&cluster), [1, 2, 3, 4]);
}

#[test]
fn a_machine_that_was_lost_is_replaced_while_clients_write() {
    let mut cluster = Cluster::start(&Shape::default());
    let load = Load::running(&cluster);
    let lost = identity(&cluster, 3);
    cluster.node(3).kill();
    let old = cluster.directory().join("old");
    fs::rename(cluster.data_directory(3), &old).expect("it can be moved");
    load.wait_for_writes(50);
    let new = start_empty(&mut cluster, 3);
    assert_ne!(lost, new);
    assert_contains(&cluster.try_ctl("health").expect(1), &["data_lost"]);
    change(&cluster, &["replace", "3"]);
    load.wait_for_writes(50);
    let now: Vec<Option<Member>> =
        member_infos(&cluster).iter().map(MemberInfo::identity).collect();
    assert!(now.contains(&Some(new)) && !now.contains(&Some(lost)), "{now:?}");
    load.stop_and_check(&cluster);
    cluster.wait_until_all_have_caught_up();
    // The lost directory turns up again. A node with it is refused.
    cluster.node(3).kill();
    fs::remove_dir_all(cluster.data_directory(3)).expect("it can be removed");
    fs::rename(&old, cluster.data_directory(3)).expect("it can be moved");
    cluster.start_node(3);
    assert_eq!(cluster.node(3).wait(), 6);
    cluster.client().put_until_done("after", "all");
}

#[test]
fn a_node_that_comes_back_elsewhere_is_found_again() {
    let mut cluster = Cluster::start(&Shape::default());
    let load = Load::running(&cluster);
    cluster.node(2).kill();
    let port = cluster.another_port();
    cluster.start_node_with(2, &["--port", &port.to_string()]);
    wait_until_it_is_written_down(&cluster, 2, port);
    // The others connect to it there, even if they are started only now.
    cluster.node(3).kill();
    cluster.start_node(3);
    cluster.node(1).kill();
    wait_for("the two to have a leader", || cluster.status(3)?.leader);
    cluster.start_node(1);
    load.wait_for_writes(50);
    load.stop_and_check(&cluster);
    wait_for("all nodes to be found, though the file names the old place", || {
        cluster.try_ctl("status --json").out.matches("\"up\":true").nth(2).map(drop)
    });
}

/// A cluster of nodes 2, 3 and 4, which node 4 leads. Node 3 is down, and of these knows only node 2.
fn changed_while_node_3_is_down() -> Cluster {
    let mut cluster = Cluster::elected(&Shape { spares: 1, ..GROWING });
    // A node that has joined no cluster yet would call all nodes anyway.
    wait_for("node 3 to know a leader", || cluster.status(3)?.leader);
    cluster.node(3).kill();
    start_empty(&mut cluster, 4);
    change(&cluster, &["add", &place(&cluster, 4)]);
    change(&cluster, &["rm", "1"]);
    assert_eq!(voters(&cluster), [2, 3, 4]);
    lead(&cluster, 4);
    cluster
}

#[test]
fn a_node_that_comes_back_elsewhere_finds_a_leader_that_came_while_it_was_away() {
    let mut cluster = changed_while_node_3_is_down();
    let port = cluster.another_port();
    // Its file doesn't name node 4, so it must learn of it from node 2.
    cluster.start_node_with(3, &["--port", &port.to_string()]);
    wait_until_it_is_written_down(&cluster, 3, port);
    cluster.node(2).kill();
    cluster.client().put_until_done("by", "3 and 4");
}

#[test]
fn a_node_that_comes_back_elsewhere_calls_a_new_member_that_needs_its_vote() {
    let mut cluster = changed_while_node_3_is_down();
    cluster.node(1).ends_with(6, &["was removed"]);
    cluster.node(2).kill();
    cluster.node(4).kill();
    cluster.start_node(4);
    let port = cluster.another_port();
    // Only this file can tell it of node 4.
    cluster.start_node_from(3, GROWN, &["--port", &port.to_string()]);
    wait_until_it_is_written_down(&cluster, 3, port);
    cluster.client().put_until_done("by", "3 and 4");
}

#[test]
fn a_leader_that_is_taken_out_finishes_the_change_and_another_one_leads() {
    let mut cluster = Cluster::start(&Shape::STEADY);
    let leader = cluster.wait_for_leader();
    let load = Load::running(&cluster);
    change(&cluster, &["rm", &leader.to_string()]);
    let rest: Vec<u16> = [1, 2, 3].into_iter().filter(|id| *id != leader).collect();
    cluster.wait_for_successor(leader);
    load.wait_for_writes(50);
    assert_eq!(voters(&cluster), rest);
    load.stop_and_check(&cluster);
    // The removed node is told so, and the others don't miss it, though the file names it.
    assert_eq!(cluster.node(leader).wait(), 6);
    wait_until("the record that leadership was transferred, not lost", || {
        rest.iter().any(|id| cluster.node(*id).output().contains("the leader transfers leadership"))
    });
    assert_healthy(&cluster);
    cluster.client().put_until_done("still", "led");
}

#[test]
fn all_members_are_replaced_by_others_in_one_change() {
    let mut cluster = Cluster::start(&Shape { nodes: 1, spares: 3, ..GROWING });
    let load = Load::running(&cluster);
    let places: Vec<String> = [2, 3, 4].map(|id| place(&cluster, id)).to_vec();
    for id in [2, 3, 4] {
        start_empty(&mut cluster, id);
    }
    let words: Vec<&str> = ["set"].into_iter().chain(places.iter().map(String::as_str)).collect();
    change(&cluster, &words);
    assert_eq!(cluster.node(1).wait(), 6, "it is told that it was removed");
    load.wait_for_writes(50);
    assert_eq!(voters(&cluster), [2, 3, 4]);
    load.stop_and_check(&cluster);
}

#[test]
fn a_change_goes_on_when_its_leader_is_killed() {
    let mut cluster = Cluster::start(&GROWING);
    let leader = cluster.wait_for_leader();
    let load = Load::start(&cluster, 2);
    start_empty(&mut cluster, 4);
    change(&cluster, &["add", &place(&cluster, 4), "--no-wait"]);
    cluster.node(leader).kill();
    // Repeating the command waits for the change.
    change(&cluster, &["add", &place(&cluster, 4)]);
    assert_eq!(voters(&cluster), [1, 2, 3, 4]);
    load.wait_for_writes(50);
    load.stop_and_check(&cluster);
}

#[test]
fn of_two_operators_one_is_told_that_the_members_have_changed() {
    let mut cluster = Cluster::elected(&Shape { spares: 2, ..Shape::STEADY });
    let load = Load::start(&cluster, 2);
    for id in [4, 5] {
        start_empty(&mut cluster, id);
    }
    let results = std::thread::scope(|scope| {
        let add = |id| {
            let cluster = &cluster;
            scope.spawn(move || members(cluster, &["add", &place(cluster, id)]))
        };
        [add(4), add(5)].map(|thread| thread.join().expect("it doesn't panic"))
    });
    assert!(results.iter().all(|ran| [0, 4, 6].contains(&ran.code)), "{results:?}");
    // Repeat the changes that were refused.
    for id in [4, 5] {
        change(&cluster, &["add", &place(&cluster, id)]);
    }
    assert_eq!(voters(&cluster), [1, 2, 3, 4, 5]);
    load.stop_and_check(&cluster);
}

#[test]
fn what_would_leave_no_live_majority_is_refused_with_the_numbers() {
    let mut cluster = Cluster::start(&Shape::STEADY);
    let leader = cluster.wait_for_leader();
    let dead = if leader == 3 { 2 } else { 3 };
    cluster.node(dead).kill();
    let (leader, dead) = (leader.to_string(), dead.to_string());
    let refused = wait_for("the leader to notice", || {
        change(&cluster, &["set", &leader, &dead, "--dry-run"]);
        Some(members(&cluster, &["set", &leader, &dead])).filter(|ran| ran.code == 6)
    });
    let numbers = "only 1 of the 2 future voters can be reached, and 2 are needed";
    assert_contains(&refused.errors, &[numbers]);
    assert_eq!(voters(&cluster), [1, 2, 3]);
}

#[test]
fn a_dry_run_shows_what_would_be_and_changes_nothing() {
    let cluster = Cluster::elected(&Shape::default());
    let shown = change(&cluster, &["rm", "3", "--dry-run", "--json"]);
    let figures = r#""voters_before":3,"voters_after":2,"tolerated_before":1,"tolerated_after":0"#;
    assert!(shown.contains(figures), "{shown}");
    let there = change(&cluster, &["rm", &place(&cluster, 3), "--dry-run", "--json"]);
    assert_eq!(there, shown, "an address names a member as well as its number");
    for (to, code, said) in [("2", 0, "node 2"), ("9", 2, "node 9 isn't a member")] {
        let ran = cluster.try_ctl(&format!("transfer-leader {to} --dry-run"));
        assert!(ran.code == code && ran.all().contains(said), "{ran:?}");
    }
    assert_eq!(voters(&cluster), [1, 2, 3]);
}

#[test]
fn a_node_without_a_disk_that_was_stopped_comes_back_as_a_new_member_by_itself() {
    let shape = Shape { cluster: "StorageClass = InMemoryStorage", ..Shape::default() };
    let mut cluster = Cluster::start(&shape);
    let load = Load::running(&cluster);
    for id in [1, 2, 3] {
        let before = identity(&cluster, id);
        cluster.node(id).kill();
        cluster.start_node(id);
        let after = identity(&cluster, id);
        assert_ne!(before, after);
        wait_for("it to vote again", || {
            let members = member_infos(&cluster);
            let member = members.iter().find(|member| member.identity() == Some(after))?;
            (members.len() == 3 && member.standing == MemberRole::Voter).then_some(())
        });
        load.wait_for_writes(50);
    }
    load.stop_and_check(&cluster);
    cluster.wait_until_all_have_caught_up();
}
