//! An ordered map whose clones share everything that hasn't changed since.
//!
//! It is a B+ tree with reference-counted nodes. A change copies the nodes on its path that a clone
//! shares, and modifies the others in place. Keys that are inserted in order
//! leave full leaves instead of half-empty ones.

mod floor;
mod ranks;

use std::cmp::Ordering;
use std::hint::black_box;
use std::ops::Bound;
use std::slice;

use arrayvec::ArrayVec;
use triomphe::Arc;

pub(crate) use self::floor::PREFETCHED;
use self::ranks::{items_below, weight_of};

/// The most items of a leaf, and children of a branch. With the store's items of 40 bytes, a node just fits
/// into the 640 bytes that the allocator has for it.
const WIDTH: usize = 15;

/// A node with fewer items is merged with its neighbour, or filled up from it.
const LEAST: usize = WIDTH / 3;

/// A full node is split where the new item goes, but within these bounds. So keys that are inserted
/// in order at many places at once fill their leaves more than half, and random keys fill them
/// nearly as well as if nodes were split in the middle.
const SPLIT: (usize, usize) = (5, 10);

#[derive(Clone, Debug)]
pub(crate) struct Tree<K, V> {
    root: Option<Node<K, V>>,
}

/// With the [weight](Value::weight) of the items below it. That fits beside the variant's tag.
#[derive(Debug)]
enum Node<K, V> {
    Leaf(u32, Arc<Leaf<K, V>>),
    Branch(u32, Arc<Branch<K, V>>),
}

type Leaf<K, V> = ArrayVec<(K, V), WIDTH>;

/// Children, each with the least key below it. The first child's key has no meaning and is never read.
type Branch<K, V> = ArrayVec<Child<K, V>, WIDTH>;

/// What a node contains beside the keys: values or children.
pub(crate) trait Value: Clone {
    /// Reads the reference count that a clone increments, if there is one.
    fn count(&self) -> usize {
        0
    }

    /// How many items it counts for in lengths and ranks.
    fn weight(&self) -> u32 {
        1
    }
}

impl<K, V> Value for Node<K, V> {
    fn count(&self) -> usize {
        match self {
            Node::Leaf(_, leaf) => Arc::strong_count(leaf),
            Node::Branch(_, branch) => Arc::strong_count(branch),
        }
    }
}

/// The items of a node, to be changed. If a clone of the tree shares the node, it is copied first.
///
/// A copy increments the reference count of each item, one after the other, and each count may be
/// anywhere in memory. Reading all of them first lets the processor fetch them at the same time, so
/// that a copy takes a third less (`cargo bench --bench state_size`).
///
/// `Arc` is that of triomphe, which has no weak references. So a plain read tells that nobody shares the
/// node. The standard one needs atomic writes for that, which wait until the memory has answered.
fn make_mut<K: Clone, V: Value>(
    node: &mut Arc<ArrayVec<(K, V), WIDTH>>,
) -> &mut ArrayVec<(K, V), WIDTH> {
    if Arc::strong_count(node) > 1 {
        black_box(node.iter().map(|(_, value)| value.count()).sum::<usize>());
    }
    Arc::make_mut(node)
}

/// What a key can be sought by.
pub(crate) trait Seek<K> {
    /// How `key` compares with the one that is sought.
    fn order(&self, key: &K) -> Ordering;
}

