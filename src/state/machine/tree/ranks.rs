//! Positions in a tree. Each node knows the [weight](Value::weight) of all items below it, so
//! finding the *rank* of a key, which is the weight of the items before it, takes logarithmic time.

use triomphe::Arc;

use super::{Branch, Child, Leaf, Node, Seek, Tree, Value, child_index, find};

impl<K: Ord + Clone, V: Value> Tree<K, V> {
    /// The weight of the items before this key.
    pub(crate) fn rank<Q: Seek<K> + ?Sized>(&self, key: &Q) -> usize {
        let Some(mut node) = self.root.as_ref() else { return 0 };
        let mut rank = 0;
        loop {
            match node {
                Node::Leaf(_, leaf) => {
                    let (Ok(index) | Err(index)) = find(leaf, key);
                    return rank + weight_of_items(&leaf[..index]) as usize;
                }
                Node::Branch(_, branch) => {
                    let index = child_index(branch, key);
                    rank += weight_of_children(&branch[..index]) as usize;
                    node = &branch[index].1;
                }
            }
        }
    }

    /// The item that this rank falls into, and the rank within that item.
    pub(crate) fn nth(&self, mut rank: usize) -> Option<(&(K, V), usize)> {
        let mut node = self.root.as_ref()?;
        loop {
            match node {
                Node::Leaf(_, leaf) => return locate(leaf, rank, V::weight),
                Node::Branch(_, branch) => {
                    let ((_, child), rank_in_child) = locate(branch, rank, Node::total_weight)?;
                    node = child;
                    rank = rank_in_child;
                }
            }
        }
    }
}

/// The item or child of a node that this rank falls into, and the rank within it.
fn locate<K, T>(
    pairs: &[(K, T)],
    mut rank: usize,
    weight_of: impl Fn(&T) -> u32,
) -> Option<(&(K, T), usize)> {
    for pair @ (_, content) in pairs {
        let weight = weight_of(content) as usize;
        if rank < weight {
            return Some((pair, rank));
        }
        rank -= weight;
    }
    None
}

impl<K, V: Value> Node<K, V> {
    pub(super) fn leaf(items: Leaf<K, V>) -> Node<K, V> {
        Node::Leaf(weight_of_items(&items), Arc::new(items))
    }

    pub(super) fn branch(children: Branch<K, V>) -> Node<K, V> {
        Node::Branch(weight_of_children(&children), Arc::new(children))
    }

    /// The weight of all items below it.
    pub(super) const fn total_weight(&self) -> u32 {
        let (Node::Leaf(weight, _) | Node::Branch(weight, _)) = self;
        *weight
    }
}

pub(super) fn weight_of_items<K, V: Value>(items: &[(K, V)]) -> u32 {
    items.iter().map(|(_, value)| value.weight()).sum()
}

pub(super) fn weight_of_children<K, V: Value>(children: &[Child<K, V>]) -> u32 {
    children.iter().map(|(_, child)| child.total_weight()).sum()
}
