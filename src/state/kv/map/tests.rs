//! Tests of map values, with the standard library's `BTreeMap` as the reference model.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

/// Field and value lengths. The larger ones need a four-byte length prefix or a leaf of their own.
const LENGTHS: [usize; 6] = [0, 3, 40, 255, 300, 1200];

fn as_map(root: Option<&MapNode>) -> Map<'_> {
    match root {
        Some(root) => Map { kind: MapKind::Hash, root: root.as_ref() },
        None => Map::empty(MapKind::Hash),
    }
}

fn set_field(root: &mut Option<MapNode>, field: &[u8], value: &[u8]) {
    *root = Some(match root.take() {
        Some(root) => root.set(field, value),
        None => MapNode::new(field, value),
    });
}

/// A map and its reference model, to which the same operations are applied.
#[derive(Clone, Default)]
struct MapWithModel {
    root: Option<MapNode>,
    model: Model,
}

impl MapWithModel {
    fn set(&mut self, field: Vec<u8>, value: Vec<u8>) {
        set_field(&mut self.root, &field, &value);
        self.model.insert(field, value);
    }

    fn remove(&mut self, ranks: Range<usize>) {
        let removed: Vec<_> =
            self.model.keys().take(ranks.end).skip(ranks.start).cloned().collect();
        for field in &removed {
            self.model.remove(field);
        }
        self.root = self.root.take().and_then(|root| root.remove(ranks));
    }

    /// Rebuilds the map in the same way as when a snapshot is loaded.
    fn rebuild(&mut self) {
        let mut builder = MapBuilder::default();
        for (field, value) in &self.model {
            assert!(builder.push(MapKind::Hash, field, value));
        }
        self.root = builder.finish().map(|(_, root)| root);
    }

    fn assert_matches_model(&self) {
        let map = as_map(self.root.as_ref());
        let expected = || self.model.iter().map(|(field, value)| (&field[..], &value[..]));
        assert!(map.iter().eq(expected()));
        assert!(map.iter().rev().eq(expected().rev()));
        let hashes = expected().map(|(field, value)| field_hash(field, value));
        assert_eq!(map.hash_sum(), hashes.fold(0, u64::wrapping_add));
        for (rank, (field, value)) in expected().enumerate().step_by(7) {
            assert_eq!(map.find(field), Ok(rank));
            assert_eq!(map.get(field), Some(value));
            let successor = [field, &[0]].concat();
            assert_eq!(map.rank(&successor), rank + 1);
        }
    }
}

#[test]
fn random_operations_match_model_and_preserve_clones() {
    // Each round also uses the next element of `LENGTHS`.
    for round in 0..LENGTHS.len() {
        let mut rng = StdRng::seed_from_u64(round as u64);
        let mut map = MapWithModel::default();
        let mut earlier_clone = MapWithModel::default();
        for step in 0..8000 {
            let field_count = map.model.len();
            if rng.random_ratio(1, 5) && field_count > 0 {
                let start = rng.random_range(0..field_count);
                let max_removed = if rng.random_ratio(1, 300) { field_count } else { 2 };
                let end = field_count.min(start + rng.random_range(1..=max_removed));
                map.remove(start..end);
            } else {
                let mut field = vec![7; LENGTHS[rng.random_range(0..=round)]];
                // The random suffix is occasionally shorter, so that some fields are prefixes of
                // others.
                field.extend(rng.random::<u16>().to_be_bytes().iter().take(step % 50));
                let value = vec![step as u8; LENGTHS[rng.random_range(0..=round)]];
                map.set(field, value);
            }
            if step % 500 == 0 {
                map.assert_matches_model();
                earlier_clone.assert_matches_model();
                earlier_clone = map.clone();
            }
            if step % 1500 == 0 {
                map.rebuild();
                map.assert_matches_model();
            }
        }
    }
}

#[test]
fn sequential_inserts_fill_leaves_in_both_directions() {
    const FIELD_COUNT: u32 = 10_000;
    // A field and its value take 21 bytes.
    const MAX_BYTES_PER_FIELD: u64 = 28;
    for is_descending in [false, true] {
        let mut root = None;
        // The sequential fields are inserted between two fields that nearly fill a leaf each.
        for field in [b"a", b"z"] {
            set_field(&mut root, field, &[0; 900]);
        }
        for number in 0..FIELD_COUNT {
            let number = if is_descending { u32::MAX - number } else { number };
            let field = [&b"m"[..], &number.to_be_bytes()].concat();
            set_field(&mut root, &field, &[0; 16]);
        }
        let memory_usage = as_map(root.as_ref()).memory_usage();
        assert!(
            memory_usage < u64::from(FIELD_COUNT) * MAX_BYTES_PER_FIELD,
            "descending: {is_descending}"
        );
    }
}

#[test]
fn builder_rejects_unordered_fields_and_mixed_kinds() {
    let mut builder = MapBuilder::default();
    assert!(builder.push(MapKind::Set, b"b", b""));
    assert!(!builder.push(MapKind::Set, b"b", b""));
    assert!(!builder.push(MapKind::Set, b"a", b""));
    assert!(!builder.push(MapKind::Hash, b"c", b""));
    assert!(builder.finish().is_some());
    assert!(builder.finish().is_none());
    assert!(builder.push(MapKind::Hash, b"", b""), "the builder should reset for the next map");
}
