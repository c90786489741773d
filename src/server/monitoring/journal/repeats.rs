//! Limits the rate of events that repeat.
//!
//! An event has two destinations: the *log*, which people read, and the *record*, from which
//! `raft-ctl explain` works. A repeat stays out of the log, but may still be recorded.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_model::Time;
use raft_ops::daemon::TO_RECORD;

/// An event that repeats is logged at most once in this time.
pub(super) const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// The most different events whose last time is remembered.
const MAX_SERIES: usize = 256;

/// The most events of a series that are recorded although they aren't logged. Without a limit, a
/// trouble that lasts would push all earlier events out of the record.
const MAX_RECORDED: u32 = 64;

/// When events were last logged, and how many were suppressed since.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    series: BTreeMap<(&'static str, String), Series>,
}

/// Events with the same name and key.
#[derive(Debug)]
struct Series {
    logged_at: Time,
    /// How many weren't logged since then.
    suppressed: u64,
    /// How many were only recorded since the series last paused.
    recorded: u32,
    /// When the last one happened, whether it was logged or not.
    last_at: Time,
}

impl Repeats {
    /// Decides whether an event may be logged now. If so, returns how many of its series were
    /// suppressed before it. `key` tells the series of one event apart.
    pub(super) fn allow(&mut self, now: Time, event: &'static str, key: &str) -> Option<u64> {
        let key = (event, key.to_owned());
        if let Some(series) = self.series.get_mut(&key) {
            return series.allow(now);
        }
        if self.series.len() >= MAX_SERIES {
            self.series.retain(|_, series| series.was_logged_recently(now));
        }
        if self.series.len() >= MAX_SERIES {
            return None;
        }
        self.series
            .insert(key, Series { logged_at: now, suppressed: 0, recorded: 0, last_at: now });
        Some(0)
    }

    /// Like [`Repeats::allow`], for an event whose repeats `raft-ctl explain` needs, too. Also
    /// returns the target to write it with: `log_target`, or [`TO_RECORD`] if it is only recorded.
    pub(super) fn route(
        &mut self,
        now: Time,
        event: &'static str,
        key: &str,
        log_target: &'static str,
    ) -> Option<(&'static str, u64)> {
        if let Some(suppressed) = self.allow(now, event, key) {
            return Some((log_target, suppressed));
        }
        let series = self.series.get_mut(&(event, key.to_owned()))?;
        series.recorded = series.recorded.saturating_add(1);
        (series.recorded <= MAX_RECORDED).then_some((TO_RECORD, 0))
    }

    /// Lets each series record [`MAX_RECORDED`] further repeats.
    pub(super) fn record_again(&mut self) {
        for series in self.series.values_mut() {
            series.recorded = 0;
        }
    }
}

impl Series {
    fn was_logged_recently(&self, now: Time) -> bool {
        now < self.logged_at + REPEAT_INTERVAL
    }

    /// See [`Repeats::allow`].
    fn allow(&mut self, now: Time) -> Option<u64> {
        let has_paused = self.last_at + REPEAT_INTERVAL <= now;
        if has_paused {
            self.recorded = 0;
        }
        self.last_at = now;
        if self.was_logged_recently(now) {
            self.suppressed += 1;
            return None;
        }
        self.logged_at = now;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn an_event_that_repeats_is_counted_and_logged_again_after_a_while() {
        let mut repeats = Repeats::default();
        assert_eq!(repeats.allow(at(0), "dropped", "a"), Some(0));
        assert_eq!(repeats.allow(at(1), "dropped", "a"), None);
        assert_eq!(repeats.allow(at(2), "dropped", "b"), Some(0));
        assert_eq!(repeats.allow(at(9), "dropped", "a"), None);
        assert_eq!(repeats.allow(at(11), "dropped", "a"), Some(2));
    }

    #[test]
    fn events_that_are_all_different_are_bounded_too() {
        let mut repeats = Repeats::default();
        let written = (0..1000).filter(|number| {
            repeats.route(Time::ZERO, "clock_set", &number.to_string(), "log").is_some()
        });
        assert_eq!(written.count(), MAX_SERIES);
    }

    #[test]
    fn the_repeats_of_a_trouble_are_recorded_up_to_a_limit_for_each_series() {
        let mut repeats = Repeats::default();
        let recorded = |repeats: &mut Repeats, seconds: std::ops::Range<u64>| {
            let targets =
                seconds.filter_map(|second| repeats.route(at(second), "was_away", "", "log"));
            targets.filter(|(target, _)| *target == TO_RECORD).count()
        };
        assert_eq!(recorded(&mut repeats, 0..1000), MAX_RECORDED as usize);
        assert_eq!(repeats.route(at(1000), "was_away", "", "log"), Some(("log", 9)));
        repeats.record_again();
        assert_eq!(recorded(&mut repeats, 1001..2000), MAX_RECORDED as usize);
        assert_eq!(recorded(&mut repeats, 2010..2013), 2, "a pause has ended the series");
    }
}
