//! Deterministic random number streams. Each purpose has its own stream, so that a change in how
//! one is used doesn't affect the others.

use raft_model::SplitMix64;

/// A stream of random numbers that depends only on its seed.
#[derive(Clone, Debug)]
pub struct Random(SplitMix64);

impl Random {
    /// Derives the stream for one purpose from `seed`.
    pub(crate) fn stream(seed: u64, purpose: &str) -> Random {
        let mut state = seed ^ SplitMix64::GAMMA;
        // Mix in the purpose as FNV-1a does.
        for byte in purpose.bytes() {
            state = (state ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        let mut rng = Random(SplitMix64::new(state));
        rng.next_u64();
        rng
    }

    /// Derives the stream for a disk.
    pub(crate) const fn for_disk(seed: u64) -> Random {
        Random(SplitMix64::new(seed ^ 0x6a09_e667_f3bc_c909))
    }

    pub(crate) const fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number in `0..bound`, or zero if `bound` is zero.
    pub const fn below(&mut self, bound: u64) -> u64 {
        self.0.next_below(bound)
    }

    /// Returns a number in `low..=high`.
    pub const fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low).saturating_add(1))
    }

    /// Returns a number in `low..=high`, with each order of magnitude equally likely.
    pub(crate) const fn log_uniform(&mut self, low: u64, high: u64) -> u64 {
        let low = if low == 0 { 1 } else { low };
        let octaves = (high / low).ilog2() as u64;
        let base = low << self.below(octaves + 1);
        let value = self.between(base, base.saturating_mul(2));
        if value < high { value } else { high }
    }

    /// Returns true with a probability of `probability / 1000`.
    pub const fn permille(&mut self, probability: u64) -> bool {
        self.below(1000) < probability
    }

    /// Returns true with a probability of `probability / 1_000_000`. A probability of zero consumes
    /// no random number.
    pub(crate) const fn per_million(&mut self, probability: u32) -> bool {
        probability > 0 && self.below(1_000_000) < probability as u64
    }

    pub(crate) const fn flip_coin(&mut self) -> bool {
        self.next_u64() & 1 == 1
    }

    /// Returns a random element, or `None` if `items` is empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        items.get(self.below(items.len() as u64) as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_is_determined_by_seed_and_purpose() {
        let first_value = |seed, purpose| Random::stream(seed, purpose).next_u64();
        assert_eq!(first_value(5, "network"), first_value(5, "network"));
        assert_ne!(first_value(5, "network"), first_value(5, "clocks"));
        assert_ne!(first_value(5, "network"), first_value(6, "network"));
    }

    #[test]
    fn numbers_stay_within_their_bounds() {
        let mut rng = Random::stream(1, "bounds");
        for _ in 0..10_000 {
            assert!((3..=9).contains(&rng.between(3, 9)));
            assert!((10..=5000).contains(&rng.log_uniform(10, 5000)));
        }
    }
}
