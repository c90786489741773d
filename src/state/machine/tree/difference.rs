//! Compares a tree with an earlier clone of it, in a time that depends on the changes and not on the size.

use std::collections::BTreeMap;

use triomphe::Arc;

use super::{Node, Tree, Value, child_for};

/// The value of a key in two trees.
pub(crate) struct Versions<'a, V> {
    pub(crate) old: Option<&'a V>,
    pub(crate) new: Option<&'a V>,
}

impl<K: Ord + Clone, V: Value> Tree<K, V> {
    /// The keys that may differ from those in `old`: all that have changed, and their neighbours in the same leaves.
    pub(crate) fn unshared_with<'a>(&'a self, old: &'a Self) -> BTreeMap<&'a K, Versions<'a, V>> {
        let mut found = BTreeMap::new();
        old.visit_unshared(self, &mut |key, value| {
            found.insert(key, Versions { old: Some(value), new: None });
        });
        self.visit_unshared(old, &mut |key, value| {
            found.entry(key).or_insert(Versions { old: None, new: None }).new = Some(value);
        });
        found
    }

    /// Visits the items of the leaves that `other` doesn't have.
    fn visit_unshared<'a>(&'a self, other: &Self, visit: &mut impl FnMut(&'a K, &'a V)) {
        let mut pending = Vec::from_iter(&self.root);
        while let Some(node) = pending.pop() {
            match node {
                _ if other.has_node(node) => {}
                Node::Leaf(_, leaf) => leaf.iter().for_each(|(key, value)| visit(key, value)),
                Node::Branch(_, branch) => pending.extend(branch.iter().map(|(_, child)| child)),
            }
        }
    }

    /// Whether this very node is a part of the tree. It then lies on the path to its own first key.
    fn has_node(&self, sought: &Node<K, V>) -> bool {
        let (key, _) = sought.first();
        let Some(mut node) = self.root.as_ref() else { return false };
        loop {
            match (node, sought) {
                (Node::Leaf(_, leaf), Node::Leaf(_, sought)) => return Arc::ptr_eq(leaf, sought),
                (Node::Leaf(..), Node::Branch(..)) => return false,
                (Node::Branch(_, branch), Node::Branch(_, sought))
                    if Arc::ptr_eq(branch, sought) =>
                {
                    return true;
                }
                (Node::Branch(_, branch), _) => node = child_for(branch, key),
            }
        }
    }
}
