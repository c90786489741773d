//! Each check of the handshake, case by case.

use raft_model::{Incarnation, MemberInfo, MemberRole, PeerMatch};

use super::started;
use crate::connections::handshake::*;

const CLUSTER: ClusterId = ClusterId(7);

fn member(number: u16, incarnation: u128) -> Member {
    let id = NodeId::new(number).unwrap();
    Member { id, incarnation: Incarnation(incarnation) }
}

fn handshake(number: u16) -> Handshake {
    started(member(number, 100), 1)
}

fn members() -> Configuration {
    let member = |number, incarnation: Option<u128>| MemberInfo {
        id: NodeId::new(number).unwrap(),
        incarnation: incarnation.map(Incarnation),
        standing: MemberRole::Voter,
        address: String::new(),
    };
    Configuration::new(vec![member(1, Some(100)), member(2, Some(100)), member(3, None)])
}

/// A node of the cluster whose log ends at `last` in term 4.
fn formed(members: &Configuration, last: u64) -> LocalState<'_> {
    LocalState {
        cluster: Some((CLUSTER, Epoch(1))),
        term: Term(4),
        last: LogId::new(Term(4), Index(last)),
        members: Some((Index(1), members)),
        settled: Some((Index(1), members)),
        feature_level: 1,
        is_stopping: false,
        is_peer_in_doubt: false,
    }
}

fn unformed() -> LocalState<'static> {
    LocalState::default()
}

/// The answer of node 1 to the hello of node 2 after `change`.
fn checked(change: impl FnOnce(&mut Hello)) -> Result<Relation, HelloRefusal> {
    let members = members();
    let local = formed(&members, 20);
    let mut hello = handshake(2).hello(NodeId::new(1), &local);
    change(&mut hello);
    handshake(1).check(&hello, &local).map_err(|refused| refused.code)
}

#[test]
fn a_member_is_admitted_in_both_directions() {
    let members = members();
    let local = formed(&members, 20);
    let (mut one, mut two) = (handshake(1), handshake(2));
    let hello = two.hello(NodeId::new(1), &local);
    assert_eq!(one.check(&hello, &local), Ok(Relation::Members));
    let answer = one.answer(&hello, &local, None);
    assert!(matches!(answer.verdict, Verdict::Accepted { protocol: 1, feature_level: 1 }));
    let id = NodeId::new(1).unwrap();
    let accepted = two.check_answer(Some(id), &answer, &local);
    assert_eq!(accepted, Ok((member(1, 100), Relation::Members)));
    let other = two.check_answer(NodeId::new(3), &answer, &local);
    assert_eq!(other.unwrap_err().code, HelloRefusal::WRONG_NODE);
}

#[test]
fn each_mismatch_has_its_own_refusal() {
    let versions = VersionRange { lowest: 8, highest: 9 };
    let refusal = |change: fn(&mut Hello)| checked(change).unwrap_err();
    assert_eq!(checked(|hello| hello.party.protocol = versions), Err(HelloRefusal::PROTOCOL));
    assert_eq!(checked(|hello| hello.party.features = versions), Err(HelloRefusal::FEATURE_LEVEL));
    let unknown = |hello: &mut Hello| hello.purpose = Purpose::Unknown(9);
    assert_eq!(refusal(unknown), HelloRefusal::ROLE);
    let proves = |hello: &mut Hello| hello.authentication.method = 3;
    assert_eq!(refusal(proves), HelloRefusal::AUTHENTICATION);
    let name = |hello: &mut Hello| hello.party.cluster_name = "other".to_owned();
    assert_eq!(refusal(name), HelloRefusal::WRONG_NAME);
    let cluster = |hello: &mut Hello| hello.party.cluster = Some(ClusterId(8));
    assert_eq!(refusal(cluster), HelloRefusal::WRONG_CLUSTER);
    let epoch = |hello: &mut Hello| hello.party.epoch = Epoch(2);
    assert_eq!(refusal(epoch), HelloRefusal::WRONG_EPOCH);
    let node = |hello: &mut Hello| hello.to.id = NodeId::new(3);
    assert_eq!(refusal(node), HelloRefusal::WRONG_NODE);
    let incarnation = |hello: &mut Hello| hello.to.incarnation = Some(Incarnation(9));
    assert_eq!(refusal(incarnation), HelloRefusal::WRONG_INCARNATION);
    let same = |hello: &mut Hello| hello.party.member = Some(member(1, 9));
    assert_eq!(refusal(same), HelloRefusal::SAME_NODE);
    let copy = |hello: &mut Hello| hello.party.member = Some(member(1, 100));
    assert_eq!(refusal(copy), HelloRefusal::CLONE);
}

