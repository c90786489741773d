//! Replies between the project's own programs. Unlike Redis' protocol, this encoding doesn't depend on the
//! version that a client speaks, so a remembered reply serves any client.

use bytes::{BufMut, Bytes};
use raft_model::{ByteReader, Malformed, PutBytes};

use super::Reply;
use super::listing::Item;
use super::reply::Shape;

/// How deep replies can be nested: above what scripts may return.
pub(super) const MAX_DEPTH: usize = 128;

/// The first byte of a string.
pub(super) const BULK: u8 = b'$';

/// Each reply begins with a tag. A length or a count takes four bytes, and a number eight.
const TAG_BYTES: usize = 1;
const COUNT_BYTES: usize = size_of::<u32>();
const NUMBER_BYTES: usize = size_of::<u64>();

impl Reply {
    /// Appends the encoding. docs/state-machine.md describes it byte by byte.
    pub fn write(&self, out: &mut impl PutBytes) {
        match self {
            Reply::Status(text) => put_bytes(b'+', text.as_bytes(), out),
            Reply::Error(text) => put_bytes(b'-', text.as_bytes(), out),
            Reply::Bulk(bytes) => put_bytes(BULK, bytes, out),
            Reply::BigNumber(digits) => put_bytes(b'(', digits.as_bytes(), out),
            Reply::Text(format, text) => {
                put_bytes(b'=', text, out);
                out.put_slice(format);
            }
            Reply::Integer(number) => put_number(b':', number.cast_unsigned(), out),
            Reply::Double(number) => put_number(b',', number.to_bits(), out),
            Reply::Null => out.put_u8(b'_'),
            Reply::NullArray => out.put_u8(b'N'),
            Reply::Boolean(value) => out.put_u8(if *value { b't' } else { b'f' }),
            Reply::Array(items) => put_items(Shape::Array, items, out),
            Reply::Set(items) => put_items(Shape::Set, items, out),
            Reply::Push(items) => put_items(Shape::Push, items, out),
            Reply::Map(pairs) => put_pairs(Shape::Map, pairs, out),
            Reply::Pairs(pairs) => put_pairs(Shape::Pairs, pairs, out),
            Reply::Groups(pairs) => put_pairs(Shape::Groups, pairs, out),
            Reply::Encoded(encoded) => out.put_slice(&encoded.bytes),
        }
    }

    /// How many bytes [`Reply::write`] appends.
    pub fn written_bytes(&self) -> usize {
        let after_tag = match self {
            Reply::Status(_) | Reply::Error(_) | Reply::Bulk(_) | Reply::BigNumber(_) => {
                COUNT_BYTES + self.bytes()
            }
            Reply::Text(format, text) => COUNT_BYTES + text.len() + format.len(),
            Reply::Integer(_) | Reply::Double(_) => NUMBER_BYTES,
            Reply::Null | Reply::NullArray | Reply::Boolean(_) => 0,
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
                COUNT_BYTES + items.iter().map(Reply::written_bytes).sum::<usize>()
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Groups(pairs) => {
                let each =
                    pairs.iter().map(|(name, value)| name.written_bytes() + value.written_bytes());
                COUNT_BYTES + each.sum::<usize>()
            }
            Reply::Encoded(encoded) => return encoded.bytes.len(),
        };
        TAG_BYTES + after_tag
    }

    /// Reads what [`Reply::write`] wrote. The reader is on `source`, whose memory the reply shares.
    pub fn read(reader: &mut ByteReader<'_>, source: &Bytes) -> Result<Reply, Malformed> {
        read(reader, source, 0)
    }
}

impl Item<'_> {
    /// Appends the same as [`Reply::write`] does for its values.
    pub(super) fn write(self, out: &mut impl PutBytes) {
        match self {
            Item::Null => Reply::Null.write(out),
            Item::Bulk(bytes) => put_bytes(BULK, bytes, out),
            Item::Pair(name, value) => {
                put_bytes(BULK, name, out);
                put_bytes(BULK, value, out);
            }
            Item::Scored(name, score) => {
                put_bytes(BULK, name, out);
                Reply::Double(score).write(out);
            }
        }
    }

    /// How many bytes [`Item::write`] appends.
    pub(super) fn written_bytes(self) -> usize {
        let bulk_bytes = |bytes: &[u8]| TAG_BYTES + COUNT_BYTES + bytes.len();
        match self {
            Item::Null => TAG_BYTES,
            Item::Bulk(bytes) => bulk_bytes(bytes),
            Item::Pair(name, value) => bulk_bytes(name) + bulk_bytes(value),
            Item::Scored(name, _) => bulk_bytes(name) + TAG_BYTES + NUMBER_BYTES,
        }
    }
}

