//! A union of key ranges. Transaction validation uses it to detect a put of a key that is also
//! deleted.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use raft_state::kv::KeyRange;

/// Disjoint key ranges, indexed by their start key. Lookups take logarithmic time.
#[derive(Default)]
pub(super) struct KeyRangeSet(BTreeMap<Vec<u8>, RangeEnd>);

/// The exclusive end of a range. In the derived order, `Open` (no upper bound) comes after every
/// key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum RangeEnd {
    Before(Vec<u8>),
    Open,
}

impl RangeEnd {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            RangeEnd::Before(end) => key < end.as_slice(),
            RangeEnd::Open => true,
        }
    }
}

impl KeyRangeSet {
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.containing_range_start(key).is_some()
    }

    pub(super) fn add(&mut self, range: &KeyRange) {
        let end = range.end().map_or(RangeEnd::Open, |end_key| RangeEnd::Before(end_key.to_vec()));
        if end.is_after(range.start()) {
            self.insert(range.start().to_vec(), end);
        }
    }

    pub(super) fn merge(&mut self, other: KeyRangeSet) {
        for (start, end) in other.0 {
            self.insert(start, end);
        }
    }

    /// Inserts a non-empty range, merging it with the ranges that it overlaps.
    fn insert(&mut self, start: Vec<u8>, mut end: RangeEnd) {
        // If the new range starts inside an existing one, extend it to the left, so that the loop
        // merges both.
        let start = self.containing_range_start(&start).cloned().unwrap_or(start);
        while let Some((next_start, _)) = self.0.range::<Vec<u8>, _>(&start..).next()
            && end.is_after(next_start)
        {
            let overlapped_end =
                self.0.remove(&next_start.clone()).expect("the range was just found");
            end = end.max(overlapped_end);
        }
        self.0.insert(start, end);
    }

    fn containing_range_start(&self, key: &[u8]) -> Option<&Vec<u8>> {
        let (start, end) = self.0.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        end.is_after(key).then_some(start)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::etcd::to_key_range;

    #[test]
    fn set_contains_exactly_the_keys_of_its_ranges() {
        let mut rng = SmallRng::seed_from_u64(1);
        for _ in 0..1000 {
            let mut halves = [KeyRangeSet::default(), KeyRangeSet::default()];
            let mut ranges = Vec::new();
            for i in 0..rng.random_range(0..8) {
                let range = to_key_range(&[rng.random_range(0..16)], &[rng.random_range(0..16)]);
                halves[i % 2].add(&range);
                ranges.push(range);
            }
            let [mut set, other] = halves;
            set.merge(other);
            for key in 0..=16 {
                let expected = ranges.iter().any(|range| range.contains(&[key]));
                assert_eq!(set.contains(&[key]), expected, "{key} in {ranges:?}");
            }
        }
    }
}
