//! A copy-on-write ordered map whose clones share all unmodified nodes.
//!
//! It is a B+ tree with reference-counted nodes. A write copies the shared nodes on its path, and
//! modifies unshared nodes in place. Sequential inserts leave full leaves instead of half-empty
//! ones.
//!
//! Each value has a *weight*, which is 1 unless the value represents several items, as a page of
//! store keys does. Each node stores the total weight of its subtree, which supports length and
//! rank queries.

mod builder;
mod diff;
mod floor;
mod group_search;
mod ranks;
mod rebalance;
mod relocation;

use std::cmp::Ordering;
use std::hint::select_unpredictable;
use std::ops::Bound;
use std::slice;

use arrayvec::ArrayVec;
use triomphe::Arc;

pub(crate) use self::builder::TreeBuilder;
pub(crate) use self::diff::ValueDiff;
pub(crate) use self::group_search::{GROUP_SIZE, TreePath, last_matching};
use self::ranks::{sum_child_weights, sum_item_weights};
use self::rebalance::{insert_or_split, rebalance_children};
pub(crate) use self::relocation::TreeCursor;

use crate::machine::prefetch::{prefetch, prefetch_start};

/// The maximum number of items in a leaf, or children in a branch. With the store's 40-byte items,
/// a node just fits in the allocator's 640-byte size class.
const NODE_CAPACITY: usize = 15;

/// A node with fewer items is merged with its sibling, or borrows items from it.
const MIN_NODE_LEN: usize = NODE_CAPACITY / 3;

/// An ordered map, as a copy-on-write B+ tree.
#[derive(Clone, Debug)]
pub struct Tree<K, V> {
    root: Option<Node<K, V>>,
}

/// The `u32` is the total [weight](TreeValue::weight) of the subtree. It fits next to the enum tag,
/// so it takes no extra memory.
#[derive(Debug)]
enum Node<K, V> {
    Leaf(u32, Arc<Leaf<K, V>>),
    Branch(u32, Arc<Branch<K, V>>),
}

type Leaf<K, V> = ArrayVec<(K, V), NODE_CAPACITY>;

/// Children, each paired with the minimum key of its subtree. A search never compares with the
/// first child's key, so that key may be wrong.
type Branch<K, V> = ArrayVec<Child<K, V>, NODE_CAPACITY>;

/// An item that is to be inserted into a leaf.
struct Insertion<K, V> {
    index: usize,
    item: (K, V),
}

/// Whether a node is the rightmost one of its level.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NodePosition {
    Rightmost,
    Inner,
}

/// A value that a node stores with a key: a map value in a leaf, or a child in a branch.
pub trait TreeValue: Clone {
    /// Prefetches the reference count, if there is one.
    fn prefetch_refcount(&self) {}

    /// The number of items that this value represents in lengths and ranks.
    fn weight(&self) -> u32 {
        1
    }
}

impl<K, V> TreeValue for Node<K, V> {
    fn prefetch_refcount(&self) {
        match self {
            Node::Leaf(_, leaf) => prefetch_start(&**leaf),
            Node::Branch(_, branch) => prefetch_start(&**branch),
        }
    }
}

/// Returns a node's items for mutation, copying the node first if a clone of the tree shares it.
///
/// Copying increments each item's reference count in turn, and the counts are scattered in memory,
/// so they are all prefetched first.
///
/// This is triomphe's `Arc`, which has no weak references, so a plain load shows whether the node
/// is shared. The standard `Arc` needs atomic writes for that check, which stall on memory.
#[inline(always)]
fn make_mut<K: Clone, V: TreeValue>(
    node: &mut Arc<ArrayVec<(K, V), NODE_CAPACITY>>,
) -> &mut ArrayVec<(K, V), NODE_CAPACITY> {
    if !node.is_unique() {
        *node = clone_node(node);
    }
    Arc::get_mut(node).expect("the node is unshared")
}

#[inline(never)]
fn clone_node<K: Clone, V: TreeValue>(
    node: &ArrayVec<(K, V), NODE_CAPACITY>,
) -> Arc<ArrayVec<(K, V), NODE_CAPACITY>> {
    node.iter().for_each(|(_, value)| value.prefetch_refcount());
    Arc::new(node.clone())
}

/// A type that can be used to look up keys of type `K`, such as a byte slice for an owned key.
pub trait KeyComparator<K> {
    /// Returns the ordering of `key` relative to `self`.
    fn compare_key(&self, key: &K) -> Ordering;

    /// Whether `self >= key`. A search uses only this method until its last step.
    #[inline(always)]
    fn is_at_least(&self, key: &K) -> bool {
        self.compare_key(key).is_le()
    }
}

impl<K: Ord> KeyComparator<K> for K {
    #[inline(always)]
    fn compare_key(&self, key: &K) -> Ordering {
        key.cmp(self)
    }
}

