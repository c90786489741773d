//! The four encodings with which Redis packs a small collection into one string.
//!
//! ```text
//! intset    bytes per integer (4), count (4), integers
//! zipmap    count (1), items, 0xff
//! ziplist   total bytes (4), offset of the last item (4), count (2), items, 0xff
//! listpack  total bytes (4), count (2), items, 0xff
//! ```
//!
//! An *item* is one string or integer of the collection, such as a field or its value. Integers are
//! returned as decimal strings, as Redis returns them. Numbers are little-endian unless noted
//! otherwise.

use bytes::{Buf, Bytes};

/// The last byte of a zipmap, ziplist or listpack.
const END_MARKER: u8 = 0xff;

const ZIPLIST_HEADER_BYTES: usize = 10;
const LISTPACK_HEADER_BYTES: usize = 6;

#[derive(Clone, Copy)]
pub(super) enum PackedEncoding {
    /// A set of integers.
    Intset,
    /// A small hash before Redis 2.6.
    Zipmap,
    /// Any small collection before Redis 7.
    Ziplist,
    /// The successor of the ziplist.
    Listpack,
}

/// A cursor over the items of a packed string.
pub(super) struct PackedReader {
    encoding: PackedEncoding,
    /// The unread items.
    rest: Bytes,
    /// The size of each integer, if this is an intset.
    integer_bytes: usize,
    /// Whether the next item is a field's value, if this is a zipmap.
    is_at_value: bool,
    /// Whether an item was missing or malformed. No more items are read after that.
    is_corrupt: bool,
}

impl PackedReader {
    /// Returns `None` if the header is invalid.
    pub(super) fn new(encoding: PackedEncoding, string: Bytes) -> Option<PackedReader> {
        let (rest, integer_bytes) = match encoding {
            // The RDB reader returns an oversized string as empty. It has no items, but isn't
            // corrupt.
            _ if string.is_empty() => (string, 0),
            PackedEncoding::Intset => parse_intset_header(string)?,
            PackedEncoding::Zipmap => {
                (string.slice_ref(string.get(1..)?.strip_suffix(&[END_MARKER])?), 0)
            }
            PackedEncoding::Ziplist => (list_body(&string, ZIPLIST_HEADER_BYTES)?, 0),
            PackedEncoding::Listpack => (list_body(&string, LISTPACK_HEADER_BYTES)?, 0),
        };
        Some(PackedReader { encoding, rest, integer_bytes, is_at_value: false, is_corrupt: false })
    }

    /// Whether all items were read successfully.
    pub(super) fn is_done(&self) -> bool {
        self.rest.is_empty() && !self.is_corrupt
    }

    /// Returns `None` if the item is missing or malformed.
    pub(super) fn next_item(&mut self) -> Option<Bytes> {
        let item = match self.encoding {
            _ if self.is_corrupt || self.rest.is_empty() => None,
            PackedEncoding::Intset => take_integer(&mut self.rest, self.integer_bytes),
            PackedEncoding::Zipmap => take_zipmap_item(&mut self.rest, self.is_at_value),
            PackedEncoding::Ziplist => take_ziplist_item(&mut self.rest),
            PackedEncoding::Listpack => take_listpack_item(&mut self.rest),
        };
        self.is_at_value = !self.is_at_value;
        self.is_corrupt |= item.is_none();
        item
    }

    pub(super) fn next_items(&mut self, count: i64) -> Option<Vec<Bytes>> {
        (0..count).map(|_| self.next_item()).collect()
    }

    pub(super) fn next_integer(&mut self) -> Option<i64> {
        let item = self.next_item()?;
        raft_commands::redis::parse_integer(&item)
    }
}

/// Checks the header of an intset. Returns its integers, and the size of each.
fn parse_intset_header(mut string: Bytes) -> Option<(Bytes, usize)> {
    let integer_bytes = string.try_get_u32_le().ok()? as usize;
    let count = string.try_get_u32_le().ok()? as usize;
    let has_valid_width = matches!(integer_bytes, 2 | 4 | 8);
    let has_valid_length = count.checked_mul(integer_bytes) == Some(string.len());
    (has_valid_width && has_valid_length).then_some((string, integer_bytes))
}

/// Validates the length and the end marker of a ziplist or listpack, and returns its encoded items.
fn list_body(string: &Bytes, header_bytes: usize) -> Option<Bytes> {
    let total_bytes = u32::from_le_bytes(*string.first_chunk()?) as usize;
    if total_bytes != string.len() {
        return None;
    }
    let body = string.get(header_bytes..)?.strip_suffix(&[END_MARKER])?;
    Some(string.slice_ref(body))
}

fn take_bytes(rest: &mut Bytes, count: usize) -> Option<Bytes> {
    (count <= rest.len()).then(|| rest.split_to(count))
}

/// Takes a signed integer of `width` bytes.
fn take_integer(rest: &mut Bytes, width: usize) -> Option<Bytes> {
    let bits = rest.try_get_uint_le(width).ok()?;
    Some(to_decimal(sign_extend(bits, 8 * width)))
}

/// Interprets the lowest `bit_count` bits as a two's complement number.
fn sign_extend(bits: u64, bit_count: usize) -> i64 {
    let unused_bits = u64::BITS as usize - bit_count;
    (bits.cast_signed() << unused_bits) >> unused_bits
}

pub(super) fn to_decimal(number: impl ToString) -> Bytes {
    number.to_string().into()
}

