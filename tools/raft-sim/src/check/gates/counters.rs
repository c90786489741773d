//! Checks one counter that the clients of gates increment by one and read. Its values are the order of its
//! operations, so they show whether that order agrees with real time, and whether an increment was lost or
//! doubled.

use std::collections::BTreeSet;

/// What the clients know of the counter so far.
#[derive(Debug, Default)]
pub(super) struct CounterHistory {
    /// How many increments were sent and not refused. The counter can't be higher.
    pub(super) max_possible: u64,
    /// The highest value that a client was told.
    pub(super) highest_observed: u64,
    /// The values that increments have returned.
    increment_results: BTreeSet<u64>,
}

impl CounterHistory {
    /// Checks and records that a read has returned `count`. An earlier operation had returned `previous_count`.
    pub(super) fn record_read(&mut self, count: u64, previous_count: u64) -> Result<(), String> {
        self.highest_observed = self.highest_observed.max(count);
        self.check_bounds(count, previous_count)
    }

    /// Checks and records that an increment has returned `count`, which must be unique and above `previous_count`.
    pub(super) fn record_increment(
        &mut self,
        count: u64,
        previous_count: u64,
    ) -> Result<(), String> {
        let is_new = self.increment_results.insert(count);
        if !is_new {
            return Err("another increment has returned that, too".to_owned());
        }
        self.record_read(count, previous_count + 1)
    }

    /// Checks that the counter can have the value `count`, if earlier replies demand at least `min_count`.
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
