//! The head of a segment, which is its first page.

use bytes::BufMut;
use raft_model::{Boot, ByteReader, Index, LogId, SplitMix64, Term};

use super::identity::DirectoryIdentity;
use super::layout::segment_name;
use super::page::{PAGE_BYTES, PageError, PageKind, read_counter};

pub(super) const PAGE: PageKind = PageKind { magic: "RAFTSEGM", format: 1 };

pub(super) const FIRST_BLOCK_OFFSET: u64 = PAGE_BYTES as u64;

/// Blocks written by this program begin at multiples of this: the size of a sector.
///
/// A sync writes whole sectors. So a power cut in the middle of a write can't touch blocks that
/// were acknowledged earlier: they lie in other sectors.
pub(super) const BLOCK_ALIGNMENT: u32 = 512;

/// The flag of a page whose segment voids all segments with lower ordinals.
const FLAG_RESET: u16 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SegmentHeader {
    /// The node and the cluster that the log belongs to.
    pub(super) identity: DirectoryIdentity,
    /// The segment's position in the order of segments.
    pub(super) ordinal: u64,
    /// The last entry of the log when the segment was made.
    pub(super) prev: LogId,
    /// Marks the blocks of this segment. It is drawn for each segment.
    pub(super) salt: u64,
    /// The length of the file when it was made.
    pub(super) file_bytes: u64,
    /// Blocks begin at multiples of this.
    pub(super) alignment: u32,
    /// Whether the segment voids all segments with lower ordinals.
    pub(super) reset: bool,
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        self.identity.encode_fields(&mut body);
        body.put_u64_le(self.ordinal);
        body.put_u64_le(self.prev.index.0);
        body.put_u64_le(self.prev.term.0);
        body.put_u64_le(self.salt);
        body.put_u64_le(self.file_bytes);
        body.put_u32_le(self.alignment);
        let reset = if self.reset { FLAG_RESET } else { 0 };
        PAGE.encode(self.identity.flags() | reset, &body)
    }

    pub(super) fn decode(page: &[u8]) -> Result<SegmentHeader, PageError> {
        let (flags, body) = PAGE.decode(page)?;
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
        let reset = flags & FLAG_RESET != 0;
        Ok(SegmentHeader { identity, ordinal, prev, salt, file_bytes, alignment, reset })
    }

    pub(super) fn file_name(&self) -> String {
        segment_name(self.ordinal, self.prev.index + 1)
    }

    /// Whether the log had begun in earlier segments. If those were removed, blocks from here on may
    /// replace entries that they had.
    pub(super) fn continues_log(&self) -> bool {
        !self.reset && self.prev != LogId::ORIGIN
    }

    /// Checks the length of the log's last file. A start shortens the others.
    pub(super) fn check_length(&self, actual_bytes: u64) -> Result<(), String> {
        if actual_bytes < self.file_bytes {
            return Err(format!("the file was {} bytes long and has been cut", self.file_bytes));
        }
        Ok(())
    }

    /// The first offset from `offset` on at which a block may begin.
    pub(super) fn align_up(&self, offset: u64) -> u64 {
        offset.next_multiple_of(u64::from(self.alignment))
    }
}

/// What tells a new segment from the others.
#[derive(Clone, Copy, Debug)]
pub(super) struct SegmentSpec {
    pub(super) identity: DirectoryIdentity,
    pub(super) ordinal: u64,
    /// The last entry of the log, or the one after which the log begins anew.
    pub(super) prev: LogId,
    pub(super) reset: bool,
    /// The start that begins the segment.
    pub(super) boot: Boot,
}

impl SegmentSpec {
    pub(super) fn into_header(self, seed: u64, file_bytes: u64) -> SegmentHeader {
        let SegmentSpec { identity, ordinal, prev, reset, boot } = self;
        let (salt, alignment) = (derive_salt(seed, boot.0, ordinal), BLOCK_ALIGNMENT);
        SegmentHeader { identity, ordinal, prev, salt, file_bytes, alignment, reset }
    }
}

/// The salt of a segment: a mix of the random seed of this start, and of the boot counter and the
/// ordinal, which differ between the segments.
pub(super) fn derive_salt(seed: u64, boot: u64, ordinal: u64) -> u64 {
    let mut mixed = seed;
    for part in [boot, ordinal] {
        let mut rng = SplitMix64::new(mixed);
        rng.skip(part);
        mixed = rng.next_u64();
    }
    mixed
}
