//! Notices when the executor keeps writes waiting: with one long job, or with a queue of shorter ones.

use std::time::Duration;

use raft_model::Time;

use crate::driver::core::Notice;

/// A shorter job is ordinary work. Under full load, such jobs follow each other without a pause.
pub(super) const LONG_JOB: Duration = Duration::from_millis(20);

/// Long jobs are reported once they add up to this.
const REPORT_THRESHOLD: Duration = Duration::from_millis(250);

/// A script is named as the cause if it took at least this part of its job: a quarter.
const BLAMED_SCRIPT_DIVISOR: u32 = 4;

/// Adds up the time of a *series*: long jobs that have followed each other closely.
#[derive(Debug, Default)]
pub(super) struct SlowJobs {
    /// When the running job began.
    began: Time,
    /// When the last long job ended.
    ended: Time,
    /// The time of the long jobs that aren't reported yet.
    busy: Duration,
}

impl SlowJobs {
    pub(super) const fn begin(&mut self, now: Time) {
        self.began = now;
    }

    pub(super) const fn running_for(&self, now: Time) -> Duration {
        now.since(self.began)
    }

    /// Records the end of a job. Returns the time of its series, once that is worth a report.
    pub(super) fn end_series(&mut self, now: Time) -> Option<Duration> {
        let took = self.running_for(now);
        if took < LONG_JOB {
            return None;
        }
        // A pause that is longer than this job ends the series.
        if self.began.since(self.ended) > took {
            self.busy = Duration::ZERO;
        }
        self.busy += took;
        self.ended = now;
        if self.busy < REPORT_THRESHOLD {
            return None;
        }
        Some(std::mem::take(&mut self.busy))
    }

    /// Records the end of a job of the store, and returns a report if one is due.
    ///
    /// `script` is the digest of the job's slowest script, and how long that ran. `oldest_write` is
    /// when the longest waiting write arrived.
    pub(super) fn end(
        &mut self,
        now: Time,
        script: Option<(String, Duration)>,
        oldest_write: Option<Time>,
    ) -> Option<Notice> {
        let took = self.running_for(now);
        let busy = self.end_series(now)?;
        let script = script.filter(|(_, ran)| *ran >= took / BLAMED_SCRIPT_DIVISOR);
        // If no write waits, the jobs have done no harm, and there is no report.
        let longest_wait = now.since(oldest_write?);
        // Behind a slow script, most writes wait in their gate, where the node doesn't see them.
        let has_waited = longest_wait >= REPORT_THRESHOLD || script.is_some();
        has_waited.then_some(Notice::SlowExecution { busy, script })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten equal jobs. All times are in milliseconds.
    #[derive(Default)]
    struct Jobs {
        each: u64,
        pause: u64,
        script: Option<u64>,
        longest_wait: u64,
    }

    impl Jobs {
        /// The time in each report.
        fn reports(&self) -> Vec<u128> {
            let at = |milliseconds| Time::ZERO + Duration::from_millis(milliseconds);
            let mut jobs = SlowJobs::default();
            let run = |number: u64| {
                let began = 10_000 + number * (self.each + self.pause);
                let ended = began + self.each;
                let script = self.script.map(|ran| (String::new(), Duration::from_millis(ran)));
                jobs.begin(at(began));
                match jobs.end(at(ended), script, Some(at(ended - self.longest_wait)))? {
                    Notice::SlowExecution { busy, .. } => Some(busy.as_millis()),
                    other => panic!("{other:?}"),
                }
            };
            (0..10).filter_map(run).collect()
        }
    }

    #[test]
    fn one_long_job_is_reported_and_so_is_a_queue_of_shorter_ones() {
        let long = Jobs { each: 300, pause: 5000, longest_wait: 300, ..Jobs::default() };
        assert_eq!(long.reports(), [300; 10]);
        assert_eq!(Jobs { each: 60, longest_wait: 900, ..Jobs::default() }.reports(), [300; 2]);
        assert_eq!(Jobs { each: 60, script: Some(55), ..Jobs::default() }.reports(), [300; 2]);
    }

    #[test]
    fn jobs_that_keep_no_write_waiting_are_not_reported() {
        let without_queue = Jobs { each: 100, script: Some(16), longest_wait: 100, pause: 1 };
        assert!(without_queue.reports().is_empty());
        let far_apart = Jobs { each: 60, pause: 500, longest_wait: 900, ..Jobs::default() };
        assert!(far_apart.reports().is_empty(), "the writes have waited for something else");
    }
}
