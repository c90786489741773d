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
const LEAST_SPEEDUP: f64 = 1.3;

/// Each turn must wake the second processor. That isn't worth it for fewer round trips, on average.
const LEAST_ROUND_TRIPS_PER_TURN: u64 = 32;

/// The weight of the last period in a moving average.
const SMOOTHING: f64 = 0.125;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Placement {
    #[default]
    Together,
    Apart,
}

#[derive(Debug, Default)]
pub(super) struct Chooser {
    /// The round trips per second with each placement; 0 until it is measured.
    rate_together: f64,
    rate_apart: f64,
    /// Whether the last period has reached [`LEAST_ROUND_TRIPS_PER_TURN`].
    has_long_turns: bool,
    /// The number of this period, modulo [`PERIODS_PER_TRIAL`].
    period: u32,
    time_in_period: Duration,
    round_trips_in_period: u64,
    /// Only turns with scripts count.
    turns_in_period: u64,
}

impl Chooser {
    /// The placement for the next turn.
    pub(super) fn placement(&self) -> Placement {
        if !self.has_long_turns {
            return Placement::Together;
        }
        let is_apart_better = self.rate_apart > LEAST_SPEEDUP * self.rate_together;
        match (is_apart_better, self.is_trial()) {
            (true, false) | (false, true) => Placement::Apart,
            (false, false) | (true, true) => Placement::Together,
        }
    }

    /// Notes a turn, whose scripts took this time.
    pub(super) fn record(&mut self, time: Duration, round_trips: u64) {
        self.time_in_period += time;
        self.round_trips_in_period += round_trips;
        self.turns_in_period += u64::from(round_trips > 0);
        if self.time_in_period >= PERIOD {
            self.end_period();
        }
    }

    /// The first trial follows the first period.
    const fn is_trial(&self) -> bool {
        self.period == 1
    }

    fn end_period(&mut self) {
        let measured = self.round_trips_in_period as f64 / self.time_in_period.as_secs_f64();
        let is_trial = self.is_trial();
        let rate = match self.placement() {
            Placement::Together => &mut self.rate_together,
            Placement::Apart => &mut self.rate_apart,
        };
        // The rate before a trial may be that of other scripts.
        let weight = if is_trial || *rate == 0.0 { 1.0 } else { SMOOTHING };
        *rate += weight * (measured - *rate);
        self.has_long_turns =
            self.round_trips_in_period >= LEAST_ROUND_TRIPS_PER_TURN * self.turns_in_period;
        self.period = (self.period + 1) % PERIODS_PER_TRIAL;
        self.time_in_period = Duration::ZERO;
        self.round_trips_in_period = 0;
        self.turns_in_period = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the periods from one trial to the next, with so many round trips each. Returns how many were apart.
    fn periods_apart(chooser: &mut Chooser, together: u64, apart: u64) -> u32 {
        let mut count = 0;
        for _ in 0..PERIODS_PER_TRIAL {
            let is_apart = chooser.placement() == Placement::Apart;
            chooser.record(PERIOD, if is_apart { apart } else { together });
            count += u32::from(is_apart);
        }
        count
    }

    #[test]
    fn a_second_processor_is_taken_only_while_it_makes_scripts_much_faster() {
        let mut chooser = Chooser::default();
        let most = PERIODS_PER_TRIAL - 1;
        let loads = [(100, 200, most), (100, 50, 1), (40, 80, most), (100, 110, 1), (2, 4, 0)];
        for (together, apart, expected) in loads {
            // It takes two trials to notice some changes.
            for _ in 0..2 {
                periods_apart(&mut chooser, together, apart);
            }
            assert_eq!(
                periods_apart(&mut chooser, together, apart),
                expected,
                "{together} {apart}"
            );
        }
    }

    #[test]
    fn one_slow_turn_changes_nothing() {
        let mut chooser = Chooser::default();
        chooser.record(PERIOD, 100);
        chooser.record(PERIOD, 200);
        chooser.record(100 * PERIOD, LEAST_ROUND_TRIPS_PER_TURN);
        assert_eq!(chooser.placement(), Placement::Apart);
    }
}
