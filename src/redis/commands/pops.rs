//! What lists and sorted sets have in common: they have two ends, and clients wait to pop from them.

use std::ops::Range;

use bytes::Bytes;

use super::shared::timeout;
use crate::kv::MapKind;
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::Result;
use crate::redis::{Mistake, Reply, Wait, Words, integer};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// The left one, or that of the lowest score.
    Front,
    Back,
}

impl End {
    /// The ranks of the `count` elements at this end, among `len`.
    pub(super) fn ranks(self, count: usize, len: usize) -> Range<usize> {
        match self {
            End::Front => 0..count.min(len),
            End::Back => len.saturating_sub(count)..len,
        }
    }

    /// The same items, beginning at this end.
    pub(super) fn walk<I: DoubleEndedIterator>(
        self,
        mut items: I,
    ) -> impl Iterator<Item = I::Item> {
        std::iter::from_fn(
            move || if self == End::Front { items.next() } else { items.next_back() },
        )
    }

    /// Reads one of the words for the front and the back.
    pub(super) fn read(words: &mut Words<'_>, [front, back]: [&str; 2]) -> Result<End> {
        if words.takes(front) {
            Ok(End::Front)
        } else if words.takes(back) {
            Ok(End::Back)
        } else {
            Err(Mistake::Syntax.into())
        }
    }
}

/// Reads a number that is at least `least`. Any other word gets this error.
pub(super) fn at_least(words: &mut Words<'_>, least: usize, error: &'static str) -> Result<usize> {
    let number = integer(&words.next()?).and_then(|number| usize::try_from(number).ok());
    Ok(number.filter(|number| *number >= least).ok_or(Mistake::Other(error))?)
}

/// Reads the count of `LPOP` and its kin, if there is one.
pub(super) fn optional_count(words: &mut Words<'_>) -> Result<Option<usize>> {
    let error = "value is out of range, must be positive";
    (!words.is_empty()).then(|| at_least(words, 0, error)).transpose()
}

/// A pop from the first of some keys that exists.
pub(super) struct Pop {
    pub(super) sources: Vec<Bytes>,
    pub(super) end: End,
    pub(super) count: usize,
    /// The word for the timeout, if the command waits.
    pub(super) seconds: Option<Bytes>,
}

impl Pop {
    /// Reads the words of `BLPOP` and its kin.
    pub(super) fn of_one(words: &mut Words<'_>, end: End) -> Result<Pop> {
        let sources = (1..words.len()).map(|_| Ok(words.key()?)).collect::<Result<_>>()?;
        Ok(Pop { sources, end, count: 1, seconds: Some(words.next()?) })
    }

    /// Reads the words of `LMPOP` and its kin, which have these names for the ends.
    pub(super) fn of_many(words: &mut Words<'_>, ends: [&str; 2], waits: bool) -> Result<Pop> {
        let seconds = waits.then(|| words.next()).transpose()?;
        let sources = at_least(words, 1, "numkeys should be greater than 0")?;
        let sources = (0..sources).map(|_| Ok(words.key()?)).collect::<Result<_>>()?;
        let (end, mut count) = (End::read(words, ends)?, 1);
        if words.takes("COUNT") {
            count = at_least(words, 1, "count should be greater than 0")?;
        }
        if !words.is_empty() {
            return Err(Mistake::Syntax.into());
        }
        Ok(Pop { sources, end, count, seconds })
    }

    /// Answers the name of the first key that exists, and what `take` takes from it.
    pub(super) fn run(
        &self,
        keys: &mut Keyspace<'_>,
        kind: MapKind,
        take: impl FnOnce(&mut Keyspace<'_>, &[u8]) -> Result<Vec<Reply>>,
    ) -> Result {
        let timeout = self.seconds.as_deref().map(timeout).transpose()?;
        for key in &self.sources {
            if keys.has_spare_element(key, keys.map(key, kind)?) {
                let mut items = vec![keys.bulk(keys.database.name(key))?];
                items.extend(take(keys, key)?);
                return Ok(Reply::Array(items));
            }
        }
        let Some(timeout) = timeout else { return Ok(Reply::NullArray) };
        let wait = Wait { kind, keys: self.sources.clone(), timeout, retry: Vec::new() };
        keys.wait(wait, Reply::NullArray)
    }
}
