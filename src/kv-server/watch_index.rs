//! An index of the key ranges that clients watch.

use std::ops::Range;
use std::sync::Arc;

use raft_state::kv::KeyRange;

use super::watches::WatchId;

/// The key ranges of all watches, as an interval tree. It finds the watches on a key without
/// checking every range.
///
/// The tree is implicit in a vector sorted by start key. The middle range is the root, and the
/// ranges before and after it are the two subtrees. Each node records which range in its subtree
/// ends last, so a search can skip subtrees that end before the key.
#[derive(Debug, Default)]
pub(crate) struct WatchIndex {
    ranges: Vec<WatchedRange>,
    /// Whether the ranges are sorted and each [`WatchedRange::max_end_pos`] is up to date.
    is_sorted: bool,
}

#[derive(Debug)]
struct WatchedRange {
    keys: Arc<KeyRange>,
    id: WatchId,
    /// The position of the range that ends last in the subtree rooted at this range.
    max_end_pos: usize,
}

impl WatchIndex {
    pub(crate) fn insert(&mut self, id: WatchId, keys: Arc<KeyRange>) {
        self.ranges.push(WatchedRange { keys, id, max_end_pos: 0 });
        self.is_sorted = false;
    }

    /// Removes all watches for which `keep` returns false.
    pub(crate) fn retain(&mut self, keep: impl Fn(WatchId) -> bool) {
        self.ranges.retain(|range| keep(range.id));
        self.is_sorted = false;
    }

    /// Rebuilds the tree if ranges were added or removed. Call this before
    /// [`WatchIndex::for_each_match`].
    pub(crate) fn rebuild_if_needed(&mut self) {
        if !self.is_sorted {
            self.ranges.sort_unstable_by(|a, b| a.keys.start().cmp(b.keys.start()));
            self.compute_max_end(0..self.ranges.len());
            self.is_sorted = true;
        }
    }

    /// Calls `on_match` for every watch whose range contains `key`.
    pub(crate) fn for_each_match(&self, key: &[u8], on_match: &mut impl FnMut(WatchId)) {
        debug_assert!(self.is_sorted, "the ranges must be sorted");
        self.search_subtree(0..self.ranges.len(), key, on_match);
    }

    fn search_subtree(
        &self,
        subtree: Range<usize>,
        key: &[u8],
        on_match: &mut impl FnMut(WatchId),
    ) {
        if subtree.is_empty() {
            return;
        }
        let (left, root, right) = split_subtree(subtree);
        let range = &self.ranges[root];
        if !self.ends_after(range.max_end_pos, key) {
            return;
        }
        self.search_subtree(left, key, on_match);
        if range.keys.start() <= key {
            if self.ends_after(root, key) {
                on_match(range.id);
            }
            self.search_subtree(right, key, on_match);
        }
    }

    fn ends_after(&self, position: usize, key: &[u8]) -> bool {
        self.ranges[position].keys.end().is_none_or(|end| key < end)
    }

    /// Sets `max_end_pos` for every range in `subtree`, and returns the value for its root.
    fn compute_max_end(&mut self, subtree: Range<usize>) -> Option<usize> {
        if subtree.is_empty() {
            return None;
        }
        let (left, root, right) = split_subtree(subtree);
        let child_max_ends = [self.compute_max_end(left), self.compute_max_end(right)];
        let max_end_pos =
            child_max_ends.into_iter().flatten().fold(root, |max_end_pos, candidate| {
                match self.ranges[max_end_pos].keys.end() {
                    Some(end) if self.ends_after(candidate, end) => candidate,
                    _ => max_end_pos,
                }
            });
        self.ranges[root].max_end_pos = max_end_pos;
        Some(max_end_pos)
    }
}

/// Splits a subtree into its left subtree, root and right subtree.
const fn split_subtree(subtree: Range<usize>) -> (Range<usize>, usize, Range<usize>) {
    let root = subtree.start + (subtree.end - subtree.start) / 2;
    (subtree.start..root, root, root + 1..subtree.end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use raft_server::driver::ClientId;

    use super::*;

    fn arb_ranges() -> impl Strategy<Value = Vec<KeyRange>> {
        let key = || prop::collection::vec(0..4_u8, 0..4);
        let range = (key(), key(), 0..3).prop_map(|(start, end, kind)| match kind {
            0 => KeyRange::key(&start),
            1 => KeyRange::prefix(&start),
            _ => KeyRange::between(&start, &end),
        });
        prop::collection::vec(range, 0..40)
    }

    proptest! {
        #[test]
        fn search_finds_exactly_the_ranges_that_contain_the_key(
            ranges in arb_ranges(),
            keys in prop::collection::vec(prop::collection::vec(0..5_u8, 1..5), 1..20),
            removed_id in 0..40_u64,
        ) {
            let mut index = WatchIndex::default();
            let ids = (0..).map(|i| (ClientId(i % 3), i));
            let mut watches: Vec<(WatchId, KeyRange)> = ids.zip(ranges).collect();
            for (id, keys) in &watches {
                index.insert(*id, Arc::new(keys.clone()));
            }
            index.rebuild_if_needed();
            index.retain(|id| id.1 != removed_id);
            watches.retain(|(id, _)| id.1 != removed_id);
            index.rebuild_if_needed();
            for key in keys {
                let mut matches = Vec::new();
                index.for_each_match(&key, &mut |id| matches.push(id));
                matches.sort_unstable();
                let id_if_matching = |(id, range): &(WatchId, KeyRange)| range.contains(&key).then_some(*id);
                let mut expected: Vec<WatchId> = watches.iter().filter_map(id_if_matching).collect();
                expected.sort_unstable();
                prop_assert_eq!(matches, expected);
            }
        }
    }
}
