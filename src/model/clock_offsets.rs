//! Converts the log time of entries to wall-clock time, using the clock offsets that leaders record
//! in the log.

use std::collections::BTreeMap;

use super::{Bootstrap, ClockOffset, EntryHeader, EntryKind, EntryRef, Index, LogId, Term};

/// The clock offsets in a log, keyed by term and by the first index that they apply to. Each term
/// has only a few.
#[derive(Debug, Default)]
pub struct ClockOffsets(BTreeMap<(Term, Index), ClockOffset>);

impl ClockOffsets {
    /// Records the clock offset that `entry` carries, if any.
    #[inline]
    pub fn observe(&mut self, entry: &EntryRef<'_>) {
        let offset = match entry.kind() {
            EntryKind::CLOCK => ClockOffset::decode(entry.payload()).ok(),
            EntryKind::CHECKPOINT => ClockOffset::from_checkpoint(entry.payload()).ok().flatten(),
            EntryKind::BOOTSTRAP => bootstrap_offset(entry),
            _ => None,
        };
        if let Some(offset) = offset {
            self.0.insert((entry.id().term, offset.first_index), offset);
        }
    }

    /// Drops the offsets that apply only to entries before `first`.
    pub fn forget_before(&mut self, first: LogId) {
        if let Some((&key, _)) = self.0.range(..=(first.term, first.index)).next_back() {
            self.0 = self.0.split_off(&key);
        }
    }

    /// The wall-clock time at which an entry was created, in nanoseconds since the Unix epoch.
    #[must_use]
    pub fn unix_nanos(&self, entry: EntryHeader) -> Option<u64> {
        let (term, index) = (entry.id.term, entry.id.index);
        let (_, offset) = self.0.range((term, Index::ZERO)..=(term, index)).next_back()?;
        Some(offset.to_unix_nanos(entry.time))
    }
}

/// Log time starts out equal to wall-clock time, unless the cluster was restored and continues the
/// backup's log time.
fn bootstrap_offset(entry: &EntryRef<'_>) -> Option<ClockOffset> {
    let is_new = Bootstrap::decode(entry.payload()).ok()?.restored.is_none();
    is_new.then(|| ClockOffset::new(entry.id().index, entry.time(), entry.time().0))
}
