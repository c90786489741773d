//! Replies that list stored elements, such as those of `LRANGE` and `HGETALL`.
//!
//! A command only describes such a reply, as a [`Listing`]. Usually [`Keyspace::listing_reply`]
//! builds it immediately. A long reply that goes directly to a client is only measured, and encoded
//! later in [chunks](super::chunked).

use std::ops::Range;
use std::{iter, vec};

use bytes::Bytes;
use raft_model::SplitMix64;
use raft_state::kv::{Map, TypedValue};

use super::Reply;
use super::chunked::{CHUNK_BYTES, ItemSource, LongReply};
use super::error::{CommandError, Result};
use super::keyspace::{Keyspace, StoreAccess};
use super::reply::ReplyShape;

/// One item of a reply. It borrows from the store.
#[derive(Clone, Copy)]
pub(super) enum ReplyItem<'a> {
    Null,
    Bulk(&'a [u8]),
    Pair(&'a [u8], &'a [u8]),
    /// A sorted set member and its score.
    Scored(&'a [u8], f64),
}

impl<'a> ReplyItem<'a> {
    pub(super) fn bulk_or_null(bytes: Option<&'a [u8]>) -> ReplyItem<'a> {
        bytes.map_or(ReplyItem::Null, ReplyItem::Bulk)
    }
}

/// Describes which fields of a map a reply contains, and how they are presented.
#[derive(Clone, Debug)]
pub(super) struct Listing {
    pub(super) shape: ReplyShape,
    pub(super) ranks: RankSelection,
    /// Converts a field and its value to an item: a pair if the shape has pairs, and otherwise a
    /// single value.
    pub(super) to_item: for<'a> fn(&'a [u8], &'a [u8]) -> ReplyItem<'a>,
}

/// The ranks of the selected fields, in reply order. All ranks must exist in the map.
#[derive(Clone, Debug)]
pub(super) enum RankSelection {
    Ascending(Range<usize>),
    Descending(Range<usize>),
    Explicit(vec::IntoIter<usize>),
    /// `count` random ranks, which may repeat. `range` must not be empty.
    Random {
        range: Range<usize>,
        count: usize,
        rng: SplitMix64,
    },
}

impl RankSelection {
    /// Yields the selected fields with their values. Ranks are consumed as they are yielded, so a
    /// later call resumes where this one stopped.
    pub(super) fn take_fields<'a>(
        &mut self,
        map: Map<'a>,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        // Adjacent fields can be iterated without a search from the root.
        let mut contiguous = match self {
            RankSelection::Ascending(ranks) | RankSelection::Descending(ranks) => {
                map.range(ranks.clone())
            }
            RankSelection::Explicit(_) | RankSelection::Random { .. } => map.range(0..0),
        };
        iter::from_fn(move || match self {
            RankSelection::Ascending(ranks) => ranks.next().and(contiguous.next()),
            RankSelection::Descending(ranks) => ranks.next_back().and(contiguous.next_back()),
            RankSelection::Explicit(ranks) => map.nth(ranks.next()?),
            RankSelection::Random { range, count, rng } => {
                *count = count.checked_sub(1)?;
                map.nth(range.start + rng.next_below(range.len() as u64) as usize)
            }
        })
    }
}

impl Listing {
    /// Like [`RankSelection::take_fields`], for the items of the reply.
    pub(super) fn take_items<'a>(&mut self, map: Map<'a>) -> impl Iterator<Item = ReplyItem<'a>> {
        let to_item = self.to_item;
        self.ranks.take_fields(map).map(move |(field, value)| to_item(field, value))
    }
}

/// The size of a reply's items.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReplySize {
    pub(super) count: usize,
    pub(super) encoded_len: usize,
}

