//! An index of the key ranges that clients watch.

use std::ops::Range;
use std::sync::Arc;

use raft_state::kv::KeyRange;

use super::watches::WatchId;

/// The ranges of all watches, as an interval tree. It finds the watches of a key without checking
/// each range.
///
/// The ranges are sorted by their first key. The middle one is the root of the tree, and the ranges
/// before and after it are the two subtrees. Each node knows which range of its subtree ends last,
/// so a search skips subtrees that end before the key.
#[derive(Debug, Default)]
pub(crate) struct Interests {
    ranges: Vec<Interest>,
    /// Whether the ranges are sorted and each [`Interest::furthest`] is right.
    is_sorted: bool,
}

#[derive(Debug)]
struct Interest {
    keys: Arc<KeyRange>,
    id: WatchId,
    /// The position of the range that ends last in the subtree whose root this one is.
    furthest: usize,
}

impl Interests {
    pub(crate) fn add(&mut self, id: WatchId, keys: Arc<KeyRange>) {
        self.ranges.push(Interest { keys, id, furthest: 0 });
        self.is_sorted = false;
    }

    /// Removes all watches for which `is_kept` returns false.
    pub(crate) fn retain(&mut self, is_kept: impl Fn(WatchId) -> bool) {
        self.ranges.retain(|interest| is_kept(interest.id));
        self.is_sorted = false;
    }

    /// Builds the tree again if ranges were added or removed. Call this before
    /// [`Interests::find`].
    pub(crate) fn settle(&mut self) {
        if !self.is_sorted {
            self.ranges.sort_unstable_by(|one, other| one.keys.from().cmp(other.keys.from()));
            self.compute_furthest(0..self.ranges.len());
            self.is_sorted = true;
        }
    }

    /// Calls `each` with every watch whose range holds `key`.
    pub(crate) fn find(&self, key: &[u8], each: &mut impl FnMut(WatchId)) {
        debug_assert!(self.is_sorted, "the ranges must be sorted");
        self.find_in(0..self.ranges.len(), key, each);
    }

    fn find_in(&self, subtree: Range<usize>, key: &[u8], each: &mut impl FnMut(WatchId)) {
        if subtree.is_empty() {
            return;
        }
        let (before, root, after) = split(subtree);
        let interest = &self.ranges[root];
        if !self.ends_after(interest.furthest, key) {
            return;
        }
        self.find_in(before, key, each);
        if interest.keys.from() <= key {
            if self.ends_after(root, key) {
                each(interest.id);
            }
            self.find_in(after, key, each);
        }
    }

    fn ends_after(&self, at: usize, key: &[u8]) -> bool {
        self.ranges[at].keys.to().is_none_or(|to| key < to)
    }

    /// Notes for each range which one ends last in its subtree. Returns the one for `subtree`.
    fn compute_furthest(&mut self, subtree: Range<usize>) -> Option<usize> {
        if subtree.is_empty() {
            return None;
        }
        let (before, root, after) = split(subtree);
        let subtrees = [self.compute_furthest(before), self.compute_furthest(after)];
        let furthest = subtrees.into_iter().flatten().fold(root, |furthest, other| {
            match self.ranges[furthest].keys.to() {
                Some(to) if self.ends_after(other, to) => other,
                _ => furthest,
            }
        });
        self.ranges[root].furthest = furthest;
        Some(furthest)
    }
}

/// Splits a subtree into the ranges before its root, the root, and the ranges after it.
const fn split(subtree: Range<usize>) -> (Range<usize>, usize, Range<usize>) {
    let root = subtree.start + (subtree.end - subtree.start) / 2;
    (subtree.start..root, root, root + 1..subtree.end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use raft_server::driver::ClientId;

    use super::*;

    fn ranges() -> impl Strategy<Value = Vec<KeyRange>> {
        let key = || prop::collection::vec(0..4_u8, 0..4);
        let range = (key(), key(), 0..3).prop_map(|(one, other, which)| match which {
            0 => KeyRange::key(&one),
            1 => KeyRange::prefix(&one),
            _ => KeyRange::between(&one, &other),
        });
        prop::collection::vec(range, 0..40)
    }

    proptest! {
        #[test]
        fn a_search_finds_exactly_the_ranges_that_hold_the_key(
            ranges in ranges(),
            keys in prop::collection::vec(prop::collection::vec(0..5_u8, 1..5), 1..20),
            gone in 0..40_u64,
        ) {
            let mut interests = Interests::default();
            let ids = (0..).map(|number| (ClientId(number % 3), number));
            let mut all: Vec<(WatchId, KeyRange)> = ids.zip(ranges).collect();
            for (id, keys) in &all {
                interests.add(*id, Arc::new(keys.clone()));
            }
            interests.settle();
            interests.retain(|id| id.1 != gone);
            all.retain(|(id, _)| id.1 != gone);
            interests.settle();
            for key in keys {
                let mut found = Vec::new();
                interests.find(&key, &mut |id| found.push(id));
                found.sort_unstable();
                let holds = |(id, range): &(WatchId, KeyRange)| range.contains(&key).then_some(*id);
                let mut expected: Vec<WatchId> = all.iter().filter_map(holds).collect();
                expected.sort_unstable();
                prop_assert_eq!(found, expected);
            }
        }
    }
}
