//! Remembers which entries were read, to find out later whether a new leader has replaced some.

use raft_model::{Index, LogId};

use crate::commands::log::source::Discontinuity;

#[derive(Default)]
pub(super) struct ReadHistory {
    /// The last index that was read or reported as compacted.
    last: Index,
    /// Entries up to here can't be replaced.
    settled: Index,
    /// The first entry of each term after `settled`.
    term_starts: Vec<LogId>,
}

impl ReadHistory {
    /// Starts anew, unless reading `first` continues the history. A reader that follows the log
    /// must not skip uncommitted entries, since those before `first` count as settled.
    pub(super) fn start_read(&mut self, first: Index) {
        if self.last != first.previous() {
            self.settle(first.previous());
        }
    }

    pub(super) fn record_entry(&mut self, id: LogId, is_committed: bool) {
        if is_committed {
            return self.settle(id.index);
        }
        if self.term_starts.last().is_none_or(|start| start.term != id.term) {
            self.term_starts.push(id);
        }
        self.last = id.index;
    }

    /// Records that the reader is at `index`, and that nothing up to there can be replaced.
    pub(super) fn settle(&mut self, index: Index) {
        self.term_starts.clear();
        (self.settled, self.last) = (index, index);
    }

    /// Records the commit of entries that were read before.
    pub(super) fn record_commit(&mut self, commit: Index) {
        self.settled = self.settled.max(commit.min(self.last));
    }

    /// Compares what was read with a log that begins after `base`. Returns `None` if the log
    /// continues it.
    pub(super) fn find_discontinuity<E>(
        &self,
        base: LogId,
        mut contains: impl FnMut(LogId) -> Result<bool, E>,
    ) -> Result<Option<Discontinuity>, E> {
        let last = self.last;
        let (mut kept, mut highest) = (self.settled, last);
        let newest_compacted = base.index.min(last);
        if newest_compacted > kept {
            // Two logs with entries of one term agree up to the earlier of these entries. With
            // different terms, nothing shows what has become of the entries before that one.
            let read_term = self.id_at(newest_compacted).term;
            if read_term != base.term {
                // Only a later term at a later index can follow the entry that was read.
                let may_be_kept = base.index > last && base.term > read_term;
                let first_replaced = if may_be_kept { last.next() } else { newest_compacted };
                let first_new = kept.next();
                return Ok(Some(Discontinuity { first_new, first_replaced, last_replaced: last }));
            }
            kept = newest_compacted;
        }
        // A binary search, which starts with the likely result.
        let mut candidate = last;
        while kept < highest {
            if contains(self.id_at(candidate))? {
                kept = candidate;
            } else {
                highest = candidate.previous();
            }
            candidate = Index(kept.0 + (highest.0 - kept.0).div_ceil(2));
        }
        let is_continued = kept == last && base.index <= last;
        Ok((!is_continued).then(|| Discontinuity::replacing(kept.next(), last)))
    }

    /// `index` must be after `settled`.
    fn id_at(&self, index: Index) -> LogId {
        let start = self.term_starts.iter().rfind(|start| start.index <= index);
        LogId::new(start.expect("each unsettled entry was recorded").term, index)
    }
}

#[cfg(test)]
mod tests {
    use raft_model::Term;

    use super::*;

    fn id(index: usize, term: u64) -> LogId {
        LogId::new(Term(term), Index(index as u64))
    }

    /// Compares the entries 1 to 6, of which 2 are committed, with a log that has these terms and
    /// is compacted up to `base`. Returns the first new index, and the replaced ones.
    fn compare(terms: &[u64], base: usize) -> Option<(u64, Vec<u64>)> {
        let mut history = ReadHistory::default();
        for (index, term) in (1..).zip([1, 1, 1, 3, 3, 3]) {
            history.record_entry(id(index, term), index <= 2);
        }
        let log: Vec<LogId> = (1..).zip(terms).map(|(index, term)| id(index, *term)).collect();
        let contains = |id| Ok::<_, ()>(log[base - 1..].contains(&id));
        let found = history.find_discontinuity(log[base - 1], contains).unwrap()?;
        Some((found.first_new.0, (found.first_replaced.0..=found.last_replaced.0).collect()))
    }

    #[test]
    fn replaced_entries_are_found_exactly() {
        assert_eq!(compare(&[1, 1, 1, 3, 3, 3, 4], 1), None);
        assert_eq!(compare(&[1, 1, 1, 3, 3, 4, 4], 1), Some((6, vec![6])));
        assert_eq!(compare(&[1, 1, 1, 3], 1), Some((5, vec![5, 6])));
        assert_eq!(compare(&[1, 1, 1, 2, 2, 4], 1), Some((4, vec![4, 5, 6])));
        assert_eq!(compare(&[1, 1, 4], 1), Some((3, vec![3, 4, 5, 6])));
        assert_eq!(compare(&[1, 1, 1, 3, 3, 4], 4), Some((6, vec![6])));
    }

    #[test]
    fn compacted_entries_are_not_reported_as_replaced() {
        assert_eq!(compare(&[1, 1, 1, 3, 3, 3], 6), None);
        assert_eq!(compare(&[1, 1, 1, 3, 3, 3, 3, 3], 8), Some((7, vec![])));
        // Entries 3 to 6 may have been committed or replaced.
        assert_eq!(compare(&[1, 1, 1, 3, 3, 3, 4, 4], 8), Some((3, vec![])));
    }

    #[test]
    fn base_of_another_term_can_prove_a_replacement() {
        assert_eq!(compare(&[1, 1, 1, 3, 4, 4, 4], 5), Some((3, vec![5, 6])));
        assert_eq!(compare(&[1, 1, 1, 3, 3, 4, 4], 6), Some((3, vec![6])));
        assert_eq!(compare(&[1, 1, 1, 2, 2, 2, 2, 4], 7), Some((3, vec![6])));
    }
}
