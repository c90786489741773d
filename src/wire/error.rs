//! Errors in the bytes that arrive on a connection.

use std::fmt;

use raft_model::{BatchError, DecodeError};

use super::{FrameKind, TrafficKind};

/// The received bytes violate the protocol. The caller must close this connection; other
/// connections aren't affected. No part of the frame that the error names was carried out.
///
/// `offset` counts from the first byte of the connection. Offsets within a frame count from the
/// first byte of the frame.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WireError {
    /// The stream doesn't begin with a hello or its answer.
    #[error("the other side {0}; this port speaks raft's own protocol only")]
    Foreign(ForeignProtocol),
    /// A hello arrived instead of an answer, or the reverse.
    #[error("received {found} instead of {expected}")]
    Crossed {
        /// The message that should have arrived.
        expected: &'static str,
        /// The message that arrived.
        found: &'static str,
    },
    /// A hello or answer is too long or too short.
    #[error("{what}: length at offset 8: {found} isn't {least}..{most}")]
    HelloLength {
        /// Whether it is the hello or the answer.
        what: &'static str,
        /// The length that it claims to have.
        found: u32,
        /// The shortest length that is possible.
        least: usize,
        /// The longest length that is allowed.
        most: usize,
    },
    /// The checksum of a hello or answer doesn't match its bytes.
    #[error("{what}: checksum {found:08x} found, {computed:08x} computed")]
    HelloChecksum {
        /// Whether it is the hello or the answer.
        what: &'static str,
        /// The checksum in the message.
        found: u32,
        /// The checksum of the bytes that arrived.
        computed: u32,
    },
    /// A hello or answer with a matching checksum has the wrong layout.
    #[error("{what}: {error}")]
    Hello {
        /// Whether it is the hello or the answer.
        what: &'static str,
        /// The field that is wrong.
        error: DecodeError,
    },
    /// This version of the protocol doesn't know the kind of the frame.
    #[error("frame at offset {offset}: unknown kind 0x{found:02x}")]
    UnknownKind {
        /// The offset of the frame.
        offset: u64,
        /// The number of the unknown kind.
        found: u8,
    },
    /// The other side may not send this kind of frame on this connection.
    #[error("frame at offset {offset}: unexpected {kind}, this connection only takes {traffic}")]
    Unexpected {
        /// The offset of the frame.
        offset: u64,
        /// The kind of the frame.
        kind: FrameKind,
        /// The frames that the other side may send.
        traffic: TrafficKind,
    },
    /// A frame of this kind can't have this length. No memory was allocated for it.
    #[error("frame at offset {offset}: {kind}: length {found} isn't {least}..{most}")]
    Length {
        /// The offset of the frame.
        offset: u64,
        /// The kind of the frame.
        kind: FrameKind,
        /// The length that it claims to have.
        found: u32,
        /// The shortest length that is possible.
        least: usize,
        /// The longest length that is allowed.
        most: usize,
    },
    /// This version doesn't know the flags of the frame.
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
    /// A frame with a matching checksum doesn't have the layout of its kind.
    #[error("frame at offset {offset}: {kind}: {error}")]
    Body {
        /// The offset of the frame.
        offset: u64,
        /// The kind of the frame.
        kind: FrameKind,
        /// The field that is wrong.
        error: DecodeError,
    },
    /// The entries in a frame can't be read or don't follow each other. Offsets in `error` count
    /// from the first entry, which is at offset `start` of the frame.
    #[error("frame at offset {offset}: {kind}: entries from {start}: {error}")]
    Entries {
        /// The offset of the frame.
        offset: u64,
        /// The kind of the frame.
        kind: FrameKind,
        /// The offset of the first entry in the frame.
        start: usize,
        /// The entry that is wrong.
        error: BatchError,
    },
    /// The stream ended within a hello or a frame.
    #[error("the stream ended {have} bytes into {what} at offset {offset}")]
    Cut {
        /// What was cut off: a hello, its answer or a frame.
        what: &'static str,
        /// The offset at which it begins.
        offset: u64,
        /// How many bytes of it arrived.
        have: usize,
    },
}

/// The protocol of a stream that doesn't begin as this protocol does.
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
    /// The first byte is right, but the following ones aren't.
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
    /// The first eight bytes of `stream`, or fewer if it is shorter.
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

/// The first bytes of HTTP requests and responses. `PRI` begins version 2 without TLS.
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
    /// Recognises the protocol of a stream by its first bytes, which aren't those of raft.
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
            ForeignProtocol::Magic(first_bytes) => {
                ("begins almost like raft, but not quite", first_bytes)
            }
            ForeignProtocol::Binary(first_bytes) => ("sends bytes that aren't raft's", first_bytes),
        };
        write!(f, "{description} (its first bytes are {first_bytes:?})")
    }
}
