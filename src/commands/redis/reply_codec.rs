//! The internal encoding of Redis replies, used between this project's own programs. Unlike RESP,
//! it doesn't depend on the client's protocol version, so a cached reply can serve any client.

use bytes::{BufMut, Bytes};
use raft_model::{ByteReader, DecodeError, PutBytes};

use super::Reply;
use super::listing::ReplyItem;
use super::reply::ReplyShape;

/// The maximum nesting depth of a reply. It exceeds the depth that scripts may return.
pub(super) const MAX_DEPTH: usize = 128;

/// The tag of a bulk string.
pub(super) const BULK_TAG: u8 = b'$';

/// Each reply begins with a tag. A length or a count takes four bytes, and a number eight.
const TAG_BYTES: usize = 1;
const COUNT_BYTES: usize = size_of::<u32>();
const NUMBER_BYTES: usize = size_of::<u64>();

impl Reply {
    /// Appends the encoding. docs/specs/state-machine.md describes it byte by byte.
    pub fn write(&self, out: &mut impl PutBytes) {
        match self {
            Reply::Status(text) => put_bytes(b'+', text.as_bytes(), out),
            Reply::Error(text) => put_bytes(b'-', text.as_bytes(), out),
            Reply::Bulk(bytes) => put_bytes(BULK_TAG, bytes, out),
            Reply::BigNumber(digits) => put_bytes(b'(', digits.as_bytes(), out),
            Reply::Verbatim(format, text) => {
                put_bytes(b'=', text, out);
                out.put_slice(format);
            }
            Reply::Integer(number) => put_number(b':', number.cast_unsigned(), out),
            Reply::Double(number) => put_number(b',', number.to_bits(), out),
            Reply::Null => out.put_u8(b'_'),
            Reply::NullArray => out.put_u8(b'N'),
            Reply::Boolean(value) => out.put_u8(if *value { b't' } else { b'f' }),
            Reply::Array(items) => put_items(ReplyShape::Array, items, out),
            Reply::Set(items) => put_items(ReplyShape::Set, items, out),
            Reply::Push(items) => put_items(ReplyShape::Push, items, out),
            Reply::Map(pairs) => put_pairs(ReplyShape::Map, pairs, out),
            Reply::Pairs(pairs) => put_pairs(ReplyShape::Pairs, pairs, out),
            Reply::Groups(pairs) => put_pairs(ReplyShape::Groups, pairs, out),
            Reply::Encoded(encoded) => out.put_slice(&encoded.bytes),
        }
    }

    /// Returns the number of bytes that [`Reply::write`] appends.
    pub fn encoded_len(&self) -> usize {
        let body_len = match self {
            Reply::Status(_) | Reply::Error(_) | Reply::Bulk(_) | Reply::BigNumber(_) => {
                COUNT_BYTES + self.payload_len()
            }
            Reply::Verbatim(format, text) => COUNT_BYTES + text.len() + format.len(),
            Reply::Integer(_) | Reply::Double(_) => NUMBER_BYTES,
            Reply::Null | Reply::NullArray | Reply::Boolean(_) => 0,
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
                COUNT_BYTES + items.iter().map(Reply::encoded_len).sum::<usize>()
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Groups(pairs) => {
                let pair_lens =
                    pairs.iter().map(|(name, value)| name.encoded_len() + value.encoded_len());
                COUNT_BYTES + pair_lens.sum::<usize>()
            }
            Reply::Encoded(encoded) => return encoded.bytes.len(),
        };
        TAG_BYTES + body_len
    }

    /// Decodes the output of [`Reply::write`]. `reader` must read from `source`, whose memory the
    /// reply shares.
    pub fn read(reader: &mut ByteReader<'_>, source: &Bytes) -> Result<Reply, DecodeError> {
        read_nested(reader, source, 0)
    }
}

impl ReplyItem<'_> {
    /// Appends the item's values in the same encoding as [`Reply::write`].
    pub(super) fn write(self, out: &mut impl PutBytes) {
        match self {
            ReplyItem::Null => Reply::Null.write(out),
            ReplyItem::Bulk(bytes) => put_bytes(BULK_TAG, bytes, out),
            ReplyItem::Pair(name, value) => {
                put_bytes(BULK_TAG, name, out);
                put_bytes(BULK_TAG, value, out);
            }
            ReplyItem::Scored(name, score) => {
                put_bytes(BULK_TAG, name, out);
                Reply::Double(score).write(out);
            }
        }
    }

    /// How many bytes [`ReplyItem::write`] appends.
    pub(super) fn encoded_len(self) -> usize {
        let bulk_bytes = |bytes: &[u8]| TAG_BYTES + COUNT_BYTES + bytes.len();
        match self {
            ReplyItem::Null => TAG_BYTES,
            ReplyItem::Bulk(bytes) => bulk_bytes(bytes),
            ReplyItem::Pair(name, value) => bulk_bytes(name) + bulk_bytes(value),
            ReplyItem::Scored(name, _) => bulk_bytes(name) + TAG_BYTES + NUMBER_BYTES,
        }
    }
}

