//! A follower whose own leader campaigns again.

use raft_model::{Boot, Index, LogId, LogTime, MessageBody, Round, Term};

use super::{TestNode, member};
use crate::{Config, Input};

/// A node that has just responded to node 2, the leader of term 5.
fn follower(lease_reads: bool, pre_vote: bool) -> TestNode {
    let mut node = TestNode::new(Config { lease_reads, pre_vote, ..Config::new(member(1)) });
    receive_heartbeat(&mut node, 2, 5);
    assert_eq!(node.raft.has_granted_lease(), lease_reads);
    node
}

fn receive_heartbeat(node: &mut TestNode, from: u16, term: u64) {
    let (round, commit, log_time) = (Round(1), Index::ZERO, LogTime(0));
    node.receive(from, term, MessageBody::Heartbeat { round, commit, log_time, levels: vec![] });
}

fn grants_pre_vote(node: &mut TestNode, from: u16, term: u64) -> bool {
    let candidate_term = Term(term);
    node.outputs.clear();
    node.receive(from, term - 1, MessageBody::PreVote { candidate_term, last: LogId::ORIGIN });
    node.has_sent(from, &MessageBody::PreVoteReply { candidate_term, granted: true })
}

fn grants_vote(node: &mut TestNode, from: u16, term: u64) -> bool {
    node.outputs.clear();
    node.receive(from, term, MessageBody::Vote { last: LogId::ORIGIN, transfer: false });
    node.has_sent(from, &MessageBody::VoteReply { granted: true })
}

#[test]
fn follower_grants_pre_vote_and_vote_only_to_its_leader() {
    let node = &mut follower(false, true);
    assert!(grants_pre_vote(node, 2, 6));
    assert!(!grants_pre_vote(node, 3, 6) && !grants_vote(node, 3, 6));
    receive_heartbeat(node, 2, 5);
    assert!(grants_vote(node, 2, 6), "a delayed heartbeat changes nothing");
    assert!(grants_vote(node, 2, 6), "the first response may have been lost");
    assert!(!grants_vote(node, 3, 7));
}

#[test]
fn follower_votes_for_its_leader_without_pre_vote() {
    assert!(grants_vote(&mut follower(false, false), 2, 6));
}

#[test]
fn delayed_requests_change_neither_leader_nor_lease() {
    let node = &mut follower(true, true);
    for term in [4, 5] {
        assert!(!grants_pre_vote(node, 2, term) && !grants_vote(node, 2, term));
    }
    assert_eq!(node.raft.term_and_leader(), (Term(5), Some(member(2))));
    assert!(node.raft.has_granted_lease());
    receive_heartbeat(node, 3, 6);
    assert!(!grants_pre_vote(node, 2, 7) && !grants_vote(node, 2, 7));
    assert_eq!(node.raft.term_and_leader(), (Term(6), Some(member(3))));
}

#[test]
fn lease_holds_against_another_process_with_the_identity_of_the_leader() {
    for (pre_vote, boot) in [(false, Boot(2)), (true, Boot(2)), (true, Boot(1))] {
        let node = &mut follower(true, pre_vote);
        node.handle(Input::Connected { peer: member(2), boot });
        receive_heartbeat(node, 2, 5);
        assert!(!grants_pre_vote(node, 2, 6) && !grants_vote(node, 2, 6));
    }
}
