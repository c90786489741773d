//! Tests of `AutoJoin`, which lets a node with an empty data directory join the cluster without a
//! special command line, and of empty nodes when it is off.
//!
//! A node exits with 6 if the cluster rejects it, and with 78 on a configuration error.

use std::fs;

use raft_model::MemberRole;
use raft_test_cluster::harness::{
    CONVERGING, Cluster, ClusterSpec, REJOINING, assert_contains, node_label, wait_for_recovery,
    wait_until,
};
use raft_wire::StatusRole;

use crate::identity::wait_for_health;
use crate::load::Load;
use crate::membership::members::{
    change_members, member_infos, start_joining_node, voter_ids, wait_for_identity,
};

pub(crate) const AUTO_JOIN: ClusterSpec =
    ClusterSpec { extra_settings: "AutoJoin = True", ..ClusterSpec::DEFAULT };

pub(crate) fn kill_and_wipe(cluster: &mut Cluster, id: u16) {
    cluster.node(id).kill();
    fs::remove_dir_all(cluster.data_directory(id)).expect("failed to remove the directory");
}

/// Waits until the running node `id` has `role` and knows that the membership change is committed.
#[track_caller]
pub(crate) fn wait_for_role(cluster: &Cluster, id: u16, role: MemberRole) {
    wait_until("the node to become a member", || {
        cluster.status(id).is_some_and(|status| {
            let local_member = status.configuration.member(status.node);
            local_member.is_some_and(|info| info.standing == role)
                && status.commit >= status.configuration_index
        })
    });
}

/// Waits until node `id` reports `reason` as the reason why it hasn't joined a cluster yet.
#[track_caller]
pub(crate) fn wait_for_pending_reason(cluster: &Cluster, id: u16, reason: &str) {
    wait_until(reason, || {
        let status = cluster.wait_for_status(id);
        assert_eq!(status.role, StatusRole::Forming);
        status.waits_for.iter().any(|missing| missing.why.contains(reason))
    });
}

/// Starts a cluster and waits until every node knows that it is a voter.
pub(crate) fn bootstrap_cluster(spec: &ClusterSpec) -> Cluster {
    let cluster = Cluster::start_and_elect(spec);
    (1..=spec.node_count).for_each(|id| wait_for_role(&cluster, id, MemberRole::Voter));
    cluster
}

#[test]
fn two_wiped_nodes_of_five_rejoin_under_load() {
    let mut cluster = bootstrap_cluster(&ClusterSpec { node_count: 5, ..AUTO_JOIN });
    let load = Load::start_and_warm_up(&cluster);
    let wiped_ids = [cluster.wait_for_leader(), cluster.wait_for_followers()[0]];
    wiped_ids.into_iter().for_each(|id| kill_and_wipe(&mut cluster, id));
    cluster.start_all();
    for id in wiped_ids {
        wait_for_role(&cluster, id, MemberRole::Voter);
        cluster.node(id).wait_for_outputs(&["auto_joined", "has joined", "volume is mounted"]);
    }
    load.wait_for_writes(20);
    load.stop_and_check(&cluster);
    assert_eq!(member_infos(&cluster).len(), 5);
    assert_contains(&cluster.ctl("events"), &["auto_join_begun", "replaces=true"]);
    wait_for_recovery(&cluster, &[CONVERGING, REJOINING].concat());
}

#[test]
fn new_nodes_get_configured_role_and_wiped_nodes_keep_previous_role() {
    let mut cluster = bootstrap_cluster(&ClusterSpec { spare_count: 2, ..AUTO_JOIN });
    cluster.start_node(4);
    cluster.start_node_with(5, &["--set", "Node.E.Role=learner"]);
    wait_for_role(&cluster, 4, MemberRole::Voter);
    wait_for_role(&cluster, 5, MemberRole::Learner);

    kill_and_wipe(&mut cluster, 5);
    cluster.start_node(5);
    wait_for_role(&cluster, 5, MemberRole::Learner);

    // A removed node doesn't rejoin.
    change_members(&cluster, &["rm", "4"]);
    assert_eq!(cluster.node(4).wait(), 6);
    cluster.start_node(4);
    cluster.node(4).expect_exit(6, &["was removed"]);
    assert_eq!(voter_ids(&cluster), [1, 2, 3]);
}

#[test]
fn two_wiped_nodes_of_three_wait_until_one_directory_is_restored() {
    let mut cluster = bootstrap_cluster(&AUTO_JOIN);
    cluster.client().put_until_acked("kept", "yes");
    let unmounted_dir = cluster.directory().join("unmounted");
    cluster.node(3).kill();
    cluster.node(2).kill();
    fs::rename(cluster.data_directory(2), &unmounted_dir).unwrap();
    kill_and_wipe(&mut cluster, 1);
    // New hosts don't know that these nodes have been members.
    cluster.remove_member_records();

    cluster.start_node_with(1, &["--form"]);
    cluster.node(1).expect_exit(78, &["--form doesn't work with AutoJoin"]);
    cluster.start_node(1);
    cluster.start_node(2);
    // By the time this event is logged, a quorum would already have bootstrapped a cluster.
    cluster.node(1).wait_for_output("waiting_to_form");
    wait_until("node 1 to wait only for node 3, without advising --form", || {
        let missing = cluster.wait_for_status(1).waits_for;
        missing.iter().map(|node| node.id.number()).eq([3])
    });
    cluster.start_node(3);
    wait_for_pending_reason(&cluster, 1, "this node isn't the leader");

    kill_and_wipe(&mut cluster, 2);
    fs::rename(&unmounted_dir, cluster.data_directory(2)).unwrap();
    cluster.start_node(2);
    wait_for_role(&cluster, 1, MemberRole::Voter);
    assert_eq!(cluster.client().get("kept").as_deref(), Some("yes"));
}

