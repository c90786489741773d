//! Chooses whether the executor thread and the Lua interpreter process share a CPU.
//!
//! On one CPU, each `redis.call` costs two context switches. On two, each side spins while the
//! other works, which is much faster for short commands. But that gains nothing for scripts that
//! mostly compute, and on a busy host the two seldom run at the same time. So the node measures
//! both placements.
//!
//! The placement is applied once per *time slice*, which is one job of the executor thread. A
//! *round trip* is one message to the interpreter and its response.

use std::time::Duration;

/// The script run time of one measurement *period*. The placement is fixed within a period.
const PERIOD_LENGTH: Duration = Duration::from_millis(20);

/// One period in this many is a *trial* of the placement that seems worse.
const PERIODS_PER_TRIAL: u32 = 24;

/// The speedup that justifies using a second CPU.
const MIN_SPEEDUP: f64 = 1.3;

/// Each time slice must wake the second CPU, which only pays off with at least this many round
/// trips on average.
const MIN_ROUND_TRIPS_PER_SLICE: u64 = 32;

/// The weight of the last period in a moving average.
const SMOOTHING_FACTOR: f64 = 0.125;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Placement {
    #[default]
    SameCpu,
    SeparateCpus,
}

/// Measures the throughput of both placements, and picks the better one.
#[derive(Debug, Default)]
pub(super) struct PlacementTuner {
    /// The round trips per second with each placement; 0 until it is measured.
    same_cpu_rate: f64,
    separate_cpus_rate: f64,
    /// Whether the last period has reached [`MIN_ROUND_TRIPS_PER_SLICE`].
    has_long_slices: bool,
    /// The number of this period, modulo [`PERIODS_PER_TRIAL`].
    period_index: u32,
    time_in_period: Duration,
    round_trips_in_period: u64,
    /// Only time slices that ran scripts count.
    slices_in_period: u64,
}

impl PlacementTuner {
    /// Returns the placement for the next time slice.
    pub(super) fn placement(&self) -> Placement {
        if !self.has_long_slices {
            return Placement::SameCpu;
        }
        let is_separate_better = self.separate_cpus_rate > MIN_SPEEDUP * self.same_cpu_rate;
        match (is_separate_better, self.is_trial()) {
            (true, false) | (false, true) => Placement::SeparateCpus,
            (false, false) | (true, true) => Placement::SameCpu,
        }
    }

    /// Records a time slice whose scripts ran for `elapsed`.
    pub(super) fn record_slice(&mut self, elapsed: Duration, round_trips: u64) {
        self.time_in_period += elapsed;
        self.round_trips_in_period += round_trips;
        self.slices_in_period += u64::from(round_trips > 0);
        if self.time_in_period >= PERIOD_LENGTH {
            self.end_period();
        }
    }

    /// Whether the current period is a trial. The first trial follows the first period.
    const fn is_trial(&self) -> bool {
        self.period_index == 1
    }

    fn end_period(&mut self) {
        let measured_rate = self.round_trips_in_period as f64 / self.time_in_period.as_secs_f64();
        let is_trial = self.is_trial();
        let rate = match self.placement() {
            Placement::SameCpu => &mut self.same_cpu_rate,
            Placement::SeparateCpus => &mut self.separate_cpus_rate,
        };
        // A trial replaces the old rate, which may have been measured with different scripts.
        let weight = if is_trial || *rate == 0.0 { 1.0 } else { SMOOTHING_FACTOR };
        *rate += weight * (measured_rate - *rate);
        self.has_long_slices =
            self.round_trips_in_period >= MIN_ROUND_TRIPS_PER_SLICE * self.slices_in_period;
        self.period_index = (self.period_index + 1) % PERIODS_PER_TRIAL;
        self.time_in_period = Duration::ZERO;
        self.round_trips_in_period = 0;
        self.slices_in_period = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs one trial cycle with the given round trips per period. Returns how many periods used
    /// separate CPUs.
    fn count_separate_periods(
        tuner: &mut PlacementTuner,
        same_cpu_trips: u64,
        separate_trips: u64,
    ) -> u32 {
        let mut count = 0;
        for _ in 0..PERIODS_PER_TRIAL {
            let is_separate = tuner.placement() == Placement::SeparateCpus;
            tuner.record_slice(
                PERIOD_LENGTH,
                if is_separate { separate_trips } else { same_cpu_trips },
            );
            count += u32::from(is_separate);
        }
        count
    }

    #[test]
    fn second_cpu_is_used_only_while_it_gives_a_large_speedup() {
        let mut tuner = PlacementTuner::default();
        let non_trial_periods = PERIODS_PER_TRIAL - 1;
        // Round trips on one CPU, round trips on two, and the expected periods on two. A single
        // such period is the trial. The last case has too few round trips even for a trial.
        let cases = [
            (100, 200, non_trial_periods),
            (100, 50, 1),
            (40, 80, non_trial_periods),
            (100, 110, 1),
            (2, 4, 0),
        ];
        for (same_cpu_trips, separate_trips, expected) in cases {
            // It takes two trials to notice some changes.
            for _ in 0..2 {
                count_separate_periods(&mut tuner, same_cpu_trips, separate_trips);
            }
            assert_eq!(
                count_separate_periods(&mut tuner, same_cpu_trips, separate_trips),
                expected,
                "{same_cpu_trips} {separate_trips}"
            );
        }
    }

    #[test]
    fn single_slow_slice_does_not_change_placement() {
        let mut tuner = PlacementTuner::default();
        tuner.record_slice(PERIOD_LENGTH, 100);
        tuner.record_slice(PERIOD_LENGTH, 200);
        tuner.record_slice(100 * PERIOD_LENGTH, MIN_ROUND_TRIPS_PER_SLICE);
        assert_eq!(tuner.placement(), Placement::SeparateCpus);
    }
}
