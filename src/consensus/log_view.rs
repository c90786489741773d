//! The core's view of the log: the terms of all entries, and the sizes of the entries that the
//! caller caches in memory.

use std::collections::VecDeque;

use raft_model::{Index, IndexRange, LogId, Term, TermRun};

/// The memory overhead of an entry beyond its encoding: its id, its length and its share of its
/// batch. For an entry that is alone in its batch, the overhead is about 50% higher.
const ENTRY_OVERHEAD_BYTES: u64 = 128;

/// The log without its payloads: run-length encoded terms, and the sizes of the most recent
/// entries.
#[derive(Clone, Debug)]
pub(super) struct LogView {
    /// The id of the entry before the first one.
    base: LogId,
    /// The start of each term. Terms and indexes are increasing, and all runs are after `base`.
    runs: VecDeque<TermRun>,
    last_index: Index,
    cache: CachedEntrySizes,
}

/// The sizes of the most recent entries, which the caller caches in memory, stored as prefix sums.
#[derive(Clone, Debug)]
struct CachedEntrySizes {
    /// The index before the first entry in memory.
    base_index: Index,
    /// The offset of the first cached entry. Offsets count the bytes of all entries ever cached.
    start_offset: u64,
    /// The end offset of each cached entry.
    end_offsets: VecDeque<u64>,
}

impl LogView {
    /// The log as it is on disk, with no entry in memory.
    ///
    /// # Panics
    ///
    /// If the runs aren't sorted or don't start right after `base`.
    pub(super) fn new(base: LogId, runs: Vec<TermRun>, last_index: Index) -> LogView {
        let mut previous = TermRun { term: base.term, first: base.index };
        for run in &runs {
            // Only the first run may continue the term of the base.
            let is_term_valid = run.term > previous.term
                || (run.term == base.term && run.first.previous() == base.index);
            assert!(is_term_valid && run.first > previous.first, "run {run:?} after {previous:?}");
            previous = *run;
        }
        assert!(last_index >= previous.first, "the log ends at {last_index}, before {previous:?}");
        assert!(
            (last_index > base.index) != runs.is_empty()
                && runs.first().is_none_or(|run| run.first == base.index.next()),
            "the runs don't begin after the base {base}"
        );
        let cache = CachedEntrySizes {
            base_index: last_index,
            start_offset: 0,
            end_offsets: VecDeque::new(),
        };
        LogView { base, runs: runs.into(), last_index, cache }
    }

    pub(super) const fn base(&self) -> LogId {
        self.base
    }

    pub(super) const fn last_index(&self) -> Index {
        self.last_index
    }

    /// The id of the last entry, or the base if the log is empty.
    pub(super) fn last_log_id(&self) -> LogId {
        LogId::new(self.runs.back().map_or(self.base.term, |run| run.term), self.last_index)
    }

    /// The term of the entry at `index`, which may be the base.
    #[inline(always)]
    pub(super) fn term(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        if index > self.last_index || index < self.base.index {
            return None;
        }
        match self.runs.back() {
            Some(run) if run.first <= index => Some(run.term),
            _ => {
                let next_run_position = self.runs.partition_point(|run| run.first <= index);
                Some(self.runs[next_run_position - 1].term)
            }
        }
    }

    /// The id of the entry at `index`, which may be the base.
    #[inline]
    pub(super) fn log_id_at(&self, index: Index) -> Option<LogId> {
        self.term(index).map(|term| LogId::new(term, index))
    }

    /// Whether the log contains the entry `id`, or `id` is its base.
    #[inline]
    pub(super) fn contains(&self, id: LogId) -> bool {
        self.term(id.index) == Some(id.term)
    }

    /// Finds the last entry with `index <= bound.index` and `term <= bound.term`, which is the last
    /// at which this log can match a log that contains `bound`. `None` if that entry would be below
    /// the base.
    pub(super) fn find_conflict_by_term(&self, bound: LogId) -> Option<LogId> {
        let next_run_position = self.runs.partition_point(|run| run.term <= bound.term);
        let end =
            self.runs.get(next_run_position).map_or(self.last_index, |next| next.first.previous());
        let index = end.min(bound.index);
        if index > self.base.index {
            return self.log_id_at(index);
        }
        (index == self.base.index && self.base.term <= bound.term).then_some(self.base)
    }