#[test]
fn second_process_with_same_id_does_not_replace_running_member() {
    let mut cluster = bootstrap_cluster(&ClusterSpec {
        extra_settings: AUTO_JOIN.extra_settings,
        ..ClusterSpec::STABLE_LEADER
    });
    let members = member_infos(&cluster);
    let follower = cluster.wait_for_followers()[0];
    let port = cluster.allocate_port().to_string();
    let mut second_process = cluster.spawn_node(follower, &["--data", "second", "--port", &port]);
    second_process.wait_for_output("may still be running");
    wait_for_health(&cluster, &["second_claimant", &format!(":{port} "), "an empty directory"]);
    assert!(!cluster.try_ctl("health").stdout.contains("data_lost"));
    assert_eq!(member_infos(&cluster), members);
}

#[test]
fn auto_join_requires_consent_of_node_and_cluster() {
    let mut cluster =
        bootstrap_cluster(&ClusterSpec { spare_count: 2, node_count: 1, ..AUTO_JOIN });
    cluster.start_node_with(2, &["--set", "Cluster.AutoJoin=False"]);
    cluster.node(2).expect_exit(6, &["members add"]);
    cluster.start_node_with(2, &["--set", &format!("Cluster.ClusterId={:032x}", 7)]);
    wait_for_pending_reason(&cluster, 2, "its ClusterId isn't that of this cluster");

    cluster.node(1).shut_down();
    cluster.start_node_with(1, &["--set", "Cluster.AutoJoin=False"]);
    cluster.wait_for_leader();
    cluster.start_node(3);
    wait_for_pending_reason(&cluster, 3, "AutoJoin is off at node 1");
    assert_eq!(member_infos(&cluster).len(), 1);
}

#[test]
fn auto_join_with_tls_requires_the_nodes_own_certificate() {
    let mut cluster = Cluster::with_tls(&AUTO_JOIN, "prefer");
    cluster.start_all();
    cluster.wait_for_convergence();
    let members = member_infos(&cluster);
    kill_and_wipe(&mut cluster, 3);

    // The other nodes accept plaintext connections, but a plaintext connection proves no identity.
    cluster.start_node_with(3, &["--set", "Tls.Mode=off"]);
    cluster.node(3).wait_for_output("it must present its certificate");
    cluster.node(3).kill();

    // Configure node 3 to treat the certificate of node 4 as its own.
    cluster.ctl("tls issue node-4");
    let settings = [
        "--set=Tls.Certificate=tls/node-4.pem",
        "--set=Tls.Key=tls/node-4.key",
        "--set=Tls.NodeNames=1=DNS:node-1.test.raft.internal,2=DNS:node-2.test.raft.internal,\
         3=DNS:node-4.test.raft.internal",
    ];
    cluster.start_node_with(3, &settings);
    cluster.node(3).wait_for_output("the sender claims to be node 3");
    cluster.node(3).kill();
    assert_eq!(member_infos(&cluster), members);

    cluster.start_node(3);
    wait_for_role(&cluster, 3, MemberRole::Voter);
}

#[test]
fn replacement_is_aborted_if_lost_directory_returns_first() {
    let mut cluster = bootstrap_cluster(&ClusterSpec::DEFAULT);
    let members = member_infos(&cluster);
    let unmounted_dir = cluster.directory().join("unmounted");
    cluster.node(3).kill();
    fs::rename(cluster.data_directory(3), &unmounted_dir).unwrap();
    // This replacement never catches up, because it waits for another cluster.
    cluster.start_node_with(3, &["--join", "--set", &format!("Cluster.ClusterId={:032x}", 7)]);
    let replacement = wait_for_identity(&cluster, 3);
    let replace_process = cluster.start_ctl("members replace 3");
    wait_until("the replacement to start", || {
        member_infos(&cluster).iter().any(|info| info.identity() == Some(replacement))
    });
    drop(replace_process);

    kill_and_wipe(&mut cluster, 3);
    fs::rename(&unmounted_dir, cluster.data_directory(3)).unwrap();
    cluster.start_node(3);
    wait_until("the replacement to be aborted", || member_infos(&cluster) == members);
    wait_for_recovery(&cluster, &[CONVERGING, REJOINING].concat());
}

#[test]
fn without_auto_join_wiped_node_prints_advice_and_health_reports_data_loss() {
    let mut cluster = bootstrap_cluster(&ClusterSpec::DEFAULT);
    kill_and_wipe(&mut cluster, 3);
    assert!(!cluster.try_ctl("health").expect_code(1).contains("data_lost"));
    cluster.start_node(3);
    cluster.node(3).expect_exit(6, &["raft-ctl members replace 3", "--join"]);
    let health = cluster.try_ctl("health --json").expect_code(1);
    assert_contains(&health, &[r#""code":"data_lost","node":3"#, "members replace 3"]);

    start_joining_node(&mut cluster, 3);
    change_members(&cluster, &["replace", "3"]);
    wait_for_recovery(&cluster, &[CONVERGING, REJOINING].concat());
}

#[test]
fn new_node_finds_leader_despite_outdated_address() {
    let mut cluster = bootstrap_cluster(&ClusterSpec {
        spare_count: 1,
        extra_settings: AUTO_JOIN.extra_settings,
        ..ClusterSpec::STABLE_LEADER
    });
    let leader_label = node_label(cluster.wait_for_leader());
    let outdated_port = format!("Node.{leader_label}.Port={}", cluster.allocate_port());
    cluster.start_node_with(4, &["--set", &outdated_port]);
    wait_for_role(&cluster, 4, MemberRole::Voter);
}
