//! Random numbers. All of them follow from the seed.

use std::time::Duration;

use raft_model::SplitMix64;

/// Draws the durations that spread timeouts.
#[derive(Clone, Debug)]
pub(super) struct Random(SplitMix64);

impl Random {
    pub(super) const fn new(seed: u64) -> Random {
        Random(SplitMix64::new(seed))
    }

    /// A duration from `least` to `most`, both included, in whole nanoseconds.
    pub(super) fn between(&mut self, least: Duration, most: Duration) -> Duration {
        let nanoseconds = |duration: Duration| u64::try_from(duration.as_nanos());
        let least = nanoseconds(least).unwrap_or(u64::MAX);
        let width = nanoseconds(most).unwrap_or(u64::MAX).saturating_sub(least);
        let drawn = u128::from(self.0.next_u64()) * (u128::from(width) + 1);
        Duration::from_nanos(least.saturating_add((drawn >> 64) as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_stay_within_their_bounds_and_spread_over_them() {
        let (least, most) = (Duration::from_millis(150), Duration::from_millis(300));
        let mut random = Random::new(7);
        let draws: Vec<Duration> = (0..1000).map(|_| random.between(least, most)).collect();
        assert!(draws.iter().all(|draw| (least..=most).contains(draw)));
        assert!(draws.iter().any(|draw| *draw < Duration::from_millis(165)));
        assert!(draws.iter().any(|draw| *draw > Duration::from_millis(285)));
        assert_eq!(random.between(least, least), least);
    }

    #[test]
    fn one_seed_gives_one_sequence() {
        let draws = |seed| {
            let mut random = Random::new(seed);
            [(); 4].map(|()| random.between(Duration::ZERO, Duration::MAX))
        };
        assert_eq!(draws(1), draws(1));
        assert_ne!(draws(1), draws(2));
    }
}
