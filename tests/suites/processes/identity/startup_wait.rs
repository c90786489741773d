//! Tests of whom a starting node waits for before it counts towards a quorum.

use raft_test_cluster::harness::{ClusterSpec, EXPANDED_CONFIG_FILE, make_leader};

use super::*;
use crate::membership::members::{change_members, node_address, start_joining_node};

/// Grows a cluster from one node to three, and writes the keys `late-*`. Then kills node 1, and
/// gives it back the directory that it had as the only node.
fn restore_image_of_single_node() -> Cluster {
    let spec = ClusterSpec { node_count: 1, spare_count: 2, ..ClusterSpec::DEFAULT };
    let mut cluster = Cluster::new(&spec);
    cluster.start_node(1);
    write_keys(&cluster, "early");
    cluster.node(1).shut_down();
    let image = cluster.directory().join("image");
    copy_directory(&cluster.data_directory(1), &image);
    cluster.start_node(1);
    for id in [2, 3] {
        start_joining_node(&mut cluster, id);
        change_members(&cluster, &["add", &node_address(&cluster, id)]);
    }
    fs::copy(cluster.directory().join(EXPANDED_CONFIG_FILE), cluster.config_path())
        .expect("failed to add the new nodes to raft.ini");
    make_leader(&cluster, 2);
    write_keys(&cluster, "late");
    cluster.wait_for_convergence();
    restore_image(&mut cluster, 1, &image);
    cluster
}

/// Starts node 1 where the other nodes can't dial it, so it learns nothing unless it asks them.
fn start_node_1_unreachable(cluster: &mut Cluster) {
    let listen = format!("Node.A.Listen={}:{}", cluster.address(1).0, cluster.allocate_port());
    cluster.start_node_with(1, &["--set", &listen]);
}

fn assert_log_has_not_forked(cluster: &mut Cluster) {
    cluster.node(1).shut_down();
    cluster.start_node(1);
    make_leader(cluster, 1);
    assert_eq!(count_keys(cluster, "late"), KEY_COUNT);
    assert!(!cluster.data_directory(1).join("set-aside").exists());
}

#[test]
fn image_of_a_single_node_asks_the_nodes_in_raft_ini() {
    let mut cluster = restore_image_of_single_node();
    start_node_1_unreachable(&mut cluster);
    cluster.node(1).wait_for_outputs(&["regressed", "vote_restored"]);
    assert_log_has_not_forked(&mut cluster);
}

#[test]
fn image_of_a_single_node_learns_the_commit_index_from_a_restarted_node() {
    let mut cluster = restore_image_of_single_node();
    [2, 3].into_iter().for_each(|id| cluster.node(id).shut_down());
    cluster.start_node(2);
    cluster.wait_for_status(2);
    start_node_1_unreachable(&mut cluster);
    cluster.client_for([2]).put_until_acked("other", "value");
    cluster.start_node(3);
    assert_log_has_not_forked(&mut cluster);
}

#[test]
fn image_of_a_single_node_exits_if_a_node_in_raft_ini_is_in_a_later_epoch() {
    let mut cluster = restore_image_of_single_node();
    recover_from(&mut cluster, &[2]);
    cluster.client_for([2]).put_until_acked("other", "value");
    cluster.start_node(1);
    cluster.node(1).expect_exit(6, &["was started without this node"]);
}

#[test]
fn image_of_a_single_node_that_has_run_alone_yields_at_its_next_start() {
    let mut cluster = restore_image_of_single_node();
    [2, 3].into_iter().for_each(|id| cluster.node(id).shut_down());
    cluster.start_node(1);
    cluster.client_for([1]).put_until_acked("alone", "value");
    cluster.node(1).shut_down();
    [2, 3].into_iter().for_each(|id| cluster.start_node(id));
    cluster.client_for([2, 3]).put_until_acked("other", "value");
    cluster.start_node(1);
    cluster.node(1).wait_for_outputs(&["entries_set_aside", "vote_restored"]);
    make_leader(&cluster, 1);
    assert_eq!([count_keys(&cluster, "late"), count_keys(&cluster, "alone")], [KEY_COUNT, 0]);
}

#[test]
fn restart_of_a_follower_needs_no_election_while_the_other_follower_is_silent() {
    let spec = ClusterSpec { election_timeout: "1s", ..ClusterSpec::DEFAULT };
    let mut cluster = Cluster::start_and_elect(&spec);
    make_leader(&cluster, 1);
    cluster.node(2).freeze();
    // On a busy host, the restart itself may take an election timeout.
    let keeps_leader = (0..5).any(|_| {
        cluster.client_for([1, 3]).put_until_acked("before", "value");
        let leader = cluster.wait_for_status(1).leader.map(|leader| leader.number());
        let (leader, follower) = if leader == Some(1) { (1, 3) } else { (3, 1) };
        let term = cluster.wait_for_status(leader).term;
        cluster.node(follower).kill();
        cluster.start_node(follower);
        cluster.client_for([leader, follower]).put_until_acked("after", "value");
        cluster.wait_for_status(leader).term == term
    });
    assert!(keeps_leader, "each restart has caused an election");
}
