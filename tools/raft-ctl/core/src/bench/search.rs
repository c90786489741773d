//! Searches for the highest rate whose 99th percentile is within a limit.

use std::time::Duration;

use serde::Serialize;

use super::limits::{quantile_us, rounded};
use super::plan::Plan;
use super::runner::{Measurement, Runner};
use crate::error::CliError;

/// The most rates that are tried.
const MAX_STEPS: usize = 12;

/// The search ends when a rate has failed that is at most this many times the best.
const PRECISION: f64 = 1.05;

/// The rate grows by this factor until one fails.
const GROWTH: f64 = 1.25;

/// The search doesn't descend below this many requests per second.
const MIN_RATE: f64 = 10.0;

/// The cluster keeps up with a rate if it answers this share of it.
const KEPT_SHARE: f64 = 0.95;

/// A search, as `--json` prints it.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Search {
    pub(super) max_p99_us: f64,
    /// The highest rate that has passed.
    pub(super) rate: Option<f64>,
    pub(super) steps: Vec<Step>,
}

/// The result of one rate.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Step {
    pub(super) rate: f64,
    pub(super) ops_per_second: f64,
    pub(super) p99_us: f64,
    pub(super) verdict: Verdict,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Verdict {
    Ok,
    TooSlow,
    Errors,
    FellBehind,
}

impl Search {
    pub(super) fn new(max_p99: Duration) -> Search {
        Search { max_p99_us: max_p99.as_micros() as f64, rate: None, steps: Vec::new() }
    }

    /// Tries rates, and shows each step. Returns the measurement of the best, or else of the last.
    pub(super) fn run(
        &mut self,
        plan: &Plan,
        runner: &mut Runner<'_>,
        mut show: impl FnMut(&Step) -> Result<(), CliError>,
    ) -> Result<Measurement, CliError> {
        let mut best = None;
        // Without a rate, the first run is a closed loop, which finds the rate to begin with.
        let mut rate = plan.rate;
        loop {
            let measured = runner.measure(&Plan { rate, ..plan.clone() })?;
            if runner.interrupt.has_come() || measured.total.ops == 0 {
                return Ok(best.unwrap_or(measured));
            }
            let Some(tried) = rate else {
                rate = Some(measured.per_second(measured.total.ops).ceil());
                best = Some(measured);
                continue;
            };
            let step = self.judge(tried, &measured);
            show(&step)?;
            let kept = best.filter(|_| self.rate.is_some() && step.verdict != Verdict::Ok);
            let kept = kept.unwrap_or(measured);
            self.add(step);
            rate = self.next_rate().filter(|next| plan.rate.is_none_or(|highest| *next < highest));
            if rate.is_none() {
                return Ok(kept);
            }
            best = Some(kept);
        }
    }

    fn judge(&self, rate: f64, measured: &Measurement) -> Step {
        let total = &measured.total;
        let p99_us = quantile_us(&measured.latencies(), 0.99);
        let verdict = if !total.errors.is_empty() {
            Verdict::Errors
        } else if p99_us > self.max_p99_us {
            Verdict::TooSlow
        // The last request may still be in flight at the end.
        } else if measured.per_second(total.ops + 1) < rate * KEPT_SHARE {
            Verdict::FellBehind
        } else {
            Verdict::Ok
        };
        Step { rate, ops_per_second: rounded(measured.per_second(total.ops)), p99_us, verdict }
    }

    fn add(&mut self, step: Step) {
        if step.verdict == Verdict::Ok {
            self.rate = Some(step.rate);
        }
        self.steps.push(step);
    }

    /// The lowest rate that has failed.
    pub(super) fn failed_rate(&self) -> Option<f64> {
        self.steps.iter().rfind(|step| step.verdict != Verdict::Ok).map(|step| step.rate)
    }

    fn next_rate(&self) -> Option<f64> {
        if self.steps.len() >= MAX_STEPS {
            return None;
        }
        match (self.rate, self.failed_rate()) {
            (passed, None) => passed.map(|passed| (passed * GROWTH).ceil()),
            (None, Some(failed)) => Some((failed / 2.0).floor()).filter(|half| *half >= MIN_RATE),
            (Some(passed), Some(failed)) => {
                (failed > (passed * PRECISION).ceil()).then(|| passed.midpoint(failed).floor())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rates that are tried on a cluster that is fast enough up to `capacity`, and the result.
    fn search(first: f64, capacity: f64) -> (Vec<u64>, Option<f64>) {
        let mut search = Search::new(Duration::from_millis(10));
        let mut next = Some(first);
        while let Some(rate) = next {
            let verdict = if rate <= capacity { Verdict::Ok } else { Verdict::TooSlow };
            search.add(Step { rate, ops_per_second: rate, p99_us: 0.0, verdict });
            next = search.next_rate();
        }
        (search.steps.iter().map(|step| step.rate as u64).collect(), search.rate)
    }

    #[test]
    fn the_search_closes_in_from_both_sides() {
        assert_eq!(search(1000.0, 700.0), (vec![1000, 500, 750, 625, 687, 718], Some(687.0)));
        assert_eq!(search(100.0, 120.0), (vec![100, 125, 112, 118, 121], Some(118.0)));
    }

    #[test]
    fn the_search_always_ends() {
        assert_eq!(search(50.0, 0.0), (vec![50, 25, 12], None));
        assert_eq!(search(1.0, 1.0), (vec![1, 2], Some(1.0)));
        assert_eq!(search(1.0, f64::MAX).0.len(), MAX_STEPS);
    }
}
