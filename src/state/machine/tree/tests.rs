//! Tests the tree against the standard library's `BTreeMap`.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::machine::relocation::Relocator;

impl TreeValue for usize {}

impl<V: TreeValue> Tree<u32, V> {
    /// Checks the tree's invariants, and returns the fill factor of its leaves.
    fn check_invariants(&self) -> f64 {
        let mut leaf_count = 0;
        if let Some(root) = &self.root {
            root.check_invariants(None, None, &mut leaf_count);
            assert!(matches!(root, Node::Leaf(..)) || root.len() > 1);
        }
        assert_eq!(self.iter().count(), self.len());
        for (rank, (key, _)) in self.iter().enumerate() {
            assert_eq!(self.rank(key), rank);
            assert_eq!(self.nth(rank).map(|((found, _), _)| found), Some(key));
        }
        assert!(self.nth(self.len()).is_none());
        self.len() as f64 / (leaf_count * NODE_CAPACITY).max(1) as f64
    }
}

impl<V: TreeValue> Node<u32, V> {
    /// Checks the subtree's invariants, and returns its height. Its first key must equal `min_key`,
    /// and all its keys must be below `upper_bound`.
    fn check_invariants(
        &self,
        min_key: Option<u32>,
        upper_bound: Option<u32>,
        leaf_count: &mut usize,
    ) -> usize {
        assert!(self.len() > 0);
        match self {
            Node::Leaf(_, leaf) => {
                *leaf_count += 1;
                assert!(leaf.is_sorted_by(|left, right| left.0 < right.0));
                assert!(min_key.is_none_or(|min_key| min_key == leaf[0].0));
                assert!(upper_bound.is_none_or(|upper_bound| leaf[leaf.len() - 1].0 < upper_bound));
                0
            }
            Node::Branch(_, branch) => {
                let boundaries: Vec<Option<u32>> = [min_key]
                    .into_iter()
                    .chain(branch[1..].iter().map(|(min_key, _)| Some(*min_key)))
                    .chain([upper_bound])
                    .collect();
                let mut children = branch.iter().zip(boundaries.windows(2));
                let heights: Vec<usize> = children
                    .by_ref()
                    .map(|((_, node), bounds)| {
                        node.check_invariants(bounds[0], bounds[1], leaf_count)
                    })
                    .collect();
                assert!(heights.iter().all(|height| *height == heights[0]));
                heights[0] + 1
            }
        }
    }
}

impl TreeValue for u32 {}

fn build_tree(keys: impl IntoIterator<Item = u32>) -> Tree<u32, u32> {
    let mut tree = Tree::default();
    for key in keys {
        tree.insert(key, key);
    }
    tree
}

/// Maps consecutive keys to a pseudo-random order (multiplicative hashing).
fn scramble(key: u32) -> u32 {
    key.wrapping_mul(2_654_435_761)
}

#[test]
fn leaves_are_well_filled_for_any_insertion_order() {
    let fill_factor = |keys: &mut dyn Iterator<Item = u32>| build_tree(keys).check_invariants();
    // Ascending, descending, 100 interleaved ascending sequences, and pseudo-random.
    assert!(fill_factor(&mut (0..10_000)) > 0.99);
    assert!(fill_factor(&mut (0..10_000).rev()) > 0.62);
    assert!(fill_factor(&mut (0..10_000).map(|key| key % 100 * 1000 + key / 100)) > 0.6);
    assert!(fill_factor(&mut (0..10_000).map(|key| scramble(key) ^ key >> 3)) > 0.6);
}

#[test]
fn tree_shrinks_to_empty_for_any_removal_order() {
    let keys: Vec<u32> = (0..5000).map(scramble).collect();
    let sorted = |mut keys: Vec<u32>| {
        keys.sort_unstable();
        keys
    };
    let reversed = sorted(keys.clone()).into_iter().rev().collect();
    for order in [keys.clone(), sorted(keys.clone()), reversed] {
        let mut tree = build_tree(keys.iter().copied());
        for (index, key) in order.into_iter().enumerate() {
            assert_eq!(tree.remove(&key), Some(key));
            assert_eq!(tree.remove(&key), None);
            if index % 100 == 0 && tree.len() > 100 {
                assert!(tree.check_invariants() > 0.3);
            }
        }
        assert!(tree.root.is_none());
    }
}

#[test]
fn sequential_inserts_fill_leaves_and_allow_updates() {
    // A node holds 15 items, so the tree gains a level after 15 and after 225 keys.
    for key_count in [0, 1, 15, 16, 225, 226, 5000] {
        let mut tree = build_tree((0..key_count).map(|key| key * 2));
        assert_eq!(tree.len(), key_count as usize);
        assert!(key_count < 256 || tree.check_invariants() > 0.93);
        assert!(tree.iter().map(|(key, _)| *key).eq((0..key_count).map(|key| key * 2)));
        for key in 0..key_count {
            tree.insert(key * 2 + 1, 0);
            assert_eq!(tree.remove(&(key * 2)), Some(key * 2));
        }
        tree.check_invariants();
        assert!(tree.iter().map(|(key, _)| *key).eq((0..key_count).map(|key| key * 2 + 1)));
    }
}

