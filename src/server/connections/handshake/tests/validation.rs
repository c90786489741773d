//! Tests each of the checks that validate a hello.

use raft_model::feature_level::{MIN_FEATURE_LEVEL, UPGRADE_ADVICE};
use raft_model::{Incarnation, MemberInfo, MemberRole, PeerMatch};
use raft_state::machine::checkpoint::FEATURE_LEVEL;

use super::new_handshaker;
use crate::connections::handshake::*;

const CLUSTER: ClusterId = ClusterId(7);

fn member(node_id: u16, incarnation: u128) -> Member {
    let id = NodeId::new(node_id).unwrap();
    Member { id, incarnation: Incarnation(incarnation) }
}

fn handshaker(node_id: u16) -> Handshaker {
    new_handshaker(member(node_id, 100), 1)
}

/// Nodes 1 and 2 with incarnation 100, and a vacancy for node 3.
fn members() -> Configuration {
    let member = |node_id, incarnation: Option<u128>| MemberInfo {
        id: NodeId::new(node_id).unwrap(),
        incarnation: incarnation.map(Incarnation),
        standing: MemberRole::Voter,
        address: String::new(),
    };
    Configuration::new(vec![member(1, Some(100)), member(2, Some(100)), member(3, None)])
}

/// The state of a cluster member whose log ends at `last_index` in term 4.
fn member_state(members: &Configuration, last_index: u64) -> LocalState<'_> {
    LocalState {
        cluster: Some((CLUSTER, Epoch(1))),
        term: Term(4),
        last_log_id: LogId::new(Term(4), Index(last_index)),
        latest_config: Some((Index(1), members)),
        committed_config: Some((Index(1), members)),
        feature_level: FEATURE_LEVEL,
        is_stopping: false,
        is_peer_in_doubt: false,
    }
}

fn empty_state() -> LocalState<'static> {
    LocalState::default()
}

/// Applies `modify` to node 2's hello, and returns the result of validating it on node 1.
fn check_modified_hello(modify: impl FnOnce(&mut Hello)) -> Result<PeerRelation, HelloRejection> {
    let members = members();
    let local = member_state(&members, 20);
    let mut hello = handshaker(2).build_hello(NodeId::new(1), &local);
    modify(&mut hello);
    handshaker(1).check_hello(&hello, &local).map_err(|error| error.code)
}

#[test]
fn a_member_is_admitted_in_both_directions() {
    let members = members();
    let local = member_state(&members, 20);
    let (mut node1, mut node2) = (handshaker(1), handshaker(2));
    let hello = node2.build_hello(NodeId::new(1), &local);
    assert_eq!(node1.check_hello(&hello, &local), Ok(PeerRelation::SameCluster));
    let reply = node1.build_reply(&hello, &local, None);
    assert!(matches!(
        reply.verdict,
        HelloResult::Accepted { protocol: 1, feature_level: FEATURE_LEVEL }
    ));
    let id = NodeId::new(1).unwrap();
    let accepted = node2.check_reply(Some(id), &reply, &local);
    assert_eq!(accepted, Ok((member(1, 100), PeerRelation::SameCluster)));
    let wrong_node = node2.check_reply(NodeId::new(3), &reply, &local);
    assert_eq!(wrong_node.unwrap_err().code, HelloRejection::WRONG_NODE);
}

#[test]
fn node_excludes_older_levels_from_its_hello_until_the_cluster_has_left_them() {
    let members = members();
    let announced = |feature_level| {
        let local = LocalState { feature_level, ..member_state(&members, 20) };
        handshaker(2).build_hello(NodeId::new(1), &local).party.features
    };
    for level in 0..MIN_FEATURE_LEVEL {
        assert!(!announced(level).contains(level), "release 0.13 would admit it at {level}");
        assert!(announced(MIN_FEATURE_LEVEL).contains(level), "a lagging 0.13 would reject it");
    }
}

#[test]
fn nodes_with_old_data_admit_each_other() {
    let members = members();
    let local = LocalState { feature_level: 1, ..member_state(&members, 20) };
    let hello = handshaker(2).build_hello(NodeId::new(1), &local);
    assert_eq!(handshaker(1).check_release(&hello.party), Ok(()));
    assert_eq!(handshaker(1).check_hello(&hello, &local), Ok(PeerRelation::SameCluster));
}

