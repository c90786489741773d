//! Turns a stream of bytes into a hello and frames.

use std::io::{self, Read};

use bytes::BytesMut;

use super::frame::FrameHeader;
use super::handshake::HandshakeKind;
use super::hello::HelloTags;
use super::{
    ConnectionKind, ForeignProtocol, Frame, Hello, HelloReply, ObservedAddress, TrafficKind,
    WireError,
};

/// The buffer space for the first read of a connection. It doubles when a read fills it.
const INITIAL_READ_BYTES: usize = 4 << 10;

/// The most buffer space for one read from a client. It is small, since there may be many clients.
const MAX_CLIENT_READ_BYTES: usize = 64 << 10;

/// The most buffer space for one read from a member. It is large, so that several frames of entries
/// are read at once.
const MAX_PEER_READ_BYTES: usize = 256 << 10;

/// Less buffer space than this isn't worth a read.
const MIN_READ_BYTES: usize = 2 << 10;

/// Reads one side of a connection: first a hello or its answer, then frames.
///
/// Frames share the buffer that the stream was read into. Whatever arrives, the reader holds at
/// most one unfinished frame and 256 KiB, or 64 KiB from a client. The buffer for a long frame
/// grows with the bytes that have arrived, so a large length field alone costs no memory.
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
    /// Bytes that were read but not taken yet, then free space that was zeroed once. `filled <=
    /// buffer.len()`.
    buffer: BytesMut,
    filled: usize,
    /// How many bytes of the stream were taken out of the buffer.
    stream_offset: u64,
    /// The buffer space for the next read.
    read_size: usize,
    /// The message of the handshake that must arrive before any frame. `None` once it has been
    /// read.
    pending_handshake: Option<HandshakeKind>,
    /// What the other side has said in its tagged fields.
    tags: HelloTags,
    traffic: TrafficKind,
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
    /// The other side has closed its end. See [`FrameReader::check_eof`].
    Closed,
}

impl FrameReader {
    /// A reader for the side that accepts a connection. It expects a hello first, which determines
    /// the frames that may follow.
    #[must_use]
    pub fn inbound() -> FrameReader {
        FrameReader::new(Some(HandshakeKind::Hello), TrafficKind::Nothing)
    }

    /// A reader for the side that opens a connection for this purpose. It expects the answer to the
    /// hello first.
    #[must_use]
    pub fn outbound(kind: ConnectionKind) -> FrameReader {
        let mut reader = FrameReader::new(Some(HandshakeKind::Reply), TrafficKind::Nothing);
        reader.set_outbound_kind(kind);
        reader
    }

    /// Accepts the frames that a node sends to a caller with this purpose.
    pub(super) const fn set_outbound_kind(&mut self, kind: ConnectionKind) {
        self.traffic = match kind {
            ConnectionKind::Peer => TrafficKind::Peers,
            ConnectionKind::Client => TrafficKind::Replies,
            ConnectionKind::Unknown(_) => TrafficKind::Nothing,
        };
    }

    /// A reader for a stream of frames after the handshake.
    #[must_use]
    pub fn after_handshake(traffic: TrafficKind) -> FrameReader {
        FrameReader::new(None, traffic)
    }

