//! The digest that ties a block's entries to its header. A torn write in a reused segment can leave a
//! new header in front of old entries, whose own checksums are valid.

use raft_model::Batch;
use xxhash_rust::xxh3::Xxh3Default;

/// The number of XXH3 in a block header. Segment format 2 has a zero there.
const XXH3_FUNCTION: u8 = 1;

const CHECKSUM_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EntryDigest {
    /// XXH3 of the entries' bytes.
    Bytes(u64),
    /// A combination of the entries' checksums, in segment format 2. It can't tell apart values of
    /// one size that end in their own CRC-32, so it is only read.
    Checksums(u64),
}

/// Computes a digest from the parts of a block.
#[expect(clippy::large_enum_variant, reason = "it lives on the stack, for one block")]
pub(super) enum Digester {
    Bytes(Xxh3Default),
    Checksums(u64),
}

impl EntryDigest {
    pub(crate) fn of(batches: &[Batch]) -> EntryDigest {
        let mut hasher = Xxh3Default::new();
        batches.iter().for_each(|batch| hasher.update(batch.as_bytes()));
        EntryDigest::Bytes(hasher.digest())
    }

    /// The function's number and the value, as a block header stores them.
    pub(super) const fn to_fields(digest: Option<EntryDigest>) -> (u8, u64) {
        match digest {
            Some(EntryDigest::Bytes(value)) => (XXH3_FUNCTION, value),
            Some(EntryDigest::Checksums(value)) => (0, value),
            None => (0, 0),
        }
    }

    pub(super) const fn from_fields(function: u8, value: u64) -> Option<EntryDigest> {
        match (function, value) {
            (XXH3_FUNCTION, _) => Some(EntryDigest::Bytes(value)),
            (_, 0) => None,
            _ => Some(EntryDigest::Checksums(value)),
        }
    }

    /// Starts another digest with the same function.
    pub(super) const fn digester(self) -> Digester {
        match self {
            EntryDigest::Bytes(_) => Digester::Bytes(Xxh3Default::new()),
            EntryDigest::Checksums(_) => Digester::Checksums(1),
        }
    }
}

impl Digester {
    /// Adds the next entry, which has these bytes and has stored this checksum.
    pub(super) fn add(&mut self, entry: &[u8], checksum: u32) {
        match self {
            Digester::Bytes(hasher) => hasher.update(entry),
            Digester::Checksums(value) => {
                *value = value.wrapping_mul(CHECKSUM_MULTIPLIER).wrapping_add(checksum.into());
            }
        }
    }

    pub(super) fn finish(&self) -> EntryDigest {
        match self {
            Digester::Bytes(hasher) => EntryDigest::Bytes(hasher.digest()),
            Digester::Checksums(value) => EntryDigest::Checksums(*value),
        }
    }
}
