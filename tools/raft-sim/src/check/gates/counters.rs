//! Checks one counter that clients of gates increment by one and read. The returned values reveal
//! the order of the operations, so they show whether that order is consistent with real time, and
//! whether an increment was lost or applied twice.

use std::collections::BTreeSet;

/// What the clients have observed of one counter so far.
#[derive(Debug, Default)]
pub(super) struct CounterHistory {
    /// The number of increments that were sent and not rejected, which is an upper bound on the
    /// counter.
    pub(super) max_possible: u64,
    /// The highest value that any client has observed.
    pub(super) highest_observed: u64,
    /// The values that increments have returned.
    increment_results: BTreeSet<u64>,
}

impl CounterHistory {
    /// Checks and records that a read returned `count`, after an earlier operation had returned
    /// `previous_count`.
    pub(super) fn record_read(&mut self, count: u64, previous_count: u64) -> Result<(), String> {
        self.highest_observed = self.highest_observed.max(count);
        self.check_bounds(count, previous_count)
    }

    /// Checks and records that an increment returned `count`, which must be unique and greater than
    /// `previous_count`.
    pub(super) fn record_increment(
        &mut self,
        count: u64,
        previous_count: u64,
    ) -> Result<(), String> {
        let is_new = self.increment_results.insert(count);
        if !is_new {
            return Err("another increment returned the same value".to_owned());
        }
        self.record_read(count, previous_count + 1)
    }

    /// Checks that `min_count <= count <= max_possible`, where `min_count` follows from earlier
    /// replies.
    pub(super) fn check_bounds(&self, count: u64, min_count: u64) -> Result<(), String> {
        if count < min_count {
            return Err(format!("after earlier replies it must be at least {min_count}"));
        }
        if count > self.max_possible {
            return Err(format!("only {} increments can have taken effect", self.max_possible));
        }
        Ok(())
    }
}
