//! Protocol errors in received bytes, and detection of foreign protocols such as HTTP or TLS.
//!
//! A connection starts with two handshake messages, a hello and its reply. Length-prefixed *frames*
//! follow.

use std::fmt;

use raft_model::{BatchError, DecodeError};

use super::{FrameKind, TrafficKind};

/// The received bytes violate the protocol. The caller must close this connection; other
/// connections aren't affected. No part of the offending frame was processed.
///
/// `offset` counts from the first byte of the connection. Offsets within a frame count from the
/// first byte of the frame.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WireError {
    /// The stream doesn't start with a handshake message, so it uses a different protocol.
    #[error("the other side {0}, but raft's own protocol was expected")]
    Foreign(ForeignProtocol),
    /// Unexpected handshake message: a hello arrived instead of a hello reply, or vice versa.
    #[error("received {found} instead of {expected}")]
    #[doc(alias = "UnexpectedHandshake")]
    Crossed {
        /// The message that should have arrived.
        expected: &'static str,
        /// The message that arrived.
        found: &'static str,
    },
    /// A handshake message is too long or too short.
    #[error("{what}: length at offset 8: {found} isn't {least}..{most}")]
    HelloLength {
        /// The name of the handshake message.
        what: &'static str,
        /// The length in the message header.
        found: u32,
        /// The minimum valid length.
        #[doc(alias = "min")]
        least: usize,
        /// The maximum valid length.
        #[doc(alias = "max")]
        most: usize,
    },
    /// The checksum of a handshake message doesn't match its bytes.
    #[error("{what}: checksum {found:08x} found, {computed:08x} computed")]
    HelloChecksum {
        /// The name of the handshake message.
        what: &'static str,
        /// The checksum in the message.
        found: u32,
        /// The checksum of the bytes that arrived.
        computed: u32,
    },
    /// A handshake message has a valid checksum, but is malformed.
    #[error("{what}: {error}")]
    Hello {
        /// The name of the handshake message.
        what: &'static str,
        /// Identifies the invalid field.
        error: DecodeError,
    },
    /// The frame kind is unknown in this protocol version.
    #[error("frame at offset {offset}: unknown kind 0x{found:02x}")]
    UnknownKind {
        /// The offset of the frame.
        offset: u64,
        /// The number of the unknown kind.
        found: u8,
    },
    /// The remote side may not send this kind of frame on this connection.
    #[error("frame at offset {offset}: unexpected {kind}, this connection only takes {traffic}")]
    Unexpected {
        /// The offset of the frame.
        offset: u64,
        /// The kind of the frame.
        kind: FrameKind,
        /// The frames that the remote side may send.
        traffic: TrafficKind,
    },
    /// The frame's length is out of bounds for its kind. No memory was allocated for the frame.
    #[error("frame at offset {offset}: {kind}: length {found} isn't {least}..{most}")]
    Length {
        /// The offset of the frame.
        offset: u64,
        /// The kind of the frame.
        kind: FrameKind,
        /// The length in the frame header.
        found: u32,
        /// The minimum valid length.
        #[doc(alias = "min")]
        least: usize,
        /// The maximum valid length.
        #[doc(alias = "max")]
        most: usize,
    },
    /// The frame has flags that are unknown in this protocol version.
    #[error("frame at offset {offset}: {kind}: unknown flags 0x{found:02x}")]
    Flags {
        /// The offset of the frame.
        offset: u64,
        /// The kind of the frame.
        kind: FrameKind,
        /// The flags that were set.
        found: u8,
    },
    /// The checksum of a frame doesn't match its bytes.
    #[error(
        "frame at offset {offset}: {kind}: checksum {found:08x} found, {computed:08x} computed"
    )]
    Checksum {
        /// The offset of the frame.
        offset: u64,
        /// The kind of the frame.
        kind: FrameKind,
        /// The checksum in the frame.
        found: u32,
        /// The checksum of the bytes that arrived.
        computed: u32,
    },
    /// A frame has a valid checksum, but its body is malformed.
    #[error("frame at offset {offset}: {kind}: {error}")]
    Body {
        /// The offset of the frame.
        offset: u64,
        /// The kind of the frame.
        kind: FrameKind,
        /// Identifies the invalid field.
        error: DecodeError,
    },
    /// The entries in a frame are malformed or not consecutive. Offsets in `error` count from the
    /// first entry, which is at offset `start` of the frame.
    #[error("frame at offset {offset}: {kind}: entries from {start}: {error}")]
    Entries {
        /// The offset of the frame.
        offset: u64,
        /// The kind of the frame.
        kind: FrameKind,
        /// The offset of the first entry in the frame.
        start: usize,
        /// Identifies the invalid entry.
        error: BatchError,
    },
    /// Truncated input: the stream ended in the middle of a handshake message or a frame.
    #[error("the stream ended {have} bytes into {what} at offset {offset}")]
    #[doc(alias = "Truncated", alias = "UnexpectedEof")]
    Cut {
        /// The name of the truncated message: a hello, a hello reply or a frame.
        what: &'static str,
        /// The offset at which the message starts.
        offset: u64,
        /// The number of bytes of the message that were received.
        have: usize,
    },
}

