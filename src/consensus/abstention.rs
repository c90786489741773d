//! Keeps a node out of quorums that it might decide with state that it has lost.
//!
//! Raft assumes that a disk never forgets. An old copy of a directory does, and only other nodes can tell. The caller
//! weighs their evidence, and has these means:
//!
//! - A node that *abstains* receives entries, but counts towards no election, commit, read or lease.
//! - A log that ends before the *election floor* wins no election here.
//! - A *fence* gives up the vote in all terms up to a given one.

use std::collections::BTreeMap;

use raft_model::{ENTRY_HEADER_BYTES, EntryKind, LogId, Member, Message, NodeId, Term};

use super::core::{Raft, Role};
use super::io::RoleKind;
use super::progress::Progress;
use super::reads::Reader;
use super::step::MAX_TERM_JUMP;

pub(super) const ABSTAINS: &str = "the node's directory may be an old copy";

/// The latest request for a vote or pre-vote from each node. They are answered when the abstention ends, since a
/// refusal would cost the candidate a whole timeout.
pub(super) type HeldRequests = BTreeMap<NodeId, Message>;

impl Raft {
    /// Whether the node stays out of quorums.
    #[must_use]
    pub const fn abstains(&self) -> bool {
        self.abstention.is_some()
    }

    /// Whether the node is part of a quorum that has committed an entry in this term, and still has its leader.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        !self.abstains() && self.has_committed_in_term() && self.has_heard_leader()
    }

    /// Whether the current term and vote are durable.
    pub fn is_vote_durable(&self) -> bool {
        self.gates.vote_is_durable()
    }

    /// Sets the last entry that a candidate's log must reach to get this node's vote.
    pub fn set_election_floor(&mut self, floor: LogId) {
        self.election_floor = floor;
        if self.abstains() {
            // The node must not help a deposed leader either.
            self.adopt_term(floor.term);
        }
    }

    /// Enters `term`, unless the current term is later, and gives no other node a new vote in it.
    pub fn fence_term(&mut self, term: Term) {
        self.adopt_term(term);
        if self.gates.vote().is_none() {
            self.gates.vote_for(self.config.me);
            self.unsettled = true;
        }
    }

    fn adopt_term(&mut self, term: Term) {
        if (1..=MAX_TERM_JUMP).contains(&term.0.saturating_sub(self.gates.term().0)) {
            self.become_follower(term, None, "heard of a higher term");
            self.unsettled = true;
        }
    }

    /// As the leader, forgets what `peer` has acknowledged and asked, because it may have lost its state.
    pub fn reset_progress(&mut self, peer: Member) {
        let Role::Leader(leading) = &mut self.role else { return };
        leading.reads.retain(|read| !matches!(read.reader, Reader::Member(by, _) if by == peer));
        let Some(progress) = leading.peer_mut(peer) else { return };
        let last_counted = progress.last_counted();
        *progress = Progress::new(peer, self.log.last_index().next(), self.now);
        progress.abstains_since = Some(last_counted);
        leading.commit_at_reset = self.commit;
        self.unsettled = true;
    }

    /// As the leader, appends an empty entry, unless an entry is waiting for its commit already.
    pub fn append_noop_if_idle(&mut self) {
        let bytes = ENTRY_HEADER_BYTES as u64;
        if self.commit == self.log.last_index() && self.proposal_refusal(bytes).is_none() {
            self.append_own(None, EntryKind::NOOP, bytes, None);
            self.unsettled = true;
        }
    }

    /// Whether a candidate whose log ends with `last` may have all committed entries.
    pub(super) fn is_up_to_date(&self, last: LogId) -> bool {
        last >= self.log.last().max(self.election_floor)
    }

    pub(super) fn begin_abstention(&mut self) {
        self.abstention.get_or_insert_default();
        if self.role.kind() != RoleKind::Follower {
            self.become_follower(self.gates.term(), None, ABSTAINS);
        }
    }

    pub(super) fn end_abstention(&mut self) {
        let Some(held) = self.abstention.take() else { return };
        if self.leader().is_none() {
            // The first timeout may have passed meanwhile.
            self.set_first_election_timer();
        }
        for request in held.into_values() {
            self.step(request);
        }
    }
}
