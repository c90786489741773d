//! Length-prefixed, checksummed frames, which carry everything that follows the handshake.
//!
//! The names of the frame kinds are part of the released protocol. In them, *piece* means a
//! snapshot chunk, *point* a checkpoint, and *founding* the bootstrap entry.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};
use raft_model::{
    BatchError, BootstrapEntry, ByteReader, DecodeError, Index, MAX_ADDRESS_BYTES, MAX_CHUNK_BYTES,
    MAX_ENTRY_BYTES, Member, MessageBody, Term,
};

use super::append::APPEND_HEADER_BYTES;
use super::message;
use super::peer_state::{MAX_PEER_STATE_BYTES, PeerState};
use super::snapshot::CHUNK_HEADER_BYTES;
use super::{BootstrapReply, Reply, Request, WireError, bootstrap, fields};
use super::{reply, request};

/// The length of a frame's header: length (4), CRC-32 (4), kind (1), flags (1).
pub const FRAME_HEADER_BYTES: usize = 10;

/// The offset just past the checksum field. The checksum covers the length field, and the bytes
/// from this offset on.
pub(super) const CHECKSUM_END: usize = 8;

/// Space for the fields of a request or reply other than the command, query or response payload.
const MAX_CLIENT_FIELDS_BYTES: usize = 4096;

/// Declares the frame kinds. Each row has: variant, number, name, minimum and maximum body size in
/// bytes, description.
macro_rules! frame_kinds {
    ($($variant:ident $number:literal $name:literal $min:expr, $max:expr, $meaning:literal)*) => {
        /// The kind of a frame.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[repr(u8)]
        pub enum FrameKind {
            $(#[doc = $meaning] $variant = $number,)*
        }

        impl FrameKind {
            /// All kinds, ordered by number.
            pub const ALL: &[FrameKind] = &[$(FrameKind::$variant),*];

            /// Returns the kind with the given wire number, if there is one.
            #[must_use]
            pub const fn from_number(number: u8) -> Option<FrameKind> {
                match number { $($number => Some(FrameKind::$variant),)* _ => None }
            }

            /// The name in documentation and errors.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(FrameKind::$variant => $name),* }
            }

            /// The minimum and maximum size of a frame of this kind, including the header.
            #[must_use]
            pub const fn bounds(self) -> (usize, usize) {
                let (min_len, max_len) = match self { $(FrameKind::$variant => ($min, $max)),* };
                (FRAME_HEADER_BYTES + min_len, FRAME_HEADER_BYTES + max_len)
            }

            /// The description of the kind, as it appears in docs/specs/wire-protocol.md.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self { $(FrameKind::$variant => $meaning),* }
            }
        }
    };
}

frame_kinds! {
    PreVote 0x01 "pre_vote" 32, 32, "Asks whether the receiver would vote for the sender."
    PreVoteReply 0x02 "pre_vote_reply" 17, 17, "The reply to pre_vote."
    Vote 0x03 "vote" 25, 25, "RequestVote: a candidate requests the receiver's vote."
    VoteReply 0x04 "vote_reply" 9, 9, "The reply to vote."
    Append 0x05 "append" APPEND_HEADER_BYTES, APPEND_HEADER_BYTES + MAX_ENTRY_BYTES,
        "AppendEntries: entries of the leader's log, or a probe without entries."
    AppendReply 0x06 "append_reply" 25, 33,
        "The reply to append; also sent when more of the log is durable."
    Heartbeat 0x07 "heartbeat" 36, 36 + 64 * message::PEER_MATCH_BYTES,
        "Tells the followers that the leader is alive."
    HeartbeatReply 0x08 "heartbeat_reply" 40, 40, "The reply to heartbeat."
    TimeoutNow 0x09 "timeout_now" 8, 8, "Makes the receiver campaign immediately."
    PointReport 0x0a "point_report" 24, 24 + MAX_PEER_STATE_BYTES,
        "The sender's state hash at a checkpoint, or the state of its log."
    Piece 0x0b "piece" CHUNK_HEADER_BYTES, CHUNK_HEADER_BYTES + MAX_CHUNK_BYTES,
        "InstallSnapshot: a snapshot chunk, or a probe for the receiver's progress."
    PieceReply 0x0c "piece_reply" 49, 57,
        "The reply to piece; also sent when more of the snapshot is stored."
    Follows 0x0d "follows" 19, 19 + MAX_ADDRESS_BYTES as usize,
        "The leader that the sender follows, and its address."
    ReadIndex 0x0e "read_index" 24, 24,
        "A follower requests the index at which it may serve reads."
    ReadIndexReply 0x0f "read_index_reply" 41, 41, "The reply to read_index."
    Founding 0x10 "founding" 36, bootstrap::MAX_BOOTSTRAP_BYTES,
        "The cluster's bootstrap entry, for the receiver to store."
    FoundingReply 0x11 "founding_reply" 1, 1 + bootstrap::MAX_BOOTSTRAP_BYTES,
        "The reply to founding."
    Request 0x20 "request" 13, MAX_CLIENT_FIELDS_BYTES + super::MAX_REDIS_BATCH_BYTES,
        "A client request."
    Reply 0x21 "reply" 9, MAX_CLIENT_FIELDS_BYTES + MAX_ENTRY_BYTES, "The reply to a client request."
    Goodbye 0x30 "goodbye" 2, 2 + super::MAX_TEXT_BYTES,
        "The last frame of a connection: why the sender closes it."
}

