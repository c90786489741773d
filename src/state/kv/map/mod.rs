//! A value that is an ordered map from *fields* to values, both of them bytes. Each collection of
//! Redis is stored as one.
//!
//! A small map is a single [leaf], and a large one a [tree](node) of leaves. [`Map`] is a view for
//! reading either. Changes go through [`MapNode`].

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

/// The feature level from which values can be maps, and leaders execute commands.
pub const MAPS_LEVEL: u32 = 7;

/// What the fields of a map stand for. The store only keeps this tag.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MapKind {
    /// Fields with values.
    Hash = 1,
    /// Elements by position.
    List = 2,
    /// Members without an order.
    Set = 3,
    /// Members by score.
    SortedSet = 4,
    /// Entries by id, and consumer groups.
    Stream = 5,
}

impl MapKind {
    /// All kinds.
    pub const ALL: [MapKind; 5] =
        [MapKind::Hash, MapKind::List, MapKind::Set, MapKind::SortedSet, MapKind::Stream];

    /// The name that `TYPE` of Redis has for it.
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

    /// Reads the byte that names a kind.
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<MapKind, DecodeError> {
        let tag = reader.u8("kind of map")?;
        let kind = MapKind::ALL.into_iter().find(|kind| *kind as u8 == tag);
        kind.ok_or_else(|| reader.invalid("kind of map", 1, tag.into()))
    }
}

/// The fields of a map, in the order of their bytes. The *rank* of a field is the number of those before it.
#[derive(Clone, Copy)]
pub struct Map<'a> {
    kind: MapKind,
    root: MapNodeRef<'a>,
}

impl<'a> Map<'a> {
    /// A map without fields. The store holds none: a key is deleted with its last field.
    pub const fn empty(kind: MapKind) -> Map<'a> {
        Map { kind, root: MapNodeRef::Leaf(LeafRef::EMPTY) }
    }

    /// A map that is one leaf with these bytes.
    pub(super) fn from_leaf(kind: MapKind, packed: &'a [u8]) -> Map<'a> {
        Map { kind, root: MapNodeRef::Leaf(LeafRef(packed)) }
    }

    /// A map that is a tree with this root.
    pub(super) const fn from_branch(kind: MapKind, branch: &'a Branch) -> Map<'a> {
        Map { kind, root: MapNodeRef::Branch(branch) }
    }

    /// What its fields stand for.
    #[must_use]
    pub const fn kind(self) -> MapKind {
        self.kind
    }

    /// How many fields it has.
    #[must_use]
    pub fn len(self) -> usize {
        self.root.summary().len
    }

    /// How many elements a client of Redis sees in it. A member of a sorted set has two fields. The result has no
    /// meaning for a stream.
    pub fn element_count(self) -> usize {
        if self.kind == MapKind::SortedSet { self.len() / 2 } else { self.len() }
    }

    /// Whether it has no fields.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// About how much memory it takes. That depends on the order of its changes, so nodes may differ.
    #[must_use]
    pub fn memory_usage(self) -> u64 {
        self.root.summary().bytes
    }

    /// The wrapping sum of [`field_hash`] over its fields, which stands for them in the state hash.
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

    /// The rank of a field, or as the error, the rank that it would get.
    pub fn find(self, field: &[u8]) -> Result<usize, usize> {
        let RankedLeaf { leaf, first_rank } = self.root.leaf_for_field(field);
        match leaf.find(field) {
            Ok(position) => Ok(first_rank + position),
            Err(position) => Err(first_rank + position),
        }
    }

    /// How many fields are less than these bytes.
    #[must_use]
    pub fn rank(self, field: &[u8]) -> usize {
        let (Ok(rank) | Err(rank)) = self.find(field);
        rank
    }

    /// How many fields are at most these bytes.
    #[must_use]
    pub fn rank_after(self, field: &[u8]) -> usize {
        match self.find(field) {
            Ok(rank) => rank + 1,
            Err(rank) => rank,
        }
    }

    /// The ranks of the fields from `first` to `last`, both included.
    pub(super) fn rank_range(self, first: &[u8], last: &[u8]) -> Range<usize> {
        match self.find(first) {
            // A single field needs no second search.
            Ok(rank) if first == last => rank..rank + 1,
            Ok(rank) | Err(rank) => rank..self.rank_after(last),
        }
    }

    /// The ranks of the fields that begin with these bytes.
    #[must_use]
    pub fn prefix_ranks(self, prefix: &[u8]) -> Range<usize> {
        let range = super::KeyRange::prefix(prefix);
        let start = self.rank(prefix);
        let end = range.end().map_or(self.len(), |end| self.rank(end));
        start..end
    }

    /// The field of this rank, and its value.
    #[must_use]
    pub fn nth(self, rank: usize) -> Option<(&'a [u8], &'a [u8])> {
        self.range(rank..usize::MAX).next()
    }

    /// The fields of these ranks, as far as they exist, with their values.
    #[must_use]
    pub fn range(self, ranks: Range<usize>) -> Fields<'a> {
        let ranks = ranks.start..ranks.end.min(self.len());
        Fields {
            root: self.root,
            ranks,
            current: RankedLeaf { leaf: LeafRef::EMPTY, first_rank: 0 },
        }
    }

    /// All fields with their values.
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

/// Fields of a map with their values, from either end.
#[derive(Clone)]
pub struct Fields<'a> {
    root: MapNodeRef<'a>,
    /// The ranks of the fields that are left.
    ranks: Range<usize>,
    /// The leaf that was read last. Most steps stay within it, and need no search.
    current: RankedLeaf<'a>,
}

impl<'a> Fields<'a> {
    fn item(&mut self, rank: usize) -> (&'a [u8], &'a [u8]) {
        let RankedLeaf { leaf, first_rank } = self.current;
        if !(first_rank..first_rank + leaf.len()).contains(&rank) {
            self.current = self.root.leaf_for_rank(rank);
        }
        self.current.leaf.item(rank - self.current.first_rank)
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

/// A field's share of the state hash. It leaves out the key, so that a map can be renamed in constant time.
pub(super) fn field_hash(field: &[u8], value: &[u8]) -> u64 {
    Hash128::new().u32(field.len() as u32).bytes(field).bytes(value).finish() as u64
}

#[cfg(test)]
mod tests;
