//! Tests of rollbacks: node 3 restarts from an old image, so only node 1 still has the latest
//! writes, the keys `late-*`.
//!
//! A node has *regressed* if its peers know that it has lost state which it had acknowledged. See
//! docs/internals/rollback-protocol.md.

use std::io::Write;
use std::net::TcpStream;

use raft_test_cluster::harness::{
    ClusterSpec, DropRule, FaultInjector, assert_contains, make_leader, node_label, raw,
};
use raft_wire::{ConnectionKind, StatusRole};

use super::*;
use crate::membership::auto_join::{AUTO_JOIN, bootstrap_cluster};

/// Commits writes on nodes 1 and 3, then restores node 3 to an image from before those writes. Only
/// node 1 is left running.
///
/// If `leader` is 2, the writes are made in a term that nodes 2 and 3 will later reuse.
pub(super) fn roll_back_node_3(cluster: &mut Cluster, leader: u16) {
    roll_back_node_3_after(cluster, leader, |_| ());
}

/// Like `roll_back_node_3`, but runs `write` before the usual writes.
pub(super) fn roll_back_node_3_after(
    cluster: &mut Cluster,
    leader: u16,
    write: impl FnOnce(&Cluster),
) {
    make_leader(cluster, leader);
    let image = take_image(cluster, 3);
    cluster.node(2).kill();
    write(cluster);
    write_keys(cluster, "late");
    let commit_index = cluster.wait_for_leader_status().commit;
    wait_until("node 1 to learn the commit index", || {
        cluster.wait_for_status(1).commit >= commit_index
    });
    restore_image(cluster, 3, &image);
}

/// Asserts that no leader is elected while node 2 campaigns for two election timeouts.
fn assert_no_leader_is_elected(cluster: &Cluster) {
    wait_until("two election timeouts", || {
        assert_eq!([2, 3].map(|id| cluster.wait_for_status(id).leader), [None, None]);
        let status = cluster.wait_for_status(2);
        status.role == StatusRole::PreCandidate && status.role_for.as_secs() >= 2
    });
}

