//! Shares the disk between the log and the snapshot that is being written.
//!
//! The log isn't shortened before the snapshot is complete, so it may grow only by an *allowance*
//! meanwhile. It gets a part of that at once, and earns the rest with the steps of the snapshot:
//!
//! | The log has used | The snapshot | The log |
//! |---|---|---|
//! | up to half of what it has earned | pauses after each step | is written |
//! | more | doesn't pause | is written |
//! | more than it has earned | doesn't pause | waits for the next steps |
//!
//! One long write can put the log in debt for many steps. So the log lets its entries go after a
//! [short time](super::log::Yielding), and the debt slows the following ones down.

use std::time::Duration;

use super::files::STEP_BYTES;
use crate::model::Time;

/// The log gets this part of its allowance at once.
const FIRST_PART: u64 = 4;

/// The log doesn't wait for a step that takes longer. Otherwise it wouldn't notice that the disk is
/// stalled.
const MAX_WAIT: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug)]
pub(super) struct SnapshotPace {
    bytes_per_step: u64,
    earned_bytes: u64,
    used_bytes: u64,
    /// When the last step ended; `None` before the first one, which itself waits for the log.
    stepped_at: Option<Time>,
}

impl SnapshotPace {
    /// For a snapshot of about `snapshot_bytes`. If it gets longer, the log continues to earn.
    pub(super) fn new(allowance: u64, snapshot_bytes: u64) -> SnapshotPace {
        // The file is written, and then read back.
        let steps = 2 * snapshot_bytes.div_ceil(STEP_BYTES).max(1);
        let earned_bytes = allowance / FIRST_PART;
        let bytes_per_step = (allowance - earned_bytes) / steps;
        SnapshotPace { bytes_per_step, earned_bytes, used_bytes: 0, stepped_at: None }
    }

    pub(super) const fn stepped(&mut self, now: Time) {
        self.earned_bytes = self.earned_bytes.saturating_add(self.bytes_per_step);
        self.stepped_at = Some(now);
    }

    pub(super) const fn log_grew(&mut self, bytes: u64) {
        if self.stepped_at.is_some() {
            self.used_bytes += bytes;
        }
    }

    pub(super) const fn snapshot_may_pause(&self) -> bool {
        self.used_bytes <= self.earned_bytes / 2
    }

    /// Until when the log waits, unless a step ends before.
    pub(super) fn log_waits_until(&self, now: Time) -> Option<Time> {
        let until = self.stepped_at? + MAX_WAIT;
        (self.log_is_ahead() && now < until).then_some(until)
    }

    const fn log_is_ahead(&self) -> bool {
        self.used_bytes > self.earned_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::ZERO;

    #[test]
    fn a_log_that_never_rests_gets_its_allowance_over_the_whole_snapshot() {
        let mut pace = SnapshotPace::new(8000, 10 * STEP_BYTES);
        let mut written = Vec::new();
        for _ in 0..20 {
            pace.stepped(NOW);
            let mut bytes = 0;
            while pace.log_waits_until(NOW).is_none() {
                pace.log_grew(100);
                bytes += 100;
            }
            assert!(!pace.snapshot_may_pause());
            written.push(bytes);
        }
        assert_eq!(written[0], 2400);
        assert_eq!(written[1..], [300; 19]);
    }

    #[test]
    fn the_log_waits_neither_for_a_snapshot_that_has_not_begun_nor_for_a_stalled_one() {
        let mut pace = SnapshotPace::new(8000, 10 * STEP_BYTES);
        pace.log_grew(9000);
        pace.stepped(NOW);
        assert!(pace.snapshot_may_pause());
        pace.log_grew(2400);
        let later = NOW + MAX_WAIT;
        assert_eq!(pace.log_waits_until(NOW), Some(later));
        assert_eq!(pace.log_waits_until(later), None);
        pace.log_grew(9000);
        pace.stepped(later);
        assert_eq!(pace.log_waits_until(later), Some(later + MAX_WAIT), "the debt remains");
    }
}
