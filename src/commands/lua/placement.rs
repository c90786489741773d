//! Chooses whether the executor's thread and the interpreter share a processor.
//!
//! On one processor, each `redis.call` costs two context switches. On two, each end spins while the other works,
//! which is much faster for short commands. But it gains nothing for scripts that mostly compute, and on a busy host
//! the two seldom run at the same time. So the node measures both ways.

use std::time::Duration;

/// A *period* has one placement, and lasts until scripts have run for so long.
const PERIOD: Duration = Duration::from_millis(20);

/// One period in so many is a *trial* of the placement that seems worse.
const PERIODS_PER_TRIAL: u32 = 24;

/// How many times as fast scripts must be, to be worth a second processor.
const MIN_SPEEDUP: f64 = 1.3;

/// Each turn must wake the second processor. That isn't worth it for fewer round trips, on average.
const MIN_ROUND_TRIPS_PER_SLICE: u64 = 32;

/// The weight of the last period in a moving average.
const SMOOTHING_FACTOR: f64 = 0.125;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Placement {
    #[default]
    SameCpu,
    SeparateCpus,
}

#[derive(Debug, Default)]
pub(super) struct PlacementTuner {
    /// The round trips per second with each placement; 0 until it is measured.
    same_cpu_rate: f64,
    separate_cpus_rate: f64,
    /// Whether the last period has reached [`MIN_ROUND_TRIPS_PER_SLICE`].
    has_long_slices: bool,
    /// The number of this period, modulo [`PERIODS_PER_TRIAL`].
    period: u32,
    time_in_period: Duration,
    round_trips_in_period: u64,
    /// Only turns with scripts count.
    slices_in_period: u64,
}

impl PlacementTuner {
    /// The placement for the next turn.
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

    /// Notes a turn, whose scripts took this time.
    pub(super) fn record_slice(&mut self, elapsed: Duration, round_trips: u64) {
        self.time_in_period += elapsed;
        self.round_trips_in_period += round_trips;
        self.slices_in_period += u64::from(round_trips > 0);
        if self.time_in_period >= PERIOD {
            self.end_period();
        }
    }

    /// The first trial follows the first period.
    const fn is_trial(&self) -> bool {
        self.period == 1
    }

    fn end_period(&mut self) {
        let measured_rate = self.round_trips_in_period as f64 / self.time_in_period.as_secs_f64();
        let is_trial = self.is_trial();
        let rate = match self.placement() {
            Placement::SameCpu => &mut self.same_cpu_rate,
            Placement::SeparateCpus => &mut self.separate_cpus_rate,
        };
        // The rate before a trial may be that of other scripts.
        let weight = if is_trial || *rate == 0.0 { 1.0 } else { SMOOTHING_FACTOR };
        *rate += weight * (measured_rate - *rate);
        self.has_long_slices =
            self.round_trips_in_period >= MIN_ROUND_TRIPS_PER_SLICE * self.slices_in_period;
        self.period = (self.period + 1) % PERIODS_PER_TRIAL;
        self.time_in_period = Duration::ZERO;
        self.round_trips_in_period = 0;
        self.slices_in_period = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the periods from one trial to the next, with so many round trips each. Returns how many were apart.
    fn count_separate_periods(
        tuner: &mut PlacementTuner,
        same_cpu_trips: u64,
        separate_trips: u64,
    ) -> u32 {
        let mut count = 0;
        for _ in 0..PERIODS_PER_TRIAL {
            let is_separate = tuner.placement() == Placement::SeparateCpus;
            tuner.record_slice(PERIOD, if is_separate { separate_trips } else { same_cpu_trips });
            count += u32::from(is_separate);
        }
        count
    }

    #[test]
    fn second_cpu_is_used_only_while_it_gives_a_large_speedup() {
        let mut tuner = PlacementTuner::default();
        let non_trial_periods = PERIODS_PER_TRIAL - 1;
        let loads = [
            (100, 200, non_trial_periods),
            (100, 50, 1),
            (40, 80, non_trial_periods),
            (100, 110, 1),
            (2, 4, 0),
        ];
        for (same_cpu_trips, separate_trips, expected) in loads {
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
        tuner.record_slice(PERIOD, 100);
        tuner.record_slice(PERIOD, 200);
        tuner.record_slice(100 * PERIOD, MIN_ROUND_TRIPS_PER_SLICE);
        assert_eq!(tuner.placement(), Placement::SeparateCpus);
    }
}
