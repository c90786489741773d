//! Durability ordering: what must be on disk before what. This module assigns sequence numbers to
//! writes and defers every message that depends on one.
//!
//! - A message is sent only after its term is durable. All messages pass through [`Raft::send`] or
//!   [`DurabilityTracker::assert_term_durable`].
//! - A granted vote is sent only after that vote is durable. Likewise, a candidate counts its own
//!   vote only then.
//! - A lease grant (see lease.rs) is never longer than the one in the durable hard state.
//! - An entry is written only after its term is durable. Hard state and entries share a numbered
//!   write, and the hard state is made durable first.
//! - A follower acknowledges `min(match_index, durable_index)`, computed when the message is sent.
//! - A completed write is identified by its sequence number, never by an index. When the log is
//!   truncated, the durable index drops to the last entry that was kept, and no earlier write can
//!   raise it above that.
//! - A snapshot that replaces the whole log has a separate write. The snapshot's last entry is
//!   durable only once that write completes.

use std::collections::VecDeque;
use std::time::Duration;

use raft_model::{
    HardState, Index, IndexRange, LogId, Member, Message, MessageBody, Term, WriteSeq,
};

use super::core::Raft;
use super::interface::{Output, WriteRequest};
use super::log_view::LogView;

/// The maximum number of messages that wait for a term to become durable. Beyond that, the oldest
/// are dropped.
const MAX_DEFERRED_MESSAGES: usize = 128;

/// Tracks the hard state, the inflight writes, and how much of the log is durable.
#[derive(Clone, Debug)]
pub(super) struct DurabilityTracker {
    /// The in-memory hard state.
    current: HardState,
    /// The hard state as of the last write that was issued.
    issued: HardState,
    /// The hard state that is durable.
    durable: HardState,
    /// The index up to which the current log is durable.
    durable_index: Index,
    /// The last entry on disk as of the last completed write. It may since have been overwritten in
    /// memory.
    last_on_disk: LogId,
    /// The index up to which writes have been issued for the current log.
    issued_index: Index,
    /// The new base of the log after a reset, until the write for that reset is issued.
    pending_reset: Option<LogId>,
    last_seq: WriteSeq,
    inflight_writes: VecDeque<InflightWrite>,
    /// Messages of the current term that wait for it to become durable.
    deferred_messages: VecDeque<Message>,
    /// The candidate that has this node's vote in the current term but hasn't been sent the
    /// response yet.
    pending_vote_reply: Option<Member>,
}

/// A write that was issued and isn't known to be durable.
#[derive(Clone, Copy, Debug)]
struct InflightWrite {
    seq: WriteSeq,
    hard_state: Option<HardState>,
    /// The last index that this write makes durable, lowered if the log has since been truncated.
    durable_index: Index,
    /// The last entry on disk once this write completes.
    last_on_disk: LogId,
    /// Whether this write resets the log.
    is_reset: bool,
}

impl DurabilityTracker {
    /// Creates the tracker at startup, when everything is durable.
    pub(super) const fn new(hard_state: HardState, last: LogId) -> DurabilityTracker {
        DurabilityTracker {
            current: hard_state,
            issued: hard_state,
            durable: hard_state,
            durable_index: last.index,
            last_on_disk: last,
            issued_index: last.index,
            pending_reset: None,
            last_seq: WriteSeq::ZERO,
            inflight_writes: VecDeque::new(),
            deferred_messages: VecDeque::new(),
            pending_vote_reply: None,
        }
    }

    /// The paper's `currentTerm`. It may not be durable yet.
    pub(super) const fn current_term(&self) -> Term {
        self.current.term
    }

    /// The paper's `votedFor`. It may not be durable yet.
    pub(super) const fn voted_for(&self) -> Option<Member> {
        self.current.vote
    }

    pub(super) const fn hard_state(&self) -> HardState {
        self.current
    }

    /// The maximum length of a lease grant, which is a promise not to vote for another node. It may
    /// not be durable yet.
    pub(super) const fn lease_grant(&self) -> Duration {
        self.current.pledge
    }

    pub(super) const fn durable_lease_grant(&self) -> Duration {
        self.durable.pledge
    }

    /// Allows lease grants of this length once the hard state is durable.
    pub(super) const fn set_lease_grant(&mut self, grant: Duration) {
        self.current.pledge = grant;
    }

    pub(super) const fn durable_index(&self) -> Index {
        self.durable_index
    }

    pub(super) fn is_term_durable(&self) -> bool {
        self.durable.term == self.current.term
    }