#[test]
fn a_node_that_a_later_epoch_was_begun_without_is_told_so_and_recognises_it() {
    let members = members();
    let old = formed(&members, 20);
    let new = LocalState { cluster: Some((CLUSTER, Epoch(2))), ..formed(&members, 21) };
    let (mut one, mut two) = (handshake(1), handshake(2));
    let hello = two.hello(NodeId::new(1), &old);
    let refused = one.check(&hello, &new).unwrap_err();
    assert_eq!(refused.code, HelloRefusal::WRONG_EPOCH);
    for part in ["epoch 2", "without node 2", "epoch 1", "raft-ctl recover apply"] {
        assert!(refused.text.contains(part), "{part}: {}", refused.text);
    }
    let answer = one.answer(&hello, &new, Some(&refused));
    assert!(two.is_superseded_by(&answer.party, &old));
    assert!(!one.is_superseded_by(&hello.party, &new));
    // The refusal is the same in the other direction, but only one of the two was left out.
    let hello = one.hello(NodeId::new(2), &new);
    let refused = two.check(&hello, &old).unwrap_err();
    assert!(refused.text.contains("node 1 is in epoch 2"), "{}", refused.text);
    assert!(two.is_superseded_by(&hello.party, &old));
    // Nodes that aren't members and nodes of other clusters say nothing about this one.
    let mut party = hello.party;
    party.member = Some(member(1, 9));
    assert!(!two.is_superseded_by(&party, &old));
    party.member = Some(member(1, 100));
    party.cluster = Some(ClusterId(8));
    assert!(!two.is_superseded_by(&party, &old));
    assert!(!two.is_superseded_by(&party, &unformed()));
}

#[test]
fn a_voter_whose_directory_was_wiped_is_refused_and_told_what_to_do() {
    let members = members();
    let local = formed(&members, 20);
    let mut hello = handshake(2).hello(NodeId::new(1), &unformed());
    hello.party.member = Some(member(2, 200));
    let refused = handshake(1).check(&hello, &local).unwrap_err();
    assert_eq!((refused.code, refused.index), (HelloRefusal::WIPED, Index(1)));
    assert!(refused.code.is_guard() && refused.text.contains("Put the old directory back"));
}

#[test]
fn a_node_with_a_vacancy_gets_the_bootstrap_entry_first() {
    let members = members();
    let mut hello = handshake(3).hello(NodeId::new(1), &unformed());
    assert_eq!(handshake(1).check(&hello, &formed(&members, 20)), Ok(Relation::Bootstrapping));
    hello.party.member = Some(member(4, 100));
    let refused = handshake(1).check(&hello, &formed(&members, 20)).unwrap_err();
    assert_eq!(refused.code, HelloRefusal::REMOVED);
}

#[test]
fn a_removed_node_is_refused_once_its_removal_is_committed() {
    let before = members();
    let infos = before.members().iter().filter(|member| member.id.number() != 2);
    let after = before.followed_by(infos.cloned().collect());
    let hello = handshake(2).hello(NodeId::new(1), &formed(&before, 20));
    let appended = LocalState { members: Some((Index(9), &after)), ..formed(&before, 20) };
    assert_eq!(handshake(1).check(&hello, &appended), Ok(Relation::Members));
    let committed = LocalState { settled: Some((Index(9), &after)), ..appended };
    let refused = handshake(1).check(&hello, &committed).unwrap_err();
    assert_eq!((refused.code, refused.index), (HelloRefusal::REMOVED, Index(9)));
    assert!(refused.text.contains("empty its data directory"), "{}", refused.text);
}

#[test]
fn an_initial_member_that_never_came_is_a_member_until_its_removal_is_committed() {
    let before = members();
    let infos = |number| before.members().iter().filter(move |member| member.id.number() != number);
    let without = before.followed_by(infos(3).cloned().collect());
    let hello = handshake(3).hello(NodeId::new(1), &unformed());
    let appended = LocalState { members: Some((Index(9), &without)), ..formed(&before, 20) };
    assert_eq!(handshake(1).check(&hello, &appended), Ok(Relation::Bootstrapping));
    let committed = LocalState { settled: Some((Index(9), &without)), ..appended };
    assert_eq!(handshake(1).check(&hello, &committed).unwrap_err().code, HelloRefusal::REMOVED);
    // Another incarnation may have filled the vacancy. Then this one was wiped.
    let taken = MemberInfo { incarnation: Some(Incarnation(9)), ..before.members()[2].clone() };
    let taken = before.followed_by(infos(3).cloned().chain([taken]).collect());
    let appended = LocalState { members: Some((Index(9), &taken)), ..formed(&before, 20) };
    assert_eq!(handshake(1).check(&hello, &appended).unwrap_err().code, HelloRefusal::WIPED);
}