#[derive(Clone, Copy, Debug)]
enum TreeOp {
    Insert(u32),
    Remove(u32),
    /// Inserts consecutive keys: `InsertRun(first key, count)`.
    InsertRun(u32, u32),
    RemoveRun(u32, u32),
    Update(u32),
    Clone,
}

fn arb_ops() -> impl Strategy<Value = Vec<TreeOp>> {
    let key = || 0..2000_u32;
    let op = prop_oneof![
        8 => key().prop_map(TreeOp::Insert),
        6 => key().prop_map(TreeOp::Remove),
        3 => (key(), 1..200_u32).prop_map(|(from, count)| TreeOp::InsertRun(from, count)),
        2 => (key(), 1..200_u32).prop_map(|(from, count)| TreeOp::RemoveRun(from, count)),
        2 => key().prop_map(TreeOp::Update),
        1 => Just(TreeOp::Clone),
    ];
    prop::collection::vec(op, 1..60)
}

type Model = BTreeMap<u32, usize>;

fn apply_op(tree: &mut Tree<u32, usize>, model: &mut Model, new_value: usize, op: TreeOp) {
    match op {
        TreeOp::Insert(key) => {
            tree.insert(key, new_value);
            model.insert(key, new_value);
        }
        TreeOp::Remove(key) => assert_eq!(tree.remove(&key), model.remove(&key)),
        TreeOp::InsertRun(from, count) => {
            (from..from + count).for_each(|key| tree.insert(key, new_value));
            model.extend((from..from + count).map(|key| (key, new_value)));
        }
        TreeOp::RemoveRun(from, count) => {
            for key in from..from + count {
                assert_eq!(tree.remove(&key), model.remove(&key));
            }
        }
        TreeOp::Update(key) => {
            let value = tree.get_mut(&key).map(|value| std::mem::replace(value, new_value));
            assert_eq!(value, model.get_mut(&key).map(|value| std::mem::replace(value, new_value)));
        }
        TreeOp::Clone => {}
    }
}

fn assert_matches_model(tree: &Tree<u32, usize>, model: &Model) {
    tree.check_invariants();
    assert!(tree.iter().eq(model.iter()));
    assert_eq!(tree.first(), model.first_key_value());
    assert!(tree.iter_before::<u32>(None).eq(model.iter().rev()));
    for key in (0..2200).step_by(17) {
        assert!(tree.iter_before(Some(&key)).eq(model.range(..key).rev()));
        assert_eq!(tree.get(&key), model.get(&key));
        assert_eq!(tree.floor(&key), model.range(..=key).next_back());
        for bound in [Bound::Included(&key), Bound::Excluded(&key)] {
            assert!(tree.iter_from(bound).eq(model.range((bound, Bound::Unbounded))));
        }
    }
}

proptest! {
    #[test]
    fn random_operations_match_model_and_preserve_clones(ops in arb_ops()) {
        let (mut tree, mut model) = (Tree::default(), Model::new());
        let mut clones = Vec::new();
        for (index, op) in ops.into_iter().enumerate() {
            apply_op(&mut tree, &mut model, index, op);
            prop_assert_eq!(tree.len(), model.len());
            if matches!(op, TreeOp::Clone) {
                clones.push((tree.clone(), model.clone()));
            }
        }
        assert_matches_model(&tree, &model);
        for (tree, model) in &clones {
            assert_matches_model(tree, model);
        }
    }
}

#[test]
fn bulk_loaded_tree_has_full_leaves_and_can_be_emptied_in_reverse() {
    // Around the lengths at which a tree needs another level.
    for key_count in (0..260).chain(3370..3400) {
        let mut builder = TreeBuilder::default();
        (0..key_count).for_each(|key| builder.push(key, key));
        let mut tree = builder.finish();
        let fill_factor = tree.check_invariants();
        assert!(key_count < 225 || fill_factor > 0.93);
        assert!(tree.iter().map(|(key, _)| *key).eq(0..key_count));
        for key in (0..key_count).rev() {
            assert_eq!(tree.replace(&key, key, key + 1), Some((key, key)));
            assert_eq!(tree.remove(&key), Some(key + 1));
        }
        assert!(tree.root.is_none());
    }
}

#[test]
fn relocation_merges_sparse_leaves_and_keeps_invariants() {
    let mut tree = build_tree((0..10_000).map(scramble));
    (0..10_000).filter(|key| key % 3 > 0).for_each(|key| _ = tree.remove(&scramble(key)));
    let (original, mut visited) = (tree.clone(), Vec::new());
    let (mut cursor, mut relocator) = (TreeCursor::Start, Relocator::default());
    while !matches!(cursor, TreeCursor::End) {
        relocator.start_step(10_000);
        _ = tree.relocate_each(&mut cursor, &mut relocator, |key, _, _| visited.push(*key));
    }
    assert!(tree.iter().eq(original.iter()) && tree.iter().map(|(key, _)| key).eq(&visited));
    assert!(tree.check_invariants() > 1.15 * original.check_invariants());
}
