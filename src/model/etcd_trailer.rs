//! The trailer that follows a snapshot in a file written by `etcdctl snapshot save`.
//!
//! `etcdctl` accepts only whole sectors followed by their SHA-256. The gate therefore appends zero
//! padding, a marker with the snapshot's length, and the hash.

const SECTOR_BYTES: u64 = 512;

const SHA256_BYTES: u64 = 32;

const MAGIC: [u8; 8] = *b"RAFTETCD";

/// The size of the marker: the magic bytes and the snapshot's length.
pub const MARKER_BYTES: usize = 16;

/// Returns the zero padding and the marker that follow a snapshot of this length.
#[must_use]
pub fn padding_and_marker(snapshot_bytes: u64) -> Vec<u8> {
    let unpadded_bytes = snapshot_bytes + MARKER_BYTES as u64;
    let zeros = vec![0; (unpadded_bytes.next_multiple_of(SECTOR_BYTES) - unpadded_bytes) as usize];
    [&zeros[..], &MAGIC, &snapshot_bytes.to_le_bytes()].concat()
}

/// The offset of the marker in a file of this length, or `None` if such a file can't have a
/// trailer.
#[must_use]
pub fn marker_offset(file_bytes: u64) -> Option<u64> {
    let offset = file_bytes.checked_sub(SHA256_BYTES + MARKER_BYTES as u64)?;
    (file_bytes % SECTOR_BYTES == SHA256_BYTES).then_some(offset)
}

/// Returns the snapshot's length, or `None` if the bytes are not a marker. A snapshot without a
/// trailer has its chunk count at this position.
#[must_use]
pub fn parse_marker(marker: &[u8; MARKER_BYTES]) -> Option<u64> {
    marker.strip_prefix(&MAGIC)?.first_chunk().copied().map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_length_round_trips_through_trailer() {
        for length in 0..=2 * SECTOR_BYTES {
            // The snapshot and the SHA-256 are arbitrary bytes.
            let file = [vec![7; length as usize], padding_and_marker(length), vec![9; 32]].concat();
            let offset = marker_offset(file.len() as u64).unwrap() as usize;
            assert_eq!(parse_marker(file[offset..].first_chunk().unwrap()), Some(length));
        }
    }
}