/// A child of a branch.
type Child<K, V> = (K, Node<K, V>);

impl<K, V> Default for Tree<K, V> {
    fn default() -> Tree<K, V> {
        Tree { root: None }
    }
}

impl<K, V> Node<K, V> {
    #[inline(always)]
    fn prefetch(&self) {
        match self {
            Node::Leaf(_, leaf) => prefetch(leaf, NODE_CAPACITY),
            Node::Branch(_, branch) => prefetch(branch, NODE_CAPACITY),
        }
    }
}

impl<K, V> Clone for Node<K, V> {
    fn clone(&self) -> Node<K, V> {
        match self {
            Node::Leaf(weight, leaf) => Node::Leaf(*weight, Arc::clone(leaf)),
            Node::Branch(weight, branch) => Node::Branch(*weight, Arc::clone(branch)),
        }
    }
}

impl<K: Ord + Clone, V: TreeValue> Tree<K, V> {
    /// The total weight of all items.
    #[expect(clippy::len_without_is_empty, reason = "no caller needs it")]
    pub const fn len(&self) -> usize {
        if let Some(root) = &self.root { root.total_weight() as usize } else { 0 }
    }

    /// Looks up the value of a key.
    pub fn get<Q: KeyComparator<K> + ?Sized>(&self, key: &Q) -> Option<&V> {
        let mut node = self.root.as_ref()?;
        loop {
            match node {
                Node::Leaf(_, leaf) => {
                    let (_, value) = &leaf[search_leaf(leaf, key).ok()?];
                    return Some(value);
                }
                Node::Branch(_, branch) => node = child_for(branch, key),
            }
        }
    }

    /// Returns a mutable reference to the value of a key. The caller must not change the value's
    /// weight.
    pub(crate) fn get_mut<Q: KeyComparator<K> + ?Sized>(&mut self, key: &Q) -> Option<&mut V> {
        let mut node = self.root.as_mut()?;
        loop {
            match node {
                Node::Leaf(_, leaf) => {
                    let leaf = make_mut(leaf);
                    let index = search_leaf(leaf, key).ok()?;
                    return Some(&mut leaf[index].1);
                }
                Node::Branch(_, branch) => {
                    let branch = make_mut(branch);
                    let index = child_index(branch, key);
                    node = &mut branch[index].1;
                }
            }
        }
    }

    /// Inserts an item, or replaces the value of its key.
    pub fn insert(&mut self, key: K, value: V) {
        self.replace(&key.clone(), key, value);
    }

    /// Like [`Tree::insert`], but returns the old item, whose key stays in the tree. `search_key`
    /// must equal `key`.
    pub(crate) fn replace(
        &mut self,
        search_key: &impl KeyComparator<K>,
        key: K,
        value: V,
    ) -> Option<(K, V)> {
        let mut replaced = None;
        self.update_leaf(search_key, |leaf_weight, leaf| {
            *leaf_weight += value.weight();
            match search_leaf(leaf, search_key) {
                Err(index) => Some(Insertion { index, item: (key, value) }),
                Ok(index) => {
                    let old_value = std::mem::replace(&mut leaf[index].1, value);
                    *leaf_weight -= old_value.weight();
                    replaced = Some((leaf[index].0.clone(), old_value));
                    None
                }
            }
        });
        replaced
    }

    /// Calls `update` on the leaf that `key` belongs to. The closure may return an item to insert,
    /// which splits the leaf if it is full. It must update the leaf's weight, including for that
    /// item.
    fn update_leaf<Q: KeyComparator<K> + ?Sized>(
        &mut self,
        key: &Q,
        update: impl FnOnce(&mut u32, &mut Leaf<K, V>) -> Option<Insertion<K, V>>,
    ) {
        let root = self.root.get_or_insert_with(|| Node::new_leaf(Leaf::new()));
        let Some((right_key, right)) = root.update_leaf(key, NodePosition::Rightmost, update)
        else {
            return;
        };
        // The root has split, so the tree grows by a level. No search uses the first child's key,
        // so any will do.
        let left = self.root.take().expect("the root was just split");
        let children = [(right_key.clone(), left), (right_key, right)];
        self.root = Some(Node::new_branch(Branch::from_iter(children)));
    }

    /// Removes a key, and returns its value.
    pub fn remove<Q: KeyComparator<K> + ?Sized>(&mut self, key: &Q) -> Option<V> {
        // Check first, so that no node is copied if the key doesn't exist.
        self.get(key)?;
        self.remove_existing(key)
    }

