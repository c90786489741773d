//! Tests of membership changes while nodes are paused, return with an old directory, or are lost
//! again. A node that learns of its removal exits with 6.

use std::fs;

use raft_model::{MemberInfo, MemberRole};
use raft_test_cluster::harness::{Cluster, ClusterSpec, copy_directory, wait_until};
use rustix::process::Signal;

use crate::load::Load;
use crate::membership::members::{
    WITH_SPARES, change_members, member_infos, node_address, start_joining_node, voter_ids,
    wait_for_identity,
};

/// Returns the ids of the followers in ascending order.
fn followers(cluster: &Cluster) -> [u16; 2] {
    let leader = cluster.wait_for_leader();
    let mut ids = [1, 2, 3].into_iter().filter(|id| *id != leader);
    [ids.next(), ids.next()].map(|id| id.expect("there should be two followers"))
}

#[test]
fn all_nodes_removed_in_one_change_are_notified() {
    let mut cluster = Cluster::start(&ClusterSpec { spare_count: 3, ..WITH_SPARES });
    let load = Load::start_and_warm_up(&cluster);
    let addresses = [4, 5, 6].map(|id| {
        start_joining_node(&mut cluster, id);
        node_address(&cluster, id)
    });
    change_members(&cluster, &["set", "--yes", &addresses[0], &addresses[1], &addresses[2]]);
    assert_eq!(voter_ids(&cluster), [4, 5, 6]);
    for id in [1, 2, 3] {
        assert_eq!(cluster.node(id).wait(), 6);
    }
    load.wait_for_writes(50);
    load.stop_and_check(&cluster);
}

#[test]
fn rolled_back_directory_is_detected_and_node_catches_up() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let load = Load::start_and_warm_up(&cluster);
    let [_, follower] = followers(&cluster);
    cluster.node(follower).shut_down();
    let (data_dir, backup) = (cluster.data_directory(follower), cluster.directory().join("backup"));
    copy_directory(&data_dir, &backup);
    for _ in 0..2 {
        cluster.start_node(follower);
        wait_for_identity(&cluster, follower);
        load.wait_for_writes(50);
        cluster.node(follower).kill();
    }
    fs::remove_dir_all(&data_dir).expect("failed to remove the directory");
    fs::rename(&backup, &data_dir).expect("failed to move the directory");
    cluster.start_node(follower);
    cluster.node(follower).wait_for_outputs(&[
        "regressed",
        "An older copy of its directory was put back",
        "vote_restored",
    ]);
    load.wait_for_writes(50);
    load.stop_and_check(&cluster);
    cluster.wait_for_convergence();
}

#[test]
fn paused_follower_does_not_block_changes_and_learns_of_its_removal() {
    let mut cluster = Cluster::start(&ClusterSpec { spare_count: 1, ..WITH_SPARES });
    let load = Load::start_and_warm_up(&cluster);
    start_joining_node(&mut cluster, 4);
    let [active, paused] = followers(&cluster);
    cluster.node(paused).signal(Signal::STOP);
    change_members(&cluster, &["add", &node_address(&cluster, 4)]);
    load.wait_for_writes(50);
    change_members(&cluster, &["rm", &paused.to_string()]);
    load.wait_for_writes(50);
    cluster.node(paused).signal(Signal::CONT);
    assert_eq!(cluster.node(paused).wait(), 6);
    let final_voters = voter_ids(&cluster);
    assert!(
        final_voters.len() == 3 && final_voters.contains(&active) && final_voters.contains(&4),
        "{final_voters:?}"
    );
    load.wait_for_writes(50);
    load.stop_and_check(&cluster);
}

#[test]
fn change_completes_while_its_leader_is_paused() {
    let mut cluster = Cluster::start(&ClusterSpec { spare_count: 1, ..WITH_SPARES });
    let load = Load::start_and_warm_up(&cluster);
    start_joining_node(&mut cluster, 4);
    let leader = cluster.wait_for_leader();
    change_members(&cluster, &["add", &node_address(&cluster, 4), "--no-wait"]);
    cluster.node(leader).signal(Signal::STOP);
    wait_until("another leader to finish the change", || {
        let new_leader = cluster.wait_for_successor(leader);
        let members = new_leader.configuration.members();
        let is_complete =
            members.len() == 4 && members.iter().all(|member| member.standing == MemberRole::Voter);
        is_complete && new_leader.commit >= new_leader.configuration_index
    });
    load.wait_for_writes(50);
    cluster.node(leader).signal(Signal::CONT);
    load.wait_for_writes(50);
    assert_eq!(voter_ids(&cluster), [1, 2, 3, 4]);
    load.stop_and_check(&cluster);
    cluster.wait_for_convergence();
}

#[test]
fn node_removed_while_joining_exits_and_can_rejoin_empty() {
    let mut cluster = Cluster::start(&ClusterSpec { spare_count: 1, ..WITH_SPARES });
    let load = Load::start_and_warm_up(&cluster);
    let joiner = start_joining_node(&mut cluster, 4);
    let is_member = |cluster: &Cluster| {
        member_infos(cluster).iter().any(|member| member.identity() == Some(joiner))
    };
    change_members(&cluster, &["add", &node_address(&cluster, 4), "--no-wait"]);
    cluster.node(4).signal(Signal::STOP);
    assert!(is_member(&cluster));
    change_members(&cluster, &["rm", "4"]);
    assert!(!is_member(&cluster));
    assert_eq!(voter_ids(&cluster), [1, 2, 3]);
    cluster.node(4).signal(Signal::CONT);
    assert_eq!(cluster.node(4).wait(), 6);
    // Repeating the command changes nothing.
    change_members(&cluster, &["rm", "4"]);
    fs::remove_dir_all(cluster.data_directory(4)).expect("failed to remove the directory");
    start_joining_node(&mut cluster, 4);
    change_members(&cluster, &["add", &node_address(&cluster, 4)]);
    assert_eq!(voter_ids(&cluster), [1, 2, 3, 4]);
    load.stop_and_check(&cluster);
}

#[test]
fn node_lost_again_while_joining_is_replaced_again() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let load = Load::start_and_warm_up(&cluster);
    let [_, lost_id] = followers(&cluster);
    let id_arg = lost_id.to_string();
    let mut replacement = None;
    for flags in [&["--no-wait"][..], &[]] {
        cluster.node(lost_id).kill();
        fs::remove_dir_all(cluster.data_directory(lost_id))
            .expect("failed to remove the directory");
        replacement = Some(start_joining_node(&mut cluster, lost_id));
        change_members(&cluster, &[&["replace", &id_arg], flags].concat());
    }
    let identities: Vec<_> = member_infos(&cluster).iter().map(MemberInfo::identity).collect();
    assert!(identities.len() == 3 && identities.contains(&replacement), "{identities:?}");
    load.wait_for_writes(50);
    load.stop_and_check(&cluster);
    cluster.wait_for_convergence();
}
