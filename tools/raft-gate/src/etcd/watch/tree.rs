//! An interval tree that finds the watches that match a key.

use std::collections::BTreeSet;

use bytes::Bytes;
use interavl::IntervalTree;

use super::feed::Serial;
use super::key_range::{KeyBound, WatchRange};

/// The serials (internal ids) of watches, indexed by key range. Watches with the same range share a
/// tree node.
#[derive(Default)]
pub(super) struct WatchTree(IntervalTree<KeyBound, BTreeSet<Serial>>);

impl WatchTree {
    pub(super) fn insert(&mut self, keys: &WatchRange, watch: Serial) {
        self.0.entry(keys.bounds.clone()).or_default().insert(watch);
    }

    pub(super) fn remove(&mut self, keys: &WatchRange, watch: Serial) {
        let Some(watches) = self.0.get_mut(&keys.bounds) else { return };
        watches.remove(&watch);
        if watches.is_empty() {
            self.0.remove(&keys.bounds);
        }
    }

    /// Returns the watches that match any of these keys.
    pub(super) fn matching_watches<'a>(
        &self,
        keys: impl Iterator<Item = &'a Bytes>,
    ) -> BTreeSet<Serial> {
        let mut matches = BTreeSet::new();
        for key in keys {
            for (_, watches) in self.0.iter_overlaps(&WatchRange::single(key).bounds) {
                // A watch is in only one tree node, and a node's watches are added together. So if
                // its first watch is in `matches`, an earlier key has added them all, and the node
                // can be skipped.
                if watches.first().is_some_and(|first| !matches.contains(first)) {
                    matches.extend(watches);
                }
            }
        }
        matches
    }
}
