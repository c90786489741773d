//! Leader election: the RequestVote RPC (dissertation, section 3.4) and PreVote (9.6). A node
//! rejects vote requests within an election timeout of the last message from a leader (4.2.3),
//! unless they come from that leader.
//!
//! Three conditions beyond the paper hold a node back:
//!
//! - It has granted a *lease*: a promise to the leader not to vote for another node for a while.
//! - It has an *apply backlog*: so much to apply that it couldn't serve clients as a leader.
//! - It *abstains*: it may have lost durable state, and counts towards no quorum.

use raft_model::events::RoleChangeReason::{LostVote, WonPreVote};
use raft_model::events::{RoleChangeReason, VoteRejectionReason};
use raft_model::{ENTRY_HEADER_BYTES, EntryKind, LogId, Member, MessageBody, Term, WriteSeq};

use super::apply_backlog::LeadershipReadiness;
use super::core::{Raft, Role};
use super::event::Event;
use super::failover::FailoverRound;
use super::follower::FollowerState;
use super::interface::RoleKind;
use super::quorum::{VoteResult, VoterCount};
use super::replication::LeaderState;
use super::timers::Timer;

/// The state of a candidate or pre-candidate: the votes that it has received.
#[derive(Clone, Debug, Default)]
pub(super) struct CandidateState {
    /// Each voter that has responded, and whether it granted its vote.
    votes: Vec<(Member, bool)>,
    /// Whether the election is part of a leadership transfer.
    is_transfer: bool,
    /// `Some` during the first pre-vote round after losing a leader; see failover.rs.
    pub(super) failover: Option<FailoverRound>,
}

impl CandidateState {
    pub(super) fn for_failover(failover: FailoverRound) -> CandidateState {
        CandidateState { failover: Some(failover), ..CandidateState::default() }
    }

    /// Records a vote. A rejection never overwrites a granted vote: it may be the response to an
    /// earlier request, and a vote can't be revoked.
    fn record_vote(&mut self, from: Member, vote_granted: bool) {
        match self.votes.iter_mut().find(|(voter, _)| *voter == from) {
            Some((_, vote)) => *vote |= vote_granted,
            None => self.votes.push((from, vote_granted)),
        }
    }

    pub(super) fn vote_from(&self, voter: Member) -> Option<bool> {
        self.votes.iter().find(|(from, _)| *from == voter).map(|(_, vote_granted)| *vote_granted)
    }
}

impl Raft {
    /// Restarts the election timer with a random duration between one and two election timeouts.
    pub(super) fn reset_election_timer(&mut self) {
        let min_timeout = self.config.election_timeout;
        let timeout = self.rng.duration_between(min_timeout, min_timeout * 2);
        self.timers.set(Timer::Election, self.now + timeout);
    }

    /// Starts the first election timer. It is shorter than the later ones, so that a cluster whose
    /// nodes all start together soon has a leader. If there is a leader already, PreVote keeps this
    /// node from disturbing it.
    pub(super) fn set_initial_election_timer(&mut self) {
        if !self.config.pre_vote {
            return self.reset_election_timer();
        }
        let max_timeout = self.config.election_timeout / 2;
        let timeout = self.rng.duration_between(max_timeout / 2, max_timeout);
        // A lease that was granted before the restart must expire first.
        self.timers.set(Timer::Election, self.lease_granted_until + timeout);
    }

    pub(super) fn on_election_timeout(&mut self) {
        // The failover must wait until the lease that this node granted has expired.
        if self.last_followed_leader.is_some() && self.has_granted_lease() {
            return self.timers.set(Timer::Election, self.lease_granted_until);
        }
        let lost_leader = self.last_followed_leader.take();
        self.report_silent_leader();
        self.reset_election_timer();
        // A candidate can't request votes until its own vote is durable, so campaigning would only
        // inflate the term.
        if self.is_disk_stalled() || !self.durability.is_term_durable() {
            self.clear_leader(RoleChangeReason::DiskStalled);
        } else if self.has_apply_backlog && self.leader().is_some() {
            self.defer_campaign();
        } else if let Some(lost_leader) = lost_leader.filter(|_| self.is_promotable()) {
            self.start_failover(lost_leader);
        } else {
            self.maybe_campaign(RoleChangeReason::LeaderSilent);
        }
    }