#[test]
fn regressed_node_has_no_vote_across_restarts_until_it_has_caught_up() {
    let mut cluster = bootstrap_cluster(&AUTO_JOIN);
    let old_member = wait_for_identity(&cluster, 3);
    roll_back_node_3(&mut cluster, 1);
    cluster.start_node(3);
    wait_for_health(&cluster, &[r#""code":"data_lost","node":3"#, "older copy", "Start node 2"]);
    assert_contains(&cluster.ctl("explain"), &["node 3 has lost durable state"]);
    cluster.node(1).kill();
    cluster.node(3).shut_down();
    cluster.start_node(3);
    cluster.start_node(2);
    assert_no_leader_is_elected(&cluster);
    assert!(!cluster.data_directory(3).join("set-aside").exists());

    cluster.start_node(1);
    make_leader(&cluster, 3);
    wait_for_recovery(&cluster, &[CONVERGING, REJOINING, &["suspended"]].concat());
    assert_eq!(wait_for_identity(&cluster, 3), old_member);
    assert_eq!(count_keys(&cluster, "late"), KEY_COUNT);
}

#[test]
fn old_image_recovers_without_auto_join() {
    let mut cluster = bootstrap_cluster(&ClusterSpec::DEFAULT);
    roll_back_node_3(&mut cluster, 2);
    cluster.start_all();
    cluster.node(3).wait_for_outputs(&["regressed", "vote_restored"]);
    cluster.node(1).kill();
    assert_eq!(count_keys(&cluster, "late"), KEY_COUNT);
}

#[test]
fn sole_voter_on_an_old_image_gets_its_writes_back_from_a_learner() {
    let mut cluster = Cluster::new(&ClusterSpec { node_count: 2, ..ClusterSpec::DEFAULT });
    cluster.replace_in_config("[Node.B]", "[Node.B]\nRole = learner");
    cluster.start_all();
    let image = take_image(&mut cluster, 1);
    write_keys(&cluster, "late");
    cluster.wait_for_convergence();
    restore_image(&mut cluster, 1, &image);
    cluster.start_node(1);
    assert_eq!(count_keys(&cluster, "late"), KEY_COUNT);
}

#[test]
fn recover_works_when_the_surviving_majority_includes_a_regressed_node() {
    let mut cluster = bootstrap_cluster(&ClusterSpec::DEFAULT);
    write_keys(&cluster, "early");
    roll_back_node_3(&mut cluster, 1);
    cluster.start_node(3);
    cluster.node(3).wait_for_output("regressed");
    cluster.node(1).kill();
    cluster.start_node(2);
    wait_until("node 2 to campaign", || {
        cluster.wait_for_status(2).role == StatusRole::PreCandidate
    });
    recover_from(&mut cluster, &[2, 3]);
    make_leader(&cluster, 3);
    assert_eq!(count_keys(&cluster, "early"), KEY_COUNT);
}

/// Sets up a rollback whose only witness is node 1, which has restarted and so knows only the
/// commit index. Node 1 reports that index to node 3, is elected, and crashes before node 3
/// receives any entry. Then `check` runs.
fn kill_witness_after_its_election(check: impl FnOnce(&mut Cluster)) {
    let mut cluster = bootstrap_cluster(&ClusterSpec::DEFAULT);
    roll_back_node_3(&mut cluster, 1);
    cluster.node(1).shut_down();
    let injector = FaultInjector::default();
    injector.set_drop_rule(Some(DropRule::EntriesFor(3)));
    let proxies = [1, 3].map(|id| {
        let (host, port) = (cluster.address(id).0, cluster.allocate_port());
        let proxy = injector.start_proxy(cluster.address(id), (host, port));
        cluster.start_node_with(
            id,
            &["--set", &format!("Node.{}.Listen={host}:{port}", node_label(id))],
        );
        proxy
    });
    wait_until("node 1 to send entries", || injector.dropped_sender() == Some(1));
    cluster.node(1).kill();
    cluster.node(3).kill();
    drop(proxies);
    wait_until("the proxies to close", || {
        [1, 3].iter().all(|id| TcpStream::connect(cluster.address(*id)).is_err())
    });
    [2, 3].into_iter().for_each(|id| cluster.start_node(id));
    assert_no_leader_is_elected(&cluster);
    wait_for_health(&cluster, &["entries_missing", "Start node 1", "`raft-ctl recover`"]);
    check(&mut cluster);
}

#[test]
fn old_image_remembers_a_reported_commit_across_heartbeats_and_restarts() {
    kill_witness_after_its_election(|cluster| {
        cluster.start_node(1);
        assert_eq!(count_keys(cluster, "late"), KEY_COUNT);
    });
}

#[test]
fn recover_works_when_the_surviving_majority_lacks_a_reported_commit() {
    kill_witness_after_its_election(|cluster| {
        recover_from(cluster, &[2, 3]);
        cluster.client().put_until_acked("next", "value");
    });
}

#[test]
fn member_that_sends_no_peer_state_is_rejected() {
    let mut cluster = bootstrap_cluster(&ClusterSpec::DEFAULT);
    let member = wait_for_identity(&cluster, 3);
    cluster.node(3).kill();
    let status = cluster.wait_for_status(1);
    let hello = raw::client_hello_with(|hello| {
        (hello.purpose, hello.party.member) = (ConnectionKind::Peer, Some(member));
        (hello.party.cluster, hello.party.epoch) = (status.cluster, status.epoch);
        hello.party.cluster_name = ClusterSpec::DEFAULT.name.to_owned();
    });
    // The first rejections may be `contested`, until node 1 notices that node 3 has exited.
    wait_until("the rejection", || {
        let mut stream = raw::connect(&cluster, 1);
        stream.write_all(&hello).expect("failed to send the hello");
        let text = raw::read_hello_reply(&mut stream).expect_err("the hello should be rejected");
        text.contains("has sent no peer state")
    });
}

#[test]
fn restarted_member_still_blocks_election_of_stale_nodes() {
    let mut cluster = bootstrap_cluster(&ClusterSpec::DEFAULT);
    roll_back_node_3(&mut cluster, 1);
    cluster.node(1).shut_down();
    // The other nodes campaign long before node 1 does.
    cluster.start_node_with(1, &["--set", "Cluster.ElectionTimeout=10s"]);
    cluster.wait_for_status(1);
    cluster.start_all();
    assert_eq!(count_keys(&cluster, "late"), KEY_COUNT);
}
