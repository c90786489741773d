//! Tests of the handshake checks that protect the data: lost state, copied directories, and which
//! rejections can make a node exit.
//!
//! A peer that has lost acknowledged state is rejected as `OUTDATED`, since its hello may only have
//! been delayed.

use std::time::Duration;

use raft_model::{Incarnation, MAX_MEMBERS, MemberInfo, MemberRole, PeerMatch};
use raft_wire::PeerState;

use super::super::rollback_detection::MAX_NON_MEMBERS;
use super::new_handshaker;
use crate::connections::handshake::*;

fn member(node_id: u16) -> Member {
    let id = NodeId::new(node_id).unwrap();
    Member { id, incarnation: Incarnation(100 + u128::from(node_id)) }
}

fn handshaker(node_id: u16, boot: u64) -> Handshaker {
    new_handshaker(member(node_id), boot)
}

fn local_state(term: u64, last_index: u64) -> LocalState<'static> {
    LocalState {
        cluster: Some((ClusterId(7), Epoch(1))),
        term: Term(term),
        last_log_id: LogId::new(Term(term), Index(last_index)),
        ..LocalState::default()
    }
}

/// Records a leader's report that node 2, in its first boot, has acknowledged entries up to
/// `match_index`.
fn record_progress(handshaker: &mut Handshaker, term: u64, commit_index: u64, match_index: u64) {
    let peer = PeerMatch { member: member(2), matched: Index(match_index), boot: Boot(1) };
    handshaker.record_progress(Term(term), Index(commit_index), &[peer], &Configuration::default());
}

/// Node 1's rejection, if any, of the second boot of node 2, whose log ends at `last_index` in
/// `term`.
fn rejection_after_restart(
    handshaker: &mut Handshaker,
    term: u64,
    last_index: u64,
) -> Option<HelloRejection> {
    rejection_for_boot(handshaker, 2, term, last_index)
}

fn rejection_for_boot(
    handshaker: &mut Handshaker,
    boot: u64,
    term: u64,
    last_index: u64,
) -> Option<HelloRejection> {
    let hello =
        self::handshaker(2, boot).build_hello(Some(member(1).id), &local_state(term, last_index));
    handshaker.check_hello(&hello, &local_state(9, 50)).err().map(|error| error.code)
}

#[test]
fn overwritten_uncommitted_entries_do_not_count_as_lost() {
    let mut handshaker = handshaker(1, 1);
    record_progress(&mut handshaker, 3, 5, 10);
    assert_eq!(rejection_after_restart(&mut handshaker, 4, 6), None);
    assert_eq!(rejection_after_restart(&mut handshaker, 4, 4), Some(HelloRejection::OUTDATED));
    assert_eq!(rejection_after_restart(&mut handshaker, 3, 9), Some(HelloRejection::OUTDATED));
    assert_eq!(rejection_after_restart(&mut handshaker, 2, 10), Some(HelloRejection::OUTDATED));
}

#[test]
fn empty_node_admits_a_member_after_its_clone() {
    let mut empty_node = handshaker(1, 1);
    for boot in [2, 1] {
        let hello = handshaker(2, boot).build_hello(Some(member(1).id), &local_state(3, 9));
        assert_eq!(empty_node.check_hello(&hello, &LocalState::default()).err(), None);
    }
}

#[test]
fn known_progress_survives_leader_that_cannot_reach_member() {
    let mut handshaker = handshaker(1, 1);
    record_progress(&mut handshaker, 3, 8, 10);
    record_progress(&mut handshaker, 4, 8, 0);
    assert_eq!(rejection_after_restart(&mut handshaker, 3, 9), Some(HelloRejection::OUTDATED));
    record_progress(&mut handshaker, 5, 3, 3);
    assert_eq!(rejection_after_restart(&mut handshaker, 5, 7), Some(HelloRejection::OUTDATED));
    assert_eq!(rejection_after_restart(&mut handshaker, 5, 8), None);
}

#[test]
fn hello_overtaken_by_progress_report_can_be_retried() {
    let mut handshaker = handshaker(1, 1);
    record_progress(&mut handshaker, 3, 10, 10);
    let check =
        |handshaker: &mut Handshaker, last_index| rejection_for_boot(handshaker, 1, 3, last_index);
    assert_eq!(check(&mut handshaker, 9), Some(HelloRejection::OUTDATED));
    record_progress(&mut handshaker, 3, 12, 12);
    assert_eq!(
        check(&mut handshaker, 10),
        None,
        "the log has everything known at the first rejection"
    );
    record_progress(&mut handshaker, 3, 15, 15);
    assert_eq!(check(&mut handshaker, 12), None, "an admitted process can't lose state");
}

