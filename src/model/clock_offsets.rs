//! Converts the log time of entries to wall-clock time, using the clock offsets that leaders record
//! in the log.

use std::collections::BTreeMap;

use super::{
    Bootstrap, ByteReader, ClockOffset, DecodeError, EntryHeader, EntryKind, EntryRef, Index,
    LogId, Term,
};

/// The size of an encoded offset with its term.
const RECORD_BYTES: usize = 24;

/// The clock offsets in a log, keyed by term and by the first index that they apply to. Each term
/// has only a few.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClockOffsets(BTreeMap<(Term, Index), ClockOffset>);

impl ClockOffsets {
    /// Records the clock offset that `entry` carries. Returns whether it has one.
    #[inline]
    pub fn observe(&mut self, entry: &EntryRef<'_>) -> bool {
        let offset = match entry.kind() {
            EntryKind::CLOCK => ClockOffset::decode(entry.payload()).ok(),
            EntryKind::CHECKPOINT => ClockOffset::from_checkpoint(entry.payload()).ok().flatten(),
            EntryKind::BOOTSTRAP => bootstrap_offset(entry),
            _ => None,
        };
        if let Some(offset) = offset {
            self.0.insert((entry.id().term, offset.first_index), offset);
        }
        offset.is_some()
    }

    /// Drops the oldest offsets beyond `count`.
    pub fn keep_latest(&mut self, count: usize) {
        while self.0.len() > count {
            self.0.pop_first();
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

    /// The latest wall-clock time that this entry or an earlier one can have. Unlike the time itself,
    /// it never decreases along the log. Before the first offset, the clock is assumed not to have
    /// been set back.
    #[must_use]
    pub fn latest_up_to(&self, entry: EntryHeader) -> Option<u64> {
        let earlier = self.0.range(..=(entry.id.term, entry.id.index)).map(|(_, offset)| offset);
        let offsets = earlier.chain(self.0.values().next());
        offsets.map(|offset| offset.to_unix_nanos(entry.time)).max()
    }

    /// The earliest wall-clock time that this entry or a later one can have.
    #[must_use]
    pub fn earliest_from(&self, entry: EntryHeader) -> Option<u64> {
        let later = self.0.range((entry.id.term, entry.id.index)..);
        let times = later.map(|(_, offset)| offset.to_unix_nanos(entry.time));
        Some(times.fold(self.unix_nanos(entry)?, u64::min))
    }

    /// Encodes the term (8 bytes) and the [`ClockOffset`] of each.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for ((term, _), offset) in &self.0 {
            out.extend(term.0.to_le_bytes());
            offset.encode(&mut out);
        }
        out
    }

    /// Decodes the output of [`ClockOffsets::encode`].
    pub fn decode(bytes: &[u8]) -> Result<ClockOffsets, DecodeError> {
        let decode_one = |record| {
            let mut reader = ByteReader::new(record);
            let term = Term(reader.u64("term")?);
            ClockOffset::decode(reader.rest()).map(|offset| ((term, offset.first_index), offset))
        };
        bytes.chunks(RECORD_BYTES).map(decode_one).collect::<Result<_, _>>().map(ClockOffsets)
    }
}

/// Log time starts out equal to wall-clock time, unless the cluster was restored and continues the
/// backup's log time.
fn bootstrap_offset(entry: &EntryRef<'_>) -> Option<ClockOffset> {
    let is_new = Bootstrap::decode(entry.payload()).ok()?.restored.is_none();
    is_new.then(|| ClockOffset::new(entry.id().index, entry.time(), entry.time().0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogTime;

    fn entry(index: u64) -> EntryHeader {
        let id = LogId::new(Term(1 + index / 10), Index(index));
        EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(1000 + index) }
    }

    /// The clock is set forward at entry 14, and back at 17 and 20.
    fn offsets() -> ClockOffsets {
        let keyed = |(index, nanos)| {
            let LogId { term, index: first_index } = entry(index).id;
            ((term, first_index), ClockOffset { first_index, nanos })
        };
        ClockOffsets([(10, 5), (14, 300), (17, 8), (20, -200)].map(keyed).into())
    }

    #[test]
    fn bounds_cover_all_earlier_or_later_entries_despite_clock_steps() {
        let offsets = offsets();
        let time = |index| offsets.unix_nanos(entry(index));
        for index in 10..30 {
            let (latest, earliest) =
                (offsets.latest_up_to(entry(index)), offsets.earliest_from(entry(index)));
            assert!((10..=index).all(|earlier| time(earlier) <= latest));
            assert!(earliest.is_some() && (index..30).all(|later| time(later) >= earliest));
        }
        assert_eq!(
            (offsets.latest_up_to(entry(3)), offsets.earliest_from(entry(3))),
            (Some(1008), None)
        );
        assert_eq!(offsets.latest_up_to(entry(13)), time(13));
        assert_eq!(offsets.earliest_from(entry(21)), time(21));
    }

    #[test]
    fn offsets_round_trip_and_a_partial_one_is_an_error() {
        let bytes = offsets().encode();
        assert_eq!(ClockOffsets::decode(&bytes), Ok(offsets()));
        for length in 0..bytes.len() {
            assert_eq!(ClockOffsets::decode(&bytes[..length]).is_ok(), length % RECORD_BYTES == 0);
        }
    }
}
