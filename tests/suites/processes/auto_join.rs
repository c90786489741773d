//! Nodes with `AutoJoin`, which always start with the same command line, and empty nodes without it.

use std::fs;

use raft_model::MemberRole;
use raft_test_cluster::harness::{
    Cluster, Shape, assert_contains, assert_healthy, label, wait_until,
};
use raft_wire::StatusRole;

use crate::identity::wait_for_health;
use crate::load::Load;
use crate::members::{change, identity, member_infos, start_empty, voters};

pub(crate) const AUTOMATIC: Shape = Shape { cluster: "AutoJoin = True", ..Shape::USUAL };

pub(crate) fn lose_directory(cluster: &mut Cluster, id: u16) {
    cluster.node(id).kill();
    fs::remove_dir_all(cluster.data_directory(id)).expect("it can be removed");
}

/// Waits until the running node `id` has this role, and knows that the change is committed.
#[track_caller]
pub(crate) fn wait_for_role(cluster: &Cluster, id: u16, role: MemberRole) {
    wait_until("the node to become a member", || {
        cluster.status(id).is_some_and(|status| {
            let own = status.configuration.member(status.node);
            own.is_some_and(|info| info.standing == role)
                && status.commit >= status.configuration_index
        })
    });
}

/// Waits until node `id` gives this reason for being in no cluster.
#[track_caller]
pub(crate) fn wait_for_reason(cluster: &Cluster, id: u16, reason: &str) {
    wait_until(reason, || {
        let status = cluster.wait_for_status(id);
        assert_eq!(status.role, StatusRole::Forming);
        status.waits_for.iter().any(|awaited| awaited.why.contains(reason))
    });
}

pub(crate) fn formed(shape: &Shape) -> Cluster {
    let cluster = Cluster::elected(shape);
    (1..=shape.nodes).for_each(|id| wait_for_role(&cluster, id, MemberRole::Voter));
    cluster
}

#[test]
fn two_emptied_nodes_of_five_take_their_places_again_while_clients_write() {
    let mut cluster = formed(&Shape { nodes: 5, ..AUTOMATIC });
    let load = Load::running(&cluster);
    let lost = [cluster.wait_for_leader(), cluster.wait_for_followers()[0]];
    lost.into_iter().for_each(|id| lose_directory(&mut cluster, id));
    cluster.start_all();
    for id in lost {
        wait_for_role(&cluster, id, MemberRole::Voter);
        cluster.node(id).wait_for_outputs(&["auto_joined", "has joined", "volume is mounted"]);
    }
    load.wait_for_writes(20);
    load.stop_and_check(&cluster);
    assert_eq!(member_infos(&cluster).len(), 5);
    assert_contains(&cluster.ctl("events"), &["auto_join_begun", "replaces=true"]);
    assert_healthy(&cluster);
}

#[test]
fn new_nodes_get_the_role_in_their_file_and_emptied_ones_keep_that_in_the_cluster() {
    let mut cluster = formed(&Shape { spares: 2, ..AUTOMATIC });
    cluster.start_node(4);
    cluster.start_node_with(5, &["--set", "Node.E.Role=learner"]);
    wait_for_role(&cluster, 4, MemberRole::Voter);
    wait_for_role(&cluster, 5, MemberRole::Learner);

    lose_directory(&mut cluster, 5);
    cluster.start_node(5);
    wait_for_role(&cluster, 5, MemberRole::Learner);

    // A removed node stays out.
    change(&cluster, &["rm", "4"]);
    assert_eq!(cluster.node(4).wait(), 6);
    cluster.start_node(4);
    cluster.node(4).ends_with(6, &["was removed"]);
    assert_eq!(voters(&cluster), [1, 2, 3]);
}

#[test]
fn two_empty_nodes_of_three_wait_until_a_directory_is_back() {
    let mut cluster = formed(&AUTOMATIC);
    cluster.client().put_until_done("kept", "yes");
    let unmounted = cluster.directory().join("unmounted");
    cluster.node(3).kill();
    cluster.node(2).kill();
    fs::rename(cluster.data_directory(2), &unmounted).unwrap();
    lose_directory(&mut cluster, 1);

    cluster.start_node_with(1, &["--form"]);
    cluster.node(1).ends_with(78, &["--form doesn't work with AutoJoin"]);
    cluster.start_node(1);
    cluster.start_node(2);
    // That is logged later than a quorum would have formed a cluster.
    cluster.node(1).wait_for_output("waiting_to_form");
    wait_until("node 1 to wait only for node 3, without advising --form", || {
        let awaited = cluster.wait_for_status(1).waits_for;
        awaited.iter().map(|node| node.id.number()).eq([3])
    });
    cluster.start_node(3);
    wait_for_reason(&cluster, 1, "this node doesn't lead");

    lose_directory(&mut cluster, 2);
    fs::rename(&unmounted, cluster.data_directory(2)).unwrap();
    cluster.start_node(2);
    wait_for_role(&cluster, 1, MemberRole::Voter);
    assert_eq!(cluster.client().get("kept").as_deref(), Some("yes"));
}

