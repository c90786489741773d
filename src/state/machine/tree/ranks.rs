//! Order statistics. The *rank* of a key is the total [weight](TreeValue::weight) of the items
//! before it. Each node stores its subtree's weight, so finding a rank takes logarithmic time.

use triomphe::Arc;

use super::{Branch, Child, KeyComparator, Leaf, Node, Tree, TreeValue, child_index, search_leaf};

impl<K: Ord + Clone, V: TreeValue> Tree<K, V> {
    /// The weight of the items before this key.
    pub(crate) fn rank<Q: KeyComparator<K> + ?Sized>(&self, key: &Q) -> usize {
        let Some(mut node) = self.root.as_ref() else { return 0 };
        let mut rank = 0;
        loop {
            match node {
                Node::Leaf(_, leaf) => {
                    let (Ok(index) | Err(index)) = search_leaf(leaf, key);
                    return rank + sum_item_weights(&leaf[..index]) as usize;
                }
                Node::Branch(_, branch) => {
                    let index = child_index(branch, key);
                    rank += sum_child_weights(&branch[..index]) as usize;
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
                Node::Leaf(_, leaf) => return locate_rank(leaf, rank, V::weight),
                Node::Branch(_, branch) => {
                    let ((_, child), rank_in_child) =
                        locate_rank(branch, rank, Node::total_weight)?;
                    node = child;
                    rank = rank_in_child;
                }
            }
        }
    }
}

/// The item or child of a node that this rank falls into, and the rank within it.
fn locate_rank<K, T>(
    pairs: &[(K, T)],
    mut rank: usize,
    weight_fn: impl Fn(&T) -> u32,
) -> Option<(&(K, T), usize)> {
    for pair @ (_, value) in pairs {
        let weight = weight_fn(value) as usize;
        if rank < weight {
            return Some((pair, rank));
        }
        rank -= weight;
    }
    None
}

impl<K, V: TreeValue> Node<K, V> {
    pub(super) fn new_leaf(items: Leaf<K, V>) -> Node<K, V> {
        Node::Leaf(sum_item_weights(&items), Arc::new(items))
    }

    pub(super) fn new_branch(children: Branch<K, V>) -> Node<K, V> {
        Node::Branch(sum_child_weights(&children), Arc::new(children))
    }

    /// The total weight of this subtree.
    pub(super) const fn total_weight(&self) -> u32 {
        let (Node::Leaf(weight, _) | Node::Branch(weight, _)) = self;
        *weight
    }
}

pub(super) fn sum_item_weights<K, V: TreeValue>(items: &[(K, V)]) -> u32 {
    items.iter().map(|(_, value)| value.weight()).sum()
}

pub(super) fn sum_child_weights<K, V: TreeValue>(children: &[Child<K, V>]) -> u32 {
    children.iter().map(|(_, child)| child.total_weight()).sum()
}
