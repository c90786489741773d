//! The block header format. Each group commit appends one block to a segment. A block without
//! entries is called a *mark*: it records how much of the segment is durable.

use byteorder::{ByteOrder, LittleEndian};
use raft_model::{Index, LogId, Term};

use super::digest::EntryDigest;
use crate::disk::page::{MAX_COUNTER, checksum};

/// The length of a block header. The block's entries follow it directly.
pub(crate) const BLOCK_HEADER_BYTES: usize = 64;

/// Every block header starts with this value XORed with the segment's salt, a random value from the
/// segment header.
const BLOCK_MAGIC: u64 = u64::from_le_bytes(*b"RAFTBLOK");

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BlockHeader {
    /// The file offset of the header.
    pub(crate) offset: u64,
    /// The entry that precedes the block's entries. The block replaces any existing entries after
    /// it.
    pub(crate) prev: LogId,
    /// The number of entries; 0 in a mark.
    pub(crate) entry_count: u32,
    pub(crate) entry_bytes: u32,
    /// Everything in this file before this offset was durable when the block was written.
    pub(crate) watermark: u64,
    /// Only in a reused segment.
    pub(crate) digest: Option<EntryDigest>,
}

impl BlockHeader {
    pub(crate) fn encode(&self, salt: u64) -> [u8; BLOCK_HEADER_BYTES] {
        let mut header = [0; BLOCK_HEADER_BYTES];
        LittleEndian::write_u64(&mut header[0..8], BLOCK_MAGIC ^ salt);
        LittleEndian::write_u32(&mut header[12..16], self.entry_count);
        LittleEndian::write_u64(&mut header[16..24], self.offset);
        LittleEndian::write_u64(&mut header[24..32], self.watermark);
        LittleEndian::write_u64(&mut header[32..40], self.prev.index.0);
        LittleEndian::write_u64(&mut header[40..48], self.prev.term.0);
        LittleEndian::write_u32(&mut header[48..52], self.entry_bytes);
        let (function, digest) = EntryDigest::to_fields(self.digest);
        header[52] = function;
        LittleEndian::write_u64(&mut header[56..64], digest);
        let crc = checksum(&header, 8);
        LittleEndian::write_u32(&mut header[8..12], crc);
        header
    }

    /// Decodes the header at the start of `bytes`, which were read from `offset` in the segment
    /// with the given salt. Returns `None` if there is no valid header.
    pub(crate) fn decode(bytes: &[u8], salt: u64, offset: u64) -> Option<BlockHeader> {
        let header = bytes.get(..BLOCK_HEADER_BYTES)?;
        if LittleEndian::read_u64(&header[0..8]) != BLOCK_MAGIC ^ salt
            || LittleEndian::read_u32(&header[8..12]) != checksum(header, 8)
            || LittleEndian::read_u64(&header[16..24]) != offset
        {
            return None;
        }
        let index = Index(LittleEndian::read_u64(&header[32..40]));
        let term = Term(LittleEndian::read_u64(&header[40..48]));
        if index.0 > MAX_COUNTER {
            return None;
        }
        Some(BlockHeader {
            offset,
            prev: LogId { term, index },
            entry_count: LittleEndian::read_u32(&header[12..16]),
            entry_bytes: LittleEndian::read_u32(&header[48..52]),
            watermark: LittleEndian::read_u64(&header[24..32]),
            digest: EntryDigest::from_fields(header[52], LittleEndian::read_u64(&header[56..64])),
        })
    }

    /// Whether `bytes` start with a header of this segment, which may have one damaged field. Old
    /// bytes can't look like that, since they were written before the salt was chosen.
    pub(crate) fn has_trace(bytes: &[u8], salt: u64) -> bool {
        let Some(mut header) = bytes.first_chunk::<BLOCK_HEADER_BYTES>().copied() else {
            return false;
        };
        let magic = (BLOCK_MAGIC ^ salt).to_le_bytes();
        let has_magic = header[..8] == magic;
        header[..8].copy_from_slice(&magic);
        has_magic || LittleEndian::read_u32(&header[8..12]) == checksum(&header, 8)
    }

    /// Derives the segment's salt, assuming that `bytes` starts with one of its block headers.
    pub(crate) fn extract_salt(bytes: &[u8]) -> Option<u64> {
        bytes.first_chunk().map(|magic| u64::from_le_bytes(*magic) ^ BLOCK_MAGIC)
    }

    pub(crate) fn entries_offset(&self) -> u64 {
        self.offset + BLOCK_HEADER_BYTES as u64
    }

    /// The file offset at which the last entry ends.
    pub(crate) fn end(&self) -> u64 {
        self.entries_offset() + u64::from(self.entry_bytes)
    }

    pub(crate) fn last_index(&self) -> Index {
        self.prev.index + u64::from(self.entry_count)
    }

    /// The first and last entry, unless this is a mark.
    pub(crate) fn entries(&self) -> Option<(Index, Index)> {
        (self.entry_count > 0).then(|| (self.prev.index.next(), self.last_index()))
    }

    /// The first and, if known, the last entry that is lost if this block can't be appended to a
    /// log ending at `log_end`.
    pub(crate) fn lost_entries(&self, log_end: Index) -> (Index, Option<Index>) {
        match self.entry_count {
            0 => (log_end.next(), None),
            _ => (self.prev.index.next(), Some(self.last_index())),
        }
    }

    pub(crate) fn describe_missing_predecessor(&self) -> String {
        format!("the block builds on {}, which the log doesn't hold", self.prev)
    }
}
