//! CRC-32 for code that runs once for each entry or frame.

use std::sync::LazyLock;

use crc32fast::Hasher;

/// `Hasher::new` looks up the CPU's features, which costs as much as hashing a short frame.
static NEW_HASHER: LazyLock<Hasher> = LazyLock::new(Hasher::new);

/// Returns the CRC-32 of the concatenation of `parts`.
#[inline(always)]
#[must_use]
pub fn crc32<const N: usize>(parts: [&[u8]; N]) -> u32 {
    let mut hasher = NEW_HASHER.clone();
    for part in parts {
        hasher.update(part);
    }
    hasher.finalize()
}
