//! The pseudo-random number generator for everything that must be reproducible from a seed.

/// The SplitMix64 generator. It is small and fast, but not cryptographically secure. A copy
/// produces the same sequence.
#[derive(Clone, Copy, Debug)]
pub struct SplitMix64 {
    state: u64,
}

impl SplitMix64 {
    /// The state increment for each output: 2^64 divided by the golden ratio.
    pub const GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

    /// Creates a generator. Equal seeds give equal sequences.
    #[must_use]
    pub const fn new(seed: u64) -> SplitMix64 {
        SplitMix64 { state: seed }
    }

    /// Returns the next number.
    #[inline]
    pub const fn next_u64(&mut self) -> u64 {
        self.skip(1);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number in `0..bound`, or zero if `bound` is zero.
    #[inline]
    pub const fn next_below(&mut self, bound: u64) -> u64 {
        // Multiply-and-shift avoids the division that a modulo would need.
        ((self.next_u64() as u128 * bound as u128) >> u64::BITS) as u64
    }

    /// Skips `count` numbers, in constant time.
    #[inline]
    pub const fn skip(&mut self, count: u64) {
        self.state = self.state.wrapping_add(count.wrapping_mul(SplitMix64::GAMMA));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The simulator's recorded seeds depend on the exact sequence.
    const SEED_0_SEQUENCE: [u64; 3] =
        [0xe220_a839_7b1d_cdaf, 0x6e78_9e6a_a1b9_65f4, 0x06c4_5d18_8009_454f];

    #[test]
    fn sequence_is_stable_for_a_seed() {
        let mut rng = SplitMix64::new(0);
        assert_eq!([(); 3].map(|()| rng.next_u64()), SEED_0_SEQUENCE);
    }

    #[test]
    fn skip_is_equivalent_to_discarding_outputs() {
        let mut rng = SplitMix64::new(0);
        rng.skip(2);
        assert_eq!(rng.next_u64(), SEED_0_SEQUENCE[2]);
    }
}