impl<K: Ord> Seek<K> for K {
    fn order(&self, key: &K) -> Ordering {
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

impl<K, V> Clone for Node<K, V> {
    fn clone(&self) -> Node<K, V> {
        match self {
            Node::Leaf(items, leaf) => Node::Leaf(*items, Arc::clone(leaf)),
            Node::Branch(items, branch) => Node::Branch(*items, Arc::clone(branch)),
        }
    }
}

impl<K: Ord + Clone, V: Value> Tree<K, V> {
    pub(crate) const fn len(&self) -> usize {
        if let Some(root) = &self.root { root.items() as usize } else { 0 }
    }

    pub(crate) fn get<Q: Seek<K> + ?Sized>(&self, key: &Q) -> Option<&V> {
        let mut node = self.root.as_ref()?;
        loop {
            match node {
                Node::Leaf(_, leaf) => return Some(&leaf[find(leaf, key).ok()?].1),
                Node::Branch(_, branch) => node = &branch[child(branch, key)].1,
            }
        }
    }

    /// The value must keep its weight.
    pub(crate) fn get_mut<Q: Seek<K> + ?Sized>(&mut self, key: &Q) -> Option<&mut V> {
        let mut node = self.root.as_mut()?;
        loop {
            match node {
                Node::Leaf(_, leaf) => {
                    let leaf = make_mut(leaf);
                    let at = find(leaf, key).ok()?;
                    return Some(&mut leaf[at].1);
                }
                Node::Branch(_, branch) => {
                    let branch = make_mut(branch);
                    let at = child(branch, key);
                    node = &mut branch[at].1;
                }
            }
        }
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        self.alter_leaf(&key.clone(), |items, leaf| {
            *items += value.weight();
            match find(leaf, &key) {
                Err(at) => Some((at, (key, value))),
                Ok(at) => {
                    *items -= std::mem::replace(&mut leaf[at].1, value).weight();
                    None
                }
            }
        });
    }

    /// Has `alter` change the leaf that `key` belongs to, and its weight. An item that it returns is inserted at
    /// the position that comes with it.
    fn alter_leaf<Q: Seek<K> + ?Sized>(
        &mut self,
        key: &Q,
        alter: impl FnOnce(&mut u32, &mut Leaf<K, V>) -> Option<(usize, (K, V))>,
    ) {
        let root = self.root.get_or_insert_with(|| Node::leaf(Leaf::new()));
        if let Some(neighbour) = root.alter_leaf(key, true, alter) {
            let first = (neighbour.0.clone(), self.root.take().expect("it was just split"));
            self.root = Some(Node::branch(Branch::from_iter([first, neighbour])));
        }
    }

    pub(crate) fn remove<Q: Seek<K> + ?Sized>(&mut self, key: &Q) -> Option<V> {
        // If the key doesn't exist, no node may be copied.
        self.get(key)?;
        self.remove_present(key)
    }

    /// The same in half the time, for a key that is known to exist.
    pub(crate) fn remove_present<Q: Seek<K> + ?Sized>(&mut self, key: &Q) -> Option<V> {
        let root = self.root.as_mut()?;
        let removed = root.remove(key)?;
        while let Some(Node::Branch(_, branch)) = &self.root
            && branch.len() <= 1
        {
            let only = branch.first().map(|(_, child)| child.clone());
            self.root = only;
        }
        self.root.take_if(|root| root.len() == 0);
        Some(removed)
    }

    pub(crate) fn first(&self) -> Option<(&K, &V)> {
        self.root.as_ref().map(Node::first).map(|(key, value)| (key, value))
    }

    /// All items in order.
    pub(crate) fn iter(&self) -> Iter<'_, K, V> {
        let mut iter = Iter { branches: Vec::new(), items: [].iter() };
        if let Some(root) = &self.root {
            iter.enter(root);
        }
        iter
    }

    /// The items from this bound on, in order.
    pub(crate) fn from<Q: Seek<K> + ?Sized>(&self, bound: Bound<&Q>) -> Iter<'_, K, V> {
        let (Bound::Included(key) | Bound::Excluded(key)) = bound else { return self.iter() };
        let mut iter = Iter { branches: Vec::new(), items: [].iter() };
        let mut next = self.root.as_ref();
        while let Some(node) = next {
            next = match node {
                Node::Leaf(_, leaf) => {
                    let start = match (find(leaf, key), bound) {
                        (Ok(at), Bound::Excluded(_)) => at + 1,
                        (Ok(at) | Err(at), _) => at,
                    };
                    iter.items = leaf[start..].iter();
                    None
                }
                Node::Branch(_, branch) => {
                    let at = child(branch, key);
                    iter.branches.push(branch[at + 1..].iter());
                    Some(&branch[at].1)
                }
            };
        }
        iter
    }

