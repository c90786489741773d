//! Keeps the log's [`Lineage`] up to date, and keeps the messages of other branches away from the core.

use raft_consensus::Raft;
use raft_model::{Body, Index, Lineage, LogId, MAX_MEMBERS, Member, Message, StartNumber};
use raft_wire::PeerState;

use super::protection::{ForkedPeer, PeerVerdict, RECONNECT_WINDOW, RollbackProtection};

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
        // A leader of an earlier release has reported nothing since its hello. The core protects what it has committed.
        let is_unreported = would_follow
            && state.is_of_earlier_release
            && (is_new_leader || !raft.has_committed_in_term());
        if !is_new_leader && !is_unreported && !is_vote_request && message.term <= term {
            return PeerVerdict::Accept;
        }
        // This node may have committed more since the peer's state arrived.
        let own = self.lineage(raft);
        let by_message = is_unreported.then(|| fork_from_message(&own, message, start)).flatten();
        if let Some(first) = own.fork_from(&state.lineage).or(by_message) {
            self.record_fork(message.from, state, first);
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
        // Until the term is durable, a deposed leader could replace the entry after a crash.
        if commit > self.provenance.committed.index
            && raft.written().0 == raft.hard_state().term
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

    pub(super) fn record_fork(&mut self, peer: Member, state: &PeerState, first: Index) {
        let serves = Some(state.serves).filter(|_| !state.is_of_earlier_release);
        self.forks.insert(peer, ForkedPeer { first, serves, until: self.now + RECONNECT_WINDOW });
        if self.forks.len() > MAX_MEMBERS as usize {
            self.forks.pop_last();
        }
    }
}

/// Where the message of the leader `start` contradicts the log with this lineage.
fn fork_from_message(own: &Lineage, message: &Message, start: StartNumber) -> Option<Index> {
    own.fork_from_leader(message.term, start).or_else(|| match &message.body {
        Body::Append(append) => {
            let ids = append.batch.iter().flat_map(|batch| batch.marks()).map(|mark| mark.id);
            [append.prev].into_iter().chain(ids).find_map(|id| own.fork_from_entry(id))
        }
        Body::Piece(chunk) => own.fork_from_entry(chunk.snapshot.last),
        _ => None,
    })
}
