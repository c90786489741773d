//! What lists and sorted sets have in common: they have two ends, and clients can block to pop from
//! them.

use std::iter;
use std::ops::Range;

use bytes::Bytes;
use raft_state::kv::MapKind;

use super::arguments::{expect_end, parse_timeout, read_at_least, read_keys};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::Result;
use crate::redis::table::Keys;
use crate::redis::{Mistake, Reply, Wait, Words};

/// The keys of `BLPOP` and the like: all words but the last, which is the timeout.
pub(super) const ALL_BUT_LAST: Keys = Keys::Range(1, -2, 1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// The left end of a list, or the lowest score of a sorted set.
    Front,
    Back,
}

/// What a command calls the two ends, for example `LEFT` and `RIGHT`.
#[derive(Clone, Copy)]
pub(super) struct EndNames {
    pub(super) front: &'static str,
    pub(super) back: &'static str,
}

impl EndNames {
    pub(super) const fn of(self, end: End) -> &'static str {
        match end {
            End::Front => self.front,
            End::Back => self.back,
        }
    }
}

impl End {
    pub(super) fn parse(words: &mut Words<'_>, names: EndNames) -> Result<End> {
        if words.takes(names.front) {
            Ok(End::Front)
        } else if words.takes(names.back) {
            Ok(End::Back)
        } else {
            Err(Mistake::Syntax.into())
        }
    }

    /// The ranks of the `count` elements at this end of a collection of `len` elements.
    pub(super) fn ranks(self, count: usize, len: usize) -> Range<usize> {
        match self {
            End::Front => 0..count.min(len),
            End::Back => len.saturating_sub(count)..len,
        }
    }

    /// Iterates over the items, beginning at this end.
    pub(super) fn walk<I: DoubleEndedIterator>(
        self,
        mut items: I,
    ) -> impl Iterator<Item = I::Item> {
        iter::from_fn(move || match self {
            End::Front => items.next(),
            End::Back => items.next_back(),
        })
    }
}

/// A request to pop from the first of several keys that has an element.
pub(super) struct Pop {
    sources: Vec<Bytes>,
    pub(super) end: End,
    pub(super) count: usize,
    /// Only a blocking command has it. It is parsed last, since Redis reports other errors first.
    timeout: Option<Bytes>,
}

impl Pop {
    /// Parses `key [key ...] timeout`, the arguments of `BLPOP`, `BZPOPMIN` and the like.
    pub(super) fn parse_blocking_single(words: &mut Words<'_>, end: End) -> Result<Pop> {
        let key_count = words.len().saturating_sub(1);
        let sources = read_keys(words, key_count)?;
        let timeout = words.next()?;
        Ok(Pop { sources, end, count: 1, timeout: Some(timeout) })
    }

    /// Parses `numkeys key [key ...] end [COUNT count]`, the arguments of `LMPOP` and `ZMPOP`.
    pub(super) fn parse_multiple(words: &mut Words<'_>, end_names: EndNames) -> Result<Pop> {
        let key_count = read_at_least(words, 1, "numkeys should be greater than 0")?;
        let sources = read_keys(words, key_count)?;
        let end = End::parse(words, end_names)?;
        let mut count = 1;
        if words.takes("COUNT") {
            count = read_at_least(words, 1, "count should be greater than 0")?;
        }
        expect_end(words)?;
        Ok(Pop { sources, end, count, timeout: None })
    }

    /// Parses the arguments of `BLMPOP` and `BZMPOP`: a timeout, and then those of
    /// [`Pop::parse_multiple`].
    pub(super) fn parse_blocking_multiple(
        words: &mut Words<'_>,
        end_names: EndNames,
    ) -> Result<Pop> {
        let timeout = words.next()?;
        let pop = Pop::parse_multiple(words, end_names)?;
        Ok(Pop { timeout: Some(timeout), ..pop })
    }

    /// Calls `pop_from` with the first key that has an element, and replies with that key's name
    /// followed by the result. If no key has one, a blocking command lets its client wait.
    pub(super) fn run(
        &self,
        keyspace: &mut Keyspace<'_>,
        kind: MapKind,
        pop_from: impl FnOnce(&mut Keyspace<'_>, &[u8]) -> Result<Vec<Reply>>,
    ) -> Result {
        let is_blocking = self.timeout.is_some();
        let timeout = match &self.timeout {
            Some(word) => parse_timeout(word)?,
            None => None,
        };
        for key in &self.sources {
            let collection = keyspace.map(key, kind)?;
            // Clients that are blocked on the key already come first.
            if keyspace.has_spare_element(key, collection) {
                let name = keyspace.database.name(key);
                let mut items = vec![keyspace.bulk(name)?];
                items.extend(pop_from(keyspace, key)?);
                return Ok(Reply::Array(items));
            }
        }
        if !is_blocking {
            return Ok(Reply::NullArray);
        }
        let wait = Wait { kind, keys: self.sources.clone(), timeout, retry: Vec::new() };
        keyspace.wait(wait, Reply::NullArray)
    }
}
