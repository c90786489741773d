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
    /// How many keys were ahead of it at its start.
    expected: usize,
    visited: usize,
}

impl Progress {
    pub(super) const fn begin(keys_ahead: usize) -> Progress {
        Progress { expected: keys_ahead, visited: 0 }
    }

    pub(super) const fn after_page(self, keys: usize) -> Progress {
        Progress { visited: self.visited + keys, ..self }
    }

    /// The progress of two scans that have the same cursor. Neither loses its count, so later scans can't keep an
    /// earlier one from ending.
    pub(super) fn merge(self, other: Progress) -> Progress {
        Progress {
            expected: self.expected.max(other.expected),
            visited: self.visited.max(other.visited),
        }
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
