//! The *succession*: the first pre-vote round after a follower has lost its leader.
//!
//! It needs no random timeout, so a leader is replaced sooner. All followers ask for pre-votes as soon as
//! they miss the leader, and these rules choose one of them:
//!
//! 1. The *better* candidate has the newer log, or with equal logs the lower node number. A candidate that
//!    is asked by a better one grants its pre-vote and withdraws.
//! 2. A candidate that is asked by a worse one refuses, and asks everybody again.
//! 3. During a short *grace period*, a majority isn't enough: all connected voters except the lost leader
//!    must agree. So two candidates don't both win the pre-vote and then split the votes.
//! 4. If nobody is elected, ordinary rounds with random timeouts follow.
//!
//! A follower misses its leader after exactly one election timeout, or earlier at a *sign* that the leader's
//! process has ended: a closed port or a restart. Without PreVote there are only ordinary rounds.

use std::cmp::Reverse;

use raft_model::{LogId, Member, NodeId, Time};

use super::core::{Raft, Role};
use super::election::{CandidateState, REASON_LEADER_SILENT};
use super::timers::Timer;

/// The grace period is the election timeout divided by this.
const GRACE_PERIOD_DIVISOR: u32 = 20;

/// What a pre-candidate knows during a succession. It is part of that role, and ends with it.
#[derive(Clone, Copy, Debug)]
pub(super) struct FailoverRound {
    /// The leader that it has lost.
    lost_leader: Member,
    /// The end of the grace period, in which a better candidate may still miss the leader. `None` once it
    /// is over.
    grace_until: Option<Time>,
}

impl Raft {
    /// Restarts the election timer after a message of the leader.
    pub(super) fn reset_leader_timeout(&mut self, leader: Member) {
        if !self.config.pre_vote {
            return self.reset_election_timer();
        }
        self.last_followed_leader = Some(leader);
        self.leader_down_reason = None;
        // The timeout isn't random, so that all followers miss the leader at about the same time.
        self.timers.set(Timer::Election, self.now + self.config.election_timeout);
    }

    /// Handles the report that a node's port has refused a connection. It matters only if that node is the
    /// leader, and no connection to it is left.
    pub(super) fn on_port_closed(&mut self, node: NodeId) {
        if self.leader().is_some_and(|leader| leader.id == node && !self.is_connected(leader)) {
            self.suspect_leader("the leader's port is closed");
        }
    }

    /// Acts as if the election timeout had passed, because the leader's process seems to have ended. `reason`
    /// says why, for the log. It is no proof, since a firewall can look the same. So the pre-vote and a lease
    /// that this node has granted still protect the leader.
    pub(super) fn suspect_leader(&mut self, reason: &'static str) {
        if self.config.pre_vote && matches!(self.role, Role::Follower(_)) {
            self.leader_down_reason = Some(reason);
            self.on_election_timeout();
        }
    }

    /// Begins the succession, and sets the timer for the first ordinary round in case it elects nobody.
    pub(super) fn start_failover(&mut self, lost_leader: Member) {
        // Nodes that have seen no sign refuse pre-votes until the leader has been silent for a whole timeout.
        // So the ordinary round begins a random time after that.
        let timeout = self.config.election_timeout;
        let all_timed_out_at = self
            .last_leader_contact
            .map_or(self.now, |last_contact| self.now.max(last_contact + timeout));
        let jitter = self.rng.duration_between(timeout / 4, timeout / 2);
        self.timers.set(Timer::Election, all_timed_out_at + jitter);
        self.request_failover_pre_votes(lost_leader);
    }

    /// Asks for pre-votes, with a new grace period. Earlier pre-votes no longer count, since their senders
    /// may hear the leader again.
    fn request_failover_pre_votes(&mut self, lost_leader: Member) {
        let grace_until = Some(self.now + self.config.election_timeout / GRACE_PERIOD_DIVISOR);
        let candidate_state =
            CandidateState::for_failover(FailoverRound { lost_leader, grace_until });
        self.change_role(
            Role::PreCandidate(candidate_state),
            self.leader_down_reason.unwrap_or(REASON_LEADER_SILENT),
        );
        self.broadcast_request_vote();
    }

    /// `Some` while this node is a pre-candidate in a succession.
    pub(super) fn failover(&self) -> Option<FailoverRound> {
        let Role::PreCandidate(candidate_state) = &self.role else { return None };
        candidate_state.failover
    }

    /// Whether this node is in a succession and is a better candidate than `candidate`, whose log ends with
    /// `last_log_id`. It then refuses its pre-vote.
    pub(super) fn outranks(&self, candidate: Member, last_log_id: LogId) -> bool {
        self.failover().is_some()
            && (self.log.last_log_id(), Reverse(self.config.local_member))
                > (last_log_id, Reverse(candidate))
    }

    /// Reacts to another candidate, after this node has answered its request for a pre-vote. `vote_granted`
    /// means that this node has granted it, and so withdraws.
    ///
    /// Otherwise the request shows that the rival has only now missed the leader. It may have refused this
    /// node before, so this node asks again.
    pub(super) fn on_competing_pre_vote(&mut self, vote_granted: bool) {
        let Some(FailoverRound { lost_leader, .. }) = self.failover() else { return };
        if vote_granted {
            self.become_follower(
                self.durability.current_term(),
                None,
                "another node is the better candidate",
            );
        } else {
            self.request_failover_pre_votes(lost_leader);
        }
    }

    /// Whether a pre-candidate with a majority must still wait: the grace period lasts, and a connected
    /// voter, which may be a better candidate, hasn't granted its pre-vote yet.
    pub(super) fn should_wait_for_better_candidate(
        &self,
        candidate_state: &CandidateState,
    ) -> bool {
        let Some(FailoverRound { lost_leader, grace_until: Some(_) }) = candidate_state.failover
        else {
            return false;
        };
        let mut voters = self
            .peers()
            .into_iter()
            .filter(|peer| *peer != lost_leader && self.configurations.voters().contains(*peer));
        voters
            .any(|voter| self.is_connected(voter) && candidate_state.vote_from(voter) != Some(true))
    }

    pub(super) fn grace_deadline(&self) -> Option<Time> {
        self.failover()?.grace_until
    }

    /// Ends the grace period. From now on a majority is enough.
    pub(super) fn end_grace_period(&mut self) {
        if let Role::PreCandidate(CandidateState { failover: Some(failover), .. }) = &mut self.role
        {
            failover.grace_until = None;
        }
        self.tally_votes();
        // With a majority, this node has just become a candidate. Without one it asks once more: a voter that
        // refused may have missed the leader since. One that doesn't stand itself, or runs an earlier
        // version, sends no request that would show it.
        if self.failover().is_some() {
            self.broadcast_request_vote();
        }
    }
}
