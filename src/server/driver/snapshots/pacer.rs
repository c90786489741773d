//! Shares disk bandwidth and memory between the log and the snapshot that is being written.
//!
//! The log can't be compacted until the snapshot is complete, so its growth is limited to a budget
//! in the meantime. The log receives part of that budget as initial credit, and earns the rest with
//! each snapshot *step*, which writes or reads back a part of the file:
//!
//! | The log has used | The snapshot | The log |
//! |---|---|---|
//! | up to half of what it has earned | takes short steps with pauses | is written |
//! | up to three quarters | takes short steps with ever shorter pauses | is written |
//! | more | takes full steps | is written |
//! | more than it has earned | takes full steps | waits for the next steps |
//!
//! One large write can put the log in debt for many steps. So entries wait only for a [short
//! delay](crate::driver::log::WritePacing) before they are written anyway, and the remaining debt
//! slows down later entries.
//!
//! Writes also cost memory: copy-on-write duplicates the pages that the snapshot has yet to write,
//! and each step frees only the pages that it has written. While these copies increase the size of
//! the process, writes must earn credit for them in the same way.

use std::iter;
use std::time::Duration;

use raft_model::Time;

use crate::driver::log::MAX_STEP_BYTES;

/// The log's initial credit is `budget / INITIAL_CREDIT_DIVISOR`.
const INITIAL_CREDIT_DIVISOR: u64 = 4;

/// The log doesn't wait longer than this for a step. Otherwise it wouldn't detect a stalled disk.
const MAX_STEP_WAIT: Duration = Duration::from_millis(250);

/// The initial copy credit and the maximum copy debt, in steps. A follower that the quorum doesn't
/// wait for can't slow down clients, so its debt keeps growing. Without the cap, it would have to
/// repay all of that as soon as the quorum needs it.
const COPY_BURST_STEPS: u64 = 16;

/// Each step earns a copy credit of at least `step size / MIN_COPY_CREDIT_DIVISOR`, so that a full
/// node still accepts writes.
const MIN_COPY_CREDIT_DIVISOR: u64 = 4;

#[derive(Clone, Copy, Debug)]
pub(super) struct SnapshotPacer {
    /// The estimated number of steps needed to write the file.
    write_steps: u64,
    log_credit: ByteCredit,
    copy_limit: CopyLimit,
    /// When the last step finished. `None` before the first step, which itself waits for the log.
    last_step_at: Option<Time>,
}

/// A byte balance that snapshot steps earn and writes spend. A short step earns a part of
/// `bytes_per_step`.
#[derive(Clone, Copy, Debug)]
struct ByteCredit {
    bytes_per_step: u64,
    earned_bytes: u64,
    used_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
enum CopyLimit {
    Unlimited,
    Limited(ByteCredit),
    /// The snapshot has released the state, so writes no longer copy anything.
    StateReleased,
}

impl ByteCredit {
    const fn earn(&mut self, step_bytes: u64) {
        let bytes = self.bytes_per_step.saturating_mul(step_bytes) / MAX_STEP_BYTES;
        self.earned_bytes = self.earned_bytes.saturating_add(bytes);
    }
}

impl SnapshotPacer {
    /// Creates a pacer for a snapshot of about `snapshot_bytes`. If the snapshot is larger, the log
    /// keeps earning credit.
    pub(super) fn new(log_growth_budget: u64, snapshot_bytes: u64) -> SnapshotPacer {
        let write_steps = snapshot_bytes.div_ceil(MAX_STEP_BYTES).max(1);
        let earned_bytes = log_growth_budget / INITIAL_CREDIT_DIVISOR;
        // The file is written, and then read back.
        let bytes_per_step = (log_growth_budget - earned_bytes) / (2 * write_steps);
        let log_credit = ByteCredit { bytes_per_step, earned_bytes, used_bytes: 0 };
        SnapshotPacer {
            write_steps,
            log_credit,
            copy_limit: CopyLimit::Unlimited,
            last_step_at: None,
        }
    }

    /// Spreads the free memory over the steps. With enough free memory, writes may copy as much as
    /// the snapshot writes. An existing limit is left unchanged.
    pub(super) fn limit_copies(&mut self, free_bytes: u64) {
        if let CopyLimit::Unlimited = self.copy_limit {
            let share = free_bytes / self.write_steps;
            let bytes_per_step =
                share.clamp(MAX_STEP_BYTES / MIN_COPY_CREDIT_DIVISOR, MAX_STEP_BYTES);
            let earned_bytes = COPY_BURST_STEPS * bytes_per_step;
            self.copy_limit =
                CopyLimit::Limited(ByteCredit { bytes_per_step, earned_bytes, used_bytes: 0 });
        }
    }

    pub(super) const fn lift_copy_limit(&mut self) {
        if let CopyLimit::Limited(_) = self.copy_limit {
            self.copy_limit = CopyLimit::Unlimited;
        }
    }

    pub(super) const fn on_state_released(&mut self) {
        self.copy_limit = CopyLimit::StateReleased;
    }

    pub(super) const fn on_step(&mut self, now: Time, step_bytes: u64) {
        self.log_credit.earn(step_bytes);
        if let CopyLimit::Limited(credit) = &mut self.copy_limit {
            credit.earn(step_bytes);
        }
        self.last_step_at = Some(now);
    }

    pub(super) const fn record_log_growth(&mut self, bytes: u64) {
        if self.last_step_at.is_some() {
            self.log_credit.used_bytes += bytes;
        }
    }

    pub(super) fn record_copies(&mut self, bytes: u64) {
        if let CopyLimit::Limited(credit) = &mut self.copy_limit {
            let max_used_bytes = credit.earned_bytes + COPY_BURST_STEPS * credit.bytes_per_step;
            credit.used_bytes = max_used_bytes.min(credit.used_bytes + bytes);
        }
    }