    /// Whether the log contains only the bootstrap entry and the initial no-op of each term.
    pub(super) fn has_only_bootstrap_and_noops(&self) -> bool {
        self.base == LogId::ORIGIN && self.runs.len() as u64 == self.last_index.0
    }

    /// Appends an entry of `bytes` encoded bytes and returns its index.
    #[inline(always)]
    pub(super) fn push(&mut self, term: Term, bytes: u64) -> Index {
        if self.runs.back().is_none_or(|run| run.term != term) {
            self.start_run(term);
        }
        self.last_index = self.last_index.next();
        self.cache.push(bytes);
        self.last_index
    }

    #[cold]
    fn start_run(&mut self, term: Term) {
        let last = self.last_log_id();
        assert!(term >= last.term, "an entry of term {term} after {last}");
        self.runs.push_back(TermRun { term, first: last.index.next() });
    }

    /// Removes the entries after `last_kept`.
    pub(super) fn truncate(&mut self, last_kept: Index) {
        assert!(
            last_kept >= self.base.index && last_kept <= self.last_index,
            "truncation to {last_kept}"
        );
        while self.runs.back().is_some_and(|run| run.first > last_kept) {
            self.runs.pop_back();
        }
        self.last_index = last_kept;
        self.cache.truncate(last_kept);
    }

    /// Removes the entries up to `base` from the log. Returns the index up to which they must be
    /// dropped from memory, if some of them are there.
    pub(super) fn compact(&mut self, base: LogId) -> Option<Index> {
        assert!(self.contains(base), "{base} isn't in the log");
        let next_run_position = self.runs.partition_point(|run| run.first <= base.index);
        let last_removed_run = self.runs.drain(..next_run_position).next_back();
        // If the base is in the middle of a run, the run continues after it.
        let next_run_start = self.runs.front().map_or(self.last_index.next(), |run| run.first);
        if let Some(run) = last_removed_run
            && next_run_start > base.index.next()
        {
            self.runs.push_front(TermRun { first: base.index.next(), ..run });
        }
        self.base = base;
        let is_in_memory = self.cache.base_index < base.index;
        is_in_memory.then(|| {
            self.cache.release(base.index);
            base.index
        })
    }

    /// Empties the log. The next entry follows `base`.
    pub(super) fn reset(&mut self, base: LogId) {
        *self = LogView::new(base, Vec::new(), base.index);
    }

    /// The first index that is in memory. If none is, the index after the last entry.
    pub(super) const fn first_in_memory(&self) -> Index {
        self.cache.base_index.next()
    }

    /// The encoded size of the cached entries after `index`.
    #[inline]
    pub(super) fn bytes_above(&self, index: Index) -> u64 {
        self.cache.end_offset(self.last_index) - self.cache.end_offset(index.min(self.last_index))
    }

    pub(super) fn bytes_in_memory(&self) -> u64 {
        self.bytes_above(self.cache.base_index)
    }

    /// The estimated memory use of the cached entries.
    pub(super) fn estimated_cache_bytes(&self) -> u64 {
        self.bytes_in_memory() + self.cache.end_offsets.len() as u64 * ENTRY_OVERHEAD_BYTES
    }

    /// Returns the longest range of cached entries from `first` on that fits into `max_bytes`, and
    /// its encoded size. The range has at least one entry.
    pub(super) fn batch_range(&self, first: Index, max_bytes: u64) -> (IndexRange, u64) {
        let start_offset = self.cache.end_offset(first.previous());
        let total_bytes = self.cache.end_offset(self.last_index) - start_offset;
        if total_bytes <= max_bytes && first <= self.last_index {
            return (IndexRange { first, last: self.last_index }, total_bytes);
        }
        let fitting_count =
            self.cache.end_offsets.partition_point(|end| *end <= start_offset + max_bytes);
        let last = (self.cache.base_index + fitting_count as u64).max(first);
        (IndexRange { first, last }, self.cache.end_offset(last) - start_offset)
    }