impl FrameKind {
    /// Returns how many bytes of the body the frame checksum covers. Appended entries are excluded,
    /// since they have their own checksums.
    const fn checksummed_len(self, body_len: usize) -> usize {
        match self {
            FrameKind::Append => APPEND_HEADER_BYTES,
            _ => body_len,
        }
    }
}

impl fmt::Display for FrameKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The class of frames that the remote side of a connection may send.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TrafficKind {
    /// No frames. The connection kind isn't known yet, or this version doesn't support it.
    Nothing,
    /// Messages between members.
    Peers,
    /// Requests from a client to a node.
    Requests,
    /// Replies from a node to a client.
    Replies,
}

impl TrafficKind {
    /// Whether a frame of this kind may arrive.
    #[must_use]
    pub const fn allows(self, kind: FrameKind) -> bool {
        match kind {
            FrameKind::Request => matches!(self, TrafficKind::Requests),
            FrameKind::Reply => matches!(self, TrafficKind::Replies),
            FrameKind::Goodbye => !matches!(self, TrafficKind::Nothing),
            _ => matches!(self, TrafficKind::Peers),
        }
    }
}

impl fmt::Display for TrafficKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            TrafficKind::Nothing => "nothing",
            TrafficKind::Peers => "messages between members",
            TrafficKind::Requests => "requests",
            TrafficKind::Replies => "replies",
        })
    }
}

/// A frame that is being written at the end of a buffer.
///
/// Dropping the builder leaves an unfinished frame in the buffer.
#[must_use]
#[derive(Debug)]
pub struct FrameBuilder {
    start: usize,
    kind: FrameKind,
}

impl FrameBuilder {
    /// Starts a frame. The caller then appends the body to `out`.
    #[inline]
    pub(super) fn start(kind: FrameKind, out: &mut BytesMut) -> FrameBuilder {
        let start = out.len();
        let mut header = [0; FRAME_HEADER_BYTES];
        header[CHECKSUM_END] = kind as u8;
        out.put_slice(&header);
        FrameBuilder { start, kind }
    }

    /// Finishes the frame by filling in its length and checksum.
    ///
    /// # Panics
    ///
    /// If the body is longer than its kind allows. The sizes of commands, queries and responses are
    /// limited where they are created.
    pub fn finish(self, out: &mut BytesMut) {
        self.finish_with_trailing(0, out);
    }

    /// Finishes a frame whose last `trailing_len` bytes aren't in `out`. The caller must send those
    /// bytes next; they have their own checksums.
    #[inline]
    pub(super) fn finish_with_trailing(self, trailing_len: usize, out: &mut BytesMut) {
        let frame = &mut out[self.start..];
        let length = frame.len() + trailing_len;
        let (min_len, max_len) = self.kind.bounds();
        assert!(
            (min_len..=max_len).contains(&length),
            "invalid length for a {} frame: {length} bytes",
            self.kind
        );
        frame[..4].copy_from_slice(&(length as u32).to_le_bytes());
        let crc = checksum(frame, frame.len());
        frame[4..CHECKSUM_END].copy_from_slice(&crc.to_le_bytes());
    }
}

/// Computes the checksum of the first `checksummed_len` bytes of a frame, skipping the checksum
/// field.
#[inline(always)]
pub(super) fn checksum(frame: &[u8], checksummed_len: usize) -> u32 {
    raft_model::crc32([&frame[..4], &frame[CHECKSUM_END..checksummed_len]])
}

