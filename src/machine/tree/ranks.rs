//! Positions in a tree, from the counts in its branches.

use triomphe::Arc;

use super::{Branch, Child, Leaf, Node, Seek, Tree, Value, child, find};

impl<K: Ord + Clone, V: Value> Tree<K, V> {
    /// The weight of the items before this key.
    pub(crate) fn rank<Q: Seek<K> + ?Sized>(&self, key: &Q) -> usize {
        let (mut next, mut rank) = (self.root.as_ref(), 0);
        while let Some(node) = next {
            match node {
                Node::Leaf(_, leaf) => {
                    let at = find(leaf, key).unwrap_or_else(|at| at);
                    return rank + weight_of(&leaf[..at]) as usize;
                }
                Node::Branch(_, branch) => {
                    let (before, rest) = branch.split_at(child(branch, key));
                    rank += items_below(before) as usize;
                    next = Some(&rest[0].1);
                }
            }
        }
        0
    }

    /// The item that this rank falls into, and the rank within it.
    pub(crate) fn nth(&self, mut rank: usize) -> Option<(&(K, V), usize)> {
        let mut has_it =
            |weight: u32| rank.checked_sub(weight as usize).inspect(|rest| rank = *rest).is_none();
        let mut node = self.root.as_ref()?;
        loop {
            match node {
                Node::Leaf(_, leaf) => {
                    return Some((leaf.iter().find(|(_, value)| has_it(value.weight()))?, rank));
                }
                Node::Branch(_, branch) => {
                    node = &branch.iter().find(|(_, child)| has_it(child.items()))?.1;
                }
            }
        }
    }
}

impl<K, V: Value> Node<K, V> {
    pub(super) fn leaf(items: Leaf<K, V>) -> Node<K, V> {
        Node::Leaf(weight_of(&items), Arc::new(items))
    }

    pub(super) fn branch(children: Branch<K, V>) -> Node<K, V> {
        Node::Branch(items_below(&children), Arc::new(children))
    }

    pub(super) const fn items(&self) -> u32 {
        let (Node::Leaf(items, _) | Node::Branch(items, _)) = self;
        *items
    }
}

pub(super) fn weight_of<K, V: Value>(items: &[(K, V)]) -> u32 {
    items.iter().map(|(_, value)| value.weight()).sum()
}

pub(super) fn items_below<K, V: Value>(children: &[Child<K, V>]) -> u32 {
    children.iter().map(|(_, child)| child.items()).sum()
}
