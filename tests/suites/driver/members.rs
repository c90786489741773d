//! Membership changes: by operators, and by the leader on its own when nodes arrive.

use raft_model::{Boot, Configuration, Incarnation, Index, Member, MemberInfo, MemberRole};
use raft_server::driver::DriverInput;
use raft_state::kv::{Action, FEATURE_LEVEL, TransactionBuilder};
use raft_wire::{ReplyBody, RequestBody};

use super::cluster::{Cluster, Shape, member, voter};
use super::permissions::transaction;

/// Asks for these nodes as the voters.
fn change(expected: u64, voters: &[u16]) -> RequestBody {
    let members = Configuration::new(voters.iter().map(|number| voter(*number)).collect());
    RequestBody::ChangeMembers { expected: Index(expected), members }
}

fn voters(cluster: &Cluster, number: u16) -> Vec<u16> {
    let (_, configuration) = cluster.nodes[&number].driver.raft().configuration();
    configuration.members().iter().map(|member| member.id.number()).collect()
}

#[track_caller]
fn until_changed(cluster: &mut Cluster, number: u16, expected: &[u16]) {
    cluster.until("the change is over", |cluster| {
        let status = cluster.nodes[&number].driver.raft().status();
        status.change.is_none() && voters(cluster, number) == expected
    });
}

/// Connects `peer` to the node `number`.
fn arrives(cluster: &mut Cluster, number: u16, peer: Member, address: &str) {
    let (boot, address, supports) = (Boot(1), address.to_owned(), FEATURE_LEVEL);
    let max_memory = None;
    let input = DriverInput::PeerConnected { peer, boot, address, supports, max_memory };
    cluster.handle(number, input);
}

#[test]
fn a_member_is_removed_and_a_repeated_request_gets_the_index_of_that_change() {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    let stays = leader % 3 + 1;
    let mut rest = [leader, stays];
    rest.sort_unstable();
    let reply = cluster.call(leader, change(1, &rest));
    let ReplyBody::Members { index } = reply else { panic!("{reply:?}") };
    until_changed(&mut cluster, leader, &rest);
    assert_eq!(cluster.call(leader, change(1, &rest)), ReplyBody::Members { index: index.next() });
    assert_eq!(cluster.write(leader, "k", "v"), "done");
}

#[test]
fn impossible_changes_are_refused_with_their_codes() {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    for (number, expected, nodes, code) in [
        (leader % 3 + 1, 1, &[1, 2][..], "not_leader"),
        (leader, 9, &[1, 2], "members_changed"),
        (leader, 1, &[], "bad_members"),
    ] {
        assert_eq!(cluster.request(number, change(expected, nodes)), code);
    }
    let down = leader % 3 + 1;
    cluster.kill(down);
    assert_eq!(cluster.request(leader, change(1, &[leader, down])), "no_live_quorum");
    assert_eq!(voters(&cluster, leader), [1, 2, 3]);
}

#[test]
fn a_leader_that_is_removed_answers_and_another_one_leads() {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    let rest = cluster.others(leader);
    assert!(matches!(cluster.call(leader, change(1, &rest)), ReplyBody::Members { .. }));
    cluster.until("another one leads", |cluster| {
        let leads = |number: &u16| {
            let status = cluster.nodes[number].driver.raft().status();
            status.committed_in_term && status.change.is_none()
        };
        rest.iter().any(leads) && cluster.nodes[&leader].driver.raft().leads().is_none()
    });
    for number in rest.clone() {
        until_changed(&mut cluster, number, &rest);
    }
}

#[test]
fn the_new_address_of_a_member_is_recorded() {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    let moved = leader % 3 + 1;
    arrives(&mut cluster, leader, member(moved), "elsewhere:3111");
    cluster.until("all know where it is", |cluster| {
        cluster.nodes.values().all(|node| {
            let (_, configuration) = node.driver.raft().committed_configuration();
            let info = configuration.member(member(moved)).expect("it is a member");
            info.address == "elsewhere:3111"
        })
    });
    assert_eq!(voters(&cluster, leader), [1, 2, 3]);
}

