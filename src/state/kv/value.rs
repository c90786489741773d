//! The in-memory representation of the store's values.

use std::fmt;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use triomphe::{Arc, ThinArc};

use super::map::{Branch, Map, MapKind, MapNode, PackedLeaf};
use crate::machine::prefetch::prefetch_start;
use crate::machine::relocation::Relocator;

/// An owned value: plain bytes, or a map of fields. Clones share its bytes.
#[derive(Clone, Default)]
pub enum Value {
    /// The empty string, which needs no allocation.
    #[default]
    Empty,
    /// Any other string.
    Plain(ThinArc<(), u8>),
    // One variant `Map(MapKind, MapNode)` would be simpler, but would make a value larger than two words.
    /// A collection that is packed into one allocation.
    SmallMap(MapKind, PackedLeaf),
    /// A collection with a tree of its own.
    LargeMap(MapKind, Arc<Branch>),
}

/// A borrowed value. A short value is borrowed as bytes inside a store page (see
/// `records/page.rs`), and any other as a [`Value`].
#[derive(Clone, Copy)]
pub enum ValueRef<'a> {
    Plain(&'a [u8]),
    SmallMap(MapKind, &'a [u8]),
    /// A reference to an owned value, rather than to bytes in a page.
    Owned(&'a Value),
}

impl<'a> ValueRef<'a> {
    /// The bytes of a plain value, or the kind and the bytes of a small map.
    pub(super) fn as_contiguous(self) -> Option<(Option<MapKind>, &'a [u8])> {
        match self {
            ValueRef::Plain(bytes) => Some((None, bytes)),
            ValueRef::SmallMap(kind, packed) => Some((Some(kind), packed)),
            ValueRef::Owned(Value::Empty) => Some((None, &[])),
            ValueRef::Owned(Value::Plain(bytes)) => Some((None, &bytes.slice)),
            ValueRef::Owned(Value::SmallMap(kind, packed)) => Some((Some(*kind), &packed.slice)),
            ValueRef::Owned(Value::LargeMap(..)) => None,
        }
    }

    /// The bytes of a plain value. Empty for a map, so readers that don't support maps see an empty
    /// value.
    pub fn bytes(self) -> &'a [u8] {
        if let Some((None, bytes)) = self.as_contiguous() { bytes } else { &[] }
    }

    /// Whether [`ValueRef::to_shared_bytes`] can avoid a copy.
    pub const fn is_shareable(self) -> bool {
        matches!(self, ValueRef::Owned(Value::Plain(_)))
    }

    /// Like [`ValueRef::bytes`], but owned. A value with its own allocation is shared instead of copied.
    pub fn to_shared_bytes(self) -> Bytes {
        match self {
            ValueRef::Owned(Value::Plain(bytes)) => Bytes::from_owner(BytesOwner(bytes.clone())),
            _ => Bytes::copy_from_slice(self.bytes()),
        }
    }

    pub fn as_map(self) -> Option<Map<'a>> {
        if let ValueRef::Owned(Value::LargeMap(kind, branch)) = self {
            return Some(Map::from_branch(*kind, branch));
        }
        let (kind, packed) = self.as_contiguous()?;
        Some(Map::from_leaf(kind?, packed))
    }

    /// The number of bytes that the value contributes to the store's size.
    pub(super) fn size(self) -> u64 {
        self.as_map().map_or(self.bytes().len() as u64, Map::memory_usage)
    }

    pub fn to_owned(self) -> Value {
        match self {
            ValueRef::Plain(bytes) => Value::new(bytes),
            ValueRef::SmallMap(kind, packed) => Value::SmallMap(kind, copy_to_arc(packed)),
            ValueRef::Owned(value) => value.clone(),
        }
    }
}

fn copy_to_arc(bytes: &[u8]) -> ThinArc<(), u8> {
    ThinArc::from_header_and_slice((), bytes)
}

/// Lets a [`Bytes`] keep a value's allocation alive.
struct BytesOwner(ThinArc<(), u8>);

impl AsRef<[u8]> for BytesOwner {
    fn as_ref(&self) -> &[u8] {
        &self.0.slice
    }
}

impl Value {
    pub(super) fn new(value: &[u8]) -> Value {
        if value.is_empty() { Value::Empty } else { Value::Plain(copy_to_arc(value)) }
    }

