//! The hash with which replicas compare state elements and snapshot files.

use byteorder::{ByteOrder, LittleEndian};

// The multipliers of MurmurHash3, named as in its reference implementation.
const C1: u64 = 0x87c3_7b91_1142_53d5;
const C2: u64 = 0x4cf5_ad43_2745_937f;

/// MurmurHash3_x64_128 with seed 0, computed incrementally.
///
/// The algorithm must never change, since replicas with different versions compare the results. It
/// detects faults, not forgery.
///
/// ```
/// use raft_model::Hash128;
/// let whole = Hash128::new().bytes(b"one and two").finish();
/// assert_eq!(Hash128::new().bytes(b"one and").bytes(b" two").finish(), whole);
/// ```
#[derive(Clone, Debug)]
pub struct Hash128 {
    h1: u64,
    h2: u64,
    /// The bytes after the last full block, in little-endian order.
    tail: u128,
    length: u64,
}

impl Default for Hash128 {
    fn default() -> Hash128 {
        Hash128::new()
    }
}

impl Hash128 {
    /// Creates a hasher with no input.
    #[must_use]
    pub const fn new() -> Hash128 {
        Hash128 { h1: 0, h2: 0, tail: 0, length: 0 }
    }

    /// Starts hashing a state element. `tag` is the first input byte and identifies the kind of
    /// element.
    #[must_use]
    pub const fn element(tag: u8) -> Hash128 {
        Hash128 { h1: 0, h2: 0, tail: tag as u128, length: 1 }
    }

    /// Feeds a little-endian `u32`.
    #[must_use]
    #[inline]
    pub fn u32(self, number: u32) -> Hash128 {
        self.feed(number.into(), 4)
    }

    /// Feeds a little-endian `u64`.
    #[must_use]
    #[inline]
    pub fn u64(self, number: u64) -> Hash128 {
        self.feed(number.into(), 8)
    }

    /// Feeds any number of bytes.
    #[must_use]
    #[inline(always)]
    pub fn bytes(mut self, bytes: &[u8]) -> Hash128 {
        let (Some(first), Some(last)) = (bytes.first_chunk(), bytes.last_chunk()) else {
            return self.feed(read_uint_le(bytes), bytes.len());
        };
        // The first bytes complete the partial block, so the full blocks that follow need no
        // buffering.
        let tail_len = (self.length % 16) as usize;
        self.mix(self.tail | u128::from_le_bytes(*first) << (8 * tail_len));
        let (blocks, rest) = bytes[16 - tail_len..].as_chunks::<16>();
        for block in blocks {
            self.mix(u128::from_le_bytes(*block));
        }
        self.tail = u128::from_le_bytes(*last).unbounded_shr(8 * (16 - rest.len() as u32));
        self.length += bytes.len() as u64;
        self
    }

    /// The 128-bit hash. Its first 64 bits are the lower half.
    #[must_use]
    #[inline]
    pub fn finish(mut self) -> u128 {
        // Mixing in zero is a no-op, so a short tail needs no special case.
        self.h2 ^= mix_k2((self.tail >> 64) as u64);
        self.h1 ^= mix_k1(self.tail as u64);
        let mut h1 = self.h1 ^ self.length;
        let mut h2 = self.h2 ^ self.length;
        h1 = h1.wrapping_add(h2);
        h2 = h2.wrapping_add(h1);
        h1 = avalanche(h1);
        h2 = avalanche(h2);
        h1 = h1.wrapping_add(h2);
        h2 = h2.wrapping_add(h1);
        u128::from(h1) | u128::from(h2) << 64
    }

    /// Feeds fewer than 16 bytes, passed as an integer. Short inputs are much cheaper to handle in
    /// registers than in memory.
    #[inline]
    fn feed(mut self, bytes: u128, len: usize) -> Hash128 {
        let tail_len = (self.length % 16) as usize;
        self.length += len as u64;
        self.tail |= bytes << (8 * tail_len);
        if tail_len + len >= 16 {
            self.mix(self.tail);
            self.tail = bytes >> (8 * (16 - tail_len));
        }
        self
    }

    #[inline]
    fn mix(&mut self, block: u128) {
        self.h1 ^= mix_k1(block as u64);
        self.h1 = self.h1.rotate_left(27).wrapping_add(self.h2);
        self.h1 = self.h1.wrapping_mul(5).wrapping_add(0x52dc_e729);
        self.h2 ^= mix_k2((block >> 64) as u64);
        self.h2 = self.h2.rotate_left(31).wrapping_add(self.h1);
        self.h2 = self.h2.wrapping_mul(5).wrapping_add(0x3849_5ab5);
    }
}

/// Reads up to 16 bytes as a little-endian integer, using two loads that may overlap.
#[inline(always)]
pub fn read_uint_le(bytes: &[u8]) -> u128 {
    match bytes.len() {
        len @ 8.. => {
            let last = u128::from(LittleEndian::read_u64(&bytes[len - 8..]));
            u128::from(LittleEndian::read_u64(bytes)) | last << (8 * (len - 8))
        }
        len @ 4.. => {
            let last = u64::from(LittleEndian::read_u32(&bytes[len - 4..]));
            (u64::from(LittleEndian::read_u32(bytes)) | last << (8 * (len - 4))).into()
        }
        _ => bytes.iter().rev().fold(0, |acc, byte| acc << 8 | u32::from(*byte)).into(),
    }
}

const fn mix_k1(word: u64) -> u64 {
    word.wrapping_mul(C1).rotate_left(31).wrapping_mul(C2)
}

const fn mix_k2(word: u64) -> u64 {
    word.wrapping_mul(C2).rotate_left(33).wrapping_mul(C1)
}

const fn avalanche(mut word: u64) -> u64 {
    word ^= word >> 33;
    word = word.wrapping_mul(0xff51_afd7_ed55_8ccd);
    word ^= word >> 33;
    word = word.wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    word ^ (word >> 33)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Formats the hash as two 64-bit hexadecimal numbers, low half first.
    fn hex_digest(text: &str) -> String {
        let (first, rest) = text.as_bytes().split_first().unwrap();
        let hash = Hash128::element(*first).bytes(rest).finish();
        format!("{:016x}{:016x}", hash as u64, (hash >> 64) as u64)
    }

    #[test]
    fn matches_published_murmurhash3_vectors() {
        assert_eq!(hex_digest("hello"), "cbd8a7b341bd9b025b1e906a48ae1d19");
        assert_eq!(hex_digest("foo"), "e271865701f545617eaf87e42bba7d87");
        assert_eq!(
            hex_digest("The quick brown fox jumps over the lazy dog"),
            "e34bbc7bbc071b6c7a433ca9c49a9347"
        );
    }

    #[test]
    fn the_hash_does_not_depend_on_how_the_bytes_are_split() {
        let bytes: Vec<u8> = (0..100).collect();
        for length in 1..bytes.len() {
            let expected = Hash128::element(bytes[0]).bytes(&bytes[1..length]).finish();
            for split in 1..length {
                let (first, second) = bytes[1..length].split_at(split - 1);
                let incremental = Hash128::element(bytes[0]).bytes(first).bytes(second).finish();
                assert_eq!(incremental, expected, "{length} bytes split at {split}");
            }
        }
    }
}
