//! The *lineage* of a log: which entries belong to which term, and how far they are committed.
//!
//! Raft never commits two different entries at one index. But a majority that includes a stale copy
//! of a data directory can, and may even elect a second leader for a term. The logs have then
//! *forked*, and comparing their lineages shows where. See docs/internals/rollback-protocol.md.

use super::{ByteReader, DecodeError, Index, LogId, PutBytes, StartNumber, Term};

/// The maximum number of terms in a lineage, including terms before the start of its log.
pub(super) const MAX_LINEAGE_TERMS: usize = 32;

/// A range of entries that are known to have the same term. The term may have started earlier.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct TermSpan {
    pub(super) term: Term,
    pub(super) first: Index,
    pub(super) last: Index,
    /// The random nonce of the process that led the term. Earlier releases didn't always record it.
    pub(super) leader: Option<StartNumber>,
}

/// The most recent terms of a log, and its last committed entry.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Lineage {
    pub(super) committed: LogId,
    /// A term by which `committed` was committed. The leaders of that term and all later terms must
    /// have the entry.
    pub commit_term: Option<Term>,
    pub(super) spans: Vec<TermSpan>,
}

impl TermSpan {
    const fn from_log_id(id: LogId) -> TermSpan {
        TermSpan { term: id.term, first: id.index, last: id.index, leader: None }
    }

    /// The part of the span up to and including `last`, or `None` if that part is empty.
    fn truncated_to(self, last: Index) -> Option<TermSpan> {
        (self.first <= last).then(|| TermSpan { last: self.last.min(last), ..self })
    }

    /// Returns an index at which two logs with these spans must differ, given that terms never
    /// decrease within a log.
    fn find_conflict(self, other: TermSpan) -> Option<Index> {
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

    /// Builds the lineage of a log. `term_starts` yields the log's base (the entry before its
    /// first), then the first entry of each term after it.
    pub fn from_log(term_starts: impl Iterator<Item = LogId>, last: Index) -> Lineage {
        let mut spans: Vec<TermSpan> = term_starts.map(TermSpan::from_log_id).collect();
        spans.dedup_by_key(|span| span.term);
        spans.drain(..spans.len().saturating_sub(MAX_LINEAGE_TERMS));
        let mut end = last;
        for span in spans.iter_mut().rev() {
            span.last = end;
            end = Index(span.first.0.saturating_sub(1));
        }
        Lineage { spans, ..Lineage::default() }
    }

    /// Records the process that created the entries of `term`, if the log has any.
    pub fn with_leader(mut self, term: Term, leader: StartNumber) -> Lineage {
        if let Some(span) = self.spans.iter_mut().find(|span| span.term == term) {
            span.leader = Some(leader);
        }
        self
    }

    /// Returns the index at which this log forked from the log of the process `leader`, if a
    /// different process created this log's entries of `term`.
    pub fn find_fork_by_leader(&self, term: Term, leader: StartNumber) -> Option<Index> {
        let span = self.find_span(term)?;
        (span.leader? != leader).then_some(span.first)
    }

    /// Whether this log has entries that the process `leader` created in `term`.
    pub fn has_entries_of(&self, term: Term, leader: StartNumber) -> bool {
        self.find_span(term).is_some_and(|span| span.leader == Some(leader))
    }

    /// Returns an index at which a log with the entry `id` contradicts a committed entry.
    pub fn find_commit_conflict(&self, id: LogId) -> Option<Index> {
        // The spans may all be later than the last committed entry.
        let mut committed = self.committed_spans().chain([TermSpan::from_log_id(self.committed)]);
        committed.find_map(|local| local.find_conflict(TermSpan::from_log_id(id)))
    }

    /// Whether all terms of this lineage are later than `committed`, an entry of another log, so
    /// that no comparison can show whether this log has that entry. All logs share their first
    /// entry.
    pub fn begins_after(&self, committed: LogId) -> bool {
        committed.index > Index(1)
            && self.spans.first().is_some_and(|oldest| oldest.term > committed.term)
    }

    /// Returns the first index at which the logs differ, if Raft can't have produced both. The
    /// lineages may have been captured at different times.
    #[must_use]
    pub fn find_fork(&self, other: &Lineage) -> Option<Index> {
        let spans = other.spans.iter();
        let leader_fork =
            spans.filter_map(|span| self.find_fork_by_leader(span.term, span.leader?)).min();
        if leader_fork.is_none()
            && !self.contradicts_commit(other)
            && !other.contradicts_commit(self)
        {
            return None;
        }
        let conflicts = self
            .spans
            .iter()
            .flat_map(|local| other.spans.iter().filter_map(|remote| local.find_conflict(*remote)));
        conflicts.chain(leader_fork).min()
    }

    /// Whether this log contradicts an entry that `other` has committed. That is normal only for
    /// the uncommitted entries of a leader that was deposed before the commit.
    fn contradicts_commit(&self, other: &Lineage) -> bool {
        // If this log ends in the commit term or later, compare all of it. Otherwise compare only
        // its committed prefix.
        let is_after_commit =
            |last: &&TermSpan| other.commit_term.is_some_and(|term| last.term >= term);
        let end = self
            .spans
            .last()
            .filter(is_after_commit)
            .map_or(self.committed.index, |span| span.last);
        let mut local_spans = self.spans.iter().filter_map(|span| span.truncated_to(end));
        local_spans
            .any(|local| other.committed_spans().any(|span| local.find_conflict(span).is_some()))
    }

    fn committed_spans(&self) -> impl Iterator<Item = TermSpan> {
        self.spans.iter().filter_map(|span| span.truncated_to(self.committed.index))
    }

    pub(super) fn find_span(&self, term: Term) -> Option<TermSpan> {
        self.spans.iter().copied().find(|span| span.term == term)
    }

    /// Appends the encoding that docs/specs/file-formats.md describes. It omits the commit term, unlike
    /// `to_bytes`.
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

    /// Decodes the output of [`Lineage::encode`].
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<Lineage, DecodeError> {
        let term = Term(reader.u64("committed term")?);
        let index = Index(reader.u64("committed index")?);
        let mut spans = Vec::new();
        for _ in 0..reader.bounded_u64("terms", MAX_LINEAGE_TERMS as u64)? {
            spans.push(TermSpan {
                term: Term(reader.u64("term")?),
                first: Index(reader.u64("first index")?),
                last: Index(reader.u64("last index")?),
                leader: Some(StartNumber(reader.u64("leader")?)).filter(|leader| leader.0 != 0),
            });
        }
        Ok(Lineage { committed: LogId::new(term, index), commit_term: None, spans })
    }

    /// Encodes the lineage, followed by its commit term.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        self.encode_commit_term(&mut bytes);
        bytes
    }

