//! Replies between the project's own programs. Unlike Redis' protocol, this encoding doesn't depend on the
//! version that a client speaks, so a remembered reply serves any client.

use bytes::{BufMut, Bytes};

use super::Reply;
use crate::model::{ByteReader, Malformed, PutBytes};

/// How deep replies can be nested: above what scripts may return.
const MAX_DEPTH: usize = 128;

impl Reply {
    /// Appends the encoding. docs/state-machine.md describes it byte by byte.
    pub fn write(&self, out: &mut impl PutBytes) {
        match self {
            Reply::Status(text) => put_bytes(b'+', text.as_bytes(), out),
            Reply::Error(text) => put_bytes(b'-', text.as_bytes(), out),
            Reply::Bulk(bytes) => put_bytes(b'$', bytes, out),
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
            Reply::Array(items) => put_items(b'*', items, out),
            Reply::Set(items) => put_items(b'~', items, out),
            Reply::Push(items) => put_items(b'>', items, out),
            Reply::Map(pairs) => put_pairs(b'%', pairs, out),
            Reply::Pairs(pairs) => put_pairs(b'P', pairs, out),
            Reply::Groups(pairs) => put_pairs(b'G', pairs, out),
        }
    }

    /// Reads what [`Reply::write`] wrote. The reader is on `source`, whose memory the reply shares.
    pub fn read(reader: &mut ByteReader<'_>, source: &Bytes) -> Result<Reply, Malformed> {
        read(reader, source, 0)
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

fn put_items(tag: u8, items: &[Reply], out: &mut impl PutBytes) {
    out.put_u8(tag);
    out.put_u32_le(items.len() as u32);
    items.iter().for_each(|item| item.write(out));
}

fn put_pairs(tag: u8, pairs: &[(Reply, Reply)], out: &mut impl PutBytes) {
    out.put_u8(tag);
    out.put_u32_le(pairs.len() as u32);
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
        b'$' => Reply::Bulk(read_bytes(reader, source)?),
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
