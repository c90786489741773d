//! When a leadership transfer pauses writes. A *step* is a tenth of an election timeout.

use std::time::Duration;

use raft_model::events::RoleChangeReason;
use raft_model::{EntryKind, Index, MessageBody, Round, Term};

use super::{TestNode, member, voter};
use crate::{Config, Input, Output, RaftError, RequestToken};

const STEP: Duration = Duration::from_millis(50);

/// A leader with `lag` entries after its no-op, which node 2 has and node 3 lacks.
pub(super) fn leader(lag: u64) -> TestNode {
    let mut node = TestNode::new(Config::new(member(1)));
    node.handle(Input::Campaign);
    node.receive(2, 0, MessageBody::PreVoteReply { candidate_term: Term(1), granted: true });
    node.receive(2, 1, MessageBody::VoteReply { granted: true });
    node.acknowledge(3, 1);
    node.write(lag);
    node.acknowledge_all(2);
    node
}

impl TestNode {
    fn last_index(&self) -> u64 {
        self.raft.last_log_id().index.0
    }

    fn is_paused(&self) -> bool {
        self.raft.proposal_error(50) == Some(RaftError::TransferInProgress)
    }

    #[track_caller]
    fn write(&mut self, count: u64) {
        let mut permit = self.raft.start_run(self.now).unwrap();
        for _ in 0..count {
            self.raft.append(&mut permit, EntryKind::COMMAND, 50).unwrap();
        }
        self.drain_outputs();
    }

    fn acknowledge(&mut self, from: u16, index: u64) {
        let (matched, durable, pledge) = (Index(index), Index(index), Duration::ZERO);
        self.receive(
            from,
            1,
            MessageBody::HeartbeatReply { round: Round(1), matched, durable, pledge },
        );
    }

    fn acknowledge_all(&mut self, from: u16) {
        self.acknowledge(from, self.last_index());
    }

    fn decline(&mut self, from: u16) {
        self.receive(from, 1, MessageBody::VoteReply { granted: false });
        self.acknowledge_all(from);
    }

    /// Commits ten entries in each step, while node 3 stays at `index`.
    #[track_caller]
    fn serve(&mut self, steps: u32, index: u64) {
        for _ in 0..steps {
            self.write(10);
            self.advance(STEP);
            self.acknowledge_all(2);
            self.acknowledge(3, index);
        }
    }

    fn transfer(&mut self, token: u64, to: Option<u16>) {
        let (token, to) = (RequestToken(token), to.map(|id| member(id).id));
        self.handle(Input::TransferLeadership {
            token,
            to,
            reason: RoleChangeReason::ClientRequest,
        });
    }

    fn is_rejected(&self, token: u64, reason: RaftError) -> bool {
        self.outputs.contains(&Output::Rejected { token: RequestToken(token), reason })
    }

    #[track_caller]
    fn assert_hands_over_to(&mut self, target: u16) {
        self.acknowledge_all(target);
        assert!(self.is_paused() && self.has_sent(target, &MessageBody::TimeoutNow));
    }
}

#[test]
fn writes_continue_until_target_has_nearly_caught_up() {
    let mut node = leader(1500);
    node.transfer(1, Some(3));
    node.serve(30, 1);
    node.serve(1, 1501);
    node.serve(1, node.last_index());
    assert!(node.is_paused());
    node.assert_hands_over_to(3);
    node.receive(3, 2, MessageBody::Vote { last: node.raft.last_log_id(), transfer: true });
    assert!(node.outputs.contains(&Output::LeadershipTransferred(RequestToken(1))));
}

#[test]
fn transfer_to_stuck_or_slow_target_fails_without_a_pause() {
    for (lag, entries_per_step) in [(1, 0), (1500, 10), (4, 1)] {
        let mut node = leader(lag);
        node.transfer(1, Some(3));
        (1..=80).for_each(|step| node.serve(1, 1 + step * entries_per_step));
        assert!(node.is_rejected(1, RaftError::TransferFailed));
    }
}

#[test]
fn transfer_to_silent_target_fails_early() {
    let mut node = leader(1);
    node.transfer(1, Some(3));
    for _ in 0..10 {
        node.write(1);
        node.acknowledge_all(2);
        node.advance(STEP);
    }
    assert!(node.is_rejected(1, RaftError::TransferFailed));
}

#[test]
fn target_that_always_trails_under_load_takes_over_after_one_round() {
    let mut node = leader(2000);
    node.transfer(1, Some(3));
    node.write(2000);
    node.serve(1, 2001);
    assert!(node.is_paused());
    node.assert_hands_over_to(3);
}

#[test]
fn target_that_is_as_slow_as_the_quorum_takes_over() {
    let mut node = leader(0);
    node.write(10);
    node.transfer(1, Some(3));
    node.write(10);
    node.advance(7 * STEP);
    node.acknowledge(3, 11);
    assert!(node.is_paused());
    node.advance(7 * STEP);
    node.assert_hands_over_to(3);
}

#[test]
fn writes_continue_while_target_declines() {
    for to in [None, Some(3)] {
        let mut node = leader(0);
        node.decline(2);
        node.transfer(1, to);
        node.decline(3);
        node.write(1);
        node.decline(3);
        node.write(1);
        node.outputs.clear();
        node.assert_hands_over_to(3);
    }
}

#[test]
fn target_that_declines_repeatedly_cannot_prolong_the_transfer() {
    let mut node = leader(0);
    node.transfer(1, Some(3));
    for _ in 0..90 {
        node.decline(3);
        node.advance(STEP);
        node.acknowledge_all(3);
    }
    assert!(node.is_rejected(1, RaftError::TransferFailed));
}