#[test]
fn reply_of_older_cluster_is_rejected_with_advice() {
    let members = members();
    let local = member_state(&members, 20);
    let hello = handshaker(2).build_hello(NodeId::new(1), &local);
    let check = |highest, code: Option<HelloRejection>| {
        let rejection = code.map(|code| reject(code, String::new()));
        let mut reply = handshaker(1).build_reply(&hello, &local, rejection.as_ref());
        reply.party.features.highest = highest;
        let result = handshaker(2).check_upgrade_path(&reply);
        result.map_err(|error| error.message.contains(UPGRADE_ADVICE))
    };
    let (too_old, level_error) = (MIN_FEATURE_LEVEL - 1, Some(HelloRejection::FEATURE_LEVEL));
    assert_eq!(check(too_old, None), Err(true));
    assert_eq!(check(too_old, Some(HelloRejection::REGRESSED)), Err(true));
    assert_eq!(check(MIN_FEATURE_LEVEL, level_error), Err(true));
    assert_eq!(check(MIN_FEATURE_LEVEL, None), Ok(()));
    assert_eq!(check(FEATURE_LEVEL + 1, level_error), Ok(()), "this node is the older one");
}

#[test]
fn each_mismatch_has_its_own_rejection_code() {
    let versions = VersionRange { lowest: 8, highest: 9 };
    let rejection = |modify: fn(&mut Hello)| check_modified_hello(modify).unwrap_err();
    assert_eq!(
        check_modified_hello(|hello| hello.party.protocol = versions),
        Err(HelloRejection::PROTOCOL)
    );
    assert_eq!(
        check_modified_hello(|hello| hello.party.features = versions),
        Err(HelloRejection::FEATURE_LEVEL)
    );
    let unknown_kind = |hello: &mut Hello| hello.purpose = ConnectionKind::Unknown(9);
    assert_eq!(rejection(unknown_kind), HelloRejection::ROLE);
    let unknown_auth = |hello: &mut Hello| hello.authentication.method = 3;
    assert_eq!(rejection(unknown_auth), HelloRejection::AUTHENTICATION);
    let wrong_name = |hello: &mut Hello| hello.party.cluster_name = "other".to_owned();
    assert_eq!(rejection(wrong_name), HelloRejection::WRONG_NAME);
    let wrong_cluster = |hello: &mut Hello| hello.party.cluster = Some(ClusterId(8));
    assert_eq!(rejection(wrong_cluster), HelloRejection::WRONG_CLUSTER);
    let wrong_epoch = |hello: &mut Hello| hello.party.epoch = Epoch(2);
    assert_eq!(rejection(wrong_epoch), HelloRejection::WRONG_EPOCH);
    let wrong_node = |hello: &mut Hello| hello.to.id = NodeId::new(3);
    assert_eq!(rejection(wrong_node), HelloRejection::WRONG_NODE);
    let wrong_incarnation = |hello: &mut Hello| hello.to.incarnation = Some(Incarnation(9));
    assert_eq!(rejection(wrong_incarnation), HelloRejection::WRONG_INCARNATION);
    let same_id = |hello: &mut Hello| hello.party.member = Some(member(1, 9));
    assert_eq!(rejection(same_id), HelloRejection::SAME_NODE);
    let same_identity = |hello: &mut Hello| hello.party.member = Some(member(1, 100));
    assert_eq!(rejection(same_identity), HelloRejection::CLONE);
}

#[test]
fn node_excluded_from_later_epoch_is_rejected_and_detects_it() {
    let members = members();
    let old_epoch = member_state(&members, 20);
    let new_epoch = LocalState { cluster: Some((CLUSTER, Epoch(2))), ..member_state(&members, 21) };
    let (mut node1, mut node2) = (handshaker(1), handshaker(2));
    let hello = node2.build_hello(NodeId::new(1), &old_epoch);
    let error = node1.check_hello(&hello, &new_epoch).unwrap_err();
    assert_eq!(error.code, HelloRejection::WRONG_EPOCH);
    for part in ["epoch 2", "without node 2", "epoch 1", "raft-ctl recover apply"] {
        assert!(error.message.contains(part), "{part}: {}", error.message);
    }
    let reply = node1.build_reply(&hello, &new_epoch, Some(&error));
    assert!(node2.is_superseded_by(&reply.party, &old_epoch));
    assert!(!node1.is_superseded_by(&hello.party, &new_epoch));
    // The rejection is the same in the other direction, but only one of the two nodes was excluded.
    let hello = node1.build_hello(NodeId::new(2), &new_epoch);
    let error = node2.check_hello(&hello, &old_epoch).unwrap_err();
    assert!(error.message.contains("node 1 is in epoch 2"), "{}", error.message);
    assert!(node2.is_superseded_by(&hello.party, &old_epoch));
    // Non-members and nodes of other clusters can't supersede this node.
    let mut peer = hello.party;
    peer.member = Some(member(1, 9));
    assert!(!node2.is_superseded_by(&peer, &old_epoch));
    peer.member = Some(member(1, 100));
    peer.cluster = Some(ClusterId(8));
    assert!(!node2.is_superseded_by(&peer, &old_epoch));
    assert!(!node2.is_superseded_by(&peer, &empty_state()));
}

