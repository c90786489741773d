//! Recomputes the checksums of mutated data, so that fuzzing reaches the code behind the checksum
//! checks.
//!
//! This module doesn't use the code under test. Its offsets and lengths come from
//! docs/specs/file-formats.md and docs/specs/wire-protocol.md.

const ENTRY_HEADER_BYTES: usize = 36;

/// Reads a little-endian `u32` at `offset`, or 0 if it is out of bounds.
pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> usize {
    let field = offset.checked_add(4).and_then(|end| bytes.get(offset..end));
    field.map_or(0, |field| u32::from_le_bytes([field[0], field[1], field[2], field[3]]) as usize)
}

/// Stores at `offset` the CRC-32 of all bytes except the four of the checksum itself.
fn write_crc(bytes: &mut [u8], offset: usize) {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&bytes[..offset]);
    hasher.update(&bytes[offset + 4..]);
    let crc = hasher.finalize();
    bytes[offset..offset + 4].copy_from_slice(&crc.to_le_bytes());
}

/// Fixes consecutive entries, up to the first invalid length.
pub(crate) fn fix_entries(mut bytes: &mut [u8]) {
    while bytes.len() >= ENTRY_HEADER_BYTES {
        let length = u32_at(bytes, 0);
        if !(ENTRY_HEADER_BYTES..=bytes.len()).contains(&length) {
            return;
        }
        let (entry, rest) = bytes.split_at_mut(length);
        let crc = crc32fast::hash(&entry[8..]);
        entry[4..8].copy_from_slice(&crc.to_le_bytes());
        bytes = rest;
    }
}

/// Fixes the handshake message at the start of a stream. Returns the rest of the stream.
pub(crate) fn fix_handshake(stream: &mut [u8]) -> &mut [u8] {
    // The first 16 bytes include the length (at 8) and the checksum (at 12).
    let length = u32_at(stream, 8);
    if !(16..=stream.len()).contains(&length) {
        return &mut [];
    }
    let (handshake, rest) = stream.split_at_mut(length);
    write_crc(handshake, 12);
    rest
}

/// Fixes consecutive frames and the entries in them, up to the first invalid length.
pub(crate) fn fix_frames(mut stream: &mut [u8]) {
    // The 10-byte frame header has the length (at 0), the checksum (at 4) and the kind (at 8).
    while stream.len() >= 10 {
        let length = u32_at(stream, 0);
        if !(10..=stream.len()).contains(&length) {
            return;
        }
        let (frame, rest) = stream.split_at_mut(length);
        let kind = frame[8];
        match kind {
            // The entries of an AppendEntries frame follow its header.
            0x05 if length > 42 => fix_entries(&mut frame[42..]),
            // The bootstrap entry, and the reply to it.
            0x10 => fix_entries(&mut frame[10..]),
            0x11 if length > 11 => fix_entries(&mut frame[11..]),
            _ => {}
        }
        let checksummed_len = if kind == 0x05 { length.min(42) } else { length };
        write_crc(&mut frame[..checksummed_len], 4);
        stream = rest;
    }
}

pub(crate) const PAGE_BYTES: usize = 4096;

/// The offset of the second copy in the hard state file.
pub(crate) const SECOND_HARD_STATE_OFFSET: usize = 32_768;

/// Fixes a metadata page, or several pages that share one checksum.
pub(crate) fn fix_page(page: &mut [u8]) {
    if page.len() >= PAGE_BYTES {
        write_crc(page, 12);
    }
}

/// Returns the offsets of the two copies in the identity or hard state file.
pub(crate) fn page_offsets(name: &str) -> [usize; 2] {
    if name == "hardstate" { [0, SECOND_HARD_STATE_OFFSET] } else { [0, PAGE_BYTES] }
}

/// Fixes any file of a data directory. The name determines the format.
pub(crate) fn fix_file(name: &str, contents: &mut [u8]) {
    if name.ends_with(".seg") {
        fix_segment(contents);
    } else if name.ends_with(".snap") || name.ends_with(".part") {
        fix_snapshot(contents);
    } else {
        for offset in page_offsets(name) {
            if let Some(page) = contents.get_mut(offset..offset + PAGE_BYTES) {
                fix_page(page);
            }
        }
    }
}

/// The alignment of the blocks in a segment.
const SECTOR_BYTES: usize = 512;