    /// The term and the last entry on disk as of the last completed write. While a write that
    /// overwrites entries is pending, the old entries are still on disk.
    pub(super) const fn on_disk_position(&self) -> (Term, LogId) {
        (self.durable.term, self.last_on_disk)
    }

    pub(super) fn is_vote_durable(&self) -> bool {
        self.is_term_durable() && self.durable.vote == self.current.vote
    }

    /// Advances to a higher term, and discards the deferred messages of the old term.
    pub(super) fn advance_term(&mut self, term: Term) {
        assert!(term > self.current.term, "term {term} after {}", self.current.term);
        self.current = HardState { term, vote: None, ..self.current };
        self.deferred_messages.clear();
        self.pending_vote_reply = None;
    }

    /// Votes for `candidate` in the current term.
    pub(super) fn vote_for(&mut self, candidate: Member) {
        let vote = self.current.vote.get_or_insert(candidate);
        assert!(*vote == candidate, "a second vote in term {}", self.current.term);
    }

    /// Queues the RequestVote response to `candidate`, to be sent once the vote is durable.
    pub(super) fn queue_vote_reply(&mut self, candidate: Member) {
        assert!(self.current.vote == Some(candidate), "this node didn't vote for {candidate}");
        self.pending_vote_reply = Some(candidate);
    }

    /// Records that the entries after `last_kept` were removed from the log.
    pub(super) fn on_log_truncated(&mut self, last_kept: Index) {
        self.durable_index = self.durable_index.min(last_kept);
        self.issued_index = self.issued_index.min(last_kept);
        // A pending write has the old entries. Its completion must not count for the new ones.
        for write in &mut self.inflight_writes {
            write.durable_index = write.durable_index.min(last_kept);
        }
    }

    /// Records that a snapshot replaces the log, which now starts after `base`. The snapshot covers
    /// the durable entries up to `last_kept`, so they stay durable throughout: the disk has the
    /// entries until the write completes, and the snapshot afterwards.
    pub(super) fn on_log_reset(&mut self, last_kept: Index, base: LogId) {
        assert!(last_kept < base.index, "the new base {base} isn't beyond the retained entries");
        self.on_log_truncated(last_kept);
        self.issued_index = base.index;
        self.pending_reset = Some(base);
    }

    /// Whether the log has been reset and the reset isn't durable yet.
    fn is_reset_pending(&self) -> bool {
        self.pending_reset.is_some() || self.inflight_writes.iter().any(|write| write.is_reset)
    }

    /// The next write to issue, if there is anything to write besides the entries after `released`.
    pub(super) fn next_write(&mut self, log: &LogView, released: Index) -> Option<WriteRequest> {
        let last = log.last_index();
        let hard_state = (self.current != self.issued).then_some(self.current);
        if let Some(base) = self.pending_reset {
            return Some(self.next_reset_write(hard_state, base));
        }
        if hard_state.is_none() && self.issued_index >= released {
            return None;
        }
        let last_kept =
            log.log_id_at(self.issued_index).expect("the last issued entry is in the log");
        let range = (self.issued_index < last)
            .then(|| IndexRange { first: self.issued_index.next(), last });
        self.issued_index = last;
        let seq = self.issue_write(hard_state, last, log.last_log_id(), false);
        Some(WriteRequest { seq, hard_state, last_kept, range, reset: None })
    }

    /// Returns the next write of a log reset: first the hard state if it has changed, then the
    /// reset as a separate write.
    fn next_reset_write(&mut self, hard_state: Option<HardState>, base: LogId) -> WriteRequest {
        if hard_state.is_some() {
            let last_kept =
                self.inflight_writes.back().map_or(self.last_on_disk, |write| write.last_on_disk);
            // `Index::ZERO`, because this write makes no entries durable.
            let seq = self.issue_write(hard_state, Index::ZERO, last_kept, false);
            return WriteRequest { seq, hard_state, last_kept, range: None, reset: None };
        }
        self.pending_reset = None;
        let seq = self.issue_write(None, base.index, base, true);
        WriteRequest { seq, hard_state: None, last_kept: base, range: None, reset: Some(base) }
    }

    fn issue_write(
        &mut self,
        hard_state: Option<HardState>,
        durable_index: Index,
        last_on_disk: LogId,
        is_reset: bool,
    ) -> WriteSeq {
        self.last_seq = self.last_seq.next();
        self.issued = self.current;
        let seq = self.last_seq;
        self.inflight_writes.push_back(InflightWrite {
            seq,
            hard_state,
            durable_index,
            last_on_disk,
            is_reset,
        });
        seq
    }