/// A zipmap item consists of a length and the data. A value has unused bytes after its data, and
/// their count before it.
fn take_zipmap_item(rest: &mut Bytes, is_value: bool) -> Option<Bytes> {
    /// The length doesn't fit into this byte, and follows in four more.
    const BIG_LEN: u8 = 0xfe;

    let length = match rest.try_get_u8().ok()? {
        END_MARKER => return None,
        BIG_LEN => rest.try_get_u32_le().ok()? as usize,
        length => length.into(),
    };
    let unused_bytes = if is_value { rest.try_get_u8().ok()? } else { 0 };
    let item = take_bytes(rest, length)?;
    take_bytes(rest, unused_bytes.into())?;
    Some(item)
}

/// A ziplist item consists of the length of the previous item, a tag, and the data. The tags are:
///
/// ```text
/// 00nnnnnn            a string of n bytes
/// 01nnnnnn nnnnnnnn   the same, with a big-endian length of 14 bits
/// 10000000            a string; a big-endian length of 32 bits comes first
/// 11......            an integer, as the constants below say
/// ```
fn take_ziplist_item(rest: &mut Bytes) -> Option<Bytes> {
    /// The length of the previous item doesn't fit into this byte, and follows in four more.
    const BIG_PREV_LEN: u8 = 0xfe;

    const STRING_14_BITS: u8 = 0x40;
    const STRING_32_BITS: u8 = 0x80;
    const INT_8: u8 = 0xfe;
    const INT_16: u8 = 0xc0;
    const INT_24: u8 = 0xf0;
    const INT_32: u8 = 0xd0;
    const INT_64: u8 = 0xe0;
    // The integers from 0 to 12 are tags without data.
    const IMMEDIATE_MIN: u8 = 0xf1;
    const IMMEDIATE_MAX: u8 = 0xfd;

    let previous_length = rest.try_get_u8().ok()?;
    if previous_length == BIG_PREV_LEN {
        take_bytes(rest, size_of::<u32>())?;
    }
    let tag = rest.try_get_u8().ok()?;
    match tag {
        ..STRING_14_BITS => take_bytes(rest, tag.into()),
        STRING_14_BITS..STRING_32_BITS => {
            let length = u16::from_be_bytes([tag - STRING_14_BITS, rest.try_get_u8().ok()?]);
            take_bytes(rest, length.into())
        }
        STRING_32_BITS => {
            let length = rest.try_get_u32().ok()?;
            take_bytes(rest, length as usize)
        }
        INT_8 => take_integer(rest, 1),
        INT_16 => take_integer(rest, 2),
        INT_24 => take_integer(rest, 3),
        INT_32 => take_integer(rest, 4),
        INT_64 => take_integer(rest, 8),
        IMMEDIATE_MIN..=IMMEDIATE_MAX => Some(to_decimal(tag - IMMEDIATE_MIN)),
        _ => None,
    }
}

/// A listpack item consists of a tag, the data, and their combined length, which allows reading
/// backwards. The tags are:
///
/// ```text
/// 0nnnnnnn            the integer n
/// 10nnnnnn            a string of n bytes
/// 110nnnnn nnnnnnnn   the signed, big-endian integer n
/// 1110nnnn nnnnnnnn   a string, with a big-endian length of 12 bits
/// 11110000            a string; a length of 32 bits comes first
/// 11110...            an integer, as the constants below say
/// ```
fn take_listpack_item(rest: &mut Bytes) -> Option<Bytes> {
    const STRING_6_BITS: u8 = 0x80;
    const INT_13: u8 = 0xc0;
    const STRING_12_BITS: u8 = 0xe0;
    const STRING_32_BITS: u8 = 0xf0;
    const INT_16: u8 = 0xf1;
    const INT_24: u8 = 0xf2;
    const INT_32: u8 = 0xf3;
    const INT_64: u8 = 0xf4;

    let bytes_before = rest.len();
    let tag = rest.try_get_u8().ok()?;
    let item = match tag {
        ..STRING_6_BITS => to_decimal(tag),
        STRING_6_BITS..INT_13 => take_bytes(rest, (tag - STRING_6_BITS).into())?,
        INT_13..STRING_12_BITS => {
            let bits = u16::from_be_bytes([tag - INT_13, rest.try_get_u8().ok()?]);
            to_decimal(sign_extend(bits.into(), 13))
        }
        STRING_12_BITS..STRING_32_BITS => {
            let length = u16::from_be_bytes([tag - STRING_12_BITS, rest.try_get_u8().ok()?]);
            take_bytes(rest, length.into())?
        }
        STRING_32_BITS => {
            let length = rest.try_get_u32_le().ok()?;
            take_bytes(rest, length as usize)?
        }
        INT_16 => take_integer(rest, 2)?,
        INT_24 => take_integer(rest, 3)?,
        INT_32 => take_integer(rest, 4)?,
        INT_64 => take_integer(rest, 8)?,
        _ => return None,
    };
    let item_bytes = bytes_before - rest.len();
    skip_trailing_length(rest, item_bytes)?;
    Some(item)
}

/// Skips the length that follows a listpack item. `item_bytes` is the value of that length.
fn skip_trailing_length(rest: &mut Bytes, item_bytes: usize) -> Option<()> {
    /// The high bit of each byte only indicates whether it is the first byte of the length.
    const LENGTH_BITS_PER_BYTE: usize = 7;

    let length_bytes = item_bytes.ilog2() as usize / LENGTH_BITS_PER_BYTE + 1;
    // Some Redis versions put a zero before the maximum length that fits into two or three bytes.
    // No other length starts with a zero.
    let has_padding = rest.first() == Some(&0);
    take_bytes(rest, length_bytes + usize::from(has_padding))?;
    Some(())
}
