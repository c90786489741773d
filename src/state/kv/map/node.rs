//! The B+ tree above a map's [leaves](super::leaf).
//!
//! Each branch stores a [`SubtreeSummary`] of the fields below it, so finding a field by rank and
//! removing any range of fields take logarithmic time. Nodes are reference-counted and
//! copy-on-write: a modification copies the nodes on its path that are shared with a clone of the
//! map.

use std::mem;
use std::ops::{ControlFlow, Range};

use triomphe::Arc;

use super::leaf::{self, LeafRef, MAX_LEAF_BYTES, PackedLeaf};
use crate::kv::records::shortest_separator;
use crate::machine::key::{Key, SearchKey};
use crate::machine::prefetch::{prefetch, prefetch_start};
use crate::machine::relocation::Relocator;
use crate::machine::tree::KeyComparator;

/// The maximum number of children of a branch.
const MAX_CHILDREN: usize = 24;

/// Two branches are merged only if the result is well below the limit, so that the next field
/// doesn't split it again.
const MAX_MERGED_CHILDREN: usize = MAX_CHILDREN * 2 / 3;

/// The memory overhead of a leaf: its allocation header, plus its slot in the parent branch.
const LEAF_OVERHEAD_BYTES: u64 = 16 + 64;

/// An owned node of a map's tree.
#[derive(Clone)]
pub(crate) enum MapNode {
    Leaf(PackedLeaf),
    Branch(Arc<Branch>),
}

/// A borrowed [`MapNode`].
#[derive(Clone, Copy)]
pub(super) enum MapNodeRef<'a> {
    Leaf(LeafRef<'a>),
    Branch(&'a Branch),
}

/// An inner node of a map's tree.
#[derive(Clone)]
pub struct Branch {
    /// The children in field order. There is at least one, and none is empty.
    children: Vec<Child>,
    /// The total of the children's summaries.
    summary: SubtreeSummary,
}

#[derive(Clone)]
struct Child {
    /// All fields in this child are >= this bound, and all fields in its left sibling are less. The
    /// bound of a branch's first child is never read.
    lower_bound: Key,
    node: MapNode,
    /// A copy of the node's summary, so that a search doesn't have to load the children that it
    /// skips.
    summary: SubtreeSummary,
}

/// Aggregates over the fields in a subtree.
#[derive(Clone, Copy, Default)]
pub(super) struct SubtreeSummary {
    /// The number of fields.
    pub(super) field_count: usize,
    /// The approximate memory usage of the leaves.
    pub(super) bytes: u64,
    /// The wrapping sum of the field hashes, for the state hash.
    pub(super) hash_sum: u64,
}

/// A leaf, and the rank that its first field has in the map.
#[derive(Clone, Copy)]
pub(super) struct RankedLeaf<'a> {
    pub(super) leaf: LeafRef<'a>,
    pub(super) first_rank: usize,
}

impl<'a> MapNodeRef<'a> {
    pub(super) fn summary(self) -> SubtreeSummary {
        match self {
            MapNodeRef::Leaf(leaf) => SubtreeSummary {
                field_count: leaf.len(),
                bytes: leaf.0.len() as u64,
                hash_sum: leaf.hash_sum(),
            },
            MapNodeRef::Branch(branch) => branch.summary,
        }
    }

    /// Finds the leaf that contains `field`, or into which it would be inserted.
    ///
    /// Inlined, so that callers that don't need the rank don't pay for computing it.
    #[inline(always)]
    pub(super) fn leaf_for_field(self, field: &[u8]) -> RankedLeaf<'a> {
        let search_key = SearchKey::new(field);
        self.descend(|branch, _| branch.child_for_field(&search_key))
    }

    /// Finds the leaf that contains the field at `rank`, which must exist.
    pub(super) fn leaf_for_rank(self, rank: usize) -> RankedLeaf<'a> {
        self.descend(|branch, first_rank| {
            let (index, _) = branch.child_for_rank(rank - first_rank);
            index
        })
    }

    /// Descends to a leaf. `choose_child` receives each branch and the rank of its first field, and
    /// returns a child index.
    #[inline(always)]
    fn descend(mut self, choose_child: impl Fn(&Branch, usize) -> usize) -> RankedLeaf<'a> {
        let mut first_rank = 0;
        loop {
            let branch = match self {
                MapNodeRef::Leaf(leaf) => return RankedLeaf { leaf, first_rank },
                MapNodeRef::Branch(branch) => branch,
            };
            let index = choose_child(branch, first_rank);
            let preceding = &branch.children[..index];
            first_rank += preceding.iter().map(|child| child.summary.field_count).sum::<usize>();
            self = branch.children[index].node.as_ref();
        }
    }
}

