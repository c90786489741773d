//! Exponential backoff with jitter, for the pauses between a client's attempts.

use std::time::Duration;

use raft_model::SplitMix64;

/// The limit of the first pause after a success.
pub(super) const INITIAL_BACKOFF: Duration = Duration::from_millis(10);

/// The limit grows up to this.
pub(super) const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// How a pause raises the limit of the next one.
#[derive(Clone, Copy, Debug)]
pub(super) enum BackoffGrowth {
    /// A client that waits for an election then retries before it has waited half as long again.
    ByQuarter,
    /// This spares a busy node.
    Double,
}

#[derive(Clone, Debug)]
pub(super) struct Backoff {
    /// The longest that the next pause may be.
    limit: Duration,
    jitter: SplitMix64,
}

impl Backoff {
    pub(super) const fn new(seed: u64) -> Backoff {
        Backoff { limit: INITIAL_BACKOFF, jitter: SplitMix64::new(seed) }
    }

    pub(super) const fn reset(&mut self) {
        self.limit = INITIAL_BACKOFF;
    }

    /// Draws a pause between half of the limit and all of it, and raises the limit.
    pub(super) fn next_delay(&mut self, growth: BackoffGrowth) -> Duration {
        let half = self.limit / 2;
        let next_limit = match growth {
            BackoffGrowth::ByQuarter => self.limit + self.limit / 4,
            BackoffGrowth::Double => self.limit * 2,
        };
        self.limit = next_limit.min(MAX_BACKOFF);
        let [random_byte, ..] = self.jitter.next_u64().to_be_bytes();
        half + half * u32::from(random_byte) / u32::from(u8::MAX)
    }
}