#[test]
fn wiped_voter_is_rejected_with_advice() {
    let members = members();
    let local = member_state(&members, 20);
    let mut hello = handshaker(2).build_hello(NodeId::new(1), &empty_state());
    hello.party.member = Some(member(2, 200));
    let error = handshaker(1).check_hello(&hello, &local).unwrap_err();
    assert_eq!((error.code, error.index), (HelloRejection::WIPED, Index(1)));
    assert!(error.code.is_guard() && error.message.contains("Put the old directory back"));
}

#[test]
fn a_node_with_a_vacancy_gets_the_bootstrap_entry_first() {
    let members = members();
    let mut hello = handshaker(3).build_hello(NodeId::new(1), &empty_state());
    assert_eq!(
        handshaker(1).check_hello(&hello, &member_state(&members, 20)),
        Ok(PeerRelation::Bootstrapping)
    );
    hello.party.member = Some(member(4, 100));
    let error = handshaker(1).check_hello(&hello, &member_state(&members, 20)).unwrap_err();
    assert_eq!(error.code, HelloRejection::REMOVED);
}

#[test]
fn removed_node_is_rejected_once_removal_is_committed() {
    let before = members();
    let remaining = before.members().iter().filter(|member| member.id.number() != 2);
    let after = before.transition_to(remaining.cloned().collect());
    let hello = handshaker(2).build_hello(NodeId::new(1), &member_state(&before, 20));
    let appended =
        LocalState { latest_config: Some((Index(9), &after)), ..member_state(&before, 20) };
    assert_eq!(handshaker(1).check_hello(&hello, &appended), Ok(PeerRelation::SameCluster));
    let committed = LocalState { committed_config: Some((Index(9), &after)), ..appended };
    let error = handshaker(1).check_hello(&hello, &committed).unwrap_err();
    assert_eq!((error.code, error.index), (HelloRejection::REMOVED, Index(9)));
    assert!(error.message.contains("move its data directory aside"), "{}", error.message);
}

#[test]
fn absent_initial_member_is_admitted_until_removal_is_committed() {
    let before = members();
    let members_except =
        |node_id| before.members().iter().filter(move |member| member.id.number() != node_id);
    let after = before.transition_to(members_except(3).cloned().collect());
    let hello = handshaker(3).build_hello(NodeId::new(1), &empty_state());
    let appended =
        LocalState { latest_config: Some((Index(9), &after)), ..member_state(&before, 20) };
    assert_eq!(handshaker(1).check_hello(&hello, &appended), Ok(PeerRelation::Bootstrapping));
    let committed = LocalState { committed_config: Some((Index(9), &after)), ..appended };
    assert_eq!(
        handshaker(1).check_hello(&hello, &committed).unwrap_err().code,
        HelloRejection::REMOVED
    );
    // If another incarnation has filled the vacancy, this node must have been wiped.
    let filled_slot =
        MemberInfo { incarnation: Some(Incarnation(9)), ..before.members()[2].clone() };
    let filled = before.transition_to(members_except(3).cloned().chain([filled_slot]).collect());
    let appended =
        LocalState { latest_config: Some((Index(9), &filled)), ..member_state(&before, 20) };
    assert_eq!(
        handshaker(1).check_hello(&hello, &appended).unwrap_err().code,
        HelloRejection::WIPED
    );
}

#[test]
fn a_replaced_node_is_a_member_until_the_change_is_committed() {
    let before = members();
    let remaining = before.members().iter().filter(|member| member.id.number() != 2);
    let replacement =
        MemberInfo { incarnation: Some(Incarnation(9)), ..before.members()[1].clone() };
    let after = before.transition_to(remaining.cloned().chain([replacement]).collect());
    let hello = handshaker(2).build_hello(NodeId::new(1), &member_state(&before, 20));
    let appended =
        LocalState { latest_config: Some((Index(9), &after)), ..member_state(&before, 20) };
    assert_eq!(handshaker(1).check_hello(&hello, &appended), Ok(PeerRelation::SameCluster));
    let committed = LocalState { committed_config: Some((Index(9), &after)), ..appended };
    assert_eq!(
        handshaker(1).check_hello(&hello, &committed).unwrap_err().code,
        HelloRejection::REMOVED
    );
}

