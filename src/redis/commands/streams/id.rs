//! The id of an entry, as requests and replies write it.

use std::ops::RangeInclusive;

use crate::redis::stop::Result;
use crate::redis::{Mistake, Reply};

const INVALID: Mistake = Mistake::Other("Invalid stream ID specified as stream command argument");

/// Redis reads no longer text as an id.
const MAX_TEXT_BYTES: usize = 127;

/// Milliseconds since 1970 in the upper half, and a sequence number in the lower one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Id(pub(super) u128);

impl Id {
    pub(super) const ZERO: Id = Id(0);
    pub(super) const MAX: Id = Id(u128::MAX);
    pub(super) const ALL: RangeInclusive<Id> = Id::ZERO..=Id::MAX;

    pub(super) const fn new(milliseconds: u64, sequence: u64) -> Id {
        Id((milliseconds as u128) << 64 | sequence as u128)
    }

    pub(super) const fn milliseconds(self) -> u64 {
        (self.0 >> 64) as u64
    }

    pub(super) const fn sequence(self) -> u64 {
        self.0 as u64
    }

    pub(super) fn next(self) -> Option<Id> {
        self.0.checked_add(1).map(Id)
    }

    pub(super) fn previous(self) -> Option<Id> {
        self.0.checked_sub(1).map(Id)
    }

    /// The ids after this one.
    pub(super) fn following(self) -> RangeInclusive<Id> {
        self.next().map_or(Id::MAX..=Id::ZERO, |next| next..=Id::MAX)
    }

    /// Reads `5-1`, or `5` for `5-0`.
    pub(super) fn parse(word: &[u8]) -> Result<Id> {
        Id::parse_with(word, 0)
    }

    /// The same, and `5` has this sequence number.
    fn parse_with(word: &[u8], sequence: u64) -> Result<Id> {
        let text = str::from_utf8(word).ok().filter(|text| text.len() <= MAX_TEXT_BYTES);
        let id = text.and_then(|text| match text.split_once('-') {
            Some((time, sequence)) => Some(Id::new(time.parse().ok()?, sequence.parse().ok()?)),
            None => Some(Id::new(text.parse().ok()?, sequence)),
        });
        Ok(id.ok_or(INVALID)?)
    }

    /// The same, and `-` and `+` are the least and the greatest id.
    pub(super) fn parse_bound(word: &[u8], sequence: u64) -> Result<Id> {
        match word {
            b"-" => Ok(Id::ZERO),
            b"+" => Ok(Id::MAX),
            _ => Id::parse_with(word, sequence),
        }
    }

    /// Reads the start of a range. A parenthesis excludes the id.
    pub(super) fn parse_start(word: &[u8]) -> Result<Id> {
        let Some(excluded) = word.strip_prefix(b"(") else { return Id::parse_bound(word, 0) };
        Ok(Id::parse(excluded)?
            .next()
            .ok_or(Mistake::Other("invalid start ID for the interval"))?)
    }

    pub(super) fn parse_range(start: &[u8], end: &[u8]) -> Result<RangeInclusive<Id>> {
        let start = Id::parse_start(start)?;
        let end = match end.strip_prefix(b"(") {
            Some(excluded) => Id::parse_with(excluded, u64::MAX)?.previous(),
            None => Some(Id::parse_bound(end, u64::MAX)?),
        };
        Ok(start..=end.ok_or(Mistake::Other("invalid end ID for the interval"))?)
    }

    pub(super) fn text(self) -> String {
        format!("{}-{}", self.milliseconds(), self.sequence())
    }

    pub(super) fn reply(self) -> Reply {
        Reply::bulk(self.text())
    }
}
