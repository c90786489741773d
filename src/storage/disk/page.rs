//! Self-describing, checksummed 4 KiB pages. They store the identity, the hard state, snapshot
//! transfer progress, and segment and snapshot headers.
//!
//! The first 16 bytes have the same layout in every format version, so a newer format can be
//! distinguished from corruption.

use raft_model::{ByteReader, DecodeError, crc32};

pub(crate) const PAGE_BYTES: usize = 4096;

/// The offset of the kind-specific fields.
pub(crate) const PAGE_BODY_OFFSET: usize = 16;

/// An error from decoding a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum PageError {
    #[error("nothing was written here")]
    Empty,
    #[error("it doesn't begin with {expected:?}")]
    BadMagic { expected: &'static str },
    #[error("checksum {found:08x} found, {computed:08x} computed")]
    ChecksumMismatch { found: u32, computed: u32 },
    #[error("its format {found} is newer than {supported}")]
    UnsupportedFormat { found: u16, supported: u16 },
    #[error("it belongs to segment {ordinal:016x}")]
    WrongSegment { ordinal: u64 },
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

/// The maximum value of an on-disk counter. No cluster reaches it in practice, and arithmetic on
/// smaller values can't overflow.
pub(crate) const MAX_COUNTER: u64 = 1 << 62;

/// Reads a counter, which is at most [`MAX_COUNTER`].
pub(crate) fn read_counter(
    reader: &mut ByteReader<'_>,
    field: &'static str,
) -> Result<u64, DecodeError> {
    reader.bounded_u64(field, MAX_COUNTER)
}

/// One kind of page, such as the hard state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageKind {
    /// The first 8 bytes of the page.
    pub(crate) magic: &'static str,
    /// The format version that this program writes, and the newest that it can read.
    pub(crate) format: u16,
}

impl PageKind {
    /// Encodes `flags` and `body` as a page. A longer body spans several pages, which share one
    /// checksum.
    pub(crate) fn encode(self, flags: u16, body: &[u8]) -> Vec<u8> {
        let mut page = vec![0; (PAGE_BODY_OFFSET + body.len()).next_multiple_of(PAGE_BYTES)];
        page[..8].copy_from_slice(self.magic.as_bytes());
        page[8..10].copy_from_slice(&self.format.to_le_bytes());
        page[10..12].copy_from_slice(&flags.to_le_bytes());
        page[PAGE_BODY_OFFSET..PAGE_BODY_OFFSET + body.len()].copy_from_slice(body);
        let crc = checksum(&page, 12);
        page[12..16].copy_from_slice(&crc.to_le_bytes());
        page
    }

    /// Reads a page, or several that share one checksum. Returns the flags and the body.
    pub(crate) fn decode(self, page: &[u8]) -> Result<(u16, &[u8]), PageError> {
        let is_page_multiple = !page.is_empty() && page.len().is_multiple_of(PAGE_BYTES);
        assert!(is_page_multiple, "expected whole pages, got {} bytes", page.len());
        if page.iter().all(|&byte| byte == 0) {
            return Err(PageError::Empty);
        }
        if &page[..8] != self.magic.as_bytes() {
            return Err(PageError::BadMagic { expected: self.magic });
        }
        let found = u32::from_le_bytes([page[12], page[13], page[14], page[15]]);
        let computed = checksum(page, 12);
        if found != computed {
            return Err(PageError::ChecksumMismatch { found, computed });
        }
        let format = u16::from_le_bytes([page[8], page[9]]);
        if format > self.format {
            return Err(PageError::UnsupportedFormat { found: format, supported: self.format });
        }
        Ok((u16::from_le_bytes([page[10], page[11]]), &page[PAGE_BODY_OFFSET..]))
    }
}

/// Computes the checksum of a page, block header or snapshot footer. It covers all bytes except the
/// four at `crc_offset`, where it is stored.
pub(crate) fn checksum(bytes: &[u8], crc_offset: usize) -> u32 {
    crc32([&bytes[..crc_offset], &bytes[crc_offset + 4..]])
}
