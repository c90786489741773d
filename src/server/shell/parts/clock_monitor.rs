//! Detects event loop pauses and wall clock steps.

use std::time::Duration;

use raft_model::{LogTime, Time};

use super::phase::NodePhase;
use crate::io_trait::{Io, ThreadTime};
use crate::monitoring::event_log::EventLogger;

/// The deviation from the elapsed time at which the wall clock counts as stepped. NTP corrects
/// smaller differences gradually.
const STEP_THRESHOLD: Duration = Duration::from_millis(100);

/// How often the event loop samples its thread's scheduler statistics.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The most recent clock readings.
#[derive(Debug, Default)]
pub(crate) struct ClockMonitor {
    /// The monotonic time and the wall time of the last reading. Here `LogTime` only serves as a
    /// nanosecond timestamp.
    last_wall_time: Option<(Time, LogTime)>,
    /// The time and value of the last thread time sample.
    last_thread_time: Option<(Time, ThreadTime)>,
    was_paused: bool,
}

impl ClockMonitor {
    /// Reads the clocks once per loop iteration, and returns the monotonic time. The previous
    /// iteration started at `previous_start` and ended with a wait of at most `poll_timeout`. The
    /// process counts as paused if more than `poll_timeout + pause_threshold` has elapsed.
    pub(crate) fn read_clocks(
        &mut self,
        io: &mut impl Io,
        phase: &mut NodePhase,
        logger: &mut EventLogger,
        (previous_start, poll_timeout): (Time, Option<Duration>),
        pause_threshold: Duration,
    ) -> Time {
        let now = io.now();
        let elapsed = now.since(previous_start);
        let is_late =
            poll_timeout.is_some_and(|poll_timeout| elapsed > poll_timeout + pause_threshold);
        let thread_time = if is_late || self.is_sample_due(now) {
            let total = io.thread_time();
            total.and_then(|total| self.sample_thread_time(now, total))
        } else {
            None
        };
        // Never set twice in a row: a process that is always late must still handle its deadlines.
        self.was_paused = is_late && !self.was_paused;
        if is_late {
            logger.log_process_pause(now, elapsed, thread_time);
        }
        if self.was_paused
            && let NodePhase::Serving(serving) = phase
        {
            serving.driver.on_process_pause(now);
        }
        self.check_wall_clock(io, phase, logger, now);
        now
    }

    /// Passes the wall time to the driver, and logs any clock step. Only dates depend on the wall
    /// clock.
    fn check_wall_clock(
        &mut self,
        io: &impl Io,
        phase: &mut NodePhase,
        logger: &mut EventLogger,
        now: Time,
    ) {
        let wall_time = io.wall_time();
        // If the thread was preempted between the two clock reads, the delay would look like a
        // clock step.
        if io.now().since(now) >= STEP_THRESHOLD / 4 {
            return;
        }
        if let NodePhase::Serving(serving) = phase {
            serving.driver.set_wall_clock(now, wall_time);
        }
        if let Some(seconds) = self.detect_step(now, wall_time) {
            logger.log_clock_step(now, seconds);
        }
    }

    /// Returns whether the process was suspended or starved for a long time before this iteration.
    pub(crate) const fn was_paused(&self) -> bool {
        self.was_paused
    }

    /// Returns the number of seconds by which the wall clock was stepped since the last call, if it
    /// was.
    fn detect_step(&mut self, now: Time, wall_time: LogTime) -> Option<f64> {
        let (previous_time, previous_wall_time) = self.last_wall_time.replace((now, wall_time))?;
        let expected = Duration::from_nanos(previous_wall_time.0) + now.since(previous_time);
        let wall_time = Duration::from_nanos(wall_time.0);
        let step = wall_time.abs_diff(expected);
        let seconds = if wall_time < expected { -step.as_secs_f64() } else { step.as_secs_f64() };
        (step >= STEP_THRESHOLD).then_some(seconds)
    }

    /// Records a sample, and returns the thread time spent since the previous sample.
    fn sample_thread_time(&mut self, now: Time, total: ThreadTime) -> Option<ThreadTime> {
        let (_, previous) = self.last_thread_time.replace((now, total))?;
        let cpu_time = total.cpu_time.saturating_sub(previous.cpu_time);
        Some(ThreadTime {
            cpu_time,
            run_queue_time: total.run_queue_time.saturating_sub(previous.run_queue_time),
        })
    }

    fn is_sample_due(&self, now: Time) -> bool {
        self.last_thread_time.is_none_or(|(sampled_at, _)| sampled_at + SAMPLE_INTERVAL <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(milliseconds: u64) -> Time {
        Time::ZERO + Duration::from_millis(milliseconds)
    }

    #[test]
    fn clock_step_is_detected_once_and_drift_is_ignored() {
        let mut monitor = ClockMonitor::default();
        let wall_time = |milliseconds: u64| LogTime(milliseconds * 1_000_000);
        assert_eq!(monitor.detect_step(at(0), wall_time(1_000_000)), None);
        assert_eq!(
            monitor.detect_step(at(5000), wall_time(1_005_050)),
            None,
            "slight drift is not a step"
        );
        assert_eq!(monitor.detect_step(at(6000), wall_time(1_009_050)), Some(3.0));
        assert_eq!(monitor.detect_step(at(7000), wall_time(1_010_050)), None);
        assert_eq!(monitor.detect_step(at(8000), wall_time(11_050)), Some(-1000.0));
    }

    #[test]
    fn thread_time_is_measured_since_previous_sample() {
        let mut monitor = ClockMonitor::default();
        let thread_time = |cpu_millis, queue_millis| ThreadTime {
            cpu_time: Duration::from_millis(cpu_millis),
            run_queue_time: Duration::from_millis(queue_millis),
        };
        assert!(monitor.is_sample_due(at(0)));
        assert_eq!(monitor.sample_thread_time(at(0), thread_time(10, 5)), None);
        assert!(!monitor.is_sample_due(at(999)) && monitor.is_sample_due(at(1000)));
        assert_eq!(
            monitor.sample_thread_time(at(1000), thread_time(30, 905)),
            Some(thread_time(20, 900))
        );
    }
}
