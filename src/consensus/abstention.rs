//! Keeps a node that may have lost durable state out of quorums.
//!
//! Raft assumes that durable state is never lost. Restoring a stale copy of a data directory breaks
//! that assumption, and only other nodes can detect it (see docs/internals/rollback-protocol.md). The caller
//! evaluates their evidence and has three mechanisms:
//!
//! - A node that *abstains* receives entries, but doesn't count towards any election, commit, read
//!   or lease.
//! - The *election floor* is the entry that a candidate's log must reach to get this node's vote.
//! - A *fence* forfeits this node's vote in all terms up to a given one.

use std::collections::BTreeMap;

use raft_model::events::RoleChangeReason::{Abstaining, HigherTerm};
use raft_model::{ENTRY_HEADER_BYTES, EntryKind, LogId, Member, Message, NodeId, Term};

use super::core::{Raft, Role};
use super::interface::RoleKind;
use super::progress::Progress;
use super::read_index::ReadOrigin;
use super::step::MAX_TERM_JUMP;

/// The latest RequestVote or PreVote from each node. They are handled when this node stops
/// abstaining, since a rejection would cost the candidate a full election timeout.
pub(super) type DeferredVoteRequests = BTreeMap<NodeId, Message>;

impl Raft {
    /// Whether the node stays out of quorums.
    #[must_use]
    pub const fn is_abstaining(&self) -> bool {
        self.abstention.is_some()
    }

    /// Whether the node isn't abstaining, has an active leader, and knows of a committed entry in
    /// the current term.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        !self.is_abstaining() && self.has_committed_in_term() && self.has_active_leader()
    }

    /// Whether this node is the leader, and a quorum has acknowledged a heartbeat that it *sent*
    /// less than an election timeout ago. Old responses that it reads after a pause don't count.
    #[must_use]
    pub fn is_leadership_confirmed(&self) -> bool {
        let Role::Leader(leader_state) = &self.role else { return false };
        self.round_start_time(self.confirmed_round(leader_state))
            .is_some_and(|started_at| self.now < started_at + self.config.election_timeout)
    }

    /// Whether the current term and vote are durable.
    pub fn is_vote_durable(&self) -> bool {
        self.durability.is_vote_durable()
    }

    /// Sets the last entry that a candidate's log must reach to get this node's vote.
    pub fn set_election_floor(&mut self, floor: LogId) {
        self.election_floor = floor;
        if self.is_abstaining() {
            // The node must not help a deposed leader either.
            self.maybe_adopt_term(floor.term);
        }
    }

    /// Advances to `term`, unless the current term is later, and prevents any new vote for another
    /// node in that term.
    pub fn fence_term(&mut self, term: Term) {
        self.maybe_adopt_term(term);
        if self.durability.voted_for().is_none() {
            // Voting for itself uses up the node's only vote in this term.
            self.durability.vote_for(self.config.local_member);
            self.needs_flush = true;
        }
    }

    /// Becomes a follower in `term` if `current term < term <= current term + MAX_TERM_JUMP`.
    fn maybe_adopt_term(&mut self, term: Term) {
        if (1..=MAX_TERM_JUMP).contains(&term.0.saturating_sub(self.durability.current_term().0)) {
            self.become_follower(term, None, HigherTerm);
            self.needs_flush = true;
        }
    }

    /// On the leader, discards the acknowledgements and pending reads of `peer`, which may have
    /// lost its state.
    pub fn reset_progress(&mut self, peer: Member) {
        let Role::Leader(leader_state) = &mut self.role else { return };
        leader_state.pending_reads.retain(
            |read| !matches!(read.origin, ReadOrigin::Follower(requester, _) if requester == peer),
        );
        let Some(progress) = leader_state.peer_mut(peer) else { return };
        let last_voting_contact = progress.last_voting_contact();
        let transfer = progress.outgoing_snapshot();
        *progress = Progress::new(peer, self.log.last_index().next(), self.now);
        // A transfer keeps its snapshot on disk. The peer says again how much of it has arrived.
        if let Some(mut transfer) = transfer {
            transfer.restart_probing(None);
            progress.become_snapshot(transfer);
        }
        progress.abstaining_since = Some(last_voting_contact);
        // Without this peer, the match indexes may no longer show a quorum for the commit index.
        leader_state.commit_at_reset = self.commit_index;
        self.needs_flush = true;
    }

    /// On the leader, appends a no-op entry unless the log already has an uncommitted entry. The
    /// rollback protocol uses the next commit to settle a peer's claim that this node has lost
    /// state.
    pub fn append_noop_if_idle(&mut self) {
        let bytes = ENTRY_HEADER_BYTES as u64;
        if self.commit_index == self.log.last_index() && self.proposal_error(bytes).is_none() {
            self.append_as_leader(None, EntryKind::NOOP, bytes, None);
            self.needs_flush = true;
        }
    }

    /// The election restriction (paper, section 5.4.1): whether a log that ends with `last_log_id`
    /// is at least as up-to-date as the local log and the election floor.
    pub(super) fn is_up_to_date(&self, last_log_id: LogId) -> bool {
        last_log_id >= self.log.last_log_id().max(self.election_floor)
    }

    pub(super) fn start_abstaining(&mut self) {
        self.abstention.get_or_insert_default();
        if self.role.kind() != RoleKind::Follower {
            self.become_follower(self.durability.current_term(), None, Abstaining);
        }
    }

    pub(super) fn stop_abstaining(&mut self) {
        let Some(deferred_requests) = self.abstention.take() else { return };
        if self.leader().is_none() {
            // The initial election timeout may have expired while the node was abstaining.
            self.set_initial_election_timer();
        }
        for request in deferred_requests.into_values() {
            self.step(request);
        }
    }
}