/// Returns the offsets of everything that looks like a block.
pub(crate) fn block_offsets(segment: &[u8]) -> Vec<usize> {
    let Some(salt) = segment.get(88..96) else { return Vec::new() };
    let magic: Vec<u8> = salt.iter().zip(b"RAFTBLOK").map(|(salt, magic)| salt ^ magic).collect();
    let offsets = (PAGE_BYTES..segment.len()).step_by(SECTOR_BYTES);
    offsets.filter(|offset| segment[*offset..].starts_with(&magic)).collect()
}

fn fix_segment(segment: &mut [u8]) {
    let blocks = block_offsets(segment);
    if let Some(header) = segment.get_mut(..PAGE_BYTES) {
        fix_page(header);
    }
    for offset in blocks {
        if segment.len() < offset + 64 {
            return;
        }
        // The 64-byte block header has its checksum (at 8), its own offset (at 16) and the length
        // of the entries (at 48).
        let end = (offset + 64).saturating_add(u32_at(segment, offset + 48)).min(segment.len());
        fix_entries(&mut segment[offset + 64..end]);
        let header = &mut segment[offset..offset + 64];
        header[16..24].copy_from_slice(&(offset as u64).to_le_bytes());
        write_crc(header, 8);
    }
}

/// The length of a full snapshot chunk.
const CHUNK_BYTES: usize = 61_440;
const FOOTER_BYTES: usize = 64;

/// Returns the offsets of the chunks in a snapshot file, followed by the offset of the footer.
pub(crate) fn snapshot_section_offsets(snapshot: &[u8]) -> Vec<usize> {
    let header_len = u32_at(snapshot, 16);
    let Some(footer_offset) = snapshot.len().checked_sub(FOOTER_BYTES) else { return Vec::new() };
    if !header_len.is_multiple_of(PAGE_BYTES)
        || !(PAGE_BYTES..=footer_offset.min(65_536)).contains(&header_len)
    {
        return vec![footer_offset];
    }
    (header_len..footer_offset).step_by(CHUNK_BYTES).chain([footer_offset]).collect()
}

fn fix_snapshot(snapshot: &mut [u8]) {
    let section_offsets = snapshot_section_offsets(snapshot);
    let (Some(header_len), Some(footer_offset)) = (section_offsets.first(), section_offsets.last())
    else {
        return;
    };
    if let Some(header) = snapshot.get_mut(..*header_len).filter(|_| section_offsets.len() > 1) {
        let bootstrap_offset = bootstrap_entry_offset(header);
        fix_entries(&mut header[bootstrap_offset..]);
        fix_page(header);
    }
    for (chunk_index, bounds) in section_offsets.windows(2).enumerate() {
        let chunk = &mut snapshot[bounds[0]..bounds[1]];
        if chunk.len() > 8 {
            let length = (chunk.len() - 8) as u32;
            chunk[..4].copy_from_slice(&length.to_le_bytes());
            let mut hasher = crc32fast::Hasher::new();
            hasher.update(&(chunk_index as u64).to_le_bytes());
            hasher.update(&length.to_le_bytes());
            hasher.update(&chunk[8..]);
            let crc = hasher.finalize();
            chunk[4..8].copy_from_slice(&crc.to_le_bytes());
        }
    }
    let hash = raft_model::Hash128::new().bytes(&snapshot[..*footer_offset]).finish();
    let chunk_count = (section_offsets.len() - 1) as u64;
    let payload_len = ((*footer_offset - *header_len) as u64).saturating_sub(8 * chunk_count);
    let footer = &mut snapshot[*footer_offset..];
    footer[16..24].copy_from_slice(&chunk_count.to_le_bytes());
    footer[24..32].copy_from_slice(&payload_len.to_le_bytes());
    footer[32..48].copy_from_slice(&hash.to_le_bytes());
    write_crc(footer, 8);
}

/// Returns the offset of the bootstrap entry, which follows the configuration in a snapshot header.
fn bootstrap_entry_offset(header: &[u8]) -> usize {
    let [member_count, removed_count] =
        [80, 82].map(|offset| usize::from(header[offset]) | usize::from(header[offset + 1]) << 8);
    let mut offset = 84;
    // A member takes 21 bytes plus its address, and a removed member takes 18.
    for _ in 0..member_count {
        let address_len = header.get(offset + 20).copied().unwrap_or_default();
        offset = (offset + 21 + usize::from(address_len)).min(header.len());
    }
    (offset + 18 * removed_count).min(header.len())
}