impl MapNode {
    pub(super) fn as_ref(&self) -> MapNodeRef<'_> {
        match self {
            MapNode::Leaf(packed) => MapNodeRef::Leaf(LeafRef(&packed.slice)),
            MapNode::Branch(branch) => MapNodeRef::Branch(branch),
        }
    }

    /// Creates the root of a map with one field.
    pub(crate) fn new(field: &[u8], value: &[u8]) -> MapNode {
        MapNode::Leaf(LeafRef::pack_single(field, value))
    }

    /// Builds a tree from a non-empty, sorted list of leaves, and returns its root.
    pub(super) fn from_leaves(leaves: &[PackedLeaf]) -> MapNode {
        let first = MapNode::Leaf(leaves[0].clone());
        if leaves.len() == 1 {
            return first;
        }
        let mut level = vec![Child::new(Key::new(b""), first)];
        level.extend(children_after_first(leaves));
        while level.len() > MAX_CHILDREN {
            // Like merged branches, these keep spare capacity for more children.
            let groups = level.chunks(MAX_MERGED_CHILDREN);
            level = groups.map(|children| Child::from_children(children.to_vec())).collect();
        }
        MapNode::new_branch(level)
    }

    /// Sets a field below this root, and returns the new root.
    pub(crate) fn set(mut self, field: &[u8], value: &[u8]) -> MapNode {
        let right_siblings = self.set_in_subtree(&SearchKey::new(field), field, value);
        if right_siblings.is_empty() {
            return self;
        }
        // The root has split, so the tree grows by a level.
        let old_root = Child::new(Key::new(b""), self);
        MapNode::new_branch([old_root].into_iter().chain(right_siblings).collect())
    }

    /// Removes the fields at `ranks`, which must exist. Returns the new root, or `None` if no field
    /// remains.
    pub(crate) fn remove(mut self, ranks: Range<usize>) -> Option<MapNode> {
        if ranks.len() == self.as_ref().summary().field_count {
            return None;
        }
        self.remove_from_subtree(ranks);
        // A root with a single child is redundant, so the tree shrinks by a level.
        while let MapNode::Branch(branch) = &self
            && let [only_child] = &branch.children[..]
        {
            self = only_child.node.clone();
        }
        Some(self)
    }

    fn new_branch(children: Vec<Child>) -> MapNode {
        let mut branch = Branch { children, summary: SubtreeSummary::default() };
        branch.recompute_summary();
        MapNode::Branch(Arc::new(branch))
    }

    /// Sets a field. If the node splits, returns its new right siblings. `search_key` is `field`,
    /// prepared for fast comparisons.
    fn set_in_subtree(
        &mut self,
        search_key: &SearchKey<'_>,
        field: &[u8],
        value: &[u8],
    ) -> Vec<Child> {
        match self {
            MapNode::Leaf(packed) => set_in_leaf(packed, field, value),
            MapNode::Branch(branch) => make_mut(branch).set(search_key, field, value),
        }
    }

    /// Removes some, but not all, of the node's fields. `ranks` is relative to the node's first
    /// field.
    fn remove_from_subtree(&mut self, ranks: Range<usize>) {
        match self {
            MapNode::Leaf(packed) => *packed = LeafRef(&packed.slice).without_items(ranks),
            MapNode::Branch(branch) => make_mut(branch).remove(ranks),
        }
    }
}

/// Sets a field. If the leaf splits, it keeps the first part, and its new right siblings are
/// returned.
fn set_in_leaf(packed: &mut PackedLeaf, field: &[u8], value: &[u8]) -> Vec<Child> {
    let search_result = LeafRef(&packed.slice).find(field);
    if let Ok(position) = search_result
        && leaf::try_overwrite(packed, position, value)
    {
        return Vec::new();
    }
    let mut leaves = leaf::set_item(packed, search_result, field, value);
    let right_siblings = children_after_first(&leaves).collect();
    *packed = leaves.swap_remove(0);
    right_siblings
}

/// Wraps each of these adjacent leaves as a child, except the first, whose lower bound is unknown.
fn children_after_first(leaves: &[PackedLeaf]) -> impl Iterator<Item = Child> {
    leaves.windows(2).map(|pair| {
        let lower_bound = separator(&pair[0], &pair[1]);
        Child::new(lower_bound, MapNode::Leaf(pair[1].clone()))
    })
}

impl Branch {
    /// The index of the child that contains `field`, or into which it would be inserted.
    fn child_for_field(&self, field: &SearchKey<'_>) -> usize {
        self.prefetch_children();
        let index =
            self.children[1..].partition_point(|child| field.is_at_least(&child.lower_bound));
        if let Child { node: MapNode::Leaf(packed), summary, .. } = &self.children[index] {
            prefetch(&packed.slice, MAX_LEAF_BYTES.min(summary.bytes as usize));
        }
        index
    }

