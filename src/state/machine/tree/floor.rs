//! A tree used as a map of ranges: each item stands for all keys from its own up to that of the
//! next item.
//!
//! The *floor* of a key is the item that stands for it: the last one whose key isn't greater. It is
//! always in the leaf that a search for the key reaches, since a branch has exactly the least key
//! below each child.

use super::{Insertion, Leaf, Node, Seek, Tree, Value, child_for, partition_point};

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

fn floor_index<K, V, Q: Seek<K> + ?Sized>(leaf: &Leaf<K, V>, key: &Q) -> Option<usize> {
    let not_greater = partition_point(leaf, |(item_key, _)| key.is_at_least(item_key));
    not_greater.checked_sub(1)
}
