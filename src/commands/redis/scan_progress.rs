//! Ensures that `SCAN` terminates.
//!
//! A scan visits the keys in order, so it would never finish if keys were added ahead of it faster
//! than it advances. It can't skip the keys created since it started: a key that `RENAME` or a
//! transaction has replaced looks new, although it was never absent. Instead, its pages grow until
//! it overtakes the writers.
//!
//! The progress only affects page sizes, so it needn't fit into the cursor: the leader
//! [caches](super::cursors) it, and a new leader starts counting where the scan resumes.

/// The maximum number of keys in a normal page. A script can `unpack` this many.
pub(super) const MAX_PAGE_KEYS: usize = 4096;

/// How far a scan has advanced.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct ScanProgress {
    /// A hash of the first key of the scanned range. Scans of other databases or prefixes can have
    /// the same cursor.
    range_hash: u64,
    /// The number of keys that were ahead of the scan when it started.
    expected_keys: usize,
    visited_keys: usize,
    /// Whether keys have been added ahead of the scan since it started.
    has_range_grown: bool,
}

impl ScanProgress {
    /// Returns the cached progress if it belongs to this range, and otherwise starts counting anew.
    pub(super) fn resume(
        cached: Option<ScanProgress>,
        range_hash: u64,
        keys_ahead: usize,
    ) -> ScanProgress {
        match cached.filter(|cached| cached.range_hash == range_hash) {
            Some(cached) => ScanProgress {
                has_range_grown: keys_ahead > cached.take_remaining_keys(),
                ..cached
            },
            None => ScanProgress {
                range_hash,
                expected_keys: keys_ahead,
                visited_keys: 0,
                has_range_grown: false,
            },
        }
    }

    pub(super) const fn after_page(self, key_count: usize) -> ScanProgress {
        ScanProgress { visited_keys: self.visited_keys + key_count, ..self }
    }

    /// Chooses the progress to keep when a `newer` scan gets the same cursor. This scan may have
    /// been abandoned, so its progress is kept only if replacing it would prevent the scan from
    /// terminating.
    pub(super) const fn merge(self, newer: ScanProgress) -> ScanProgress {
        let must_keep =
            self.has_range_grown && self.take_remaining_keys() < newer.take_remaining_keys();
        if must_keep && self.range_hash == newer.range_hash { self } else { newer }
    }

    const fn take_remaining_keys(self) -> usize {
        self.expected_keys.saturating_sub(self.visited_keys)
    }

    /// Returns how many keys the next page visits, if the client requested `count`.
    pub(super) fn page_size(self, count: usize, keys_ahead: usize) -> usize {
        match self.visited_keys.checked_sub(self.expected_keys) {
            None => count.min(MAX_PAGE_KEYS),
            // Even an extra pass with full pages hasn't reached the end. The client probably adds a
            // key for each one that it receives, so only a page with all remaining keys can finish
            // the scan.
            Some(extra_keys) if extra_keys >= self.expected_keys.max(keys_ahead) => keys_ahead,
            Some(_) => MAX_PAGE_KEYS,
        }
    }
}
