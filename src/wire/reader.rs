//! Buffers a byte stream, and splits it into a handshake message (a hello or its reply) and frames.

use std::io::{self, Read};

use bytes::{Buf, BytesMut};
use raft_model::CertificateId;

use super::frame::FrameHeader;
use super::handshake::HandshakeKind;
use super::hello::HelloTags;
use super::write_runs::{BorrowedWrite, has_valid_checksum};
use super::{
    ConnectionKind, ForeignProtocol, Frame, Hello, HelloReply, ObservedAddress, TrafficKind,
    WireError,
};

/// The initial read size of a connection. It doubles whenever a read fills the buffer.
const INITIAL_READ_BYTES: usize = 4 << 10;

/// The maximum read size on a client connection. It is small, since there may be many clients.
pub(super) const MAX_CLIENT_READ_BYTES: usize = 64 << 10;

/// The maximum read size on a peer connection. It is large, so that one read can return several
/// AppendEntries frames.
const MAX_PEER_READ_BYTES: usize = 256 << 10;

/// The minimum free buffer space that is worth a read.
const MIN_READ_BYTES: usize = 2 << 10;

/// Reads one direction of a connection: first a hello or hello reply, then frames.
///
/// Frames share the buffer that the stream was read into. For any input, the reader holds at most
/// one incomplete frame plus 256 KiB, or plus 64 KiB on a client connection. The buffer for a large
/// frame grows as its bytes arrive, so a large length field alone costs no memory.
///
/// ```
/// use bytes::BytesMut;
/// use raft_wire::{FillStopReason, FrameReader, DecodedFrame, Request, RequestBody, TrafficKind};
///
/// let mut stream = BytesMut::new();
/// Request { id: 7, timeout_ms: 0, body: RequestBody::Ping }.encode(&mut stream);
///
/// let mut reader = FrameReader::after_handshake(TrafficKind::Requests);
/// let filled = reader.fill(&mut &stream[..], 64 << 10).unwrap();
/// assert_eq!((filled.bytes, filled.end), (stream.len(), FillStopReason::Closed));
/// let frame = reader.next_frame().unwrap().unwrap();
/// assert!(matches!(frame.decode().unwrap(), DecodedFrame::Request(Request { id: 7, .. })));
/// assert!(reader.next_frame().unwrap().is_none());
/// ```
#[derive(Debug)]
pub struct FrameReader {
    /// The first `filled` bytes have been read but not consumed yet. The rest is free space, which
    /// is zeroed only once. Invariant: `filled <= buffer.len()`.
    buffer: BytesMut,
    filled: usize,
    /// The number of bytes consumed since the start of the stream.
    stream_offset: u64,
    /// The target size of the next read.
    read_size: usize,
    /// The handshake message that must arrive before any frame. `None` once it has been read.
    pending_handshake: Option<HandshakeKind>,
    /// The tagged fields of the remote side's handshake message.
    tags: HelloTags,
    traffic: TrafficKind,
    /// See [`FrameReader::with_explicit_allocation`].
    has_explicit_allocation: bool,
}

/// The result of [`FrameReader::fill`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FillResult {
    /// How many bytes were read.
    pub bytes: usize,
    /// Why reading stopped.
    pub end: FillStopReason,
}

/// Why [`FrameReader::fill`] stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FillStopReason {
    /// The source has no more data at the moment.
    Blocked,
    /// The budget or the buffer space is used up. There may be more data.
    Budget,
    /// The remote side has closed the connection. See [`FrameReader::check_eof`].
    Closed,
}

impl FrameReader {
    /// Creates a reader for an accepted connection. It first expects a hello, which determines the
    /// frames that may follow.
    #[must_use]
    pub fn inbound() -> FrameReader {
        FrameReader::new(Some(HandshakeKind::Hello), TrafficKind::Nothing)
    }

