//! Packs the terms of a short Raft log into one integer, so that logs are cheap to compare.

use raft_model::{Index, LogId, Term};

/// The maximum length of a log in an exploration.
pub(super) const MAX_ENTRIES: u64 = 16;

/// The terms of a log's entries, starting at index 1, with one byte per entry. Each byte is
/// `term + 1`, or 0 past the end of the log.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct PackedLog(u128);

impl PackedLog {
    /// Packs the given entry ids, which must start at index 1.
    ///
    /// # Panics
    ///
    /// If there are more than 16 entries.
    pub(super) fn new(ids: impl Iterator<Item = LogId>) -> PackedLog {
        let mut packed = 0;
        for LogId { term, index } in ids {
            assert!(index.0 <= MAX_ENTRIES, "an exploration reaches at most {MAX_ENTRIES} entries");
            packed |= u128::from(term.0 + 1) << ((index.0 - 1) * 8);
        }
        PackedLog(packed)
    }

    /// Returns the log up to and including the entry at `last_index`.
    pub(super) fn prefix(self, last_index: Index) -> PackedLog {
        let end_bit = 1_u128.checked_shl(last_index.0 as u32 * 8);
        PackedLog(self.0 & end_bit.map_or(u128::MAX, |bit| bit - 1))
    }

    /// The index of the last entry.
    pub(super) fn last_index(self) -> Index {
        Index(u64::from(u128::BITS - self.0.leading_zeros()).div_ceil(8))
    }

    /// The term of the entry at `index`.
    pub(super) fn term_at(self, index: Index) -> Option<Term> {
        let byte = self.0 >> ((index.0 - 1) * 8) & 0xff;
        (byte as u64).checked_sub(1).map(Term)
    }

    /// Whether `other` is a prefix of this log.
    pub(super) fn starts_with(self, other: PackedLog) -> bool {
        self.prefix(other.last_index()) == other
    }

    /// Whether both logs are identical up to the last entry that they have in common (the Log
    /// Matching property: Raft paper, figure 3).
    pub(super) fn satisfies_log_matching(self, other: PackedLog) -> bool {
        let min_last_index = self.last_index().min(other.last_index());
        let last_common_index = (1..=min_last_index.0)
            .map(Index)
            .rfind(|index| self.term_at(*index) == other.term_at(*index));
        last_common_index.is_none_or(|last_common_index| {
            self.prefix(last_common_index) == other.prefix(last_common_index)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(terms: &[u64]) -> PackedLog {
        let ids = terms.iter().zip(1..).map(|(term, index)| LogId::new(Term(*term), Index(index)));
        PackedLog::new(ids)
    }

    #[test]
    fn packed_log_preserves_terms() {
        let terms = [0, 1, 1, 3];
        let packed = log(&terms);
        assert_eq!(packed.last_index(), Index(4));
        for (term, index) in terms.into_iter().zip(1..) {
            assert_eq!(packed.term_at(Index(index)), Some(Term(term)));
        }
        assert_eq!(packed.term_at(Index(5)), None);
        assert_eq!(packed.prefix(Index(2)), log(&[0, 1]));
        assert_eq!(packed.prefix(Index(16)), packed);
        assert_eq!((log(&[]).last_index(), log(&[0; 16]).last_index()), (Index(0), Index(16)));
    }

    #[test]
    fn logs_match_if_nothing_differs_below_a_common_entry() {
        assert!(log(&[0, 1, 2]).starts_with(log(&[0, 1])));
        assert!(!log(&[0, 1]).starts_with(log(&[0, 1, 2])));
        assert!(log(&[0, 1, 1]).satisfies_log_matching(log(&[0, 1, 2, 2])));
        assert!(log(&[0, 1, 1]).satisfies_log_matching(log(&[0, 2])));
        assert!(!log(&[0, 1, 3]).satisfies_log_matching(log(&[0, 2, 3])));
    }
}
