//! Deterministic, seeded randomness for timeouts.

use std::time::Duration;

use raft_model::SplitMix64;

/// Generates randomized timeouts.
#[derive(Clone, Debug)]
pub(super) struct TimeoutRng(SplitMix64);

impl TimeoutRng {
    pub(super) const fn new(seed: u64) -> TimeoutRng {
        TimeoutRng(SplitMix64::new(seed))
    }

    /// Returns a random duration in `min..=max`, with nanosecond resolution.
    pub(super) fn duration_between(&mut self, min: Duration, max: Duration) -> Duration {
        let to_nanos = |duration: Duration| u64::try_from(duration.as_nanos());
        let min = to_nanos(min).unwrap_or(u64::MAX);
        let width = to_nanos(max).unwrap_or(u64::MAX).saturating_sub(min);
        let scaled = u128::from(self.0.next_u64()) * (u128::from(width) + 1);
        Duration::from_nanos(min.saturating_add((scaled >> 64) as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_stay_within_and_cover_the_range() {
        let (min, max) = (Duration::from_millis(150), Duration::from_millis(300));
        let mut rng = TimeoutRng::new(7);
        let samples: Vec<Duration> = (0..1000).map(|_| rng.duration_between(min, max)).collect();
        assert!(samples.iter().all(|sample| (min..=max).contains(sample)));
        assert!(samples.iter().any(|sample| *sample < Duration::from_millis(165)));
        assert!(samples.iter().any(|sample| *sample > Duration::from_millis(285)));
        assert_eq!(rng.duration_between(min, min), min);
    }

    #[test]
    fn sequence_is_determined_by_the_seed() {
        let samples = |seed| {
            let mut rng = TimeoutRng::new(seed);
            [(); 4].map(|()| rng.duration_between(Duration::ZERO, Duration::MAX))
        };
        assert_eq!(samples(1), samples(1));
        assert_ne!(samples(1), samples(2));
    }
}
