//! The framing shared by both handshake messages, the hello and its reply. Each starts with this
//! header, whose integers are little-endian:
//!
//! - bytes 0..8: the magic bytes;
//! - bytes 8..12: the length of the message, including the header;
//! - bytes 12..16: the CRC-32 of all other bytes of the message.

use bytes::{BufMut, BytesMut};
use raft_model::{ByteReader, crc32};

use super::{ForeignProtocol, HELLO_MAGIC, HELLO_REPLY_MAGIC, MAX_HELLO_BYTES, WireError};

const MAGIC_LEN: usize = 8;

/// The combined size of the magic bytes, the length field and the checksum.
pub(super) const HANDSHAKE_HEADER_BYTES: usize = 16;

/// The minimum size of a hello: the header, the fixed-size fields, two empty strings, and an
/// authentication method with an empty proof.
const MIN_HELLO_BYTES: usize = HANDSHAKE_HEADER_BYTES + FIXED_FIELDS_BYTES + 2 + 3;

/// The size of the fixed fields, in order: version ranges, cluster id, epoch, sender, boot count,
/// start number, term, last log id, recipient, connection kind and node list hash.
const FIXED_FIELDS_BYTES: usize = 16 + 16 + 8 + 18 + 8 + 8 + 8 + 16 + 18 + 1 + 8;

/// Writes a header with placeholders for the length and checksum. Returns its offset in `out`.
pub(super) fn start_message(magic: [u8; 8], out: &mut BytesMut) -> usize {
    let start = out.len();
    out.put_slice(&magic);
    out.put_u64_le(0);
    start
}

/// Fills in the length and checksum of the message at offset `start`.
pub(super) fn finish_message(start: usize, out: &mut BytesMut) {
    let message = &mut out[start..];
    let length = message.len() as u32;
    message[8..12].copy_from_slice(&length.to_le_bytes());
    let crc = checksum(message);
    message[12..HANDSHAKE_HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
}

/// Computes the checksum of a message, skipping the checksum field.
fn checksum(message: &[u8]) -> u32 {
    crc32([&message[..12], &message[HANDSHAKE_HEADER_BYTES..]])
}

/// Returns a reader positioned after the header of a verified message.
pub(super) fn body_reader(bytes: &[u8]) -> ByteReader<'_> {
    let mut reader = ByteReader::new(bytes);
    reader.take("header", HANDSHAKE_HEADER_BYTES).expect("the reader has verified the header");
    reader
}

/// The two messages of the handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HandshakeKind {
    Hello,
    Reply,
}

impl HandshakeKind {
    pub(super) const fn name(self) -> &'static str {
        match self {
            HandshakeKind::Hello => "hello",
            HandshakeKind::Reply => "hello reply",
        }
    }

    const fn name_with_article(self) -> &'static str {
        match self {
            HandshakeKind::Hello => "a hello",
            HandshakeKind::Reply => "a hello reply",
        }
    }

    const fn magic(self) -> [u8; 8] {
        match self {
            HandshakeKind::Hello => HELLO_MAGIC,
            HandshakeKind::Reply => HELLO_REPLY_MAGIC,
        }
    }

    /// Whether the bytes received so far match this message's magic bytes.
    pub(super) fn matches_magic_prefix(self, stream: &[u8]) -> bool {
        let prefix_len = stream.len().min(MAGIC_LEN);
        stream[..prefix_len] == self.magic()[..prefix_len]
    }

    /// Verifies the header and checksum of the message at the start of `stream`, and returns its
    /// length. Returns `None` if the message is incomplete.
    pub(super) fn verified_len(self, stream: &[u8]) -> Result<Option<usize>, WireError> {
        if stream.len() >= MAGIC_LEN && !self.matches_magic_prefix(stream) {
            return Err(self.bad_magic_error(stream));
        }
        let Some(header) = stream.first_chunk::<HANDSHAKE_HEADER_BYTES>() else { return Ok(None) };
        let message_name = self.name();
        let found = u32::from_le_bytes([header[8], header[9], header[10], header[11]]);
        let length = found as usize;
        if !(MIN_HELLO_BYTES..=MAX_HELLO_BYTES).contains(&length) {
            let (min_len, max_len) = (MIN_HELLO_BYTES, MAX_HELLO_BYTES);
            return Err(WireError::HelloLength {
                what: message_name,
                found,
                least: min_len,
                most: max_len,
            });
        }
        let Some(message) = stream.get(..length) else { return Ok(None) };
        let found = u32::from_le_bytes([header[12], header[13], header[14], header[15]]);
        let computed = checksum(message);
        if found != computed {
            return Err(WireError::HelloChecksum { what: message_name, found, computed });
        }
        Ok(Some(length))
    }

    fn bad_magic_error(self, stream: &[u8]) -> WireError {
        let other_kind = match self {
            HandshakeKind::Hello => HandshakeKind::Reply,
            HandshakeKind::Reply => HandshakeKind::Hello,
        };
        if other_kind.matches_magic_prefix(stream) {
            let (expected, found) = (self.name_with_article(), other_kind.name_with_article());
            return WireError::Crossed { expected, found };
        }
        WireError::Foreign(ForeignProtocol::detect(stream))
    }
}
