//! Bulk-loads a map from fields that arrive in ascending order, as in a snapshot. Each leaf is
//! packed once, whereas inserting the fields one by one would search the tree and copy a leaf for
//! every field.

use super::leaf::{LeafBuilder, PackedLeaf};
use super::{MapKind, MapNode};

#[derive(Clone, Default)]
pub(in crate::kv) struct MapBuilder {
    /// `None` before the first field.
    kind: Option<MapKind>,
    last_field: Vec<u8>,
    full_leaves: Vec<PackedLeaf>,
    current_leaf: LeafBuilder,
}

impl MapBuilder {
    /// Adds a field. Returns false if `kind` differs from that of the previous fields, or if
    /// `field` isn't greater than all of them.
    pub(in crate::kv) fn push(&mut self, kind: MapKind, field: &[u8], value: &[u8]) -> bool {
        if self.kind.is_some_and(|current_kind| current_kind != kind || *field <= *self.last_field)
        {
            return false;
        }
        self.kind = Some(kind);
        field.clone_into(&mut self.last_field);
        if !self.current_leaf.has_capacity_for(field, value) {
            self.full_leaves.push(self.current_leaf.finish());
        }
        self.current_leaf.push(field, value);
        true
    }

    /// Returns the kind and the root of the map, or `None` if no field was added. Resets the
    /// builder for the next map.
    pub(in crate::kv) fn finish(&mut self) -> Option<(MapKind, MapNode)> {
        let kind = self.kind.take()?;
        self.full_leaves.push(self.current_leaf.finish());
        let root = MapNode::from_leaves(&self.full_leaves);
        self.full_leaves.clear();
        Some((kind, root))
    }
}

impl std::fmt::Debug for MapBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MapBuilder").field("kind", &self.kind).finish_non_exhaustive()
    }
}
