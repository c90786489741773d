//! The dense HyperLogLog encoding, with 6 bits per register. Each three-byte *group* is a
//! little-endian number that holds four registers, the first in its lowest bits.

use super::hash::REGISTER_COUNT;

const RANK_BITS: usize = 6;
const RANK_MASK: u32 = (1 << RANK_BITS) - 1;

const GROUP_BYTES: usize = 3;
const REGISTERS_PER_GROUP: usize = 4;

/// The length of a dense *body*, the part of the value after the header. Every `body` passed to
/// this module has this length.
pub(super) const BODY_BYTES: usize = REGISTER_COUNT / REGISTERS_PER_GROUP * GROUP_BYTES;

fn unpack([low, middle, high]: [u8; GROUP_BYTES]) -> [u8; REGISTERS_PER_GROUP] {
    let bits = u32::from_le_bytes([low, middle, high, 0]);
    std::array::from_fn(|index| ((bits >> (index * RANK_BITS)) & RANK_MASK) as u8)
}

fn pack(ranks: [u8; REGISTERS_PER_GROUP]) -> [u8; GROUP_BYTES] {
    let bits = ranks.into_iter().rfold(0_u32, |bits, rank| (bits << RANK_BITS) | u32::from(rank));
    let [low, middle, high, _] = bits.to_le_bytes();
    [low, middle, high]
}

/// Iterates over the ranks of all registers, in order.
pub(super) fn ranks(body: &[u8]) -> impl Iterator<Item = u8> {
    let (groups, _) = body.as_chunks();
    groups.iter().copied().flat_map(unpack)
}

/// Raises the register at `index` to `rank` if it is lower, and returns whether it changed.
pub(super) fn update_register(body: &mut [u8], index: usize, rank: u8) -> bool {
    let (groups, _) = body.as_chunks_mut();
    let group = &mut groups[index / REGISTERS_PER_GROUP];
    let mut ranks = unpack(*group);
    let register = &mut ranks[index % REGISTERS_PER_GROUP];
    if *register >= rank {
        return false;
    }
    *register = rank;
    *group = pack(ranks);
    true
}