impl Keyspace<'_> {
    /// Builds a command's reply from a listing of `map`, the value of `key`. The command must
    /// return the result unchanged, since it may be a [`CommandError::ChunkedReply`].
    pub(super) fn listing_reply(&self, key: &[u8], map: Map<'_>, mut listing: Listing) -> Result {
        let shape = listing.shape;
        if self.can_chunk_reply()
            && let Some(size) = self.measure_if_long(listing.clone().take_items(map))?
            && let Some(stored) = self.store().key_version(key)
        {
            let source = ItemSource::Map(stored.value.to_owned(), listing);
            return Err(self.chunked_reply(shape, size, source));
        }
        self.build_reply(shape, listing.take_items(map))
    }

    /// Like `listing_reply`, for the string values of `keys`. A key of another type counts as
    /// absent.
    pub(super) fn strings_reply(&self, keys: &[Bytes]) -> Result {
        let mut strings = Vec::with_capacity(keys.len());
        for key in keys {
            strings.push(match self.get(key)? {
                Some(TypedValue::String(string)) => Some(string),
                Some(TypedValue::Map(_)) | None => None,
            });
        }
        let items = strings.iter().copied().map(ReplyItem::bulk_or_null);
        if self.can_chunk_reply()
            && let Some(size) = self.measure_if_long(items.clone())?
        {
            let mut shared_strings = Vec::with_capacity(keys.len());
            for (key, string) in keys.iter().zip(&strings) {
                // The store may still have a key that has expired.
                shared_strings.push(if string.is_some() { self.share_string(key)? } else { None });
            }
            return Err(self.chunked_reply(
                ReplyShape::Array,
                size,
                ItemSource::Strings(shared_strings.into_iter()),
            ));
        }
        self.build_reply(ReplyShape::Array, items)
    }

    /// Returns a stored string, sharing its memory. Only a short string is copied.
    fn share_string(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let Some(stored) = self.store().key_version(key) else { return Ok(None) };
        if !stored.value.is_shareable() {
            self.reserve_memory(stored.value.bytes().len())?;
        }
        Ok(Some(stored.value.to_shared_bytes()))
    }

    /// Whether the reply may be chunked. Transactions, scripts and writes (whose session caches the
    /// reply) all need the complete reply. Replies built on the event loop are short anyway.
    pub(super) const fn can_chunk_reply(&self) -> bool {
        // `may_block` is false in a transaction or script.
        let is_plain_command = self.may_block;
        let is_on_executor_thread = self.script_engine.is_some();
        matches!(self.access, StoreAccess::Read(_)) && is_plain_command && is_on_executor_thread
    }

    /// Measures the items, and returns `None` if they fit into one chunk. The same limits apply as
    /// for a reply that is built immediately.
    fn measure_if_long<'a>(
        &self,
        items: impl Iterator<Item = ReplyItem<'a>>,
    ) -> Result<Option<ReplySize>> {
        let budget_before = self.budget.get();
        let mut size = ReplySize::default();
        for item in items {
            match item {
                ReplyItem::Null => {}
                ReplyItem::Bulk(bytes) | ReplyItem::Scored(bytes, _) => self.charge_value(bytes)?,
                ReplyItem::Pair(name, value) => {
                    self.charge_value(name)?;
                    self.charge_value(value)?;
                }
            }
            size.count += 1;
            size.encoded_len += item.encoded_len();
        }
        if size.encoded_len > CHUNK_BYTES {
            return Ok(Some(size));
        }
        // Refund the items, since building the reply charges them again.
        self.budget.set(budget_before);
        Ok(None)
    }

    /// Returns the early exit with which a command passes a long reply to the executor. It is not a
    /// failure.
    pub(super) fn chunked_reply(
        &self,
        shape: ReplyShape,
        size: ReplySize,
        source: ItemSource,
    ) -> CommandError {
        let owned_bytes = self.memory.reserved.get();
        CommandError::ChunkedReply(Box::new(LongReply { shape, size, source, owned_bytes }))
    }

    fn build_reply<'a>(
        &self,
        shape: ReplyShape,
        items: impl Iterator<Item = ReplyItem<'a>>,
    ) -> Result {
        let mut values = Vec::new();
        let mut pairs = Vec::new();
        for item in items {
            match item {
                ReplyItem::Null => values.push(Reply::Null),
                ReplyItem::Bulk(bytes) => values.push(self.bulk_reply(bytes)?),
                ReplyItem::Pair(name, value) => {
                    pairs.push((self.bulk_reply(name)?, self.bulk_reply(value)?))
                }
                ReplyItem::Scored(name, score) => {
                    pairs.push((self.bulk_reply(name)?, Reply::Double(score)))
                }
            }
        }
        Ok(match shape {
            ReplyShape::Array => Reply::Array(values),
            ReplyShape::Set => Reply::Set(values),
            ReplyShape::Push => Reply::Push(values),
            ReplyShape::Map => Reply::Map(pairs),
            ReplyShape::Pairs => Reply::Pairs(pairs),
            ReplyShape::Groups => Reply::Groups(pairs),
        })
    }
}