    fn report_silent_leader(&mut self) {
        let (Some(leader), Some(last_contact)) = (self.leader(), self.last_leader_contact) else {
            return;
        };
        let is_connected = self.is_connected(leader);
        let since_last_contact = self.now.since(last_contact);
        let reason = self.leader_down_reason.unwrap_or(RoleChangeReason::LeaderSilent);
        self.emit_event(Event::LeaderSilent { leader, since_last_contact, is_connected, reason });
    }

    /// Becomes a follower without a known leader, in the same term.
    fn clear_leader(&mut self, reason: RoleChangeReason) {
        if self.leader().is_some() || self.role.kind() != RoleKind::Follower {
            self.become_follower(self.durability.current_term(), None, reason);
        }
    }

    /// Starts an election, or its pre-vote phase, if this node is eligible and isn't the leader.
    pub(super) fn maybe_campaign(&mut self, reason: RoleChangeReason) {
        if self.role.kind() == RoleKind::Leader || self.has_granted_lease() {
            return;
        }
        if !self.is_promotable() {
            self.clear_leader(RoleChangeReason::LeaderSilent);
        } else if self.config.pre_vote {
            self.become_pre_candidate(reason);
        } else {
            self.become_candidate(false, reason);
        }
    }

    fn become_pre_candidate(&mut self, reason: RoleChangeReason) {
        self.reset_election_timer();
        self.change_role(Role::PreCandidate(CandidateState::default()), reason);
        self.broadcast_request_vote();
    }

    /// Increments the term, votes for this node and sends RequestVote to all peers. The requests go
    /// out once this node's own vote is durable.
    pub(super) fn become_candidate(&mut self, is_transfer: bool, reason: RoleChangeReason) {
        self.reset_election_timer();
        let (old_role, old_term) = (self.role.kind(), self.durability.current_term());
        let old_leader = self.leader();
        self.durability.advance_term(old_term.next());
        self.durability.vote_for(self.config.local_member);
        // After a transfer, the next election timeout must not be treated as a failure of the
        // previous leader.
        self.last_followed_leader = None;
        self.role = Role::Candidate(CandidateState { is_transfer, ..CandidateState::default() });
        self.report_role_change(old_role, old_term, old_leader, reason, None);
        self.broadcast_request_vote();
    }

    pub(super) fn broadcast_request_vote(&mut self) {
        for peer in self.peers() {
            self.send_request_vote(peer);
        }
        // A sole voter wins without any response.
        self.tally_votes();
    }

    /// Sends RequestVote to `peer` if this node is a candidate, or PreVote if it is a
    /// pre-candidate.
    pub(super) fn send_request_vote(&mut self, peer: Member) {
        let last_log_id = self.log.last_log_id();
        match &self.role {
            Role::PreCandidate(_) => {
                let candidate_term = self.durability.current_term().next();
                self.send(peer, MessageBody::PreVote { candidate_term, last: last_log_id });
            }
            Role::Candidate(candidate_state) => {
                let transfer = candidate_state.is_transfer;
                self.send(peer, MessageBody::Vote { last: last_log_id, transfer });
            }
            Role::Follower(_) | Role::Leader(_) => {}
        }
    }

    pub(super) fn change_role(&mut self, role: Role, reason: RoleChangeReason) {
        let (old_role, old_leader) = (self.role.kind(), self.leader());
        let votes = match (&self.role, &role) {
            (Role::Candidate(candidate_state), Role::Leader(_)) => {
                Some(VoterCount::new(self.configurations.current(), |voter| {
                    voter == self.config.local_member
                        || candidate_state.vote_from(voter) == Some(true)
                }))
            }
            _ => None,
        };
        self.role = role;
        self.report_role_change(
            old_role,
            self.durability.current_term(),
            old_leader,
            reason,
            votes,
        );
    }