#[test]
fn known_progress_is_cleared_only_by_a_state_that_cannot_be_delayed() {
    let clears_progress = |elapsed: Duration, term, last_index| {
        let mut handshaker = handshaker(1, 1);
        record_progress(&mut handshaker, 2, 10, 10);
        let advanced_at = Time::ZERO + MAX_HELLO_DELAY;
        // A repeated report is no new acknowledgement.
        for now in [advanced_at, advanced_at + elapsed] {
            handshaker.set_time(now);
            record_progress(&mut handshaker, 3, 8, 8);
        }
        let last = LogId::new(Term(term), Index(last_index));
        let state = PeerState { term: Term(term), last, ..PeerState::default() };
        handshaker.clear_contradicted_progress(member(2), &state, MAX_HELLO_DELAY);
        rejection_after_restart(&mut handshaker, 3, 7).is_none()
    };
    let soon = MAX_HELLO_DELAY / 2;
    assert!(!clears_progress(soon, 2, 9), "from an earlier term");
    assert!(!clears_progress(soon, 3, 7), "from before the latest acknowledgement");
    assert!(!clears_progress(MAX_HELLO_DELAY, 4, 10), "no contradiction");
    assert!(clears_progress(soon, 3, 8), "has the latest acknowledged entry, but not entry 10");
    assert!(clears_progress(soon, 4, 7), "from a later term");
    assert!(clears_progress(MAX_HELLO_DELAY, 2, 7), "too late to have been overtaken");
}

#[test]
fn reports_of_deposed_leaders_keep_later_progress_in_bounded_memory() {
    let report_other_node = |handshaker: &mut Handshaker, term: u16| {
        let peer = PeerMatch { member: member(term), matched: Index(5), boot: Boot(1) };
        handshaker.record_progress(Term(term.into()), Index(5), &[peer], &Configuration::default());
    };
    let mut handshaker = handshaker(1, 1);
    record_progress(&mut handshaker, 200, 10, 10);
    report_other_node(&mut handshaker, 199);
    assert_eq!(rejection_after_restart(&mut handshaker, 200, 9), Some(HelloRejection::OUTDATED));
    for term in (3..199).rev() {
        report_other_node(&mut handshaker, term);
        assert!(handshaker.peer_progress.len() <= MAX_MEMBERS as usize + 1);
    }
}

#[test]
fn member_that_stays_behind_is_rejected_until_it_is_in_doubt() {
    let mut handshaker = handshaker(1, 1);
    record_progress(&mut handshaker, 3, 10, 10);
    let check =
        |handshaker: &mut Handshaker, last_index| rejection_for_boot(handshaker, 1, 3, last_index);
    assert_eq!(check(&mut handshaker, 9), Some(HelloRejection::OUTDATED));
    assert_eq!(
        check(&mut handshaker, 9),
        Some(HelloRejection::OUTDATED),
        "this hello may predate the rejection"
    );
    handshaker.set_time(Time::ZERO + MAX_HELLO_DELAY);
    assert_eq!(check(&mut handshaker, 9), Some(HelloRejection::OUTDATED));
    let hello = self::handshaker(2, 1).build_hello(None, &local_state(3, 9));
    let in_doubt = PeerState { is_in_doubt: true, ..PeerState::default() };
    let result = handshaker.check_hello(&hello, &local_state(9, 50).with_peer(Some(&in_doubt)));
    assert_eq!(result, Ok(PeerRelation::SameCluster));
}

#[test]
fn dialing_self_is_detected_and_not_fatal() {
    let mut handshaker = handshaker(1, 1);
    let hello = handshaker.build_hello(Some(member(2).id), &local_state(3, 10));
    let error = handshaker.check_hello(&hello, &local_state(3, 10)).unwrap_err();
    assert_eq!(error.code, HelloRejection::SAME_NODE);
    assert!(error.message.contains("itself"), "{}", error.message);
    let clone_error = reject(HelloRejection::CLONE, String::new());
    let reply = handshaker.build_reply(&hello, &local_state(3, 10), Some(&clone_error));
    assert!(!handshaker.is_safety_rejection(Some(member(2).id), &reply));
}