#[test]
fn a_replaced_node_is_a_member_until_the_change_is_committed() {
    let before = members();
    let infos = before.members().iter().filter(|member| member.id.number() != 2);
    let other = MemberInfo { incarnation: Some(Incarnation(9)), ..before.members()[1].clone() };
    let after = before.followed_by(infos.cloned().chain([other]).collect());
    let hello = handshake(2).hello(NodeId::new(1), &formed(&before, 20));
    let appended = LocalState { members: Some((Index(9), &after)), ..formed(&before, 20) };
    assert_eq!(handshake(1).check(&hello, &appended), Ok(Relation::Members));
    let committed = LocalState { settled: Some((Index(9), &after)), ..appended };
    assert_eq!(handshake(1).check(&hello, &committed).unwrap_err().code, HelloRefusal::REMOVED);
}

#[test]
fn another_incarnation_is_refused_unless_it_has_more_of_the_log_or_nothing_is_kept() {
    let another = |hello: &mut Hello| hello.party.member = Some(member(2, 9));
    let ahead = |hello: &mut Hello| hello.party.last = LogId::new(Term(4), Index(21));
    assert_eq!(checked(another), Err(HelloRefusal::WIPED));
    let newer = |hello: &mut Hello| {
        another(hello);
        ahead(hello);
    };
    assert_eq!(checked(newer), Ok(Relation::Members), "this node may be the one that lags");
    let empty = |hello: &mut Hello| {
        newer(hello);
        hello.party.cluster = None;
    };
    assert_eq!(checked(empty), Err(HelloRefusal::WIPED), "it can't have more of the log");
    let members = members();
    let local = formed(&members, 20);
    let mut hello = handshake(2).hello(NodeId::new(1), &local);
    another(&mut hello);
    let mut keeps_nothing = handshake(1);
    keeps_nothing.me.keeps_nothing = true;
    assert_eq!(keeps_nothing.check(&hello, &local), Ok(Relation::Members));
}

#[test]
fn different_files_keep_a_cluster_from_forming_and_do_not_matter_later() {
    let mut hello = handshake(2).hello(NodeId::new(1), &unformed());
    assert_eq!(handshake(1).check(&hello, &unformed()), Ok(Relation::Bootstrapping));
    hello.party.nodes_hash = 6;
    let refused = handshake(1).check(&hello, &unformed()).unwrap_err();
    assert_eq!(refused.code, HelloRefusal::WRONG_NODES);
    assert_eq!(checked(|hello| hello.party.nodes_hash = 6), Ok(Relation::Members));
}

#[test]
fn a_node_that_waits_to_be_added_says_so_to_one_with_another_file() {
    let mut waits = handshake(1);
    waits.me.joins = true;
    let mut hello = handshake(2).hello(NodeId::new(1), &unformed());
    assert_eq!(waits.check(&hello, &unformed()), Ok(Relation::Bootstrapping));
    hello.party.nodes_hash = 6;
    let refused = waits.check(&hello, &unformed()).unwrap_err();
    assert_eq!(refused.code, HelloRefusal::WRONG_NODES);
    assert!(refused.text.contains("node 1 is itself waiting"), "{}", refused.text);
}

#[test]
fn only_nodes_that_restore_the_same_snapshot_or_none_form_a_cluster() {
    let snapshot =
        |hash| Some(SnapshotId { last: LogId::new(Term(3), Index(500)), bytes: 9000, hash });
    let restoring = |number, restores| {
        let me = LocalNode { restores, ..handshake(number).me().clone() };
        Handshake::new(me)
    };
    let all = [None, snapshot(1), snapshot(2)];
    for (mine, yours) in all.iter().flat_map(|one| all.map(|other| (*one, other))) {
        let hello = restoring(2, yours).hello(NodeId::new(1), &unformed());
        let checked = restoring(1, mine).check(&hello, &unformed());
        if mine == yours {
            assert_eq!(checked, Ok(Relation::Bootstrapping));
            continue;
        }
        let refused = checked.unwrap_err();
        assert_eq!(refused.code, HelloRefusal::WRONG_SNAPSHOT);
        assert!(refused.text.contains("--restore and the same file"), "{}", refused.text);
    }
    // A node in a cluster neither says what it restored nor asks.
    let members = members();
    let hello = restoring(2, snapshot(1)).hello(NodeId::new(1), &formed(&members, 600));
    assert_eq!(hello.party.restores, None);
    let hello = restoring(2, snapshot(1)).hello(NodeId::new(1), &unformed());
    assert_eq!(handshake(1).check(&hello, &formed(&members, 600)), Ok(Relation::Bootstrapping));
}

