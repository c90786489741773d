//! Decides when the node defragments its memory.
//!
//! The *excess* is what the process takes beyond its [estimate](super::memory). Data of other sizes
//! can't use the gaps that deletions leave, so the excess must be gone before new data has used up
//! the *room*, which is what the process may still take.

use std::time::Duration;

use raft_model::Time;

use crate::driver::replica::Replica;

/// An excess of `limit / MARGIN_DIVISOR` is harmless even in a full store.
const MARGIN_DIVISOR: u64 = 32;

/// A process is near its limit with less room than `limit / NEAR_LIMIT_DIVISOR`.
const NEAR_LIMIT_DIVISOR: u64 = 8;

/// The work per iteration, in bytes to copy. This takes a few milliseconds.
const MAX_STEP_BYTES: u64 = 8 << 20;

/// How long the allocator gets to release memory before the next pass. If it releases none,
/// something else is using the memory, and the backoff doubles each time, up to ten minutes.
const BACKOFF: Duration = Duration::from_secs(5);
const MAX_BACKOFF_DOUBLINGS: u32 = 7;

#[derive(Debug, Default)]
pub(super) struct DefragSchedule {
    is_in_pass: bool,
    /// As of the latest sample.
    room: u64,
    margin: u64,
    /// The excess when the last pass started, and the lowest since then.
    initial_excess: u64,
    min_excess: u64,
    /// The lowest usage since the last pass ended.
    min_usage: u64,
    /// The earliest time for the next pass, unless the excess or the process grows again.
    next_pass_at: Time,
    /// The number of consecutive passes without a lasting effect.
    ineffective_passes: u32,
}

impl DefragSchedule {
    /// Starts a pass if the process's memory `usage` calls for one.
    pub(super) fn record_usage(&mut self, now: Time, usage: u64, estimate: u64, limit: u64) {
        let excess = usage.saturating_sub(estimate);
        self.room = limit.saturating_sub(usage);
        self.margin = limit / MARGIN_DIVISOR;
        self.min_excess = self.min_excess.min(excess);
        self.min_usage = if self.is_in_pass { usage } else { self.min_usage.min(usage) };
        // If a pass hasn't helped, the excess may be something else that grows, such as a log in
        // memory. Only near the limit is another pass worth trying at once. There, any growth is
        // reason enough: deletions during and after a pass can make a useful one look useless.
        let has_helped = self.min_excess + self.margin / 2 < self.initial_excess;
        let has_excess_grown = excess > self.min_excess + self.margin;
        let is_retry_due = if self.room < limit / NEAR_LIMIT_DIVISOR {
            has_excess_grown || usage > self.min_usage + self.margin
        } else {
            has_excess_grown && has_helped
        };
        // A large excess is removed early, because writes continue during the pass.
        if excess <= self.margin.max(self.room / 2) {
            self.ineffective_passes = 0;
        } else if !self.is_in_pass && (self.next_pass_at <= now || is_retry_due) {
            self.is_in_pass = true;
            (self.initial_excess, self.min_excess, self.min_usage) = (excess, excess, usage);
        }
    }

    /// Whether a pass is active and can proceed. A snapshot, a scan or an executor job retains the
    /// blocks that the pass has copied, so the pass waits for them once it lacks the room.
    pub(super) fn can_step(&self, replica: &Replica) -> bool {
        self.is_in_pass && replica.machine().duplicated_bytes() as u64 <= self.room / 2
    }

    pub(super) fn step(&mut self, now: Time, replica: &mut Replica) {
        if replica.defragment(self.margin.min(MAX_STEP_BYTES) as usize).is_continue() {
            self.is_in_pass = false;
            self.next_pass_at =
                now + BACKOFF * (1 << self.ineffective_passes.min(MAX_BACKOFF_DOUBLINGS));
            self.ineffective_passes += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_ends_the_backoff_only_if_passes_help_or_the_limit_is_near() {
        for (usages, expected) in
            [([2000, 2200], false), ([1500, 2200], true), ([2000, 2900], true)]
        {
            let mut schedule = DefragSchedule::default();
            schedule.record_usage(Time::ZERO, 2000, 1000, 3200);
            assert!(schedule.is_in_pass);
            (schedule.is_in_pass, schedule.next_pass_at) = (false, Time::ZERO + BACKOFF);
            usages
                .into_iter()
                .for_each(|usage| schedule.record_usage(Time::ZERO, usage, 1000, 3200));
            assert_eq!(schedule.is_in_pass, expected, "{usages:?}");
        }
    }
}
