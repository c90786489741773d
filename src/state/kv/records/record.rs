//! The encoding of a key's record within a [page](super::page). It exists only in memory.
//!
//! ```text
//! tag (1) | version | modification index | creation index | inline value
//! ```
//!
//! The three integers are little-endian. They take 5 bytes each, or 8 if `WIDE_FLAG` is set in the
//! tag. The remaining bits of the tag give the kind of value:
//!
//! | Tag | Value |
//! |---|---|
//! | `PLAIN` | an inline string |
//! | a [`MapKind`] | an inline map that consists of one leaf |
//! | `EXTERNAL` | any larger value, which has its own allocation |
//!
//! In place of an external value, a record may have the key's contribution to the state hash. The
//! old value then needn't be read when it is replaced or deleted.

use raft_model::{Index, read_uint_le};

use super::{Record, RecordRef};
use crate::kv::map::MapKind;
use crate::kv::value::{Value, ValueRef};

/// A longer value is stored externally.
const MAX_INLINE_BYTES: usize = 400;

const PLAIN: u8 = 0;
const EXTERNAL: u8 = 0x7f;
const WIDE_FLAG: u8 = 0x80;

// A record's header consists of its tag and the three metadata integers.
const TAG_BYTES: usize = 1;
const METADATA_FIELD_COUNT: usize = 3;
const NARROW_INT_BYTES: usize = 5;
const WIDE_INT_BYTES: usize = 8;
const NARROW_HEADER_BYTES: usize = TAG_BYTES + METADATA_FIELD_COUNT * NARROW_INT_BYTES;
const MAX_HEADER_BYTES: usize = TAG_BYTES + METADATA_FIELD_COUNT * WIDE_INT_BYTES;

/// Decodes a record. `external_value` is called if the value isn't inline.
#[inline(always)]
pub(super) fn decode<'a>(
    bytes: &'a [u8],
    external_value: impl FnOnce() -> &'a Value,
) -> RecordRef<'a> {
    let (tag, after_tag) = bytes.split_first().expect("every record has a tag");
    let ([version, mod_index, create_index], inline) = match tag & WIDE_FLAG {
        0 => read_metadata::<NARROW_INT_BYTES>(after_tag),
        _ => read_metadata::<WIDE_INT_BYTES>(after_tag),
    };
    let value = match tag & !WIDE_FLAG {
        PLAIN => ValueRef::Plain(inline),
        EXTERNAL => ValueRef::Owned(external_value()),
        // The kinds are numbered from 1.
        kind => ValueRef::SmallMap(MapKind::ALL[usize::from(kind) - 1], inline),
    };
    Record { value, version, mod_index: Index(mod_index), create_index: Index(create_index) }
}

/// The hash that was stored with [`EncodedRecord::with_hash`].
#[inline(always)]
pub(super) fn cached_hash(bytes: &[u8]) -> Option<u128> {
    let has_hash = bytes[0] & !WIDE_FLAG == EXTERNAL && bytes.len() > MAX_HEADER_BYTES;
    bytes.last_chunk().filter(|_| has_hash).map(|hash| u128::from_le_bytes(*hash))
}

/// Decodes the three metadata integers of `WIDTH` bytes each, and returns them with the remaining
/// bytes.
#[inline(always)]
fn read_metadata<const WIDTH: usize>(bytes: &[u8]) -> ([u64; METADATA_FIELD_COUNT], &[u8]) {
    let (metadata, rest) = bytes.split_at(METADATA_FIELD_COUNT * WIDTH);
    let read_field = |index: usize| read_uint_le(&metadata[index * WIDTH..][..WIDTH]) as u64;
    ([read_field(0), read_field(1), read_field(2)], rest)
}

/// A record that is ready to be written into a page. Its encoding is the header followed by
/// `inline`.
pub(super) struct EncodedRecord<'a> {
    /// The tag and the metadata. Only the first `header_len` bytes are used.
    header: [u8; MAX_HEADER_BYTES],
    header_len: usize,
    /// The inline value. For an external value, its hash or nothing.
    pub(super) inline: &'a [u8],
    /// The value, if it isn't inline. The page stores it in a separate list.
    pub(super) external: Option<ValueRef<'a>>,
}

impl<'a> EncodedRecord<'a> {
    #[inline(always)]
    pub(super) fn new(record: RecordRef<'a>) -> EncodedRecord<'a> {
        let Record { value, version, mod_index, create_index } = record;
        let (value_tag, inline, external) = match value.as_contiguous() {
            Some((map_kind, bytes)) if bytes.len() <= MAX_INLINE_BYTES => {
                (map_kind.map_or(PLAIN, |kind| kind as u8), bytes, None)
            }
            _ => (EXTERNAL, &[][..], Some(value)),
        };
        let all_bits = version | mod_index.0 | create_index.0;
        let is_narrow = all_bits >> (8 * NARROW_INT_BYTES) == 0;
        let mut header = [0; MAX_HEADER_BYTES];
        if !is_narrow {
            header[0] = value_tag | WIDE_FLAG;
            let numbers = [version, mod_index.0, create_index.0].map(u64::to_le_bytes);
            header[TAG_BYTES..].copy_from_slice(numbers.as_flattened());
            return EncodedRecord { header, header_len: MAX_HEADER_BYTES, inline, external };
        }
        // A narrow header is assembled in registers.
        let field =
            |index, number| u128::from(number) << (8 * (TAG_BYTES + index * NARROW_INT_BYTES));
        let narrow = u128::from(value_tag)
            | field(0, version)
            | field(1, mod_index.0)
            | field(2, create_index.0);
        header[..NARROW_HEADER_BYTES].copy_from_slice(&narrow.to_le_bytes());
        EncodedRecord { header, header_len: NARROW_HEADER_BYTES, inline, external }
    }

    /// Adds the hash if the value is external.
    pub(super) fn with_hash(self, hash: Option<&'a [u8; 16]>) -> EncodedRecord<'a> {
        let inline = self.external.and(hash).map_or(self.inline, |hash| hash);
        EncodedRecord { inline, ..self }
    }

    pub(super) fn header(&self) -> &[u8] {
        &self.header[..self.header_len]
    }

    /// Writes the record into `cell`, which must have exactly the record's length.
    #[inline(always)]
    pub(super) fn write_to(&self, cell: &mut [u8]) {
        let (header, inline) = cell.split_at_mut(self.header_len);
        // A copy of constant length needs no call.
        match header.len() {
            NARROW_HEADER_BYTES => header.copy_from_slice(&self.header[..NARROW_HEADER_BYTES]),
            _ => header.copy_from_slice(&self.header),
        }
        inline.copy_from_slice(self.inline);
    }

    pub(super) const fn len(&self) -> usize {
        self.header_len + self.inline.len()
    }
}
