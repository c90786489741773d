//! Positions in a tree, from the counts in its branches.

use triomphe::Arc;

use super::{Branch, Node, Seek, Tree, Value, child, find};

impl<K: Ord + Clone, V: Value> Tree<K, V> {
    /// How many keys are less than this one.
    pub(crate) fn rank<Q: Seek<K> + ?Sized>(&self, key: &Q) -> usize {
        let (mut next, mut rank) = (self.root.as_ref(), 0);
        while let Some(node) = next {
            match node {
                Node::Leaf(leaf) => return rank + find(leaf, key).unwrap_or_else(|at| at),
                Node::Branch(_, branch) => {
                    let (before, rest) = branch.split_at(child(branch, key));
                    rank += items_below(before) as usize;
                    next = Some(&rest[0].1);
                }
            }
        }
        0
    }

    /// The item that has so many before it.
    pub(crate) fn nth(&self, mut rank: usize) -> Option<&(K, V)> {
        let mut node = self.root.as_ref()?;
        loop {
            match node {
                Node::Leaf(leaf) => return leaf.get(rank),
                Node::Branch(_, branch) => {
                    node = branch.iter().map(|(_, child)| child).find(|child| {
                        rank.checked_sub(child.items()).inspect(|rest| rank = *rest).is_none()
                    })?;
                }
            }
        }
    }
}

impl<K, V> Node<K, V> {
    pub(super) fn branch(children: Branch<K, V>) -> Node<K, V> {
        Node::Branch(items_below(&children), Arc::new(children))
    }

    pub(super) fn items(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.len(),
            Node::Branch(items, _) => *items as usize,
        }
    }
}

pub(super) fn items_below<K, V>(children: &[(K, Node<K, V>)]) -> u32 {
    children.iter().map(|(_, child)| child.items() as u32).sum()
}