    /// Like [`Tree::remove`] in half the time, for a key that is known to exist.
    pub(crate) fn remove_existing<Q: KeyComparator<K> + ?Sized>(&mut self, key: &Q) -> Option<V> {
        let root = self.root.as_mut()?;
        let removed = root.remove(key)?;
        // Replace a root that has a single child with that child. An empty tree has no root.
        while let Some(Node::Branch(_, branch)) = &self.root
            && branch.len() <= 1
        {
            let only_child = branch.first().map(|(_, child)| child.clone());
            self.root = only_child;
        }
        if self.root.as_ref().is_some_and(|root| root.len() == 0) {
            self.root = None;
        }
        Some(removed)
    }

    pub(crate) fn first(&self) -> Option<(&K, &V)> {
        self.root.as_ref().map(Node::first).map(|(key, value)| (key, value))
    }

    /// All items in order.
    pub fn iter(&self) -> Iter<'_, K, V> {
        let mut iter = Iter { branches: Vec::new(), items: [].iter() };
        if let Some(root) = &self.root {
            iter.descend(root);
        }
        iter
    }

    /// Iterates in ascending order, starting at `bound`.
    pub(crate) fn iter_from<Q: KeyComparator<K> + ?Sized>(
        &self,
        bound: Bound<&Q>,
    ) -> Iter<'_, K, V> {
        let (Bound::Included(key) | Bound::Excluded(key)) = bound else { return self.iter() };
        let mut iter = Iter { branches: Vec::new(), items: [].iter() };
        let mut next = self.root.as_ref();
        while let Some(node) = next {
            next = match node {
                Node::Leaf(_, leaf) => {
                    let start = match (search_leaf(leaf, key), bound) {
                        (Ok(index), Bound::Excluded(_)) => index + 1,
                        (Ok(index) | Err(index), _) => index,
                    };
                    iter.items = leaf[start..].iter();
                    None
                }
                Node::Branch(_, branch) => {
                    let index = child_index(branch, key);
                    iter.branches.push(branch[index + 1..].iter());
                    Some(&branch[index].1)
                }
            };
        }
        iter
    }

    /// Iterates in descending order over the items before `key`, or over all items if it is `None`.
    pub(crate) fn iter_before<Q: KeyComparator<K> + ?Sized>(
        &self,
        key: Option<&Q>,
    ) -> ReverseIter<'_, K, V> {
        let mut iter = Iter { branches: Vec::new(), items: [].iter() };
        let mut next = self.root.as_ref();
        while let Some(node) = next {
            next = match node {
                Node::Leaf(_, leaf) => {
                    let end = match key.map(|key| search_leaf(leaf, key)) {
                        Some(Ok(index) | Err(index)) => index,
                        None => leaf.len(),
                    };
                    iter.items = leaf[..end].iter();
                    None
                }
                Node::Branch(_, branch) => {
                    let index = key.map_or(branch.len() - 1, |key| child_index(branch, key));
                    iter.branches.push(branch[..index].iter());
                    Some(&branch[index].1)
                }
            };
        }
        iter
    }
}

impl<K: Ord + Clone, V: TreeValue> Node<K, V> {
    /// The number of items or direct children in this node.
    fn len(&self) -> usize {
        match self {
            Node::Leaf(_, leaf) => leaf.len(),
            Node::Branch(_, branch) => branch.len(),
        }
    }

    fn first(&self) -> &(K, V) {
        match self {
            Node::Leaf(_, leaf) => &leaf[0],
            Node::Branch(_, branch) => branch[0].1.first(),
        }
    }

    /// See [`Tree::update_leaf`]. If the node is split, returns its new right sibling.
    fn update_leaf<Q: KeyComparator<K> + ?Sized>(
        &mut self,
        key: &Q,
        position: NodePosition,
        update: impl FnOnce(&mut u32, &mut Leaf<K, V>) -> Option<Insertion<K, V>>,
    ) -> Option<Child<K, V>> {
        match self {
            Node::Leaf(weight, leaf) => {
                let leaf = make_mut(leaf);
                let Insertion { index, item } = update(weight, leaf)?;
                let split_off = insert_or_split(leaf, index, item, position)?;
                *weight = sum_item_weights(leaf);
                Some(leaf_as_child(split_off))
            }
            Node::Branch(weight, branch) => {
                let branch = make_mut(branch);
                let index = child_index(branch, key);
                // The child is rightmost if it is the last one of a rightmost branch.
                let position =
                    if index + 1 == branch.len() { position } else { NodePosition::Inner };
                let (_, child) = &mut branch[index];
                child.prefetch();
                *weight -= child.total_weight();
                let new_child = child.update_leaf(key, position, update);
                *weight += child.total_weight();

                let new_child = new_child?;
                let split_off = insert_or_split(branch, index + 1, new_child, position);
                *weight = sum_child_weights(branch);
                split_off.map(branch_as_child)
            }
        }
    }

