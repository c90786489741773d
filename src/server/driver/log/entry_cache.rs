//! An in-memory cache of the most recent log entries.

use std::collections::VecDeque;

use raft_model::{Batch, BatchBuilder, EntryHeader, Index, IndexRange};

/// How many of the newest batches are searched linearly, since most lookups hit one of them.
/// Unbatched writes leave hundreds of thousands of batches, and a binary search has a CPU cache
/// miss at each step.
const LINEAR_SEARCH_BATCHES: usize = 8;

/// A contiguous suffix of the log, stored in the batches in which the entries arrived.
///
/// The core decides which entries are dropped ([`raft_consensus::Output::ReleaseEntries`]) or replaced.
#[derive(Debug, Default)]
pub(crate) struct EntryCache {
    batches: VecDeque<Batch>,
    bytes: usize,
    /// Entries that this node proposed as the leader. They follow `batches`, and become a batch
    /// when they are [sealed](EntryCache::seal).
    proposed: BatchBuilder,
}

impl EntryCache {
    /// Encodes an entry and adds it after the last one.
    #[inline(always)]
    pub(super) fn append(&mut self, header: EntryHeader, payload: &[u8]) {
        if !self.proposed.has_capacity_for(payload) {
            self.seal();
        }
        self.proposed.push(header, payload);
    }

    /// Turns the entries appended since the last call into a batch, which makes them visible to the
    /// other methods.
    pub(super) fn seal(&mut self) {
        if let Some(batch) = self.proposed.take() {
            self.truncate_and_append(batch.first().index.previous(), batch);
        }
    }

    /// Adds `batch` after the entry `last_kept`, in place of the entries that followed it.
    pub(super) fn truncate_and_append(&mut self, last_kept: Index, batch: Batch) {
        self.truncate(last_kept);
        if let Some(last_batch) = self.batches.back() {
            assert!(
                last_batch.last().index.next() == batch.first().index,
                "cached entries must be contiguous"
            );
        }
        self.push(batch);
    }

    /// The encoded length of all entries.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Drops the batches that end at or before `index`.
    pub(super) fn release(&mut self, index: Index) {
        while let Some(first_batch) = self.batches.front()
            && first_batch.last().index <= index
        {
            self.bytes -= first_batch.bytes_len();
            self.batches.pop_front();
        }
    }

    /// The index of the first cached entry.
    pub(crate) fn first_index(&self) -> Option<Index> {
        self.batches.front().map(|batch| batch.first().index)
    }

    /// Whether the entry at `index` is in memory.
    pub(crate) fn contains(&self, index: Index) -> bool {
        self.first_index().is_some_and(|first| first <= index)
            && self.batches.back().is_some_and(|last_batch| index <= last_batch.last().index)
    }

    /// Returns the cached entries in `range` in order, as one slice per batch.
    pub(crate) fn slices(&self, range: IndexRange) -> impl Iterator<Item = Batch> {
        let is_before = |batch: &Batch| batch.last().index < range.first;
        let distance_from_end =
            self.batches.iter().rev().take(LINEAR_SEARCH_BATCHES).position(is_before);
        let start = match distance_from_end {
            Some(distance) => self.batches.len() - distance,
            None => self.batches.partition_point(is_before),
        };
        self.batches
            .range(start..)
            .take_while(move |batch| batch.first().index <= range.last)
            .filter_map(move |batch| batch.slice(range.first, range.last))
    }

    /// Copies the entries in `range` into one batch, if they are in several and within `max_bytes`.
    pub(super) fn join(&self, range: IndexRange, max_bytes: usize) -> Option<Batch> {
        let (mut count, mut bytes) = (0, 0);
        let is_small = self.slices(range).all(|slice| {
            (count, bytes) = (count + 1, bytes + slice.bytes_len());
            bytes <= max_bytes
        });
        (is_small && count > 1).then(|| Batch::concat(&Vec::from_iter(self.slices(range))))
    }

    fn push(&mut self, batch: Batch) {
        self.bytes += batch.bytes_len();
        self.batches.push_back(batch);
    }

