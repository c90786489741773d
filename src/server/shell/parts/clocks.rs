//! Notices that the event loop stood still, and that the wall clock was set.

use std::time::Duration;

use raft_model::{LogTime, Time};

use super::phase::Phase;
use crate::monitoring::journal::Journal;
use crate::outside::{Outside, ThreadTime};

/// The wall clock was set if it differs by this much from the time that has passed. NTP corrects
/// smaller differences little by little.
const SET: Duration = Duration::from_millis(100);

/// How often the event loop notes what its thread has done.
const INTERVAL: Duration = Duration::from_secs(1);

/// What the clocks said last.
#[derive(Debug, Default)]
pub(crate) struct Clocks {
    /// The time since the start, and the wall time.
    wall: Option<(Time, LogTime)>,
    /// What the thread had done, and when that was noted.
    spent: Option<(Time, ThreadTime)>,
    was_away: bool,
}

impl Clocks {
    /// Reads the clocks once a turn, and notes whether far more time has passed than expected.
    /// The last turn began at `before`, and its timeout was `waited`.
    pub(crate) fn read(
        &mut self,
        outside: &mut impl Outside,
        phase: &mut Phase,
        journal: &mut Journal,
        (before, waited): (Time, Option<Duration>),
        patience: Duration,
    ) -> Time {
        let now = outside.now();
        let passed = now.since(before);
        let is_late = waited.is_some_and(|waited| passed > waited + patience);
        let spent = if is_late || self.is_due(now) {
            let total = outside.thread_time();
            total.and_then(|total| self.spent(now, total))
        } else {
            None
        };
        // Never twice in a row: a process that is always late must check its deadlines too.
        self.was_away = is_late && !self.was_away;
        if is_late {
            journal.note_process_pause(now, passed, spent);
        }
        if self.was_away
            && let Phase::Serving(serving) = phase
        {
            serving.driver.note_process_pause(now);
        }
        self.watch_wall_clock(outside, phase, journal, now);
        now
    }

    /// Tells the driver the wall clock, and logs if that was set. Only dates depend on it.
    fn watch_wall_clock(
        &mut self,
        outside: &impl Outside,
        phase: &mut Phase,
        journal: &mut Journal,
        now: Time,
    ) {
        let wall = outside.wall_time();
        // The thread may have been interrupted after it has read the first clock.
        if outside.now().since(now) >= SET / 4 {
            return;
        }
        if let Phase::Serving(serving) = phase {
            serving.driver.set_wall_clock(now, wall);
        }
        if let Some(seconds) = self.set_by(now, wall) {
            journal.clock_set(now, seconds);
        }
    }

    /// Whether the process was suspended or starved for long before this turn.
    pub(crate) const fn was_away(&self) -> bool {
        self.was_away
    }

    /// By how many seconds the wall clock was set since the last call, if it was.
    fn set_by(&mut self, now: Time, wall: LogTime) -> Option<f64> {
        let (then, wall_then) = self.wall.replace((now, wall))?;
        let expected = Duration::from_nanos(wall_then.0) + now.since(then);
        let wall = Duration::from_nanos(wall.0);
        let by = wall.abs_diff(expected);
        let seconds = if wall < expected { -by.as_secs_f64() } else { by.as_secs_f64() };
        (by >= SET).then_some(seconds)
    }

    /// What the thread has done since that was last noted.
    fn spent(&mut self, now: Time, total: ThreadTime) -> Option<ThreadTime> {
        let (_, before) = self.spent.replace((now, total))?;
        let ran = total.ran.saturating_sub(before.ran);
        Some(ThreadTime { ran, waited: total.waited.saturating_sub(before.waited) })
    }

    fn is_due(&self, now: Time) -> bool {
        self.spent.is_none_or(|(noted, _)| noted + INTERVAL <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(milliseconds: u64) -> Time {
        Time::ZERO + Duration::from_millis(milliseconds)
    }

    #[test]
    fn a_wall_clock_that_is_set_is_noticed_once_and_one_that_drifts_is_not() {
        let mut clocks = Clocks::default();
        let wall = |milliseconds: u64| LogTime(milliseconds * 1_000_000);
        assert_eq!(clocks.set_by(at(0), wall(1_000_000)), None);
        assert_eq!(clocks.set_by(at(5000), wall(1_005_050)), None, "it runs a little fast");
        assert_eq!(clocks.set_by(at(6000), wall(1_009_050)), Some(3.0));
        assert_eq!(clocks.set_by(at(7000), wall(1_010_050)), None);
        assert_eq!(clocks.set_by(at(8000), wall(11_050)), Some(-1000.0));
    }

    #[test]
    fn what_a_thread_did_counts_from_the_last_time_that_it_was_noted() {
        let mut clocks = Clocks::default();
        let time = |ran, waited| ThreadTime {
            ran: Duration::from_millis(ran),
            waited: Duration::from_millis(waited),
        };
        assert!(clocks.is_due(at(0)));
        assert_eq!(clocks.spent(at(0), time(10, 5)), None);
        assert!(!clocks.is_due(at(999)) && clocks.is_due(at(1000)));
        assert_eq!(clocks.spent(at(1000), time(30, 905)), Some(time(20, 900)));
    }
}