    fn remove<Q: KeyComparator<K> + ?Sized>(&mut self, key: &Q) -> Option<V> {
        match self {
            Node::Leaf(weight, leaf) => {
                let leaf = make_mut(leaf);
                let index = search_leaf(leaf, key).ok()?;
                let (_, removed) = leaf.remove(index);
                *weight -= removed.weight();
                Some(removed)
            }
            Node::Branch(weight, branch) => {
                let branch = make_mut(branch);
                let index = child_index(branch, key);
                let (min_key, child) = &mut branch[index];
                child.prefetch();
                let removed = child.remove(key)?;
                let child_len = child.len();
                // Floor searches (for the greatest key at or below a given one) rely on each
                // child's key being exactly the minimum of its subtree.
                if child_len > 0 && key.compare_key(min_key).is_eq() {
                    *min_key = child.first().0.clone();
                }
                if child_len == 0 {
                    branch.remove(index);
                } else if child_len < MIN_NODE_LEN && branch.len() > 1 {
                    // The first child has no left sibling, so it is paired with the second.
                    rebalance_children(branch, index.max(1));
                }
                *weight -= removed.weight();
                Some(removed)
            }
        }
    }
}

fn leaf_as_child<K: Clone, V: TreeValue>(items: Leaf<K, V>) -> Child<K, V> {
    let (min_key, _) = &items[0];
    (min_key.clone(), Node::new_leaf(items))
}

fn branch_as_child<K: Clone, V: TreeValue>(children: Branch<K, V>) -> Child<K, V> {
    let (min_key, _) = &children[0];
    (min_key.clone(), Node::new_branch(children))
}

/// The position of `key` in a leaf, or the one where it would be inserted.
fn search_leaf<K, V, Q: KeyComparator<K> + ?Sized>(
    leaf: &Leaf<K, V>,
    key: &Q,
) -> Result<usize, usize> {
    let upper_bound = partition_point(leaf, |(item_key, _)| key.is_at_least(item_key));
    match leaf[..upper_bound].last() {
        Some((item_key, _)) if key.compare_key(item_key).is_eq() => Ok(upper_bound - 1),
        _ => Err(upper_bound),
    }
}

/// The index of the child that `key` belongs to.
fn child_index<K, V, Q: KeyComparator<K> + ?Sized>(branch: &Branch<K, V>, key: &Q) -> usize {
    partition_point(&branch[1..], |(min_key, _)| key.is_at_least(min_key))
}

fn child_for<'a, K, V, Q: KeyComparator<K> + ?Sized>(
    branch: &'a Branch<K, V>,
    key: &Q,
) -> &'a Node<K, V> {
    let (_, child) = &branch[child_index(branch, key)];
    child.prefetch();
    child
}

/// Returns the number of leading items for which `is_left` is true. The items must be partitioned.
///
/// This binary search is branchless and has a fixed number of steps, which avoids CPU branch
/// mispredictions.
#[inline(always)]
fn partition_point<T>(items: &[T], is_left: impl Fn(&T) -> bool) -> usize {
    let Some(last_index) = items.len().checked_sub(1) else { return 0 };
    let mut left_count = 0;
    for bit in (0..=NODE_CAPACITY.ilog2()).rev() {
        let probe = left_count | 1 << bit;
        left_count =
            select_unpredictable(is_left(&items[last_index.min(probe - 1)]), probe, left_count);
    }
    left_count.min(items.len())
}

pub(crate) type ReverseIter<'a, K, V> = Iter<'a, K, V, true>;

/// An iterator over a tree's items, in ascending or descending order.
pub struct Iter<'a, K, V, const BACKWARD: bool = false> {
    /// The children still to be visited, for each branch above the current leaf.
    branches: Vec<slice::Iter<'a, Child<K, V>>>,
    items: slice::Iter<'a, (K, V)>,
}

impl<'a, K, V, const BACKWARD: bool> Iter<'a, K, V, BACKWARD> {
    fn advance<T>(items: &mut slice::Iter<'a, T>) -> Option<&'a T> {
        if BACKWARD { items.next_back() } else { items.next() }
    }

    /// Visits the items below `node` next.
    fn descend(&mut self, node: &'a Node<K, V>) {
        match node {
            Node::Leaf(_, leaf) => self.items = leaf.iter(),
            Node::Branch(_, branch) => self.branches.push(branch.iter()),
        }
    }
}

impl<'a, K, V, const BACKWARD: bool> Iterator for Iter<'a, K, V, BACKWARD> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<(&'a K, &'a V)> {
        loop {
            if let Some((key, value)) = Self::advance(&mut self.items) {
                return Some((key, value));
            }
            match Self::advance(self.branches.last_mut()?) {
                Some((_, node)) => self.descend(node),
                None => {
                    self.branches.pop();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
