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
pub(super) struct Progress {
    /// A hash of the first key of its range. Scans of other databases or prefixes can have the same cursor.
    range: u64,
    /// How many keys were ahead of it at its start.
    expected: usize,
    visited: usize,
    /// Whether keys were added ahead of it since.
    is_chasing: bool,
}

impl Progress {
    /// The progress before a page: the cached one if it belongs to this range, or else a new one.
    pub(super) fn resume(cached: Option<Progress>, range: u64, keys_ahead: usize) -> Progress {
        match cached.filter(|cached| cached.range == range) {
            Some(cached) => Progress { is_chasing: keys_ahead > cached.keys_left(), ..cached },
            None => Progress { range, expected: keys_ahead, visited: 0, is_chasing: false },
        }
    }

    pub(super) const fn after_page(self, keys: usize) -> Progress {
        Progress { visited: self.visited + keys, ..self }
    }

    /// The progress that stays if a `later` scan gets the same cursor. This one may have been abandoned, so it stays
    /// only if the later one would keep it from ending.
    pub(super) const fn merge(self, later: Progress) -> Progress {
        let is_needed = self.is_chasing && self.keys_left() < later.keys_left();
        if is_needed && self.range == later.range { self } else { later }
    }

    const fn keys_left(self) -> usize {
        self.expected.saturating_sub(self.visited)
    }

    /// How many keys the next page visits, if the client has asked for `count`.
    pub(super) fn page_keys(self, count: usize, keys_ahead: usize) -> usize {
        match self.visited.checked_sub(self.expected) {
            None => count.min(MAX_PAGE_KEYS),
            // Even a whole pass with full pages hasn't reached the end. Probably the client adds a key for each
            // that it gets, so only a page with all of them will.
            Some(added) if added >= self.expected.max(keys_ahead) => keys_ahead,
            Some(_) => MAX_PAGE_KEYS,
        }
    }
}
