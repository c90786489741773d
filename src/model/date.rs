//! The dates of entries.
//!
//! Log time stands still while nobody leads, so it isn't a date. But while a leader works, it advances
//! with the wall clock. So the log records only their difference, whenever that changes.

use super::{ByteReader, Index, LogTime, Malformed, PutBytes};

/// How far a leader's wall clock is ahead of log time. It is the payload of a
/// [`CLOCK`](super::EntryKind::CLOCK) entry, and holds for entries of that entry's term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ClockOffset {
    /// The first entry for which it holds.
    pub since: Index,
    /// The wall clock minus log time.
    pub nanos: i64,
}

impl ClockOffset {
    /// The offset of the entry `since`, which was made at this log time and date.
    #[must_use]
    pub const fn new(since: Index, time: LogTime, date_nanos: u64) -> ClockOffset {
        ClockOffset { since, nanos: date_nanos.wrapping_sub(time.0).cast_signed() }
    }

    /// The date at a log time, in nanoseconds since 1970.
    #[must_use]
    pub const fn date_nanos(self, time: LogTime) -> u64 {
        time.0.wrapping_add_signed(self.nanos)
    }

    /// Appends the encoding to `out`: the index (8 bytes), and the nanoseconds (8, signed).
    pub fn encode(self, out: &mut impl PutBytes) {
        out.put_u64_le(self.since.0);
        out.put_i64_le(self.nanos);
    }

    /// Reads what [`ClockOffset::encode`] wrote; nothing may follow it.
    pub fn decode(bytes: &[u8]) -> Result<ClockOffset, Malformed> {
        let mut reader = ByteReader::new(bytes);
        let since = Index(reader.u64("first entry")?);
        let nanos = reader.u64("clock offset")?.cast_signed();
        reader.finish()?;
        Ok(ClockOffset { since, nanos })
    }

    /// The offset that may follow the one byte of flags in a checkpoint's payload.
    pub fn of_checkpoint(payload: &[u8]) -> Result<Option<ClockOffset>, Malformed> {
        match payload {
            [] | [_] => Ok(None),
            [_flags, rest @ ..] => {
                ClockOffset::decode(rest).map(Some).map_err(|error| error.shifted(1))
            }
        }
    }
}
