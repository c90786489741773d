//! Searches for a group of keys at once, and remembers the paths to them.
//!
//! A single search mostly waits for memory, because each node leads to the next. Here all searches
//! of a group descend one level at a time. A node is prefetched while the other searches take their
//! step, so their cache misses overlap.

use std::hint::select_unpredictable;

use super::{KeyComparator, NODE_CAPACITY, Node, Tree, TreeValue, make_mut};

/// The maximum number of keys in a group. The nodes of one level fit in the L1 cache.
pub(crate) const GROUP_SIZE: usize = 16;

/// The top levels have so few nodes that they stay in the cache.
const CACHED_LEVELS: u32 = 2;

const BITS_PER_LEVEL: u32 = NODE_CAPACITY.ilog2() + 1;

/// The index that a search took at each level, with the root's in the lowest bits.
///
/// An insertion or removal makes the path lead to another item or to none, so its user must check
/// the item.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TreePath(u64);

impl TreePath {
    const fn set(&mut self, level: u32, index: usize) {
        self.0 |= (index as u64).unbounded_shl(level * BITS_PER_LEVEL);
    }

    const fn pop_front(&mut self) -> usize {
        let index = self.0 % (1 << BITS_PER_LEVEL);
        self.0 >>= BITS_PER_LEVEL;
        index as usize
    }
}

impl<K: Ord + Clone, V: TreeValue> Tree<K, V> {
    /// Calls `visit` with the [floor](super::floor) of each key, in order. All floors must exist.
    #[inline(always)]
    pub(crate) fn visit_floors<'a, Q: KeyComparator<K>>(
        &'a self,
        keys: &[Q],
        mut visit: impl FnMut(&'a V, TreePath),
    ) {
        let root = self.root.as_ref().expect("the keys have floors");
        let mut searches = [(root, TreePath::default()); GROUP_SIZE];
        for level in 0.. {
            // All leaves have the same depth.
            let is_last_level = matches!(searches[0].0, Node::Leaf(..));
            for ((node, path), key) in searches.iter_mut().zip(keys) {
                match node {
                    Node::Branch(_, branch) => {
                        *node = descend(branch, key, level, path);
                        if level + 1 >= CACHED_LEVELS {
                            node.prefetch();
                        }
                    }
                    Node::Leaf(_, leaf) => visit(descend(leaf, key, level, path), *path),
                }
            }
            if is_last_level || keys.is_empty() {
                return;
            }
        }
    }

    /// Returns the value at the end of `path`. The caller must not change its weight.
    #[inline(always)]
    pub(crate) fn get_mut_at(&mut self, mut path: TreePath) -> Option<&mut V> {
        let mut node = self.root.as_mut()?;
        loop {
            let index = path.pop_front();
            match node {
                Node::Leaf(_, leaf) => return Some(&mut make_mut(leaf).get_mut(index)?.1),
                Node::Branch(_, branch) => node = &mut make_mut(branch).get_mut(index)?.1,
            }
        }
    }
}

/// Searches one node, and extends `path` by its level.
#[inline(always)]
fn descend<'a, K, T>(
    items: &'a [(K, T)],
    key: &impl KeyComparator<K>,
    level: u32,
    path: &mut TreePath,
) -> &'a T {
    let index = last_matching(
        items.len(),
        #[inline(always)]
        |index| key.is_at_least(&items[index].0),
    );
    path.set(level, index);
    &items[index].1
}

/// Returns the last index below `len` that `matches`, or 0, which isn't tested. All earlier indexes
/// must match too.
///
/// No branch depends on a comparison, so the CPU can start the next search before this one ends.
#[inline(always)]
pub(crate) fn last_matching(len: usize, matches: impl Fn(usize) -> bool) -> usize {
    let (mut first, mut count) = (0_usize, len);
    while count > 1 {
        let middle = first + count / 2;
        first = select_unpredictable(matches(middle), middle, first);
        count -= count / 2;
    }
    first
}