#[test]
fn different_incarnation_is_rejected_unless_ahead_or_in_memory() {
    let change_incarnation = |hello: &mut Hello| hello.party.member = Some(member(2, 9));
    let advance_log = |hello: &mut Hello| hello.party.last = LogId::new(Term(4), Index(21));
    assert_eq!(check_modified_hello(change_incarnation), Err(HelloRejection::WIPED));
    let changed_and_ahead = |hello: &mut Hello| {
        change_incarnation(hello);
        advance_log(hello);
    };
    assert_eq!(
        check_modified_hello(changed_and_ahead),
        Ok(PeerRelation::SameCluster),
        "this node may be the one that lags"
    );
    let without_cluster = |hello: &mut Hello| {
        changed_and_ahead(hello);
        hello.party.cluster = None;
    };
    assert_eq!(
        check_modified_hello(without_cluster),
        Err(HelloRejection::WIPED),
        "a node without a cluster can't be ahead"
    );
    let members = members();
    let local = member_state(&members, 20);
    let mut hello = handshaker(2).build_hello(NodeId::new(1), &local);
    change_incarnation(&mut hello);
    let mut in_memory_node = handshaker(1);
    in_memory_node.local_node.is_in_memory = true;
    assert_eq!(in_memory_node.check_hello(&hello, &local), Ok(PeerRelation::SameCluster));
}

#[test]
fn node_list_mismatch_matters_only_before_bootstrap() {
    let mut hello = handshaker(2).build_hello(NodeId::new(1), &empty_state());
    assert_eq!(handshaker(1).check_hello(&hello, &empty_state()), Ok(PeerRelation::Bootstrapping));
    hello.party.nodes_hash = 6;
    let error = handshaker(1).check_hello(&hello, &empty_state()).unwrap_err();
    assert_eq!(error.code, HelloRejection::WRONG_NODES);
    assert_eq!(
        check_modified_hello(|hello| hello.party.nodes_hash = 6),
        Ok(PeerRelation::SameCluster)
    );
}

#[test]
fn joining_node_reports_join_mode_on_node_list_mismatch() {
    let mut joining_node = handshaker(1);
    joining_node.local_node.join_only = true;
    let mut hello = handshaker(2).build_hello(NodeId::new(1), &empty_state());
    assert_eq!(joining_node.check_hello(&hello, &empty_state()), Ok(PeerRelation::Bootstrapping));
    hello.party.nodes_hash = 6;
    let error = joining_node.check_hello(&hello, &empty_state()).unwrap_err();
    assert_eq!(error.code, HelloRejection::WRONG_NODES);
    assert!(error.message.contains("node 1 is itself waiting"), "{}", error.message);
}

#[test]
fn bootstrap_requires_matching_restore_snapshots() {
    let snapshot =
        |hash| Some(SnapshotId { last: LogId::new(Term(3), Index(500)), bytes: 9000, hash });
    let restoring_node = |node_id, restore_snapshot| {
        let local_node = LocalNode { restore_snapshot, ..handshaker(node_id).local_node().clone() };
        Handshaker::new(local_node)
    };
    let snapshots = [None, snapshot(1), snapshot(2)];
    for (local_snapshot, peer_snapshot) in
        snapshots.iter().flat_map(|first| snapshots.map(|second| (*first, second)))
    {
        let hello = restoring_node(2, peer_snapshot).build_hello(NodeId::new(1), &empty_state());
        let result = restoring_node(1, local_snapshot).check_hello(&hello, &empty_state());
        if local_snapshot == peer_snapshot {
            assert_eq!(result, Ok(PeerRelation::Bootstrapping));
            continue;
        }
        let error = result.unwrap_err();
        assert_eq!(error.code, HelloRejection::WRONG_SNAPSHOT);
        assert!(error.message.contains("--restore and the same file"), "{}", error.message);
    }
    // A node that is in a cluster neither sends nor checks the restore snapshot.
    let members = members();
    let hello =
        restoring_node(2, snapshot(1)).build_hello(NodeId::new(1), &member_state(&members, 600));
    assert_eq!(hello.party.restores, None);
    let hello = restoring_node(2, snapshot(1)).build_hello(NodeId::new(1), &empty_state());
    assert_eq!(
        handshaker(1).check_hello(&hello, &member_state(&members, 600)),
        Ok(PeerRelation::Bootstrapping)
    );
}

