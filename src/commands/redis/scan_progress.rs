//! Makes `SCAN` end.
//!
//! A scan goes through the keys in order, so it would never end if keys were added ahead of it faster than it
//! advances. It can't skip the keys that were created since its start: a key that `RENAME` or a transaction has
//! replaced looks new, although it was never absent. Instead, its pages grow until it overtakes the writers.
//!
//! Only the sizes of pages depend on the progress. So it needn't fit into the cursor: the leader
//! [caches](super::cursors) it, and a new leader counts from where the scan continues.

/// The most keys of an ordinary page. A script can `unpack` so many.
pub(super) const MAX_PAGE_KEYS: usize = 4096;

/// How far a scan has got.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct ScanProgress {
    /// A hash of the first key of its range. Scans of other databases or prefixes can have the same cursor.
    range_hash: u64,
    /// How many keys were ahead of it at its start.
    expected_keys: usize,
    visited_keys: usize,
    /// Whether keys were added ahead of it since.
    has_range_grown: bool,
}

impl ScanProgress {
    /// The progress before a page: the cached one if it belongs to this range, or else a new one.
    pub(super) fn resume(
        cached: Option<ScanProgress>,
        range_hash: u64,
        keys_ahead: usize,
    ) -> ScanProgress {
        match cached.filter(|cached| cached.range_hash == range_hash) {
            Some(cached) => {
                ScanProgress { has_range_grown: keys_ahead > cached.remaining_keys(), ..cached }
            }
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

    /// The progress that stays if a `newer` scan gets the same cursor. This one may have been abandoned, so it stays
    /// only if the later one would keep it from ending.
    pub(super) const fn merge(self, newer: ScanProgress) -> ScanProgress {
        let is_needed = self.has_range_grown && self.remaining_keys() < newer.remaining_keys();
        if is_needed && self.range_hash == newer.range_hash { self } else { newer }
    }

    const fn remaining_keys(self) -> usize {
        self.expected_keys.saturating_sub(self.visited_keys)
    }

    /// How many keys the next page visits, if the client has asked for `count`.
    pub(super) fn page_size(self, count: usize, keys_ahead: usize) -> usize {
        match self.visited_keys.checked_sub(self.expected_keys) {
            None => count.min(MAX_PAGE_KEYS),
            // Even a whole pass with full pages hasn't reached the end. Probably the client adds a key for each
            // that it gets, so only a page with all of them will.
            Some(extra_keys) if extra_keys >= self.expected_keys.max(keys_ahead) => keys_ahead,
            Some(_) => MAX_PAGE_KEYS,
        }
    }
}
