//! Rate limiting for repeated log events.
//!
//! An event has two destinations: the *log*, which people read, and the *recorder*, whose files
//! `raft-ctl explain` analyzes. A repeated event is suppressed in the log, but may still be
//! recorded.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_model::Time;
use raft_model::events::LogEvent;
use raft_ops::daemon::RECORDER_TARGET;

/// A repeated event is logged at most once per interval.
pub(super) const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// The maximum number of event series that are tracked.
const MAX_SERIES: usize = 256;

/// The maximum number of suppressed events that are recorded per series. Without a limit, a
/// persistent problem would evict all earlier events from the recorder.
const MAX_RECORDED_REPEATS: u32 = 64;

/// Tracks when each event was last logged, and how often it has been suppressed since.
#[derive(Debug, Default)]
pub(super) struct EventRateLimiter {
    series: BTreeMap<(LogEvent, String), EventSeries>,
}

/// Events with the same name and key.
#[derive(Debug)]
struct EventSeries {
    logged_at: Time,
    /// The number of events suppressed since `logged_at`.
    suppressed_count: u64,
    /// The number of events recorded but not logged since the series was last idle.
    recorded_count: u32,
    /// When the last event occurred, whether or not it was logged.
    last_seen_at: Time,
}

impl EventRateLimiter {
    /// Decides whether an event may be logged now. If so, returns how many events of its series
    /// were suppressed before it. `key` distinguishes series with the same event name.
    pub(super) fn allow(&mut self, now: Time, event: LogEvent, key: &str) -> Option<u64> {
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
        self.series.insert(
            key,
            EventSeries {
                logged_at: now,
                suppressed_count: 0,
                recorded_count: 0,
                last_seen_at: now,
            },
        );
        Some(0)
    }

    /// Like [`EventRateLimiter::allow`], for an event whose repetitions `raft-ctl explain` also
    /// needs. Additionally returns the target to use: the event's own, or [`RECORDER_TARGET`] if
    /// the event is only recorded.
    pub(super) fn route(
        &mut self,
        now: Time,
        event: LogEvent,
        key: &str,
    ) -> Option<(&'static str, u64)> {
        if let Some(suppressed) = self.allow(now, event, key) {
            return Some((event.definition().target, suppressed));
        }
        let series = self.series.get_mut(&(event, key.to_owned()))?;
        series.recorded_count = series.recorded_count.saturating_add(1);
        (series.recorded_count <= MAX_RECORDED_REPEATS).then_some((RECORDER_TARGET, 0))
    }

    /// Lets each series record [`MAX_RECORDED_REPEATS`] further repeats.
    pub(super) fn reset_recorded_counts(&mut self) {
        for series in self.series.values_mut() {
            series.recorded_count = 0;
        }
    }
}

impl EventSeries {
    fn was_logged_recently(&self, now: Time) -> bool {
        now < self.logged_at + REPEAT_INTERVAL
    }

    /// See [`EventRateLimiter::allow`].
    fn allow(&mut self, now: Time) -> Option<u64> {
        let was_idle = self.last_seen_at + REPEAT_INTERVAL <= now;
        if was_idle {
            self.recorded_count = 0;
        }
        self.last_seen_at = now;
        if self.was_logged_recently(now) {
            self.suppressed_count += 1;
            return None;
        }
        self.logged_at = now;
        Some(std::mem::take(&mut self.suppressed_count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn repeated_event_is_counted_and_logged_again_after_interval() {
        let mut limiter = EventRateLimiter::default();
        assert_eq!(limiter.allow(at(0), LogEvent::ConnectionDropped, "a"), Some(0));
        assert_eq!(limiter.allow(at(1), LogEvent::ConnectionDropped, "a"), None);
        assert_eq!(limiter.allow(at(2), LogEvent::ConnectionDropped, "b"), Some(0));
        assert_eq!(limiter.allow(at(9), LogEvent::ConnectionDropped, "a"), None);
        assert_eq!(limiter.allow(at(11), LogEvent::ConnectionDropped, "a"), Some(2));
    }

    #[test]
    fn number_of_series_is_bounded() {
        let mut limiter = EventRateLimiter::default();
        let written = (0..1000).filter(|number| {
            limiter.route(Time::ZERO, LogEvent::ClockSet, &number.to_string()).is_some()
        });
        assert_eq!(written.count(), MAX_SERIES);
    }

    #[test]
    fn suppressed_events_are_recorded_up_to_per_series_limit() {
        let mut limiter = EventRateLimiter::default();
        let count_recorded = |limiter: &mut EventRateLimiter, seconds: std::ops::Range<u64>| {
            let targets =
                seconds.filter_map(|second| limiter.route(at(second), LogEvent::WasAway, ""));
            targets.filter(|(target, _)| *target == RECORDER_TARGET).count()
        };
        assert_eq!(count_recorded(&mut limiter, 0..1000), MAX_RECORDED_REPEATS as usize);
        assert_eq!(
            limiter.route(at(1000), LogEvent::WasAway, ""),
            Some((raft_model::log_target::NODE, 9))
        );
        limiter.reset_recorded_counts();
        assert_eq!(count_recorded(&mut limiter, 1001..2000), MAX_RECORDED_REPEATS as usize);
        assert_eq!(
            count_recorded(&mut limiter, 2010..2013),
            2,
            "an idle interval resets the limit"
        );
    }
}