impl ReplyShape {
    /// Appends the header of a collection with `count` items.
    pub(super) fn write_header(self, count: usize, out: &mut impl BufMut) {
        out.put_u8(match self {
            ReplyShape::Array => b'*',
            ReplyShape::Set => b'~',
            ReplyShape::Push => b'>',
            ReplyShape::Map => b'%',
            ReplyShape::Pairs => b'P',
            ReplyShape::Groups => b'G',
        });
        out.put_u32_le(count as u32);
    }
}

/// Returns the collection shape for a tag, or `None` if the tag doesn't start a collection.
pub(super) const fn shape_from_tag(tag: u8) -> Option<ReplyShape> {
    match tag {
        b'*' => Some(ReplyShape::Array),
        b'~' => Some(ReplyShape::Set),
        b'>' => Some(ReplyShape::Push),
        b'%' => Some(ReplyShape::Map),
        b'P' => Some(ReplyShape::Pairs),
        b'G' => Some(ReplyShape::Groups),
        _ => None,
    }
}

fn put_bytes(tag: u8, bytes: &[u8], out: &mut impl PutBytes) {
    out.put_u8(tag);
    out.put_long_bytes(bytes);
}

fn put_number(tag: u8, number: u64, out: &mut impl BufMut) {
    out.put_u8(tag);
    out.put_u64_le(number);
}

fn put_items(shape: ReplyShape, items: &[Reply], out: &mut impl PutBytes) {
    shape.write_header(items.len(), out);
    items.iter().for_each(|item| item.write(out));
}

fn put_pairs(shape: ReplyShape, pairs: &[(Reply, Reply)], out: &mut impl PutBytes) {
    shape.write_header(pairs.len(), out);
    for (name, value) in pairs {
        name.write(out);
        value.write(out);
    }
}

/// Reads bytes with a four-byte length prefix. The result shares the memory of `source`.
pub(super) fn read_bytes(
    reader: &mut ByteReader<'_>,
    source: &Bytes,
) -> Result<Bytes, DecodeError> {
    Ok(source.slice_ref(reader.long_bytes("bytes", u32::MAX)?))
}

/// Reads a four-byte count and that many items. Each item must take at least one byte.
pub(super) fn read_list<'a, T>(
    reader: &mut ByteReader<'a>,
    mut read_item: impl FnMut(&mut ByteReader<'a>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = reader.count("items", u32::MAX, 1)?;
    // The count isn't trusted, and an item takes far more memory than its shortest encoding.
    const MAX_PREALLOCATED_ITEMS: usize = 1024;
    let mut items = Vec::with_capacity(count.min(MAX_PREALLOCATED_ITEMS));
    for _ in 0..count {
        items.push(read_item(reader)?);
    }
    Ok(items)
}

fn read_nested(
    reader: &mut ByteReader<'_>,
    source: &Bytes,
    depth: usize,
) -> Result<Reply, DecodeError> {
    let read_text = |reader: &mut ByteReader<'_>| {
        Ok(String::from_utf8_lossy(reader.long_bytes("text", u32::MAX)?).into_owned())
    };
    let read_item = |reader: &mut ByteReader<'_>| read_nested(reader, source, depth + 1);
    let read_pair = |reader: &mut ByteReader<'_>| Ok((read_item(reader)?, read_item(reader)?));
    Ok(match reader.u8("reply")? {
        _ if depth > MAX_DEPTH => return Err(reader.invalid("depth", 1, depth as u64)),
        b'+' => Reply::Status(read_text(reader)?.into()),
        b'-' => Reply::Error(read_text(reader)?.into()),
        BULK_TAG => Reply::Bulk(read_bytes(reader, source)?),
        b'(' => Reply::BigNumber(read_text(reader)?),
        b'=' => {
            let text = read_bytes(reader, source)?;
            Reply::Verbatim(
                reader.take("format", 3)?.try_into().expect("three bytes were read"),
                text,
            )
        }
        b':' => Reply::Integer(reader.u64("integer")?.cast_signed()),
        b',' => Reply::Double(f64::from_bits(reader.u64("double")?)),
        b'_' => Reply::Null,
        b'N' => Reply::NullArray,
        tag @ (b't' | b'f') => Reply::Boolean(tag == b't'),
        b'*' => Reply::Array(read_list(reader, read_item)?),
        b'~' => Reply::Set(read_list(reader, read_item)?),
        b'>' => Reply::Push(read_list(reader, read_item)?),
        b'%' => Reply::Map(read_list(reader, read_pair)?),
        b'P' => Reply::Pairs(read_list(reader, read_pair)?),
        b'G' => Reply::Groups(read_list(reader, read_pair)?),
        other => return Err(reader.invalid("reply", 1, other.into())),
    })
}