    /// The earlier name of [`FrameReader::after_handshake`].
    #[doc(hidden)]
    #[must_use]
    pub fn behind_greeting(traffic: TrafficKind) -> FrameReader {
        FrameReader::after_handshake(traffic)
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
        }
    }

    /// Reads from `source` until it would block or has ended, `budget` bytes were read, or the
    /// buffer space is used up and there is something to take. Take everything before the next
    /// call, which may otherwise read nothing.
    ///
    /// # Errors
    ///
    /// Those of the source. An interrupted read is repeated. Bytes that were read before the error
    /// are kept.
    pub fn fill(&mut self, source: &mut impl Read, budget: usize) -> io::Result<FillResult> {
        let mut total_read = 0;
        while total_read < budget && self.reserve_read_space() {
            let spare = &mut self.buffer[self.filled..];
            let max_len = spare.len().min(budget - total_read);
            match source.read(&mut spare[..max_len]) {
                Ok(0) => return Ok(FillResult { bytes: total_read, end: FillStopReason::Closed }),
                Ok(count) => {
                    assert!(count <= max_len, "a source has read more than it had room for");
                    total_read += count;
                    self.filled += count;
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

    /// The message of the handshake that must arrive before any frame, until it was taken.
    pub(super) const fn pending_handshake(&self) -> Option<HandshakeKind> {
        self.pending_handshake
    }

    /// The hello, once it has arrived completely. After it, the reader accepts the frames that fit
    /// the hello's purpose.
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

    /// The answer to the hello, once it has arrived completely.
    pub fn read_hello_reply(&mut self) -> Result<Option<HelloReply>, WireError> {
        let Some(bytes) = self.take_handshake(HandshakeKind::Reply)? else { return Ok(None) };
        let message_name = HandshakeKind::Reply.name();
        let decoded = HelloReply::decode(&bytes);
        let (reply, tags) =
            decoded.map_err(|error| WireError::Hello { what: message_name, error })?;
        self.tags = tags;
        Ok(Some(reply))
    }

    /// The most memory that the other side may take, in bytes, if it is a node that has said so in its
    /// hello or answer.
    #[must_use]
    pub const fn max_memory(&self) -> Option<u64> {
        self.tags.max_memory
    }

    /// The other side's priority as a leader; 0 if it has told none.
    pub const fn priority(&self) -> u16 {
        self.tags.priority
    }

    /// The feature level at which the other side holds the cluster, if it does.
    pub const fn max_feature_level(&self) -> Option<u32> {
        self.tags.max_feature_level
    }

    /// The other side's request to become a member, if it has made one.
    pub const fn join_request(&self) -> Option<super::JoinRequest> {
        self.tags.join_request
    }

    /// The other side's leader and its address, if it has answered an applicant.
    pub const fn leader(&self) -> Option<&(raft_model::NodeId, String)> {
        self.tags.leader.as_ref()
    }

    /// Where the other side sees the other members, if it is a node that has accepted a hello.
    pub fn observed_addresses(&self) -> &[ObservedAddress] {
        &self.tags.observed_addresses
    }

    /// Whose history the other side holds, and what it knows of this one.
    pub const fn identity(&self) -> &super::identity::IdentityTags {
        &self.tags.identity
    }

    /// The name of the other side's state machine, if it is a node that doesn't run the key-value store.
    #[must_use]
    pub fn state_machine(&self) -> Option<&str> {
        self.tags.state_machine.as_deref()
    }

    /// The next frame, once it has arrived completely. Its checksum was verified.
    ///
    /// # Panics
    ///
    /// If the hello or its answer wasn't taken yet.
    #[inline(always)]
    pub fn next_frame(&mut self) -> Result<Option<Frame>, WireError> {
        assert!(self.pending_handshake.is_none(), "frames follow the handshake");
        let offset = self.stream_offset;
        // The header is checked before the body has arrived, so an impossible length fails at once.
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

    /// The frames that the other side may send.
    #[must_use]
    pub const fn traffic(&self) -> TrafficKind {
        self.traffic
    }

    /// How many bytes were read but not taken yet.
    #[must_use]
    pub const fn pending_bytes(&self) -> usize {
        self.filled
    }

    /// Checks whether the other side may close its end here. It is an error if that leaves
    /// something unfinished.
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
            "another message of the handshake comes next"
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
            // The remaining bytes would keep the memory of the long frame for as long as the
            // connection lasts.
            self.buffer = BytesMut::from(&self.buffer[..self.filled]);
        }
        bytes
    }

    /// Makes sure that there is buffer space for a read, and returns whether there is. No space is
    /// added while there is something to take, because that would copy it. New space is zeroed
    /// once.
    fn reserve_read_space(&mut self) -> bool {
        let spare_len = self.buffer.len() - self.filled;
        let Some(missing) = self.missing_bytes() else { return spare_len >= MIN_READ_BYTES };
        // If only little would be copied, a read gets at least half of its full space, so that all
        // available data is read at once.
        let is_cheap_to_copy = self.filled <= MIN_READ_BYTES;
        let min_spare_len =
            if is_cheap_to_copy { self.read_size / 2 } else { missing.min(MIN_READ_BYTES) };
        if spare_len < min_spare_len {
            // The space for a frame that is longer than one read doubles with the bytes that have
            // arrived.
            let new_spare_len = self.read_size.max(missing.min(self.filled));
            // A long reply is moved only once. Its spare capacity isn't touched until it is needed.
            let is_long_reply =
                self.traffic == TrafficKind::Replies && self.filled >= MAX_CLIENT_READ_BYTES;
            self.buffer.truncate(self.filled);
            self.buffer.reserve(if is_long_reply {
                missing + self.read_size
            } else {
                new_spare_len
            });
            self.buffer.resize(self.filled + new_spare_len, 0);
        }
        true
    }

    /// How many bytes the next message lacks, as far as is known. `None` if it is complete or known
    /// to be invalid.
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
