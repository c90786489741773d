//! What must be durable before what. This module numbers the writes and holds back every message
//! that depends on one.
//!
//! - A message is sent only after its term is durable. All messages pass through [`Raft::send`] or
//!   [`Gates::assert_open`].
//! - A granted vote is sent only after that vote is durable. Likewise, a candidate counts its own
//!   vote only then.
//! - A lease grant is never longer than the one in the durable hard state.
//! - An entry is written only after its term is durable. Hard state and entries share a numbered
//!   write, and the hard state is made durable first.
//! - What a follower reports about its log is `min(matched, durable)`, read when the message is
//!   sent.
//! - A completed write is identified by its number, never by an index. When the end of the log is
//!   replaced, the durable index falls to the last entry that was kept, and no earlier write can
//!   raise it above that.
//! - A snapshot that replaces the whole log has a write of its own. Only when that write is
//!   complete is the snapshot's last entry durable.

use std::collections::VecDeque;
use std::time::Duration;

use raft_model::{Body, HardState, Index, LogId, Member, Message, Span, Term, WriteSeq};

use super::core::Raft;
use super::io::{Output, Write};
use super::view::LogView;

/// The most messages that wait for a term to become durable. Beyond that, the oldest are dropped.
const MAX_PARKED: usize = 128;

/// Hard state, pending writes, and how much of the log is durable.
#[derive(Clone, Debug)]
pub(super) struct Gates {
    /// The present hard state.
    current: HardState,
    /// The hard state as of the last write that was issued.
    issued: HardState,
    /// The hard state that is durable.
    durable: HardState,
    /// The last index up to which the log, as it is now, is durable.
    durable_index: Index,
    /// The end of the log as the last completed write left it on disk. It may have been replaced in
    /// memory since.
    written: LogId,
    /// The last index up to which the log, as it is now, was given out to be written.
    issued_index: Index,
    /// The entry after which the log restarts, until the write for that is issued.
    reset: Option<LogId>,
    last_seq: WriteSeq,
    underway: VecDeque<Underway>,
    /// Messages of the current term that wait for it to become durable.
    parked: VecDeque<Message>,
    /// The candidate to which the vote of the current term must still be sent.
    vote_owed: Option<Member>,
}

/// A write that was issued and isn't known to be durable.
#[derive(Clone, Copy, Debug)]
struct Underway {
    seq: WriteSeq,
    hard_state: Option<HardState>,
    /// The last index that this write makes durable, lowered if the log was cut since.
    durable_index: Index,
    /// The end of the log on disk once this write is complete.
    written: LogId,
    /// Whether the log restarts with this write.
    is_reset: bool,
}

impl Gates {
    /// The state at the start, when everything is durable.
    pub(super) const fn new(hard_state: HardState, last: LogId) -> Gates {
        Gates {
            current: hard_state,
            issued: hard_state,
            durable: hard_state,
            durable_index: last.index,
            written: last,
            issued_index: last.index,
            reset: None,
            last_seq: WriteSeq::ZERO,
            underway: VecDeque::new(),
            parked: VecDeque::new(),
            vote_owed: None,
        }
    }

    pub(super) const fn term(&self) -> Term {
        self.current.term
    }

    pub(super) const fn vote(&self) -> Option<Member> {
        self.current.vote
    }

    pub(super) const fn hard_state(&self) -> HardState {
        self.current
    }

    pub(super) const fn lease_grant(&self) -> Duration {
        self.current.pledge
    }

    pub(super) const fn durable_lease_grant(&self) -> Duration {
        self.durable.pledge
    }

    /// Allows lease grants of this length once the hard state is durable.
    pub(super) const fn grant_leases_up_to(&mut self, grant: Duration) {
        self.current.pledge = grant;
    }

    pub(super) const fn durable_index(&self) -> Index {
        self.durable_index
    }

    pub(super) fn term_is_durable(&self) -> bool {
        self.durable.term == self.current.term
    }

