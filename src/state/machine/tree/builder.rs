//! Bulk-loads a tree bottom-up from sorted items. Every node is full except the last of each level.

use std::mem;

use super::{Branch, Child, Leaf, Tree, TreeValue, branch_as_child, leaf_as_child};

#[derive(Clone, Debug)]
pub(crate) struct TreeBuilder<K, V> {
    current_leaf: Leaf<K, V>,
    /// The branch being filled on each level, lowest first. These branches are never empty.
    branches: Vec<Branch<K, V>>,
}

impl<K, V> Default for TreeBuilder<K, V> {
    fn default() -> TreeBuilder<K, V> {
        TreeBuilder { current_leaf: Leaf::new(), branches: Vec::new() }
    }
}

impl<K: Ord + Clone, V: TreeValue> TreeBuilder<K, V> {
    pub(crate) const fn is_empty(&self) -> bool {
        self.current_leaf.is_empty()
    }

    /// Appends an item, whose key must be greater than all previous keys.
    pub(crate) fn push(&mut self, key: K, value: V) {
        debug_assert!(self.current_leaf.last().is_none_or(|(last, _)| *last < key));
        if self.current_leaf.is_full() {
            let full_leaf = leaf_as_child(self.current_leaf.take());
            self.push_child(full_leaf);
        }
        self.current_leaf.push((key, value));
    }

    /// Adds a child to the lowest branch. A full branch is first pushed into its parent.
    fn push_child(&mut self, mut child: Child<K, V>) {
        for branch in &mut self.branches {
            if !branch.is_full() {
                return branch.push(child);
            }
            child = branch_as_child(mem::replace(branch, Branch::from_iter([child])));
        }
        self.branches.push(Branch::from_iter([child]));
    }

    pub(crate) fn finish(mut self) -> Tree<K, V> {
        if self.is_empty() {
            return Tree::default();
        }
        let mut last_child = leaf_as_child(self.current_leaf.take());
        while !self.branches.is_empty() {
            self.push_child(last_child);
            last_child = branch_as_child(self.branches.remove(0));
        }
        let (_, root) = last_child;
        Tree { root: Some(root) }
    }
}
