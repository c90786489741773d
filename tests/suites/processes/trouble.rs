//! Membership changes while nodes are paused, come back with an old directory, or are lost again.

use std::fs;

use raft_model::{MemberInfo, MemberRole};
use raft_test_cluster::harness::{Cluster, Shape, copy, wait_until};
use rustix::process::Signal;

use crate::load::Load;
use crate::members::{GROWING, change, identity, member_infos, place, start_empty, voters};

/// The followers, the one with the lowest number first.
fn followers(cluster: &Cluster) -> [u16; 2] {
    let leader = cluster.wait_for_leader();
    let mut others = [1, 2, 3].into_iter().filter(|id| *id != leader);
    [others.next(), others.next()].map(|id| id.expect("three have two others"))
}

#[test]
fn all_who_are_taken_out_at_once_are_told_so() {
    let mut cluster = Cluster::start(&Shape { spares: 3, ..GROWING });
    let load = Load::running(&cluster);
    let places = [4, 5, 6].map(|id| {
        start_empty(&mut cluster, id);
        place(&cluster, id)
    });
    change(&cluster, &["set", &places[0], &places[1], &places[2]]);
    assert_eq!(voters(&cluster), [4, 5, 6]);
    for id in [1, 2, 3] {
        assert_eq!(cluster.node(id).wait(), 6);
    }
    load.wait_for_writes(50);
    load.stop_and_check(&cluster);
}

#[test]
fn an_older_copy_of_a_directory_that_is_put_back_is_noticed_and_the_node_catches_up() {
    let mut cluster = Cluster::start(&Shape::default());
    let load = Load::running(&cluster);
    let [_, node] = followers(&cluster);
    cluster.node(node).shut_down();
    let (data, backup) = (cluster.data_directory(node), cluster.directory().join("backup"));
    copy(&data, &backup);
    for _ in 0..2 {
        cluster.start_node(node);
        identity(&cluster, node);
        load.wait_for_writes(50);
        cluster.node(node).kill();
    }
    fs::remove_dir_all(&data).expect("it can be removed");
    fs::rename(&backup, &data).expect("it can be moved");
    cluster.start_node(node);
    cluster.node(node).wait_for_outputs(&[
        "regressed",
        "An older copy of its directory was put back",
        "vote_restored",
    ]);
    load.wait_for_writes(50);
    load.stop_and_check(&cluster);
    cluster.wait_until_all_have_caught_up();
}

#[test]
fn a_follower_that_stands_still_holds_no_change_up_and_hears_of_its_end() {
    let mut cluster = Cluster::start(&Shape { spares: 1, ..GROWING });
    let load = Load::running(&cluster);
    start_empty(&mut cluster, 4);
    let [goes_on, stopped] = followers(&cluster);
    cluster.node(stopped).signal(Signal::STOP);
    change(&cluster, &["add", &place(&cluster, 4)]);
    load.wait_for_writes(50);
    change(&cluster, &["rm", &stopped.to_string()]);
    load.wait_for_writes(50);
    cluster.node(stopped).signal(Signal::CONT);
    assert_eq!(cluster.node(stopped).wait(), 6);
    let now = voters(&cluster);
    assert!(now.len() == 3 && now.contains(&goes_on) && now.contains(&4), "{now:?}");
    load.wait_for_writes(50);
    load.stop_and_check(&cluster);
}

#[test]
fn a_leader_that_stands_still_in_a_change_finds_it_done_when_it_goes_on() {
    let mut cluster = Cluster::start(&Shape { spares: 1, ..GROWING });
    let load = Load::running(&cluster);
    start_empty(&mut cluster, 4);
    let leader = cluster.wait_for_leader();
    change(&cluster, &["add", &place(&cluster, 4), "--no-wait"]);
    cluster.node(leader).signal(Signal::STOP);
    wait_until("another leader to finish the change", || {
        let leads = cluster.wait_for_successor(leader);
        let members = leads.configuration.members();
        let is_over =
            members.len() == 4 && members.iter().all(|it| it.standing == MemberRole::Voter);
        is_over && leads.commit >= leads.configuration_index
    });
    load.wait_for_writes(50);
    cluster.node(leader).signal(Signal::CONT);
    load.wait_for_writes(50);
    assert_eq!(voters(&cluster), [1, 2, 3, 4]);
    load.stop_and_check(&cluster);
    cluster.wait_until_all_have_caught_up();
}

#[test]
fn a_node_that_is_taken_out_while_it_comes_in_is_told_so_and_comes_in_with_an_empty_directory() {
    let mut cluster = Cluster::start(&Shape { spares: 1, ..GROWING });
    let load = Load::running(&cluster);
    let first = start_empty(&mut cluster, 4);
    let is_there =
        |cluster: &Cluster| member_infos(cluster).iter().any(|it| it.identity() == Some(first));
    change(&cluster, &["add", &place(&cluster, 4), "--no-wait"]);
    cluster.node(4).signal(Signal::STOP);
    assert!(is_there(&cluster));
    change(&cluster, &["rm", "4"]);
    assert!(!is_there(&cluster));
    assert_eq!(voters(&cluster), [1, 2, 3]);
    cluster.node(4).signal(Signal::CONT);
    assert_eq!(cluster.node(4).wait(), 6);
    // Repeating the command changes nothing.
    change(&cluster, &["rm", "4"]);
    fs::remove_dir_all(cluster.data_directory(4)).expect("it can be removed");
    start_empty(&mut cluster, 4);
    change(&cluster, &["add", &place(&cluster, 4)]);
    assert_eq!(voters(&cluster), [1, 2, 3, 4]);
    load.stop_and_check(&cluster);
}

#[test]
fn a_node_that_is_lost_again_while_it_comes_in_is_replaced_again() {
    let mut cluster = Cluster::start(&Shape::default());
    let load = Load::running(&cluster);
    let [_, lost] = followers(&cluster);
    let number = lost.to_string();
    let mut last = None;
    for flags in [&["--no-wait"][..], &[]] {
        cluster.node(lost).kill();
        fs::remove_dir_all(cluster.data_directory(lost)).expect("it can be removed");
        last = Some(start_empty(&mut cluster, lost));
        change(&cluster, &[&["replace", &number], flags].concat());
    }
    let now: Vec<_> = member_infos(&cluster).iter().map(MemberInfo::identity).collect();
    assert!(now.len() == 3 && now.contains(&last), "{now:?}");
    load.wait_for_writes(50);
    load.stop_and_check(&cluster);
    cluster.wait_until_all_have_caught_up();
}
