//! A value that is an ordered map of fields. The collections of Redis are all made of it.

mod leaf;
mod node;

use std::fmt;
use std::ops::Range;

use self::leaf::Leaf;
pub(super) use self::leaf::Packed;
use self::node::NodeRef;
pub(super) use self::node::{Branch, Node};
use crate::model::{ByteReader, Hash128, Malformed};

/// The feature level from which values can be maps, and leaders execute commands.
pub const MAPS_LEVEL: u32 = 7;

/// What the fields of a map stand for. The store only keeps this tag.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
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
        ["hash", "list", "set", "zset", "stream"][self as usize - 1]
    }

    pub(crate) fn decode(reader: &mut ByteReader<'_>) -> Result<MapKind, Malformed> {
        let tag = reader.u8("kind of map")?;
        let kind = MapKind::ALL.into_iter().find(|kind| *kind as u8 == tag);
        kind.ok_or_else(|| reader.invalid("kind of map", 1, tag.into()))
    }
}

/// The fields of a map, in the order of their bytes. The *rank* of a field is the number of those before it.
#[derive(Clone, Copy)]
pub struct Map<'a> {
    kind: MapKind,
    root: NodeRef<'a>,
}

impl<'a> Map<'a> {
    /// A map without fields. The store holds none: a key is deleted with its last field.
    pub(crate) const fn empty(kind: MapKind) -> Map<'a> {
        Map { kind, root: NodeRef::Leaf(Leaf::EMPTY) }
    }

    pub(super) fn small(kind: MapKind, packed: &'a [u8]) -> Map<'a> {
        Map { kind, root: NodeRef::Leaf(Leaf(packed)) }
    }

    pub(super) const fn large(kind: MapKind, branch: &'a Branch) -> Map<'a> {
        Map { kind, root: NodeRef::Branch(branch) }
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

    /// How many elements it has, unless it is a stream. A member of a sorted set has two fields.
    pub(crate) fn elements(self) -> usize {
        if self.kind == MapKind::SortedSet { self.len() / 2 } else { self.len() }
    }

    /// Whether it has no fields.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// About how much memory it takes. That depends on how it came about, so nodes may differ.
    #[must_use]
    pub fn bytes(self) -> u64 {
        self.root.summary().bytes
    }

    /// The sum of the hashes of its fields.
    pub(super) fn sum(self) -> u64 {
        self.root.summary().sum
    }

    /// The value of a field.
    #[must_use]
    pub fn get(self, field: &[u8]) -> Option<&'a [u8]> {
        let (leaf, _) = self.root.leaf_of(field);
        Some(leaf.item(leaf.find(field).ok()?).1)
    }

    /// The rank of a field, or the one that it would get.
    pub fn find(self, field: &[u8]) -> Result<usize, usize> {
        let (leaf, first) = self.root.leaf_of(field);
        leaf.find(field).map(|at| first + at).map_err(|at| first + at)
    }

    /// How many fields are less than these bytes.
    #[must_use]
    pub fn rank(self, field: &[u8]) -> usize {
        self.find(field).unwrap_or_else(|rank| rank)
    }

    /// How many fields are at most these bytes.
    #[must_use]
    pub fn rank_after(self, field: &[u8]) -> usize {
        self.find(field).map_or_else(|rank| rank, |rank| rank + 1)
    }

    /// The ranks of the fields from `first` to `last`, both included.
    pub(super) fn ranks(self, first: &[u8], last: &[u8]) -> Range<usize> {
        match self.find(first) {
            Ok(rank) if first == last => rank..rank + 1,
            Ok(rank) | Err(rank) => rank..self.rank_after(last),
        }
    }

    /// The ranks of the fields that begin with these bytes.
    #[must_use]
    pub fn with_prefix(self, prefix: &[u8]) -> Range<usize> {
        let range = super::KeyRange::prefix(prefix);
        self.rank(prefix)..range.to().map_or(self.len(), |end| self.rank(end))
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
        Fields { root: self.root, ranks, leaf: Leaf::EMPTY, first: 0 }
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
    root: NodeRef<'a>,
    ranks: Range<usize>,
    /// The leaf that was read last, and the rank of its first field.
    leaf: Leaf<'a>,
    first: usize,
}

impl<'a> Fields<'a> {
    fn at(&mut self, rank: usize) -> (&'a [u8], &'a [u8]) {
        if !(self.first..self.first + self.leaf.len()).contains(&rank) {
            (self.leaf, self.first) = self.root.leaf_at(rank);
        }
        self.leaf.item(rank - self.first)
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        self.ranks.next().map(|rank| self.at(rank))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

impl DoubleEndedIterator for Fields<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.ranks.next_back().map(|rank| self.at(rank))
    }
}

impl ExactSizeIterator for Fields<'_> {}

/// A field's share of the state hash. It leaves out the key, so that a map can be renamed in constant time.
pub(super) fn field_hash(field: &[u8], value: &[u8]) -> u64 {
    Hash128::new().u32(field.len() as u32).bytes(field).bytes(value).finish() as u64
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    type Model = BTreeMap<Vec<u8>, Vec<u8>>;

    fn map(root: Option<&Node>) -> Map<'_> {
        root.map_or(Map::empty(MapKind::Hash), |it| Map { kind: MapKind::Hash, root: it.as_ref() })
    }

    fn set(root: &mut Option<Node>, field: &[u8], value: &[u8]) {
        *root =
            Some(root.take().map_or_else(|| Node::new(field, value), |it| it.set(field, value)));
    }

    fn assert_same(map: Map<'_>, model: &Model) {
        let items = || model.iter().map(|(field, value)| (&field[..], &value[..]));
        assert!(map.iter().eq(items()) && map.iter().rev().eq(items().rev()));
        let hashes = items().map(|(field, value)| field_hash(field, value));
        assert_eq!(map.sum(), hashes.fold(0, u64::wrapping_add));
        for (rank, (field, value)) in items().enumerate().step_by(7) {
            assert_eq!((map.find(field), map.get(field)), (Ok(rank), Some(value)));
            assert_eq!(map.rank(&[field, &[0]].concat()), rank + 1);
        }
    }

    #[test]
    fn random_changes_give_what_a_sorted_map_gives_and_leave_clones_alone() {
        for seed in 0..6 {
            let mut random = StdRng::seed_from_u64(seed);
            let (mut root, mut model, mut earlier) = (None, Model::new(), (None, Model::new()));
            for step in 0..8000 {
                if random.random_ratio(1, 5) && !model.is_empty() {
                    let start = random.random_range(0..model.len());
                    let most = if random.random_ratio(1, 300) { model.len() } else { 2 };
                    let end = model.len().min(start + random.random_range(1..=most));
                    root = root.and_then(|it: Node| it.remove(start..end));
                    let gone: Vec<_> = model.keys().take(end).skip(start).cloned().collect();
                    gone.iter().for_each(|field| drop(model.remove(field)));
                } else {
                    let length = |random: &mut StdRng| {
                        [0, 3, 40, 255, 300, 1200][random.random_range(0..=seed as usize)]
                    };
                    let mut field = vec![7; length(&mut random)];
                    field.extend(random.random::<u16>().to_be_bytes().iter().take(step % 50));
                    let value = vec![step as u8; length(&mut random)];
                    set(&mut root, &field, &value);
                    model.insert(field, value);
                }
                if step % 500 == 0 {
                    assert_same(map(root.as_ref()), &model);
                    assert_same(map(earlier.0.as_ref()), &earlier.1);
                    earlier = (root.clone(), model.clone());
                }
            }
        }
    }

    #[test]
    fn fields_that_come_in_order_fill_their_leaves_wherever_they_go() {
        for is_descending in [false, true] {
            let mut root = None;
            for field in [b"a", b"z"] {
                set(&mut root, field, &[0; 900]);
            }
            for number in 0..10_000_u32 {
                let number = if is_descending { u32::MAX - number } else { number };
                set(&mut root, &[&b"m"[..], &number.to_be_bytes()].concat(), &[0; 16]);
            }
            assert!(map(root.as_ref()).bytes() < 10_000 * 28, "{is_descending}");
        }
    }
}
