//! The segment header format. A segment is one file of the log. The header is its first page, and
//! is followed by *blocks* of entries.

use bytes::BufMut;
use raft_model::{Boot, ByteReader, Index, LogId, SplitMix64, Term};

use crate::directory::layout::segment_name;
use crate::disk::page::{PAGE_BYTES, PageError, PageKind, read_counter};
use crate::metadata::identity::DirectoryIdentity;

const PAGE_KIND: PageKind = PageKind { magic: "RAFTSEGM", format: 1 };

/// A reused segment has a format of its own, because earlier releases would misread it. Format 2
/// differs only in its [digests](super::digest).
const REUSED_PAGE_KIND: PageKind = PageKind { format: 3, ..PAGE_KIND };

pub(crate) const FIRST_BLOCK_OFFSET: u64 = PAGE_BYTES as u64;

/// This program aligns blocks to the sector size.
///
/// A sync writes whole sectors, so a power loss in the middle of a write can't affect previously
/// acknowledged blocks, which lie in other sectors.
pub(crate) const BLOCK_ALIGNMENT: u32 = 512;

/// The page flag for `SegmentHeader::reset`.
const FLAG_RESET: u16 = 2;

/// The page flag for `SegmentHeader::is_reused`.
const FLAG_REUSED: u16 = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentHeader {
    /// The node and the cluster that the log belongs to.
    pub(crate) identity: DirectoryIdentity,
    /// The segment's sequence number.
    pub(crate) ordinal: u64,
    /// The last entry of the log when the segment was created.
    pub(crate) prev: LogId,
    /// A random per-segment value that identifies this segment's blocks.
    pub(crate) salt: u64,
    /// The length of the file when it was created.
    pub(crate) file_bytes: u64,
    /// Blocks start at multiples of this.
    pub(crate) alignment: u32,
    /// Whether the segment resets the log, making all segments with lower ordinals obsolete.
    pub(crate) reset: bool,
    /// Whether the file was an earlier segment, so that old bytes follow its blocks, and not zeros.
    pub(crate) is_reused: bool,
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        self.identity.encode_fields(&mut body);
        body.put_u64_le(self.ordinal);
        body.put_u64_le(self.prev.index.0);
        body.put_u64_le(self.prev.term.0);
        body.put_u64_le(self.salt);
        body.put_u64_le(self.file_bytes);
        body.put_u32_le(self.alignment);
        let reset_flag = if self.reset { FLAG_RESET } else { 0 };
        let (kind, reused_flag) =
            if self.is_reused { (REUSED_PAGE_KIND, FLAG_REUSED) } else { (PAGE_KIND, 0) };
        kind.encode(self.identity.flags() | reset_flag | reused_flag, &body)
    }

    pub(crate) fn decode(page: &[u8]) -> Result<SegmentHeader, PageError> {
        let (flags, body) = REUSED_PAGE_KIND.decode(page)?;
        let mut reader = ByteReader::new(body);
        let identity = DirectoryIdentity::decode_fields(flags, &mut reader)?;
        let ordinal = read_counter(&mut reader, "ordinal")?;
        let index = Index(read_counter(&mut reader, "index before")?);
        let term = Term(read_counter(&mut reader, "term before")?);
        let salt = reader.u64("salt")?;
        let file_bytes = reader.u64("file length")?;
        let alignment = reader.u32("alignment")?;
        if !alignment.is_power_of_two() || !(64..=4096).contains(&alignment) {
            return Err(reader.invalid("alignment", 4, u64::from(alignment)).into());
        }
        let prev = LogId { term, index };
        let (reset, is_reused) = (flags & FLAG_RESET != 0, flags & FLAG_REUSED != 0);
        Ok(SegmentHeader { identity, ordinal, prev, salt, file_bytes, alignment, reset, is_reused })
    }

    pub(crate) fn file_name(&self) -> String {
        segment_name(self.ordinal, self.prev.index + 1)
    }

    /// Returns whether the log started in an earlier segment. If so, blocks in this or later
    /// segments may overwrite entries of segments that have since been removed.
    pub(crate) fn continues_log(&self) -> bool {
        !self.reset && self.prev != LogId::ORIGIN
    }

    /// Checks that the file hasn't shrunk. Applies only to the last segment, because startup may
    /// trim earlier ones.
    pub(crate) fn check_length(&self, actual_bytes: u64) -> Result<(), String> {
        if actual_bytes < self.file_bytes {
            return Err(format!(
                "the file was {} bytes long and has been truncated",
                self.file_bytes
            ));
        }
        Ok(())
    }

    /// Rounds `offset` up to the block alignment.
    pub(crate) fn align_up(&self, offset: u64) -> u64 {
        offset.next_multiple_of(u64::from(self.alignment))
    }
}

/// The parameters of a new segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentSpec {
    pub(crate) identity: DirectoryIdentity,
    pub(crate) ordinal: u64,
    /// The last entry of the log or, for a reset, the entry that precedes the new log.
    pub(crate) prev: LogId,
    pub(crate) reset: bool,
    /// The boot count of the run that creates the segment.
    pub(crate) boot: Boot,
}

impl SegmentSpec {
    pub(crate) fn into_header(self, seed: u64, file_bytes: u64, is_reused: bool) -> SegmentHeader {
        let SegmentSpec { identity, ordinal, prev, reset, boot } = self;
        let (salt, alignment) = (derive_salt(seed, boot.0, ordinal), BLOCK_ALIGNMENT);
        SegmentHeader { identity, ordinal, prev, salt, file_bytes, alignment, reset, is_reused }
    }
}

/// Derives a segment's salt from this run's random seed, the boot count and the ordinal. The last
/// two distinguish the segments.
pub(crate) fn derive_salt(seed: u64, boot: u64, ordinal: u64) -> u64 {
    let mut mixed = seed;
    for part in [boot, ordinal] {
        let mut rng = SplitMix64::new(mixed);
        rng.skip(part);
        mixed = rng.next_u64();
    }
    mixed
}