    /// Records that the write `seq` and all earlier ones are durable.
    pub(super) fn on_persisted(&mut self, seq: WriteSeq) {
        assert!(seq <= self.last_seq, "write {seq} was never issued");
        while let Some(write) = self.inflight_writes.front().filter(|write| write.seq <= seq) {
            self.durable = write.hard_state.unwrap_or(self.durable);
            self.durable_index = self.durable_index.max(write.durable_index);
            self.last_on_disk = write.last_on_disk;
            self.inflight_writes.pop_front();
        }
    }

    /// Records that the hard state of the write `seq` and of all earlier ones is durable, but not
    /// their entries.
    pub(super) fn on_hard_state_persisted(&mut self, seq: WriteSeq) {
        assert!(seq <= self.last_seq, "write {seq} was never issued");
        for write in self.inflight_writes.iter_mut().take_while(|write| write.seq <= seq) {
            self.durable = write.hard_state.take().unwrap_or(self.durable);
        }
    }

    /// Checks that the term is durable, before a leader sends entries or heartbeats.
    pub(super) fn assert_term_durable(&self) {
        assert!(self.is_term_durable(), "term {} isn't durable", self.current.term);
    }

    pub(super) fn check_invariants(&self, log: &LogView) {
        let (durable, issued) = (self.durable, self.issued);
        assert!(durable.term <= issued.term && issued.term <= self.current.term);
        assert!(
            self.durable_index <= self.issued_index,
            "the durable index exceeds the issued index"
        );
        assert!(
            self.issued_index <= log.last_index(),
            "the issued index is beyond the end of the log"
        );
        let base = log.base().index;
        assert!(
            base <= self.durable_index || self.is_reset_pending(),
            "no write makes {base} durable"
        );
        assert!(
            log.last_log_id().term <= self.current.term,
            "the log has an entry from a future term"
        );
        let next_to_complete = self.inflight_writes.front().map(|write| write.seq);
        assert!(
            next_to_complete
                .is_none_or(|seq| seq.0 + self.inflight_writes.len() as u64 == self.last_seq.0 + 1)
        );
        assert!(self.pending_vote_reply.is_none() || self.pending_vote_reply == self.current.vote);
    }

    pub(super) const fn last_seq(&self) -> WriteSeq {
        self.last_seq
    }
}

impl Raft {
    /// Sends a message in the current term, deferring it until the term is durable. Its content
    /// must therefore stay true for the whole term. In particular, a message may only carry a
    /// durable index if the term is already durable.
    pub(super) fn send(&mut self, to: Member, body: MessageBody) {
        let message = Message {
            from: self.config.local_member,
            to,
            term: self.durability.current_term(),
            body,
        };
        if self.durability.is_term_durable() {
            self.outputs.push_back(Output::Send(message));
            return;
        }
        if self.durability.deferred_messages.len() == MAX_DEFERRED_MESSAGES {
            self.durability.deferred_messages.pop_front();
        }
        self.durability.deferred_messages.push_back(message);
    }