#[test]
fn nodes_of_two_clusters_exchange_bootstraps_if_one_cluster_is_undecided() {
    let members = members();
    let lonely = |hello: &mut Hello| {
        hello.party.cluster = Some(ClusterId(8));
        hello.party.last = LogId::new(Term::ZERO, Index(1));
    };
    assert_eq!(checked(lonely), Ok(Relation::Bootstrapping));
    let mut hello = handshake(2).hello(NodeId::new(1), &formed(&members, 20));
    hello.party.cluster = Some(ClusterId(8));
    assert_eq!(handshake(1).check(&hello, &formed(&members, 1)), Ok(Relation::Bootstrapping));
}

#[test]
fn an_earlier_start_and_a_copy_are_refused_and_a_later_start_is_not() {
    let members = members();
    let local = formed(&members, 20);
    let mut one = handshake(1);
    let mut say = |boot, start| {
        let mut hello = handshake(2).hello(NodeId::new(1), &local);
        hello.party.boot = Boot(boot);
        hello.party.start = StartNumber(start);
        one.check(&hello, &local).map_err(|refused| refused.code)
    };
    assert_eq!(say(3, 77), Ok(Relation::Members));
    assert_eq!(say(3, 77), Ok(Relation::Members), "the same start may call again");
    assert_eq!(say(3, 78), Err(HelloRefusal::CLONE));
    assert_eq!(say(2, 76), Err(HelloRefusal::REGRESSED));
    assert_eq!(say(4, 79), Ok(Relation::Members));
    assert_eq!(say(3, 77), Err(HelloRefusal::REGRESSED));
}

#[test]
fn a_member_that_has_lost_acknowledged_entries_is_recognised() {
    let members = members();
    let local = formed(&members, 20);
    let says = |boot: u64, term: u64, last: u64| {
        let mut one = handshake(1);
        let peer = PeerMatch { member: member(2, 100), matched: Index(15), boot: Boot(2) };
        one.learn((Term(4), Index(10)), &[peer], &members);
        let mut hello = handshake(2).hello(NodeId::new(1), &local);
        hello.party.boot = Boot(boot);
        hello.party.term = Term(term);
        hello.party.last = LogId::new(Term(term), Index(last));
        one.check(&hello, &local).map_err(|refused| refused.code)
    };
    assert_eq!(says(2, 4, 15), Ok(Relation::Members));
    assert_eq!(says(1, 4, 15), Err(HelloRefusal::REGRESSED), "an earlier boot");
    assert_eq!(says(3, 3, 15), Err(HelloRefusal::REGRESSED), "an earlier term");
    assert_eq!(says(3, 4, 14), Err(HelloRefusal::REGRESSED), "a shorter log in that term");
    assert_eq!(says(3, 5, 12), Ok(Relation::Members), "only uncommitted entries were replaced");
    assert_eq!(says(3, 5, 9), Err(HelloRefusal::REGRESSED), "less than what is committed");
}

#[test]
fn a_client_may_leave_out_the_cluster_but_must_not_name_another_one() {
    let client = |cluster| {
        checked(|hello| {
            hello.purpose = Purpose::Client;
            hello.party.member = None;
            hello.party.cluster = cluster;
            hello.party.cluster_name = String::new();
        })
    };
    assert_eq!(client(None), Ok(Relation::Members));
    assert_eq!(client(Some(CLUSTER)), Ok(Relation::Members));
    assert_eq!(client(Some(ClusterId(8))), Err(HelloRefusal::WRONG_CLUSTER));
}

#[test]
fn a_node_that_is_shutting_down_admits_no_one() {
    let members = members();
    let local = LocalState { is_stopping: true, ..formed(&members, 20) };
    let hello = handshake(2).hello(NodeId::new(1), &local);
    let refused = handshake(1).check(&hello, &local).unwrap_err();
    assert_eq!(refused.code, HelloRefusal::STOPPING);
}
