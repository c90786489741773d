//! The *provenance* of a log: the durable record with which a node detects forks and remembers a
//! rollback.
//!
//! A *rollback* replaces a data directory with a stale copy, and a *fork* is the divergence of logs
//! that can result. Nodes detect a fork by comparing *lineages*, the recent terms of their logs. A
//! node with evidence that it has lost state is *in doubt*. To *quarantine* a log is to move it to
//! `set-aside/`. See docs/internals/rollback-protocol.md.

use std::collections::BTreeMap;

use super::lineage::{MAX_LINEAGE_TERMS, TermSpan};
use super::{ByteReader, DecodeError, Index, Lineage, LogId, PutBytes, StartNumber, Term};

/// The maximum number of recorded terms: enough for the local log and for two leaders' logs that
/// overwrite it. This many fit into the hard state's page.
const MAX_STORED_TERMS: usize = 3 * MAX_LINEAGE_TERMS;

/// Which terms and leaders produced a log, and whether it may have lost entries. Stored with the
/// hard state.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Provenance {
    /// A term is recorded before its first entry is written. Each term links to its predecessor, so
    /// the log's last entry alone determines the lineage, no matter which writes a crash
    /// interrupted.
    terms: BTreeMap<Term, TermStart>,
    /// The last entry that is known to be committed.
    pub committed: LogId,
    /// The term in which that commit became known, if it was recorded.
    pub commit_term: Option<Term>,
    /// The node doesn't vote for a candidate whose log ends before this entry.
    pub election_floor: LogId,
    /// Set from the first evidence of lost state until the node has caught up.
    pub doubt: Option<DoubtReason>,
    /// The index of the fork, while the node is in doubt after a quarantine. A log that ends
    /// earlier may not have the current voters.
    pub fork_index: Index,
    /// A committed entry that the log has lost, until it is known whether the cluster still has it.
    pub lost_commit: LogId,
}

/// Why a node can't trust its own disk. The variants are named after the events that report them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DoubtReason {
    /// A peer has seen this node acknowledge entries or terms that it no longer has.
    Regressed,
    /// Another process has used this node's identity, or this node has quarantined its log.
    Suspended,
}

/// Where a term starts in the log, and which process led it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct TermStart {
    first: Index,
    /// The term of the entry before `first`. If it is unknown, this term may have started earlier.
    prev_term: Option<Term>,
    /// The random number that the leader's process picked at startup, if known.
    leader: Option<StartNumber>,
}

impl Provenance {
    /// The provenance of a node that has just quarantined its log.
    #[must_use]
    pub fn after_quarantine(fork_index: Index) -> Provenance {
        Provenance { doubt: Some(DoubtReason::Suspended), fork_index, ..Provenance::default() }
    }

    /// The lineage of the log that ends with `last`.
    pub fn lineage(&self, last: LogId) -> Lineage {
        let mut spans = Vec::new();
        let mut end = Some(last);
        while let Some(LogId { term, index: last }) =
            end.filter(|_| spans.len() < MAX_LINEAGE_TERMS)
            && let Some(&TermStart { first, prev_term, leader }) = self.terms.get(&term)
            && first <= last
        {
            spans.push(TermSpan { term, first, last, leader });
            end = prev_term.map(|term| LogId::new(term, Index(first.0.saturating_sub(1))));
        }
        spans.reverse();
        Lineage { committed: self.committed, commit_term: self.commit_term, spans }
    }

    /// The latest entry that this record refers to. Used when the end of the log is unreadable.
    pub fn last_known_entry(&self) -> LogId {
        let latest = self.terms.last_key_value();
        latest
            .map_or(LogId::ORIGIN, |(term, start)| LogId::new(*term, start.first))
            .max(self.committed)
    }

    /// Records the terms of `lineage`. Returns whether anything was new.
    pub fn record_terms(&mut self, lineage: &Lineage) -> bool {
        let old_terms = self.terms.clone();
        let mut prev_term = None;
        for &TermSpan { term, first, leader, .. } in &lineage.spans {
            let recorded = self.terms.entry(term).or_insert(TermStart { first, prev_term, leader });
            // The first span may start in the middle of its term, so it can only move the recorded
            // start backwards.
            if prev_term.is_some() || first < recorded.first {
                (recorded.first, recorded.prev_term) = (first, prev_term);
            }
            recorded.leader = leader.or(recorded.leader);
            prev_term = Some(term);
        }
        while self.terms.len() > MAX_STORED_TERMS {
            self.terms.pop_first();
        }
        self.terms != old_terms
    }

    /// Whether a term of `lineage` is recorded with another leader.
    pub fn has_conflicting_leader(&self, lineage: &Lineage) -> bool {
        lineage.spans.iter().any(|span| {
            let recorded_leader = self.terms.get(&span.term).and_then(|start| start.leader);
            recorded_leader
                .zip(span.leader)
                .is_some_and(|(recorded_leader, leader)| recorded_leader != leader)
        })
    }

    /// Removes the terms and the committed entry that aren't part of the log that ends with `last`.
    pub fn prune_to_log(&mut self, last: LogId) {
        let lineage = self.lineage(last);
        self.terms.retain(|term, _| lineage.find_span(*term).is_some());
        if lineage
            .find_span(self.committed.term)
            .is_none_or(|span| span.last < self.committed.index)
        {
            (self.committed, self.commit_term) = (LogId::ORIGIN, None);
        }
    }

    /// Merges in the contents of the unsynced `lineage` file. Release 0.10 stored its terms only
    /// there.
    pub fn merge_hint(&mut self, hint: &Lineage) {
        if self.terms.is_empty() {
            self.record_terms(hint);
        }
        self.record_commit(hint.committed, hint.commit_term);
    }