    /// Decodes the output of [`Lineage::to_bytes`], ignoring trailing bytes.
    pub fn from_bytes(bytes: &[u8]) -> Result<Lineage, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let lineage = Lineage::decode(&mut reader)?;
        Ok(Lineage { commit_term: Lineage::decode_commit_term(&mut reader)?, ..lineage })
    }

    /// Appends the commit term to `out`. It is encoded separately because release 0.10 doesn't know
    /// this field.
    pub fn encode_commit_term(&self, out: &mut impl PutBytes) {
        out.put_u64_le(self.commit_term.unwrap_or_default().0);
    }

    /// Decodes the output of `encode_commit_term`. Zero means that the term is unknown.
    pub fn decode_commit_term(reader: &mut ByteReader<'_>) -> Result<Option<Term>, DecodeError> {
        Ok(Some(Term(reader.u64("term of the commit")?)).filter(|term| *term > Term::ZERO))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// The entry ids of a log that starts at the origin, with one entry for each term increment.
    pub(crate) fn build_log(term_increments: &[u64]) -> Vec<LogId> {
        let mut log = vec![LogId::ORIGIN];
        for increment in term_increments {
            let last = log[log.len() - 1];
            log.push(LogId::new(Term(last.term.0 + increment), last.index.next()));
        }
        log
    }

    /// The lineage of a log that is committed up to `commit_index`.
    pub(crate) fn build_lineage(log: &[LogId], commit_index: usize) -> Lineage {
        let last = log[log.len() - 1].index;
        Lineage { committed: log[commit_index], ..Lineage::from_log(log.iter().copied(), last) }
    }

    proptest! {
        #[test]
        fn a_fork_is_the_first_committed_entry_that_differs(
            term_increments in [vec(0..2_u64, 8), vec(0..2_u64, 8)],
            commits in [0..=8_usize, 0..=8_usize],
        ) {
            let [local, other] = term_increments.map(|term_increments| build_log(&term_increments));
            let mut pairs = local[..=commits[0]].iter().zip(&other[..=commits[1]]);
            let expected = pairs.find(|(local, other)| local != other).map(|(local, _)| local.index);
            let local = build_lineage(&local, commits[0]);
            prop_assert_eq!(local.find_fork(&build_lineage(&other, commits[1])), expected);

            let mut bytes = Vec::new();
            local.encode(&mut bytes);
            prop_assert_eq!(Lineage::decode(&mut ByteReader::new(&bytes)), Ok(local));
        }
    }

    #[test]
    fn two_leaders_of_one_term_fork_at_its_first_entry() {
        let led_by = |leader| {
            build_lineage(&build_log(&[1, 0, 1, 0]), 0).with_leader(Term(2), StartNumber(leader))
        };
        assert_eq!(led_by(7).find_fork(&led_by(7)), None);
        assert_eq!(led_by(7).find_fork(&led_by(8)), Some(Index(3)));
    }

    #[test]
    fn uncommitted_entries_are_a_fork_only_if_their_leader_came_after_the_commit() {
        // This log has the terms 1, 3, 3, and `committed` has 1, 2.
        let uncommitted = build_lineage(&build_log(&[1, 2, 0]), 1);
        // Term 4 may commit an entry of term 2, as in figure 8 of the Raft paper.
        for (term, expected_fork) in [(2, Some(Index(2))), (4, None)] {
            let committed =
                Lineage { commit_term: Some(Term(term)), ..build_lineage(&build_log(&[1, 1]), 2) };
            assert_eq!(uncommitted.find_fork(&committed), expected_fork);
            assert_eq!(committed.find_fork(&uncommitted), expected_fork);
        }
    }
}