    /// Creates a reader for a dialed connection of the given kind. It first expects the hello
    /// reply.
    #[must_use]
    pub fn outbound(kind: ConnectionKind) -> FrameReader {
        let mut reader = FrameReader::new(Some(HandshakeKind::Reply), TrafficKind::Nothing);
        reader.set_outbound_kind(kind);
        reader
    }

    /// Allows the frames that may arrive on an outbound connection of the given kind.
    pub(super) const fn set_outbound_kind(&mut self, kind: ConnectionKind) {
        self.traffic = match kind {
            ConnectionKind::Peer => TrafficKind::Peers,
            ConnectionKind::Client => TrafficKind::Replies,
            ConnectionKind::Unknown(_) => TrafficKind::Nothing,
        };
    }

    /// Creates a reader for a stream whose handshake is already complete.
    #[must_use]
    pub fn after_handshake(traffic: TrafficKind) -> FrameReader {
        FrameReader::new(None, traffic)
    }

    fn new(pending_handshake: Option<HandshakeKind>, traffic: TrafficKind) -> FrameReader {
        let buffer = BytesMut::new();
        FrameReader {
            buffer,
            filled: 0,
            stream_offset: 0,
            read_size: INITIAL_READ_BYTES,
            pending_handshake,
            tags: HelloTags::default(),
            traffic,
            has_explicit_allocation: false,
        }
    }

    /// Makes the reader stop at the beginning of each request over 64 KiB, until the caller has
    /// called [`FrameReader::allocate_frame`].
    #[doc(hidden)]
    #[must_use]
    pub fn with_explicit_allocation(self) -> FrameReader {
        FrameReader { has_explicit_allocation: true, ..self }
    }