#[test]
fn nodes_of_two_clusters_exchange_bootstraps_if_one_cluster_is_undecided() {
    let members = members();
    let undecided_cluster = |hello: &mut Hello| {
        hello.party.cluster = Some(ClusterId(8));
        hello.party.last = LogId::new(Term::ZERO, Index(1));
    };
    assert_eq!(check_modified_hello(undecided_cluster), Ok(PeerRelation::Bootstrapping));
    let mut hello = handshaker(2).build_hello(NodeId::new(1), &member_state(&members, 20));
    hello.party.cluster = Some(ClusterId(8));
    assert_eq!(
        handshaker(1).check_hello(&hello, &member_state(&members, 1)),
        Ok(PeerRelation::Bootstrapping)
    );
}

#[test]
fn earlier_boot_and_clone_are_rejected_but_later_boot_is_admitted() {
    let members = members();
    let local = member_state(&members, 20);
    let mut node1 = handshaker(1);
    let mut check = |boot, start| {
        let mut hello = handshaker(2).build_hello(NodeId::new(1), &local);
        hello.party.boot = Boot(boot);
        hello.party.start = StartNumber(start);
        node1.check_hello(&hello, &local).map_err(|error| error.code)
    };
    assert_eq!(check(3, 77), Ok(PeerRelation::SameCluster));
    assert_eq!(check(3, 77), Ok(PeerRelation::SameCluster), "the same process may reconnect");
    assert_eq!(check(3, 78), Err(HelloRejection::CLONE));
    assert_eq!(check(2, 76), Err(HelloRejection::OUTDATED));
    assert_eq!(check(4, 79), Ok(PeerRelation::SameCluster));
    assert_eq!(check(3, 77), Err(HelloRejection::OUTDATED));
}

#[test]
fn member_that_lost_acknowledged_entries_is_rejected() {
    let members = members();
    let local = member_state(&members, 20);
    let check = |boot: u64, term: u64, last_index: u64| {
        let mut node1 = handshaker(1);
        let peer = PeerMatch { member: member(2, 100), matched: Index(15), boot: Boot(2) };
        node1.record_progress(Term(4), Index(10), &[peer], &members);
        let mut hello = handshaker(2).build_hello(NodeId::new(1), &local);
        hello.party.boot = Boot(boot);
        hello.party.term = Term(term);
        hello.party.last = LogId::new(Term(term), Index(last_index));
        node1.check_hello(&hello, &local).map_err(|error| error.code)
    };
    assert_eq!(check(2, 4, 15), Ok(PeerRelation::SameCluster));
    assert_eq!(check(1, 4, 15), Err(HelloRejection::OUTDATED), "an earlier boot");
    assert_eq!(check(3, 3, 15), Err(HelloRejection::OUTDATED), "an earlier term");
    assert_eq!(check(3, 4, 14), Err(HelloRejection::OUTDATED), "a shorter log in that term");
    assert_eq!(
        check(3, 5, 12),
        Ok(PeerRelation::SameCluster),
        "only uncommitted entries were replaced"
    );
    assert_eq!(check(3, 5, 9), Err(HelloRejection::OUTDATED), "behind the commit index");
}

#[test]
fn client_cluster_name_is_optional_but_must_match() {
    let check_client_hello = |name: &str| {
        check_modified_hello(|hello| {
            hello.purpose = ConnectionKind::Client;
            hello.party.member = None;
            hello.party.cluster_name = name.to_owned();
        })
    };
    assert_eq!(check_client_hello(""), Ok(PeerRelation::SameCluster));
    assert_eq!(check_client_hello("raft"), Ok(PeerRelation::SameCluster));
    assert_eq!(check_client_hello("staging"), Err(HelloRejection::WRONG_NAME));
}

#[test]
fn client_cluster_id_is_optional_but_must_match() {
    let check_client_hello = |cluster| {
        check_modified_hello(|hello| {
            hello.purpose = ConnectionKind::Client;
            hello.party.member = None;
            hello.party.cluster = cluster;
            hello.party.cluster_name = String::new();
        })
    };
    assert_eq!(check_client_hello(None), Ok(PeerRelation::SameCluster));
    assert_eq!(check_client_hello(Some(CLUSTER)), Ok(PeerRelation::SameCluster));
    assert_eq!(check_client_hello(Some(ClusterId(8))), Err(HelloRejection::WRONG_CLUSTER));
}

#[test]
fn stopping_node_rejects_hellos() {
    let members = members();
    let local = LocalState { is_stopping: true, ..member_state(&members, 20) };
    let hello = handshaker(2).build_hello(NodeId::new(1), &local);
    let error = handshaker(1).check_hello(&hello, &local).unwrap_err();
    assert_eq!(error.code, HelloRejection::STOPPING);
}