/// A frame header whose kind, flags and length have been validated.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameHeader {
    pub(super) kind: FrameKind,
    pub(super) length: usize,
}

impl FrameHeader {
    /// Parses the header at the start of `bytes`. Returns `None` if it is incomplete. `offset` is
    /// the position of the frame in the stream.
    #[inline]
    pub(super) fn parse(
        bytes: &[u8],
        offset: u64,
        traffic: TrafficKind,
    ) -> Result<Option<FrameHeader>, WireError> {
        let Some(header) = bytes.first_chunk::<FRAME_HEADER_BYTES>() else { return Ok(None) };
        let [l0, l1, l2, l3, _, _, _, _, kind, flags] = *header;
        let found = u32::from_le_bytes([l0, l1, l2, l3]);
        let kind =
            FrameKind::from_number(kind).ok_or(WireError::UnknownKind { offset, found: kind })?;
        if !traffic.allows(kind) {
            return Err(WireError::Unexpected { offset, kind, traffic });
        }
        if flags != 0 {
            return Err(WireError::Flags { offset, kind, found: flags });
        }
        let (min_len, max_len) = kind.bounds();
        let length = found as usize;
        if !(min_len..=max_len).contains(&length) {
            return Err(WireError::Length { offset, kind, found, least: min_len, most: max_len });
        }
        Ok(Some(FrameHeader { kind, length }))
    }
}

/// A frame whose checksum was verified. It shares the buffer that it was received in.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    kind: FrameKind,
    offset: u64,
    bytes: Bytes,
}

impl Frame {
    /// Verifies the checksum of a frame. `bytes` is the whole frame, at `offset` of the stream.
    #[inline]
    pub(super) fn verify(
        header: FrameHeader,
        bytes: Bytes,
        offset: u64,
    ) -> Result<Frame, WireError> {
        let kind = header.kind;
        let checksummed_len =
            FRAME_HEADER_BYTES + kind.checksummed_len(bytes.len() - FRAME_HEADER_BYTES);
        let found = u32::from_le_bytes([bytes[4], bytes[5], bytes[6], bytes[7]]);
        let computed = checksum(&bytes, checksummed_len);
        if found != computed {
            return Err(WireError::Checksum { offset, kind, found, computed });
        }
        Ok(Frame { kind, offset, bytes })
    }

    /// The kind of the frame.
    #[must_use]
    pub const fn kind(&self) -> FrameKind {
        self.kind
    }

    /// The frame's position in the stream, counted from the first byte of the connection.
    #[must_use]
    pub const fn offset(&self) -> u64 {
        self.offset
    }

    /// The length in bytes, including the header.
    pub(super) const fn length(&self) -> usize {
        self.bytes.len()
    }

    /// The bytes after the header.
    #[must_use]
    pub fn body(&self) -> Bytes {
        self.bytes.slice(FRAME_HEADER_BYTES..)
    }

    /// Decodes the body.
    pub fn decode(&self) -> Result<DecodedFrame, WireError> {
        let mut reader = self.body_reader();
        Ok(match self.kind {
            FrameKind::Founding => DecodedFrame::Founding(bootstrap::decode_bootstrap(self)?),
            FrameKind::FoundingReply => DecodedFrame::FoundingReply(BootstrapReply::decode(self)?),
            FrameKind::Request => {
                DecodedFrame::Request(self.map_body_error(request::decode(self))?)
            }
            FrameKind::Reply => DecodedFrame::Reply(self.map_body_error(reply::decode(self))?),
            FrameKind::PointReport => {
                let (index, hash, _) = self.map_body_error(self.decode_checkpoint_report())?;
                DecodedFrame::PointReport { index, hash }
            }
            FrameKind::Follows => {
                let field_names = ["leader node", "leader incarnation"];
                let leader = self.map_body_error(fields::read_member(&mut reader, field_names))?;
                let address = fields::read_short_text(&mut reader, "leader address");
                let address = self.map_body_error(address)?;
                self.map_body_error(reader.finish())?;
                DecodedFrame::Follows { leader, address }
            }
            FrameKind::Goodbye => {
                let text = self.map_body_error(fields::read_text(&mut reader, "text"))?;
                self.map_body_error(reader.finish())?;
                DecodedFrame::Goodbye(text)
            }
            _ => {
                let (term, body) = message::decode(self)?;
                DecodedFrame::Message { term, body }
            }
        })
    }

