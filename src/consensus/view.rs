//! The core's view of the log: the terms of its entries, and the lengths of those in memory.

use std::collections::VecDeque;

use raft_model::{Index, LogId, Span, Term, TermRun};

/// What an entry takes in memory in addition to its encoding: its id and length, and its part of the batch
/// that it came with. Alone in its batch it takes about half as much again.
const ENTRY_OVERHEAD_BYTES: u64 = 128;

/// The log without its payloads: one run for each term, and the lengths of the latest entries.
#[derive(Clone, Debug)]
pub(super) struct LogView {
    /// The id of the entry before the first one.
    base: LogId,
    /// Where each term begins. Terms and indexes rise, and all are after `base`.
    runs: VecDeque<TermRun>,
    last: Index,
    memory: RecentEntries,
}

/// The lengths of the latest entries, which the node holds in memory.
#[derive(Clone, Debug)]
struct RecentEntries {
    /// The index before the first entry in memory.
    before: Index,
    /// Where the first entry in memory begins. Positions count the bytes of all entries ever held.
    begin: u64,
    /// Where each entry in memory ends.
    ends: VecDeque<u64>,
}

impl LogView {
    /// The log as it is on disk, with no entry in memory.
    ///
    /// # Panics
    ///
    /// If the runs aren't in order or don't begin after `base`.
    pub(super) fn new(base: LogId, runs: Vec<TermRun>, last: Index) -> LogView {
        let mut previous = TermRun { term: base.term, first: base.index };
        for run in &runs {
            let rises = run.term > previous.term
                || (run.term == base.term && run.first.previous() == base.index);
            assert!(rises && run.first > previous.first, "run {run:?} after {previous:?}");
            previous = *run;
        }
        assert!(last >= previous.first, "the log ends at {last}, before {previous:?}");
        assert!(
            (last > base.index) != runs.is_empty()
                && runs.first().is_none_or(|run| run.first == base.index.next()),
            "the runs don't begin after the base {base}"
        );
        let memory = RecentEntries { before: last, begin: 0, ends: VecDeque::new() };
        LogView { base, runs: runs.into(), last, memory }
    }

    pub(super) const fn base(&self) -> LogId {
        self.base
    }

    pub(super) const fn last_index(&self) -> Index {
        self.last
    }

    /// The id of the last entry, or the base if the log is empty.
    pub(super) fn last(&self) -> LogId {
        LogId::new(self.runs.back().map_or(self.base.term, |run| run.term), self.last)
    }

    /// The term of the entry at `index`, which may be the base.
    #[inline(always)]
    pub(super) fn term(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        if index > self.last || index < self.base.index {
            return None;
        }
        match self.runs.back() {
            Some(run) if run.first <= index => Some(run.term),
            _ => {
                let later = self.runs.partition_point(|run| run.first <= index);
                Some(self.runs[later - 1].term)
            }
        }
    }

    /// The id of the entry at `index`, which may be the base.
    #[inline]
    pub(super) fn id(&self, index: Index) -> Option<LogId> {
        self.term(index).map(|term| LogId::new(term, index))
    }

    /// Whether the log holds the entry `id`. The base counts.
    #[inline]
    pub(super) fn holds(&self, id: LogId) -> bool {
        self.term(id.index) == Some(id.term)
    }

    /// The id of the last entry whose index isn't above `bound.index` and whose term isn't above
    /// `bound.term`. `None` if that entry would be below the base.
    pub(super) fn last_within(&self, bound: LogId) -> Option<LogId> {
        let later = self.runs.partition_point(|run| run.term <= bound.term);
        let end = self.runs.get(later).map_or(self.last, |next| next.first.previous());
        let index = end.min(bound.index);
        if index > self.base.index {
            return self.id(index);
        }
        (index == self.base.index && self.base.term <= bound.term).then_some(self.base)
    }

    /// Whether the log holds the bootstrap entry and nothing else but the first entries of leaders,
    /// one for each term.
    pub(super) fn holds_only_elections(&self) -> bool {
        self.base == LogId::ORIGIN && self.runs.len() as u64 == self.last.0
    }

    /// Appends an entry of `bytes` encoded bytes and returns its index.
    pub(super) fn push(&mut self, term: Term, bytes: u64) -> Index {
        let last = self.last();
        assert!(term >= last.term, "an entry of term {term} after {last}");
        self.last = last.index.next();
        if self.runs.back().is_none_or(|run| run.term < term) {
            self.runs.push_back(TermRun { term, first: self.last });
        }
        self.memory.push(bytes);
        self.last
    }

    /// Removes the entries above `keep`.
    pub(super) fn truncate(&mut self, keep: Index) {
        assert!(keep >= self.base.index && keep <= self.last, "truncation to {keep}");
        while self.runs.back().is_some_and(|run| run.first > keep) {
            self.runs.pop_back();
        }
        self.last = keep;
        self.memory.truncate(keep);
    }

