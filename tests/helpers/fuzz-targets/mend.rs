//! Corrects the checksums of changed bytes, so that the code after the checks is reached.
//!
//! It follows the pages on formats and doesn't use the code under test.

/// The bytes before an entry's payload.
const ENTRY_HEADER_BYTES: usize = 36;

/// Reads a 32-bit number at `offset`; 0 if there is none.
pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> usize {
    let found = offset.checked_add(4).and_then(|end| bytes.get(offset..end));
    found.map_or(0, |found| u32::from_le_bytes([found[0], found[1], found[2], found[3]]) as usize)
}

/// Stores the CRC-32 of the bytes before `at` and after the four bytes there.
fn seal(bytes: &mut [u8], at: usize) {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&bytes[..at]);
    hasher.update(&bytes[at + 4..]);
    let crc = hasher.finalize();
    bytes[at..at + 4].copy_from_slice(&crc.to_le_bytes());
}

/// Corrects consecutive entries, as far as their lengths are valid.
pub(crate) fn entries(mut bytes: &mut [u8]) {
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

/// Corrects a handshake at the front of a stream. Returns what follows.
pub(crate) fn greeting(stream: &mut [u8]) -> &mut [u8] {
    let length = u32_at(stream, 8);
    if !(16..=stream.len()).contains(&length) {
        return &mut [];
    }
    let (greeting, rest) = stream.split_at_mut(length);
    seal(greeting, 12);
    rest
}

/// Corrects consecutive frames and the entries in them, as far as their lengths are valid.
pub(crate) fn frames(mut stream: &mut [u8]) {
    while stream.len() >= 10 {
        let length = u32_at(stream, 0);
        if !(10..=stream.len()).contains(&length) {
            return;
        }
        let (frame, rest) = stream.split_at_mut(length);
        let kind = frame[8];
        match kind {
            // The entries of an append follow its head.
            0x05 if length > 42 => entries(&mut frame[42..]),
            0x10 => entries(&mut frame[10..]),
            0x11 if length > 11 => entries(&mut frame[11..]),
            _ => {}
        }
        let covered = if kind == 0x05 { length.min(42) } else { length };
        seal(&mut frame[..covered], 4);
        stream = rest;
    }
}

pub(crate) const PAGE_BYTES: usize = 4096;

/// The offset of the second copy in the hard state's file.
pub(crate) const SECOND_HARD_STATE: usize = 32_768;

/// Corrects a page, or several that have one checksum.
pub(crate) fn page(page: &mut [u8]) {
    if page.len() >= PAGE_BYTES {
        seal(page, 12);
    }
}

/// The offsets of the pages in a small file.
pub(crate) fn page_places(name: &str) -> [usize; 2] {
    if name == "hardstate" { [0, SECOND_HARD_STATE] } else { [0, PAGE_BYTES] }
}

/// Corrects a whole file of a directory, depending on its name.
pub(crate) fn file(name: &str, contents: &mut [u8]) {
    if name.ends_with(".seg") {
        segment(contents);
    } else if name.ends_with(".snap") || name.ends_with(".part") {
        snapshot(contents);
    } else {
        for at in page_places(name) {
            if let Some(found) = contents.get_mut(at..at + PAGE_BYTES) {
                page(found);
            }
        }
    }
}

/// Blocks of a segment begin at multiples of this many bytes.
const SECTOR_BYTES: usize = 512;

/// The offsets of everything that looks like a block.
pub(crate) fn blocks(segment: &[u8]) -> Vec<usize> {
    let Some(salt) = segment.get(88..96) else { return Vec::new() };
    let mark: Vec<u8> = salt.iter().zip(b"RAFTBLOK").map(|(salt, mark)| salt ^ mark).collect();
    let places = (PAGE_BYTES..segment.len()).step_by(SECTOR_BYTES);
    places.filter(|at| segment[*at..].starts_with(&mark)).collect()
}

fn segment(segment: &mut [u8]) {
    let blocks = blocks(segment);
    if let Some(head) = segment.get_mut(..PAGE_BYTES) {
        page(head);
    }
    for at in blocks {
        if segment.len() < at + 64 {
            return;
        }
        let end = (at + 64).saturating_add(u32_at(segment, at + 48)).min(segment.len());
        entries(&mut segment[at + 64..end]);
        let head = &mut segment[at..at + 64];
        head[16..24].copy_from_slice(&(at as u64).to_le_bytes());
        seal(head, 8);
    }
}

/// The length of a full chunk of a snapshot, and of its foot.
const CHUNK_BYTES: usize = 61_440;
const FOOT_BYTES: usize = 64;

/// The offsets of the chunks in a snapshot file, with the foot last.
pub(crate) fn parts(snapshot: &[u8]) -> Vec<usize> {
    let head = u32_at(snapshot, 16);
    let Some(foot) = snapshot.len().checked_sub(FOOT_BYTES) else { return Vec::new() };
    if !head.is_multiple_of(PAGE_BYTES) || !(PAGE_BYTES..=foot.min(65_536)).contains(&head) {
        return vec![foot];
    }
    (head..foot).step_by(CHUNK_BYTES).chain([foot]).collect()
}

fn snapshot(snapshot: &mut [u8]) {
    let parts = parts(snapshot);
    let (Some(head), Some(foot)) = (parts.first(), parts.last()) else { return };
    if let Some(head) = snapshot.get_mut(..*head).filter(|_| parts.len() > 1) {
        let bootstrap = bootstrap_at(head);
        entries(&mut head[bootstrap..]);
        page(head);
    }
    for (number, ends) in parts.windows(2).enumerate() {
        let chunk = &mut snapshot[ends[0]..ends[1]];
        if chunk.len() > 8 {
            let length = (chunk.len() - 8) as u32;
            chunk[..4].copy_from_slice(&length.to_le_bytes());
            let mut hasher = crc32fast::Hasher::new();
            hasher.update(&(number as u64).to_le_bytes());
            hasher.update(&length.to_le_bytes());
            hasher.update(&chunk[8..]);
            let crc = hasher.finalize();
            chunk[4..8].copy_from_slice(&crc.to_le_bytes());
        }
    }
    let hash = raft_model::Hash128::new().bytes(&snapshot[..*foot]).finish();
    let chunks = (parts.len() - 1) as u64;
    let payload = ((*foot - *head) as u64).saturating_sub(8 * chunks);
    let foot = &mut snapshot[*foot..];
    foot[16..24].copy_from_slice(&chunks.to_le_bytes());
    foot[24..32].copy_from_slice(&payload.to_le_bytes());
    foot[32..48].copy_from_slice(&hash.to_le_bytes());
    seal(foot, 8);
}

/// The offset of the bootstrap entry in the head of a snapshot: after the configuration.
fn bootstrap_at(head: &[u8]) -> usize {
    let [members, removed] =
        [80, 82].map(|at| usize::from(head[at]) | usize::from(head[at + 1]) << 8);
    let mut at = 84;
    for _ in 0..members {
        let address = head.get(at + 20).copied().unwrap_or_default();
        at = (at + 21 + usize::from(address)).min(head.len());
    }
    (at + 18 * removed).min(head.len())
}