    pub(super) fn tally_votes(&mut self) {
        let candidate_state = match &self.role {
            // Requests are only sent once this node's own vote is durable, so an earlier response
            // can't be genuine.
            Role::Candidate(_) if !self.durability.is_vote_durable() => return,
            Role::PreCandidate(candidate_state) | Role::Candidate(candidate_state) => {
                candidate_state
            }
            Role::Follower(_) | Role::Leader(_) => return,
        };
        let local_member = self.config.local_member;
        let voters = self.configurations.voters();
        let result = voters.vote_result(|voter| {
            if voter == local_member { Some(true) } else { candidate_state.vote_from(voter) }
        });
        match (result, self.role.kind()) {
            (VoteResult::Pending, _) => {}
            // Voters that rejected the pre-vote may detect the leader's failure a moment later.
            (VoteResult::Lost, _) if candidate_state.failover.is_some() => {}
            // A node that may have lost entries votes only for a log that reaches its *election
            // floor*, and its own log doesn't yet; see abstention.rs.
            (VoteResult::Won, _) if !self.is_up_to_date(self.log.last_log_id()) => {}
            (VoteResult::Won, _) if self.should_wait_for_better_candidate(candidate_state) => {}
            (VoteResult::Lost, _) => {
                self.become_follower(self.durability.current_term(), None, LostVote)
            }
            (VoteResult::Won, RoleKind::PreCandidate) => self.become_candidate(false, WonPreVote),
            (VoteResult::Won, _) => self.become_leader(),
        }
    }

    fn become_leader(&mut self) {
        self.timers.stop(Timer::Election);
        self.timers.set(Timer::Heartbeat, self.now + self.config.heartbeat_interval);
        if self.config.check_quorum {
            self.timers.set(Timer::CheckQuorum, self.now + self.config.election_timeout);
        }
        (self.last_leader_contact, self.leader_down_reason) = (None, None);
        self.clock.on_leader_active(self.durability.current_term(), self.now);
        let next_index = self.log.last_index().next();
        let leader_state = LeaderState::new(&self.peers(), next_index, self.now);
        self.change_role(Role::Leader(Box::new(leader_state)), RoleChangeReason::WonVote);
        // Entries from earlier terms are only committed together with an entry from the leader's
        // own term (paper, section 5.4.2).
        self.append_as_leader(None, EntryKind::NOOP, ENTRY_HEADER_BYTES as u64, None);
    }

    /// Whether this node considers a leader active: it received a leader's message less than an
    /// election timeout ago and has no evidence that the leader is down, or it has granted a lease
    /// that hasn't expired. A leader considers itself active while a quorum responds to it.
    pub(super) fn has_active_leader(&self) -> bool {
        let last_contact = match &self.role {
            Role::Leader(leader_state) => Some(self.quorum_contact_time(leader_state)),
            _ if self.leader_down_reason.is_some() => None,
            Role::Follower(follower_state) => {
                self.last_leader_contact.max(follower_state.partial_ack_at)
            }
            _ => self.last_leader_contact,
        };
        last_contact
            .is_some_and(|last_contact| self.now < last_contact + self.config.election_timeout)
            || self.has_granted_lease()
    }

    /// Whether this node rejects the request of `candidate` for a vote or pre-vote in a later term,
    /// for the sake of an active leader. That leader itself is exempt, since it campaigns only after
    /// it has stepped down.
    ///
    /// A lease grant holds even against the leader: the candidate may run on a copy of the leader's
    /// directory, with the same boot, while the original still serves lease reads.
    pub(super) fn protects_leader_from(&self, candidate: Member) -> bool {
        if self.leader() == Some(candidate) {
            self.has_granted_lease()
        } else {
            self.has_active_leader()
        }
    }

    /// Handles PreVote: responds whether the sender would get a vote. The response is not binding,
    /// and the term doesn't change.
    pub(super) fn on_pre_vote(&mut self, from: Member, candidate_term: Term, last_log_id: LogId) {
        let vote_granted = candidate_term > self.durability.current_term()
            && self.is_up_to_date(last_log_id)
            && !self.protects_leader_from(from)
            && !self.outranks(from, last_log_id);
        self.send(from, MessageBody::PreVoteReply { candidate_term, granted: vote_granted });
        if !vote_granted {
            self.report_vote_rejection(from, candidate_term, last_log_id, true);
        }
        self.on_competing_pre_vote(vote_granted);
        self.record_pre_vote_request(from, candidate_term, last_log_id);
    }

    /// Reports why this node rejected a vote or pre-vote request.
    fn report_vote_rejection(
        &mut self,
        candidate: Member,
        term: Term,
        last_log_id: LogId,
        is_pre_vote: bool,
    ) {
        let reason = if is_pre_vote && term <= self.durability.current_term() {
            VoteRejectionReason::StaleTerm
        } else if !self.is_up_to_date(last_log_id) {
            VoteRejectionReason::OlderLog
        } else if self.leader() == Some(self.config.local_member) {
            VoteRejectionReason::Leading
        } else if is_pre_vote && self.outranks(candidate, last_log_id) {
            VoteRejectionReason::Outranked
        } else if is_pre_vote || self.leader().is_some() {
            VoteRejectionReason::ActiveLeader
        } else {
            VoteRejectionReason::VotedForOther
        };
        self.emit_event(Event::VoteRejected { candidate, term, is_pre_vote, reason });
    }