    /// The items before this key, the last one first; all items if it is `None`.
    pub(crate) fn before<Q: Seek<K> + ?Sized>(&self, key: Option<&Q>) -> Iter<'_, K, V, true> {
        let mut iter = Iter { branches: Vec::new(), items: [].iter() };
        let mut next = self.root.as_ref();
        while let Some(node) = next {
            next = match node {
                Node::Leaf(_, leaf) => {
                    let end = key.map_or(leaf.len(), |key| {
                        find(leaf, key).unwrap_or_else(|would_be| would_be)
                    });
                    iter.items = leaf[..end].iter();
                    None
                }
                Node::Branch(_, branch) => {
                    let at = key.map_or(branch.len() - 1, |key| child(branch, key));
                    iter.branches.push(branch[..at].iter());
                    Some(&branch[at].1)
                }
            };
        }
        iter
    }
}

impl<K: Ord + Clone, V: Value> Node<K, V> {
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

    /// See [`Tree::alter_leaf`]. `is_last` means that no item of the tree comes after this node. If the node
    /// is split, returns its new right neighbour.
    fn alter_leaf<Q: Seek<K> + ?Sized>(
        &mut self,
        key: &Q,
        is_last: bool,
        alter: impl FnOnce(&mut u32, &mut Leaf<K, V>) -> Option<(usize, (K, V))>,
    ) -> Option<Child<K, V>> {
        match self {
            Node::Leaf(items, leaf) => {
                let leaf = make_mut(leaf);
                let (at, item) = alter(items, leaf)?;
                let right = insert(leaf, at, item, is_last)?;
                *items = weight_of(leaf);
                Some((right[0].0.clone(), Node::leaf(right)))
            }
            Node::Branch(items, branch) => {
                let branch = make_mut(branch);
                let at = child(branch, key);
                let is_last = is_last && at + 1 == branch.len();
                *items -= branch[at].1.items();
                let neighbour = branch[at].1.alter_leaf(key, is_last, alter);
                *items += branch[at].1.items();
                let right = insert(branch, at + 1, neighbour?, is_last);
                *items = items_below(branch);
                right.map(|right| (right[0].0.clone(), Node::branch(right)))
            }
        }
    }

    fn remove<Q: Seek<K> + ?Sized>(&mut self, key: &Q) -> Option<V> {
        let (items, removed) = match self {
            Node::Leaf(items, leaf) => {
                let leaf = make_mut(leaf);
                (items, leaf.remove(find(leaf, key).ok()?).1)
            }
            Node::Branch(items, branch) => {
                let branch = make_mut(branch);
                let at = child(branch, key);
                let (low, node) = &mut branch[at];
                let (removed, length) = (node.remove(key)?, node.len());
                if length > 0 && key.order(low).is_eq() {
                    *low = node.first().0.clone();
                }
                match length {
                    0 => drop(branch.remove(at)),
                    _ if length < LEAST && branch.len() > 1 => refill(branch, at.max(1)),
                    _ => {}
                }
                (items, removed)
            }
        };
        *items -= removed.weight();
        Some(removed)
    }

    /// Merges the right neighbour into this node. If not everything fits, returns what is left of
    /// the neighbour.
    fn join(&mut self, low: K, right: Node<K, V>) -> Option<Child<K, V>> {
        match (self, right) {
            (Node::Leaf(items, left), Node::Leaf(_, right)) => {
                let right = balance(make_mut(left), Arc::unwrap_or_clone(right));
                *items = weight_of(left);
                right.map(|right| (right[0].0.clone(), Node::leaf(right)))
            }
            (Node::Branch(items, left), Node::Branch(_, right)) => {
                let mut right = Arc::unwrap_or_clone(right);
                right[0].0 = low;
                let right = balance(make_mut(left), right);
                *items = items_below(left);
                right.map(|right| (right[0].0.clone(), Node::branch(right)))
            }
            _ => unreachable!("all leaves are equally deep"),
        }
    }
}

