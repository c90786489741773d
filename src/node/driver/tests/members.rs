//! Membership changes: by operators, and by the leader on its own when nodes arrive.

use bytes::BytesMut;

use super::cluster::{Cluster, Shape, id, member};
use crate::kv::{Action, Command, FEATURE_LEVEL, TransactionBuilder};
use crate::model::{Boot, Configuration, Incarnation, Index, Member, MemberInfo, MemberRole};
use crate::node::driver::DriverInput;
use crate::wire::{ReplyBody, RequestBody};

fn voter(number: u16) -> MemberInfo {
    MemberInfo {
        id: id(number),
        incarnation: Some(member(number).incarnation),
        standing: MemberRole::Voter,
        address: format!("host{number}:3111"),
    }
}

/// Asks `number` to make these nodes the voters.
fn ask(cluster: &mut Cluster, number: u16, expected: u64, voters: &[u16]) -> u64 {
    let members = Configuration::new(voters.iter().map(|number| voter(*number)).collect());
    let expected = Index(expected);
    cluster.ask(number, 0, RequestBody::ChangeMembers { expected, members })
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
    let now = cluster.now;
    let (boot, address, supports) = (Boot(1), address.to_owned(), FEATURE_LEVEL);
    let max_memory = None;
    let input = DriverInput::PeerConnected { peer, boot, address, supports, max_memory };
    cluster.node(number).driver.handle(now, input);
}

#[test]
fn a_member_is_removed_and_a_repeated_request_gets_the_index_of_that_change() {
    let mut cluster = Cluster::new(Shape::default());
    let leader = cluster.elect();
    cluster.run(20);
    let stays = leader % 3 + 1;
    let mut rest = [leader, stays];
    rest.sort_unstable();
    let request = ask(&mut cluster, leader, 1, &rest);
    cluster.wait_for(request);
    let ReplyBody::Members { index } = cluster.replies[&request].body else {
        panic!("{:?}", cluster.replies[&request])
    };
    until_changed(&mut cluster, leader, &rest);
    let again = ask(&mut cluster, leader, 1, &rest);
    cluster.wait_for(again);
    let done = index.next();
    assert_eq!(cluster.replies[&again].body, ReplyBody::Members { index: done });
    let put = cluster.put(leader, "k", "v");
    assert_eq!(cluster.wait_for(put), "done");
}

#[test]
fn impossible_changes_are_refused_with_their_codes() {
    let mut cluster = Cluster::new(Shape::default());
    let leader = cluster.elect();
    cluster.run(20);
    for (number, expected, nodes, code) in [
        (leader % 3 + 1, 1, &[1, 2][..], "not_leader"),
        (leader, 9, &[1, 2], "members_changed"),
        (leader, 1, &[], "bad_members"),
    ] {
        let request = ask(&mut cluster, number, expected, nodes);
        assert_eq!(cluster.wait_for(request), code);
    }
    let down = leader % 3 + 1;
    cluster.kill(down);
    let request = ask(&mut cluster, leader, 1, &[leader, down]);
    assert_eq!(cluster.wait_for(request), "no_live_quorum");
    assert_eq!(voters(&cluster, leader), [1, 2, 3]);
}

#[test]
fn a_leader_that_is_removed_answers_and_another_one_leads() {
    let mut cluster = Cluster::new(Shape::default());
    let leader = cluster.elect();
    cluster.run(20);
    let rest: Vec<u16> = (1..=3).filter(|number| *number != leader).collect();
    let request = ask(&mut cluster, leader, 1, &rest);
    cluster.wait_for(request);
    assert!(matches!(cluster.replies[&request].body, ReplyBody::Members { .. }));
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
    let mut cluster = Cluster::new(Shape::default());
    let leader = cluster.elect();
    cluster.run(20);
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
    let mut cluster = Cluster::new(Shape::default());
    let leader = cluster.elect();
    cluster.run(20);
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
    let body = RequestBody::ChangeMembers { expected: Index(1), members };
    let request = cluster.ask(leader, 0, body);
    cluster.wait_for(request);
    until_changed(&mut cluster, leader, &[1, 2, 3]);
    let level = |cluster: &Cluster| cluster.nodes[&leader].driver.machine().feature_level();
    cluster.run(5000);
    assert_eq!(level(&cluster), 0, "the leader doesn't know yet what the learner supports");
    cluster.start(3);
    cluster.until("the level is raised", |cluster| level(cluster) > 0);
}

#[test]
fn what_a_node_says_of_its_memory_counts_once_it_is_a_member() {
    let mut cluster = Cluster::new(Shape::default());
    let leader = cluster.elect();
    cluster.run(20);
    let (peer, boot, address) = (member(4), Boot(1), "host4:3111".to_owned());
    let (supports, max_memory) = (FEATURE_LEVEL, Some(0));
    let small = DriverInput::PeerConnected { peer, boot, address, supports, max_memory };
    let now = cluster.now;
    cluster.node(leader).driver.handle(now, small);
    let other = leader % 3 + 1;
    arrives(&mut cluster, leader, member(other), &format!("host{other}:3111"));
    let put = cluster.put(leader, "k", "v");
    assert_eq!(cluster.wait_for(put), "done");
    let learner = MemberInfo { standing: MemberRole::Learner, ..voter(4) };
    let members = Configuration::new(vec![voter(1), voter(2), voter(3), learner]);
    let body = RequestBody::ChangeMembers { expected: Index(1), members };
    let request = cluster.ask(leader, 0, body);
    cluster.wait_for(request);
    let put = cluster.put(leader, "other", "v");
    assert_eq!(cluster.wait_for(put), "disk_full");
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
    let now = cluster.now;
    cluster.node(leader).driver.handle(now, older);
    cluster.run(5000);
    let mut builder = TransactionBuilder::default();
    builder.then_do(&Action::Replace { key: b"stock", value: b"10" });
    let transaction = builder.transaction().unwrap();
    let mut command = BytesMut::new();
    Command::Transact { session: None, transaction }.encode(&mut command);
    let command = command.freeze();
    let outcome = |cluster: &mut Cluster, number| {
        let request = cluster.ask(number, 0, RequestBody::Write(command.clone()));
        cluster.wait_for(request)
    };
    assert_eq!(cluster.node(leader).driver.machine().feature_level(), 2, "all support that");
    let last = cluster.node(leader).driver.raft().last();
    assert_eq!(outcome(&mut cluster, leader), "unsupported");
    assert_eq!(outcome(&mut cluster, follower), "not_leader");
    assert_eq!(cluster.node(leader).driver.raft().last(), last, "nobody gets to see it");
    let now = cluster.now;
    cluster.node(leader).driver.handle(now, DriverInput::PeerDisconnected(peer));
    assert_eq!(outcome(&mut cluster, leader), "unsupported", "it may be of any version");
    cluster.start(3);
    cluster.until("the level is raised", |cluster| {
        cluster.nodes[&leader].driver.machine().feature_level() == FEATURE_LEVEL
    });
    assert_eq!(outcome(&mut cluster, leader), "done");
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
        assert_eq!(cluster.node(leader).driver.machine().feature_level(), level);
        cluster.run(5000);
        assert_eq!(cluster.node(leader).driver.machine().feature_level(), level, "and no higher");
    }
}
