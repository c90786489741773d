//! The head of a segment, which is its first page.

use bytes::BufMut;
use raft_model::{Boot, ByteReader, Index, LogId, SplitMix64, Term};

use super::identity::Identity;
use super::layout::segment_name;
use super::page::{PAGE_BYTES, PageFault, PageKind, counter};

pub(super) const PAGE: PageKind = PageKind { magic: "RAFTSEGM", format: 1 };

pub(super) const FIRST_BLOCK: u64 = PAGE_BYTES as u64;

/// Blocks written by this program begin at multiples of this: the size of a sector.
///
/// A sync writes whole sectors. So a power cut in the middle of a write can't touch blocks that
/// were acknowledged earlier: they lie in other sectors.
pub(super) const BLOCK_ALIGNMENT: u32 = 512;

/// The flag of a page whose segment voids all segments with lower ordinals.
const RESET: u16 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SegmentHead {
    /// The node and the cluster that the log belongs to.
    pub(super) identity: Identity,
    /// The segment's position in the order of segments.
    pub(super) ordinal: u64,
    /// The last entry of the log when the segment was made.
    pub(super) before: LogId,
    /// Marks the blocks of this segment. It is drawn for each segment.
    pub(super) salt: u64,
    /// The length of the file when it was made.
    pub(super) file_bytes: u64,
    /// Blocks begin at multiples of this.
    pub(super) alignment: u32,
    /// Whether the segment voids all segments with lower ordinals.
    pub(super) reset: bool,
}

impl SegmentHead {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        self.identity.put(&mut body);
        body.put_u64_le(self.ordinal);
        body.put_u64_le(self.before.index.0);
        body.put_u64_le(self.before.term.0);
        body.put_u64_le(self.salt);
        body.put_u64_le(self.file_bytes);
        body.put_u32_le(self.alignment);
        let reset = if self.reset { RESET } else { 0 };
        PAGE.seal(self.identity.flags() | reset, &body)
    }

    pub(super) fn decode(page: &[u8]) -> Result<SegmentHead, PageFault> {
        let (flags, body) = PAGE.open(page)?;
        let mut reader = ByteReader::new(body);
        let identity = Identity::take(flags, &mut reader)?;
        let ordinal = counter(&mut reader, "ordinal")?;
        let index = Index(counter(&mut reader, "index before")?);
        let term = Term(counter(&mut reader, "term before")?);
        let salt = reader.u64("salt")?;
        let file_bytes = reader.u64("file length")?;
        let alignment = reader.u32("alignment")?;
        if !alignment.is_power_of_two() || !(64..=4096).contains(&alignment) {
            return Err(reader.invalid("alignment", 4, u64::from(alignment)).into());
        }
        let before = LogId { term, index };
        let reset = flags & RESET != 0;
        Ok(SegmentHead { identity, ordinal, before, salt, file_bytes, alignment, reset })
    }

    pub(super) fn file_name(&self) -> String {
        segment_name(self.ordinal, self.before.index + 1)
    }

    /// Whether the log had begun in earlier segments. If those were removed, blocks from here on may
    /// replace entries that they had.
    pub(super) fn continues_log(&self) -> bool {
        !self.reset && self.before != LogId::ORIGIN
    }

    /// Checks the length of the log's last file. A start shortens the others.
    pub(super) fn check_length(&self, found_bytes: u64) -> Result<(), String> {
        if found_bytes < self.file_bytes {
            return Err(format!("the file was {} bytes long and has been cut", self.file_bytes));
        }
        Ok(())
    }

    /// The first offset from `offset` on at which a block may begin.
    pub(super) fn aligned(&self, offset: u64) -> u64 {
        offset.next_multiple_of(u64::from(self.alignment))
    }
}

/// What tells a new segment from the others.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewSegment {
    pub(super) identity: Identity,
    pub(super) ordinal: u64,
    /// The last entry of the log, or the one after which the log begins anew.
    pub(super) before: LogId,
    pub(super) reset: bool,
    /// The start that begins the segment.
    pub(super) boot: Boot,
}

impl NewSegment {
    pub(super) fn head(self, seed: u64, file_bytes: u64) -> SegmentHead {
        let NewSegment { identity, ordinal, before, reset, boot } = self;
        let (salt, alignment) = (salt(seed, boot.0, ordinal), BLOCK_ALIGNMENT);
        SegmentHead { identity, ordinal, before, salt, file_bytes, alignment, reset }
    }
}

/// The salt of a segment: a mix of the random seed of this start, and of the boot counter and the
/// ordinal, which differ between the segments.
pub(super) fn salt(seed: u64, boot: u64, ordinal: u64) -> u64 {
    let mut mixed = seed;
    for part in [boot, ordinal] {
        let mut random = SplitMix64::new(mixed);
        random.skip(part);
        mixed = random.next_u64();
    }
    mixed
}
