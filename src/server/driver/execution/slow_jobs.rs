//! Detects when the executor delays writes, either with one long job or with a series of shorter
//! ones.

use std::time::Duration;

use raft_model::Time;

use crate::driver::consensus::NodeEvent;

/// The duration from which a job counts as long. Shorter jobs are normal: under full load, they run
/// back to back.
pub(super) const LONG_JOB_THRESHOLD: Duration = Duration::from_millis(20);

/// Long jobs are reported once they add up to this.
const REPORT_THRESHOLD: Duration = Duration::from_millis(250);

/// A script is reported as the cause if it ran for at least `job duration / BLAMED_SCRIPT_DIVISOR`.
const BLAMED_SCRIPT_DIVISOR: u32 = 4;

/// Accumulates the duration of a *series*: long jobs that run in close succession.
#[derive(Debug, Default)]
pub(super) struct SlowJobDetector {
    /// When the running job started.
    started_at: Time,
    /// When the last long job finished.
    last_finished_at: Time,
    /// The total duration of the long jobs that haven't been reported yet.
    unreported_time: Duration,
    /// The total duration of all finished jobs.
    pub(super) busy_time: Duration,
}

impl SlowJobDetector {
    pub(super) const fn start_job(&mut self, now: Time) {
        self.started_at = now;
    }

    pub(super) const fn running_for(&self, now: Time) -> Duration {
        now.since(self.started_at)
    }

    /// Records the end of a job. Returns the duration of its series once that reaches the report
    /// threshold.
    pub(super) fn finish_job(&mut self, now: Time) -> Option<Duration> {
        let elapsed = self.running_for(now);
        self.busy_time += elapsed;
        if elapsed < LONG_JOB_THRESHOLD {
            return None;
        }
        // A gap longer than this job starts a new series.
        if self.started_at.since(self.last_finished_at) > elapsed {
            self.unreported_time = Duration::ZERO;
        }
        self.unreported_time += elapsed;
        self.last_finished_at = now;
        if self.unreported_time < REPORT_THRESHOLD {
            return None;
        }
        Some(std::mem::take(&mut self.unreported_time))
    }

    /// Records the end of a key-value store job, and returns an event if it should be reported.
    ///
    /// `script` is the digest and run time of the job's slowest script. `oldest_write_at` is when
    /// the oldest waiting write arrived.
    pub(super) fn finish_store_job(
        &mut self,
        now: Time,
        script: Option<(String, Duration)>,
        oldest_write_at: Option<Time>,
    ) -> Option<NodeEvent> {
        let elapsed = self.running_for(now);
        let busy_for = self.finish_job(now)?;
        let script = script.filter(|(_, run_time)| *run_time >= elapsed / BLAMED_SCRIPT_DIVISOR);
        // If no write is waiting, the jobs did no harm and aren't reported.
        let longest_wait = now.since(oldest_write_at?);
        // Behind a slow script, most writes wait in the gate, where the node doesn't see them.
        let has_delayed_writes = longest_wait >= REPORT_THRESHOLD || script.is_some();
        has_delayed_writes.then_some(NodeEvent::SlowExecution { busy_for, script })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten identical jobs.
    #[derive(Default)]
    struct JobSeries {
        job_ms: u64,
        gap_ms: u64,
        script_ms: Option<u64>,
        longest_wait_ms: u64,
    }

    impl JobSeries {
        /// The duration in each report, in milliseconds.
        fn reported_durations(&self) -> Vec<u128> {
            let at = |milliseconds| Time::ZERO + Duration::from_millis(milliseconds);
            let mut detector = SlowJobDetector::default();
            let run_job = |i: u64| {
                let start_ms = 10_000 + i * (self.job_ms + self.gap_ms);
                let end_ms = start_ms + self.job_ms;
                let script =
                    self.script_ms.map(|run_time| (String::new(), Duration::from_millis(run_time)));
                detector.start_job(at(start_ms));
                match detector.finish_store_job(
                    at(end_ms),
                    script,
                    Some(at(end_ms - self.longest_wait_ms)),
                )? {
                    NodeEvent::SlowExecution { busy_for, .. } => Some(busy_for.as_millis()),
                    other => panic!("{other:?}"),
                }
            };
            (0..10).filter_map(run_job).collect()
        }
    }

    #[test]
    fn long_job_or_series_of_shorter_jobs_is_reported() {
        let long_jobs =
            JobSeries { job_ms: 300, gap_ms: 5000, longest_wait_ms: 300, ..JobSeries::default() };
        assert_eq!(long_jobs.reported_durations(), [300; 10]);
        assert_eq!(
            JobSeries { job_ms: 60, longest_wait_ms: 900, ..JobSeries::default() }
                .reported_durations(),
            [300; 2]
        );
        assert_eq!(
            JobSeries { job_ms: 60, script_ms: Some(55), ..JobSeries::default() }
                .reported_durations(),
            [300; 2]
        );
    }

    #[test]
    fn jobs_that_delay_no_write_are_not_reported() {
        let short_waits =
            JobSeries { job_ms: 100, script_ms: Some(16), longest_wait_ms: 100, gap_ms: 1 };
        assert!(short_waits.reported_durations().is_empty());
        let far_apart =
            JobSeries { job_ms: 60, gap_ms: 500, longest_wait_ms: 900, ..JobSeries::default() };
        assert!(
            far_apart.reported_durations().is_empty(),
            "the writes have waited for something else"
        );
    }
}
