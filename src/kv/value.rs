//! The values of the map, as they are stored in memory.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use triomphe::{Arc, ThinArc};

use super::map::{Branch, Map, MapKind, Node, Packed};

/// A value of at most this many bytes is stored in the map's node itself.
const INLINE_BYTES: usize = 14;

/// A value. Clones share a long one.
///
/// Counters, flags and other short values need no allocation, and reading one follows no pointer.
#[derive(Clone)]
pub(crate) enum Value {
    Short { length: u8, bytes: [u8; INLINE_BYTES] },
    Long(ThinArc<(), u8>),
    // Two variants, since the kind wouldn't fit beside a `Node`.
    SmallMap(MapKind, Packed),
    LargeMap(MapKind, Arc<Branch>),
}

impl Value {
    pub(super) fn new(value: &[u8]) -> Value {
        if value.len() > INLINE_BYTES {
            return Value::Long(ThinArc::from_header_and_slice((), value));
        }
        let mut bytes = [0; INLINE_BYTES];
        bytes[..value.len()].copy_from_slice(value);
        Value::Short { length: value.len() as u8, bytes }
    }

    /// The bytes of a plain value. A map has none, so readers that don't know maps see an empty value.
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Value::Short { length, bytes } => &bytes[..usize::from(*length)],
            Value::Long(long) => &long.slice,
            Value::SmallMap(..) | Value::LargeMap(..) => &[],
        }
    }

    /// The same bytes, without a copy of long ones.
    pub(crate) fn shared(&self) -> Bytes {
        Bytes::from_owner(self.clone())
    }

    pub(super) fn map(&self) -> Option<Map<'_>> {
        match self {
            Value::Short { .. } | Value::Long(_) => None,
            Value::SmallMap(kind, packed) => Some(Map::small(*kind, packed)),
            Value::LargeMap(kind, branch) => Some(Map::large(*kind, branch)),
        }
    }

    /// What it counts for in the size of the store.
    pub(super) fn size(&self) -> u64 {
        self.map().map_or(self.bytes().len() as u64, Map::bytes)
    }

    /// Takes the value, and leaves an empty one.
    pub(super) fn take(&mut self) -> Value {
        std::mem::replace(self, Value::new(b""))
    }

    /// The value with these bytes at this offset. A map counts as an empty value.
    pub(super) fn patched(&self, offset: usize, bytes: &[u8]) -> Value {
        let mut whole = self.bytes().to_vec();
        whole.resize(whole.len().max(offset + bytes.len()), 0);
        whole[offset..][..bytes.len()].copy_from_slice(bytes);
        Value::new(&whole)
    }

    /// The map with this field. A value of another kind counts as a map without fields.
    pub(super) fn with_field(self, kind: MapKind, field: &[u8], value: &[u8]) -> Value {
        let root = self.into_root().filter(|(own, _)| *own == kind);
        let root = root.map_or_else(|| Node::new(field, value), |(_, root)| root.set(field, value));
        Value::of_root(kind, root)
    }

    /// The map without the fields of these ranks, which are some of its fields but not all.
    pub(super) fn without_fields(self, ranks: Range<usize>) -> Value {
        let (kind, root) = self.into_root().expect("it is a map");
        Value::of_root(kind, root.remove(ranks).expect("a field is left"))
    }

    fn into_root(self) -> Option<(MapKind, Node)> {
        match self {
            Value::Short { .. } | Value::Long(_) => None,
            Value::SmallMap(kind, packed) => Some((kind, Node::Leaf(packed))),
            Value::LargeMap(kind, branch) => Some((kind, Node::Branch(branch))),
        }
    }

    fn of_root(kind: MapKind, root: Node) -> Value {
        match root {
            Node::Leaf(packed) => Value::SmallMap(kind, packed),
            Node::Branch(branch) => Value::LargeMap(kind, branch),
        }
    }

    /// Drops the value, or adds it to `garbage` if that may take long.
    pub(super) fn discard(self, garbage: &mut Vec<Value>) {
        if let Value::LargeMap(..) = self {
            garbage.push(self);
        }
    }

    /// Replaces the value, in place if a long one keeps its length and no clone shares it.
    pub(super) fn set(&mut self, value: &[u8]) {
        let is_set = match self {
            Value::Long(long) if long.slice.len() == value.len() => {
                long.with_arc_mut(|long| match Arc::get_mut(long) {
                    Some(own) => {
                        own.slice_mut().copy_from_slice(value);
                        true
                    }
                    None => false,
                })
            }
            _ => false,
        };
        if !is_set {
            *self = Value::new(value);
        }
    }

    /// Gives a long value or a small map another place in memory.
    pub(super) fn relocate(&mut self) {
        if let Value::Long(long) | Value::SmallMap(_, long) = self {
            *long = ThinArc::from_header_and_slice((), &long.slice);
        }
    }

    /// Reads the reference count that a clone increments, if there is one.
    pub(super) fn count(&self) -> usize {
        match self {
            Value::Short { .. } => 0,
            Value::Long(long) | Value::SmallMap(_, long) => ThinArc::strong_count(long),
            Value::LargeMap(_, branch) => Arc::strong_count(branch),
        }
    }
}

impl AsRef<[u8]> for Value {
    fn as_ref(&self) -> &[u8] {
        self.bytes()
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.map() {
            Some(map) => map.fmt(f),
            None => write!(f, "\"{}\"", self.bytes().escape_ascii()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_no_larger_than_two_words() {
        assert_eq!(size_of::<Value>(), 16);
    }

    #[test]
    fn a_value_that_is_set_leaves_its_clones_as_they_were() {
        let texts =
            ["", "0", "13 bytes long", "14 bytes, full", "15 bytes or more", "16 bytes as well"];
        for old in texts {
            for new in texts {
                let mut value = Value::new(old.as_bytes());
                value.set(new.as_bytes());
                assert_eq!(value.bytes(), new.as_bytes());
                let clone = value.clone();
                value.set(old.as_bytes());
                assert_eq!((value.bytes(), clone.bytes()), (old.as_bytes(), new.as_bytes()));
            }
        }
    }
}