    fn prefetch_children(&self) {
        prefetch(&self.children, self.children.len());
    }

    /// Prefetches the children's reference counts. Copying or dropping a branch updates all of
    /// them, and they are scattered in memory.
    fn prefetch_refcounts(&self) {
        self.prefetch_children();
        for child in &self.children {
            match &child.node {
                MapNode::Leaf(packed) => prefetch_start(&packed.header),
                MapNode::Branch(branch) => prefetch_start(&**branch),
            }
        }
    }

    /// Returns the index of the child that contains the field at `rank`, which must exist, and the
    /// rank of that child's first field.
    fn child_for_rank(&self, rank: usize) -> (usize, usize) {
        let mut index = 0;
        let mut first_rank = 0;
        while first_rank + self.children[index].summary.field_count <= rank {
            first_rank += self.children[index].summary.field_count;
            index += 1;
        }
        (index, first_rank)
    }

    /// Sets a field. If the branch splits, returns its new right sibling.
    fn set(&mut self, search_key: &SearchKey<'_>, field: &[u8], value: &[u8]) -> Vec<Child> {
        let index = self.child_for_field(search_key);
        let new_children =
            self.update_child(index, |node| node.set_in_subtree(search_key, field, value));
        if new_children.is_empty() {
            return Vec::new();
        }
        // The child has split. Its parts may be small enough to merge with their other siblings.
        let changed = index..index + 1 + new_children.len();
        self.children.splice(index + 1..index + 1, new_children);
        self.merge_around(changed);

        let is_overfull = self.children.len() > MAX_CHILDREN;
        let right_half = is_overfull.then(|| self.children.split_off(MAX_CHILDREN / 2));
        // Otherwise, a vector that doubled its capacity and was then split would keep four times
        // the capacity that it needs.
        self.children.shrink_to_fit();
        self.recompute_summary();
        Vec::from_iter(right_half.map(Child::from_children))
    }

    /// Removes some, but not all, of the branch's fields. `ranks` is relative to the branch's first
    /// field.
    fn remove(&mut self, ranks: Range<usize>) {
        let (index, first_rank) = self.child_for_rank(ranks.start);
        let ranks_in_child = ranks.start - first_rank..ranks.end - first_rank;
        let child_len = self.children[index].summary.field_count;
        let is_part_of_one_child =
            ranks_in_child.end <= child_len && ranks_in_child.len() < child_len;
        if !is_part_of_one_child {
            self.remove_across_children(&ranks);
            return;
        }
        self.update_child(index, |node| node.remove_from_subtree(ranks_in_child));
        let has_merged = self.merge_around(index..index + 1);
        if has_merged {
            self.recompute_summary();
        }
    }

    /// Drops the children that lie entirely within `ranks`, and trims the children (at most two)
    /// that overlap it partially.
    fn remove_across_children(&mut self, ranks: &Range<usize>) {
        let mut first_rank = 0;
        // The number of children that lie entirely before `ranks`.
        let mut children_before = 0;
        self.children.retain_mut(|child| {
            let child_len = child.summary.field_count;
            // `removed` is the part of `ranks` within this child, relative to the child's first
            // field.
            let rank_in_child = |rank: usize| rank.saturating_sub(first_rank).min(child_len);
            let removed = rank_in_child(ranks.start)..rank_in_child(ranks.end);
            first_rank += child_len;
            if removed.start == child_len {
                children_before += 1;
            }
            let has_remaining_fields = removed.len() < child_len;
            if has_remaining_fields && !removed.is_empty() {
                child.update(|node| node.remove_from_subtree(removed));
            }
            has_remaining_fields
        });
        // The trimmed children are now adjacent.
        self.merge_around(children_before..children_before + 2);
        self.recompute_summary();
    }

    /// Modifies a child, and adjusts the branch's summary without reading the other children.
    fn update_child<T>(&mut self, index: usize, update: impl FnOnce(&mut MapNode) -> T) -> T {
        let child = &mut self.children[index];
        let old = child.summary;
        let result = child.update(update);
        let new = child.summary;
        let total = self.summary;
        self.summary = SubtreeSummary {
            field_count: total.field_count - old.field_count + new.field_count,
            bytes: total.bytes - old.bytes + new.bytes,
            hash_sum: total.hash_sum.wrapping_sub(old.hash_sum).wrapping_add(new.hash_sum),
        };
        result
    }

    fn recompute_summary(&mut self) {
        self.summary =
            self.children.iter().fold(SubtreeSummary::default(), |total, child| SubtreeSummary {
                field_count: total.field_count + child.summary.field_count,
                bytes: total.bytes + child.summary.bytes,
                hash_sum: total.hash_sum.wrapping_add(child.summary.hash_sum),
            });
    }

