//! Diffs a tree against an earlier clone of itself. The cost depends on the number of changes, not
//! on the tree's size.

use std::collections::BTreeMap;

use triomphe::Arc;

use super::{Node, Tree, TreeValue, child_for};

/// The value of a key in two trees.
pub(crate) struct ValueDiff<'a, V> {
    pub(crate) old: Option<&'a V>,
    pub(crate) new: Option<&'a V>,
}

impl<K: Ord + Clone, V: TreeValue> Tree<K, V> {
    /// Returns the keys that may differ from `old`: all changed keys, plus the other keys in the
    /// same leaves.
    pub(crate) fn diff_candidates<'a>(
        &'a self,
        old: &'a Self,
    ) -> BTreeMap<&'a K, ValueDiff<'a, V>> {
        let mut candidates = BTreeMap::new();
        old.visit_unshared(self, &mut |key, value| {
            candidates.insert(key, ValueDiff { old: Some(value), new: None });
        });
        self.visit_unshared(old, &mut |key, value| {
            candidates.entry(key).or_insert(ValueDiff { old: None, new: None }).new = Some(value);
        });
        candidates
    }

    /// Visits the items of the leaves that aren't shared with `other`.
    fn visit_unshared<'a>(&'a self, other: &Self, visit: &mut impl FnMut(&'a K, &'a V)) {
        let mut pending = Vec::from_iter(&self.root);
        while let Some(node) = pending.pop() {
            match node {
                _ if other.contains_node(node) => {}
                Node::Leaf(_, leaf) => leaf.iter().for_each(|(key, value)| visit(key, value)),
                Node::Branch(_, branch) => pending.extend(branch.iter().map(|(_, child)| child)),
            }
        }
    }

    /// Whether the tree contains `target`, by pointer identity. If so, the node lies on the path to
    /// its own first key.
    fn contains_node(&self, target: &Node<K, V>) -> bool {
        let (key, _) = target.first();
        let Some(mut node) = self.root.as_ref() else { return false };
        loop {
            match (node, target) {
                (Node::Leaf(_, leaf), Node::Leaf(_, target)) => return Arc::ptr_eq(leaf, target),
                (Node::Leaf(..), Node::Branch(..)) => return false,
                (Node::Branch(_, branch), Node::Branch(_, target))
                    if Arc::ptr_eq(branch, target) =>
                {
                    return true;
                }
                (Node::Branch(_, branch), _) => node = child_for(branch, key),
            }
        }
    }
}
