//! A tree of ranges: each item stands for all keys from its own up to that of the next item. The *floor* of a key is
//! the item that stands for it. It is in the leaf that the key leads to, since branches have their children's least keys.

use std::hint::black_box;

use arrayvec::ArrayVec;

use super::{Leaf, Node, Seek, Tree, Value, child, partition_point};

/// How many keys are sought together. A core fetches about as many cache lines at a time.
pub(crate) const PREFETCHED: usize = 16;

impl<K: Ord + Clone, V: Value> Tree<K, V> {
    pub(crate) fn floor<Q: Seek<K> + ?Sized>(&self, key: &Q) -> Option<(&K, &V)> {
        let mut node = self.root.as_ref()?;
        loop {
            match node {
                Node::Leaf(_, leaf) => {
                    return floor(leaf, key).map(|at| (&leaf[at].0, &leaf[at].1));
                }
                Node::Branch(_, branch) => node = &branch[child(branch, key)].1,
            }
        }
    }

    /// The floors of those keys that have one. All take each step together, after reading the nodes for it.
    pub(crate) fn floors<Q: Seek<K>>(
        &self,
        keys: &ArrayVec<Q, PREFETCHED>,
    ) -> ArrayVec<&V, PREFETCHED> {
        let Some(root) = &self.root else { return ArrayVec::new() };
        let mut nodes: ArrayVec<_, PREFETCHED> = keys.iter().map(|_| root).collect();
        while let Some(Node::Branch(..)) = nodes.first() {
            for (node, key) in nodes.iter_mut().zip(keys) {
                let Node::Branch(_, branch) = node else {
                    unreachable!("all leaves are equally deep")
                };
                *node = &branch[child(branch, key)].1;
            }
            // The number of a node's items is at its beginning, and tells where the others are.
            black_box(nodes.iter().map(|node| node.len()).sum::<usize>());
            black_box(nodes.iter().map(|node| node.touch()).fold(0, u32::wrapping_add));
        }
        let floors = nodes.into_iter().zip(keys).filter_map(|(node, key)| match node {
            Node::Leaf(_, leaf) => floor(leaf, key).map(|at| &leaf[at].1),
            Node::Branch(..) => None,
        });
        floors.collect()
    }

    /// Has `alter` change the floor of a key, which must have one. An item that it returns follows the floor.
    pub(crate) fn alter_floor<Q: Seek<K> + ?Sized>(
        &mut self,
        key: &Q,
        alter: impl FnOnce(&K, &mut V) -> Option<(K, V)>,
    ) {
        self.alter_leaf(key, |items, leaf| {
            let at = floor(leaf, key).expect("the key has a floor");
            let (low, value) = &mut leaf[at];
            *items -= value.weight();
            let next = alter(low, value);
            *items += value.weight() + next.as_ref().map_or(0, |(_, value)| value.weight());
            Some((at + 1, next?))
        });
    }
}

impl<K, V: Value> Node<K, V> {
    /// Reads something of each item.
    fn touch(&self) -> u32 {
        match self {
            Node::Leaf(_, leaf) => super::weight_of(leaf),
            Node::Branch(_, branch) => super::items_below(branch),
        }
    }
}

fn floor<K, V, Q: Seek<K> + ?Sized>(leaf: &Leaf<K, V>, key: &Q) -> Option<usize> {
    partition_point(leaf, |(low, _)| key.order(low).is_le()).checked_sub(1)
}
