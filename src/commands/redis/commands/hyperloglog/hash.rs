//! Maps an element to a HyperLogLog register and a rank. Stored values depend on this mapping, so
//! it must never change.

/// The number of low hash bits that select the register.
const INDEX_BITS: u32 = 14;

pub(super) const REGISTER_COUNT: usize = 1 << INDEX_BITS;

/// The rank of a hash whose bits above the index are all zero.
pub(super) const MAX_RANK: u8 = (u64::BITS - INDEX_BITS + 1) as u8;

/// The seed that Redis uses.
const MURMUR_SEED: u64 = 0xadc8_3b19;

/// Returns an element's register index and its rank: the 1-based position of the lowest set bit in
/// the rest of its hash.
pub(super) fn index_and_rank(element: &[u8]) -> (usize, u8) {
    let hash = murmur_64a(element);
    let rank = (hash >> INDEX_BITS).trailing_zeros() as u8 + 1;
    (hash as usize % REGISTER_COUNT, rank.min(MAX_RANK))
}

/// Austin Appleby's MurmurHash64A, with little-endian words.
fn murmur_64a(bytes: &[u8]) -> u64 {
    let multiply = |number: u64| number.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let xor_shift = |number: u64| number ^ (number >> 47);

    let mut hash = MURMUR_SEED ^ multiply(bytes.len() as u64);
    let (words, tail) = bytes.as_chunks();
    for word in words {
        let mixed = multiply(xor_shift(multiply(u64::from_le_bytes(*word))));
        hash = multiply(hash ^ mixed);
    }
    if !tail.is_empty() {
        let mut padded = [0; size_of::<u64>()];
        padded[..tail.len()].copy_from_slice(tail);
        hash = multiply(hash ^ u64::from_le_bytes(padded));
    }
    xor_shift(multiply(xor_shift(hash)))
}
