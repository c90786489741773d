//! Keeps leadership away from a node with an *apply backlog*: a node that is replaying its log
//! after startup, or is slow to apply committed entries. Such a node could lead, but its clients
//! would wait until it has applied everything.
//!
//! The caller decides whether this node has a backlog. A backlog only affects who campaigns and
//! when, never who gets a vote, so safety doesn't depend on it.
//!
//! 1. A follower with a backlog *declines* leadership: it sends its leader a vote rejection before
//!    each heartbeat response, and in response to `TimeoutNow`.
//! 2. When it loses its leader, it defers its campaign by a random election timeout.
//! 3. It may still be elected, for example because it has the most up-to-date log. It then *hands
//!    off*: it transfers leadership as soon as a voter that doesn't decline has the entire log.

use raft_model::events::RoleChangeReason;
use raft_model::{LogId, Member, MessageBody, Term, Time};

use super::core::{Raft, Role};
use super::progress::Progress;
use super::timers::Timer;

/// Whether a peer is ready to take over leadership, as far as the leader knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LeadershipReadiness {
    /// The peer has neither declined nor responded to a heartbeat from this leader.
    Unknown,
    /// The peer has declined since its last heartbeat response.
    JustDeclined,
    /// The peer declined just before its last heartbeat response.
    Declined,
    /// The peer didn't decline before its last heartbeat response, so it could serve clients.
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

/// A PreVote request that arrived while this node had a backlog and still had an active leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct EarlyPreVote {
    from: Member,
    candidate_term: Term,
    last_log_id: LogId,
    received_at: Time,
}

impl Raft {
    /// Sets whether this node has too many unapplied entries to serve clients soon. This may change
    /// [`Raft::deadline`].
    pub fn set_apply_backlog(&mut self, has_backlog: bool) {
        self.has_apply_backlog = has_backlog;
        if !has_backlog {
            self.resume_deferred_campaign();
        }
    }

    /// Notifies the leader that this node can't take over, if it has a backlog or is abstaining
    /// (staying out of quorums because it may have lost state).
    pub(super) fn maybe_decline_leadership(&mut self, leader: Member) {
        if self.has_apply_backlog || self.is_abstaining() {
            self.send(leader, MessageBody::VoteReply { granted: false });
        }
    }

    /// Stops following the leader without campaigning. Unless another node takes over, this node
    /// campaigns at the next election timeout.
    pub(super) fn defer_campaign(&mut self) {
        let Role::Follower(follower_state) = &self.role else { return };
        let lost_leader = follower_state.leader;
        let early_pre_vote = follower_state.early_pre_vote;
        self.become_follower(self.durability.current_term(), None, RoleChangeReason::ApplyBacklog);
        if let Role::Follower(follower_state) = &mut self.role {
            follower_state.deferred_failover_from = lost_leader;
        }
        // This node rejected the early PreVote because it still had a leader. In a failover round
        // (the first pre-vote round after losing a leader; see failover.rs), its own PreVote would
        // prompt that candidate to retry. Since this node sends none, it responds to the candidate
        // a second time.
        if let Some(EarlyPreVote { from, candidate_term, last_log_id, received_at }) =
            early_pre_vote
            && self.now < received_at + self.config.election_timeout
        {
            self.on_pre_vote(from, candidate_term, last_log_id);
        }
    }

    /// Lets a node that deferred its campaign join the failover round at the next tick. In an
    /// ordinary round it would neither wait for a better candidate nor yield to one, and the two
    /// could split the vote.
    fn resume_deferred_campaign(&mut self) {
        let Role::Follower(follower_state) = &mut self.role else { return };
        let Some(lost_leader) = follower_state.deferred_failover_from.take() else { return };
        // This makes the next pre-vote round a failover round.
        self.last_followed_leader = self.config.pre_vote.then_some(lost_leader);
        self.timers.set(Timer::Election, self.now);
    }

    /// Updates the deferred campaign after this node has responded to a PreVote request.
    pub(super) fn record_pre_vote_request(
        &mut self,
        from: Member,
        candidate_term: Term,
        last_log_id: LogId,
    ) {
        let is_early = self.has_apply_backlog && self.has_active_leader();
        let Role::Follower(follower_state) = &mut self.role else { return };
        if is_early {
            // Keeping the latest request is enough, since the better of two candidates retries.
            let received_at = self.now;
            follower_state.early_pre_vote =
                Some(EarlyPreVote { from, candidate_term, last_log_id, received_at });
        }
        if last_log_id < self.log.last_log_id() {
            // The candidate may be unable to win, so there is no point in waiting for it.
            self.resume_deferred_campaign();
        } else {
            // The candidate may win. Campaigning before the next timeout would only disrupt it.
            follower_state.deferred_failover_from = None;
        }
    }

    /// Whether this node is the leader but can't serve yet, while another voter could. It then
    /// rejects requests, which would otherwise wait for the entire backlog.
    pub(super) fn needs_handoff(&self) -> bool {
        self.handoff_targets().next().is_some()
    }

    /// Transfers leadership if a handoff is needed and a ready voter has the entire log. Cancels
    /// that transfer once the handoff is no longer needed.
    pub(super) fn maybe_hand_off_leadership(&mut self) {
        if !self.needs_handoff() {
            return self.cancel_automatic_transfer();
        }
        self.stop_waiting_for_named_target();
        let Role::Leader(leader_state) = &self.role else { return };
        if leader_state.transfer.is_some() {
            return;
        }
        // Choose targets round-robin, since a voter may fail to take over without declining.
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
        self.start_automatic_transfer(target, RoleChangeReason::ApplyBacklog);
    }

    /// The voters that could serve in place of this leader. Empty once the leader has applied the
    /// first entry of its term: a later backlog is caused by load, which would move to the new
    /// leader.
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