    /// Removes the entries up to `base` from the log. Returns the index up to which they must be
    /// dropped from memory, if some of them are there.
    pub(super) fn compact(&mut self, base: LogId) -> Option<Index> {
        assert!(self.holds(base), "{base} isn't in the log");
        let later = self.runs.partition_point(|run| run.first <= base.index);
        let cut = self.runs.drain(..later).next_back();
        // If the base is in the middle of a run, the run continues after it.
        let next = self.runs.front().map_or(self.last.next(), |run| run.first);
        if let Some(run) = cut
            && next > base.index.next()
        {
            self.runs.push_front(TermRun { first: base.index.next(), ..run });
        }
        self.base = base;
        let is_in_memory = self.memory.before < base.index;
        is_in_memory.then(|| {
            self.memory.release(base.index);
            base.index
        })
    }

    /// Empties the log. The next entry follows `base`.
    pub(super) fn restart_after(&mut self, base: LogId) {
        *self = LogView::new(base, Vec::new(), base.index);
    }

    /// The first index that is in memory. If none is, the index after the last entry.
    pub(super) const fn memory_first(&self) -> Index {
        self.memory.before.next()
    }

    /// The encoded length of the entries above `index`, counting those in memory.
    #[inline]
    pub(super) fn bytes_above(&self, index: Index) -> u64 {
        self.memory.end(self.last) - self.memory.end(index.min(self.last))
    }

    pub(super) fn bytes_in_memory(&self) -> u64 {
        self.bytes_above(self.memory.before)
    }

    /// What the entries in memory take, roughly.
    pub(super) fn taken_memory(&self) -> u64 {
        self.bytes_in_memory() + self.memory.ends.len() as u64 * ENTRY_OVERHEAD_BYTES
    }

    /// The entries in memory from `first` on that fit into `max_bytes`, at least one, with their
    /// encoded length.
    pub(super) fn cut(&self, first: Index, max_bytes: u64) -> (Span, u64) {
        let begin = self.memory.end(first.previous());
        let all = self.memory.end(self.last) - begin;
        if all <= max_bytes && first <= self.last {
            return (Span { first, last: self.last }, all);
        }
        let fitting = self.memory.ends.partition_point(|end| *end <= begin + max_bytes);
        let last = (self.memory.before + fitting as u64).max(first);
        (Span { first, last }, self.memory.end(last) - begin)
    }

    /// Releases entries until those in memory take at most `max_bytes`, but none above `bound`.
    /// Returns the last index that was released, or `None` if there was nothing to release.
    pub(super) fn release(&mut self, max_bytes: u64, bound: Index) -> Option<Index> {
        let too_many = self.taken_memory().checked_sub(max_bytes)?;
        let begin = self.memory.begin;
        let taken = |(end, count): (&u64, u64)| end - begin + count * ENTRY_OVERHEAD_BYTES;
        let most = bound.0.saturating_sub(self.memory.before.0) as usize;
        let ends = self.memory.ends.iter().take(most).zip(1..);
        let dropped = ends.map(taken).take_while(|taken| *taken < too_many).count() + 1;
        let index = (self.memory.before + dropped as u64).min(bound).min(self.last);
        if index <= self.memory.before || too_many == 0 {
            return None;
        }
        self.memory.release(index);
        Some(index)
    }

    pub(super) const fn runs(&self) -> &VecDeque<TermRun> {
        &self.runs
    }
}

impl RecentEntries {
    fn push(&mut self, bytes: u64) {
        let end = self.ends.back().copied().unwrap_or(self.begin);
        self.ends.push_back(end + bytes);
    }

    fn truncate(&mut self, keep: Index) {
        match keep.0.checked_sub(self.before.0) {
            Some(kept) => self.ends.truncate(kept as usize),
            None => {
                self.ends.clear();
                self.before = keep;
            }
        }
    }

    fn release(&mut self, index: Index) {
        self.begin = self.end(index);
        self.ends.drain(..(index.0 - self.before.0) as usize);
        self.before = index;
    }

