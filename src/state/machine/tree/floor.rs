//! Floor lookups, for using a tree as a range map in which each item covers the keys from its own
//! key up to the next item's.
//!
//! The *floor* of a key is the last item whose key is less than or equal to it. It is always in the
//! leaf that a search for the key reaches, since a branch stores the exact minimum key of each
//! child.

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

    /// Calls `update` on the floor of `key`, which must exist. If the closure returns an item, it
    /// is inserted after the floor.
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
