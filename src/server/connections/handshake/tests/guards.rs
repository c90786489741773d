//! The checks that protect the data: lost state, copied directories, and refusals that count.

use raft_model::{Incarnation, MemberInfo, MemberRole, PeerMatch};

use super::super::witness::{HELLO_DELAY, MAX_NON_MEMBERS};
use super::started;
use crate::connections::handshake::*;

fn member(number: u16) -> Member {
    let id = NodeId::new(number).unwrap();
    Member { id, incarnation: Incarnation(100 + u128::from(number)) }
}

fn handshake(number: u16, boot: u64) -> Handshake {
    started(member(number), boot)
}

fn local_state(term: u64, last: u64) -> LocalState<'static> {
    LocalState {
        cluster: Some((ClusterId(7), Epoch(1))),
        term: Term(term),
        last: LogId::new(Term(term), Index(last)),
        ..LocalState::default()
    }
}

fn learn(handshake: &mut Handshake, term: u64, commit: u64, matched: u64) {
    let peer = PeerMatch { member: member(2), matched: Index(matched), boot: Boot(1) };
    handshake.learn((Term(term), Index(commit)), &[peer], &Configuration::default());
}

/// What node 1 says to the second boot of node 2, whose log ends here.
fn verdict(handshake: &mut Handshake, term: u64, last: u64) -> Option<HelloRefusal> {
    verdict_of_boot(handshake, 2, term, last)
}

fn verdict_of_boot(
    handshake: &mut Handshake,
    boot: u64,
    term: u64,
    last: u64,
) -> Option<HelloRefusal> {
    let hello = self::handshake(2, boot).hello(Some(member(1).id), &local_state(term, last));
    handshake.check(&hello, &local_state(9, 50)).err().map(|refused| refused.code)
}

#[test]
fn a_replaced_entry_is_not_lost_though_others_are_committed_at_its_index() {
    let mut handshake = handshake(1, 1);
    learn(&mut handshake, 3, 5, 10);
    assert_eq!(verdict(&mut handshake, 4, 6), None);
    assert_eq!(verdict(&mut handshake, 4, 4), Some(HelloRefusal::REGRESSED));
    assert_eq!(verdict(&mut handshake, 3, 9), Some(HelloRefusal::REGRESSED));
    assert_eq!(verdict(&mut handshake, 2, 10), Some(HelloRefusal::REGRESSED));
}

#[test]
fn a_leader_that_has_not_heard_a_member_keeps_what_was_known_of_it() {
    let mut handshake = handshake(1, 1);
    learn(&mut handshake, 3, 8, 10);
    learn(&mut handshake, 4, 8, 0);
    assert_eq!(verdict(&mut handshake, 3, 9), Some(HelloRefusal::REGRESSED));
    learn(&mut handshake, 5, 3, 3);
    assert_eq!(verdict(&mut handshake, 5, 7), Some(HelloRefusal::REGRESSED));
    assert_eq!(verdict(&mut handshake, 5, 8), None);
}

#[test]
fn a_hello_that_was_overtaken_by_a_report_about_its_start_may_be_repeated() {
    let mut handshake = handshake(1, 1);
    learn(&mut handshake, 3, 10, 10);
    let says = |handshake: &mut Handshake, last| verdict_of_boot(handshake, 1, 3, last);
    assert_eq!(says(&mut handshake, 9), Some(HelloRefusal::OUTDATED));
    learn(&mut handshake, 3, 12, 12);
    assert_eq!(says(&mut handshake, 10), None, "it has all that was known at the first refusal");
    learn(&mut handshake, 3, 15, 15);
    assert_eq!(says(&mut handshake, 12), None, "an admitted start can't lose anything");
}

