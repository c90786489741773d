//! Rebalancing for the copy-on-write B+ tree: splits full nodes, and merges underfull nodes with a
//! sibling.
//!
//! A branch holds `(minimum key, child)` pairs. A node's *weight* is the number of items that its
//! subtree represents in lengths and ranks.

use arrayvec::ArrayVec;
use triomphe::Arc;

use super::ranks::{sum_child_weights, sum_item_weights};
use super::{
    Branch, Child, NODE_CAPACITY, Node, NodePosition, TreeValue, branch_as_child, leaf_as_child,
    make_mut,
};

/// A full node is split at the insertion point, clamped to these bounds. Interleaved sequential
/// inserts then fill their leaves more than half, and random inserts fill them nearly as well as
/// with a split in the middle.
const MIN_SPLIT_INDEX: usize = 5;
const MAX_SPLIT_INDEX: usize = 10;

/// Inserts into a node. If the node is full, splits it and returns the items of its new right
/// sibling.
pub(super) fn insert_or_split<T>(
    node: &mut ArrayVec<T, NODE_CAPACITY>,
    index: usize,
    item: T,
    position: NodePosition,
) -> Option<ArrayVec<T, NODE_CAPACITY>> {
    if !node.is_full() {
        node.insert(index, item);
        return None;
    }
    if position == NodePosition::Rightmost && index == NODE_CAPACITY {
        // The keys seem to be inserted in order, so this node stays full.
        return Some(ArrayVec::from_iter([item]));
    }
    let split_index = index.clamp(MIN_SPLIT_INDEX, MAX_SPLIT_INDEX);
    let mut right = ArrayVec::from_iter(node.drain(split_index..));
    if index <= split_index {
        node.insert(index, item);
    } else {
        right.insert(index - split_index, item);
    }
    Some(right)
}

/// Merges the child at `right_index`, which isn't the first, with the one before it. If they don't
/// fit into one node, both get the same number of items.
pub(super) fn rebalance_children<K: Ord + Clone, V: TreeValue>(
    branch: &mut Branch<K, V>,
    right_index: usize,
) {
    let (right_key, right_node) = branch.remove(right_index);
    let (_, left_node) = &mut branch[right_index - 1];
    if let Some(remainder) = left_node.merge(right_key, right_node) {
        branch.insert(right_index, remainder);
    }
}

impl<K: Ord + Clone, V: TreeValue> Node<K, V> {
    /// Merges the right sibling, whose minimum key is `right_key`, into this node. If not
    /// everything fits, returns the remainder of the sibling.
    fn merge(&mut self, right_key: K, right: Node<K, V>) -> Option<Child<K, V>> {
        match (self, right) {
            (Node::Leaf(weight, left), Node::Leaf(_, right)) => {
                let remainder = merge_or_redistribute(make_mut(left), Arc::unwrap_or_clone(right));
                *weight = sum_item_weights(left);
                remainder.map(leaf_as_child)
            }
            (Node::Branch(weight, left), Node::Branch(_, right)) => {
                let mut right = Arc::unwrap_or_clone(right);
                // Searches ignore the key of a first child, so that key may be wrong. The sibling's
                // first child may no longer be first after the merge, so its key is corrected.
                right[0].0 = right_key;
                let remainder = merge_or_redistribute(make_mut(left), right);
                *weight = sum_child_weights(left);
                remainder.map(branch_as_child)
            }
            _ => unreachable!("all leaves are equally deep"),
        }
    }
}

/// Moves all items to the left node. If they don't fit, splits them evenly and returns the right
/// half.
fn merge_or_redistribute<T>(
    left: &mut ArrayVec<T, NODE_CAPACITY>,
    mut right: ArrayVec<T, NODE_CAPACITY>,
) -> Option<ArrayVec<T, NODE_CAPACITY>> {
    let total_len = left.len() + right.len();
    if total_len <= NODE_CAPACITY {
        left.extend(right);
        return None;
    }
    let half = total_len / 2;
    if left.len() < half {
        left.extend(right.drain(..half - left.len()));
        return Some(right);
    }
    let mut new_right = ArrayVec::from_iter(left.drain(half..));
    new_right.extend(right);
    Some(new_right)
}
