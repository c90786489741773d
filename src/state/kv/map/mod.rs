//! Map values: ordered maps from *fields* to values, both byte strings. Every Redis collection is
//! stored as such a map.
//!
//! A small map is a single [leaf], and a large one is a [tree](node) of leaves. [`Map`] is a
//! read-only view of either. Modifications go through [`MapNode`].

mod builder;
mod leaf;
mod node;

use std::fmt;
use std::ops::Range;

use raft_model::{ByteReader, DecodeError, Hash128};

pub(super) use self::builder::MapBuilder;
use self::leaf::LeafRef;
pub(super) use self::leaf::PackedLeaf;
pub(super) use self::node::{Branch, MapNode};
use self::node::{MapNodeRef, RankedLeaf};

/// The minimum feature level at which values can be maps and leaders execute commands.
pub const MAPS_LEVEL: u32 = 7;

/// The Redis type that a map represents. The store keeps this tag but doesn't interpret the fields.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MapKind {
    /// Fields with values.
    Hash = 1,
    /// Elements ordered by position.
    List = 2,
    /// Unordered members.
    Set = 3,
    /// Members ordered by score.
    SortedSet = 4,
    /// Entries ordered by id, and consumer groups.
    Stream = 5,
}

impl MapKind {
    /// All kinds.
    pub const ALL: [MapKind; 5] =
        [MapKind::Hash, MapKind::List, MapKind::Set, MapKind::SortedSet, MapKind::Stream];

    /// The name that the Redis `TYPE` command returns for this kind.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            MapKind::Hash => "hash",
            MapKind::List => "list",
            MapKind::Set => "set",
            MapKind::SortedSet => "zset",
            MapKind::Stream => "stream",
        }
    }

    /// Decodes a kind from its tag byte.
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<MapKind, DecodeError> {
        let tag = reader.u8("kind of map")?;
        let kind = MapKind::ALL.into_iter().find(|kind| *kind as u8 == tag);
        kind.ok_or_else(|| reader.invalid("kind of map", 1, tag.into()))
    }
}

/// A read-only view of a map, with its fields in lexicographic order. The *rank* of a field is the
/// number of fields before it.
#[derive(Clone, Copy)]
pub struct Map<'a> {
    kind: MapKind,
    root: MapNodeRef<'a>,
}