    /// Where the entry at `index` ends. For entries that are no longer in memory, where the first
    /// one in memory begins.
    fn end(&self, index: Index) -> u64 {
        match index.0.checked_sub(self.before.0) {
            None | Some(0) => self.begin,
            Some(position) => self.ends[position as usize - 1],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What an entry of 10 bytes takes in memory.
    const EACH: u64 = 10 + ENTRY_OVERHEAD_BYTES;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(Term(term), Index(index))
    }

    /// A log with entries of these terms, 10 bytes each, after `base`.
    fn log(base: LogId, terms: &[u64]) -> LogView {
        let mut log = LogView::new(base, Vec::new(), base.index);
        for term in terms {
            log.push(Term(*term), 10);
        }
        log
    }

    #[test]
    fn every_index_has_the_term_it_was_pushed_with() {
        let terms = [1, 1, 3, 3, 3, 4, 7];
        let log = log(id(1, 5), &terms);
        assert_eq!(log.term(Index(4)), None);
        assert_eq!(log.term(Index(5)), Some(Term(1)));
        for (term, index) in terms.into_iter().zip(6..) {
            assert_eq!(log.term(Index(index)), Some(Term(term)), "{index}");
        }
        assert_eq!(log.term(Index(13)), None);
        assert_eq!(log.last(), id(7, 12));
    }

    #[test]
    fn the_last_entry_within_a_bound_is_the_one_that_looking_at_all_finds() {
        let terms = [2, 2, 4, 4, 4, 6, 9];
        let base = id(2, 3);
        let log = log(base, &terms);
        for index in 0..14 {
            for term in 0..11 {
                let bound = id(term, index);
                let expected = (base.index.0..=log.last_index().0)
                    .filter_map(|at| log.id(Index(at)))
                    .rfind(|entry| entry.index <= bound.index && entry.term <= bound.term);
                assert_eq!(log.last_within(bound), expected, "{bound}");
            }
        }
    }

    #[test]
    fn truncation_forgets_terms_and_bytes() {
        let mut log = log(LogId::ORIGIN, &[1, 1, 2, 2]);
        log.truncate(Index(2));
        assert_eq!((log.last(), log.bytes_above(Index(0))), (id(1, 2), 20));
        log.push(Term(5), 7);
        assert_eq!((log.last(), log.bytes_above(Index(2))), (id(5, 3), 7));
        log.truncate(Index(0));
        assert_eq!(log.last(), LogId::ORIGIN);
    }

    #[test]
    fn a_log_from_disk_has_nothing_in_memory_and_can_lose_its_end() {
        let runs = vec![TermRun { term: Term(2), first: Index(8) }];
        let mut log = LogView::new(id(2, 7), runs, Index(20));
        assert_eq!(log.memory_first(), Index(21));
        assert_eq!(log.bytes_above(Index(7)), 0);
        log.truncate(Index(15));
        assert_eq!(log.push(Term(3), 40), Index(16));
        assert_eq!((log.memory_first(), log.bytes_above(Index(10))), (Index(16), 40));
    }

    #[test]
    fn a_cut_takes_what_fits_and_at_least_one_entry() {
        let log = log(LogId::ORIGIN, &[1; 10]);
        let cut = |first, bytes| {
            let (span, length) = log.cut(Index(first), bytes);
            (span.first.0, span.last.0, length)
        };
        assert_eq!(cut(1, 1000), (1, 10, 100));
        assert_eq!(cut(3, 35), (3, 5, 30));
        assert_eq!(cut(3, 40), (3, 6, 40));
        assert_eq!(cut(10, 1), (10, 10, 10));
    }

    #[test]
    fn a_compacted_log_equals_one_that_never_held_the_removed_entries() {
        let terms = [1, 1, 3, 3, 3, 4, 7];
        for base in 0..=terms.len() as u64 {
            let mut compacted = log(LogId::ORIGIN, &terms);
            let id = compacted.id(Index(base)).unwrap();
            let released = compacted.compact(id);
            assert_eq!(released, (base > 0).then_some(Index(base)));
            let mut same = log(id, &terms[base as usize..]);
            assert_eq!((compacted.base(), compacted.runs()), (same.base(), same.runs()));
            assert_eq!(compacted.bytes_in_memory(), same.bytes_in_memory());
            assert_eq!(compacted.push(Term(7), 10), same.push(Term(7), 10));
            assert_eq!(compacted.runs(), same.runs());
        }
    }

    #[test]
    fn entries_that_have_left_memory_are_not_released_again() {
        let mut log = log(LogId::ORIGIN, &[1; 10]);
        assert_eq!(log.release(5 * EACH + 5, Index(10)), Some(Index(5)));
        assert_eq!(log.compact(id(1, 3)), None);
        assert_eq!(log.compact(id(1, 7)), Some(Index(7)));
        assert_eq!((log.memory_first(), log.bytes_in_memory()), (Index(8), 30));
        log.restart_after(id(4, 90));
        assert_eq!((log.last(), log.bytes_in_memory()), (id(4, 90), 0));
        assert_eq!(log.push(Term(4), 10), Index(91));
    }

    #[test]
    fn releasing_keeps_what_is_bounded_and_the_bytes_of_the_rest() {
        let mut log = log(LogId::ORIGIN, &[1; 10]);
        assert_eq!(log.release(10 * EACH, Index(10)), None);
        assert_eq!(log.release(5 * EACH + 5, Index(0)), None);
        assert_eq!(log.release(5 * EACH + 5, Index(3)), Some(Index(3)));
        assert_eq!(log.release(5 * EACH + 5, Index(10)), Some(Index(5)));
        assert_eq!((log.memory_first(), log.bytes_above(Index(0))), (Index(6), 50));
        assert_eq!(log.cut(Index(6), 25), (Span { first: Index(6), last: Index(7) }, 20));
        assert_eq!(log.release(0, Index(10)), Some(Index(10)));
        assert_eq!(log.memory_first(), Index(11));
    }

    #[test]
    fn short_entries_take_more_memory_than_their_bytes() {
        let mut log = log(LogId::ORIGIN, &[1; 1000]);
        assert_eq!(log.taken_memory(), 1000 * EACH);
        assert_eq!(log.release(10_000, Index(1000)), Some(Index(928)));
        assert_eq!((log.bytes_in_memory(), log.taken_memory()), (720, 72 * EACH));
    }
}
