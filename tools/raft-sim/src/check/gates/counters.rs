//! Checks one counter that the clients of gates increment by one and read. Its values are the order of its
//! operations, so they show whether that order agrees with real time, and whether an increment was lost or
//! doubled.

use std::collections::BTreeSet;

/// What the clients know of the counter so far.
#[derive(Debug, Default)]
pub(super) struct Counts {
    /// How many increments were sent and not refused. The counter can't be higher.
    pub(super) possible: u64,
    /// The highest value that a client was told.
    pub(super) highest_observed: u64,
    /// The values that increments have returned.
    returned: BTreeSet<u64>,
}

impl Counts {
    /// Checks and records that a read has returned `count`. An earlier operation had returned `known`.
    pub(super) fn take_read(&mut self, count: u64, known: u64) -> Result<(), String> {
        self.highest_observed = self.highest_observed.max(count);
        self.check_bounds(count, known)
    }

    /// Checks and records that an increment has returned `count`, which must be unique and above `known`.
    pub(super) fn take_increment(&mut self, count: u64, known: u64) -> Result<(), String> {
        let is_new = self.returned.insert(count);
        if !is_new {
            return Err("another increment has returned that, too".to_owned());
        }
        self.take_read(count, known + 1)
    }

    /// Checks that the counter can have the value `count`, if earlier replies demand at least `least`.
    pub(super) fn check_bounds(&self, count: u64, least: u64) -> Result<(), String> {
        if count < least {
            return Err(format!("after earlier replies it must be at least {least}"));
        }
        if count > self.possible {
            return Err(format!("only {} increments can have taken effect", self.possible));
        }
        Ok(())
    }
}
