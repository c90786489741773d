//! The encoding of a key's record within a [page](super::page). It exists only in memory.
//!
//! ```text
//! tag (1) | version | index of the last write | index of the creation | inline value
//! ```
//!
//! The three numbers are little-endian. They have 5 bytes each, or 8 if the tag has the bit `WIDE`.
//! The rest of the tag says what the value is:
//!
//! | Tag | Value |
//! |---|---|
//! | `PLAIN` | a string, inline |
//! | a [`MapKind`] | a map of one leaf, inline |
//! | `OUTSIDE` | anything longer; it has its own allocation, and the record has no bytes of it |

use raft_model::{Index, read_uint_le};

use super::{Record, RecordRef};
use crate::kv::map::MapKind;
use crate::kv::value::{Value, ValueRef};

/// A longer value stays outside.
const MAX_INLINE_BYTES: usize = 400;

const PLAIN: u8 = 0;
const EXTERNAL: u8 = 0x7f;
const WIDE_FLAG: u8 = 0x80;

// The *head* of a record is its tag and its three numbers.
const TAG_BYTES: usize = 1;
const METADATA_FIELDS: usize = 3;
const NARROW_BYTES: usize = 5;
const WIDE_BYTES: usize = 8;
const MAX_HEADER_BYTES: usize = TAG_BYTES + METADATA_FIELDS * WIDE_BYTES;

/// Reads a record. `external_value` is called if its value isn't inline.
#[inline(always)]
pub(super) fn decode<'a>(
    bytes: &'a [u8],
    external_value: impl FnOnce() -> &'a Value,
) -> RecordRef<'a> {
    let (tag, after_tag) = bytes.split_first().expect("every record has a tag");
    let ([version, mod_index, created], inline) = match tag & WIDE_FLAG {
        0 => read_metadata::<NARROW_BYTES>(after_tag),
        _ => read_metadata::<WIDE_BYTES>(after_tag),
    };
    let value = match tag & !WIDE_FLAG {
        PLAIN => ValueRef::Plain(inline),
        EXTERNAL => ValueRef::Owned(external_value()),
        // The kinds are numbered from 1.
        kind => ValueRef::SmallMap(MapKind::ALL[usize::from(kind) - 1], inline),
    };
    Record { value, version, mod_index: Index(mod_index), create_index: Index(created) }
}

/// Reads the three numbers, of `WIDTH` bytes each. Also returns the bytes after them.
#[inline(always)]
fn read_metadata<const WIDTH: usize>(bytes: &[u8]) -> ([u64; METADATA_FIELDS], &[u8]) {
    let (metadata, rest) = bytes.split_at(METADATA_FIELDS * WIDTH);
    let read_field = |index: usize| read_uint_le(&metadata[index * WIDTH..][..WIDTH]) as u64;
    ([read_field(0), read_field(1), read_field(2)], rest)
}

/// A record that is ready to be written into a page. Its bytes are the head followed by `inline`.
pub(super) struct EncodedRecord<'a> {
    /// The tag and the numbers are its first `head_len` bytes.
    header: [u8; MAX_HEADER_BYTES],
    header_len: usize,
    /// Empty if the value is outside.
    pub(super) inline: &'a [u8],
    /// The value, if it isn't inline. The page keeps it beside its bytes.
    pub(super) external: Option<ValueRef<'a>>,
}

impl<'a> EncodedRecord<'a> {
    #[inline]
    pub(super) fn new(record: RecordRef<'a>) -> EncodedRecord<'a> {
        let Record { value, version, mod_index, create_index } = record;
        let (value_tag, inline, external) = match value.as_contiguous() {
            Some((map_kind, bytes)) if bytes.len() <= MAX_INLINE_BYTES => {
                (map_kind.map_or(PLAIN, |kind| kind as u8), bytes, None)
            }
            _ => (EXTERNAL, &[][..], Some(value)),
        };
        let all_bits = version | mod_index.0 | create_index.0;
        let is_narrow = all_bits >> (8 * NARROW_BYTES) == 0;
        let width = if is_narrow { NARROW_BYTES } else { WIDE_BYTES };

        let mut header = [0; MAX_HEADER_BYTES];
        header[0] = if is_narrow { value_tag } else { value_tag | WIDE_FLAG };
        for (index, number) in [version, mod_index.0, create_index.0].into_iter().enumerate() {
            // A fixed length is the fastest to copy. The next number overwrites the high zeros of a
            // narrow one.
            header[TAG_BYTES + index * width..][..WIDE_BYTES]
                .copy_from_slice(&number.to_le_bytes());
        }
        EncodedRecord { header, header_len: TAG_BYTES + METADATA_FIELDS * width, inline, external }
    }

    pub(super) fn header(&self) -> &[u8] {
        &self.header[..self.header_len]
    }

    /// Fills a cell of its length.
    pub(super) fn write_to(&self, cell: &mut [u8]) {
        let (header, inline) = cell.split_at_mut(self.header_len);
        header.copy_from_slice(self.header());
        inline.copy_from_slice(self.inline);
    }

    pub(super) const fn len(&self) -> usize {
        self.header_len + self.inline.len()
    }
}
