//! Exponential backoff with jitter between a client's attempts.

use std::time::Duration;

use raft_model::SplitMix64;

/// The delay limit for the first retry after a success.
pub(super) const INITIAL_BACKOFF: Duration = Duration::from_millis(10);

/// The cap on the delay limit.
pub(super) const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// How the delay limit grows after each delay.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BackoffGrowth {
    /// Multiplies the limit by 1.25, so a client that waits for an election retries before its
    /// total wait has grown by half.
    ByQuarter,
    /// Doubles the limit, which takes load off a busy node.
    Double,
}

#[derive(Clone, Debug)]
pub(crate) struct Backoff {
    /// The upper bound of the next delay.
    limit: Duration,
    jitter: SplitMix64,
}

impl Backoff {
    pub(crate) const fn new(seed: u64) -> Backoff {
        Backoff { limit: INITIAL_BACKOFF, jitter: SplitMix64::new(seed) }
    }

    pub(crate) const fn reset(&mut self) {
        self.limit = INITIAL_BACKOFF;
    }

    /// Returns a random delay in `limit / 2..=limit`, and raises the limit.
    pub(crate) fn next_delay(&mut self, growth: BackoffGrowth) -> Duration {
        let half = self.limit / 2;
        let next_limit = match growth {
            BackoffGrowth::ByQuarter => self.limit + self.limit / 4,
            BackoffGrowth::Double => self.limit * 2,
        };
        self.limit = next_limit.min(MAX_BACKOFF);
        half + self.random_up_to(half)
    }

    pub(crate) fn random_up_to(&mut self, max: Duration) -> Duration {
        let [random_byte, ..] = self.jitter.next_u64().to_be_bytes();
        max * u32::from(random_byte) / u32::from(u8::MAX)
    }
}
