//! Feeds committed entries to the state machine, from the entry cache or from disk.

use std::collections::VecDeque;

use raft_model::{Batch, Index, IndexRange};

use crate::driver::log::{DiskRead, EntryCache, ReadRequester, ReadSource};

/// How many bytes of entries are read from disk at a time.
const MAX_READ_BYTES: u64 = 4 << 20;

/// While one batch is applied, the next one is read.
const MAX_FETCHED_BATCHES: usize = 2;

/// The committed entries that the state machine hasn't applied yet.
#[derive(Debug, Default)]
pub(super) struct ApplyQueue {
    /// The last entry that was applied.
    applied: Index,
    /// The last entry that may be applied.
    committed: Index,
    /// Entries that were read from disk, in order.
    fetched_batches: VecDeque<Batch>,
    /// Whether entries are being read from disk.
    is_fetching: bool,
    /// Where the *replay* ends, which applies the entries found in the log at startup: the last log
    /// index at that time, or the lowest index that the log has been truncated to since.
    replay_end: Index,
}

impl ApplyQueue {
    pub(super) fn new(applied: Index, replay_end: Index) -> ApplyQueue {
        ApplyQueue { applied, committed: applied, replay_end, ..ApplyQueue::default() }
    }

    /// Records that the entries in `range` are committed.
    pub(super) fn commit(&mut self, range: IndexRange) {
        assert!(range.first == self.committed.next(), "committed entries come in order");
        self.committed = range.last;
    }

    /// Returns up to `max_entries` entries to apply next, if they are in memory.
    pub(super) fn next_batch(&self, cache: &EntryCache, max_entries: usize) -> Option<Batch> {
        if self.applied == self.committed || max_entries == 0 {
            return None;
        }
        let first = self.applied.next();
        let last = self.committed.min(self.applied + max_entries as u64);
        if cache.contains(first) {
            return cache.slices(IndexRange { first, last }).next();
        }
        self.fetched_batches.iter().find_map(|batch| batch.slice(first, last))
    }

    /// Returns the disk read to start now, if some committed entries are only on disk.
    pub(super) fn next_read(&mut self, cache: &EntryCache) -> Option<DiskRead> {
        self.fetched_batches.retain(|batch| batch.last().index > self.applied);
        if self.is_fetching || self.fetched_batches.len() >= MAX_FETCHED_BATCHES {
            return None;
        }
        let first =
            self.fetched_batches.back().map_or(self.applied, |batch| batch.last().index).next();
        let last = cache
            .first_index()
            .map_or(self.committed, |first_cached| first_cached.previous().min(self.committed));
        if first > last {
            return None;
        }
        self.is_fetching = true;
        let source = ReadSource::Entries { first, last };
        Some(DiskRead { requester: ReadRequester::StateMachine, source, max_bytes: MAX_READ_BYTES })
    }

    pub(super) fn mark_applied(&mut self, index: Index) {
        assert!(
            index == self.applied.next() && index <= self.committed,
            "committed entries must be applied once and in order"
        );
        self.applied = index;
    }

    /// Stores entries that were read from disk.
    pub(super) fn on_fetched(&mut self, batch: Batch) {
        self.is_fetching = false;
        self.fetched_batches.push_back(batch);
    }

    /// Abandons the pending read, because the log no longer contains its entries.
    pub(super) fn on_fetch_aborted(&mut self) {
        self.is_fetching = false;
    }

    /// Skips the entries up to `index`, because the state machine has received the state as of that
    /// index.
    pub(super) fn skip_to(&mut self, index: Index) {
        assert!(index > self.applied, "the applied index must increase");
        self.applied = index;
        self.committed = index;
    }

    /// The last entry that was applied.
    pub(super) const fn applied(&self) -> Index {
        self.applied
    }

    /// The last entry that may be applied.
    pub(super) const fn committed(&self) -> Index {
        self.committed
    }

    /// Whether the state machine can apply entries now, or a disk read has to be started.
    pub(super) fn has_pending_work(&self, cache: &EntryCache) -> bool {
        let first = self.applied.next();
        self.applied < self.committed
            && (cache.contains(first)
                || self.fetched_batches.iter().any(|batch| batch.entry(first).is_some())
                || !self.is_fetching)
    }

    pub(super) const fn replay_end(&self) -> Index {
        self.replay_end
    }

    /// Limits the replay to `last`, because later entries are no longer in the log.
    pub(super) fn clamp_replay_end(&mut self, last: Index) {
        self.replay_end = self.replay_end.min(last);
    }

    /// Whether any entries that were in the log at startup are still unapplied.
    pub(super) fn is_replaying(&self) -> bool {
        self.applied < self.replay_end
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use raft_model::{BatchBuilder, EntryHeader, EntryKind, LogId, LogTime, Term};

    use super::*;

    fn batch(indexes: RangeInclusive<u64>) -> Batch {
        let mut builder = BatchBuilder::default();
        for id in indexes.map(|index| LogId::new(Term(1), Index(index))) {
            builder.push(EntryHeader { kind: EntryKind::NOOP, id, time: LogTime(0) }, b"");
        }
        builder.take().unwrap()
    }

    fn next_read(queue: &mut ApplyQueue) -> Option<RangeInclusive<u64>> {
        let ReadSource::Entries { first, last } = queue.next_read(&EntryCache::default())?.source
        else {
            panic!("expected a log read");
        };
        Some(first.0..=last.0)
    }

    /// Nine entries are committed. The first two were fetched, and the next read is under way.
    fn queue_with_read_ahead() -> ApplyQueue {
        let mut queue = ApplyQueue::new(Index(0), Index(9));
        queue.commit(IndexRange { first: Index(1), last: Index(9) });
        assert_eq!(next_read(&mut queue), Some(1..=9));
        assert_eq!(next_read(&mut queue), None);
        queue.on_fetched(batch(1..=2));
        assert_eq!(next_read(&mut queue), Some(3..=9));
        queue
    }

    #[test]
    fn a_replay_reads_one_batch_ahead() {
        let mut queue = queue_with_read_ahead();
        queue.on_fetched(batch(3..=5));
        for index in 1..=2 {
            assert_eq!(next_read(&mut queue), None);
            assert_eq!(queue.next_batch(&EntryCache::default(), 9), Some(batch(index..=2)));
            queue.mark_applied(Index(index));
        }
        assert_eq!(next_read(&mut queue), Some(6..=9));
        assert_eq!(queue.next_batch(&EntryCache::default(), 9), Some(batch(3..=5)));
    }

    #[test]
    fn read_made_obsolete_by_snapshot_is_dropped() {
        let mut queue = queue_with_read_ahead();
        queue.skip_to(Index(20));
        queue.commit(IndexRange { first: Index(21), last: Index(22) });
        queue.on_fetched(batch(3..=5));
        assert_eq!(next_read(&mut queue), Some(21..=22));
        assert_eq!(queue.next_batch(&EntryCache::default(), 9), None);
    }
}