    /// The length of the request at which the reader has stopped, if any.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn unallocated_frame_len(&self) -> Option<usize> {
        if self.filled == 0 || !self.has_explicit_allocation {
            return None;
        }
        let length = self.filled + self.missing_bytes()?;
        (self.needs_explicit_allocation(length) && length > self.buffer.len()).then_some(length)
    }

    /// Allocates a buffer for exactly the request at which the reader has stopped.
    #[doc(hidden)]
    pub fn allocate_frame(&mut self) {
        if let Some(length) = self.unallocated_frame_len() {
            self.replace_buffer(length);
        }
    }

    /// Whether the reader has grown its buffer, to read more at a time.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub const fn has_grown(&self) -> bool {
        self.read_size > INITIAL_READ_BYTES
    }

    /// Frees the buffer space that holds no data.
    #[doc(hidden)]
    pub fn shrink(&mut self) {
        if self.has_grown() {
            self.replace_buffer(self.filled);
        }
    }

    /// Moves the buffered bytes to a buffer of this length. The reads after it start small again.
    fn replace_buffer(&mut self, length: usize) {
        let mut buffer = BytesMut::zeroed(length);
        buffer[..self.filled].copy_from_slice(&self.buffer[..self.filled]);
        (self.buffer, self.read_size) = (buffer, INITIAL_READ_BYTES);
    }

    #[inline]
    fn needs_explicit_allocation(&self, frame_len: usize) -> bool {
        frame_len > MAX_CLIENT_READ_BYTES
            && self.has_explicit_allocation
            && self.traffic == TrafficKind::Requests
    }

    /// Reads from `source` until it would block or reaches EOF, until `budget` bytes have been
    /// read, or until the buffer is full and holds a message to consume. Consume all buffered
    /// messages before the next call, which may otherwise read nothing.
    ///
    /// # Errors
    ///
    /// Returns I/O errors from `source`, except that interrupted reads are retried. Bytes read
    /// before the error stay buffered.
    pub fn fill(&mut self, source: &mut impl Read, budget: usize) -> io::Result<FillResult> {
        let mut total_read = 0;
        while total_read < budget && self.reserve_read_space() {
            let spare = &mut self.buffer[self.filled..];
            let max_len = spare.len().min(budget - total_read);
            match source.read(&mut spare[..max_len]) {
                Ok(0) => return Ok(FillResult { bytes: total_read, end: FillStopReason::Closed }),
                Ok(bytes_read) => {
                    assert!(
                        bytes_read <= max_len,
                        "read returned more bytes than the buffer holds"
                    );
                    total_read += bytes_read;
                    self.filled += bytes_read;
                    if self.filled == self.buffer.len() {
                        self.read_size = (self.read_size * 2).min(self.max_read_size());
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Ok(FillResult { bytes: total_read, end: FillStopReason::Blocked });
                }
                Err(error) => return Err(error),
            }
        }
        Ok(FillResult { bytes: total_read, end: FillStopReason::Budget })
    }

    /// The handshake message that must arrive before any frame, or `None` once it has been
    /// consumed.
    pub(super) const fn pending_handshake(&self) -> Option<HandshakeKind> {
        self.pending_handshake
    }

    /// Consumes the hello, or returns `None` if it is incomplete. Afterwards the reader accepts the
    /// frames for the hello's connection kind.
    pub fn read_hello(&mut self) -> Result<Option<Hello>, WireError> {
        let Some(bytes) = self.take_handshake(HandshakeKind::Hello)? else { return Ok(None) };
        let message_name = HandshakeKind::Hello.name();
        let decoded = Hello::decode(&bytes)
            .map_err(|error| WireError::Hello { what: message_name, error })?;
        let (hello, tags) = decoded;
        self.tags = tags;
        self.traffic = match hello.purpose {
            ConnectionKind::Peer => TrafficKind::Peers,
            ConnectionKind::Client => TrafficKind::Requests,
            ConnectionKind::Unknown(_) => TrafficKind::Nothing,
        };
        Ok(Some(hello))
    }

    /// Consumes the hello reply, or returns `None` if it is incomplete.
    pub fn read_hello_reply(&mut self) -> Result<Option<HelloReply>, WireError> {
        let Some(bytes) = self.take_handshake(HandshakeKind::Reply)? else { return Ok(None) };
        let message_name = HandshakeKind::Reply.name();
        let decoded = HelloReply::decode(&bytes);
        let (reply, tags) =
            decoded.map_err(|error| WireError::Hello { what: message_name, error })?;
        self.tags = tags;
        Ok(Some(reply))
    }

    /// The remote node's memory limit in bytes, if it sent one in the handshake.
    #[must_use]
    pub const fn max_memory(&self) -> Option<u64> {
        self.tags.max_memory
    }

    /// What a gate has said about the anonymous clients that it serves over this connection.
    #[doc(hidden)]
    #[must_use]
    pub const fn anonymous_clients(&self) -> Option<&raft_model::AnonymousClients> {
        self.tags.anonymous_clients.as_ref()
    }

    /// The window for receiving snapshots that the peer has advertised in the handshake.
    #[doc(hidden)]
    #[must_use]
    pub const fn snapshot_window(&self) -> Option<u64> {
        self.tags.snapshot_window
    }

    /// The certificate of the user on whose behalf the remote side acts.
    #[doc(hidden)]
    #[must_use]
    pub const fn user_certificate(&self) -> Option<CertificateId> {
        self.tags.user_certificate
    }

    /// The `statfs` type of the remote node's file system, if it is unsupported.
    #[doc(hidden)]
    #[must_use]
    pub const fn unsupported_file_system(&self) -> Option<u32> {
        self.tags.unsupported_file_system
    }

    /// Whether the remote node serves every host without TLS, if it has said so.
    #[doc(hidden)]
    #[must_use]
    pub const fn serves_strangers(&self) -> Option<bool> {
        self.tags.serves_strangers
    }

    /// The addresses from which the remote node's host reaches this one.
    #[doc(hidden)]
    #[must_use]
    pub const fn source_addresses(&self) -> Option<super::SourceAddresses> {
        self.tags.source_addresses
    }

    /// The remote node's leader priority, or 0 if it sent none.
    pub const fn priority(&self) -> u16 {
        self.tags.priority
    }

    /// The remote node's cap on the cluster's feature level, if it has one.
    pub const fn max_feature_level(&self) -> Option<u32> {
        self.tags.max_feature_level
    }

    /// The remote node's request to join the cluster, if it sent one.
    pub const fn join_request(&self) -> Option<super::JoinRequest> {
        self.tags.join_request
    }

    /// The id and address of the remote node's leader, if it sent them to a node that wants to
    /// join.
    pub const fn leader(&self) -> Option<&(raft_model::NodeId, String)> {
        self.tags.leader.as_ref()
    }

    /// The addresses at which the remote node observes other members. Only a node that accepts a
    /// hello sends them.
    pub fn observed_addresses(&self) -> &[ObservedAddress] {
        &self.tags.observed_addresses
    }

    /// The remote node's rollback protocol fields: its history id, and what it knows about the
    /// local node.
    pub const fn identity(&self) -> &super::identity::IdentityTags {
        &self.tags.identity
    }

    /// The name of the remote node's state machine, if it runs a custom one.
    #[must_use]
    pub fn state_machine(&self) -> Option<&str> {
        self.tags.state_machine.as_deref()
    }

    /// Consumes the next frame and verifies its checksum. Returns `None` if the frame is
    /// incomplete.
    ///
    /// # Panics
    ///
    /// If the handshake message hasn't been consumed yet.
    #[inline(always)]
    pub fn next_frame(&mut self) -> Result<Option<Frame>, WireError> {
        assert!(self.pending_handshake.is_none(), "the handshake must be read before any frame");
        let offset = self.stream_offset;
        // Validate the header without waiting for the body, so that an invalid length fails
        // immediately.
        let Some(header) = FrameHeader::parse(&self.buffer[..self.filled], offset, self.traffic)?
        else {
            return Ok(None);
        };
        if self.filled < header.length {
            return Ok(None);
        }
        let bytes = self.consume(header.length).freeze();
        Frame::verify(header, bytes, offset).map(Some)
    }

    /// The unverified command of the next frame, if that is one for [`FrameReader::consume_writes`].
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn peek_short_write(&self) -> Option<&[u8]> {
        BorrowedWrite::parse(&self.buffer[..self.filled]).map(|(write, _)| write.command)
    }

    /// Verifies the short writes at the front of the buffer, and consumes them as long as `accept`
    /// returns true. Any other frame, valid or not, is left to [`FrameReader::next_frame`].
    #[doc(hidden)]
    #[inline(always)]
    pub fn consume_writes(&mut self, mut accept: impl FnMut(BorrowedWrite<'_>) -> bool) {
        let mut length = 0;
        while self.traffic == TrafficKind::Requests
            && let Some((write, frame)) = BorrowedWrite::parse(&self.buffer[length..self.filled])
            && has_valid_checksum(frame)
            && accept(write)
        {
            length += frame.len();
        }
        self.filled -= length;
        self.stream_offset += length as u64;
        if self.filled <= length {
            // Nothing refers to the consumed bytes, so the next read reuses their space, which is
            // initialized and in the CPU cache.
            self.buffer.copy_within(length..length + self.filled, 0);
        } else {
            self.buffer.advance(length);
        }
    }

    /// The frames that the remote side may send.
    #[must_use]
    pub const fn traffic(&self) -> TrafficKind {
        self.traffic
    }

    /// The number of buffered bytes that haven't been consumed yet.
    #[must_use]
    pub const fn pending_bytes(&self) -> usize {
        self.filled
    }

    /// Checks that the stream may end here. Returns an error if a partial message is buffered.
    pub fn check_eof(&self) -> Result<(), WireError> {
        let (offset, buffered_len) = (self.stream_offset, self.filled);
        match self.pending_handshake {
            _ if buffered_len == 0 => Ok(()),
            None => Err(WireError::Cut { what: "a frame", offset, have: buffered_len }),
            Some(handshake) => {
                let buffered = &self.buffer[..buffered_len];
                if !handshake.matches_magic_prefix(buffered) {
                    return Err(WireError::Foreign(ForeignProtocol::detect(buffered)));
                }
                Err(WireError::Cut { what: handshake.name(), offset, have: buffered_len })
            }
        }
    }

    fn take_handshake(&mut self, expected: HandshakeKind) -> Result<Option<BytesMut>, WireError> {
        assert_eq!(
            self.pending_handshake,
            Some(expected),
            "the reader doesn't expect this handshake message"
        );
        let Some(length) = expected.verified_len(&self.buffer[..self.filled])? else {
            return Ok(None);
        };
        self.pending_handshake = None;
        Ok(Some(self.consume(length)))
    }

    #[inline(always)]
    fn consume(&mut self, length: usize) -> BytesMut {
        self.filled -= length;
        self.stream_offset += length as u64;
        let bytes = self.buffer.split_to(length);
        if length > self.max_read_size() {
            // Copy the remaining bytes, which would otherwise pin the large frame's allocation for
            // the life of the connection.
            self.buffer = BytesMut::from(&self.buffer[..self.filled]);
        }
        bytes
    }

    /// Tries to reserve buffer space for a read, and returns whether there is enough. The buffer
    /// doesn't grow while it holds a message to consume, because growing would copy that message.
    /// New space is zeroed once.
    fn reserve_read_space(&mut self) -> bool {
        let spare_len = self.buffer.len() - self.filled;
        let Some(missing_bytes) = self.missing_bytes() else { return spare_len >= MIN_READ_BYTES };
        if self.needs_explicit_allocation(self.filled + missing_bytes) {
            return spare_len >= missing_bytes;
        }
        // If growing would copy only a few bytes, require at least half the read size, so that one
        // read gets all available data.
        let is_cheap_to_copy = self.filled <= MIN_READ_BYTES;
        let min_spare_len =
            if is_cheap_to_copy { self.read_size / 2 } else { missing_bytes.min(MIN_READ_BYTES) };
        if spare_len < min_spare_len {
            // For a frame that is larger than one read, double the buffer as the bytes arrive.
            let new_spare_len = self.read_size.max(missing_bytes.min(self.filled));
            // Reserve all of a long reply, so that it is moved only once. The spare capacity isn't
            // touched until it is needed.
            let is_long_reply =
                self.traffic == TrafficKind::Replies && self.filled >= MAX_CLIENT_READ_BYTES;
            self.buffer.truncate(self.filled);
            self.buffer.reserve(if is_long_reply {
                missing_bytes + self.read_size
            } else {
                new_spare_len
            });
            self.buffer.resize(self.filled + new_spare_len, 0);
        }
        true
    }

    /// Estimates how many more bytes the next message needs. Returns `None` if it is complete or
    /// known to be invalid.
    fn missing_bytes(&self) -> Option<usize> {
        let buffered = &self.buffer[..self.filled];
        if let Some(handshake) = self.pending_handshake {
            return matches!(handshake.verified_len(buffered), Ok(None)).then_some(MIN_READ_BYTES);
        }
        match FrameHeader::parse(buffered, self.stream_offset, self.traffic) {
            Ok(Some(header)) => {
                header.length.checked_sub(self.filled).filter(|&remaining| remaining > 0)
            }
            Ok(None) => Some(MIN_READ_BYTES),
            Err(_) => None,
        }
    }

    const fn max_read_size(&self) -> usize {
        match self.traffic {
            TrafficKind::Peers => MAX_PEER_READ_BYTES,
            TrafficKind::Nothing => INITIAL_READ_BYTES,
            TrafficKind::Requests | TrafficKind::Replies => MAX_CLIENT_READ_BYTES,
        }
    }
}
