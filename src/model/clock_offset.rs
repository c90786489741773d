//! The dates of entries.
//!
//! Log time stands still while nobody leads, so it isn't a date. But while a leader works, it advances
//! with the wall clock. So the log records only their difference, whenever that changes.

use super::{ByteReader, DecodeError, Index, LogTime, PutBytes};

/// How far a leader's wall clock is ahead of log time. It is the payload of a
/// [`FAKE_CLOCK_SOURCE`](super::EntryKind::CLOCK) entry, and holds for entries of that entry's term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ClockOffset {
    /// The first entry for which it holds.
    pub first_index: Index,
    /// The wall clock minus log time.
    pub nanos: i64,
}

impl ClockOffset {
    /// The offset of the entry `first_index`, which was made at this log time and date.
    #[must_use]
    pub const fn new(first_index: Index, time: LogTime, unix_nanos: u64) -> ClockOffset {
        ClockOffset { first_index, nanos: unix_nanos.wrapping_sub(time.0).cast_signed() }
    }

    /// The date at a log time, in nanoseconds since 1970.
    #[must_use]
    pub const fn to_unix_nanos(self, time: LogTime) -> u64 {
        time.0.wrapping_add_signed(self.nanos)
    }

    /// Appends the encoding to `out`: the index (8 bytes), and the nanoseconds (8, signed).
    pub fn encode(self, out: &mut impl PutBytes) {
        out.put_u64_le(self.first_index.0);
        out.put_i64_le(self.nanos);
    }

    /// Reads what [`ClockOffset::encode`] wrote; nothing may follow it.
    pub fn decode(bytes: &[u8]) -> Result<ClockOffset, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let first_index = Index(reader.u64("first entry")?);
        let nanos = reader.u64("clock offset")?.cast_signed();
        reader.finish()?;
        Ok(ClockOffset { first_index, nanos })
    }

    /// The offset that may follow the one byte of flags in a checkpoint's payload.
    pub fn from_checkpoint(payload: &[u8]) -> Result<Option<ClockOffset>, DecodeError> {
        match payload {
            [] | [_] => Ok(None),
            [_flags, rest @ ..] => {
                ClockOffset::decode(rest).map(Some).map_err(|error| error.shifted(1))
            }
        }
    }
}