/// The position of `key` in a leaf, or the one where it would be inserted.
fn find<K, V, Q: Seek<K> + ?Sized>(leaf: &Leaf<K, V>, key: &Q) -> Result<usize, usize> {
    let at = partition_point(leaf, |(other, _)| key.order(other).is_lt());
    match leaf.get(at) {
        Some((other, _)) if key.order(other).is_eq() => Ok(at),
        _ => Err(at),
    }
}

/// The child that `key` belongs to.
fn child<K, V, Q: Seek<K> + ?Sized>(branch: &Branch<K, V>, key: &Q) -> usize {
    partition_point(&branch[1..], |(low, _)| key.order(low).is_le())
}

/// How many items are on the left side: those for which `is_left` is true, which come first.
///
/// Nodes are seldom in the processor's cache. A binary search would wait for memory up to four times, each
/// time for one item. This one waits twice: for every fourth item, and for the three before one of them.
fn partition_point<T>(items: &[T], is_left: impl Fn(&T) -> bool) -> usize {
    let start = 4 * items.chunks_exact(4).filter(|four| is_left(&four[3])).count();
    let end = items.len().min(start + 3);
    start + items[start..end].iter().filter(|item| is_left(item)).count()
}

/// Inserts into a node. If there is no room, splits it and returns the items of its new right
/// neighbour.
fn insert<T>(
    node: &mut ArrayVec<T, WIDTH>,
    at: usize,
    item: T,
    is_last: bool,
) -> Option<ArrayVec<T, WIDTH>> {
    if !node.is_full() {
        node.insert(at, item);
        return None;
    }
    if is_last && at == WIDTH {
        // The keys seem to be inserted in order, so this node stays full.
        return Some(ArrayVec::from_iter([item]));
    }
    let cut = at.clamp(SPLIT.0, SPLIT.1);
    let mut right = ArrayVec::from_iter(node.drain(cut..));
    if at <= cut {
        node.insert(at, item);
    } else {
        right.insert(at - cut, item);
    }
    Some(right)
}

/// Merges the child at `right`, which isn't the first, with the one before it. If they don't fit
/// into one node, both get the same number of items.
fn refill<K: Ord + Clone, V: Value>(branch: &mut Branch<K, V>, right: usize) {
    let (low, node) = branch.remove(right);
    if let Some(rest) = branch[right - 1].1.join(low, node) {
        branch.insert(right, rest);
    }
}

/// Moves all items to the left node. If there are too many, both get half of them.
fn balance<T>(
    left: &mut ArrayVec<T, WIDTH>,
    mut right: ArrayVec<T, WIDTH>,
) -> Option<ArrayVec<T, WIDTH>> {
    let all = left.len() + right.len();
    if all <= WIDTH {
        left.extend(right);
        return None;
    }
    let half = all / 2;
    if left.len() < half {
        left.extend(right.drain(..half - left.len()));
        return Some(right);
    }
    let mut moved = ArrayVec::from_iter(left.drain(half..));
    moved.extend(right);
    Some(moved)
}

/// Items in order, or in reverse order.
pub(crate) struct Iter<'a, K, V, const BACKWARD: bool = false> {
    /// The children still to be visited, for each branch above the present leaf.
    branches: Vec<slice::Iter<'a, Child<K, V>>>,
    items: slice::Iter<'a, (K, V)>,
}

impl<'a, K, V, const BACKWARD: bool> Iter<'a, K, V, BACKWARD> {
    fn step<T>(items: &mut slice::Iter<'a, T>) -> Option<&'a T> {
        if BACKWARD { items.next_back() } else { items.next() }
    }

    /// Visits the items below `node` next.
    fn enter(&mut self, node: &'a Node<K, V>) {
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
            if let Some((key, value)) = Self::step(&mut self.items) {
                return Some((key, value));
            }
            match Self::step(self.branches.last_mut()?) {
                Some((_, node)) => self.enter(node),
                None => drop(self.branches.pop()),
            }
        }
    }
}

#[cfg(test)]
mod tests;