#[test]
fn only_most_recent_non_members_are_remembered() {
    let mut handshaker = handshaker(1, 1);
    let mut accept_hello = |node_id| {
        let hello =
            self::handshaker(node_id, 1).build_hello(Some(member(1).id), &local_state(3, 10));
        assert!(handshaker.check_hello(&hello, &local_state(3, 10)).is_ok());
    };
    (2..100).for_each(&mut accept_hello);
    // Refill all slots but one, which node 99 keeps as the most recent of the first round.
    (3..2 + MAX_NON_MEMBERS as u16).rev().for_each(&mut accept_hello);
    let known: Vec<Member> = handshaker.starts.keys().copied().collect();
    let mut expected: Vec<Member> = (3..2 + MAX_NON_MEMBERS as u16).map(member).collect();
    expected.push(member(99));
    assert_eq!(known, expected);
}

#[test]
fn match_indexes_are_kept_for_members_and_nodes_in_latest_report() {
    let mut handshaker = handshaker(1, 1);
    let info = MemberInfo {
        id: member(2).id,
        incarnation: Some(member(2).incarnation),
        standing: MemberRole::Voter,
        address: String::new(),
    };
    let members = Configuration::new(vec![info]);
    for node_id in 2..100 {
        let peer = PeerMatch { member: member(node_id), matched: Index(5), boot: Boot(1) };
        handshaker.record_progress(Term(3), Index(5), &[peer], &members);
    }
    let known: Vec<Member> = handshaker.peer_progress.keys().copied().collect();
    assert_eq!(known, [member(2), member(99)]);
    // A heartbeat without a report changes nothing.
    handshaker.record_progress(Term(3), Index(6), &[], &members);
    let known: Vec<Member> = handshaker.peer_progress.keys().copied().collect();
    assert_eq!(known, [member(2), member(99)]);
}

#[test]
fn entries_acknowledged_before_first_commit_may_be_discarded() {
    let mut handshaker = handshaker(1, 1);
    record_progress(&mut handshaker, 3, 1, 2);
    assert_eq!(rejection_after_restart(&mut handshaker, 3, 1), None);
    record_progress(&mut handshaker, 3, 2, 2);
    assert_eq!(rejection_after_restart(&mut handshaker, 3, 1), Some(HelloRejection::OUTDATED));
}

#[test]
fn safety_rejection_must_come_from_a_node_in_a_cluster() {
    let (local, peer) = (handshaker(1, 1), handshaker(2, 1));
    let no_cluster = LocalState::default();
    let hello = local.build_hello(Some(member(2).id), &no_cluster);
    let wiped = reject(HelloRejection::WIPED, String::new());
    let reply_without_cluster = peer.build_reply(&hello, &no_cluster, Some(&wiped));
    assert!(!local.is_safety_rejection(Some(member(2).id), &reply_without_cluster));
    let reply_from_member = peer.build_reply(&hello, &local_state(3, 10), Some(&wiped));
    assert!(local.is_safety_rejection(Some(member(2).id), &reply_from_member));
}

#[test]
fn member_is_not_accused_because_of_a_delayed_hello() {
    let local = local_state(9, 50);
    let hello = |boot, last| handshaker(2, boot).build_hello(None, &local_state(3, last));
    let mut handshaker = handshaker(1, 1);
    let peer = PeerMatch { member: member(2), matched: Index(10), boot: Boot(2) };
    handshaker.record_progress(Term(3), Index(10), &[peer], &Configuration::default());
    handshaker.check_hello(&hello(3, 10), &local).unwrap();
    for (boot, last) in [(1, 5), (1, 10), (2, 5), (2, 10), (3, 5)] {
        let error = handshaker.check_hello(&hello(boot, last), &local).unwrap_err();
        assert_eq!(error.code, HelloRejection::OUTDATED, "{}", error.message);
    }
}

#[test]
fn copy_from_before_the_bootstrap_is_rejected_as_regressed() {
    let mut handshaker = handshaker(1, 1);
    assert_eq!(rejection_for_boot(&mut handshaker, 3, 3, 10), None);
    let hello = self::handshaker(2, 2).build_hello(None, &LocalState::default());
    let error = handshaker.check_hello(&hello, &local_state(9, 50)).unwrap_err();
    assert_eq!(error.code, HelloRejection::REGRESSED, "{}", error.message);
}
