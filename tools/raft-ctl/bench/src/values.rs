//! Generates incompressible values.
//!
//! A value is its tag, followed by fixed random bytes XOR a 64-bit mask derived from the tag. So a
//! compressor finds no repetition within a value or between values, and a new value costs no more
//! than a copy, which is far less than drawing each byte from a random number generator.
//!
//! That also tells a benchmark's values from those of other programs. Values that are too short to
//! show it all have the same tag.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// 2^64 / the golden ratio. It is odd, so multiplication by it maps distinct numbers to distinct
/// numbers.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// A tag, and a word that follows from it.
pub(super) const MIN_TAGGED_BYTES: usize = 2 * ValueTag::BYTES;

/// The leading bytes of a value, which identify the write and determine the remaining bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ValueTag(pub(super) u64);

impl ValueTag {
    pub(super) const BYTES: usize = size_of::<u64>();

    pub(super) fn from_value(value: &[u8]) -> Option<ValueTag> {
        value.first_chunk().map(|bytes| ValueTag(u64::from_le_bytes(*bytes)))
    }

    /// The tag of a request's put number `step`. Put 0 has the tag of the request.
    pub(super) fn for_step(self, step: u64) -> ValueTag {
        ValueTag(self.0 ^ step.wrapping_mul(MULTIPLIER))
    }

    /// Differs in all bytes even for similar tags, such as timestamps.
    fn mask(self) -> u64 {
        let product = self.0.wrapping_mul(MULTIPLIER);
        product ^ (product >> 32)
    }
}

/// Generates values of one size. All generators return the same value for a tag.
pub(super) struct ValueGenerator {
    /// The last value, padded to whole words.
    words: Vec<[u8; ValueTag::BYTES]>,
    /// The mask of the last value.
    mask: u64,
    value_bytes: usize,
}

impl ValueGenerator {
    pub(super) fn new(value_bytes: usize) -> ValueGenerator {
        let mut words = vec![[0; ValueTag::BYTES]; value_bytes.div_ceil(ValueTag::BYTES).max(1)];
        SmallRng::seed_from_u64(0).fill(words.as_flattened_mut());
        ValueGenerator { words, mask: 0, value_bytes }
    }

    pub(super) fn value(&mut self, tag: ValueTag) -> &[u8] {
        let tag = if self.value_bytes < MIN_TAGGED_BYTES { ValueTag(MULTIPLIER) } else { tag };
        let difference = self.mask ^ tag.mask();
        self.mask ^= difference;
        for word in &mut self.words {
            *word = (u64::from_le_bytes(*word) ^ difference).to_le_bytes();
        }
        self.words[0] = tag.0.to_le_bytes();
        &self.words.as_flattened()[..self.value_bytes]
    }
}

/// Whether a [`ValueGenerator`] has made this value. An empty one may be a Redis collection.
pub(super) fn is_generated(value: &[u8]) -> bool {
    let start = &value[..value.len().min(MIN_TAGGED_BYTES)];
    let tag = ValueTag::from_value(start).unwrap_or(ValueTag(0));
    !start.is_empty() && ValueGenerator::new(start.len()).value(tag) == start
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn values_of_similar_tags_repeat_no_byte_sequence() {
        let mut generator = ValueGenerator::new(253);
        let mut sequences = HashSet::new();
        for tag in (0..200).map(ValueTag) {
            for sequence in generator.value(tag)[ValueTag::BYTES..].windows(6) {
                assert!(sequences.insert(sequence.to_vec()), "{tag:?}");
            }
        }
    }

    #[test]
    fn generated_values_are_told_from_others() {
        assert!(!is_generated(b""));
        // Later releases must recognize the values of this one.
        assert!(is_generated(&(0x61da_6f3d_c380_d507_u128 << 64).to_le_bytes()));
        for size in 1..50 {
            assert!(is_generated(ValueGenerator::new(size).value(ValueTag(7))), "{size}");
            assert!(!is_generated(&vec![b'x'; size]) && !is_generated(&vec![0; size]), "{size}");
        }
    }

    #[test]
    fn value_depends_only_on_its_tag() {
        for size in [0, 3, 8, 100] {
            let mut used = ValueGenerator::new(size);
            assert_eq!(used.value(ValueTag(9)).len(), size);
            assert_eq!(used.value(ValueTag(5)), ValueGenerator::new(size).value(ValueTag(5)));
        }
    }
}
