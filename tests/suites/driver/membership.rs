//! Tests membership changes, both those requested by operators and those that the leader makes when
//! nodes connect.

use raft_model::{Boot, Configuration, Incarnation, Index, Member, MemberInfo, MemberRole};
use raft_server::driver::DriverInput;
use raft_state::kv::FEATURE_LEVEL;
use raft_wire::{ReplyBody, RequestBody};

use super::cluster::{Cluster, ClusterSpec, member, voter};

/// A request that makes exactly these nodes the voters. `expected_index` is the index of the
/// configuration to replace.
pub(super) fn set_voters(expected_index: u64, voters: &[u16]) -> RequestBody {
    let members = Configuration::new(voters.iter().map(|node_id| voter(*node_id)).collect());
    RequestBody::ChangeMembers { expected: Index(expected_index), members }
}

fn member_ids(cluster: &Cluster, node_id: u16) -> Vec<u16> {
    let (_, configuration) = cluster.nodes[&node_id].driver.raft().configuration();
    configuration.members().iter().map(|member| member.id.number()).collect()
}

#[track_caller]
pub(super) fn wait_for_members(cluster: &mut Cluster, node_id: u16, expected: &[u16]) {
    cluster.run_until("the membership change is complete", |cluster| {
        let status = cluster.nodes[&node_id].driver.raft().status();
        status.membership_change.is_none() && member_ids(cluster, node_id) == expected
    });
}

/// Connects `peer` to node `node_id`.
fn connect_peer(cluster: &mut Cluster, node_id: u16, peer: Member, address: &str) {
    let (boot, address, max_feature_level) = (Boot(1), address.to_owned(), FEATURE_LEVEL);
    let max_memory = None;
    let input = DriverInput::PeerConnected { peer, boot, address, max_feature_level, max_memory };
    cluster.handle(node_id, input);
}

#[test]
fn member_is_removed_and_retry_returns_index_of_that_change() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    let follower = leader % 3 + 1;
    let mut remaining_voters = [leader, follower];
    remaining_voters.sort_unstable();
    let reply = cluster.call(leader, set_voters(1, &remaining_voters));
    let ReplyBody::Members { index } = reply else { panic!("{reply:?}") };
    wait_for_members(&mut cluster, leader, &remaining_voters);
    assert_eq!(
        cluster.call(leader, set_voters(1, &remaining_voters)),
        ReplyBody::Members { index: index.next() }
    );
    assert_eq!(cluster.write(leader, "k", "v"), "done");
}

#[test]
fn invalid_membership_changes_are_rejected_with_specific_codes() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    for (node_id, expected_index, voters, code) in [
        (leader % 3 + 1, 1, &[1, 2][..], "not_leader"),
        (leader, 9, &[1, 2], "members_changed"),
        (leader, 1, &[], "bad_members"),
    ] {
        assert_eq!(cluster.request(node_id, set_voters(expected_index, voters)), code);
    }
    let killed_node = leader % 3 + 1;
    cluster.kill(killed_node);
    assert_eq!(cluster.request(leader, set_voters(1, &[leader, killed_node])), "no_live_quorum");
    assert_eq!(member_ids(&cluster, leader), [1, 2, 3]);
}

#[test]
fn removed_leader_responds_and_is_replaced() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    let remaining_voters = cluster.peers(leader);
    assert!(matches!(
        cluster.call(leader, set_voters(1, &remaining_voters)),
        ReplyBody::Members { .. }
    ));
    cluster.run_until("a new leader", |cluster| {
        let is_leader = |node_id: &u16| {
            let status = cluster.nodes[node_id].driver.raft().status();
            status.has_committed_in_term && status.membership_change.is_none()
        };
        remaining_voters.iter().any(is_leader)
            && cluster.nodes[&leader].driver.raft().leadership_term().is_none()
    });
    for node_id in remaining_voters.clone() {
        wait_for_members(&mut cluster, node_id, &remaining_voters);
    }
}

#[test]
fn new_member_address_is_recorded() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    let moved_node = leader % 3 + 1;
    connect_peer(&mut cluster, leader, member(moved_node), "elsewhere:3111");
    cluster.run_until("all nodes have the new address", |cluster| {
        cluster.nodes.values().all(|node| {
            let (_, configuration) = node.driver.raft().committed_configuration();
            let info = configuration.member(member(moved_node)).expect("the node is a member");
            info.address == "elsewhere:3111"
        })
    });
    assert_eq!(member_ids(&cluster, leader), [1, 2, 3]);
}

#[test]
fn diskless_node_replaces_its_old_incarnation_on_return() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    let replaced_node = leader % 3 + 1;
    let new_incarnation = Member { incarnation: Incarnation(77), ..member(replaced_node) };
    let target_config = |cluster: &Cluster| {
        let (_, configuration) = cluster.nodes[&leader].driver.raft().committed_configuration();
        (configuration.target_members(), configuration.is_prepared())
    };
    connect_peer(&mut cluster, leader, new_incarnation, "host:3111");
    cluster.run_ms(1500);
    let (members, _) = target_config(&cluster);
    assert!(
        members.contains(&voter(replaced_node)),
        "the old incarnation is still connected: {members:?}"
    );
    cluster.kill(replaced_node);
    cluster.run_until("the replacement is prepared", |cluster| {
        let (members, is_prepared) = target_config(cluster);
        is_prepared && members.iter().any(|info| info.identity() == Some(new_incarnation))
    });
    let (members, _) = target_config(&cluster);
    assert!(!members.contains(&voter(replaced_node)));
}

#[test]
fn advertised_memory_limit_applies_once_node_is_a_member() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    let (peer, boot, address) = (member(4), Boot(1), "host4:3111".to_owned());
    let (max_feature_level, max_memory) = (FEATURE_LEVEL, Some(0));
    let input = DriverInput::PeerConnected { peer, boot, address, max_feature_level, max_memory };
    cluster.handle(leader, input);
    let follower = leader % 3 + 1;
    connect_peer(&mut cluster, leader, member(follower), &format!("host{follower}:3111"));
    assert_eq!(cluster.write(leader, "k", "v"), "done");
    let learner = MemberInfo { standing: MemberRole::Learner, ..voter(4) };
    let members = Configuration::new(vec![voter(1), voter(2), voter(3), learner]);
    cluster.call(leader, RequestBody::ChangeMembers { expected: Index(1), members });
    // A full memory has the same rejection code as a full disk.
    assert_eq!(cluster.write(leader, "other", "v"), "disk_full");
}