    /// How much of its usual pause the snapshot can afford, or `None` if it must take full steps.
    /// Dropping the pauses at once would make both the write and the flush of each sync wait.
    pub(super) fn pause_share(&self) -> Option<f64> {
        let used_share = |it: ByteCredit| it.used_bytes as f64 / it.earned_bytes.max(1) as f64;
        let quarters_left = 3.0 - 4.0 * self.credits().map(used_share).fold(0.0, f64::max);
        (quarters_left >= 0.0).then_some(quarters_left.min(1.0))
    }

    /// The time until which log writes are delayed, unless a step finishes first.
    pub(super) fn log_delayed_until(&self, now: Time) -> Option<Time> {
        let until = self.last_step_at? + MAX_STEP_WAIT;
        let is_in_debt = self.credits().any(|credit| credit.used_bytes > credit.earned_bytes);
        (is_in_debt && now < until).then_some(until)
    }

    fn credits(&self) -> impl Iterator<Item = ByteCredit> {
        let copy_credit =
            if let CopyLimit::Limited(credit) = self.copy_limit { Some(credit) } else { None };
        iter::once(self.log_credit).chain(copy_credit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::ZERO;

    #[test]
    fn busy_log_earns_its_budget_over_whole_snapshot() {
        let mut pacer = SnapshotPacer::new(8000, 10 * MAX_STEP_BYTES);
        let mut bytes_per_step = Vec::new();
        for _ in 0..20 {
            pacer.on_step(NOW, MAX_STEP_BYTES);
            let mut bytes = 0;
            while pacer.log_delayed_until(NOW).is_none() {
                pacer.record_log_growth(100);
                bytes += 100;
            }
            assert_eq!(pacer.pause_share(), None);
            bytes_per_step.push(bytes);
        }
        // The initial credit is 2000, and each of the 20 steps earns 300. The first step also
        // overdraws by one write of 100.
        assert_eq!(bytes_per_step[0], 2400);
        assert_eq!(bytes_per_step[1..], [300; 19]);
    }

    #[test]
    fn pauses_shrink_gradually_as_the_log_uses_its_credit() {
        let mut pacer = SnapshotPacer::new(6400, 10 * MAX_STEP_BYTES);
        pacer.on_step(NOW, 0);
        let shares = [800, 100, 100, 100, 100, 1].map(|bytes| {
            pacer.record_log_growth(bytes);
            pacer.pause_share()
        });
        assert_eq!(shares, [Some(1.0), Some(0.75), Some(0.5), Some(0.25), Some(0.0), None]);
    }

    #[test]
    fn short_steps_earn_no_more_than_the_bytes_they_write() {
        let mut pacer = SnapshotPacer::new(80_000, 10 * MAX_STEP_BYTES);
        (0..8).for_each(|_| pacer.on_step(NOW, MAX_STEP_BYTES / 8));
        assert_eq!(pacer.log_credit.earned_bytes, 20_000 + 3000);
    }

    #[test]
    fn steps_earn_copy_credit_until_state_is_released() {
        for (free_steps, credit_per_step) in
            [(900, MAX_STEP_BYTES), (50, MAX_STEP_BYTES / 2), (0, MAX_STEP_BYTES / 4)]
        {
            let mut pacer = SnapshotPacer::new(8000, 100 * MAX_STEP_BYTES);
            pacer.on_step(NOW, MAX_STEP_BYTES);
            pacer.record_copies(1 << 30);
            assert_eq!(pacer.pause_share(), Some(1.0), "copies aren't limited yet");

            pacer.limit_copies(free_steps * MAX_STEP_BYTES);
            pacer.record_copies((COPY_BURST_STEPS + 2) * credit_per_step);
            pacer.on_step(NOW, MAX_STEP_BYTES);
            assert!(pacer.log_delayed_until(NOW).is_some());
            pacer.on_step(NOW, MAX_STEP_BYTES);
            assert!(pacer.log_delayed_until(NOW).is_none() && pacer.pause_share().is_none());

            pacer.on_state_released();
            pacer.limit_copies(0);
            pacer.record_copies(1 << 30);
            assert_eq!(pacer.pause_share(), Some(1.0));
        }
    }

    #[test]
    fn copy_debt_is_capped_and_cleared_when_limit_is_lifted() {
        let mut pacer = SnapshotPacer::new(8000, 100 * MAX_STEP_BYTES);
        pacer.limit_copies(0);
        pacer.record_copies(1 << 30);
        for _ in 0..COPY_BURST_STEPS {
            pacer.on_step(NOW, MAX_STEP_BYTES);
        }
        assert_eq!(pacer.log_delayed_until(NOW), None);
        pacer.record_copies(1 << 30);
        assert!(pacer.log_delayed_until(NOW).is_some());
        pacer.lift_copy_limit();
        assert_eq!(pacer.log_delayed_until(NOW), None);
    }

    #[test]
    fn log_does_not_wait_for_unstarted_or_stalled_snapshot() {
        let mut pacer = SnapshotPacer::new(8000, 10 * MAX_STEP_BYTES);
        pacer.record_log_growth(9000);
        pacer.on_step(NOW, MAX_STEP_BYTES);
        assert_eq!(pacer.pause_share(), Some(1.0));
        pacer.record_log_growth(2400);
        let later = NOW + MAX_STEP_WAIT;
        assert_eq!(pacer.log_delayed_until(NOW), Some(later));
        assert_eq!(pacer.log_delayed_until(later), None);
        pacer.record_log_growth(9000);
        pacer.on_step(later, MAX_STEP_BYTES);
        assert_eq!(pacer.log_delayed_until(later), Some(later + MAX_STEP_WAIT), "the debt remains");
    }
}
