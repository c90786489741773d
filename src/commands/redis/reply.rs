//! Replies, and their encodings in versions 2 and 3 of Redis' protocol.

use std::borrow::Cow;

use bytes::{BufMut, Bytes, BytesMut};

use super::number::format_double;
use super::{EncodedReply, ErrorCode};

/// What the encoding adds to a value of up to 100 MB.
const FRAMING_BYTES: usize = "$99999999\r\n\r\n".len();

/// A node has the bytes of a value three times: in the reply, in its encoding, and in the frames. The reply is freed
/// before the frames are made, but the allocator keeps its memory for a while.
pub(super) const COPIES_PER_VALUE: usize = 3;

/// The version of the protocol that a connection uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RespVersion {
    /// What every client speaks, and a connection begins with.
    #[default]
    Resp2 = 2,
    /// What a client has asked for with `HELLO 3`.
    Resp3 = 3,
}

#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// A short text, such as `OK`.
    Status(Cow<'static, str>),
    /// An error. Its first word is a code that clients compare.
    Error(Cow<'static, str>),
    Integer(i64),
    /// Bytes: a value or a key.
    Bulk(Bytes),
    /// Nothing: an absent key.
    Null,
    /// Nothing where an array is expected: an `EXEC` that did nothing.
    NullArray,
    Array(Vec<Reply>),
    /// Pairs, such as members with their scores. Version 3 has an array for each, version 2 one for all.
    Pairs(Vec<(Reply, Reply)>),
    /// Lists with their names, such as the entries of each stream in `XREAD`. Version 3 has a map, and version 2
    /// an array for each pair.
    Groups(Vec<(Reply, Reply)>),
    /// Data that answers no request, such as a message for a subscriber. Version 2 has an array.
    Push(Vec<Reply>),
    /// Pairs of a name and its value. Version 2 has one array with all of them.
    Map(Vec<(Reply, Reply)>),
    /// Values without an order.
    Set(Vec<Reply>),
    /// Yes or no. Version 2 has 1 and 0.
    Boolean(bool),
    /// Version 2 has its digits as bytes.
    Double(f64),
    /// The digits of a whole number of any length. Version 2 has them as bytes.
    BigNumber(String),
    /// Text for people, and the three letters that name its format. Version 2 has only the text.
    Verbatim([u8; 3], Bytes),
    /// A collection that a gate passes on without decoding it.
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

    /// Appends what precedes so many items.
    pub(super) fn encode_header(self, count: usize, version: RespVersion, out: &mut BytesMut) {
        let (kind, count) = match (self, version) {
            _ if self.has_array_per_pair(version) => (b'*', count),
            (ReplyShape::Set, RespVersion::Resp3) => (b'~', count),
            (ReplyShape::Push, RespVersion::Resp3) => (b'>', count),
            (ReplyShape::Map | ReplyShape::Groups, RespVersion::Resp3) => (b'%', count),
            // One array with all values.
            _ => (b'*', count * self.values_per_item()),
        };
        put_number_line(kind, count as i64, out);
    }

    /// Appends what precedes each item.
    pub(super) fn encode_item_header(self, version: RespVersion, out: &mut BytesMut) {
        if self.has_array_per_pair(version) {
            put_number_line(b'*', 2, out);
        }
    }
}

impl Reply {
    pub const OK: Reply = Reply::Status(Cow::Borrowed("OK"));

    /// The reply if a node's answer doesn't belong to the question.
    pub const UNREADABLE: Reply = Reply::Error(Cow::Borrowed(
        "UNKNOWN the cluster's answer can't be read; the command may have been done",
    ));

    /// An error with the code that Redis has for most errors.
    pub fn error(text: impl std::fmt::Display) -> Reply {
        ErrorCode::Generic.reply(text)
    }

    /// A count, a length or a position.
    pub const fn count(count: usize) -> Reply {
        Reply::Integer(count as i64)
    }

    pub fn bulk(text: impl Into<Bytes>) -> Reply {
        Reply::Bulk(text.into())
    }

    /// Text for people, without a format.
    pub fn verbatim(text: impl Into<Bytes>) -> Reply {
        Reply::Verbatim(*b"txt", text.into())
    }

    pub fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
        Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
    }

    /// How many bytes of texts and values it has.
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

    /// About how much memory it takes, together with what [`Reply::write`] makes of it.
    pub(super) fn memory_bytes(&self) -> usize {
        // The values in the tree are no longer than their encodings.
        self.vector_bytes() + COPIES_PER_VALUE * self.encoded_len()
    }

    /// The memory of the vectors in its tree.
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
                // Growing in steps would copy long values several times.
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

/// Appends the encoding of a key or value, which both versions have in common.
pub(super) fn encode_bulk(bytes: &[u8], out: &mut BytesMut) {
    // Reserve room for the final CRLF, too. Appending it to a full buffer would double the buffer's size.
    out.reserve(bytes.len() + FRAMING_BYTES);
    put_number_line(b'$', bytes.len() as i64, out);
    out.put_slice(bytes);
    out.put_slice(b"\r\n");
}

/// A line with a number: an integer, or the length of what follows.
fn put_number_line(kind: u8, number: i64, out: &mut BytesMut) {
    out.put_u8(kind);
    out.put_slice(itoa::Buffer::new().format(number).as_bytes());
    out.put_slice(b"\r\n");
}

/// A text on a line of its own. A line break in it would end the reply, so it becomes a space.
fn put_text_line(kind: u8, text: &str, out: &mut BytesMut) {
    out.put_u8(kind);
    out.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.put_slice(b"\r\n");
}