    /// The term and the end of the log as the last completed write left them on disk. While a write
    /// that replaces entries is pending, the old ones are still on disk.
    pub(super) const fn written(&self) -> (Term, LogId) {
        (self.durable.term, self.written)
    }

    pub(super) fn vote_is_durable(&self) -> bool {
        self.term_is_durable() && self.durable.vote == self.current.vote
    }

    /// Enters a higher term, in which nothing was sent yet.
    pub(super) fn enter(&mut self, term: Term) {
        assert!(term > self.current.term, "term {term} after {}", self.current.term);
        self.current = HardState { term, vote: None, ..self.current };
        self.parked.clear();
        self.vote_owed = None;
    }

    /// Gives the vote of the current term to `candidate`.
    pub(super) fn vote_for(&mut self, candidate: Member) {
        let vote = self.current.vote.get_or_insert(candidate);
        assert!(*vote == candidate, "a second vote in term {}", self.current.term);
    }

    /// Notes that `candidate` must be told of its vote once the vote is durable.
    pub(super) fn owe_vote(&mut self, candidate: Member) {
        assert!(self.current.vote == Some(candidate), "the vote isn't {candidate}'s");
        self.vote_owed = Some(candidate);
    }

    /// The log was cut: entries above `keep` are no longer in it.
    pub(super) fn truncated(&mut self, keep: Index) {
        self.durable_index = self.durable_index.min(keep);
        self.issued_index = self.issued_index.min(keep);
        // A pending write has the old entries. Its completion must not count for the new ones.
        for write in &mut self.underway {
            write.durable_index = write.durable_index.min(keep);
        }
    }

    /// A snapshot replaces the log, which restarts after `base`. The snapshot covers the durable
    /// entries up to `keep`, so those count as durable all the time: until the write is complete
    /// the disk holds the entries, and after it the snapshot.
    pub(super) fn restart_after(&mut self, keep: Index, base: LogId) {
        assert!(keep < base.index, "{base} is to replace what is held");
        self.truncated(keep);
        self.issued_index = base.index;
        self.reset = Some(base);
    }

    /// Whether the write with which the log restarts isn't durable yet.
    fn is_restarting(&self) -> bool {
        self.reset.is_some() || self.underway.iter().any(|write| write.is_reset)
    }

    /// The next write to issue, if there is anything to write.
    pub(super) fn next_write(&mut self, log: &LogView) -> Option<Write> {
        let last = log.last_index();
        let hard_state = (self.current != self.issued).then_some(self.current);
        if let Some(base) = self.reset {
            return Some(self.next_write_before_entries(hard_state, base));
        }
        if hard_state.is_none() && self.issued_index == last {
            return None;
        }
        let keep = log.id(self.issued_index).expect("what was issued is in the log");
        let span =
            (self.issued_index < last).then(|| Span { first: self.issued_index.next(), last });
        self.issued_index = last;
        let seq = self.issue(hard_state, last, log.last(), false);
        Some(Write { seq, hard_state, keep, span, reset: None })
    }

    /// The log restarts in a write of its own, after a write of the hard state if that has changed.
    fn next_write_before_entries(&mut self, hard_state: Option<HardState>, base: LogId) -> Write {
        if hard_state.is_some() {
            let keep = self.underway.back().map_or(self.written, |write| write.written);
            let seq = self.issue(hard_state, Index::ZERO, keep, false);
            return Write { seq, hard_state, keep, span: None, reset: None };
        }
        self.reset = None;
        let seq = self.issue(None, base.index, base, true);
        Write { seq, hard_state: None, keep: base, span: None, reset: Some(base) }
    }

    fn issue(
        &mut self,
        hard_state: Option<HardState>,
        durable_index: Index,
        written: LogId,
        is_reset: bool,
    ) -> WriteSeq {
        self.last_seq = self.last_seq.next();
        self.issued = self.current;
        let seq = self.last_seq;
        self.underway.push_back(Underway { seq, hard_state, durable_index, written, is_reset });
        seq
    }