    /// Releases cached entries until the rest use at most `max_bytes`, but none after `max_index`.
    /// Returns the last released index, or `None` if there was nothing to release.
    pub(super) fn release(&mut self, max_bytes: u64, max_index: Index) -> Option<Index> {
        let excess_bytes = self.estimated_cache_bytes().checked_sub(max_bytes)?;
        let start_offset = self.cache.start_offset;
        let freed_bytes =
            |(end, count): (&u64, u64)| end - start_offset + count * ENTRY_OVERHEAD_BYTES;
        let max_count = max_index.0.saturating_sub(self.cache.base_index.0) as usize;
        let end_offsets = self.cache.end_offsets.iter().take(max_count).zip(1..);
        let release_count = end_offsets
            .map(freed_bytes)
            .take_while(|freed_bytes| *freed_bytes < excess_bytes)
            .count()
            + 1;
        let index =
            (self.cache.base_index + release_count as u64).min(max_index).min(self.last_index);
        if index <= self.cache.base_index || excess_bytes == 0 {
            return None;
        }
        self.cache.release(index);
        Some(index)
    }

    pub(super) const fn runs(&self) -> &VecDeque<TermRun> {
        &self.runs
    }
}

impl CachedEntrySizes {
    #[inline(always)]
    fn push(&mut self, bytes: u64) {
        let end = self.end_offsets.back().copied().unwrap_or(self.start_offset);
        self.end_offsets.push_back(end + bytes);
    }

    fn truncate(&mut self, last_kept: Index) {
        match last_kept.0.checked_sub(self.base_index.0) {
            Some(kept_count) => self.end_offsets.truncate(kept_count as usize),
            None => {
                self.end_offsets.clear();
                self.base_index = last_kept;
            }
        }
    }

    fn release(&mut self, index: Index) {
        self.start_offset = self.end_offset(index);
        self.end_offsets.drain(..(index.0 - self.base_index.0) as usize);
        self.base_index = index;
    }