    /// Merges the children at the `changed` indexes with their siblings wherever two fit in one
    /// node. Returns whether any were merged.
    fn merge_around(&mut self, changed: Range<usize>) -> bool {
        let old_child_count = self.children.len();
        // Each pair is identified by its right child. Iterating backwards keeps the remaining
        // indexes valid.
        let right_indexes = changed.start.max(1)..=changed.end.min(old_child_count - 1);
        for right in right_indexes.rev() {
            let left = right - 1;
            if let Some(merged) = self.children[left].try_merge(&self.children[right]) {
                self.children.remove(right);
                self.children[left].update(|node| *node = merged);
            }
        }
        self.children.len() < old_child_count
    }
}

impl Branch {
    /// Relocates the nodes from the leaf of the field `from` on. When the step is over, breaks with
    /// the first field of the next leaf.
    pub(crate) fn relocate(
        branch: &mut Arc<Branch>,
        mut from: &[u8],
        relocator: &mut Relocator,
    ) -> ControlFlow<Vec<u8>> {
        relocator.relocate(branch);
        let branch = make_mut(branch);
        relocator.relocate(&mut branch.children);
        let start = branch.child_for_field(&SearchKey::new(from));
        for Child { lower_bound, node, .. } in &mut branch.children[start..] {
            let from = mem::take(&mut from);
            relocator.relocate(lower_bound);
            match node {
                MapNode::Branch(child) => Branch::relocate(child, from, relocator)?,
                MapNode::Leaf(packed) => {
                    let first_field = |()| LeafRef(&packed.slice).item(0).0.to_vec();
                    relocator.check_budget().map_break(first_field)?;
                    relocator.relocate(packed);
                    relocator.finish_item();
                }
            }
        }
        ControlFlow::Continue(())
    }
}

impl Drop for Branch {
    fn drop(&mut self) {
        self.prefetch_refcounts();
    }
}

impl Child {
    fn new(lower_bound: Key, node: MapNode) -> Child {
        let summary = summary_as_child(&node);
        Child { lower_bound, node, summary }
    }

    /// Creates a child that is a branch over `children`.
    fn from_children(children: Vec<Child>) -> Child {
        Child::new(children[0].lower_bound.clone(), MapNode::new_branch(children))
    }

    /// Modifies the node and refreshes the cached summary.
    fn update<T>(&mut self, update: impl FnOnce(&mut MapNode) -> T) -> T {
        let result = update(&mut self.node);
        self.summary = summary_as_child(&self.node);
        result
    }

    /// Merges this child with its right sibling, if their contents fit in one node.
    fn try_merge(&self, right: &Child) -> Option<MapNode> {
        // Most pairs of leaves are too large to merge. The summaries show that without loading the
        // leaves from memory.
        let combined_bytes = self.summary.bytes + right.summary.bytes;
        let max_combined_bytes = MAX_LEAF_BYTES as u64 + 2 * LEAF_OVERHEAD_BYTES;
        if matches!(self.node, MapNode::Leaf(_)) && combined_bytes > max_combined_bytes {
            return None;
        }
        match (self.node.as_ref(), right.node.as_ref()) {
            (MapNodeRef::Leaf(left_leaf), MapNodeRef::Leaf(right_leaf)) => {
                left_leaf.try_merge(right_leaf).map(MapNode::Leaf)
            }
            (MapNodeRef::Branch(left_branch), MapNodeRef::Branch(right_branch)) => {
                let left_count = left_branch.children.len();
                if left_count + right_branch.children.len() > MAX_MERGED_CHILDREN {
                    return None;
                }
                let mut children = [&left_branch.children[..], &right_branch.children].concat();
                // This child was the first of its branch, so its own bound has no meaning.
                children[left_count].lower_bound = right.lower_bound.clone();
                Some(MapNode::new_branch(children))
            }
            _ => unreachable!("all leaves are at the same depth"),
        }
    }
}

/// The summary of a node, including the memory overhead if the node is a leaf.
fn summary_as_child(node: &MapNode) -> SubtreeSummary {
    let mut summary = node.as_ref().summary();
    if let MapNode::Leaf(_) = node {
        summary.bytes += LEAF_OVERHEAD_BYTES;
    }
    summary
}

/// Returns a mutable reference to a branch, copying it first if it is shared.
fn make_mut(branch: &mut Arc<Branch>) -> &mut Branch {
    if !branch.is_unique() {
        branch.prefetch_refcounts();
    }
    Arc::make_mut(branch)
}

/// The shortest prefix of the right leaf's first field that is greater than all fields of the left
/// leaf.
fn separator(left: &PackedLeaf, right: &PackedLeaf) -> Key {
    let left = LeafRef(&left.slice);
    let (left_last, _) = left.item(left.len() - 1);
    let (right_first, _) = LeafRef(&right.slice).item(0);
    shortest_separator(left_last, right_first)
}
