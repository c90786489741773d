//! `bench --max-p99`: searches for the highest request rate whose p99 latency is within a limit.

use std::time::Duration;

use raft_ctl_core::error::CliError;
use serde::Serialize;

use super::bottleneck::Bottleneck;
use super::limits::{quantile_us, round_to_tenth};
use super::plan::BenchPlan;
use super::runner::{BenchRunner, Measurement};

/// The maximum number of rates to try.
const MAX_STEPS: usize = 12;

/// The search ends when lowest failed rate <= highest passed rate * `CONVERGENCE_RATIO`.
const CONVERGENCE_RATIO: f64 = 1.05;

/// The rate grows by this factor until one fails.
const GROWTH_FACTOR: f64 = 1.25;

/// The search doesn't descend below this many requests per second.
const MIN_RATE: f64 = 10.0;

/// A search, as `--json` prints it.
#[derive(Clone, Debug, Serialize)]
pub(super) struct RateSearch {
    pub(super) max_p99_us: f64,
    /// The highest rate that has passed.
    pub(super) rate: Option<f64>,
    pub(super) steps: Vec<SearchStep>,
    /// What limited the lowest rate that has failed.
    #[serde(skip)]
    pub(super) bottleneck: Option<Bottleneck>,
}

/// The result of one rate.
#[derive(Clone, Debug, Serialize)]
pub(super) struct SearchStep {
    pub(super) rate: f64,
    pub(super) ops_per_second: f64,
    pub(super) p99_us: f64,
    pub(super) verdict: StepVerdict,
    /// Whether the load generator itself has distorted this step.
    pub(super) generator_delayed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum StepVerdict {
    Ok,
    TooSlow,
    Errors,
    FellBehind,
}

impl RateSearch {
    pub(super) fn new(max_p99: Duration) -> RateSearch {
        RateSearch {
            max_p99_us: max_p99.as_micros() as f64,
            rate: None,
            steps: Vec::new(),
            bottleneck: None,
        }
    }

    /// Runs the search, and calls `on_step` after each rate. Returns the measurement of the best
    /// rate, or of the last one if none passed.
    pub(super) fn run(
        &mut self,
        plan: &BenchPlan,
        runner: &mut BenchRunner<'_>,
        mut on_step: impl FnMut(&SearchStep) -> Result<(), CliError>,
    ) -> Result<Measurement, CliError> {
        let mut best = None;
        // `plan.rate`, if set, is both the first and the highest rate to try. Without it, the first
        // run is a closed loop, whose throughput becomes the initial rate.
        let mut rate = plan.rate;
        loop {
            let measurement = runner.measure(&BenchPlan { rate, ..plan.clone() })?;
            if runner.interrupt.is_triggered() || measurement.totals.op_count == 0 {
                return Ok(best.unwrap_or(measurement));
            }
            let Some(target_rate) = rate else {
                rate = Some(measurement.per_second(measurement.totals.op_count).ceil());
                best = Some(measurement);
                continue;
            };
            let step = self.evaluate(target_rate, &measurement);
            on_step(&step)?;
            if step.verdict != StepVerdict::Ok {
                self.bottleneck = Some(measurement.figures().explain_latency());
            }
            // Keep the earlier measurement only if it passed and this one failed.
            let candidate = best.filter(|_| self.rate.is_some() && step.verdict != StepVerdict::Ok);
            let candidate = candidate.unwrap_or(measurement);
            self.record_step(step);
            rate =
                self.next_rate().filter(|next| plan.rate.is_none_or(|max_rate| *next < max_rate));
            if rate.is_none() {
                return Ok(candidate);
            }
            best = Some(candidate);
        }
    }

    fn evaluate(&self, rate: f64, measurement: &Measurement) -> SearchStep {
        let total = &measurement.totals;
        let p99_us = quantile_us(&measurement.latencies(), 0.99);
        let verdict = if !total.errors_by_code.is_empty() {
            StepVerdict::Errors
        } else if p99_us > self.max_p99_us {
            StepVerdict::TooSlow
        } else if !measurement.has_reached(rate) {
            StepVerdict::FellBehind
        } else {
            StepVerdict::Ok
        };
        SearchStep {
            rate,
            ops_per_second: round_to_tenth(measurement.per_second(total.op_count)),
            p99_us,
            verdict,
            generator_delayed: measurement.generator_stats().delayed,
        }
    }

    fn record_step(&mut self, step: SearchStep) {
        if step.verdict == StepVerdict::Ok {
            self.rate = Some(step.rate);
        }
        self.steps.push(step);
    }

    /// The lowest rate that has failed. That is the latest failure, since the search only tries
    /// rates below a failed one.
    pub(super) fn lowest_failed_rate(&self) -> Option<f64> {
        self.steps.iter().rfind(|step| step.verdict != StepVerdict::Ok).map(|step| step.rate)
    }

    /// Returns a warning if the load generator may have caused the failure that limits the result.
    pub(super) fn warning(&self) -> Option<String> {
        let step = self.steps.iter().rfind(|step| step.verdict != StepVerdict::Ok)?;
        let text = "the load generator itself was delayed at the lowest rate that failed, so \
                    the cluster may sustain more";
        step.generator_delayed.then(|| text.to_owned())
    }

    /// Raises or halves the rate until one has passed and one has failed, and then bisects. Returns
    /// `None` when the search is over.
    fn next_rate(&self) -> Option<f64> {
        if self.steps.len() >= MAX_STEPS {
            return None;
        }
        match (self.rate, self.lowest_failed_rate()) {
            (passed, None) => passed.map(|passed| (passed * GROWTH_FACTOR).ceil()),
            (None, Some(failed)) => Some((failed / 2.0).floor()).filter(|half| *half >= MIN_RATE),
            (Some(passed), Some(failed)) => (failed > (passed * CONVERGENCE_RATIO).ceil())
                .then(|| passed.midpoint(failed).floor()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rates that are tried on a cluster that is fast enough up to `capacity`, and the result.
    fn simulate_search(initial_rate: f64, capacity: f64) -> (Vec<u64>, Option<f64>) {
        let mut search = RateSearch::new(Duration::from_millis(10));
        let mut next = Some(initial_rate);
        while let Some(rate) = next {
            let verdict = if rate <= capacity { StepVerdict::Ok } else { StepVerdict::TooSlow };
            search.record_step(SearchStep {
                rate,
                ops_per_second: rate,
                p99_us: 0.0,
                verdict,
                generator_delayed: false,
            });
            next = search.next_rate();
        }
        (search.steps.iter().map(|step| step.rate as u64).collect(), search.rate)
    }

    #[test]
    fn search_converges_from_above_and_below() {
        assert_eq!(
            simulate_search(1000.0, 700.0),
            (vec![1000, 500, 750, 625, 687, 718], Some(687.0))
        );
        assert_eq!(simulate_search(100.0, 120.0), (vec![100, 125, 112, 118, 121], Some(118.0)));
    }

    #[test]
    fn search_always_terminates() {
        assert_eq!(simulate_search(50.0, 0.0), (vec![50, 25, 12], None));
        assert_eq!(simulate_search(1.0, 1.0), (vec![1, 2], Some(1.0)));
        assert_eq!(simulate_search(1.0, f64::MAX).0.len(), MAX_STEPS);
    }
}
