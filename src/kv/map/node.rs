//! The tree of a map's leaves. Each branch knows the number, bytes and hashes of the fields below it, so
//! ranks, and the removal of any range, take logarithmic time. Clones share what hasn't changed.

use std::hint::black_box;
use std::ops::Range;

use triomphe::Arc;

use super::leaf::{Leaf, MAX_BYTES, Packed, overwrite};
use crate::machine::key::{Key, Sought};
use crate::machine::tree::Seek;

/// The most children of a branch.
const WIDTH: usize = 24;

/// What a leaf takes beside its own bytes: the allocation's head, and its place in a branch.
const LEAF_OVERHEAD_BYTES: u64 = 16 + 64;

#[derive(Clone)]
pub(crate) enum Node {
    Leaf(Packed),
    Branch(Arc<Branch>),
}

#[derive(Clone, Copy)]
pub(super) enum NodeRef<'a> {
    Leaf(Leaf<'a>),
    Branch(&'a Branch),
}

#[derive(Clone)]
pub(crate) struct Branch {
    children: Vec<Child>,
    summary: Summary,
}

#[derive(Clone)]
struct Child {
    /// No field below the child is less, and all fields below its left neighbour are. That of a
    /// branch's first child is never read.
    low: Key,
    node: Node,
    summary: Summary,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Summary {
    pub(super) len: usize,
    pub(super) bytes: u64,
    pub(super) sum: u64,
}

impl<'a> NodeRef<'a> {
    pub(super) fn summary(self) -> Summary {
        match self {
            NodeRef::Leaf(leaf) => {
                Summary { len: leaf.len(), bytes: leaf.0.len() as u64, sum: leaf.sum() }
            }
            NodeRef::Branch(branch) => branch.summary,
        }
    }

    /// The leaf that `choose` leads to, and the rank of its first field. `choose` also gets the rank of
    /// the branch's first field.
    #[inline(always)]
    fn descend(mut self, choose: impl Fn(&Branch, usize) -> usize) -> (Leaf<'a>, usize) {
        let mut first = 0;
        loop {
            let branch = match self {
                NodeRef::Leaf(leaf) => return (leaf, first),
                NodeRef::Branch(branch) => branch,
            };
            let (before, rest) = branch.children.split_at(choose(branch, first));
            first += before.iter().map(|child| child.summary.len).sum::<usize>();
            self = rest[0].node.as_ref();
        }
    }

    /// It is inlined, so that a caller that needs no rank doesn't pay for it.
    #[inline(always)]
    pub(super) fn leaf_of(self, field: &[u8]) -> (Leaf<'a>, usize) {
        let sought = Sought::new(field);
        self.descend(|branch, _| branch.child_of(&sought))
    }

    /// The leaf with the field of this rank, which exists.
    pub(super) fn leaf_at(self, rank: usize) -> (Leaf<'a>, usize) {
        self.descend(|branch, first| branch.child_at(rank - first).0)
    }
}

impl Node {
    pub(super) fn as_ref(&self) -> NodeRef<'_> {
        match self {
            Node::Leaf(packed) => NodeRef::Leaf(Leaf(&packed.slice)),
            Node::Branch(branch) => NodeRef::Branch(branch),
        }
    }

    /// A root with one field.
    pub(crate) fn new(field: &[u8], value: &[u8]) -> Node {
        Node::Leaf(Leaf::EMPTY.with(None, Err(0), field, value).remove(0))
    }

    /// Sets a field below this root.
    pub(crate) fn set(mut self, field: &[u8], value: &[u8]) -> Node {
        let neighbours = self.set_below(&Sought::new(field), field, value);
        if neighbours.is_empty() {
            return self;
        }
        Node::branch([Child::new(Key::new(b""), self)].into_iter().chain(neighbours).collect())
    }

    /// Removes the fields of these ranks, which exist, below this root. `None` if no other is left.
    pub(crate) fn remove(mut self, ranks: Range<usize>) -> Option<Node> {
        if ranks.len() == self.as_ref().summary().len {
            return None;
        }
        self.remove_below(ranks);
        while let Node::Branch(branch) = &self
            && let [only] = &branch.children[..]
        {
            self = only.node.clone();
        }
        Some(self)
    }

    fn branch(children: Vec<Child>) -> Node {
        let mut branch = Branch { children, summary: Summary::default() };
        branch.sum_up();
        Node::Branch(Arc::new(branch))
    }

    /// Returns the node's new right neighbours, if it had no room.
    fn set_below(&mut self, sought: &Sought<'_>, field: &[u8], value: &[u8]) -> Vec<Child> {
        let branch = match self {
            Node::Branch(branch) => make_mut(branch),
            Node::Leaf(packed) => {
                let place = Leaf(&packed.slice).find(field);
                if place.is_ok_and(|at| overwrite(packed, at, value)) {
                    return Vec::new();
                }
                let mut leaves = Leaf(&packed.slice).with(Some(packed), place, field, value);
                let neighbour = |pair: &[Packed]| {
                    Child::new(separator(&pair[0], &pair[1]), Node::Leaf(pair[1].clone()))
                };
                let neighbours = leaves.windows(2).map(neighbour).collect();
                *packed = leaves.swap_remove(0);
                return neighbours;
            }
        };
        let at = branch.child_of(sought);
        let neighbours = branch.change(at, |node| node.set_below(sought, field, value));
        if neighbours.is_empty() {
            return neighbours;
        }
        let end = at + 1 + neighbours.len();
        branch.children.splice(at + 1..at + 1, neighbours);
        branch.merge_around(at..end);
        let right = (branch.children.len() > WIDTH).then(|| branch.children.split_off(WIDTH / 2));
        // Otherwise a branch would keep room for four times its children.
        branch.children.shrink_to_fit();
        branch.sum_up();
        right
            .map(|right| Child::new(right[0].low.clone(), Node::branch(right)))
            .into_iter()
            .collect()
    }

    /// Removes some of the node's fields, but not all.
    fn remove_below(&mut self, ranks: Range<usize>) {
        let branch = match self {
            Node::Branch(branch) => make_mut(branch),
            Node::Leaf(packed) => return *packed = Leaf(&packed.slice).without(ranks),
        };
        let (at, first) = branch.child_at(ranks.start);
        let (within, len) =
            (ranks.start - first..ranks.end - first, branch.children[at].summary.len);
        if within.end <= len && within.len() < len {
            branch.change(at, |node| node.remove_below(within));
            if branch.merge_around(at..at + 1) {
                branch.sum_up();
            }
            return;
        }
        let (mut first, mut before) = (0, 0);
        branch.children.retain_mut(|child| {
            let len = child.summary.len;
            let own = |rank: usize| rank.saturating_sub(first).min(len);
            let own = own(ranks.start)..own(ranks.end);
            first += len;
            before += usize::from(own.start == len);
            if (1..len).contains(&own.len()) {
                child.change(|node| node.remove_below(own.clone()));
            }
            own.len() < len
        });
        branch.merge_around(before..before + 2);
        branch.sum_up();
    }
}

impl Branch {
    fn child_of(&self, field: &Sought<'_>) -> usize {
        // Each step of the search would wait for memory. These reads wait at the same time.
        black_box(self.children.iter().map(|child| child.summary.len).fold(0, usize::wrapping_add));
        self.children[1..].partition_point(|child| field.order(&child.low).is_le())
    }

    /// The child with the field of this rank, which exists, and the rank of the child's first field.
    fn child_at(&self, rank: usize) -> (usize, usize) {
        let (mut at, mut first) = (0, 0);
        while first + self.children[at].summary.len <= rank {
            (at, first) = (at + 1, first + self.children[at].summary.len);
        }
        (at, first)
    }

    /// Changes a child, and updates the summary without reading the others.
    fn change<T>(&mut self, at: usize, change: impl FnOnce(&mut Node) -> T) -> T {
        let (all, child) = (self.summary, &mut self.children[at]);
        let (old, result, new) = (child.summary, child.change(change), child.summary);
        self.summary = Summary {
            len: all.len - old.len + new.len,
            bytes: all.bytes - old.bytes + new.bytes,
            sum: all.sum.wrapping_sub(old.sum).wrapping_add(new.sum),
        };
        result
    }

    fn sum_up(&mut self) {
        self.summary = self.children.iter().fold(Summary::default(), |all, child| Summary {
            len: all.len + child.summary.len,
            bytes: all.bytes + child.summary.bytes,
            sum: all.sum.wrapping_add(child.summary.sum),
        });
    }

    /// Merges these children with their neighbours where two fit into one. Returns whether any did.
    fn merge_around(&mut self, changed: Range<usize>) -> bool {
        let before = self.children.len();
        for right in (changed.start.max(1)..=changed.end.min(self.children.len() - 1)).rev() {
            if let Some(merged) = self.children[right - 1].merged(&self.children[right]) {
                self.children.remove(right);
                self.children[right - 1].change(|node| *node = merged);
            }
        }
        self.children.len() < before
    }
}

impl Child {
    fn new(low: Key, node: Node) -> Child {
        let mut child = Child { low, node, summary: Summary::default() };
        child.change(|_| ());
        child
    }

    fn change<T>(&mut self, change: impl FnOnce(&mut Node) -> T) -> T {
        let result = change(&mut self.node);
        self.summary = self.node.as_ref().summary();
        if let Node::Leaf(_) = self.node {
            self.summary.bytes += LEAF_OVERHEAD_BYTES;
        }
        result
    }

    fn merged(&self, right: &Child) -> Option<Node> {
        // Most neighbours aren't in the processor's cache, and most are too long.
        let bytes = self.summary.bytes + right.summary.bytes;
        if matches!(self.node, Node::Leaf(_)) && bytes > MAX_BYTES as u64 + 2 * LEAF_OVERHEAD_BYTES
        {
            return None;
        }
        match (self.node.as_ref(), right.node.as_ref()) {
            (NodeRef::Leaf(left), NodeRef::Leaf(right)) => left.merged(right).map(Node::Leaf),
            (NodeRef::Branch(left), NodeRef::Branch(branch)) => {
                // Well below the width, so that the next field doesn't split them again.
                (left.children.len() + branch.children.len() <= WIDTH * 2 / 3).then(|| {
                    let mut children = [&left.children[..], &branch.children].concat();
                    children[left.children.len()].low = right.low.clone();
                    Node::branch(children)
                })
            }
            _ => unreachable!("all leaves are equally deep"),
        }
    }
}

/// Copies a branch that a clone shares. As in the store's tree, the reference counts are read first, together.
fn make_mut(branch: &mut Arc<Branch>) -> &mut Branch {
    if !branch.is_unique() {
        let count = |child: &Child| match &child.node {
            Node::Leaf(packed) => Packed::strong_count(packed),
            Node::Branch(branch) => Arc::strong_count(branch),
        };
        black_box(branch.children.iter().map(count).sum::<usize>());
    }
    Arc::make_mut(branch)
}

/// The shortest beginning of the right leaf's first field that is above all fields of the left one.
fn separator(left: &Packed, right: &Packed) -> Key {
    let left = Leaf(&left.slice);
    let ((last, _), (first, _)) = (left.item(left.len() - 1), Leaf(&right.slice).item(0));
    let common = last.iter().zip(first).take_while(|(one, other)| one == other).count();
    Key::new(&first[..=common])
}
