//! The *lineage* of a log: which entries belong to which term, and how far they are committed.
//!
//! Raft never commits two entries at one index. But a majority that includes an old copy of a directory does, and may
//! even elect a second leader for a term. The logs have then *forked*, and their lineages show where.

use super::{ByteReader, Index, LogId, Malformed, PutBytes, StartNumber, Term};

/// How many terms a lineage remembers, also beyond the beginning of its log.
const MAX_TERMS: usize = 32;

/// Entries that are known to have one term. The term may have begun earlier.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct TermSpan {
    term: Term,
    first: Index,
    last: Index,
    /// The process that led the term, if this node has followed it.
    leader: Option<StartNumber>,
}

/// The latest terms of a log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Lineage {
    committed: LogId,
    spans: Vec<TermSpan>,
}

impl TermSpan {
    const fn of(id: LogId) -> TermSpan {
        TermSpan { term: id.term, first: id.index, last: id.index, leader: None }
    }

    /// The part up to this index, if there is one.
    fn through(self, last: Index) -> Option<TermSpan> {
        (self.first <= last).then(|| TermSpan { last: self.last.min(last), ..self })
    }

    /// An index at which two logs with these spans differ. Terms never fall within one log.
    fn conflict(self, other: TermSpan) -> Option<Index> {
        let (earlier, later) = if self.term < other.term { (self, other) } else { (other, self) };
        (earlier.term < later.term && earlier.last >= later.first).then_some(later.first)
    }
}

impl Lineage {
    /// The last entry that is known to be committed.
    #[must_use]
    pub const fn committed(&self) -> LogId {
        self.committed
    }

    /// Takes in the present log. `firsts` has its base, and the first entry of each term after it.
    pub fn follow_log(&mut self, firsts: impl Iterator<Item = LogId>, last: Index) {
        let mut log: Vec<TermSpan> = firsts.map(TermSpan::of).collect();
        log.dedup_by_key(|span| span.term);
        let mut end = last;
        for span in log.iter_mut().rev() {
            span.last = end;
            span.leader = self.span_of(span.term).and_then(|known| known.leader);
            end = Index(span.first.0.saturating_sub(1));
        }
        let LogId { term, index } = self.committed;
        if !log.iter().any(|span| span.term == term && index <= span.last) {
            // A snapshot or a repair has replaced the log, which may not continue the earlier terms.
            *self = Lineage::default();
        }
        let earlier = self.clone();
        self.spans = log;
        self.inherit(&earlier);
    }

    /// Takes over what `other` knows of the entries before this lineage, if it has committed some of the first term.
    pub fn inherit(&mut self, other: &Lineage) {
        if let Some(oldest) = self.spans.first_mut()
            && let Some(shared) = other.committed_spans().find(|span| span.term == oldest.term)
        {
            oldest.first = oldest.first.min(shared.first);
            oldest.leader = oldest.leader.or(shared.leader);
            self.spans.splice(..0, other.committed_spans().filter(|span| span.term < shared.term));
        }
        self.spans.drain(..self.spans.len().saturating_sub(MAX_TERMS));
    }

    /// Notes that this entry of the log is committed.
    pub fn commit(&mut self, id: LogId) {
        self.committed = self.committed.max(id);
    }

    /// Notes which process has made the entries of `term`, if the log has some.
    pub fn note_leader(&mut self, term: Term, leader: StartNumber) {
        if let Some(span) = self.spans.iter_mut().find(|span| span.term == term) {
            span.leader.get_or_insert(leader);
        }
    }

    /// Forgets the entries after `keep`.
    pub fn truncate(&mut self, keep: LogId) {
        self.committed = self.committed.min(keep);
        self.spans = self.spans.iter().filter_map(|span| span.through(keep.index)).collect();
    }

    /// Where this log has forked from one that holds the entry `id`, if that contradicts a committed one.
    #[must_use]
    pub fn fork_from_entry(&self, id: LogId) -> Option<Index> {
        self.fork_from_span(TermSpan::of(id))
    }

    /// Where this log has forked from that of the process `leader`, if another one has made its entries of `term`.
    #[must_use]
    pub fn fork_from_leader(&self, term: Term, leader: StartNumber) -> Option<Index> {
        let span = self.span_of(term)?;
        (span.leader? != leader).then_some(span.first)
    }

    /// Where this log has forked from the committed part of another, as far as both remember.
    #[must_use]
    pub fn fork_from(&self, other: &Lineage) -> Option<Index> {
        let forks = other.committed_spans().flat_map(|span| {
            let by_leader = span.leader.and_then(|leader| self.fork_from_leader(span.term, leader));
            [self.fork_from_span(span), by_leader]
        });
        forks.flatten().min()
    }