    /// Sends the messages that were waiting for the disk.
    pub(super) fn send_deferred_messages(&mut self) {
        if self.durability.is_term_durable() {
            self.outputs.extend(self.durability.deferred_messages.drain(..).map(Output::Send));
        }
        if self.durability.is_vote_durable()
            && let Some(candidate) = self.durability.pending_vote_reply.take()
        {
            self.send(candidate, MessageBody::VoteReply { granted: true });
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{Incarnation, NodeId};

    use super::*;

    /// A log with entries of these terms, 10 bytes each.
    fn build_log(terms: &[u64]) -> LogView {
        let mut log = LogView::new(LogId::ORIGIN, Vec::new(), Index::ZERO);
        for term in terms {
            log.push(Term(*term), 10);
        }
        log
    }

    fn new_tracker(term: u64) -> DurabilityTracker {
        DurabilityTracker::new(
            HardState { term: Term(term), ..HardState::default() },
            LogId::ORIGIN,
        )
    }

    #[test]
    fn write_completion_is_cumulative_and_idempotent() {
        let (mut log, mut tracker) = (build_log(&[1]), new_tracker(1));
        for _ in 0..3 {
            tracker.next_write(&log, log.last_index()).unwrap();
            log.push(Term(1), 10);
        }
        tracker.on_persisted(WriteSeq(2));
        assert_eq!(tracker.durable_index(), Index(2));
        tracker.on_persisted(WriteSeq(1));
        assert_eq!(tracker.durable_index(), Index(2));
        tracker.check_invariants(&log);
    }

    #[test]
    fn earlier_write_does_not_advance_durable_index_past_truncation() {
        let (mut log, mut tracker) = (build_log(&[1, 1, 1]), new_tracker(1));
        assert_eq!(tracker.next_write(&log, log.last_index()).unwrap().seq, WriteSeq(1));
        log.truncate(Index(1));
        tracker.on_log_truncated(Index(1));
        tracker.advance_term(Term(2));
        log.push(Term(2), 10);
        log.push(Term(2), 10);
        let write = tracker.next_write(&log, log.last_index()).unwrap();
        assert_eq!(write.last_kept, LogId::new(Term(1), Index(1)));
        assert_eq!(write.range, Some(IndexRange { first: Index(2), last: Index(3) }));
        tracker.on_persisted(WriteSeq(1));
        assert_eq!(tracker.durable_index(), Index(1));
        assert!(!tracker.is_term_durable());
        tracker.on_persisted(WriteSeq(2));
        assert_eq!(tracker.durable_index(), Index(3));
        assert!(tracker.is_term_durable());
        tracker.check_invariants(&log);
    }

    #[test]
    fn on_disk_position_is_unchanged_until_overwrite_completes() {
        let (mut log, mut tracker) = (build_log(&[1, 1, 1]), new_tracker(1));
        tracker.next_write(&log, log.last_index()).unwrap();
        tracker.on_persisted(WriteSeq(1));
        let old_position = (Term(1), LogId::new(Term(1), Index(3)));
        log.truncate(Index(1));
        tracker.on_log_truncated(Index(1));
        tracker.advance_term(Term(2));
        log.push(Term(2), 10);
        assert_eq!(tracker.on_disk_position(), old_position);
        tracker.next_write(&log, log.last_index()).unwrap();
        assert_eq!((tracker.on_disk_position(), tracker.durable_index()), (old_position, Index(1)));
        tracker.on_persisted(WriteSeq(2));
        assert_eq!(tracker.on_disk_position(), (Term(2), LogId::new(Term(2), Index(2))));
    }

    #[test]
    fn entries_truncated_before_being_issued_are_never_written() {
        let (mut log, mut tracker) = (build_log(&[1, 1, 1]), new_tracker(2));
        log.truncate(Index(1));
        tracker.on_log_truncated(Index(1));
        log.push(Term(2), 10);
        let write = tracker.next_write(&log, log.last_index()).unwrap();
        assert_eq!((write.last_kept, write.hard_state), (LogId::ORIGIN, None));
        assert_eq!(write.range, Some(IndexRange { first: Index(1), last: Index(2) }));
        assert_eq!(tracker.next_write(&log, log.last_index()), None);
    }

    #[test]
    fn log_reset_is_durable_only_after_its_own_write() {
        let (mut log, mut tracker) = (build_log(&[1, 1, 1, 1]), new_tracker(1));
        tracker.next_write(&log, log.last_index()).unwrap();
        tracker.advance_term(Term(3));
        let base = LogId::new(Term(2), Index(3));
        log.reset(base);
        tracker.on_log_reset(Index(1), base);
        log.push(Term(3), 10);
        let hard_state_write = tracker.next_write(&log, log.last_index()).unwrap();
        let old_end = LogId::new(Term(1), Index(4));
        assert_eq!(
            (hard_state_write.last_kept, hard_state_write.range, hard_state_write.reset),
            (old_end, None, None)
        );
        let reset_write = tracker.next_write(&log, log.last_index()).unwrap();
        assert_eq!(
            (reset_write.hard_state, reset_write.range, reset_write.reset),
            (None, None, Some(base))
        );
        let entries_write = tracker.next_write(&log, log.last_index()).unwrap();
        assert_eq!((entries_write.last_kept, entries_write.reset), (base, None));
        assert_eq!(entries_write.range, Some(IndexRange { first: Index(4), last: Index(4) }));
        assert_eq!(tracker.next_write(&log, log.last_index()), None);
        for (seq, durable_index, last_on_disk) in
            [(1, 1, old_end), (2, 1, old_end), (3, 3, base), (4, 4, LogId::new(Term(3), Index(4)))]
        {
            tracker.on_persisted(WriteSeq(seq));
            tracker.check_invariants(&log);
            assert_eq!(tracker.durable_index(), Index(durable_index), "write {seq}");
            assert_eq!(tracker.on_disk_position().1, last_on_disk, "write {seq}");
        }
    }

    #[test]
    #[should_panic(expected = "a second vote")]
    fn second_vote_in_a_term_panics() {
        let mut tracker = new_tracker(1);
        for id in [1, 2] {
            let id = NodeId::new(id).unwrap();
            tracker.vote_for(Member { id, incarnation: Incarnation(1) });
        }
    }
}
