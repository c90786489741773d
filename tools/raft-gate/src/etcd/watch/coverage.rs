//! This file tracks a feed's *coverage*: which keys the shared poll requests, and whether it
//! requests previous values.
//!
//! The poll requests all keys that have the same first byte as a watched key. That set rarely
//! changes, and keeps most writes by other applications away from the gate.
//!
//! The coverage has *grown* if a new watch needs something that the in-flight poll didn't request.
//! The feed then discards that poll's response, and polls the same revisions again.

use bytes::Bytes;
use raft_commands::etcd::{KeySpan, PollRequest};

use super::key_range::WatchRange;

/// How many different bytes a key can begin with.
const BYTE_VALUE_COUNT: usize = 256;

/// The interest in one item that a poll can request: the keys with a given first byte, or previous
/// values.
#[derive(Clone, Copy, Default)]
struct PollInterest {
    /// How many watches need the item.
    watch_count: u32,
    /// Whether the last poll requested the item.
    is_polled: bool,
}

/// Counts what the watches need, and records what the feed's last shared poll requested.
pub(super) struct PollCoverage {
    /// Indexed by the first byte of a key.
    first_bytes: [PollInterest; BYTE_VALUE_COUNT],
    previous_values: PollInterest,
    /// Set when a new watch needs something that the last poll didn't request. The next poll clears
    /// it.
    has_grown: bool,
}

impl Default for PollCoverage {
    fn default() -> PollCoverage {
        let unused = PollInterest::default();
        PollCoverage {
            first_bytes: [unused; BYTE_VALUE_COUNT],
            previous_values: unused,
            has_grown: false,
        }
    }
}

impl PollCoverage {
    /// Counts a new watch.
    pub(super) fn add(&mut self, keys: &WatchRange, prev_kv: bool) {
        let mut has_grown = self.has_grown;
        for interest in self.interests_mut(keys, prev_kv) {
            interest.watch_count += 1;
            has_grown |= !interest.is_polled;
        }
        self.has_grown = has_grown;
    }

    /// Stops counting a watch. The arguments must be those with which it was added.
    pub(super) fn remove(&mut self, keys: &WatchRange, prev_kv: bool) {
        for interest in self.interests_mut(keys, prev_kv) {
            interest.watch_count -= 1;
        }
    }

    /// Whether the response to the last poll may lack something that a watch needs.
    pub(super) fn has_grown(&self) -> bool {
        self.has_grown
    }

    /// Builds a poll for everything that the watches need, starting at revision `from`, and records
    /// what it requests.
    pub(super) fn next_poll(&mut self, from: u64) -> PollRequest {
        // If the coverage has grown, the feed has discarded the last response, and the coverage
        // must not shrink now. Otherwise a watch that is created during each poll and canceled
        // before the next would make the feed discard every response.
        let may_shrink = !self.has_grown;
        self.has_grown = false;
        for interest in self.first_bytes.iter_mut().chain([&mut self.previous_values]) {
            if interest.watch_count > 0 {
                interest.is_polled = true;
            } else if may_shrink {
                interest.is_polled = false;
            }
        }
        let prev_kv = self.previous_values.is_polled;
        // The flag tells the node that these watches are up to date, so no compaction cancels them.
        PollRequest {
            from,
            spans: self.polled_spans(),
            prev_kv,
            is_synced: true,
            with_origins: false,
        }
    }

    /// A span for each run of consecutive first bytes.
    fn polled_spans(&self) -> Vec<KeySpan> {
        let is_polled = |byte: &u8| self.first_bytes[usize::from(*byte)].is_polled;
        let polled_bytes: Vec<u8> = (0..=u8::MAX).filter(is_polled).collect();
        let to_span = |run: &[u8]| {
            // A run up to 255 wraps to the `range_end` "\0", which in etcd means "to the last key".
            let end = run[run.len() - 1].wrapping_add(1);
            KeySpan { key: Bytes::from(vec![run[0]]), range_end: Bytes::from(vec![end]) }
        };
        polled_bytes.chunk_by(|byte, next| byte + 1 == *next).map(to_span).collect()
    }

    /// The interests to which a watch on these keys contributes.
    fn interests_mut(
        &mut self,
        keys: &WatchRange,
        prev_kv: bool,
    ) -> impl Iterator<Item = &mut PollInterest> {
        let first_bytes = keys.first_bytes();
        let start = usize::from(*first_bytes.start());
        let key_interests = self.first_bytes.iter_mut().skip(start).take(first_bytes.len());
        key_interests.chain(prev_kv.then_some(&mut self.previous_values))
    }
}