#[test]
fn a_second_process_with_a_number_does_not_replace_the_member_that_runs() {
    let mut cluster = formed(&Shape { cluster: AUTOMATIC.cluster, ..Shape::STEADY });
    let members = member_infos(&cluster);
    let follower = cluster.wait_for_followers()[0];
    let port = cluster.another_port().to_string();
    let mut second = cluster.spawn_node(follower, &["--data", "second", "--port", &port]);
    second.wait_for_output("may still be running");
    wait_for_health(&cluster, &["second_claimant", &format!(":{port} "), "an empty directory"]);
    assert!(!cluster.try_ctl("health").out.contains("data_lost"));
    assert_eq!(member_infos(&cluster), members);
}

#[test]
fn a_node_is_added_only_if_both_sides_want_that() {
    let mut cluster = formed(&Shape { spares: 2, nodes: 1, ..AUTOMATIC });
    cluster.start_node_with(2, &["--set", "Cluster.AutoJoin=False"]);
    cluster.node(2).ends_with(6, &["members add"]);
    cluster.start_node_with(2, &["--set", &format!("Cluster.ClusterId={:032x}", 7)]);
    wait_for_reason(&cluster, 2, "its ClusterId isn't that of this cluster");

    cluster.node(1).shut_down();
    cluster.start_node_with(1, &["--set", "Cluster.AutoJoin=False"]);
    cluster.wait_for_leader();
    cluster.start_node(3);
    wait_for_reason(&cluster, 3, "AutoJoin is off at node 1");
    assert_eq!(member_infos(&cluster).len(), 1);
}

#[test]
fn with_tls_a_node_takes_its_place_only_with_its_own_certificate() {
    let mut cluster = Cluster::secured(&AUTOMATIC, "prefer");
    cluster.start_all();
    cluster.wait_until_all_have_caught_up();
    let members = member_infos(&cluster);
    lose_directory(&mut cluster, 3);

    // The others accept connections without TLS, but these prove nothing.
    cluster.start_node_with(3, &["--set", "Tls.Mode=off"]);
    cluster.node(3).wait_for_output("it must show its certificate");
    cluster.node(3).kill();

    // This node believes that the certificate of node 4 is its own.
    cluster.ctl("tls issue node-4");
    let settings = [
        "--set=Tls.Certificate=tls/node-4.pem",
        "--set=Tls.Key=tls/node-4.key",
        "--set=Tls.NodeNames=1=DNS:node-1.test.raft.internal,2=DNS:node-2.test.raft.internal,\
         3=DNS:node-4.test.raft.internal",
    ];
    cluster.start_node_with(3, &settings);
    cluster.node(3).wait_for_output("the sender says that it is node 3");
    cluster.node(3).kill();
    assert_eq!(member_infos(&cluster), members);

    cluster.start_node(3);
    wait_for_role(&cluster, 3, MemberRole::Voter);
}

#[test]
fn a_replacement_is_taken_back_if_the_lost_directory_returns_first() {
    let mut cluster = formed(&Shape::USUAL);
    let members = member_infos(&cluster);
    let unmounted = cluster.directory().join("unmounted");
    cluster.node(3).kill();
    fs::rename(cluster.data_directory(3), &unmounted).unwrap();
    // This successor never catches up, because it waits for another cluster.
    cluster.start_node_with(3, &["--join", "--set", &format!("Cluster.ClusterId={:032x}", 7)]);
    let successor = identity(&cluster, 3);
    let command = cluster.start_ctl("members replace 3");
    wait_until("the replacement to begin", || {
        member_infos(&cluster).iter().any(|info| info.identity() == Some(successor))
    });
    drop(command);

    lose_directory(&mut cluster, 3);
    fs::rename(&unmounted, cluster.data_directory(3)).unwrap();
    cluster.start_node(3);
    wait_until("the replacement to be taken back", || member_infos(&cluster) == members);
    assert_healthy(&cluster);
}

#[test]
fn without_the_key_an_emptied_node_says_what_to_type_and_health_reports_the_loss() {
    let mut cluster = formed(&Shape::USUAL);
    lose_directory(&mut cluster, 3);
    assert!(!cluster.try_ctl("health").expect(1).contains("data_lost"));
    cluster.start_node(3);
    cluster.node(3).ends_with(6, &["raft-ctl members replace 3", "--join"]);
    let health = cluster.try_ctl("health --json").expect(1);
    assert_contains(&health, &[r#""code":"data_lost","node":3"#, "members replace 3"]);

    start_empty(&mut cluster, 3);
    change(&cluster, &["replace", "3"]);
    assert_healthy(&cluster);
}

#[test]
fn a_new_node_finds_a_leader_that_is_not_where_its_file_says() {
    let mut cluster = formed(&Shape { spares: 1, cluster: AUTOMATIC.cluster, ..Shape::STEADY });
    let leader = label(cluster.wait_for_leader());
    let outdated = format!("Node.{leader}.Port={}", cluster.another_port());
    cluster.start_node_with(4, &["--set", &outdated]);
    wait_for_role(&cluster, 4, MemberRole::Voter);
}
