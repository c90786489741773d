//! Logs as single numbers, which are quick to compare.

use raft_model::{Index, LogId, Term};

/// The longest log that an exploration can reach.
pub(super) const MAX_ENTRIES: u64 = 16;

/// The terms of a log's entries from the first one on, a byte for each: the term plus one, or 0
/// after the end.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct Entries(u128);

impl Entries {
    /// The log with these entries, which must begin with the first one.
    ///
    /// # Panics
    ///
    /// If there are more than 16 entries.
    pub(super) fn new(ids: impl Iterator<Item = LogId>) -> Entries {
        let mut entries = 0;
        for LogId { term, index } in ids {
            assert!(index.0 <= MAX_ENTRIES, "an exploration reaches at most {MAX_ENTRIES} entries");
            entries |= u128::from(term.0 + 1) << ((index.0 - 1) * 8);
        }
        Entries(entries)
    }

    /// The log without the entries above `last`.
    pub(super) fn up_to(self, last: Index) -> Entries {
        let kept = 1_u128.checked_shl(last.0 as u32 * 8);
        Entries(self.0 & kept.map_or(u128::MAX, |end| end - 1))
    }

    /// The index of the last entry.
    pub(super) fn last(self) -> Index {
        Index(u64::from(u128::BITS - self.0.leading_zeros()).div_ceil(8))
    }

    /// The term of the entry at `index`.
    pub(super) fn term(self, index: Index) -> Option<Term> {
        let byte = self.0 >> ((index.0 - 1) * 8) & 0xff;
        (byte as u64).checked_sub(1).map(Term)
    }

    /// Whether this log begins with the entries of the other one.
    pub(super) fn begins_with(self, other: Entries) -> bool {
        self.up_to(other.last()) == other
    }

    /// Whether both logs are the same up to the last entry that they have in common (log matching:
    /// paper, figure 3).
    pub(super) fn matches(self, other: Entries) -> bool {
        let shorter = self.last().min(other.last());
        let common = (1..=shorter.0).map(Index).rfind(|at| self.term(*at) == other.term(*at));
        common.is_none_or(|common| self.up_to(common) == other.up_to(common))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(terms: &[u64]) -> Entries {
        let ids = terms.iter().zip(1..).map(|(term, index)| LogId::new(Term(*term), Index(index)));
        Entries::new(ids)
    }

    #[test]
    fn a_log_has_the_terms_that_it_was_made_of() {
        let terms = [0, 1, 1, 3];
        let entries = log(&terms);
        assert_eq!(entries.last(), Index(4));
        for (term, index) in terms.into_iter().zip(1..) {
            assert_eq!(entries.term(Index(index)), Some(Term(term)));
        }
        assert_eq!(entries.term(Index(5)), None);
        assert_eq!(entries.up_to(Index(2)), log(&[0, 1]));
        assert_eq!(entries.up_to(Index(16)), entries);
        assert_eq!((log(&[]).last(), log(&[0; 16]).last()), (Index(0), Index(16)));
    }

    #[test]
    fn logs_match_if_nothing_differs_below_a_common_entry() {
        assert!(log(&[0, 1, 2]).begins_with(log(&[0, 1])));
        assert!(!log(&[0, 1]).begins_with(log(&[0, 1, 2])));
        assert!(log(&[0, 1, 1]).matches(log(&[0, 1, 2, 2])));
        assert!(log(&[0, 1, 1]).matches(log(&[0, 2])));
        assert!(!log(&[0, 1, 3]).matches(log(&[0, 2, 3])));
    }
}