    /// Returns the sender's state, if this frame carries one. It travels in a checkpoint report
    /// whose index and hash are 0.
    #[must_use]
    pub fn peer_state(&self) -> Option<PeerState> {
        (self.kind == FrameKind::PointReport).then(|| self.decode_checkpoint_report().ok()?.2)?
    }

    /// Returns the checkpoint index, the state hash, and the peer state that a report for index 0
    /// may carry.
    fn decode_checkpoint_report(&self) -> Result<(Index, u128, Option<PeerState>), DecodeError> {
        let mut reader = self.body_reader();
        let index = fields::read_index(&mut reader, "index")?;
        let hash = reader.u128("state hash")?;
        let has_state = (index, hash) == (Index::ZERO, 0) && reader.remaining() > 0;
        let state = has_state.then(|| PeerState::decode(&mut reader)).transpose()?;
        reader.finish()?;
        Ok((index, hash, state))
    }

    /// Returns a reader positioned at the start of the body. Its offsets count from the start of
    /// the frame.
    #[inline]
    pub(super) fn body_reader(&self) -> ByteReader<'_> {
        let mut reader = ByteReader::new(&self.bytes);
        reader.take("header", FRAME_HEADER_BYTES).expect("a frame has a header");
        reader
    }

    /// Consumes the rest of `reader`, and returns it as a slice of the frame's buffer.
    #[inline]
    pub(super) fn take_remaining(&self, reader: &mut ByteReader<'_>) -> Bytes {
        let start = reader.offset();
        reader.rest();
        self.bytes.slice(start..)
    }

    /// Adds the position and kind of the frame to an error in its body.
    pub(super) fn map_body_error<T>(&self, result: Result<T, DecodeError>) -> Result<T, WireError> {
        let (offset, kind) = (self.offset, self.kind);
        result.map_err(|error| WireError::Body { offset, kind, error })
    }

    /// Like [`Frame::map_body_error`], for the entries at offset `start` of the frame.
    pub(super) fn map_entries_error<T>(
        &self,
        start: usize,
        result: Result<T, BatchError>,
    ) -> Result<T, WireError> {
        let (offset, kind) = (self.offset, self.kind);
        result.map_err(|error| WireError::Entries { offset, kind, start, error })
    }
}

/// A decoded frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DecodedFrame {
    /// A Raft message from a peer. Sender and receiver are known from the connection's handshake.
    Message {
        /// The sender's term.
        term: Term,
        /// The content of the message.
        body: MessageBody,
    },
    /// A checkpoint report: the hash of the sender's state at a checkpoint.
    #[doc(alias = "CheckpointReport")]
    PointReport {
        /// The index of the checkpoint.
        index: Index,
        /// The hash of the state after that entry.
        hash: u128,
    },
    /// A leader hint: the leader that the sender follows, which the receiver may not know.
    #[doc(alias = "LeaderHint")]
    Follows {
        /// The leader.
        leader: Member,
        /// The leader's address, as `host:port`.
        address: String,
    },
    /// A bootstrap entry for the receiver to store.
    #[doc(alias = "Bootstrap")]
    Founding(BootstrapEntry),
    /// A bootstrap reply: the response to an offered bootstrap entry.
    #[doc(alias = "BootstrapReply")]
    FoundingReply(BootstrapReply),
    /// A client's request.
    Request(Request),
    /// A node's reply to a request.
    Reply(Reply),
    /// The remote side is closing the connection, for the given reason.
    Goodbye(String),
}

/// Appends a frame with the hash of the sender's state at a checkpoint.
pub fn encode_checkpoint_report(index: Index, hash: u128, out: &mut BytesMut) {
    let frame = FrameBuilder::start(FrameKind::PointReport, out);
    out.put_u64_le(index.0);
    out.put_u128_le(hash);
    frame.finish(out);
}

/// Appends a frame with the leader that the sender follows, and its address.
pub fn encode_leader_hint(leader: Member, address: &str, out: &mut BytesMut) {
    let frame = FrameBuilder::start(FrameKind::Follows, out);
    fields::put_member(leader, out);
    fields::put_short_text(address, out);
    frame.finish(out);
}

/// Appends the last frame of a connection, with the reason for closing it.
pub fn encode_goodbye(text: &str, out: &mut BytesMut) {
    let frame = FrameBuilder::start(FrameKind::Goodbye, out);
    fields::put_text(text, out);
    frame.finish(out);
}
