//! The pop logic shared by lists and sorted sets. Both types have two ends, and clients can block
//! until there is an element to pop.

use std::iter;
use std::ops::Range;

use bytes::Bytes;
use raft_state::kv::MapKind;

use super::arguments::{expect_end, parse_timeout, read_integer_at_least, read_keys};
use crate::redis::error::Result;
use crate::redis::keyspace::Keyspace;
use crate::redis::table::KeySpec;
use crate::redis::{ArgError, Args, Reply, WaitCondition};

/// The key positions of `BLPOP` and similar commands: all arguments but the last, which is the
/// timeout.
pub(super) const KEYS_BEFORE_TIMEOUT: KeySpec = KeySpec::Range(1, -2, 1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CollectionEnd {
    /// The left end of a list, or the lowest score of a sorted set.
    Front,
    Back,
}

/// A command's names for the two ends, for example `LEFT` and `RIGHT`.
#[derive(Clone, Copy)]
pub(super) struct EndNames {
    pub(super) front: &'static str,
    pub(super) back: &'static str,
}

impl EndNames {
    pub(super) const fn for_end(self, end: CollectionEnd) -> &'static str {
        match end {
            CollectionEnd::Front => self.front,
            CollectionEnd::Back => self.back,
        }
    }
}

impl CollectionEnd {
    pub(super) fn parse(args: &mut Args<'_>, names: EndNames) -> Result<CollectionEnd> {
        if args.consume_option(names.front) {
            Ok(CollectionEnd::Front)
        } else if args.consume_option(names.back) {
            Ok(CollectionEnd::Back)
        } else {
            Err(ArgError::Syntax.into())
        }
    }

    /// Returns the ranks of up to `count` elements at this end of a collection of `len` elements.
    pub(super) fn ranks(self, count: usize, len: usize) -> Range<usize> {
        match self {
            CollectionEnd::Front => 0..count.min(len),
            CollectionEnd::Back => len.saturating_sub(count)..len,
        }
    }

    /// Iterates over `items`, starting at this end.
    pub(super) fn iterate<I: DoubleEndedIterator>(
        self,
        mut items: I,
    ) -> impl Iterator<Item = I::Item> {
        iter::from_fn(move || match self {
            CollectionEnd::Front => items.next(),
            CollectionEnd::Back => items.next_back(),
        })
    }
}

/// A request to pop from the first non-empty collection among several keys.
pub(super) struct PopRequest {
    keys: Vec<Bytes>,
    pub(super) end: CollectionEnd,
    pub(super) count: usize,
    /// The unparsed timeout of a blocking command. It is parsed last, because Redis reports other
    /// errors first.
    timeout_arg: Option<Bytes>,
}

impl PopRequest {
    /// Parses `key [key ...] timeout`, the arguments of `BLPOP`, `BZPOPMIN` and similar commands.
    pub(super) fn parse_blocking_single(
        args: &mut Args<'_>,
        end: CollectionEnd,
    ) -> Result<PopRequest> {
        let key_count = args.len().saturating_sub(1);
        let keys = read_keys(args, key_count)?;
        let timeout_arg = args.next()?;
        Ok(PopRequest { keys, end, count: 1, timeout_arg: Some(timeout_arg) })
    }

    /// Parses `numkeys key [key ...] end [COUNT count]`, the arguments of `LMPOP` and `ZMPOP`.
    pub(super) fn parse_multiple(args: &mut Args<'_>, end_names: EndNames) -> Result<PopRequest> {
        let key_count = read_integer_at_least(args, 1, "numkeys should be greater than 0")?;
        let keys = read_keys(args, key_count)?;
        let end = CollectionEnd::parse(args, end_names)?;
        let mut count = 1;
        if args.consume_option("COUNT") {
            count = read_integer_at_least(args, 1, "count should be greater than 0")?;
        }
        expect_end(args)?;
        Ok(PopRequest { keys, end, count, timeout_arg: None })
    }

    /// Parses the arguments of `BLMPOP` and `BZMPOP`: a timeout, followed by the arguments of
    /// [`PopRequest::parse_multiple`].
    pub(super) fn parse_blocking_multiple(
        args: &mut Args<'_>,
        end_names: EndNames,
    ) -> Result<PopRequest> {
        let timeout_arg = args.next()?;
        let request = PopRequest::parse_multiple(args, end_names)?;
        Ok(PopRequest { timeout_arg: Some(timeout_arg), ..request })
    }

    /// Calls `pop_from` with the first key that has an element available, and replies with that
    /// key's name followed by the result. If there is no such key, a blocking command blocks its
    /// client.
    pub(super) fn execute(
        &self,
        keyspace: &mut Keyspace<'_>,
        kind: MapKind,
        pop_from: impl FnOnce(&mut Keyspace<'_>, &[u8]) -> Result<Vec<Reply>>,
    ) -> Result {
        let is_blocking = self.timeout_arg.is_some();
        let timeout = match &self.timeout_arg {
            Some(arg) => parse_timeout(arg)?,
            None => None,
        };
        for key in &self.keys {
            let collection = keyspace.get_map(key, kind)?;
            // Clients that are already blocked on the key take priority.
            if keyspace.has_unclaimed_element(key, collection) {
                let name = keyspace.database.strip_prefix(key);
                let mut items = vec![keyspace.bulk_reply(name)?];
                items.extend(pop_from(keyspace, key)?);
                return Ok(Reply::Array(items));
            }
        }
        if !is_blocking {
            return Ok(Reply::NullArray);
        }
        let condition =
            WaitCondition { kind, keys: self.keys.clone(), timeout, retry_command: Vec::new() };
        keyspace.block_client(condition, Reply::NullArray)
    }
}