    /// The end offset of the entry at `index`, or `start_offset` if the entry is no longer cached.
    fn end_offset(&self, index: Index) -> u64 {
        match index.0.checked_sub(self.base_index.0) {
            None | Some(0) => self.start_offset,
            Some(position) => self.end_offsets[position as usize - 1],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The estimated memory use of a 10-byte entry.
    const BYTES_PER_ENTRY: u64 = 10 + ENTRY_OVERHEAD_BYTES;

    fn log_id(term: u64, index: u64) -> LogId {
        LogId::new(Term(term), Index(index))
    }

    /// A log with entries of these terms, 10 bytes each, after `base`.
    fn build_log(base: LogId, terms: &[u64]) -> LogView {
        let mut log = LogView::new(base, Vec::new(), base.index);
        for term in terms {
            log.push(Term(*term), 10);
        }
        log
    }

    #[test]
    fn every_index_has_the_term_it_was_pushed_with() {
        let terms = [1, 1, 3, 3, 3, 4, 7];
        let log = build_log(log_id(1, 5), &terms);
        assert_eq!(log.term(Index(4)), None);
        assert_eq!(log.term(Index(5)), Some(Term(1)));
        for (term, index) in terms.into_iter().zip(6..) {
            assert_eq!(log.term(Index(index)), Some(Term(term)), "{index}");
        }
        assert_eq!(log.term(Index(13)), None);
        assert_eq!(log.last_log_id(), log_id(7, 12));
    }

    #[test]
    fn find_conflict_by_term_matches_linear_search() {
        let terms = [2, 2, 4, 4, 4, 6, 9];
        let base = log_id(2, 3);
        let log = build_log(base, &terms);
        for index in 0..14 {
            for term in 0..11 {
                let bound = log_id(term, index);
                let expected = (base.index.0..=log.last_index().0)
                    .filter_map(|entry_index| log.log_id_at(Index(entry_index)))
                    .rfind(|entry| entry.index <= bound.index && entry.term <= bound.term);
                assert_eq!(log.find_conflict_by_term(bound), expected, "{bound}");
            }
        }
    }

    #[test]
    fn truncate_removes_terms_and_sizes() {
        let mut log = build_log(LogId::ORIGIN, &[1, 1, 2, 2]);
        log.truncate(Index(2));
        assert_eq!((log.last_log_id(), log.bytes_above(Index(0))), (log_id(1, 2), 20));
        log.push(Term(5), 7);
        assert_eq!((log.last_log_id(), log.bytes_above(Index(2))), (log_id(5, 3), 7));
        log.truncate(Index(0));
        assert_eq!(log.last_log_id(), LogId::ORIGIN);
    }

    #[test]
    fn recovered_log_has_empty_cache_and_can_be_truncated() {
        let runs = vec![TermRun { term: Term(2), first: Index(8) }];
        let mut log = LogView::new(log_id(2, 7), runs, Index(20));
        assert_eq!(log.first_in_memory(), Index(21));
        assert_eq!(log.bytes_above(Index(7)), 0);
        log.truncate(Index(15));
        assert_eq!(log.push(Term(3), 40), Index(16));
        assert_eq!((log.first_in_memory(), log.bytes_above(Index(10))), (Index(16), 40));
    }

    #[test]
    fn batch_range_respects_size_limit_but_has_at_least_one_entry() {
        let log = build_log(LogId::ORIGIN, &[1; 10]);
        // Returns the first index, last index and encoded size of the range.
        let batch_range = |first, max_bytes| {
            let (range, range_bytes) = log.batch_range(Index(first), max_bytes);
            (range.first.0, range.last.0, range_bytes)
        };
        assert_eq!(batch_range(1, 1000), (1, 10, 100));
        assert_eq!(batch_range(3, 35), (3, 5, 30));
        assert_eq!(batch_range(3, 40), (3, 6, 40));
        assert_eq!(batch_range(10, 1), (10, 10, 10));
    }

    #[test]
    fn a_compacted_log_equals_one_that_never_held_the_removed_entries() {
        let terms = [1, 1, 3, 3, 3, 4, 7];
        for base_index in 0..=terms.len() as u64 {
            let mut compacted = build_log(LogId::ORIGIN, &terms);
            let base = compacted.log_id_at(Index(base_index)).unwrap();
            let released = compacted.compact(base);
            assert_eq!(released, (base_index > 0).then_some(Index(base_index)));
            let mut expected = build_log(base, &terms[base_index as usize..]);
            assert_eq!((compacted.base(), compacted.runs()), (expected.base(), expected.runs()));
            assert_eq!(compacted.bytes_in_memory(), expected.bytes_in_memory());
            assert_eq!(compacted.push(Term(7), 10), expected.push(Term(7), 10));
            assert_eq!(compacted.runs(), expected.runs());
        }
    }

    #[test]
    fn compaction_does_not_release_entries_twice() {
        let mut log = build_log(LogId::ORIGIN, &[1; 10]);
        assert_eq!(log.release(5 * BYTES_PER_ENTRY + 5, Index(10)), Some(Index(5)));
        assert_eq!(log.compact(log_id(1, 3)), None);
        assert_eq!(log.compact(log_id(1, 7)), Some(Index(7)));
        assert_eq!((log.first_in_memory(), log.bytes_in_memory()), (Index(8), 30));
        log.reset(log_id(4, 90));
        assert_eq!((log.last_log_id(), log.bytes_in_memory()), (log_id(4, 90), 0));
        assert_eq!(log.push(Term(4), 10), Index(91));
    }

    #[test]
    fn release_respects_index_and_size_limits() {
        let mut log = build_log(LogId::ORIGIN, &[1; 10]);
        assert_eq!(log.release(10 * BYTES_PER_ENTRY, Index(10)), None);
        assert_eq!(log.release(5 * BYTES_PER_ENTRY + 5, Index(0)), None);
        assert_eq!(log.release(5 * BYTES_PER_ENTRY + 5, Index(3)), Some(Index(3)));
        assert_eq!(log.release(5 * BYTES_PER_ENTRY + 5, Index(10)), Some(Index(5)));
        assert_eq!((log.first_in_memory(), log.bytes_above(Index(0))), (Index(6), 50));
        assert_eq!(
            log.batch_range(Index(6), 25),
            (IndexRange { first: Index(6), last: Index(7) }, 20)
        );
        assert_eq!(log.release(0, Index(10)), Some(Index(10)));
        assert_eq!(log.first_in_memory(), Index(11));
    }

    #[test]
    fn memory_estimate_includes_per_entry_overhead() {
        let mut log = build_log(LogId::ORIGIN, &[1; 1000]);
        assert_eq!(log.estimated_cache_bytes(), 1000 * BYTES_PER_ENTRY);
        // 72 entries fit into 10,000 bytes.
        assert_eq!(log.release(10_000, Index(1000)), Some(Index(928)));
        assert_eq!(
            (log.bytes_in_memory(), log.estimated_cache_bytes()),
            (720, 72 * BYTES_PER_ENTRY)
        );
    }
}