impl Shape {
    /// Appends what precedes so many items.
    pub(super) fn write_head(self, count: usize, out: &mut impl BufMut) {
        out.put_u8(match self {
            Shape::Array => b'*',
            Shape::Set => b'~',
            Shape::Push => b'>',
            Shape::Map => b'%',
            Shape::Pairs => b'P',
            Shape::Groups => b'G',
        });
        out.put_u32_le(count as u32);
    }
}

/// The collection that begins with this tag, if one does.
pub(super) const fn shape_of(tag: u8) -> Option<Shape> {
    match tag {
        b'*' => Some(Shape::Array),
        b'~' => Some(Shape::Set),
        b'>' => Some(Shape::Push),
        b'%' => Some(Shape::Map),
        b'P' => Some(Shape::Pairs),
        b'G' => Some(Shape::Groups),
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

fn put_items(shape: Shape, items: &[Reply], out: &mut impl PutBytes) {
    shape.write_head(items.len(), out);
    items.iter().for_each(|item| item.write(out));
}

fn put_pairs(shape: Shape, pairs: &[(Reply, Reply)], out: &mut impl PutBytes) {
    shape.write_head(pairs.len(), out);
    for (name, value) in pairs {
        name.write(out);
        value.write(out);
    }
}

/// Bytes after their four-byte length, which share the memory of `source`.
pub(super) fn read_bytes(reader: &mut ByteReader<'_>, source: &Bytes) -> Result<Bytes, Malformed> {
    Ok(source.slice_ref(reader.long_bytes("bytes", u32::MAX)?))
}

/// A four-byte count, and as many items. Each has at least one byte.
pub(super) fn read_list<'a, T>(
    reader: &mut ByteReader<'a>,
    mut item: impl FnMut(&mut ByteReader<'a>) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    let count = reader.count("items", u32::MAX, 1)?;
    // The count isn't trusted, and an item takes far more memory than its shortest encoding.
    const MAX_PREALLOCATED_ITEMS: usize = 1024;
    let mut items = Vec::with_capacity(count.min(MAX_PREALLOCATED_ITEMS));
    for _ in 0..count {
        items.push(item(reader)?);
    }
    Ok(items)
}

fn read(reader: &mut ByteReader<'_>, source: &Bytes, depth: usize) -> Result<Reply, Malformed> {
    let text = |reader: &mut ByteReader<'_>| {
        Ok(String::from_utf8_lossy(reader.long_bytes("text", u32::MAX)?).into_owned())
    };
    let item = |reader: &mut ByteReader<'_>| read(reader, source, depth + 1);
    let pair = |reader: &mut ByteReader<'_>| Ok((item(reader)?, item(reader)?));
    Ok(match reader.u8("reply")? {
        _ if depth > MAX_DEPTH => return Err(reader.invalid("depth", 1, depth as u64)),
        b'+' => Reply::Status(text(reader)?.into()),
        b'-' => Reply::Error(text(reader)?.into()),
        BULK => Reply::Bulk(read_bytes(reader, source)?),
        b'(' => Reply::BigNumber(text(reader)?),
        b'=' => {
            let text = read_bytes(reader, source)?;
            Reply::Text(reader.take("format", 3)?.try_into().expect("they are three"), text)
        }
        b':' => Reply::Integer(reader.u64("integer")?.cast_signed()),
        b',' => Reply::Double(f64::from_bits(reader.u64("double")?)),
        b'_' => Reply::Null,
        b'N' => Reply::NullArray,
        tag @ (b't' | b'f') => Reply::Boolean(tag == b't'),
        b'*' => Reply::Array(read_list(reader, item)?),
        b'~' => Reply::Set(read_list(reader, item)?),
        b'>' => Reply::Push(read_list(reader, item)?),
        b'%' => Reply::Map(read_list(reader, pair)?),
        b'P' => Reply::Pairs(read_list(reader, pair)?),
        b'G' => Reply::Groups(read_list(reader, pair)?),
        other => return Err(reader.invalid("reply", 1, other.into())),
    })
}
