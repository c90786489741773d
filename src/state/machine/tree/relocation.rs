//! Walks a tree to [relocate](crate::machine::relocation) its nodes and items, and to merge its
//! sparse nodes.

use std::ops::ControlFlow;

use super::{
    NODE_CAPACITY, Node, Tree, TreeValue, child_index, make_mut, partition_point,
    rebalance_children,
};
use crate::machine::key::Key;
use crate::machine::relocation::Relocator;

/// Searching a large tree takes about as long as copying this many bytes.
const SEARCH_COST_BYTES: usize = 2048;

/// Where a pass continues in a tree. It is a key, so the tree may change between the steps.
#[derive(Debug, Default)]
pub(crate) enum TreeCursor<K> {
    #[default]
    Start,
    At(K),
    End,
}

impl<K: Ord + Clone, V: TreeValue> Tree<K, V> {
    /// Relocates the nodes from `cursor` on, and breaks when the step is over. `visit` relocates
    /// what an item points to, without changing its order or weight. If it breaks, the next step
    /// starts with the same item.
    pub(crate) fn relocate(
        &mut self,
        cursor: &mut TreeCursor<K>,
        relocator: &mut Relocator,
        mut visit: impl FnMut(&mut K, &mut V, &mut Relocator) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let from = match cursor {
            TreeCursor::Start => None,
            TreeCursor::At(key) => Some(&*key),
            TreeCursor::End => return ControlFlow::Continue(()),
        };
        let stopped_at = self
            .root
            .as_mut()
            .and_then(|root| root.relocate(from, relocator, &mut visit).break_value());
        *cursor = stopped_at.map_or(TreeCursor::End, TreeCursor::At);
        match cursor {
            TreeCursor::End => ControlFlow::Continue(()),
            _ => ControlFlow::Break(()),
        }
    }

    /// Like [`Tree::relocate`], for a `visit` that always finishes its item.
    pub(crate) fn relocate_each(
        &mut self,
        cursor: &mut TreeCursor<K>,
        relocator: &mut Relocator,
        mut visit: impl FnMut(&mut K, &mut V, &mut Relocator),
    ) -> ControlFlow<()> {
        self.relocate(cursor, relocator, |key, value, relocator| {
            visit(key, value, relocator);
            ControlFlow::Continue(())
        })
    }

    /// Replaces an item and also its key, so that the tree no longer holds the key's old block.
    pub(crate) fn reinsert(&mut self, key: K, value: V, relocator: &mut Relocator) {
        relocator.charge(2 * SEARCH_COST_BYTES);
        self.remove_existing(&key).expect("the item exists");
        self.insert(key, value);
    }
}

impl<V: TreeValue> Tree<Key, V> {
    /// Makes a copy of one of the tree's keys share the block of the tree's own.
    pub(crate) fn share_key(&self, key: &mut Key, relocator: &mut Relocator) {
        if let Key::Heap(_) = key {
            relocator.charge(SEARCH_COST_BYTES);
            if let Some((own_key, _)) = self.floor(key).filter(|(own_key, _)| *own_key == key) {
                *key = own_key.clone();
            }
        }
    }
}

impl<K: Ord + Clone, V: TreeValue> Node<K, V> {
    /// Starts at the [floor](super::floor) of `from`, and breaks with the key of the first
    /// unfinished item.
    fn relocate(
        &mut self,
        mut from: Option<&K>,
        relocator: &mut Relocator,
        visit: &mut impl FnMut(&mut K, &mut V, &mut Relocator) -> ControlFlow<()>,
    ) -> ControlFlow<K> {
        match self {
            Node::Leaf(_, leaf) => {
                relocator.relocate(leaf);
                let leaf = make_mut(leaf);
                let end = from.map_or(0, |from| partition_point(leaf, |(key, _)| key <= from));
                for (key, value) in &mut leaf[end.saturating_sub(1)..] {
                    relocator.check_budget().map_break(|()| key.clone())?;
                    visit(key, value, relocator).map_break(|()| key.clone())?;
                    relocator.finish_item();
                }
            }
            Node::Branch(_, branch) => {
                relocator.relocate(branch);
                let branch = make_mut(branch);
                let mut index = from.map_or(0, |from| child_index(branch, from));
                while index < branch.len() {
                    // Deletions may leave nodes a third full, which wastes as much as gaps do.
                    while let [(_, left), (_, right), ..] = &branch[index..]
                        && left.len() + right.len() <= NODE_CAPACITY
                        && branch.len() > 2
                    {
                        rebalance_children(branch, index + 1);
                    }
                    let (min_key, child) = &mut branch[index];
                    let flow = child.relocate(from.take(), relocator, visit);
                    // The branch shares this key's block, which may have moved.
                    *min_key = child.first().0.clone();
                    flow?;
                    index += 1;
                }
            }
        }
        ControlFlow::Continue(())
    }
}
