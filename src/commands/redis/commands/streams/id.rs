//! The id of a stream's entry. Requests and replies write it as `milliseconds-sequence`, such as
//! `1700000000000-3`.

use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply};

const INVALID: Mistake = Mistake::Other("Invalid stream ID specified as stream command argument");

/// Redis refuses a longer id.
const MAX_TEXT_BYTES: usize = 127;

/// The upper 64 bits are milliseconds since 1970, and the lower ones a sequence number.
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

    /// The ids after this one. For the greatest id, the range is empty.
    pub(super) fn following(self) -> RangeInclusive<Id> {
        match self.next() {
            Some(next) => next..=Id::MAX,
            None => Id::MAX..=Id::ZERO,
        }
    }

    /// Parses `5-1`, or `5` for `5-0`.
    pub(super) fn parse(word: &[u8]) -> Result<Id> {
        Id::parse_with_default(word, 0)
    }

    pub(super) fn parse_all(words: &[Bytes]) -> Result<Vec<Id>> {
        words.iter().map(|word| Id::parse(word)).collect()
    }

    /// Parses `5-1`, or `5`, which gets the default sequence number.
    fn parse_with_default(word: &[u8], default_sequence: u64) -> Result<Id> {
        if word.len() > MAX_TEXT_BYTES {
            return Err(INVALID.into());
        }
        let text = str::from_utf8(word).map_err(|_| INVALID)?;
        let number = |digits: &str| digits.parse::<u64>().map_err(|_| INVALID);
        match text.split_once('-') {
            Some((milliseconds, sequence)) => Ok(Id::new(number(milliseconds)?, number(sequence)?)),
            None => Ok(Id::new(number(text)?, default_sequence)),
        }
    }

    /// Parses an id, or `-` for the least one, or `+` for the greatest.
    pub(super) fn parse_bound(word: &[u8], default_sequence: u64) -> Result<Id> {
        match word {
            b"-" => Ok(Id::ZERO),
            b"+" => Ok(Id::MAX),
            _ => Id::parse_with_default(word, default_sequence),
        }
    }

    /// Parses the start of a range, and returns its first id. A leading `(` excludes the given id.
    pub(super) fn parse_start(word: &[u8]) -> Result<Id> {
        let Some(excluded) = word.strip_prefix(b"(") else { return Id::parse_bound(word, 0) };
        let excluded = Id::parse(excluded)?;
        excluded.next().ok_or_else(|| Stop::error("invalid start ID for the interval"))
    }

    /// Parses the end of a range, and returns its last id. `5` covers that whole millisecond.
    fn parse_end(word: &[u8]) -> Result<Id> {
        let Some(excluded) = word.strip_prefix(b"(") else {
            return Id::parse_bound(word, u64::MAX);
        };
        let excluded = Id::parse_with_default(excluded, u64::MAX)?;
        excluded.previous().ok_or_else(|| Stop::error("invalid end ID for the interval"))
    }

    pub(super) fn parse_range(start: &[u8], end: &[u8]) -> Result<RangeInclusive<Id>> {
        Ok(Id::parse_start(start)?..=Id::parse_end(end)?)
    }

    pub(super) fn text(self) -> String {
        format!("{}-{}", self.milliseconds(), self.sequence())
    }

    pub(super) fn reply(self) -> Reply {
        Reply::bulk(self.text())
    }
}