    pub(super) fn on_pre_vote_reply(
        &mut self,
        from: Member,
        candidate_term: Term,
        vote_granted: bool,
    ) {
        let requested_term = self.durability.current_term().next();
        if let Role::PreCandidate(candidate_state) = &mut self.role
            && candidate_term == requested_term
        {
            candidate_state.record_vote(from, vote_granted);
            self.tally_votes();
        }
    }

    /// Handles the RequestVote RPC (paper, figure 2). `from` is `candidateId`, and `last_log_id` is
    /// `lastLogIndex` and `lastLogTerm`.
    ///
    /// Grants the vote if `votedFor` is no other node and the candidate's log is at least as
    /// up-to-date. Neither node has to be in the local configuration, because the candidate may
    /// know a later one (dissertation, section 4.1).
    pub(super) fn on_request_vote(&mut self, from: Member, last_log_id: LogId) {
        // A term that has a leader is decided, even if this node didn't vote in it.
        let can_vote = self.durability.voted_for().is_none() && self.leader().is_none();
        let vote_granted = self.durability.voted_for() == Some(from)
            || (can_vote && self.is_up_to_date(last_log_id));
        if !vote_granted {
            self.report_vote_rejection(from, self.durability.current_term(), last_log_id, false);
            return self.send(from, MessageBody::VoteReply { granted: vote_granted });
        }
        if self.durability.voted_for().is_none() {
            self.durability.vote_for(from);
            self.emit_event(Event::VoteGranted {
                candidate: from,
                term: self.durability.current_term(),
            });
            self.clear_leader(RoleChangeReason::VotedForOther);
            self.reset_election_timer();
        }
        // Defer the response: after a crash, a vote that isn't durable could be granted a second
        // time.
        self.durability.queue_vote_reply(from);
    }

    /// Handles the result of RequestVote, the paper's `voteGranted`.
    pub(super) fn on_request_vote_reply(&mut self, from: Member, vote_granted: bool) {
        match &mut self.role {
            Role::Candidate(candidate_state) => {
                candidate_state.record_vote(from, vote_granted);
                self.tally_votes();
            }
            // A rejection sent to a leader means that the sender declines leadership (see
            // `apply_backlog`). A late rejection from the election looks the same, but the next
            // heartbeat responses correct that.
            Role::Leader(leader_state) if !vote_granted => {
                if let Some(progress) = leader_state.peer_mut(from) {
                    progress.leadership_readiness = LeadershipReadiness::JustDeclined;
                }
            }
            Role::Leader(_) | Role::PreCandidate(_) | Role::Follower(_) => {}
        }
    }

    /// Handles TimeoutNow: the leader is transferring leadership to this node.
    pub(super) fn on_timeout_now(&mut self, from: Member) {
        let is_from_leader = matches!(&self.role, Role::Follower(FollowerState { leader, .. })
            if leader.is_none_or(|leader| leader == from));
        if !is_from_leader || !self.is_voter() {
            self.report_dropped(from, "this node can't take over");
        } else if self.is_disk_stalled() {
            self.report_dropped(from, RoleChangeReason::DiskStalled.as_str());
        } else if self.is_abstaining() {
            self.report_dropped(from, RoleChangeReason::Abstaining.as_str());
            self.maybe_decline_leadership(from);
        } else if self.has_apply_backlog {
            self.report_dropped(from, RoleChangeReason::ApplyBacklog.as_str());
            self.maybe_decline_leadership(from);
        } else {
            self.become_candidate(true, RoleChangeReason::TimeoutNow);
        }
    }

    /// Handles a write whose term and vote are durable, while its entries wait for disk space.
    pub(super) fn on_hard_state_persisted(&mut self, seq: WriteSeq) {
        self.durability.on_hard_state_persisted(seq);
        self.tally_votes();
    }

    /// Handles a write that is fully durable. It may hold this node's own vote, or complete the
    /// quorum for an entry.
    pub(super) fn on_persisted(&mut self, seq: WriteSeq) {
        self.durability.on_persisted(seq);
        self.disk_wait = None;
        self.tally_votes();
        self.advance_commit_index();
    }
}