/// The detected protocol of a stream that doesn't start with this protocol's magic bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ForeignProtocol {
    /// An HTTP client or server.
    Http(FirstBytes),
    /// A TLS handshake.
    Tls(FirstBytes),
    /// An SSH client or server.
    Ssh(FirstBytes),
    /// The text protocol of Redis.
    Redis(FirstBytes),
    /// Some other text.
    Text(FirstBytes),
    /// The first magic byte matches, but the following bytes don't.
    Magic(FirstBytes),
    /// Anything else.
    Binary(FirstBytes),
}

/// The first bytes of a stream, eight at most.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct FirstBytes {
    bytes: [u8; 8],
    len: usize,
}

impl FirstBytes {
    /// Copies up to eight bytes from the start of `stream`.
    fn from_stream(stream: &[u8]) -> FirstBytes {
        let len = stream.len().min(8);
        let mut bytes = [0; 8];
        bytes[..len].copy_from_slice(&stream[..len]);
        FirstBytes { bytes, len }
    }

    /// The bytes as a slice.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl fmt::Debug for FirstBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.as_slice().escape_ascii())
    }
}

/// The prefixes of HTTP requests and responses. `PRI` starts cleartext HTTP/2.
const HTTP_PREFIXES: [&[u8]; 11] = [
    b"GET ",
    b"HEAD ",
    b"POST ",
    b"PUT ",
    b"DELETE ",
    b"OPTIONS ",
    b"PATCH ",
    b"CONNECT",
    b"TRACE ",
    b"PRI ",
    b"HTTP/",
];

impl ForeignProtocol {
    /// Detects the protocol of a stream whose first bytes don't match this protocol's magic bytes.
    #[must_use]
    pub fn detect(stream: &[u8]) -> ForeignProtocol {
        let first_bytes = FirstBytes::from_stream(stream);
        let starts_with = |prefix: &[u8]| stream.starts_with(prefix);
        // A TLS record: handshake, major version 3.
        if starts_with(&[0x16, 0x03]) {
            ForeignProtocol::Tls(first_bytes)
        } else if HTTP_PREFIXES.iter().any(|method| starts_with(method)) {
            ForeignProtocol::Http(first_bytes)
        } else if starts_with(b"SSH-") {
            ForeignProtocol::Ssh(first_bytes)
        } else if stream.first() == Some(&b'*') && stream.get(1).is_some_and(u8::is_ascii_digit) {
            ForeignProtocol::Redis(first_bytes)
        } else if stream.first() == Some(&super::HELLO_MAGIC[0]) {
            ForeignProtocol::Magic(first_bytes)
        } else if first_bytes.as_slice().iter().all(|byte| is_text(*byte)) {
            ForeignProtocol::Text(first_bytes)
        } else {
            ForeignProtocol::Binary(first_bytes)
        }
    }
}

fn is_text(byte: u8) -> bool {
    byte == b' ' || byte.is_ascii_graphic() || matches!(byte, b'\t' | b'\r' | b'\n')
}

impl fmt::Display for ForeignProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (description, first_bytes) = match self {
            ForeignProtocol::Http(first_bytes) => ("speaks HTTP", first_bytes),
            ForeignProtocol::Tls(first_bytes) => ("speaks TLS", first_bytes),
            ForeignProtocol::Ssh(first_bytes) => ("speaks SSH", first_bytes),
            ForeignProtocol::Redis(first_bytes) => ("speaks the Redis protocol", first_bytes),
            ForeignProtocol::Text(first_bytes) => ("sends text", first_bytes),
            ForeignProtocol::Magic(first_bytes) => ("sends corrupted magic bytes", first_bytes),
            ForeignProtocol::Binary(first_bytes) => ("sends unrecognised bytes", first_bytes),
        };
        write!(f, "{description} (its first bytes are {first_bytes:?})")
    }
}