    /// Drops the entries after `last_kept`.
    fn truncate(&mut self, last_kept: Index) {
        while let Some(last_batch) = self.batches.pop_back() {
            self.bytes -= last_batch.bytes_len();
            if last_batch.last().index <= last_kept {
                return self.push(last_batch);
            }
            if let Some(prefix) = last_batch.slice(last_batch.first().index, last_kept) {
                return self.push(prefix);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{BatchBuilder, EntryHeader, EntryKind, LogId, LogTime, Term};

    use super::*;

    fn batch(term: u64, indexes: std::ops::RangeInclusive<u64>) -> Batch {
        let mut builder = BatchBuilder::default();
        for index in indexes {
            let id = LogId::new(Term(term), Index(index));
            builder.push(EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(0) }, b"x");
        }
        builder.take().unwrap()
    }

    /// Returns `(first index, last index, term)` for each cached slice of the range.
    fn cached_ranges(cache: &EntryCache, first: u64, last: u64) -> Vec<(u64, u64, u64)> {
        let range = IndexRange { first: Index(first), last: Index(last) };
        let summarize =
            |batch: Batch| (batch.first().index.0, batch.last().index.0, batch.last().term.0);
        cache.slices(range).map(summarize).collect()
    }

    #[test]
    fn small_batches_are_joined() {
        let mut cache = EntryCache::default();
        cache.truncate_and_append(Index(0), batch(1, 1..=3));
        cache.truncate_and_append(Index(3), batch(1, 4..=6));
        let range = |first, last| IndexRange { first: Index(first), last: Index(last) };
        let (joined, expected) = (cache.join(range(2, 5), 1000).unwrap(), batch(1, 2..=5));
        assert_eq!(
            (joined.as_bytes(), joined.metadata()),
            (expected.as_bytes(), expected.metadata())
        );
        assert!(cache.join(range(2, 5), expected.bytes_len() - 1).is_none());
        assert!(cache.join(range(1, 3), 1000).is_none());
    }

    #[test]
    fn range_is_returned_as_one_slice_per_batch() {
        let mut cache = EntryCache::default();
        cache.truncate_and_append(Index(0), batch(1, 1..=3));
        cache.truncate_and_append(Index(3), batch(1, 4..=4));
        cache.truncate_and_append(Index(4), batch(2, 5..=9));
        assert_eq!(cached_ranges(&cache, 2, 6), [(2, 3, 1), (4, 4, 1), (5, 6, 2)]);
        assert_eq!(cached_ranges(&cache, 10, 12), []);
        assert!(cache.contains(Index(1)) && cache.contains(Index(9)) && !cache.contains(Index(10)));
    }

    #[test]
    fn entries_are_found_among_old_batches_and_new_ones() {
        let mut cache = EntryCache::default();
        for index in 1..=30 {
            cache.truncate_and_append(Index(index - 1), batch(1, index..=index));
        }
        for index in 1..=30 {
            assert_eq!(cached_ranges(&cache, index, index), [(index, index, 1)]);
        }
        assert_eq!(cached_ranges(&cache, 31, 31), []);
    }

    #[test]
    fn replaced_entries_are_dropped() {
        let mut cache = EntryCache::default();
        cache.truncate_and_append(Index(0), batch(1, 1..=3));
        cache.truncate_and_append(Index(3), batch(1, 4..=8));
        cache.truncate_and_append(Index(5), batch(3, 6..=7));
        assert_eq!(cached_ranges(&cache, 1, 99), [(1, 3, 1), (4, 5, 1), (6, 7, 3)]);
    }

    #[test]
    fn byte_count_tracks_cached_entries() {
        let mut cache = EntryCache::default();
        let entry_bytes = batch(1, 1..=1).bytes_len();
        cache.truncate_and_append(Index(0), batch(1, 1..=3));
        cache.truncate_and_append(Index(3), batch(1, 4..=8));
        assert_eq!(cache.bytes(), 8 * entry_bytes);
        cache.truncate_and_append(Index(5), batch(3, 6..=7));
        assert_eq!(cache.bytes(), 7 * entry_bytes);
        cache.release(Index(4));
        assert_eq!(cache.bytes(), 4 * entry_bytes);
        cache.truncate_and_append(Index(3), batch(4, 4..=4));
        assert_eq!(cache.bytes(), entry_bytes);
    }

    #[test]
    fn a_batch_is_dropped_when_all_its_entries_are_released() {
        let mut cache = EntryCache::default();
        cache.truncate_and_append(Index(0), batch(1, 1..=3));
        cache.truncate_and_append(Index(3), batch(1, 4..=8));
        cache.release(Index(5));
        assert_eq!(cache.first_index(), Some(Index(4)));
        cache.release(Index(8));
        assert_eq!(cache.first_index(), None);
        cache.truncate_and_append(Index(8), batch(1, 9..=9));
        assert_eq!(cached_ranges(&cache, 1, 99), [(9, 9, 1)]);
    }
}
