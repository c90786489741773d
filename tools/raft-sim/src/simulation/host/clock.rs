//! The simulated clock of a node. It runs slightly fast or slow, and its wall time has an arbitrary
//! offset.

use std::time::Duration;

use raft_model::{LogTime, Time};

/// The wall time at the start of the simulation.
const INITIAL_WALL_TIME_NANOS: u64 = 1_700_000_000_000_000_000;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SimClock {
    /// How much faster than simulation time the clock runs, in parts per million. Negative means
    /// slower.
    pub(crate) drift_ppm: i64,
    /// The simulation time at which the process started.
    pub(crate) started_at: u64,
    /// How far the wall time is ahead of true time, in nanoseconds. Negative means behind.
    pub(crate) wall_offset_nanos: i64,
}

impl SimClock {
    /// The monotonic time that the process sees.
    pub(crate) const fn monotonic_time(&self, now: u64) -> Time {
        let elapsed = now.saturating_sub(self.started_at);
        Time::from_nanos(apply_drift(elapsed, self.drift_ppm))
    }

    pub(crate) const fn wall_time(&self, now: u64) -> LogTime {
        LogTime(
            apply_drift(now, self.drift_ppm)
                .saturating_add(INITIAL_WALL_TIME_NANOS)
                .saturating_add_signed(self.wall_offset_nanos),
        )
    }

    /// Returns the simulation time at which `duration` will have elapsed on this clock, starting at
    /// `now`.
    pub(crate) fn deadline_after(&self, now: u64, duration: Duration) -> u64 {
        let local_nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let rate_ppm = i128::from(1_000_000 + self.drift_ppm);
        let sim_nanos = i128::from(local_nanos) * 1_000_000 / rate_ppm + 1;
        now.saturating_add(u64::try_from(sim_nanos).unwrap_or(u64::MAX))
    }
}

const fn apply_drift(elapsed: u64, drift_ppm: i64) -> u64 {
    let skew = elapsed as i128 * drift_ppm as i128 / 1_000_000;
    (elapsed as i128 + skew) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_compensates_for_drift_and_is_never_early() {
        for drift_ppm in [-100_000, -300, 0, 1, 50_000] {
            let clock = SimClock { drift_ppm, started_at: 77, wall_offset_nanos: 0 };
            let start = clock.monotonic_time(1_000_000);
            let deadline = clock.deadline_after(1_000_000, Duration::from_millis(150));
            assert!(
                clock.monotonic_time(deadline).since(start) >= Duration::from_millis(150),
                "{drift_ppm}"
            );
            assert!(
                clock.monotonic_time(deadline).since(start) < Duration::from_micros(150_010),
                "{drift_ppm}"
            );
        }
    }
}
