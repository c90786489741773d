//! Replies that list stored elements, such as those of `LRANGE` and `HGETALL`.
//!
//! A command only describes such a reply, as a [`Listing`]. Usually [`Keyspace::list`] builds it at once. If it is
//! long, and goes straight to a client, it is only measured, and encoded later in [parts](super::parts).

use std::ops::Range;
use std::{iter, vec};

use bytes::Bytes;
use raft_model::SplitMix64;
use raft_state::kv::{Map, Typed};

use super::Reply;
use super::keyspace::{Keyspace, Target};
use super::parts::{LongReply, PART_BYTES, Source};
use super::reply::Shape;
use super::stop::{Result, Stop};

/// One item of a reply. It borrows from the store.
#[derive(Clone, Copy)]
pub(super) enum Item<'a> {
    Null,
    Bulk(&'a [u8]),
    Pair(&'a [u8], &'a [u8]),
    Scored(&'a [u8], f64),
}

impl<'a> Item<'a> {
    pub(super) fn bulk_or_null(bytes: Option<&'a [u8]>) -> Item<'a> {
        bytes.map_or(Item::Null, Item::Bulk)
    }
}

/// Which fields of a map a reply has, and how it shows them.
#[derive(Clone, Debug)]
pub(super) struct Listing {
    pub(super) shape: Shape,
    pub(super) ranks: Ranks,
    /// Makes an item of a field and its value: a pair if the shape has pairs, and else a single value.
    pub(super) show: for<'a> fn(&'a [u8], &'a [u8]) -> Item<'a>,
}

/// The ranks of fields, in the order of the reply. The map has them all.
#[derive(Clone, Debug)]
pub(super) enum Ranks {
    Ascending(Range<usize>),
    Descending(Range<usize>),
    Chosen(vec::IntoIter<usize>),
    /// So many random ranks, which may repeat. `among` isn't empty.
    Drawn {
        among: Range<usize>,
        count: usize,
        random: SplitMix64,
    },
}

impl Ranks {
    /// Yields the fields with their values. Each takes its rank out of `self`, so a later call continues after it.
    pub(super) fn take_fields<'a>(
        &mut self,
        map: Map<'a>,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        // Neighbours need no search from the root.
        let mut neighbours = match self {
            Ranks::Ascending(ranks) | Ranks::Descending(ranks) => map.range(ranks.clone()),
            Ranks::Chosen(_) | Ranks::Drawn { .. } => map.range(0..0),
        };
        iter::from_fn(move || match self {
            Ranks::Ascending(ranks) => ranks.next().and(neighbours.next()),
            Ranks::Descending(ranks) => ranks.next_back().and(neighbours.next_back()),
            Ranks::Chosen(ranks) => map.nth(ranks.next()?),
            Ranks::Drawn { among, count, random } => {
                *count = count.checked_sub(1)?;
                map.nth(among.start + random.below(among.len() as u64) as usize)
            }
        })
    }
}

impl Listing {
    /// Like [`Ranks::take_fields`], for the items of the reply.
    pub(super) fn take_items<'a>(&mut self, map: Map<'a>) -> impl Iterator<Item = Item<'a>> {
        let show = self.show;
        self.ranks.take_fields(map).map(move |(field, value)| show(field, value))
    }
}

/// The size of a reply's items.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Extent {
    pub(super) count: usize,
    pub(super) written_bytes: usize,
}

impl Keyspace<'_> {
    /// Ends a command with a listing of `map`, which is the value of `key`. The command must return the result as
    /// it is, since that may be a [`Stop::Long`].
    pub(super) fn list(&self, key: &[u8], map: Map<'_>, mut listing: Listing) -> Result {
        let shape = listing.shape;
        if self.may_reply_in_parts()
            && let Some(extent) = self.extent_if_long(listing.clone().take_items(map))?
            && let Some(stored) = self.store().version_of(key)
        {
            let source = Source::Map(stored.value.to_owned(), listing);
            return Err(self.stop_with(shape, extent, source));
        }
        self.build(shape, listing.take_items(map))
    }

    /// The same for the strings of these keys. A key of another type counts as absent.
    pub(super) fn list_strings(&self, keys: &[Bytes]) -> Result {
        let mut strings = Vec::with_capacity(keys.len());
        for key in keys {
            strings.push(match self.get(key)? {
                Some(Typed::String(string)) => Some(string),
                Some(Typed::Map(_)) | None => None,
            });
        }
        let items = strings.iter().copied().map(Item::bulk_or_null);
        if self.may_reply_in_parts()
            && let Some(extent) = self.extent_if_long(items.clone())?
        {
            let mut shared = Vec::with_capacity(keys.len());
            for (key, string) in keys.iter().zip(&strings) {
                // The store may still have a key that has expired.
                shared.push(if string.is_some() { self.share_string(key)? } else { None });
            }
            return Err(self.stop_with(Shape::Array, extent, Source::Strings(shared.into_iter())));
        }
        self.build(Shape::Array, items)
    }

    /// A stored string. Only a short one is copied.
    fn share_string(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let Some(stored) = self.store().version_of(key) else { return Ok(None) };
        if !stored.value.can_be_shared() {
            self.reserve(stored.value.bytes().len())?;
        }
        Ok(Some(stored.value.shared()))
    }

    /// Whether nothing needs the whole reply, as a transaction, a script and the session of a write do. What the
    /// event loop can answer is short anyway.
    pub(super) const fn may_reply_in_parts(&self) -> bool {
        let is_plain_command = self.may_wait;
        let is_on_executor_thread = self.scripts.is_some();
        matches!(self.target, Target::Read(_)) && is_plain_command && is_on_executor_thread
    }

    /// Measures items, and returns `None` if they fit into one part. They have the same limits as a built reply.
    fn extent_if_long<'a>(&self, items: impl Iterator<Item = Item<'a>>) -> Result<Option<Extent>> {
        let budget_before = self.budget.get();
        let mut extent = Extent::default();
        for item in items {
            match item {
                Item::Null => {}
                Item::Bulk(bytes) | Item::Scored(bytes, _) => self.count_value(bytes)?,
                Item::Pair(name, value) => {
                    self.count_value(name)?;
                    self.count_value(value)?;
                }
            }
            extent.count += 1;
            extent.written_bytes += item.written_bytes();
        }
        if extent.written_bytes > PART_BYTES {
            return Ok(Some(extent));
        }
        // Building the reply counts them again.
        self.budget.set(budget_before);
        Ok(None)
    }

    pub(super) fn stop_with(&self, shape: Shape, extent: Extent, source: Source) -> Stop {
        let own_bytes = self.room.held.get();
        Stop::Long(Box::new(LongReply { shape, extent, source, own_bytes }))
    }

    fn build<'a>(&self, shape: Shape, items: impl Iterator<Item = Item<'a>>) -> Result {
        let mut values = Vec::new();
        let mut pairs = Vec::new();
        for item in items {
            match item {
                Item::Null => values.push(Reply::Null),
                Item::Bulk(bytes) => values.push(self.bulk(bytes)?),
                Item::Pair(name, value) => pairs.push((self.bulk(name)?, self.bulk(value)?)),
                Item::Scored(name, score) => pairs.push((self.bulk(name)?, Reply::Double(score))),
            }
        }
        Ok(match shape {
            Shape::Array => Reply::Array(values),
            Shape::Set => Reply::Set(values),
            Shape::Push => Reply::Push(values),
            Shape::Map => Reply::Map(pairs),
            Shape::Pairs => Reply::Pairs(pairs),
            Shape::Groups => Reply::Groups(pairs),
        })
    }
}
