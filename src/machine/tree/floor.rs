//! A tree used as a map of ranges: each item stands for all keys from its own up to that of the
//! next item.
//!
//! The *floor* of a key is the item that stands for it: the last one whose key isn't greater. It is
//! always in the leaf that a search for the key reaches, since a branch has exactly the least key
//! below each child.

use std::hint::black_box;

use arrayvec::ArrayVec;

use super::ranks::{weight_of_children, weight_of_items};
use super::{Insertion, Leaf, Node, Seek, Tree, Value, child_for, partition_point};

/// How many keys are sought together. A core fetches about as many cache lines at a time.
pub(crate) const PREFETCHED: usize = 16;

impl<K: Ord + Clone, V: Value> Tree<K, V> {
    pub(crate) fn floor<Q: Seek<K> + ?Sized>(&self, key: &Q) -> Option<(&K, &V)> {
        let mut node = self.root.as_ref()?;
        loop {
            match node {
                Node::Leaf(_, leaf) => {
                    let (floor_key, value) = &leaf[floor_index(leaf, key)?];
                    return Some((floor_key, value));
                }
                Node::Branch(_, branch) => node = child_for(branch, key),
            }
        }
    }

    /// The floors of those keys that have one. All searches descend one level at a time, so that
    /// their waits for memory overlap.
    pub(crate) fn floors<Q: Seek<K>>(
        &self,
        keys: &ArrayVec<Q, PREFETCHED>,
    ) -> ArrayVec<&V, PREFETCHED> {
        let Some(root) = &self.root else { return ArrayVec::new() };
        // The node that each search has reached.
        let mut nodes: ArrayVec<_, PREFETCHED> = keys.iter().map(|_| root).collect();
        while let Some(Node::Branch(..)) = nodes.first() {
            for (node, key) in nodes.iter_mut().zip(keys) {
                let Node::Branch(_, branch) = node else {
                    unreachable!("all leaves are equally deep")
                };
                *node = child_for(branch, key);
            }
            // Load the new nodes into the cache, in two rounds: a node's length tells how much of
            // it there is to load.
            black_box(nodes.iter().map(|node| node.len()).sum::<usize>());
            black_box(nodes.iter().map(|node| node.touch()).fold(0, u32::wrapping_add));
        }
        let floors = nodes.into_iter().zip(keys).filter_map(|(node, key)| {
            let Node::Leaf(_, leaf) = node else { return None };
            let (_, value) = &leaf[floor_index(leaf, key)?];
            Some(value)
        });
        floors.collect()
    }

    /// Lets `alter` change the floor of a key, which must have one. If it returns an item, that is
    /// inserted after the floor.
    pub(crate) fn alter_floor<Q: Seek<K> + ?Sized>(
        &mut self,
        key: &Q,
        alter: impl FnOnce(&K, &mut V) -> Option<(K, V)>,
    ) {
        self.alter_leaf(key, |leaf_weight, leaf| {
            let index = floor_index(leaf, key).expect("the key has a floor");
            let (floor_key, value) = &mut leaf[index];
            *leaf_weight -= value.weight();
            let new_item = alter(floor_key, value);
            *leaf_weight += value.weight();

            let (new_key, new_value) = new_item?;
            *leaf_weight += new_value.weight();
            Some(Insertion { index: index + 1, item: (new_key, new_value) })
        });
    }
}

impl<K, V: Value> Node<K, V> {
    /// Reads something of each item, to load the node into the processor's cache. The result means
    /// nothing.
    fn touch(&self) -> u32 {
        match self {
            Node::Leaf(_, leaf) => weight_of_items(leaf),
            Node::Branch(_, branch) => weight_of_children(branch),
        }
    }
}

fn floor_index<K, V, Q: Seek<K> + ?Sized>(leaf: &Leaf<K, V>, key: &Q) -> Option<usize> {
    let not_greater = partition_point(leaf, |(item_key, _)| key.order(item_key).is_le());
    not_greater.checked_sub(1)
}
