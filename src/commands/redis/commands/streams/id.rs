//! Stream entry ids. Requests and replies format an id as `milliseconds-sequence`, such as
//! `1700000000000-3`.

use std::fmt;
use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::redis::error::{CommandError, Result};
use crate::redis::{ArgError, Reply};

const INVALID_ID: ArgError =
    ArgError::Other("Invalid stream ID specified as stream command argument");

/// Redis rejects longer ids.
const MAX_TEXT_BYTES: usize = 127;

/// The id of a stream entry. The upper 64 bits are a Unix time in milliseconds, and the lower 64
/// bits a sequence number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct StreamId(pub(super) u128);

impl StreamId {
    pub(super) const ZERO: StreamId = StreamId(0);
    pub(super) const MAX: StreamId = StreamId(u128::MAX);
    pub(super) const ALL: RangeInclusive<StreamId> = StreamId::ZERO..=StreamId::MAX;

    pub(super) const fn new(milliseconds: u64, sequence: u64) -> StreamId {
        StreamId((milliseconds as u128) << 64 | sequence as u128)
    }

    pub(super) const fn milliseconds(self) -> u64 {
        (self.0 >> 64) as u64
    }

    pub(super) const fn sequence(self) -> u64 {
        self.0 as u64
    }

    pub(super) fn next(self) -> Option<StreamId> {
        self.0.checked_add(1).map(StreamId)
    }

    pub(super) fn previous(self) -> Option<StreamId> {
        self.0.checked_sub(1).map(StreamId)
    }

    /// Returns the range of all ids after this one. The range is empty for the maximum id.
    pub(super) fn range_after(self) -> RangeInclusive<StreamId> {
        match self.next() {
            Some(next) => next..=StreamId::MAX,
            None => StreamId::MAX..=StreamId::ZERO,
        }
    }

    /// Parses `5-1`, or `5` for `5-0`.
    pub(super) fn parse(arg: &[u8]) -> Result<StreamId> {
        StreamId::parse_with_default(arg, 0)
    }

    pub(super) fn parse_all(args: &[Bytes]) -> Result<Vec<StreamId>> {
        args.iter().map(|arg| StreamId::parse(arg)).collect()
    }

    /// Parses `5-1`, or `5`, which gets the default sequence number.
    fn parse_with_default(arg: &[u8], default_sequence: u64) -> Result<StreamId> {
        if arg.len() > MAX_TEXT_BYTES {
            return Err(INVALID_ID.into());
        }
        let text = str::from_utf8(arg).map_err(|_| INVALID_ID)?;
        let parse_u64 = |digits: &str| digits.parse::<u64>().map_err(|_| INVALID_ID);
        match text.split_once('-') {
            Some((milliseconds, sequence)) => {
                Ok(StreamId::new(parse_u64(milliseconds)?, parse_u64(sequence)?))
            }
            None => Ok(StreamId::new(parse_u64(text)?, default_sequence)),
        }
    }

    /// Parses an id, `-` for the minimum id, or `+` for the maximum id.
    pub(super) fn parse_bound(arg: &[u8], default_sequence: u64) -> Result<StreamId> {
        match arg {
            b"-" => Ok(StreamId::ZERO),
            b"+" => Ok(StreamId::MAX),
            _ => StreamId::parse_with_default(arg, default_sequence),
        }
    }

    /// Parses the start of a range, and returns its first id. A leading `(` excludes the given id.
    pub(super) fn parse_start(arg: &[u8]) -> Result<StreamId> {
        let Some(excluded) = arg.strip_prefix(b"(") else { return StreamId::parse_bound(arg, 0) };
        let excluded = StreamId::parse(excluded)?;
        excluded.next().ok_or_else(|| CommandError::generic("invalid start ID for the interval"))
    }

    /// Parses the end of a range, and returns its last id. `5` covers that whole millisecond.
    fn parse_end(arg: &[u8]) -> Result<StreamId> {
        let Some(excluded) = arg.strip_prefix(b"(") else {
            return StreamId::parse_bound(arg, u64::MAX);
        };
        let excluded = StreamId::parse_with_default(excluded, u64::MAX)?;
        excluded.previous().ok_or_else(|| CommandError::generic("invalid end ID for the interval"))
    }

    pub(super) fn parse_range(start: &[u8], end: &[u8]) -> Result<RangeInclusive<StreamId>> {
        Ok(StreamId::parse_start(start)?..=StreamId::parse_end(end)?)
    }

    pub(super) fn to_reply(self) -> Reply {
        Reply::bulk(self.to_string())
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.milliseconds(), self.sequence())
    }
}