    /// The write `seq` and all earlier ones are durable.
    pub(super) fn persisted(&mut self, seq: WriteSeq) {
        assert!(seq <= self.last_seq, "write {seq} was never issued");
        while let Some(write) = self.underway.front().filter(|write| write.seq <= seq) {
            self.durable = write.hard_state.unwrap_or(self.durable);
            self.durable_index = self.durable_index.max(write.durable_index);
            self.written = write.written;
            self.underway.pop_front();
        }
    }

    /// Term and vote of the write `seq` and of all earlier ones are durable. Their entries aren't.
    pub(super) fn vote_persisted(&mut self, seq: WriteSeq) {
        assert!(seq <= self.last_seq, "write {seq} was never issued");
        for write in self.underway.iter_mut().take_while(|write| write.seq <= seq) {
            self.durable = write.hard_state.take().unwrap_or(self.durable);
        }
    }

    /// Checks that the term is durable, before a leader sends entries or heartbeats.
    pub(super) fn assert_open(&self) {
        assert!(self.term_is_durable(), "term {} isn't durable", self.current.term);
    }

    /// Checks what must always hold.
    pub(super) fn check(&self, log: &LogView) {
        let (durable, issued) = (self.durable, self.issued);
        assert!(durable.term <= issued.term && issued.term <= self.current.term);
        assert!(self.durable_index <= self.issued_index, "durable before it was written");
        assert!(self.issued_index <= log.last_index(), "written what isn't in the log");
        let base = log.base().index;
        assert!(
            base <= self.durable_index || self.is_restarting(),
            "no write makes {base} durable"
        );
        assert!(log.last().term <= self.current.term, "an entry of a term to come");
        let next_to_complete = self.underway.front().map(|write| write.seq);
        assert!(
            next_to_complete
                .is_none_or(|seq| seq.0 + self.underway.len() as u64 == self.last_seq.0 + 1)
        );
        assert!(self.vote_owed.is_none() || self.vote_owed == self.current.vote);
    }

    pub(super) const fn last_seq(&self) -> WriteSeq {
        self.last_seq
    }
}

impl Raft {
    /// Sends a message of the current term, at once or as soon as the term is durable. So its
    /// content must remain true for the whole term. A durable index may therefore only be put into
    /// a message when the term is durable.
    pub(super) fn send(&mut self, to: Member, body: Body) {
        let message = Message { from: self.config.me, to, term: self.gates.term(), body };
        if self.gates.term_is_durable() {
            self.outputs.push_back(Output::Send(message));
            return;
        }
        if self.gates.parked.len() == MAX_PARKED {
            self.gates.parked.pop_front();
        }
        self.gates.parked.push_back(message);
    }

