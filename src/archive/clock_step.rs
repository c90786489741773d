//! Finds where the clock that dates an archive was stepped.
//!
//! Wall-clock time and log time advance together, except that log time stops during an outage. So a
//! *jump* of the wall clock against log time is either an outage, during which the state didn't
//! change, or a *step*, which skips or repeats times. A jump backward is always a step.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use raft_model::{Index, LogId};

use super::catalog::MAX_CLOCK_SKEW;
use super::timestamp::{DualTimestamp, WallTime};

/// Smaller jumps of the log's dates are within their precision, or the skew between two leaders.
pub(super) const MAX_DATE_JITTER: Duration = Duration::from_secs(1);

/// A leader that is suspended for longer can't be told from one whose clock is set forward.
const MAX_LEADER_PAUSE: Duration = Duration::from_secs(5);

/// How far a time that is computed from file names may differ from the log's date through rounding.
const NAME_ROUNDING: Duration = Duration::from_millis(2);

/// A time at which `last` was the cluster's latest entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ClockReading {
    pub(super) last: LogId,
    pub(super) timestamp: DualTimestamp,
    /// Whether the time is known to be a date of the log. Otherwise it may be from an archiver's
    /// clock.
    pub(super) is_dated: bool,
}

/// A step of the clock, somewhere between two readings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockStep {
    pub(super) before: ClockReading,
    pub(super) after: ClockReading,
    /// Whether this jump forward looks like an outage, although the clock was later set back across
    /// it.
    may_be_outage: bool,
}

impl ClockReading {
    /// Orders readings as they happened, regardless of the wall clock.
    pub(super) const fn position(&self) -> (Index, u64) {
        (self.last.index, self.timestamp.log_ms)
    }
}

impl ClockStep {
    /// Returns the step between two consecutive readings. `is_confirmed` says that another
    /// clock didn't jump with this one.
    pub(super) fn between(
        before: ClockReading,
        after: ClockReading,
        is_confirmed: bool,
    ) -> Option<ClockStep> {
        let jump = ClockStep { before, after, may_be_outage: false };
        let is_step = jump.backward() > jump.tolerance()
            || is_confirmed && jump.forward().max(jump.backward()) > MAX_DATE_JITTER
            || jump.has_same_leader() && jump.forward() > MAX_LEADER_PAUSE;
        is_step.then_some(jump)
    }

    /// Returns all steps between `readings`, which are sorted by position. A jump directly after one
    /// of the entries in `confirmed_steps` is neither an outage nor skew between archivers.
    pub(super) fn find_all(
        readings: &[ClockReading],
        confirmed_steps: &BTreeSet<Index>,
    ) -> Vec<ClockStep> {
        let mut steps = Vec::new();
        let mut set_back_to = WallTime(u64::MAX);
        for (&before, &after) in readings.iter().zip(readings.iter().skip(1)).rev() {
            let mut confirmed = confirmed_steps.range(before.last.index..after.last.index);
            let jump = ClockStep { before, after, may_be_outage: true };
            if let Some(step) = ClockStep::between(before, after, confirmed.next().is_some()) {
                if !step.backward().is_zero() {
                    set_back_to = set_back_to.min(step.earliest_after());
                }
                steps.push(step);
            } else if jump.forward() > jump.tolerance() && set_back_to < after.timestamp.wall {
                steps.push(jump);
            }
        }
        steps.reverse();
        steps
    }

    /// Whether this is a step forward that may directly follow the entry at `index`.
    pub fn is_forward_after(&self, index: Index) -> bool {
        self.backward().is_zero()
            && (self.before.last.index..self.after.last.index).contains(&index)
    }

    /// The latest time that the clock may have shown before the step.
    pub(super) fn latest_before(&self) -> WallTime {
        if self.may_be_outage { self.earliest_after() } else { *self.repeated_times().end() }
    }

    /// The earliest time that the clock may have shown after the step.
    pub(super) fn earliest_after(&self) -> WallTime {
        self.after.timestamp.wall.saturating_sub(self.log_time_between() + self.margin())
    }

    /// The times that the clock may have shown both before and after the step.
    pub(super) fn repeated_times(&self) -> RangeInclusive<WallTime> {
        self.earliest_after()..=self.expected_time().saturating_add(self.margin())
    }

    /// Whether the step may have skipped or repeated `time`.
    pub(super) fn affects(&self, time: WallTime) -> bool {
        (self.before.timestamp.wall..=self.after.timestamp.wall).contains(&time)
            || self.repeated_times().contains(&time)
    }

    pub(super) const fn is_dated(&self) -> bool {
        self.before.is_dated && self.after.is_dated
    }

    /// Widens the repeated times, so that a reader without the dates offers none of them.
    fn margin(&self) -> Duration {
        if self.is_dated() || self.backward().is_zero() { Duration::ZERO } else { NAME_ROUNDING }
    }

    /// Whether the log shows that one leader's clock has changed. The first reading needs no date,
    /// which may be lost.
    fn has_same_leader(&self) -> bool {
        self.after.is_dated && self.before.last.term == self.after.last.term
    }

    fn tolerance(&self) -> Duration {
        if self.is_dated() || self.has_same_leader() { MAX_DATE_JITTER } else { MAX_CLOCK_SKEW }
    }

    /// Log time goes back if an idle cluster restarts, which counts as no time.
    const fn log_time_between(&self) -> Duration {
        self.after.timestamp.log_time_since(self.before.timestamp)
    }

    /// What the second reading would be without a jump.
    fn expected_time(&self) -> WallTime {
        self.before.timestamp.wall.saturating_add(self.log_time_between())
    }

    fn forward(&self) -> Duration {
        self.after.timestamp.wall.since(self.expected_time())
    }

    fn backward(&self) -> Duration {
        self.expected_time().since(self.after.timestamp.wall)
    }
}

impl fmt::Display for ClockStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ClockStep { before, after, .. } = self;
        write!(
            f,
            "the {} clock jumped {} from {} to {} after entry {}",
            if self.is_dated() { "leader's" } else { "archiver's or leader's" },
            if self.backward().is_zero() { "forward" } else { "back" },
            self.expected_time(),
            after.timestamp.wall,
            before.last.index
        )?;
        if self.may_be_outage || self.backward().is_zero() && before.last.term == after.last.term {
            f.write_str(" (or the cluster was stalled for so long)")?;
        }
        Ok(())
    }
}
