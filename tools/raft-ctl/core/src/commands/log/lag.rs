//! Tells the user of `log tail -f` when the output falls behind the log.
//!
//! The log is read in *rounds*, each up to where it ended when the round started. An entry is as old
//! as the round, plus the log time between the entry and that end. So the clocks of this host and
//! of the nodes are never compared.

use std::time::{Duration, Instant};

use raft_model::{EntryHeader, Index, LogTime};

use crate::output;

/// A lag of this much is reported, and one below half of it counts as caught up.
const REPORTED_LAG: Duration = Duration::from_secs(2);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct LagReporter {
    round_started_at: Instant,
    end_index: Index,
    /// Zero in the first round, in which the user has asked for old entries.
    end_time: LogTime,
    /// `None` unless the output is behind.
    reported_at: Option<Instant>,
}

impl LagReporter {
    pub(super) fn new(end_index: Index) -> LagReporter {
        let round_started_at = Instant::now();
        LagReporter { round_started_at, end_index, end_time: LogTime(0), reported_at: None }
    }

    pub(super) fn start_round(&mut self, end_index: Index, end_time: LogTime) {
        *self =
            LagReporter { end_time, reported_at: self.reported_at, ..LagReporter::new(end_index) };
    }

    /// Warns if this entry is read late.
    pub(super) fn observe(&mut self, entry: EntryHeader) {
        let Some(lag) = self.lag_to_report(entry.time, Instant::now()) else { return };
        let count = self.end_index.next().0.saturating_sub(entry.id.index.0);
        log::warn!(
            "the output is {} behind the log, with at least {} to read",
            output::format_duration(lag),
            output::pluralize(count, "entry", "entries")
        );
    }

    pub(super) fn finish_round(&mut self) {
        if self.has_just_caught_up(Instant::now()) {
            output::print_note("note: the output has caught up with the log");
        }
    }

    fn lag_to_report(&mut self, entry_time: LogTime, now: Instant) -> Option<Duration> {
        let age_at_start = Duration::from_nanos(self.end_time.0.saturating_sub(entry_time.0));
        let lag = age_at_start + (now - self.round_started_at);
        let is_due = self.reported_at.is_none_or(|time| now - time >= REPORT_INTERVAL);
        (lag >= REPORTED_LAG && is_due).then(|| {
            self.reported_at = Some(now);
            lag
        })
    }

    fn has_just_caught_up(&mut self, now: Instant) -> bool {
        now - self.round_started_at < REPORTED_LAG / 2 && self.reported_at.take().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn log_time(seconds: u64) -> LogTime {
        LogTime(seconds * 1_000_000_000)
    }

    #[test]
    fn lag_is_reported_at_intervals_until_a_round_is_short() {
        let seconds = Duration::from_secs;
        let mut lag = LagReporter::new(Index(9));
        let start = lag.round_started_at;
        assert_eq!(lag.lag_to_report(log_time(1), start + seconds(1)), None);
        assert!(!lag.has_just_caught_up(start));

        lag.end_time = log_time(100);
        assert_eq!(lag.lag_to_report(log_time(99), start), None);
        assert_eq!(lag.lag_to_report(log_time(97), start + seconds(1)), Some(seconds(4)));
        assert_eq!(lag.lag_to_report(log_time(98), start + seconds(5)), None);
        assert_eq!(lag.lag_to_report(log_time(100), start + seconds(6)), Some(seconds(6)));
        assert!(!lag.has_just_caught_up(start + seconds(6)));

        lag.start_round(Index(10), log_time(106));
        assert!(lag.has_just_caught_up(lag.round_started_at));
        assert!(!lag.has_just_caught_up(lag.round_started_at));
    }
}