#[test]
fn a_node_without_a_disk_replaces_its_old_incarnation_when_it_returns() {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    let gone = leader % 3 + 1;
    let back = Member { incarnation: Incarnation(77), ..member(gone) };
    let goal = |cluster: &Cluster| {
        let (_, configuration) = cluster.nodes[&leader].driver.raft().committed_configuration();
        (configuration.goal(), configuration.is_prepared())
    };
    arrives(&mut cluster, leader, back, "host:3111");
    cluster.run(1500);
    let (members, _) = goal(&cluster);
    assert!(members.contains(&voter(gone)), "the old incarnation is still connected: {members:?}");
    cluster.kill(gone);
    cluster.until("its place is prepared", |cluster| {
        let (members, is_prepared) = goal(cluster);
        is_prepared && members.iter().any(|info| info.identity() == Some(back))
    });
    let (members, _) = goal(&cluster);
    assert!(!members.contains(&voter(gone)));
}

#[test]
fn the_feature_level_is_raised_only_when_learners_support_it_too() {
    let mut cluster = Cluster::new(Shape::default());
    cluster.kill(3);
    let leader = cluster.elect();
    cluster.run(20);
    let learner = MemberInfo { standing: MemberRole::Learner, ..voter(3) };
    let members = Configuration::new(vec![voter(1), voter(2), learner]);
    cluster.call(leader, RequestBody::ChangeMembers { expected: Index(1), members });
    until_changed(&mut cluster, leader, &[1, 2, 3]);
    cluster.run(5000);
    assert_eq!(
        cluster.feature_level(leader),
        0,
        "the leader doesn't know yet what the learner supports"
    );
    cluster.start(3);
    cluster.until("the level is raised", |cluster| cluster.feature_level(leader) > 0);
}

#[test]
fn what_a_node_says_of_its_memory_counts_once_it_is_a_member() {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    let (peer, boot, address) = (member(4), Boot(1), "host4:3111".to_owned());
    let (supports, max_memory) = (FEATURE_LEVEL, Some(0));
    let small = DriverInput::PeerConnected { peer, boot, address, supports, max_memory };
    cluster.handle(leader, small);
    let other = leader % 3 + 1;
    arrives(&mut cluster, leader, member(other), &format!("host{other}:3111"));
    assert_eq!(cluster.write(leader, "k", "v"), "done");
    let learner = MemberInfo { standing: MemberRole::Learner, ..voter(4) };
    let members = Configuration::new(vec![voter(1), voter(2), voter(3), learner]);
    cluster.call(leader, RequestBody::ChangeMembers { expected: Index(1), members });
    assert_eq!(cluster.write(leader, "other", "v"), "disk_full");
}

#[test]
fn what_an_older_member_could_not_read_is_refused_until_it_has_the_new_version() {
    let mut cluster = Cluster::new(Shape::default());
    cluster.kill(3);
    let leader = cluster.elect();
    let follower = 3 - leader;
    let (peer, boot, address) = (member(3), Boot(1), "host3:3111".to_owned());
    let (supports, max_memory) = (2, None);
    let older = DriverInput::PeerConnected { peer, boot, address, supports, max_memory };
    cluster.handle(leader, older);
    cluster.run(5000);
    let mut builder = TransactionBuilder::default();
    builder.then_do(&Action::Replace { key: b"stock", value: b"10" });
    assert_eq!(cluster.feature_level(leader), 2, "all support that");
    let last = cluster.node(leader).driver.raft().last();
    assert_eq!(cluster.request(leader, transaction(&builder)), "unsupported");
    assert_eq!(cluster.request(follower, transaction(&builder)), "not_leader");
    assert_eq!(cluster.node(leader).driver.raft().last(), last, "nobody gets to see it");
    cluster.handle(leader, DriverInput::PeerDisconnected(peer));
    assert_eq!(
        cluster.request(leader, transaction(&builder)),
        "unsupported",
        "it may be of any version"
    );
    cluster.start(3);
    cluster.upgrade(leader);
    assert_eq!(cluster.request(leader, transaction(&builder)), "done");
    cluster.converge();
}

#[test]
fn a_cluster_begins_with_the_level_of_its_initial_members_even_if_one_is_lost() {
    for level in [FEATURE_LEVEL - 1, FEATURE_LEVEL] {
        let mut cluster = Cluster::new(Shape::default());
        cluster.kill(3);
        cluster.nodes.values_mut().for_each(|node| node.driver.initial_members_support(level));
        let leader = cluster.elect();
        cluster.run(20);
        assert_eq!(cluster.feature_level(leader), level);
        cluster.run(5000);
        assert_eq!(cluster.feature_level(leader), level, "and no higher");
    }
}