#[test]
fn client_waits_until_its_deadline_for_a_target_with_an_apply_backlog() {
    for (backlog_steps, succeeds) in [(100, true), (200, false)] {
        let mut node = leader(0);
        node.decline(2);
        node.decline(3);
        node.transfer(1, None);
        let deadline = node.now + 200 * STEP;
        node.handle(Input::TransferDeadline { token: RequestToken(1), deadline });
        for _ in 0..backlog_steps {
            node.advance(STEP);
            node.decline(2);
            node.decline(3);
        }
        assert_eq!(node.is_rejected(1, RaftError::TransferFailed), !succeeds);
        node.acknowledge_all(3);
        assert_eq!(node.is_paused(), succeeds);
    }
}

#[test]
fn writes_resume_if_only_a_lagging_target_remains() {
    let mut node = leader(1500);
    node.transfer(1, None);
    assert!(node.is_paused());
    node.handle(Input::Disconnected(member(2)));
    node.write(1);
    node.assert_hands_over_to(3);
}

#[test]
fn leader_that_must_leave_does_not_wait_for_named_target() {
    let mut node = leader(1);
    node.transfer(1, Some(3));
    node.transfer(2, None);
    assert!(node.is_rejected(1, RaftError::TransferFailed));
    node.assert_hands_over_to(2);

    let mut node = leader(0);
    node.is_disk_stalled = true;
    node.write(2);
    node.acknowledge(3, 2);
    node.acknowledge_all(2);
    node.transfer(1, Some(3));
    node.handle(Input::DiskWaiting(10 * STEP));
    node.assert_hands_over_to(2);
}

#[test]
fn leader_with_stalled_disk_steps_down_although_all_peers_decline() {
    let mut node = leader(0);
    node.is_disk_stalled = true;
    for _ in 0..10 {
        node.write(1);
        node.decline(2);
        node.decline(3);
        node.handle(Input::DiskWaiting(10 * STEP));
        node.advance(STEP);
    }
    assert_eq!(node.raft.leadership_term(), None);
}

#[test]
fn removed_leader_serves_until_any_voter_has_caught_up() {
    let mut node = leader(0);
    let (token, members) = (RequestToken(1), vec![voter(2), voter(3)]);
    node.handle(Input::ChangeMembership {
        token,
        expected_index: Index::ZERO,
        members,
        author: None,
    });
    for _ in 0..2 {
        let index = node.last_index();
        node.write(1);
        node.acknowledge(2, index);
        node.acknowledge(3, index);
    }
    assert_eq!(node.raft.status().transfer_target, Some(member(3)));
    node.write(1);
    node.assert_hands_over_to(2);
}

#[test]
fn transfer_fails_before_the_deadline_of_its_request() {
    for (steps, is_handing_over) in [(4, false), (40, false), (8, true)] {
        let mut node = leader(1);
        node.transfer(1, Some(3));
        let deadline = node.now + steps * STEP;
        node.handle(Input::TransferDeadline { token: RequestToken(1), deadline });
        let match_index = if is_handing_over { 2 } else { 1 };
        node.write(1);
        node.acknowledge(3, match_index);
        assert_eq!(node.is_paused(), is_handing_over);
        while !node.is_rejected(1, RaftError::TransferFailed) {
            node.acknowledge_all(2);
            node.acknowledge(3, match_index);
            node.advance(STEP);
            assert!(node.now < deadline);
        }
        node.acknowledge_all(3);
        assert!(!node.is_paused() && !node.has_sent(3, &MessageBody::TimeoutNow));
    }
}

#[test]
fn deadline_fails_neither_another_transfer_nor_one_whose_target_campaigns() {
    for (lag, token) in [(1, RequestToken(2)), (0, RequestToken(1))] {
        let mut node = leader(lag);
        node.transfer(1, Some(3));
        node.handle(Input::TransferDeadline { token, deadline: node.now + STEP });
        node.advance(2 * STEP);
        node.assert_hands_over_to(3);
    }
}

#[test]
fn target_has_a_whole_timeout_to_campaign_however_late_it_catches_up() {
    let timeout_steps =
        (Config::new(member(1)).election_timeout.as_millis() / STEP.as_millis()) as u32;
    for (delay_steps, declines) in (0..timeout_steps).flat_map(|it| [(it, false), (it, true)]) {
        let mut node = leader(1);
        node.transfer(1, Some(3));
        let deadline = node.now + 100 * STEP;
        node.handle(Input::TransferDeadline { token: RequestToken(1), deadline });
        node.write(1);
        node.acknowledge(3, 2);
        let wait = |node: &mut TestNode, steps| {
            for _ in 0..steps {
                node.acknowledge_all(2);
                node.advance(STEP);
            }
        };
        if declines {
            node.assert_hands_over_to(3);
            node.decline(3);
        }
        wait(&mut node, delay_steps);
        node.assert_hands_over_to(3);
        wait(&mut node, timeout_steps - 1);
        assert!(node.is_paused(), "writes resume during the election, after {delay_steps} steps");
        wait(&mut node, 1);
        assert!(node.is_rejected(1, RaftError::TransferFailed) && !node.is_paused());
    }
}

#[test]
fn higher_term_during_catch_up_is_not_a_successful_transfer() {
    let mut node = leader(1);
    node.transfer(1, Some(3));
    node.receive(2, 2, MessageBody::Vote { last: node.raft.last_log_id(), transfer: true });
    assert!(node.is_rejected(1, RaftError::LeadershipLost));
}

#[test]
fn backlog_handoff_does_not_wait_for_named_target() {
    let mut node = leader(1);
    node.raft.set_apply_backlog(true);
    node.transfer(1, Some(3));
    assert!(node.raft.needs_handoff());
    node.advance(3 * STEP);
    assert!(node.is_rejected(1, RaftError::TransferFailed));
    assert!(node.has_sent(2, &MessageBody::TimeoutNow));
}