#[test]
fn a_member_that_still_lacks_entries_when_it_repeats_its_hello_has_lost_them() {
    let mut handshake = handshake(1, 1);
    learn(&mut handshake, 3, 10, 10);
    let says = |handshake: &mut Handshake, last| verdict_of_boot(handshake, 1, 3, last);
    assert_eq!(says(&mut handshake, 9), Some(HelloRefusal::OUTDATED));
    assert_eq!(
        says(&mut handshake, 9),
        Some(HelloRefusal::OUTDATED),
        "this hello may be older than the refusal"
    );
    handshake.set_time(Time::ZERO + HELLO_DELAY);
    assert_eq!(says(&mut handshake, 9), Some(HelloRefusal::REGRESSED));
    assert_eq!(says(&mut handshake, 9), Some(HelloRefusal::REGRESSED));
}

#[test]
fn a_node_that_calls_itself_learns_it_and_may_go_on() {
    let mut handshake = handshake(1, 1);
    let hello = handshake.hello(Some(member(2).id), &local_state(3, 10));
    let refused = handshake.check(&hello, &local_state(3, 10)).unwrap_err();
    assert_eq!(refused.code, HelloRefusal::SAME_NODE);
    assert!(refused.text.contains("itself"), "{}", refused.text);
    let clone = reject(HelloRefusal::CLONE, String::new());
    let answer = handshake.answer(&hello, &local_state(3, 10), Some(&clone));
    assert!(!handshake.is_guard_refusal(Some(member(2).id), &answer));
}

#[test]
fn of_nodes_that_are_no_members_the_latest_are_remembered() {
    let mut handshake = handshake(1, 1);
    let mut hear = |number| {
        let hello = self::handshake(number, 1).hello(Some(member(1).id), &local_state(3, 10));
        assert!(handshake.check(&hello, &local_state(3, 10)).is_ok());
    };
    (2..100).for_each(&mut hear);
    (3..2 + MAX_NON_MEMBERS as u16).rev().for_each(&mut hear);
    let known: Vec<Member> = handshake.starts.keys().copied().collect();
    let mut expected: Vec<Member> = (3..2 + MAX_NON_MEMBERS as u16).map(member).collect();
    expected.push(member(99));
    assert_eq!(known, expected);
}

#[test]
fn match_indexes_are_kept_of_members_and_of_the_nodes_in_the_latest_report() {
    let mut handshake = handshake(1, 1);
    let info = MemberInfo {
        id: member(2).id,
        incarnation: Some(member(2).incarnation),
        standing: MemberRole::Voter,
        address: String::new(),
    };
    let members = Configuration::new(vec![info]);
    for number in 2..100 {
        let peer = PeerMatch { member: member(number), matched: Index(5), boot: Boot(1) };
        handshake.learn((Term(3), Index(5)), &[peer], &members);
    }
    let known: Vec<Member> = handshake.matches.keys().copied().collect();
    assert_eq!(known, [member(2), member(99)]);
    // A heartbeat without a report changes nothing.
    handshake.learn((Term(3), Index(6)), &[], &members);
    let known: Vec<Member> = handshake.matches.keys().copied().collect();
    assert_eq!(known, [member(2), member(99)]);
}

#[test]
fn entries_that_were_acknowledged_before_any_commit_may_be_given_up() {
    let mut handshake = handshake(1, 1);
    learn(&mut handshake, 3, 1, 2);
    assert_eq!(verdict(&mut handshake, 3, 1), None);
    learn(&mut handshake, 3, 2, 2);
    assert_eq!(verdict(&mut handshake, 3, 1), Some(HelloRefusal::REGRESSED));
}

#[test]
fn only_refusals_by_a_node_in_a_cluster_protect_the_data() {
    let (me, other) = (handshake(1, 1), handshake(2, 1));
    let unformed = LocalState::default();
    let hello = me.hello(Some(member(2).id), &unformed);
    let wiped = reject(HelloRefusal::WIPED, String::new());
    let from_unformed = other.answer(&hello, &unformed, Some(&wiped));
    assert!(!me.is_guard_refusal(Some(member(2).id), &from_unformed));
    let from_formed = other.answer(&hello, &local_state(3, 10), Some(&wiped));
    assert!(me.is_guard_refusal(Some(member(2).id), &from_formed));
}
