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
    /// The lowest excess since the last pass started.
    min_excess: u64,
    /// The earliest time for the next pass, unless the excess grows.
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
        // A large excess is removed early, because writes continue during the pass.
        if excess <= self.margin.max(self.room / 2) {
            self.ineffective_passes = 0;
        } else if !self.is_in_pass
            && (self.next_pass_at <= now || excess > self.min_excess + self.margin)
        {
            self.is_in_pass = true;
            self.min_excess = excess;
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
