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

use raft_model::{Index, little_endian};

use super::{Record, RecordRef};
use crate::kv::map::MapKind;
use crate::kv::value::{Value, ValueRef};

/// A longer value stays outside.
const MAX_INLINE_BYTES: usize = 400;

const PLAIN: u8 = 0;
const OUTSIDE: u8 = 0x7f;
const WIDE: u8 = 0x80;

// The *head* of a record is its tag and its three numbers.
const TAG_BYTES: usize = 1;
const NUMBERS: usize = 3;
const NARROW_BYTES: usize = 5;
const WIDE_BYTES: usize = 8;
const MAX_HEAD_BYTES: usize = TAG_BYTES + NUMBERS * WIDE_BYTES;

/// Reads a record. `outside_value` is called if its value isn't inline.
#[inline(always)]
pub(super) fn decode<'a>(
    bytes: &'a [u8],
    outside_value: impl FnOnce() -> &'a Value,
) -> RecordRef<'a> {
    let (tag, after_tag) = bytes.split_first().expect("every record has a tag");
    let ([version, mod_index, created], inline) = match tag & WIDE {
        0 => read_numbers::<NARROW_BYTES>(after_tag),
        _ => read_numbers::<WIDE_BYTES>(after_tag),
    };
    let value = match tag & !WIDE {
        PLAIN => ValueRef::Plain(inline),
        OUTSIDE => ValueRef::Owned(outside_value()),
        // The kinds are numbered from 1.
        kind => ValueRef::SmallMap(MapKind::ALL[usize::from(kind) - 1], inline),
    };
    Record { value, version, mod_index: Index(mod_index), created: Index(created) }
}

/// Reads the three numbers, of `WIDTH` bytes each. Also returns the bytes after them.
#[inline(always)]
fn read_numbers<const WIDTH: usize>(bytes: &[u8]) -> ([u64; NUMBERS], &[u8]) {
    let (numbers, rest) = bytes.split_at(NUMBERS * WIDTH);
    let number = |index: usize| little_endian(&numbers[index * WIDTH..][..WIDTH]) as u64;
    ([number(0), number(1), number(2)], rest)
}

/// A record that is ready to be written into a page. Its bytes are the head followed by `inline`.
pub(super) struct EncodedRecord<'a> {
    /// The tag and the numbers are its first `head_len` bytes.
    head: [u8; MAX_HEAD_BYTES],
    head_len: usize,
    /// Empty if the value is outside.
    pub(super) inline: &'a [u8],
    /// The value, if it isn't inline. The page keeps it beside its bytes.
    pub(super) outside: Option<ValueRef<'a>>,
}

impl<'a> EncodedRecord<'a> {
    #[inline]
    pub(super) fn new(record: RecordRef<'a>) -> EncodedRecord<'a> {
        let Record { value, version, mod_index, created } = record;
        let (value_tag, inline, outside) = match value.flat() {
            Some((map_kind, bytes)) if bytes.len() <= MAX_INLINE_BYTES => {
                (map_kind.map_or(PLAIN, |kind| kind as u8), bytes, None)
            }
            _ => (OUTSIDE, &[][..], Some(value)),
        };
        let all_bits = version | mod_index.0 | created.0;
        let is_narrow = all_bits >> (8 * NARROW_BYTES) == 0;
        let width = if is_narrow { NARROW_BYTES } else { WIDE_BYTES };

        let mut head = [0; MAX_HEAD_BYTES];
        head[0] = if is_narrow { value_tag } else { value_tag | WIDE };
        for (index, number) in [version, mod_index.0, created.0].into_iter().enumerate() {
            // A fixed length is the fastest to copy. The next number overwrites the high zeros of a
            // narrow one.
            head[TAG_BYTES + index * width..][..WIDE_BYTES].copy_from_slice(&number.to_le_bytes());
        }
        EncodedRecord { head, head_len: TAG_BYTES + NUMBERS * width, inline, outside }
    }

    pub(super) fn head(&self) -> &[u8] {
        &self.head[..self.head_len]
    }

    /// Fills a cell of its length.
    pub(super) fn write_to(&self, cell: &mut [u8]) {
        let (head, inline) = cell.split_at_mut(self.head_len);
        head.copy_from_slice(self.head());
        inline.copy_from_slice(self.inline);
    }

    pub(super) const fn len(&self) -> usize {
        self.head_len + self.inline.len()
    }
}
