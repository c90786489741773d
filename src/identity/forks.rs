//! Keeps the log's [`Lineage`] up to date, and keeps the messages of other branches away from the core.

use super::protection::{ForkedPeer, PeerVerdict, RollbackProtection};
use crate::model::{Body, Lineage, LogId, MAX_MEMBERS, Message, NodeId, StartNumber};
use crate::raft::Raft;
use crate::wire::PeerState;

impl RollbackProtection {
    /// Judges a message before the core sees it. `start` and `state` are the latest from its connection.
    pub fn on_message(
        &mut self,
        raft: &Raft,
        message: &Message,
        start: StartNumber,
        state: &PeerState,
    ) -> PeerVerdict {
        self.record_terms(raft);
        let (term, leader) = raft.term_and_leader();
        let sender = Some((message.term, start));
        let would_follow =
            matches!(message.body, Body::Heartbeat { .. } | Body::Append(_) | Body::Piece(_))
                && (message.term > term
                    || message.term == term && leader.is_none_or(|it| it == message.from));
        let is_new_leader = would_follow && (self.leader != sender || !self.is_leader_checked);
        let is_vote_request = matches!(message.body, Body::PreVote { .. } | Body::Vote { .. });
        if !is_new_leader && !is_vote_request && message.term <= term {
            return PeerVerdict::Accept;
        }
        // This node may have committed more since the peer's state arrived.
        let own = self.lineage(raft);
        // A leader of an earlier release has reported nothing since its hello.
        let by_leader = own.fork_from_leader(message.term, start).filter(|_| would_follow);
        if let Some(first) = own.fork_from(&state.lineage).or(by_leader) {
            return PeerVerdict::Fork(first);
        }
        if is_new_leader {
            if self.provenance.has_other_leader(&state.lineage) {
                return PeerVerdict::Restart;
            }
            self.must_store |= self.provenance.record_terms(&state.lineage);
            (self.leader, self.is_leader_checked) = (sender, true);
        }
        PeerVerdict::Accept
    }

    pub(crate) fn lineage(&mut self, raft: &Raft) -> Lineage {
        self.follow_log(raft);
        self.provenance.lineage(raft.last())
    }

    /// Fits the stored provenance to the log that a start has found.
    pub(super) fn restore_lineage(&mut self, raft: &Raft) {
        self.record_terms(raft);
        self.provenance.retain_log(raft.last());
        if let Some(id) = raft.id(raft.commit()).filter(|id| *id > self.provenance.committed) {
            // The term in which the node learned of this commit may not have become durable.
            (self.provenance.committed, self.provenance.committed_in) = (id, None);
        }
    }

    pub(super) fn follow_log(&mut self, raft: &Raft) {
        self.record_terms(raft);
        let commit = raft.commit().min(raft.durable());
        if commit > self.provenance.committed.index
            && let Some(id) = raft.id(commit)
        {
            self.provenance.committed = id;
            self.provenance.committed_in = Some(raft.hard_state().term);
        }
    }

    fn record_terms(&mut self, raft: &Raft) {
        let last = raft.last();
        if self.recorded_term.replace(last.term) == Some(last.term) {
            return;
        }
        let firsts = raft.runs().map(|run| LogId::new(run.term, run.first));
        let mut log = Lineage::of_log([raft.base()].into_iter().chain(firsts), last.index);
        if let Some((term, start)) = raft.leads().map(|term| (term, self.start)).or(self.leader) {
            log = log.led_by(term, start);
        }
        self.must_store |= self.provenance.record_terms(&log);
        // The new entries may be a snapshot that an earlier leader has sent.
        self.is_leader_checked = false;
    }

    pub(super) fn note_fork(&mut self, peer: NodeId, fork: ForkedPeer) {
        self.forks.insert(peer, fork);
        if self.forks.len() > MAX_MEMBERS as usize {
            self.forks.pop_last();
        }
    }
}
