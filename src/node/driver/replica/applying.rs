//! The committed entries on their way to the state machine, from memory or disk.

use crate::model::{Batch, Index, Span};
use crate::node::driver::log::{DiskRead, Reader, Recent, Source};

/// How many bytes of entries are read from disk at a time.
const READ_BYTES: u64 = 4 << 20;

/// The committed entries that the state machine hasn't applied yet.
#[derive(Debug, Default)]
pub(super) struct Applying {
    /// The last entry that was applied.
    applied: Index,
    /// The last entry that may be applied.
    committed: Index,
    /// Entries that were read from disk.
    fetched: Option<Batch>,
    /// Whether entries are being read from disk.
    is_reading: bool,
    /// The last entry of the log when the node started, or the lowest that the log was cut to since.
    last_at_start: Index,
}

/// Where the next entries are.
#[derive(Debug)]
pub(super) enum Next {
    /// In memory.
    Entries(Batch),
    /// On disk, to be read by this.
    OnDisk(DiskRead),
    /// There are none, or they are being read.
    Nothing,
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

    /// The next entries to apply, at most `most` of them.
    pub(super) fn next(&mut self, recent: &Recent, most: usize) -> Next {
        if self.applied == self.committed || most == 0 {
            return Next::Nothing;
        }
        let first = self.applied.next();
        let last = self.committed.min(self.applied + most as u64);
        if recent.holds(first) {
            let entries = recent.slices(Span { first, last }).next();
            return Next::Entries(entries.expect("the first entry is in memory"));
        }
        if let Some(entries) = self.fetched.as_ref().and_then(|batch| batch.slice(first, last)) {
            return Next::Entries(entries);
        }
        self.fetched = None;
        if self.is_reading {
            return Next::Nothing;
        }
        self.is_reading = true;
        let last = recent.first().map_or(self.committed, |memory| memory.previous());
        let source = Source::Entries { first, last: last.min(self.committed) };
        Next::OnDisk(DiskRead { reader: Reader::Machine, source, max_bytes: READ_BYTES })
    }

    pub(super) fn applied_to(&mut self, index: Index) {
        assert!(index == self.applied.next() && index <= self.committed, "in order, once");
        self.applied = index;
    }

    /// Entries were read from disk.
    pub(super) fn fetched(&mut self, batch: Batch) {
        self.is_reading = false;
        self.fetched = Some(batch);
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
                || self.fetched.as_ref().is_some_and(|batch| batch.entry(first).is_some())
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