    /// Records that `entry` was committed by `term`, unless a later entry is known to be.
    pub fn record_commit(&mut self, entry: LogId, term: Option<Term>) {
        if (entry, term.is_some()) > (self.committed, self.commit_term.is_some()) {
            (self.committed, self.commit_term) = (entry, term);
        }
    }

    /// Records that the log has lost the committed entry `lost`, which no leader may lack.
    pub fn record_lost_commit(&mut self, lost: LogId) {
        self.lost_commit = self.lost_commit.max(lost);
        self.election_floor = self.election_floor.max(lost);
    }

    /// Forgets the lost commit once the log that ends with `last` is committed as far. Returns it if
    /// the cluster has gone on without it.
    pub fn settle_lost_commit(&mut self, last: LogId) -> Option<LogId> {
        if self.lost_commit == LogId::ORIGIN || self.committed < self.lost_commit {
            return None;
        }
        let (lost, lineage) = (std::mem::take(&mut self.lost_commit), self.lineage(last));
        let is_back = lineage.find_span(lost.term).is_some_and(|span| span.last >= lost.index);
        (!is_back && !lineage.begins_after(lost)).then_some(lost)
    }

    /// Appends the encoding that docs/specs/file-formats.md describes.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u64_le(u64::from(self.doubt == Some(DoubtReason::Suspended)));
        out.put_u64_le(self.fork_index.0);
        for id in [self.election_floor, self.committed] {
            out.put_u64_le(id.term.0);
            out.put_u64_le(id.index.0);
        }
        out.put_u64_le(self.commit_term.unwrap_or_default().0);
        out.put_u64_le(self.terms.len() as u64);
        for (term, start) in &self.terms {
            out.put_u64_le(term.0);
            out.put_u64_le(start.first.0);
            // An unknown previous term is encoded as the term itself.
            out.put_u64_le(start.prev_term.unwrap_or(*term).0);
            out.put_u64_le(start.leader.map_or(0, |leader| leader.0));
        }
        out.put_u64_le(self.lost_commit.term.0);
        out.put_u64_le(self.lost_commit.index.0);
    }

    /// Decodes the output of [`Provenance::encode`], or the zeros written by an earlier release.
    /// `is_in_doubt` is stored separately, where release 0.10 expects it.
    pub fn decode(
        reader: &mut ByteReader<'_>,
        is_in_doubt: bool,
    ) -> Result<Provenance, DecodeError> {
        let doubt =
            if reader.u64("doubt")? == 0 { DoubtReason::Regressed } else { DoubtReason::Suspended };
        let fork_index = Index(reader.u64("index of the fork")?);
        let mut read_log_id =
            |field| Ok(LogId::new(Term(reader.u64(field)?), Index(reader.u64(field)?)));
        let (election_floor, committed) =
            (read_log_id("election floor")?, read_log_id("committed entry")?);
        let commit_term = Lineage::decode_commit_term(reader)?;
        let mut terms = BTreeMap::new();
        for _ in 0..reader.bounded_u64("terms", MAX_STORED_TERMS as u64)? {
            let term = Term(reader.u64("term")?);
            let first = Index(reader.u64("first index")?);
            let prev_term = Some(Term(reader.u64("previous term")?)).filter(|prev| *prev < term);
            let leader = Some(StartNumber(reader.u64("leader")?)).filter(|leader| leader.0 != 0);
            terms.insert(term, TermStart { first, prev_term, leader });
        }
        let lost_commit =
            LogId::new(Term(reader.u64("lost commit")?), Index(reader.u64("lost commit")?));
        let doubt = is_in_doubt.then_some(doubt);
        Ok(Provenance {
            terms,
            committed,
            commit_term,
            election_floor,
            doubt,
            fork_index,
            lost_commit,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::lineage::tests::{build_lineage, build_log};
    use super::*;

    proptest! {
        #[test]
        fn terms_survive_compaction_and_encoding(term_increments in vec(0..2_u64, 20), base in 0..=20_usize) {
            let log = build_log(&term_increments);
            let full_lineage = build_lineage(&log, 0).with_leader(log[20].term, StartNumber(7));
            let mut provenance = Provenance::after_quarantine(Index(5));
            prop_assert!(provenance.record_terms(&full_lineage));
            let compacted = Lineage::from_log(log[base..].iter().copied(), log[20].index);
            prop_assert!(!provenance.record_terms(&compacted));
            prop_assert_eq!(provenance.lineage(log[20]), full_lineage);

            let mut bytes = Vec::new();
            provenance.encode(&mut bytes);
            prop_assert_eq!(Provenance::decode(&mut ByteReader::new(&bytes), true), Ok(provenance));
        }

        #[test]
        fn arbitrary_records_cause_no_panic(fields in vec(prop_oneof![4 => 0..4_u64, 1 => Just(u64::MAX)], 24)) {
            let bytes: Vec<u8> = fields.into_iter().flat_map(u64::to_le_bytes).collect();
            if let Ok(provenance) = Provenance::decode(&mut ByteReader::new(&bytes), false) {
                let lineage = provenance.lineage(provenance.last_known_entry());
                prop_assert!(lineage.spans.len() <= provenance.terms.len());
            }
        }
    }

    #[test]
    fn lineage_is_correct_before_and_after_log_tail_is_overwritten() {
        let (old_log, new_log) = (build_log(&[1, 1, 0]), build_log(&[1, 0, 2]));
        let mut provenance = Provenance::default();
        provenance.record_terms(&build_lineage(&old_log, 0));
        provenance.record_terms(&build_lineage(&new_log, 0));
        assert_eq!(provenance.lineage(old_log[3]), build_lineage(&old_log, 0));
        assert_eq!(provenance.lineage(new_log[3]), build_lineage(&new_log, 0));
    }
}
