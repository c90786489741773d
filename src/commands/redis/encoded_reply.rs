//! Lazy decoding of long replies that pass through a gate or into a script.
//!
//! In a decoded [`Reply`] tree, a short value takes ten times its length in memory. So the gate
//! leaves the collections of a long response in the node's [internal encoding](super::reply_codec),
//! and transcodes them directly to RESP.

use bytes::{Bytes, BytesMut};
use raft_model::{ByteReader, DecodeError};

use super::reply::{ReplyShape, encode_bulk};
use super::reply_codec::{BULK_TAG, MAX_DEPTH, shape_from_tag};
use super::{Reply, RespVersion};

/// The maximum number of bytes by which a string grows in RESP, where its length is written in
/// decimal.
const RESP_EXTRA_BYTES: usize = 8;

const ALREADY_VALIDATED: &str = "the reply was validated when it was read";

/// A validated collection in the node's internal encoding.
#[derive(Clone, PartialEq, Debug)]
pub struct EncodedReply {
    pub(super) bytes: Bytes,
    /// The number of values, including nested ones.
    pub(super) value_count: usize,
}

impl Reply {
    /// Like [`Reply::read`], but only validates a collection and returns it as a
    /// [`Reply::Encoded`]. `source` is the buffer that `reader` reads, which the result shares.
    pub(crate) fn read_lazily(
        reader: &mut ByteReader<'_>,
        source: &Bytes,
    ) -> Result<Reply, DecodeError> {
        if peek_tag(reader).and_then(shape_from_tag).is_none() {
            return Reply::read(reader, source);
        }
        let start = reader.offset();
        let depth = 0;
        let value_count = count_values(reader, source, depth)?;
        let bytes = source.slice(start..reader.offset());
        Ok(Reply::Encoded(Box::new(EncodedReply { bytes, value_count })))
    }

    /// Decodes the top level of an encoded array into a [`Reply::Array`]; nested collections stay
    /// encoded. Any other reply is returned unchanged.
    #[must_use]
    pub fn expand_array(self) -> Reply {
        let Reply::Encoded(encoded) = &self else { return self };
        let items = encoded.array_items().map(Vec::from_iter);
        items.map_or(self, Reply::Array)
    }
}

impl EncodedReply {
    /// Returns the items, if this is an array. Nested collections stay encoded.
    pub(crate) fn array_items(&self) -> Option<impl Iterator<Item = Reply>> {
        let mut reader = ByteReader::new(&self.bytes);
        let Ok(Some((ReplyShape::Array, count))) = read_collection_header(&mut reader) else {
            return None;
        };
        Some(
            (0..count).map(move |_| {
                Reply::read_lazily(&mut reader, &self.bytes).expect(ALREADY_VALIDATED)
            }),
        )
    }

    /// Decodes the reply completely.
    pub fn decode(&self) -> Reply {
        Reply::read(&mut ByteReader::new(&self.bytes), &self.bytes).expect(ALREADY_VALIDATED)
    }

    /// Appends the RESP encoding.
    pub(super) fn encode(&self, version: RespVersion, out: &mut BytesMut) {
        // Growing the buffer incrementally would copy long replies several times.
        out.reserve(self.bytes.len() + self.value_count * RESP_EXTRA_BYTES);
        transcode(&mut ByteReader::new(&self.bytes), &self.bytes, version, out)
            .expect(ALREADY_VALIDATED);
    }
}

fn peek_tag(reader: &ByteReader<'_>) -> Option<u8> {
    reader.clone().u8("reply").ok()
}

/// Reads the shape and the number of items, if a collection comes next.
fn read_collection_header(
    reader: &mut ByteReader<'_>,
) -> Result<Option<(ReplyShape, usize)>, DecodeError> {
    let Some(shape) = peek_tag(reader).and_then(shape_from_tag) else { return Ok(None) };
    reader.u8("reply")?;
    Ok(Some((shape, reader.count("items", u32::MAX, 1)?)))
}