    fn fork_from_span(&self, other: TermSpan) -> Option<Index> {
        self.committed_spans().filter_map(|own| own.conflict(other)).min()
    }

    fn committed_spans(&self) -> impl Iterator<Item = TermSpan> {
        self.spans.iter().filter_map(|span| span.through(self.committed.index))
    }

    fn span_of(&self, term: Term) -> Option<TermSpan> {
        self.spans.iter().copied().find(|span| span.term == term)
    }

    /// Appends the encoding that docs/file-formats.md describes.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u64_le(self.committed.term.0);
        out.put_u64_le(self.committed.index.0);
        out.put_u64_le(self.spans.len() as u64);
        for span in &self.spans {
            out.put_u64_le(span.term.0);
            out.put_u64_le(span.first.0);
            out.put_u64_le(span.last.0);
            out.put_u64_le(span.leader.map_or(0, |leader| leader.0));
        }
    }

    /// Reads what [`Lineage::encode`] wrote.
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<Lineage, Malformed> {
        let term = Term(reader.u64("committed term")?);
        let index = Index(reader.u64("committed index")?);
        let mut spans = Vec::new();
        for _ in 0..reader.u64_up_to("terms", MAX_TERMS as u64)? {
            spans.push(TermSpan {
                term: Term(reader.u64("term")?),
                first: Index(reader.u64("first index")?),
                last: Index(reader.u64("last index")?),
                leader: Some(StartNumber(reader.u64("leader")?)).filter(|leader| leader.0 != 0),
            });
        }
        Ok(Lineage { committed: LogId::new(term, index), spans })
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// The ids of a log from the origin on, in which the term rises by these steps.
    fn log_of(steps: &[u64]) -> Vec<LogId> {
        let mut log = vec![LogId::ORIGIN];
        for step in steps {
            let last = log[log.len() - 1];
            log.push(LogId::new(Term(last.term.0 + step), last.index.next()));
        }
        log
    }

    /// The lineage of a log that was committed up to `commit`, and then compacted up to there.
    fn compacted(log: &[LogId], commit: usize) -> Lineage {
        let last = log[log.len() - 1].index;
        let mut lineage = Lineage::default();
        lineage.follow_log(log.iter().copied(), last);
        lineage.commit(log[commit]);
        lineage.follow_log(log[commit..].iter().copied(), last);
        lineage
    }

    proptest! {
        #[test]
        fn a_fork_is_the_first_committed_entry_that_differs(
            steps in [vec(0..2_u64, 8), vec(0..2_u64, 8)],
            commits in [0..=8_usize, 0..=8_usize],
        ) {
            let [own, other] = steps.map(|steps| log_of(&steps));
            let mut both = own[..=commits[0]].iter().zip(&other[..=commits[1]]);
            let expected = both.find(|(own, other)| own != other).map(|(own, _)| own.index);
            let own = compacted(&own, commits[0]);
            prop_assert_eq!(own.fork_from(&compacted(&other, commits[1])), expected);

            let mut bytes = Vec::new();
            own.encode(&mut bytes);
            prop_assert_eq!(Lineage::decode(&mut ByteReader::new(&bytes)), Ok(own));
        }
    }

    #[test]
    fn two_leaders_of_one_term_fork_at_its_first_entry() {
        let led_by = |leader| {
            let mut lineage = compacted(&log_of(&[1, 0, 1, 0]), 4);
            lineage.note_leader(Term(2), StartNumber(leader));
            lineage
        };
        assert_eq!(led_by(7).fork_from(&led_by(7)), None);
        assert_eq!(led_by(7).fork_from(&led_by(8)), Some(Index(3)));
    }

    #[test]
    fn a_log_that_was_replaced_has_the_earlier_terms_of_its_leader_instead_of_its_own() {
        let mut lineage = compacted(&log_of(&[1, 0, 0]), 3);
        let other = log_of(&[1, 1, 0, 0, 0]);
        assert_eq!(lineage.fork_from_entry(other[2]), Some(Index(2)));
        lineage.follow_log(other[5..].iter().copied(), Index(5));
        lineage.commit(other[5]);
        assert_eq!(compacted(&other, 5).fork_from(&lineage), None);
        lineage.inherit(&compacted(&other, 5));
        assert_eq!(compacted(&log_of(&[1, 0, 0]), 3).fork_from(&lineage), Some(Index(2)));
    }
}
