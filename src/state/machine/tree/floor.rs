//! A tree used as a map of ranges: each item stands for all keys from its own up to that of the
//! next item.
//!
//! The *floor* of a key is the item that stands for it: the last one whose key isn't greater. It is
//! always in the leaf that a search for the key reaches, since a branch has exactly the least key
//! below each child.

use super::{Insertion, KeyComparator, Leaf, Node, Tree, TreeValue, child_for, partition_point};

impl<K: Ord + Clone, V: TreeValue> Tree<K, V> {
    pub(crate) fn floor<Q: KeyComparator<K> + ?Sized>(&self, key: &Q) -> Option<(&K, &V)> {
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

    /// Lets `update` change the floor of a key, which must have one. If it returns an item, that is
    /// inserted after the floor.
    pub(crate) fn update_floor<Q: KeyComparator<K> + ?Sized>(
        &mut self,
        key: &Q,
        update: impl FnOnce(&K, &mut V) -> Option<(K, V)>,
    ) {
        self.update_leaf(key, |leaf_weight, leaf| {
            let index = floor_index(leaf, key).expect("the key has a floor");
            let (floor_key, value) = &mut leaf[index];
            *leaf_weight -= value.weight();
            let new_item = update(floor_key, value);
            *leaf_weight += value.weight();

            let (new_key, new_value) = new_item?;
            *leaf_weight += new_value.weight();
            Some(Insertion { index: index + 1, item: (new_key, new_value) })
        });
    }
}

fn floor_index<K, V, Q: KeyComparator<K> + ?Sized>(leaf: &Leaf<K, V>, key: &Q) -> Option<usize> {
    let upper_bound = partition_point(leaf, |(item_key, _)| key.is_at_least(item_key));
    upper_bound.checked_sub(1)
}