/// Reads a string, if one comes next. Nearly all values are strings, and this is faster than [`Reply::read`].
fn read_bulk<'a>(reader: &mut ByteReader<'a>) -> Result<Option<&'a [u8]>, DecodeError> {
    if peek_tag(reader) != Some(BULK_TAG) {
        return Ok(None);
    }
    reader.u8("reply")?;
    reader.long_bytes("bytes", u32::MAX).map(Some)
}

/// Validates the next reply, and returns the number of values in it, including itself.
fn count_values(
    reader: &mut ByteReader<'_>,
    source: &Bytes,
    depth: usize,
) -> Result<usize, DecodeError> {
    if depth > MAX_DEPTH {
        return Err(reader.invalid("depth", 0, depth as u64));
    }
    let mut value_count = 1;
    if let Some((shape, count)) = read_collection_header(reader)? {
        for _ in 0..count * shape.values_per_item() {
            value_count += count_values(reader, source, depth + 1)?;
        }
    } else if read_bulk(reader)?.is_none() {
        Reply::read(reader, source)?;
    }
    Ok(value_count)
}

/// Reads the next reply and appends it as RESP.
fn transcode(
    reader: &mut ByteReader<'_>,
    source: &Bytes,
    version: RespVersion,
    out: &mut BytesMut,
) -> Result<(), DecodeError> {
    if let Some(bytes) = read_bulk(reader)? {
        encode_bulk(bytes, out);
    } else if let Some((shape, count)) = read_collection_header(reader)? {
        shape.encode_header(count, version, out);
        for _ in 0..count {
            shape.encode_item_header(version, out);
            for _ in 0..shape.values_per_item() {
                transcode(reader, source, version, out)?;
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

    fn serialize(reply: &Reply) -> Bytes {
        let mut bytes = Vec::new();
        reply.write(&mut bytes);
        assert_eq!(bytes.len(), reply.encoded_len());
        bytes.into()
    }

    fn read_lazily(bytes: &Bytes) -> Result<Reply, DecodeError> {
        Reply::read_lazily(&mut ByteReader::new(bytes), bytes)
    }

    fn reply_with_all_variants() -> Reply {
        let pairs = || vec![(Reply::bulk("a"), Reply::Double(1.5)), (Reply::OK, Reply::Null)];
        Reply::Array(vec![
            Reply::Set(vec![Reply::Boolean(true), Reply::NullArray, Reply::Array(Vec::new())]),
            Reply::Push(vec![
                Reply::verbatim("b"),
                Reply::BigNumber("12".into()),
                Reply::error("c"),
            ]),
            Reply::Map(pairs()),
            Reply::Pairs(pairs()),
            Reply::Groups(vec![(Reply::bulk(""), Reply::Pairs(pairs()))]),
            Reply::Integer(-7),
        ])
    }

    #[test]
    fn lazy_and_decoded_replies_produce_the_same_resp() {
        let tree = reply_with_all_variants();
        let lazy = read_lazily(&serialize(&tree)).unwrap();
        assert!(matches!(&lazy, Reply::Encoded(encoded) if encoded.decode() == tree));
        let expanded = lazy.clone().expand_array();
        assert!(matches!(&expanded, Reply::Array(items) if items[5] == Reply::Integer(-7)));
        for version in [RespVersion::Resp2, RespVersion::Resp3] {
            let [expected, from_lazy, from_expanded] = [&tree, &lazy, &expanded].map(|reply| {
                let mut out = BytesMut::new();
                reply.encode(version, &mut out);
                out
            });
            assert_eq!(from_lazy, expected);
            assert_eq!(from_expanded, expected);
        }
    }

    #[test]
    fn truncated_or_too_deeply_nested_reply_is_rejected() {
        let encoded = serialize(&reply_with_all_variants());
        for length in 0..encoded.len() {
            assert!(read_lazily(&encoded.slice(..length)).is_err(), "{length}");
        }
        let nested = |depth| (0..depth).fold(Reply::Null, |inner, _| Reply::Array(vec![inner]));
        assert!(read_lazily(&serialize(&nested(MAX_DEPTH))).is_ok());
        assert!(read_lazily(&serialize(&nested(MAX_DEPTH + 1))).is_err());
    }
}
