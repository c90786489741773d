//! Redis replies, and their encodings in RESP2 and RESP3.

use std::borrow::Cow;

use bytes::{BufMut, Bytes, BytesMut};

use super::number::format_double;
use super::{EncodedReply, ErrorCode};

/// The framing overhead of a value of up to 100 MB.
const FRAMING_BYTES: usize = "$99999999\r\n\r\n".len();

/// A node holds the bytes of a value three times: in the reply, in its encoding, and in the frames.
/// The reply is freed before the frames are built, but the allocator keeps its memory for a while.
pub(super) const COPIES_PER_VALUE: usize = 3;

/// The RESP version that a connection uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RespVersion {
    /// Supported by every client, and the initial version of a connection.
    #[default]
    Resp2 = 2,
    /// Requested with `HELLO 3`.
    Resp3 = 3,
}

#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// A simple string, such as `OK`.
    Status(Cow<'static, str>),
    /// An error. Its first word is a code that clients match on.
    Error(Cow<'static, str>),
    Integer(i64),
    /// A bulk string, such as a value or a key.
    Bulk(Bytes),
    /// A null, for example for an absent key.
    Null,
    /// A null where an array is expected, for example from an aborted `EXEC`.
    NullArray,
    Array(Vec<Reply>),
    /// Pairs, such as members with their scores. RESP3 uses one array per pair, and RESP2 a single
    /// flat array.
    Pairs(Vec<(Reply, Reply)>),
    /// Named lists, such as the entries of each stream in `XREAD`. RESP3 uses a map, and RESP2 one
    /// array per pair.
    Groups(Vec<(Reply, Reply)>),
    /// Out-of-band data, such as a message for a subscriber. RESP2 uses an array.
    Push(Vec<Reply>),
    /// Name-value pairs. RESP2 uses a single flat array.
    Map(Vec<(Reply, Reply)>),
    /// Unordered values.
    Set(Vec<Reply>),
    /// RESP2 uses the integers 1 and 0.
    Boolean(bool),
    /// RESP2 uses a bulk string.
    Double(f64),
    /// The digits of an integer of any size. RESP2 uses a bulk string.
    BigNumber(String),
    /// A verbatim string: a three-letter format name and human-readable text. RESP2 sends only the
    /// text.
    Verbatim([u8; 3], Bytes),
    /// A collection that a gate forwards without decoding it.
    Encoded(Box<EncodedReply>),
}

/// The kinds of collections, named like their variants of [`Reply`]. An *item* is a value, or a pair of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReplyShape {
    Array,
    Set,
    Push,
    Map,
    Pairs,
    Groups,
}

impl ReplyShape {
    pub(super) const fn values_per_item(self) -> usize {
        match self {
            ReplyShape::Array | ReplyShape::Set | ReplyShape::Push => 1,
            ReplyShape::Map | ReplyShape::Pairs | ReplyShape::Groups => 2,
        }
    }

    const fn has_array_per_pair(self, version: RespVersion) -> bool {
        matches!(
            (self, version),
            (ReplyShape::Pairs, RespVersion::Resp3) | (ReplyShape::Groups, RespVersion::Resp2)
        )
    }

    /// Appends the RESP header of a collection with `count` items.
    pub(super) fn encode_header(self, count: usize, version: RespVersion, out: &mut BytesMut) {
        let (type_byte, count) = match (self, version) {
            _ if self.has_array_per_pair(version) => (b'*', count),
            (ReplyShape::Set, RespVersion::Resp3) => (b'~', count),
            (ReplyShape::Push, RespVersion::Resp3) => (b'>', count),
            (ReplyShape::Map | ReplyShape::Groups, RespVersion::Resp3) => (b'%', count),
            // One array with all values.
            _ => (b'*', count * self.values_per_item()),
        };
        put_number_line(type_byte, count as i64, out);
    }

    /// Appends the RESP header of one item, if it needs one.
    pub(super) fn encode_item_header(self, version: RespVersion, out: &mut BytesMut) {
        if self.has_array_per_pair(version) {
            put_number_line(b'*', 2, out);
        }
    }
}

impl Reply {
    pub const OK: Reply = Reply::Status(Cow::Borrowed("OK"));

    /// The reply to use if a node's response doesn't match the request.
    pub const UNREADABLE: Reply = Reply::Error(Cow::Borrowed(
        "UNKNOWN the cluster's response can't be decoded; the command may have been executed",
    ));

    /// Creates an error with the generic code `ERR`.
    pub fn error(text: impl std::fmt::Display) -> Reply {
        ErrorCode::Generic.reply(text)
    }

    /// Creates an integer reply from a count, a length or a position.
    pub const fn count(count: usize) -> Reply {
        Reply::Integer(count as i64)
    }

    pub fn bulk(text: impl Into<Bytes>) -> Reply {
        Reply::Bulk(text.into())
    }

    /// Creates a verbatim string with the format `txt`.
    pub fn verbatim(text: impl Into<Bytes>) -> Reply {
        Reply::Verbatim(*b"txt", text.into())
    }

