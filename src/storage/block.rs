//! The head of a block. A block is what one group commit, or one mark, adds to a segment.

use byteorder::{ByteOrder, LittleEndian};
use raft_model::{Index, LogId, Term};

use super::page::{MAX_COUNTER, checksum};

/// The length of a block's head. The block's entries follow directly.
pub(super) const BLOCK_HEAD_BYTES: usize = 64;

/// Combined with the salt of a segment, this marks the heads of its blocks.
const MARK: u64 = u64::from_le_bytes(*b"RAFTBLOK");

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct BlockHead {
    /// Where the head begins in the file.
    pub(super) offset: u64,
    /// The last entry of the existing log that stays. The block's entries follow it.
    pub(super) before: LogId,
    /// The number of entries; 0 in a mark.
    pub(super) count: u32,
    pub(super) length: u32,
    /// Everything in this file before this offset was durable when the block was written.
    pub(super) watermark: u64,
}

impl BlockHead {
    pub(super) fn encode(&self, salt: u64) -> [u8; BLOCK_HEAD_BYTES] {
        let mut head = [0; BLOCK_HEAD_BYTES];
        LittleEndian::write_u64(&mut head[0..8], MARK ^ salt);
        LittleEndian::write_u32(&mut head[12..16], self.count);
        LittleEndian::write_u64(&mut head[16..24], self.offset);
        LittleEndian::write_u64(&mut head[24..32], self.watermark);
        LittleEndian::write_u64(&mut head[32..40], self.before.index.0);
        LittleEndian::write_u64(&mut head[40..48], self.before.term.0);
        LittleEndian::write_u32(&mut head[48..52], self.length);
        let crc = checksum(&head, 8);
        LittleEndian::write_u32(&mut head[8..12], crc);
        head
    }

    /// Reads the head at the beginning of `bytes`, which come from `offset` in the segment with
    /// this salt. `None` if there is no good head.
    pub(super) fn decode(bytes: &[u8], salt: u64, offset: u64) -> Option<BlockHead> {
        let head = bytes.get(..BLOCK_HEAD_BYTES)?;
        if LittleEndian::read_u64(&head[0..8]) != MARK ^ salt
            || LittleEndian::read_u32(&head[8..12]) != checksum(head, 8)
            || LittleEndian::read_u64(&head[16..24]) != offset
        {
            return None;
        }
        let index = Index(LittleEndian::read_u64(&head[32..40]));
        let term = Term(LittleEndian::read_u64(&head[40..48]));
        if index.0 > MAX_COUNTER {
            return None;
        }
        Some(BlockHead {
            offset,
            before: LogId { term, index },
            count: LittleEndian::read_u32(&head[12..16]),
            length: LittleEndian::read_u32(&head[48..52]),
            watermark: LittleEndian::read_u64(&head[24..32]),
        })
    }

    /// The salt of the segment, if `bytes` begin with the head of one of its blocks.
    pub(super) fn salt_in(bytes: &[u8]) -> Option<u64> {
        bytes.first_chunk().map(|mark| u64::from_le_bytes(*mark) ^ MARK)
    }

    pub(super) fn entries_at(&self) -> u64 {
        self.offset + BLOCK_HEAD_BYTES as u64
    }

    /// Where the last entry ends.
    pub(super) fn end(&self) -> u64 {
        self.entries_at() + u64::from(self.length)
    }

    pub(super) fn last_index(&self) -> Index {
        self.before.index + u64::from(self.count)
    }

    /// The entries that are lost if this block doesn't fit a log that ends at `log_end`.
    pub(super) fn lost_entries(&self, log_end: Index) -> (Index, Option<Index>) {
        match self.count {
            0 => (log_end.next(), None),
            _ => (self.before.index.next(), Some(self.last_index())),
        }
    }

    pub(super) fn describe_missing_predecessor(&self) -> String {
        format!("the block builds on {}, which the log doesn't hold", self.before)
    }
}
