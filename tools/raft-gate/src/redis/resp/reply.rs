//! Replies, and their encodings in versions 2 and 3 of the protocol.

use std::borrow::Cow;

use bytes::{BufMut, Bytes, BytesMut};

use super::number::digits;

/// What the encoding adds to a value of up to 100 MB.
const FRAMING_BYTES: usize = "$99999999\r\n\r\n".len();

/// The version of the protocol that a connection uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Version {
    /// What every client speaks, and a connection begins with.
    #[default]
    Two = 2,
    /// What a client has asked for with `HELLO 3`.
    Three = 3,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Reply {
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
    /// An array of so many keys or values, which were encoded one by one with [`encode_bulk`].
    Encoded(usize, BytesMut),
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
    Text([u8; 3], Bytes),
}

impl Reply {
    pub(crate) const OK: Reply = Reply::Status(Cow::Borrowed("OK"));

    /// The reply if a node's answer doesn't belong to the question.
    pub(crate) const UNREADABLE: Reply = Reply::Error(Cow::Borrowed(
        "UNKNOWN the cluster's answer can't be read; the command may have been done",
    ));

    /// An error with the code that Redis has for most errors.
    pub(crate) fn error(text: impl std::fmt::Display) -> Reply {
        Reply::Error(format!("ERR {text}").into())
    }

    pub(crate) fn bulk(text: impl Into<Bytes>) -> Reply {
        Reply::Bulk(text.into())
    }

    /// Text for people, without a format.
    pub(crate) fn text(text: impl Into<Bytes>) -> Reply {
        Reply::Text(*b"txt", text.into())
    }

    pub(crate) fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
        Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
    }

    /// The code of an error, and the text after it. Clients react to the code alone, also where a script
    /// has made the error, so no type can stand in for it.
    pub(crate) fn code(&self) -> Option<(&str, &str)> {
        if let Reply::Error(text) = self { text.split_once(' ') } else { None }
    }

    /// How many bytes of texts and values it has.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Reply::Status(text) | Reply::Error(text) => text.len(),
            Reply::Bulk(bytes) | Reply::Text(_, bytes) => bytes.len(),
            Reply::BigNumber(digits) => digits.len(),
            Reply::Array(items) | Reply::Set(items) => items.iter().map(Reply::bytes).sum(),
            Reply::Map(pairs) => {
                pairs.iter().map(|(name, value)| name.bytes() + value.bytes()).sum()
            }
            Reply::Encoded(_, items) => items.len(),
            Reply::Integer(_)
            | Reply::Null
            | Reply::NullArray
            | Reply::Boolean(_)
            | Reply::Double(_) => 0,
        }
    }

    pub(crate) fn encode(&self, version: Version, out: &mut BytesMut) {
        match self {
            Reply::Status(text) => line(b'+', text, out),
            Reply::Error(text) => line(b'-', text, out),
            Reply::Integer(number) => head(b':', *number, out),
            Reply::Bulk(bytes) => encode_bulk(bytes, out),
            Reply::Null if version == Version::Two => out.put_slice(b"$-1\r\n"),
            Reply::NullArray if version == Version::Two => out.put_slice(b"*-1\r\n"),
            Reply::Null | Reply::NullArray => out.put_slice(b"_\r\n"),
            Reply::Array(items) | Reply::Set(items) => {
                // Growing in steps would copy long values several times.
                out.reserve(self.bytes() + (items.len() + 1) * FRAMING_BYTES);
                let is_set = version == Version::Three && matches!(self, Reply::Set(_));
                head(if is_set { b'~' } else { b'*' }, items.len() as i64, out);
                items.iter().for_each(|item| item.encode(version, out));
            }
            Reply::Encoded(count, items) => {
                head(b'*', *count as i64, out);
                out.put_slice(items);
            }
            Reply::Boolean(value) if version == Version::Three => {
                out.put_slice(if *value { b"#t\r\n" } else { b"#f\r\n" });
            }
            Reply::Boolean(value) => head(b':', i64::from(*value), out),
            Reply::Double(number) => {
                let is_below_zero = *number == 0.0 && number.is_sign_negative();
                let digits = if is_below_zero { "-0".to_owned() } else { digits(*number) };
                match version {
                    Version::Two => encode_bulk(digits.as_bytes(), out),
                    Version::Three => line(b',', &digits, out),
                }
            }
            Reply::BigNumber(digits) => match version {
                Version::Two => encode_bulk(digits.as_bytes(), out),
                Version::Three => line(b'(', digits, out),
            },
            Reply::Map(pairs) => {
                match version {
                    Version::Two => head(b'*', 2 * pairs.len() as i64, out),
                    Version::Three => head(b'%', pairs.len() as i64, out),
                }
                for (name, value) in pairs {
                    name.encode(version, out);
                    value.encode(version, out);
                }
            }
            Reply::Text(format, text) if version == Version::Three => {
                head(b'=', text.len() as i64 + 4, out);
                out.put_slice(format);
                out.put_u8(b':');
                out.put_slice(text);
                out.put_slice(b"\r\n");
            }
            Reply::Text(_, text) => encode_bulk(text, out),
        }
    }
}

/// Appends the encoding of a key or value, which both versions have in common.
pub(crate) fn encode_bulk(bytes: &[u8], out: &mut BytesMut) {
    // Otherwise the line's end would double the memory for a long value.
    out.reserve(bytes.len() + FRAMING_BYTES);
    head(b'$', bytes.len() as i64, out);
    out.put_slice(bytes);
    out.put_slice(b"\r\n");
}

fn head(kind: u8, number: i64, out: &mut BytesMut) {
    out.put_u8(kind);
    out.put_slice(itoa::Buffer::new().format(number).as_bytes());
    out.put_slice(b"\r\n");
}

/// A text on a line of its own. A line break in it would end the reply, so it becomes a space.
fn line(kind: u8, text: &str, out: &mut BytesMut) {
    out.put_u8(kind);
    out.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.put_slice(b"\r\n");
}