    pub fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
        Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
    }

    /// Returns the total length of the strings in this reply.
    pub fn payload_len(&self) -> usize {
        match self {
            Reply::Status(text) | Reply::Error(text) => text.len(),
            Reply::Bulk(bytes) | Reply::Verbatim(_, bytes) => bytes.len(),
            Reply::BigNumber(digits) => digits.len(),
            Reply::Encoded(encoded) => encoded.bytes.len(),
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
                items.iter().map(Reply::payload_len).sum()
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Groups(pairs) => {
                pairs.iter().map(|(name, value)| name.payload_len() + value.payload_len()).sum()
            }
            Reply::Integer(_)
            | Reply::Null
            | Reply::NullArray
            | Reply::Boolean(_)
            | Reply::Double(_) => 0,
        }
    }

    /// Returns the approximate memory used by this reply and by the output of [`Reply::write`], the
    /// binary (not RESP) encoding that a node sends to a gate.
    pub(super) fn memory_bytes(&self) -> usize {
        // The values in the tree are no longer than their encodings.
        self.vector_bytes() + COPIES_PER_VALUE * self.encoded_len()
    }

    /// Returns the memory used by this reply's vectors, including nested ones.
    fn vector_bytes(&self) -> usize {
        match self {
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
                let nested: usize = items.iter().map(Reply::vector_bytes).sum();
                items.capacity() * size_of::<Reply>() + nested
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Groups(pairs) => {
                let nested =
                    pairs.iter().map(|(name, value)| name.vector_bytes() + value.vector_bytes());
                pairs.capacity() * size_of::<(Reply, Reply)>() + nested.sum::<usize>()
            }
            _ => 0,
        }
    }

    /// Appends the RESP encoding.
    pub fn encode(&self, version: RespVersion, out: &mut BytesMut) {
        match self {
            Reply::Status(text) => put_text_line(b'+', text, out),
            Reply::Error(text) => put_text_line(b'-', text, out),
            Reply::Integer(number) => put_number_line(b':', *number, out),
            Reply::Bulk(bytes) => encode_bulk(bytes, out),
            Reply::Null if version == RespVersion::Resp2 => out.put_slice(b"$-1\r\n"),
            Reply::NullArray if version == RespVersion::Resp2 => out.put_slice(b"*-1\r\n"),
            Reply::Null | Reply::NullArray => out.put_slice(b"_\r\n"),
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
                // Growing the buffer incrementally would copy long values several times.
                out.reserve(self.payload_len() + (items.len() + 1) * FRAMING_BYTES);
                let shape = match self {
                    Reply::Set(_) => ReplyShape::Set,
                    Reply::Push(_) => ReplyShape::Push,
                    _ => ReplyShape::Array,
                };
                shape.encode_header(items.len(), version, out);
                items.iter().for_each(|item| item.encode(version, out));
            }
            Reply::Boolean(value) if version == RespVersion::Resp3 => {
                out.put_slice(if *value { b"#t\r\n" } else { b"#f\r\n" });
            }
            Reply::Boolean(value) => put_number_line(b':', i64::from(*value), out),
            Reply::Double(number) => {
                let is_negative_zero = *number == 0.0 && number.is_sign_negative();
                let digits =
                    if is_negative_zero { "-0".to_owned() } else { format_double(*number) };
                match version {
                    RespVersion::Resp2 => encode_bulk(digits.as_bytes(), out),
                    RespVersion::Resp3 => put_text_line(b',', &digits, out),
                }
            }
            Reply::BigNumber(digits) => match version {
                RespVersion::Resp2 => encode_bulk(digits.as_bytes(), out),
                RespVersion::Resp3 => put_text_line(b'(', digits, out),
            },
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Groups(pairs) => {
                let shape = match self {
                    Reply::Pairs(_) => ReplyShape::Pairs,
                    Reply::Groups(_) => ReplyShape::Groups,
                    _ => ReplyShape::Map,
                };
                shape.encode_header(pairs.len(), version, out);
                for (name, value) in pairs {
                    shape.encode_item_header(version, out);
                    name.encode(version, out);
                    value.encode(version, out);
                }
            }
            Reply::Verbatim(format, text) if version == RespVersion::Resp3 => {
                put_number_line(b'=', (format.len() + ":".len() + text.len()) as i64, out);
                out.put_slice(format);
                out.put_u8(b':');
                out.put_slice(text);
                out.put_slice(b"\r\n");
            }
            Reply::Verbatim(_, text) => encode_bulk(text, out),
            Reply::Encoded(encoded) => encoded.encode(version, out),
        }
    }
}

/// Appends a bulk string, which is the same in RESP2 and RESP3.
pub(super) fn encode_bulk(bytes: &[u8], out: &mut BytesMut) {
    // Reserve space for the final CRLF too. Appending it to a full buffer would double the buffer's
    // size.
    out.reserve(bytes.len() + FRAMING_BYTES);
    put_number_line(b'$', bytes.len() as i64, out);
    out.put_slice(bytes);
    out.put_slice(b"\r\n");
}

/// Appends a line with a number: an integer reply, or the length of what follows.
fn put_number_line(type_byte: u8, number: i64, out: &mut BytesMut) {
    out.put_u8(type_byte);
    out.put_slice(itoa::Buffer::new().format(number).as_bytes());
    out.put_slice(b"\r\n");
}

/// Appends a line of text. A line break would end the reply, so it is replaced with a space.
fn put_text_line(type_byte: u8, text: &str, out: &mut BytesMut) {
    out.put_u8(type_byte);
    out.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.put_slice(b"\r\n");
}
