//! Fork detection. Two logs have *forked* if Raft cannot have produced both, as can happen after a
//! data directory was rolled back or cloned.
//!
//! This module keeps the log's [`Lineage`] up to date, and stops messages from peers with a forked
//! log before they reach the Raft core. The lineage is stored in the provenance. See
//! docs/internals/rollback-protocol.md, and protection.rs for the fields.

use raft_consensus::Raft;
use raft_model::{
    Index, Lineage, LogId, MAX_MEMBERS, Member, Message, MessageBody, StartNumber, Term,
};
use raft_wire::PeerState;

use super::protection::{ForkedPeer, PeerVerdict, RECONNECT_WINDOW, RollbackProtection};

/// A fork that is too old to appear in the lineage of the leader that has revealed it.
#[derive(Clone, Copy, Debug)]
pub(super) struct OldFork {
    index: Index,
    term: Term,
    leader: StartNumber,
}

impl OldFork {
    /// Whether a peer is on the leader's side of the fork.
    fn includes(self, peer: &PeerState) -> bool {
        peer.lineage.has_entries_of(self.term, self.leader)
    }
}

impl RollbackProtection {
    /// Checks a message before it is passed to the core. `start_number`, which identifies the
    /// sender's process, and `state` are the latest values received on the sender's connection.
    pub fn on_message(
        &mut self,
        raft: &Raft,
        message: &Message,
        start_number: StartNumber,
        state: &PeerState,
    ) -> PeerVerdict {
        self.record_terms(raft);
        let (term, leader) = raft.term_and_leader();
        let sender = Some((message.term, start_number));
        let would_follow = matches!(
            message.body,
            MessageBody::Heartbeat { .. } | MessageBody::Append(_) | MessageBody::Piece(_)
        ) && (message.term > term
            || message.term == term
                && leader.is_none_or(|known_leader| known_leader == message.from));
        // `self.leader` is the term and process of the last leader that this node followed. That
        // leader is checked again whenever the log's terms have changed.
        let is_unchecked_leader =
            would_follow && (self.leader != sender || !self.is_leader_checked);
        let is_vote_request =
            matches!(message.body, MessageBody::PreVote { .. } | MessageBody::Vote { .. });
        // A leader's lineage may begin after a fork. So its entries are checked too, until the logs
        // are known to match.
        let may_replace_commit =
            would_follow && (is_unchecked_leader || !raft.has_committed_in_term());
        if !may_replace_commit && !is_vote_request && message.term <= term {
            return PeerVerdict::Accept;
        }
        // This node may have committed more since the peer's state arrived.
        let local = self.lineage(raft);
        let fork = self.find_fork_from(&local, state).or_else(|| {
            may_replace_commit.then(|| self.find_old_fork(raft, &local, message, start_number))?
        });
        if let Some(fork_index) = fork {
            self.record_fork(message.from, state, fork_index);
            return PeerVerdict::Fork(fork_index);
        }
        if is_unchecked_leader {
            // One of these terms was recorded with another leader. A restart discards whatever is
            // still in flight from that leader.
            if self.provenance.has_conflicting_leader(&state.lineage) {
                return PeerVerdict::Restart;
            }
            self.needs_persist |= self.provenance.record_terms(&state.lineage);
            (self.leader, self.is_leader_checked) = (sender, true);
        }
        if may_replace_commit && self.needs_log_copy(raft, message, state) {
            return PeerVerdict::CopyLog(self.provenance.committed);
        }
        PeerVerdict::Accept
    }

    /// Records that the log up to `committed` has a durable copy.
    pub(crate) const fn on_log_copied(&mut self, committed: LogId) {
        self.copied_commit = committed;
    }

    /// Returns whether a leader's message, which proves no fork, may still replace a committed
    /// entry that the leader lacks.
    fn needs_log_copy(&mut self, raft: &Raft, message: &Message, leader: &PeerState) -> bool {
        let committed = self.provenance.committed;
        if self.copied_commit == committed {
            return false;
        }
        if let MessageBody::Piece(chunk) = &message.body {
            let last = chunk.snapshot.last;
            return last.index > raft.commit_index()
                && raft.log_id_at(last.index) != Some(last)
                && last.term > committed.term
                && leader.lineage.begins_after(committed);
        }
        self.provenance.commit_term.is_none()
            && find_commit_conflict(raft, &self.lineage(raft), message, Index(u64::MAX)).is_some()
    }

    /// Returns the index at which the log of a peer has forked from the local log, if it has.
    pub(super) fn find_fork(&mut self, raft: &Raft, peer: &PeerState) -> Option<Index> {
        let local = self.lineage(raft);
        self.find_fork_from(&local, peer)
    }

