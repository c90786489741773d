//! Maps the log time of entries to wall-clock time.
//!
//! *Log time* is the timestamp that a leader puts into each entry. It pauses while there is no
//! leader, so it differs from wall-clock time. While a leader is active, both advance at the same
//! rate. The log therefore records only their difference, whenever it changes.

use super::{ByteReader, DecodeError, Index, LogTime, PutBytes};

/// How far a leader's wall clock is ahead of log time. This is the payload of a [clock
/// entry](super::EntryKind::CLOCK), and applies to entries of the same term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ClockOffset {
    /// The first entry to which the offset applies.
    pub first_index: Index,
    /// The wall clock minus log time.
    pub nanos: i64,
}

impl ClockOffset {
    /// Computes the offset from the log time and wall-clock time of the entry at `first_index`.
    #[must_use]
    pub const fn new(first_index: Index, time: LogTime, unix_nanos: u64) -> ClockOffset {
        ClockOffset { first_index, nanos: unix_nanos.wrapping_sub(time.0).cast_signed() }
    }

    /// Converts a log time to wall-clock time, in nanoseconds since the Unix epoch.
    #[must_use]
    pub const fn to_unix_nanos(self, time: LogTime) -> u64 {
        time.0.wrapping_add_signed(self.nanos)
    }

    /// Appends the encoding to `out`: the index (8 bytes), and the nanoseconds (8, signed).
    pub fn encode(self, out: &mut impl PutBytes) {
        out.put_u64_le(self.first_index.0);
        out.put_i64_le(self.nanos);
    }

    /// Decodes the output of [`ClockOffset::encode`]. Trailing bytes are an error.
    pub fn decode(bytes: &[u8]) -> Result<ClockOffset, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let first_index = Index(reader.u64("first entry")?);
        let nanos = reader.u64("clock offset")?.cast_signed();
        reader.finish()?;
        Ok(ClockOffset { first_index, nanos })
    }

    /// Decodes the optional offset that follows the flags byte in a checkpoint's payload.
    pub fn from_checkpoint(payload: &[u8]) -> Result<Option<ClockOffset>, DecodeError> {
        match payload {
            [] | [_] => Ok(None),
            [_flags, rest @ ..] => {
                ClockOffset::decode(rest).map(Some).map_err(|error| error.shifted(1))
            }
        }
    }
}
