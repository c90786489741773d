//! Keeps leadership away from a node with a *backlog*: one that replays its log after a start, or applies
//! committed entries late. Such a node could lead, but its clients would wait until it has applied everything.
//!
//! The caller decides whether this node has one. That changes only who stands for election and when, never
//! who gets a vote, so safety doesn't depend on it.
//!
//! 1. A follower with a backlog *declines* leadership: it sends its leader a refused vote before each answer
//!    to a heartbeat, and in answer to `TimeoutNow`. Leaders of earlier versions ignore that.
//! 2. When it loses its leader, it *holds back*: it lets a random election timeout pass before it stands.
//! 3. It may be elected all the same, for example because it has the newest log. It then transfers leadership
//!    as soon as a voter that doesn't decline has the whole log.

use raft_model::{LogId, Member, MessageBody, Term, Time};

use super::core::{Raft, Role};
use super::progress::Progress;
use super::timers::Timer;

pub(super) const REASON_APPLY_BACKLOG: &str = "the node has too much of its log left to apply";

/// What a leader knows of a member's backlog.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LeadershipReadiness {
    /// The member has neither declined nor answered a heartbeat of this leader.
    Unknown,
    /// It has declined since its last answer to a heartbeat.
    JustDeclined,
    /// It declined before that answer.
    Declined,
    /// It didn't decline before that answer, so it could serve clients.
    Ready,
}

impl LeadershipReadiness {
    pub(super) const fn after_heartbeat_reply(self) -> LeadershipReadiness {
        match self {
            LeadershipReadiness::JustDeclined => LeadershipReadiness::Declined,
            LeadershipReadiness::Unknown
            | LeadershipReadiness::Declined
            | LeadershipReadiness::Ready => LeadershipReadiness::Ready,
        }
    }

    pub(super) const fn has_declined(self) -> bool {
        matches!(self, LeadershipReadiness::JustDeclined | LeadershipReadiness::Declined)
    }
}

/// A request for a pre-vote that arrived while this node had a backlog and still heard its leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct EarlyPreVote {
    from: Member,
    candidate_term: Term,
    last_log_id: LogId,
    received_at: Time,
}

impl Raft {
    /// Says whether the state machine has so much left to apply that this node couldn't serve clients soon.
    /// A change may move [`Raft::deadline`].
    pub fn set_apply_backlog(&mut self, has_backlog: bool) {
        self.has_apply_backlog = has_backlog;
        if !has_backlog {
            self.resume_deferred_campaign();
        }
    }

    /// Tells the leader that this node can't take over, if it has a backlog or abstains.
    pub(super) fn maybe_decline_leadership(&mut self, leader: Member) {
        if self.has_apply_backlog || self.is_abstaining() {
            self.send(leader, MessageBody::VoteReply { granted: false });
        }
    }

    /// Gives up the leader without standing. Unless another node takes over, this one stands at the next
    /// timeout.
    pub(super) fn defer_campaign(&mut self) {
        let Role::Follower(follower_state) = &self.role else { return };
        let lost_leader = follower_state.leader;
        let early_pre_vote = follower_state.early_pre_vote;
        self.become_follower(self.durability.current_term(), None, REASON_APPLY_BACKLOG);
        if let Role::Follower(follower_state) = &mut self.role {
            follower_state.deferred_failover_from = lost_leader;
        }
        // In a succession, this node's own request would make an earlier candidate ask again. It sends
        // none, so it answers that candidate a second time.
        if let Some(EarlyPreVote { from, candidate_term, last_log_id, received_at }) =
            early_pre_vote
            && self.now < received_at + self.config.election_timeout
        {
            self.on_pre_vote(from, candidate_term, last_log_id);
        }
    }

    /// Lets a node that holds back join the succession at the next tick. In an ordinary round it would
    /// neither wait for a better candidate nor give way to one, and the two could split the votes.
    fn resume_deferred_campaign(&mut self) {
        let Role::Follower(follower_state) = &mut self.role else { return };
        let Some(lost_leader) = follower_state.deferred_failover_from.take() else { return };
        self.last_followed_leader = self.config.pre_vote.then_some(lost_leader);
        self.timers.set(Timer::Election, self.now);
    }

    /// This node has answered a request for a pre-vote from a candidate whose log ends with `last_log_id`.
    pub(super) fn record_pre_vote_request(
        &mut self,
        from: Member,
        candidate_term: Term,
        last_log_id: LogId,
    ) {
        let is_early = self.has_apply_backlog && self.has_active_leader();
        let Role::Follower(follower_state) = &mut self.role else { return };
        if is_early {
            // The latest request is enough, since the better of two candidates asks again.
            let received_at = self.now;
            follower_state.early_pre_vote =
                Some(EarlyPreVote { from, candidate_term, last_log_id, received_at });
        }
        if last_log_id < self.log.last_log_id() {
            // The candidate may be unable to win, so it is no use to hold back for its sake.
            self.resume_deferred_campaign();
        } else {
            // The candidate may win. Standing before the next timeout would only disturb it.
            follower_state.deferred_failover_from = None;
        }
    }

    /// Whether this node leads but can't serve yet, while another voter could. It then refuses requests, which
    /// would otherwise wait here for the whole backlog.
    pub(super) fn needs_handoff(&self) -> bool {
        self.handoff_targets().next().is_some()
    }

    /// Transfers leadership if this node awaits relief, and a voter that could serve has the whole log.
    /// Gives such a transfer up once the node no longer awaits relief.
    pub(super) fn maybe_hand_off_leadership(&mut self) {
        if !self.needs_handoff() {
            return self.cancel_automatic_transfer();
        }
        let Role::Leader(leader_state) = &self.role else { return };
        if leader_state.transfer.is_some() {
            return;
        }
        // The voters take turns, since one of an earlier version may fail to take over without declining.
        let was_tried = |member: Member| Some(member) <= leader_state.last_handoff_target;
        let last_index = self.log.last_index();
        let caught_up_peers =
            self.handoff_targets().filter(|progress| progress.match_index == last_index);
        let members = caught_up_peers.map(|progress| progress.member);
        let Some(target) = members.min_by_key(|member| (was_tried(*member), *member)) else {
            return;
        };
        if let Role::Leader(leader_state) = &mut self.role {
            leader_state.last_handoff_target = Some(target);
        }
        self.start_automatic_transfer(target, REASON_APPLY_BACKLOG);
    }

    /// The voters that could serve in place of this leader. There are none once it has applied the first
    /// entry of its term: a backlog that arises later is due to the load, which would follow leadership.
    fn handoff_targets(&self) -> impl Iterator<Item = &Progress> {
        let peers: &[Progress] = match &self.role {
            Role::Leader(leader_state)
                if self.has_apply_backlog && self.last_applied < leader_state.term_start_index =>
            {
                &leader_state.peers
            }
            _ => &[],
        };
        peers.iter().filter(|progress| {
            progress.leadership_readiness == LeadershipReadiness::Ready
                && self.is_eligible_target(progress)
        })
    }
}