impl<'a> Map<'a> {
    /// An empty map. The store never holds one, because removing the last field deletes the key.
    pub const fn empty(kind: MapKind) -> Map<'a> {
        Map { kind, root: MapNodeRef::Leaf(LeafRef::EMPTY) }
    }

    /// A view of a small map, which consists of one leaf.
    pub(super) fn from_leaf(kind: MapKind, packed: &'a [u8]) -> Map<'a> {
        Map { kind, root: MapNodeRef::Leaf(LeafRef(packed)) }
    }

    /// A view of a large map, whose root is `branch`.
    pub(super) const fn from_branch(kind: MapKind, branch: &'a Branch) -> Map<'a> {
        Map { kind, root: MapNodeRef::Branch(branch) }
    }

    /// The Redis type that the map represents.
    #[must_use]
    pub const fn kind(self) -> MapKind {
        self.kind
    }

    /// The number of fields.
    #[must_use]
    pub fn len(self) -> usize {
        self.root.summary().field_count
    }

    /// The number of elements as seen by a Redis client. Each member of a sorted set takes two
    /// fields. The result is meaningless for a stream.
    pub fn element_count(self) -> usize {
        if self.kind == MapKind::SortedSet { self.len() / 2 } else { self.len() }
    }

    /// Whether the map has no fields.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The approximate memory usage in bytes. It depends on the order of modifications, so it may
    /// differ between nodes.
    #[must_use]
    pub fn memory_usage(self) -> u64 {
        self.root.summary().bytes
    }

    /// The wrapping sum of [`field_hash`] over all fields, which represents them in the state hash.
    pub(super) fn hash_sum(self) -> u64 {
        self.root.summary().hash_sum
    }

    /// The value of a field.
    #[must_use]
    pub fn get(self, field: &[u8]) -> Option<&'a [u8]> {
        let leaf = self.root.leaf_for_field(field).leaf;
        let position = leaf.find(field).ok()?;
        let (_, value) = leaf.item(position);
        Some(value)
    }

    /// Returns `Ok` with the rank of `field`, or `Err` with the rank at which it would be inserted.
    pub fn find(self, field: &[u8]) -> Result<usize, usize> {
        let RankedLeaf { leaf, first_rank } = self.root.leaf_for_field(field);
        match leaf.find(field) {
            Ok(position) => Ok(first_rank + position),
            Err(position) => Err(first_rank + position),
        }
    }

    /// The number of fields < `field`.
    #[must_use]
    pub fn rank(self, field: &[u8]) -> usize {
        let (Ok(rank) | Err(rank)) = self.find(field);
        rank
    }

    /// The number of fields <= `field`.
    #[must_use]
    pub fn rank_after(self, field: &[u8]) -> usize {
        match self.find(field) {
            Ok(rank) => rank + 1,
            Err(rank) => rank,
        }
    }

    /// The ranks of the fields in `first..=last`.
    pub(super) fn rank_range(self, first: &[u8], last: &[u8]) -> Range<usize> {
        match self.find(first) {
            // A single field needs no second search.
            Ok(rank) if first == last => rank..rank + 1,
            Ok(rank) | Err(rank) => rank..self.rank_after(last),
        }
    }

    /// The ranks of the fields that start with `prefix`.
    #[must_use]
    pub fn prefix_ranks(self, prefix: &[u8]) -> Range<usize> {
        let range = super::KeyRange::prefix(prefix);
        let start = self.rank(prefix);
        let end = range.end().map_or(self.len(), |end| self.rank(end));
        start..end
    }

    /// The field at `rank`, and its value.
    #[must_use]
    pub fn nth(self, rank: usize) -> Option<(&'a [u8], &'a [u8])> {
        self.range(rank..usize::MAX).next()
    }

    /// Iterates over the fields at `ranks` and their values. Ranks past the end are ignored.
    #[must_use]
    pub fn range(self, ranks: Range<usize>) -> Fields<'a> {
        let ranks = ranks.start..ranks.end.min(self.len());
        Fields {
            root: self.root,
            ranks,
            current_leaf: RankedLeaf { leaf: LeafRef::EMPTY, first_rank: 0 },
        }
    }

    /// Iterates over all fields and their values.
    #[must_use]
    pub fn iter(self) -> Fields<'a> {
        self.range(0..usize::MAX)
    }
}

impl fmt::Debug for Map<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a {} of {} fields", self.kind.name(), self.len())
    }
}

/// A double-ended iterator over the fields of a map and their values.
#[derive(Clone)]
pub struct Fields<'a> {
    root: MapNodeRef<'a>,
    /// The ranks of the remaining fields.
    ranks: Range<usize>,
    /// The most recently read leaf. Most steps stay within it and need no search.
    current_leaf: RankedLeaf<'a>,
}

impl<'a> Fields<'a> {
    fn item(&mut self, rank: usize) -> (&'a [u8], &'a [u8]) {
        let RankedLeaf { leaf, first_rank } = self.current_leaf;
        if !(first_rank..first_rank + leaf.len()).contains(&rank) {
            self.current_leaf = self.root.leaf_for_rank(rank);
        }
        self.current_leaf.leaf.item(rank - self.current_leaf.first_rank)
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        self.ranks.next().map(|rank| self.item(rank))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

impl DoubleEndedIterator for Fields<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.ranks.next_back().map(|rank| self.item(rank))
    }
}

impl ExactSizeIterator for Fields<'_> {}

/// A field's contribution to the state hash. It excludes the key, so that a map can be renamed in
/// constant time.
pub(super) fn field_hash(field: &[u8], value: &[u8]) -> u64 {
    Hash128::new().u32(field.len() as u32).bytes(field).bytes(value).finish() as u64
}

#[cfg(test)]
mod tests;
