//! Shares disk and memory between the log and the snapshot that is being written.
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
//! [short time](crate::driver::log::WritePacing), and the debt slows the following ones down.
//!
//! Writes also cost memory: they copy the pages that the snapshot has yet to write, and each step frees
//! only the pages that it has written. While those copies show in the size of the process, writes have to
//! earn them in the same way.

use std::iter;
use std::time::Duration;

use raft_model::Time;

use crate::driver::log::STEP_BYTES;

/// The log gets this part of its allowance at once.
const FIRST_PART: u64 = 4;

/// The log doesn't wait for a step that takes longer. Otherwise it wouldn't notice that the disk is
/// stalled.
const MAX_WAIT: Duration = Duration::from_millis(250);

/// Writes get the copies of so many steps at once, and never owe more. A follower that no majority waits for
/// slows nobody down, and would pay for all that as soon as it is needed.
const FIRST_COPY_STEPS: u64 = 16;

/// A step earns copies of at least this part of its length, so that a full node still takes writes.
const LEAST_COPY_PART: u64 = 4;

#[derive(Clone, Copy, Debug)]
pub(super) struct SnapshotPace {
    /// About how many steps write the file.
    writing_steps: u64,
    log: Credit,
    copies: Copies,
    /// When the last step ended; `None` before the first one, which itself waits for the log.
    stepped_at: Option<Time>,
}

/// Bytes that the steps of the snapshot earn, and writes use.
#[derive(Clone, Copy, Debug)]
struct Credit {
    bytes_per_step: u64,
    earned_bytes: u64,
    used_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
enum Copies {
    Unlimited,
    Limited(Credit),
    /// The snapshot has let go of the state, so writes copy nothing.
    Ended,
}

impl Credit {
    const fn earn(&mut self) {
        self.earned_bytes = self.earned_bytes.saturating_add(self.bytes_per_step);
    }
}

impl SnapshotPace {
    /// For a snapshot of about `snapshot_bytes`. If it gets longer, the log continues to earn.
    pub(super) fn new(allowance: u64, snapshot_bytes: u64) -> SnapshotPace {
        let writing_steps = snapshot_bytes.div_ceil(STEP_BYTES).max(1);
        let earned_bytes = allowance / FIRST_PART;
        // The file is written, and then read back.
        let bytes_per_step = (allowance - earned_bytes) / (2 * writing_steps);
        let log = Credit { bytes_per_step, earned_bytes, used_bytes: 0 };
        SnapshotPace { writing_steps, log, copies: Copies::Unlimited, stepped_at: None }
    }

    /// Spreads the memory that is still free over the steps. With plenty of it, writes may copy as much
    /// as the snapshot writes. A limit that is in force stays.
    pub(super) fn limit_copies(&mut self, free_bytes: u64) {
        if let Copies::Unlimited = self.copies {
            let share = free_bytes / self.writing_steps;
            let bytes_per_step = share.clamp(STEP_BYTES / LEAST_COPY_PART, STEP_BYTES);
            let earned_bytes = FIRST_COPY_STEPS * bytes_per_step;
            self.copies = Copies::Limited(Credit { bytes_per_step, earned_bytes, used_bytes: 0 });
        }
    }

    pub(super) const fn allow_copies(&mut self) {
        if let Copies::Limited(_) = self.copies {
            self.copies = Copies::Unlimited;
        }
    }

    pub(super) const fn end_copies(&mut self) {
        self.copies = Copies::Ended;
    }

    pub(super) const fn stepped(&mut self, now: Time) {
        self.log.earn();
        if let Copies::Limited(credit) = &mut self.copies {
            credit.earn();
        }
        self.stepped_at = Some(now);
    }

    pub(super) const fn log_grew(&mut self, bytes: u64) {
        if self.stepped_at.is_some() {
            self.log.used_bytes += bytes;
        }
    }

    pub(super) fn writes_copied(&mut self, bytes: u64) {
        if let Copies::Limited(credit) = &mut self.copies {
            let most = credit.earned_bytes + FIRST_COPY_STEPS * credit.bytes_per_step;
            credit.used_bytes = most.min(credit.used_bytes + bytes);
        }
    }

    pub(super) fn snapshot_may_pause(&self) -> bool {
        self.credits().all(|credit| credit.used_bytes <= credit.earned_bytes / 2)
    }

    /// Until when the log waits, unless a step ends before.
    pub(super) fn log_waits_until(&self, now: Time) -> Option<Time> {
        let until = self.stepped_at? + MAX_WAIT;
        let is_in_debt = self.credits().any(|credit| credit.used_bytes > credit.earned_bytes);
        (is_in_debt && now < until).then_some(until)
    }

    fn credits(&self) -> impl Iterator<Item = Credit> {
        let copies = if let Copies::Limited(credit) = self.copies { Some(credit) } else { None };
        iter::once(self.log).chain(copies)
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
    fn limited_copies_are_earned_by_steps_until_the_state_is_written() {
        for (free_steps, per_step) in [(900, STEP_BYTES), (50, STEP_BYTES / 2), (0, STEP_BYTES / 4)]
        {
            let mut pace = SnapshotPace::new(8000, 100 * STEP_BYTES);
            pace.stepped(NOW);
            pace.writes_copied(1 << 30);
            assert!(pace.snapshot_may_pause(), "they aren't limited yet");

            pace.limit_copies(free_steps * STEP_BYTES);
            pace.writes_copied((FIRST_COPY_STEPS + 2) * per_step);
            pace.stepped(NOW);
            assert!(pace.log_waits_until(NOW).is_some());
            pace.stepped(NOW);
            assert!(pace.log_waits_until(NOW).is_none() && !pace.snapshot_may_pause());

            pace.end_copies();
            pace.limit_copies(0);
            pace.writes_copied(1 << 30);
            assert!(pace.snapshot_may_pause());
        }
    }

    #[test]
    fn a_debt_of_copies_ends_after_a_few_steps_or_when_memory_is_free_again() {
        let mut pace = SnapshotPace::new(8000, 100 * STEP_BYTES);
        pace.limit_copies(0);
        pace.writes_copied(1 << 30);
        for _ in 0..FIRST_COPY_STEPS {
            pace.stepped(NOW);
        }
        assert_eq!(pace.log_waits_until(NOW), None);
        pace.writes_copied(1 << 30);
        assert!(pace.log_waits_until(NOW).is_some());
        pace.allow_copies();
        assert_eq!(pace.log_waits_until(NOW), None);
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
