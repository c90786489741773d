//! Decides which of the events that repeat are logged, and which are at least recorded.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::daemon::TO_RECORD;
use crate::model::Time;

/// An event that repeats is logged at most once in this time.
pub(super) const REPEAT: Duration = Duration::from_secs(10);

/// The most different events whose last time is remembered.
const KEPT: usize = 256;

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
    left_out: u64,
    /// How many were only recorded since the series last paused.
    recorded: u32,
    last_at: Time,
}

impl Repeats {
    /// Whether an event may be logged now. Returns how many like it were suppressed since the last.
    pub(super) fn allow(&mut self, now: Time, event: &'static str, key: &str) -> Option<u64> {
        let key = (event, key.to_owned());
        if let Some(series) = self.series.get_mut(&key) {
            if std::mem::replace(&mut series.last_at, now) + REPEAT <= now {
                series.recorded = 0;
            }
            if series.logged_at + REPEAT > now {
                series.left_out += 1;
                return None;
            }
            series.logged_at = now;
            return Some(std::mem::take(&mut series.left_out));
        }
        if self.series.len() >= KEPT {
            self.series.retain(|_, series| series.logged_at + REPEAT > now);
        }
        if self.series.len() >= KEPT {
            return None;
        }
        self.series.insert(key, Series { logged_at: now, left_out: 0, recorded: 0, last_at: now });
        Some(0)
    }

    /// Like [`Repeats::allow`], for an event that tells of a new trouble each time, so that `raft-ctl
    /// explain` needs the repeats, too. Also returns the event's log target: `logged`, or the one for
    /// events that are only recorded.
    pub(super) fn target(
        &mut self,
        now: Time,
        (event, key): (&'static str, &str),
        logged: &'static str,
    ) -> Option<(&'static str, u64)> {
        if let Some(more) = self.allow(now, event, key) {
            return Some((logged, more));
        }
        let series = self.series.get_mut(&(event, key.to_owned()))?;
        series.recorded = series.recorded.saturating_add(1);
        (series.recorded <= MAX_RECORDED).then_some((TO_RECORD, 0))
    }

    /// Records repeats again, however many there were.
    pub(super) fn record_again(&mut self) {
        self.series.values_mut().for_each(|series| series.recorded = 0);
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
            repeats.target(Time::ZERO, ("clock_set", &number.to_string()), "log").is_some()
        });
        assert_eq!(written.count(), KEPT);
    }

    #[test]
    fn the_repeats_of_a_trouble_are_recorded_up_to_a_limit_for_each_series() {
        let mut repeats = Repeats::default();
        let recorded = |repeats: &mut Repeats, seconds: std::ops::Range<u64>| {
            let targets = seconds.filter_map(|it| repeats.target(at(it), ("was_away", ""), "log"));
            targets.filter(|(target, _)| *target == TO_RECORD).count()
        };
        assert_eq!(recorded(&mut repeats, 0..1000), MAX_RECORDED as usize);
        assert_eq!(repeats.target(at(1000), ("was_away", ""), "log"), Some(("log", 9)));
        repeats.record_again();
        assert_eq!(recorded(&mut repeats, 1001..2000), MAX_RECORDED as usize);
        assert_eq!(recorded(&mut repeats, 2010..2013), 2, "a pause has ended the series");
    }
}