    /// Borrows the value.
    pub const fn as_ref(&self) -> ValueRef<'_> {
        ValueRef::Owned(self)
    }

    /// Returns a copy of the value with `bytes` written at `offset`. A value that is too short is
    /// first padded with zero bytes. A map counts as an empty value.
    pub(super) fn with_patch(&self, offset: usize, bytes: &[u8]) -> Value {
        let mut buffer = self.as_ref().bytes().to_vec();
        buffer.resize(buffer.len().max(offset + bytes.len()), 0);
        buffer[offset..][..bytes.len()].copy_from_slice(bytes);
        Value::new(&buffer)
    }

    /// Returns the map with `field` set to `value`. A value of a different kind is treated as an
    /// empty map.
    pub(super) fn with_field(self, kind: MapKind, field: &[u8], value: &[u8]) -> Value {
        let root = self.into_root().filter(|(current_kind, _)| *current_kind == kind);
        let root =
            root.map_or_else(|| MapNode::new(field, value), |(_, root)| root.set(field, value));
        Value::from_root(kind, root)
    }

    /// Returns the map without the fields at `ranks`. At least one field must remain.
    pub(super) fn without_fields(self, ranks: Range<usize>) -> Value {
        let (kind, root) = self.into_root().expect("the value is a map");
        Value::from_root(kind, root.remove(ranks).expect("at least one field remains"))
    }

    /// Returns the kind and the root node of a map, or `None` for a plain value.
    fn into_root(self) -> Option<(MapKind, MapNode)> {
        match self {
            Value::Empty | Value::Plain(_) => None,
            Value::SmallMap(kind, packed) => Some((kind, MapNode::Leaf(packed))),
            Value::LargeMap(kind, branch) => Some((kind, MapNode::Branch(branch))),
        }
    }

    pub(super) fn from_root(kind: MapKind, root: MapNode) -> Value {
        match root {
            MapNode::Leaf(packed) => Value::SmallMap(kind, packed),
            MapNode::Branch(branch) => Value::LargeMap(kind, branch),
        }
    }

    /// Drops the value, or moves it to `garbage` if dropping it could be slow.
    pub(super) fn discard(self, garbage: &mut Vec<Value>) {
        if let Value::LargeMap(..) = self {
            garbage.push(self);
        }
    }

    /// Replaces the value. A plain value is overwritten in place if its length is unchanged and it
    /// isn't shared.
    pub(super) fn set(&mut self, value: ValueRef<'_>) {
        let is_overwritten = match (&mut *self, value) {
            (Value::Plain(old), ValueRef::Plain(new)) if old.slice.len() == new.len() => old
                .with_arc_mut(|old| {
                    let Some(unshared) = Arc::get_mut(old) else { return false };
                    unshared.slice_mut().copy_from_slice(new);
                    true
                }),
            _ => false,
        };
        if !is_overwritten {
            *self = value.to_owned();
        }
    }

    /// Relocates the value's blocks, in a large map from the field `from` on. When the step is
    /// over, breaks with the field at which to continue.
    pub(super) fn relocate(
        &mut self,
        from: &[u8],
        relocator: &mut Relocator,
    ) -> ControlFlow<Vec<u8>> {
        relocator.check_budget().map_break(|()| from.to_vec())?;
        match self {
            Value::Empty => {}
            Value::Plain(bytes) | Value::SmallMap(_, bytes) => _ = relocator.relocate(bytes),
            Value::LargeMap(_, root) => Branch::relocate(root, from, relocator)?,
        }
        relocator.finish_item();
        ControlFlow::Continue(())
    }

    /// Prefetches the reference count, if there is one.
    pub(super) fn prefetch_refcount(&self) {
        match self {
            Value::Empty => {}
            Value::Plain(bytes) | Value::SmallMap(_, bytes) => prefetch_start(&bytes.header),
            Value::LargeMap(_, branch) => prefetch_start(&**branch),
        }
    }
}

impl fmt::Debug for ValueRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.as_map() {
            Some(map) => map.fmt(f),
            None => write!(f, "\"{}\"", self.bytes().escape_ascii()),
        }
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_ref().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_fits_in_two_words() {
        assert_eq!(size_of::<Value>(), 16);
    }

    #[test]
    fn set_does_not_affect_clones() {
        let texts =
            ["", "0", "13 bytes long", "14 bytes, full", "15 bytes or more", "16 bytes as well"];
        for old in texts {
            for new in texts {
                let mut value = Value::new(old.as_bytes());
                value.set(ValueRef::Plain(new.as_bytes()));
                assert_eq!(value.as_ref().bytes(), new.as_bytes());
                let clone = value.clone();
                value.set(ValueRef::Plain(old.as_bytes()));
                assert_eq!(
                    (value.as_ref().bytes(), clone.as_ref().bytes()),
                    (old.as_bytes(), new.as_bytes())
                );
            }
        }
    }
}
