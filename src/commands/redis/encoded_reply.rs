//! Long replies on their way through a gate, or into a script.
//!
//! As a tree of [`Reply`], a short value takes ten times its length. So the gate leaves the collections of a long
//! answer as the node has [encoded](super::reply_codec) them, and translates them straight into Redis' protocol.

use bytes::{Bytes, BytesMut};
use raft_model::{ByteReader, Malformed};

use super::reply::{Shape, encode_bulk};
use super::reply_codec::{BULK, MAX_DEPTH, shape_of};
use super::{Reply, Version};

/// By how much a string is longer in Redis' protocol, at most: its length is in digits there.
const ADDED_BYTES: usize = 8;

const CHECKED: &str = "the reply was checked when it was read";

/// A collection as the node has encoded it. It is well-formed.
#[derive(Clone, PartialEq, Debug)]
pub struct EncodedReply {
    pub(super) bytes: Bytes,
    /// How many values it has at all levels.
    pub(super) values: usize,
}

impl Reply {
    /// Like [`Reply::read`], but a collection is only checked, and becomes a [`Reply::Encoded`].
    pub(crate) fn read_lazily(
        reader: &mut ByteReader<'_>,
        source: &Bytes,
    ) -> Result<Reply, Malformed> {
        if next_tag(reader).and_then(shape_of).is_none() {
            return Reply::read(reader, source);
        }
        let start = reader.offset();
        let depth = 0;
        let values = count_values(reader, source, depth)?;
        let bytes = source.slice(start..reader.offset());
        Ok(Reply::Encoded(Box::new(EncodedReply { bytes, values })))
    }

    /// Turns an encoded array into a [`Reply::Array`], whose own collections stay encoded. Any other reply stays as
    /// it is.
    #[must_use]
    pub fn opened(self) -> Reply {
        let Reply::Encoded(encoded) = &self else { return self };
        let items = encoded.array_items().map(Vec::from_iter);
        items.map_or(self, Reply::Array)
    }
}

impl EncodedReply {
    /// Its items, if it is an array. Those that are collections stay encoded.
    pub(crate) fn array_items(&self) -> Option<impl Iterator<Item = Reply>> {
        let mut reader = ByteReader::new(&self.bytes);
        let Ok(Some((Shape::Array, count))) = read_head(&mut reader) else { return None };
        Some((0..count).map(move |_| Reply::read_lazily(&mut reader, &self.bytes).expect(CHECKED)))
    }

    /// The whole tree.
    pub fn decode(&self) -> Reply {
        Reply::read(&mut ByteReader::new(&self.bytes), &self.bytes).expect(CHECKED)
    }

    pub(super) fn encode(&self, version: Version, out: &mut BytesMut) {
        // Growing in steps would copy long replies several times.
        out.reserve(self.bytes.len() + self.values * ADDED_BYTES);
        translate(&mut ByteReader::new(&self.bytes), &self.bytes, version, out).expect(CHECKED);
    }
}

fn next_tag(reader: &ByteReader<'_>) -> Option<u8> {
    reader.clone().u8("reply").ok()
}

/// Reads the shape and the number of items, if a collection comes next.
fn read_head(reader: &mut ByteReader<'_>) -> Result<Option<(Shape, usize)>, Malformed> {
    let Some(shape) = next_tag(reader).and_then(shape_of) else { return Ok(None) };
    reader.u8("reply")?;
    Ok(Some((shape, reader.count("items", u32::MAX, 1)?)))
}

/// Reads a string, if one comes next. Nearly all values are strings, and this is faster than [`Reply::read`].
fn read_bulk<'a>(reader: &mut ByteReader<'a>) -> Result<Option<&'a [u8]>, Malformed> {
    if next_tag(reader) != Some(BULK) {
        return Ok(None);
    }
    reader.u8("reply")?;
    reader.long_bytes("bytes", u32::MAX).map(Some)
}

/// Checks the next reply, and returns how many values it has, itself included.
fn count_values(
    reader: &mut ByteReader<'_>,
    source: &Bytes,
    depth: usize,
) -> Result<usize, Malformed> {
    if depth > MAX_DEPTH {
        return Err(reader.invalid("depth", 0, depth as u64));
    }
    let mut values = 1;
    if let Some((shape, count)) = read_head(reader)? {
        for _ in 0..count * shape.values_per_item() {
            values += count_values(reader, source, depth + 1)?;
        }
    } else if read_bulk(reader)?.is_none() {
        Reply::read(reader, source)?;
    }
    Ok(values)
}

/// Appends the next reply in Redis' protocol.
fn translate(
    reader: &mut ByteReader<'_>,
    source: &Bytes,
    version: Version,
    out: &mut BytesMut,
) -> Result<(), Malformed> {
    if let Some(bytes) = read_bulk(reader)? {
        encode_bulk(bytes, out);
    } else if let Some((shape, count)) = read_head(reader)? {
        shape.begin(count, version, out);
        for _ in 0..count {
            shape.begin_item(version, out);
            for _ in 0..shape.values_per_item() {
                translate(reader, source, version, out)?;
            }
        }
    } else {
        Reply::read(reader, source)?.encode(version, out);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(reply: &Reply) -> Bytes {
        let mut bytes = Vec::new();
        reply.write(&mut bytes);
        assert_eq!(bytes.len(), reply.written_bytes());
        bytes.into()
    }

    fn read_lazily(bytes: &Bytes) -> Result<Reply, Malformed> {
        Reply::read_lazily(&mut ByteReader::new(bytes), bytes)
    }

    fn of_every_kind() -> Reply {
        let pairs = || vec![(Reply::bulk("a"), Reply::Double(1.5)), (Reply::OK, Reply::Null)];
        Reply::Array(vec![
            Reply::Set(vec![Reply::Boolean(true), Reply::NullArray, Reply::Array(Vec::new())]),
            Reply::Push(vec![Reply::text("b"), Reply::BigNumber("12".into()), Reply::error("c")]),
            Reply::Map(pairs()),
            Reply::Pairs(pairs()),
            Reply::Groups(vec![(Reply::bulk(""), Reply::Pairs(pairs()))]),
            Reply::Integer(-7),
        ])
    }

    #[test]
    fn a_client_gets_the_same_bytes_as_from_the_tree() {
        let tree = of_every_kind();
        let lazy = read_lazily(&written(&tree)).unwrap();
        assert!(matches!(&lazy, Reply::Encoded(encoded) if encoded.decode() == tree));
        let opened = lazy.clone().opened();
        assert!(matches!(&opened, Reply::Array(items) if items[5] == Reply::Integer(-7)));
        for version in [Version::Two, Version::Three] {
            let [expected, translated, half_translated] = [&tree, &lazy, &opened].map(|reply| {
                let mut out = BytesMut::new();
                reply.encode(version, &mut out);
                out
            });
            assert_eq!(translated, expected);
            assert_eq!(half_translated, expected);
        }
    }

    #[test]
    fn a_reply_that_is_cut_short_or_nested_too_deep_is_malformed() {
        let whole = written(&of_every_kind());
        for length in 0..whole.len() {
            assert!(read_lazily(&whole.slice(..length)).is_err(), "{length}");
        }
        let nested = |depth| (0..depth).fold(Reply::Null, |inner, _| Reply::Array(vec![inner]));
        assert!(read_lazily(&written(&nested(MAX_DEPTH))).is_ok());
        assert!(read_lazily(&written(&nested(MAX_DEPTH + 1))).is_err());
    }
}