    fn find_fork_from(&self, local: &Lineage, peer: &PeerState) -> Option<Index> {
        let old_fork = self.old_fork.filter(|fork| fork.includes(peer));
        local.find_fork(&peer.lineage).or(old_fork.map(|fork| fork.index))
    }

    /// Looks for a fork in a message of the process `leader`. Later handshakes wouldn't reveal it,
    /// so it is remembered.
    fn find_old_fork(
        &mut self,
        raft: &Raft,
        local: &Lineage,
        message: &Message,
        leader: StartNumber,
    ) -> Option<Index> {
        // If the commit term is unknown, the leader may simply have been deposed before the commit.
        // Then only its own committed entries prove a fork.
        let last_checked = match &message.body {
            MessageBody::Append(append) if local.commit_term.is_none() => append.commit,
            _ => Index(u64::MAX),
        };
        let index = local
            .find_fork_by_leader(message.term, leader)
            .or_else(|| find_commit_conflict(raft, local, message, last_checked))?;
        let fork = OldFork { index, term: message.term, leader };
        self.peers.retain(|_, peer| !fork.includes(peer));
        self.old_fork = Some(fork);
        Some(index)
    }

    /// Brings the provenance up to date, and returns the local log's lineage.
    pub(crate) fn lineage(&mut self, raft: &Raft) -> Lineage {
        self.update_provenance(raft);
        self.provenance.lineage(raft.last_log_id())
    }

    /// Reconciles the stored provenance with the log found at startup.
    pub(super) fn restore_lineage(&mut self, raft: &Raft) {
        self.record_terms(raft);
        self.provenance.prune_to_log(raft.last_log_id());
        if let Some(id) =
            raft.log_id_at(raft.commit_index()).filter(|id| *id > self.provenance.committed)
        {
            // The term in which the node learned of this commit may not have become durable.
            (self.provenance.committed, self.provenance.commit_term) = (id, None);
        }
    }

    /// Records the log's terms, and the last entry that is both committed and durable.
    pub(super) fn update_provenance(&mut self, raft: &Raft) {
        self.record_terms(raft);
        let commit = raft.commit_index().min(raft.durable_index());
        // Until the term is durable, a deposed leader could replace the entry after a crash.
        if commit > self.provenance.committed.index
            && raft.on_disk_position().0 == raft.hard_state().term
            && let Some(id) = raft.log_id_at(commit)
        {
            self.provenance.committed = id;
            self.provenance.commit_term = Some(raft.hard_state().term);
        }
    }

    /// Records the log's terms in the provenance, unless the last term is the same as at the
    /// previous call.
    fn record_terms(&mut self, raft: &Raft) {
        let last = raft.last_log_id();
        if self.recorded_term.replace(last.term) == Some(last.term) {
            return;
        }
        let term_starts = raft.term_runs().map(|run| LogId::new(run.term, run.first));
        let mut log_lineage =
            Lineage::from_log([raft.log_base()].into_iter().chain(term_starts), last.index);
        if let Some((term, start_number)) =
            raft.leadership_term().map(|term| (term, self.start_number)).or(self.leader)
        {
            log_lineage = log_lineage.with_leader(term, start_number);
        }
        self.needs_persist |= self.provenance.record_terms(&log_lineage);
        // The new entries may come from a snapshot sent by an earlier leader.
        self.is_leader_checked = false;
    }

    pub(super) fn record_fork(&mut self, peer: Member, state: &PeerState, fork_index: Index) {
        let is_serving = state.is_serving;
        self.forks.insert(
            peer,
            ForkedPeer { fork_index, is_serving, expires_at: self.now + RECONNECT_WINDOW },
        );
        if self.forks.len() > MAX_MEMBERS as usize {
            self.forks.pop_last();
        }
    }
}

/// Returns an index at which a leader's message contradicts a committed entry of the local log.
/// Only the message's entries up to `last_checked` count.
fn find_commit_conflict(
    raft: &Raft,
    local_lineage: &Lineage,
    message: &Message,
    last_checked: Index,
) -> Option<Index> {
    let commit = local_lineage.committed().index;
    let find_conflict = |id: LogId| {
        // The log may have more terms than its lineage.
        let is_replaced =
            id.index <= commit && raft.log_id_at(id.index).is_some_and(|local| local != id);
        let conflict = local_lineage.find_commit_conflict(id).or(is_replaced.then_some(id.index));
        conflict.filter(|_| id.index <= last_checked)
    };
    match &message.body {
        MessageBody::Append(append) => {
            let ids = append.batch.iter().flat_map(|batch| batch.metadata()).map(|meta| meta.id);
            let ids = ids.take_while(|id| id.index <= commit);
            [append.prev].into_iter().chain(ids).find_map(find_conflict)
        }
        MessageBody::Piece(chunk) => find_conflict(chunk.snapshot.last),
        _ => None,
    }
}
