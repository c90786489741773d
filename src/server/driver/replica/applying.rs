//! The committed entries on their way to the state machine, from memory or disk.

use std::collections::VecDeque;

use raft_model::{Batch, Index, Span};

use crate::driver::log::{DiskRead, Reader, Recent, Source};

/// How many bytes of entries are read from disk at a time.
const READ_BYTES: u64 = 4 << 20;

/// While one batch is applied, the next one is read.
const MAX_FETCHED: usize = 2;

/// The committed entries that the state machine hasn't applied yet.
#[derive(Debug, Default)]
pub(super) struct Applying {
    /// The last entry that was applied.
    applied: Index,
    /// The last entry that may be applied.
    committed: Index,
    /// Entries that were read from disk, in order.
    fetched: VecDeque<Batch>,
    /// Whether entries are being read from disk.
    is_reading: bool,
    /// The last entry of the log when the node started, or the lowest that the log was cut to since.
    last_at_start: Index,
}

impl Applying {
    pub(super) fn new(applied: Index, last_at_start: Index) -> Applying {
        Applying { applied, committed: applied, last_at_start, ..Applying::default() }
    }

    /// The entries of `span` are committed.
    pub(super) fn commit(&mut self, span: Span) {
        assert!(span.first == self.committed.next(), "committed entries come in order");
        self.committed = span.last;
    }

    /// The next entries to apply, at most `most` of them, if they are in memory.
    pub(super) fn next(&self, recent: &Recent, most: usize) -> Option<Batch> {
        if self.applied == self.committed || most == 0 {
            return None;
        }
        let first = self.applied.next();
        let last = self.committed.min(self.applied + most as u64);
        if recent.holds(first) {
            return recent.slices(Span { first, last }).next();
        }
        self.fetched.iter().find_map(|batch| batch.slice(first, last))
    }

    /// The read that should begin now, if committed entries are only on disk.
    pub(super) fn next_read(&mut self, recent: &Recent) -> Option<DiskRead> {
        self.fetched.retain(|batch| batch.last().index > self.applied);
        if self.is_reading || self.fetched.len() >= MAX_FETCHED {
            return None;
        }
        let first = self.fetched.back().map_or(self.applied, |batch| batch.last().index).next();
        let last =
            recent.first().map_or(self.committed, |memory| memory.previous().min(self.committed));
        if first > last {
            return None;
        }
        self.is_reading = true;
        let source = Source::Entries { first, last };
        Some(DiskRead { reader: Reader::Machine, source, max_bytes: READ_BYTES })
    }

    pub(super) fn applied_to(&mut self, index: Index) {
        assert!(index == self.applied.next() && index <= self.committed, "in order, once");
        self.applied = index;
    }

    /// Entries were read from disk.
    pub(super) fn fetched(&mut self, batch: Batch) {
        self.is_reading = false;
        self.fetched.push_back(batch);
    }

    /// The entries won't be read from disk, because the log no longer holds them.
    pub(super) fn not_fetched(&mut self) {
        self.is_reading = false;
    }

    /// The state machine has got the state as of `index`. The entries up to there won't be applied.
    pub(super) fn jump_to(&mut self, index: Index) {
        assert!(index > self.applied, "the state never goes back");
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

    /// Whether the state machine can apply entries now, or a read of some has to begin.
    pub(super) fn has_entries(&self, recent: &Recent) -> bool {
        let first = self.applied.next();
        self.applied < self.committed
            && (recent.holds(first)
                || self.fetched.iter().any(|batch| batch.entry(first).is_some())
                || !self.is_reading)
    }

    pub(super) const fn last_at_start(&self) -> Index {
        self.last_at_start
    }

    /// Entries after `last` are no longer in the log, so the node needn't catch up with them.
    pub(super) fn log_ends_at(&mut self, last: Index) {
        self.last_at_start = self.last_at_start.min(last);
    }

    /// Whether entries are left that were in the log when the node started.
    pub(super) fn is_replaying(&self) -> bool {
        self.applied < self.last_at_start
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

    fn next_read(applying: &mut Applying) -> Option<RangeInclusive<u64>> {
        let Source::Entries { first, last } = applying.next_read(&Recent::default())?.source else {
            panic!("it reads no entries");
        };
        Some(first.0..=last.0)
    }

    /// Nine entries are committed. The first two were fetched, and the next read is under way.
    fn reading_ahead() -> Applying {
        let mut applying = Applying::new(Index(0), Index(9));
        applying.commit(Span { first: Index(1), last: Index(9) });
        assert_eq!(next_read(&mut applying), Some(1..=9));
        assert_eq!(next_read(&mut applying), None);
        applying.fetched(batch(1..=2));
        assert_eq!(next_read(&mut applying), Some(3..=9));
        applying
    }

    #[test]
    fn a_replay_reads_one_batch_ahead() {
        let mut applying = reading_ahead();
        applying.fetched(batch(3..=5));
        for index in 1..=2 {
            assert_eq!(next_read(&mut applying), None);
            assert_eq!(applying.next(&Recent::default(), 9), Some(batch(index..=2)));
            applying.applied_to(Index(index));
        }
        assert_eq!(next_read(&mut applying), Some(6..=9));
        assert_eq!(applying.next(&Recent::default(), 9), Some(batch(3..=5)));
    }

    #[test]
    fn a_read_that_a_snapshot_has_overtaken_is_dropped() {
        let mut applying = reading_ahead();
        applying.jump_to(Index(20));
        applying.commit(Span { first: Index(21), last: Index(22) });
        applying.fetched(batch(3..=5));
        assert_eq!(next_read(&mut applying), Some(21..=22));
        assert_eq!(applying.next(&Recent::default(), 9), None);
    }
}
