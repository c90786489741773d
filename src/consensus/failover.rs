//! Fast failover. The *failover round* is the first pre-vote round after a follower has lost its
//! leader.
//!
//! It needs no randomized timeout, so a failed leader is replaced sooner. All followers send
//! PreVote as soon as they detect the failure, and these rules select one of them:
//!
//! 1. The *better* candidate has the more up-to-date log or, with equal logs, the lower node id. A
//!    candidate that receives a request from a better one grants its pre-vote and withdraws.
//! 2. A candidate that receives a request from a worse one rejects it and resends its own requests.
//! 3. During a short *grace period*, a majority isn't enough: all connected voters except the lost
//!    leader must agree. This keeps two candidates from both winning the pre-vote and then
//!    splitting the vote.
//! 4. If no leader is elected, ordinary rounds with randomized timeouts follow.
//!
//! A follower considers its leader lost after exactly one election timeout, or earlier on evidence
//! that the leader's process has exited: a closed port or a restart. Without PreVote there are only
//! ordinary rounds.

use std::cmp::Reverse;

use raft_model::events::RoleChangeReason;
use raft_model::{LogId, Member, NodeId, Time};

use super::core::{Raft, Role};
use super::election::CandidateState;
use super::timers::Timer;

/// The grace period is the election timeout divided by this.
const GRACE_PERIOD_DIVISOR: u32 = 20;

/// The state of a pre-candidate during a failover round. It is dropped when the role changes.
#[derive(Clone, Copy, Debug)]
pub(super) struct FailoverRound {
    lost_leader: Member,
    /// The end of the grace period, during which a better candidate may still detect the failure.
    /// `None` once the period is over.
    grace_until: Option<Time>,
}

impl Raft {
    /// Restarts the election timer after a message from the leader.
    pub(super) fn reset_leader_timeout(&mut self, leader: Member) {
        if !self.config.pre_vote {
            return self.reset_election_timer();
        }
        self.last_followed_leader = Some(leader);
        self.leader_down_reason = None;
        // The timeout isn't randomized, so that all followers detect a failure at about the same
        // time.
        self.timers.set(Timer::Election, self.now + self.config.election_timeout);
    }

    /// Handles the report that a node's port has refused a connection. It matters only if that node
    /// is the leader and is no longer connected.
    pub(super) fn on_port_closed(&mut self, node: NodeId) {
        if self.leader().is_some_and(|leader| leader.id == node && !self.is_connected(leader)) {
            self.suspect_leader(RoleChangeReason::LeaderPortClosed);
        }
    }

    /// Acts as if the election timeout had expired, because the leader's process appears to have
    /// exited. `reason` is only logged. The evidence isn't conclusive, since a firewall can look
    /// the same, so PreVote and any lease that this node has granted still protect the leader.
    pub(super) fn suspect_leader(&mut self, reason: RoleChangeReason) {
        if self.config.pre_vote && matches!(self.role, Role::Follower(_)) {
            self.leader_down_reason = Some(reason);
            self.on_election_timeout();
        }
    }

    /// Starts the failover round, and schedules the first ordinary round in case no leader is
    /// elected.
    pub(super) fn start_failover(&mut self, lost_leader: Member) {
        // Nodes without evidence of the failure reject pre-votes until the leader has been silent
        // for a full timeout, so the ordinary round starts a random delay after that.
        let timeout = self.config.election_timeout;
        let all_timed_out_at = self
            .last_leader_contact
            .map_or(self.now, |last_contact| self.now.max(last_contact + timeout));
        let jitter = self.rng.duration_between(timeout / 4, timeout / 2);
        self.timers.set(Timer::Election, all_timed_out_at + jitter);
        self.request_failover_pre_votes(lost_leader);
    }

    /// Requests pre-votes, with a new grace period. Earlier pre-votes are discarded, since their
    /// senders may have regained contact with the leader.
    fn request_failover_pre_votes(&mut self, lost_leader: Member) {
        let grace_until = Some(self.now + self.config.election_timeout / GRACE_PERIOD_DIVISOR);
        let candidate_state =
            CandidateState::for_failover(FailoverRound { lost_leader, grace_until });
        self.change_role(
            Role::PreCandidate(candidate_state),
            self.leader_down_reason.unwrap_or(RoleChangeReason::LeaderSilent),
        );
        self.broadcast_request_vote();
    }

    /// `Some` while this node is a pre-candidate in a failover round.
    pub(super) fn failover_round(&self) -> Option<FailoverRound> {
        let Role::PreCandidate(candidate_state) = &self.role else { return None };
        candidate_state.failover
    }

    /// Whether this node is in a failover round and is better than `candidate`, whose log ends with
    /// `last_log_id`. If so, it rejects that candidate's PreVote.
    pub(super) fn outranks(&self, candidate: Member, last_log_id: LogId) -> bool {
        self.failover_round().is_some()
            && (self.log.last_log_id(), Reverse(self.config.local_member))
                > (last_log_id, Reverse(candidate))
    }

    /// Reacts to a competing candidate after responding to its PreVote. If this node granted the
    /// pre-vote, it withdraws.
    ///
    /// Otherwise the request shows that the competitor has only just detected the failure. It may
    /// have rejected this node earlier, so this node resends its requests.
    pub(super) fn on_competing_pre_vote(&mut self, vote_granted: bool) {
        let Some(FailoverRound { lost_leader, .. }) = self.failover_round() else { return };
        if vote_granted {
            self.become_follower(
                self.durability.current_term(),
                None,
                RoleChangeReason::BetterCandidate,
            );
        } else {
            self.request_failover_pre_votes(lost_leader);
        }
    }

    /// Whether a pre-candidate with a majority must still wait: the grace period isn't over, and a
    /// connected voter, which may be a better candidate, hasn't granted its pre-vote yet.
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
        self.failover_round()?.grace_until
    }

    /// Ends the grace period. From now on a majority is enough.
    pub(super) fn end_grace_period(&mut self) {
        if let Role::PreCandidate(CandidateState { failover: Some(failover), .. }) = &mut self.role
        {
            failover.grace_until = None;
        }
        self.tally_votes();
        // With a majority, this node has just become a candidate. Otherwise it retries once, since
        // a voter that rejected it may have detected the failure by now. A voter that doesn't
        // campaign sends no request that would reveal this.
        if self.failover_round().is_some() {
            self.broadcast_request_vote();
        }
    }
}
