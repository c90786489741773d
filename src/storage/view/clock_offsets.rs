//! Dates entries by the clock offsets that their leaders have recorded.

use std::collections::BTreeMap;

use raft_model::{Bootstrap, ClockOffset, EntryHeader, EntryKind, EntryRef, Index, Term};

/// The offsets of a log, each by its term and its first entry. There are few in a term.
#[derive(Debug, Default)]
pub struct ClockOffsets(BTreeMap<(Term, Index), ClockOffset>);

impl ClockOffsets {
    /// Takes in the offset that an entry has, if any.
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

    /// When an entry was made, in nanoseconds since 1970.
    #[must_use]
    pub fn unix_nanos(&self, entry: EntryHeader) -> Option<u64> {
        let (term, index) = (entry.id.term, entry.id.index);
        let (_, offset) = self.0.range((term, Index::ZERO)..=(term, index)).next_back()?;
        Some(offset.to_unix_nanos(entry.time))
    }
}

/// Log time begins as the date, unless it continues that of a backup.
fn bootstrap_offset(entry: &EntryRef<'_>) -> Option<ClockOffset> {
    let is_new = Bootstrap::decode(entry.payload()).ok()?.restored.is_none();
    is_new.then(|| ClockOffset::new(entry.id().index, entry.time(), entry.time().0))
}