    /// Sends the messages that were waiting for the disk.
    pub(super) fn open_gates(&mut self) {
        if self.gates.term_is_durable() {
            self.outputs.extend(self.gates.parked.drain(..).map(Output::Send));
        }
        if self.gates.vote_is_durable()
            && let Some(candidate) = self.gates.vote_owed.take()
        {
            self.send(candidate, Body::VoteReply { granted: true });
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{Incarnation, NodeId};

    use super::*;

    fn log(terms: &[u64]) -> LogView {
        let mut log = LogView::new(LogId::ORIGIN, Vec::new(), Index::ZERO);
        for term in terms {
            log.push(Term(*term), 10);
        }
        log
    }

    fn gates(term: u64) -> Gates {
        Gates::new(HardState { term: Term(term), ..HardState::default() }, LogId::ORIGIN)
    }

    #[test]
    fn completion_is_cumulative_and_may_come_twice() {
        let (mut log, mut gates) = (log(&[1]), gates(1));
        for _ in 0..3 {
            gates.next_write(&log).unwrap();
            log.push(Term(1), 10);
        }
        gates.persisted(WriteSeq(2));
        assert_eq!(gates.durable_index(), Index(2));
        gates.persisted(WriteSeq(1));
        assert_eq!(gates.durable_index(), Index(2));
        gates.check(&log);
    }

    #[test]
    fn no_earlier_write_raises_the_durable_index_above_what_was_kept() {
        let (mut log, mut gates) = (log(&[1, 1, 1]), gates(1));
        assert_eq!(gates.next_write(&log).unwrap().seq, WriteSeq(1));
        log.truncate(Index(1));
        gates.truncated(Index(1));
        gates.enter(Term(2));
        log.push(Term(2), 10);
        log.push(Term(2), 10);
        let write = gates.next_write(&log).unwrap();
        assert_eq!(write.keep, LogId::new(Term(1), Index(1)));
        assert_eq!(write.span, Some(Span { first: Index(2), last: Index(3) }));
        gates.persisted(WriteSeq(1));
        assert_eq!(gates.durable_index(), Index(1));
        assert!(!gates.term_is_durable());
        gates.persisted(WriteSeq(2));
        assert_eq!(gates.durable_index(), Index(3));
        assert!(gates.term_is_durable());
        gates.check(&log);
    }

    #[test]
    fn the_old_end_of_the_log_counts_until_the_write_that_replaces_it_is_complete() {
        let (mut log, mut gates) = (log(&[1, 1, 1]), gates(1));
        gates.next_write(&log).unwrap();
        gates.persisted(WriteSeq(1));
        let old = (Term(1), LogId::new(Term(1), Index(3)));
        log.truncate(Index(1));
        gates.truncated(Index(1));
        gates.enter(Term(2));
        log.push(Term(2), 10);
        assert_eq!(gates.written(), old);
        gates.next_write(&log).unwrap();
        assert_eq!((gates.written(), gates.durable_index()), (old, Index(1)));
        gates.persisted(WriteSeq(2));
        assert_eq!(gates.written(), (Term(2), LogId::new(Term(2), Index(2))));
    }

    #[test]
    fn entries_replaced_before_they_were_issued_are_never_named() {
        let (mut log, mut gates) = (log(&[1, 1, 1]), gates(2));
        log.truncate(Index(1));
        gates.truncated(Index(1));
        log.push(Term(2), 10);
        let write = gates.next_write(&log).unwrap();
        assert_eq!((write.keep, write.hard_state), (LogId::ORIGIN, None));
        assert_eq!(write.span, Some(Span { first: Index(1), last: Index(2) }));
        assert_eq!(gates.next_write(&log), None);
    }

    #[test]
    fn when_the_log_restarts_only_that_write_raises_the_durable_index() {
        let (mut log, mut gates) = (log(&[1, 1, 1, 1]), gates(1));
        gates.next_write(&log).unwrap();
        gates.enter(Term(3));
        let base = LogId::new(Term(2), Index(3));
        log.restart_after(base);
        gates.restart_after(Index(1), base);
        log.push(Term(3), 10);
        let hard_state = gates.next_write(&log).unwrap();
        let old_end = LogId::new(Term(1), Index(4));
        assert_eq!((hard_state.keep, hard_state.span, hard_state.reset), (old_end, None, None));
        let reset = gates.next_write(&log).unwrap();
        assert_eq!((reset.hard_state, reset.span, reset.reset), (None, None, Some(base)));
        let entries = gates.next_write(&log).unwrap();
        assert_eq!((entries.keep, entries.reset), (base, None));
        assert_eq!(entries.span, Some(Span { first: Index(4), last: Index(4) }));
        assert_eq!(gates.next_write(&log), None);
        for (complete, durable, written) in
            [(1, 1, old_end), (2, 1, old_end), (3, 3, base), (4, 4, LogId::new(Term(3), Index(4)))]
        {
            gates.persisted(WriteSeq(complete));
            gates.check(&log);
            assert_eq!(gates.durable_index(), Index(durable), "write {complete}");
            assert_eq!(gates.written().1, written, "write {complete}");
        }
    }

    #[test]
    #[should_panic(expected = "a second vote")]
    fn two_votes_in_one_term_are_a_bug() {
        let mut gates = gates(1);
        for id in [1, 2] {
            let id = NodeId::new(id).unwrap();
            gates.vote_for(Member { id, incarnation: Incarnation(1) });
        }
    }
}
