//! Decodes and encodes runs of pipelined writes and their replies. The frames are the ordinary ones,
//! but no frame needs a buffer handle of its own.

use byteorder::{ByteOrder, LittleEndian};
use bytes::{BufMut, BytesMut};
use raft_model::{ByteReader, LogId, crc32};

use super::frame::{CHECKSUM_END, checksum};
use super::reply::TAG_WRITE_RESULT;
use super::request::TAG_WRITE;
use super::{FRAME_HEADER_BYTES, FrameKind};

/// A longer frame has enlarged the receive buffer, and must take that memory with it.
const MAX_BORROWED_FRAME_BYTES: usize = super::reader::MAX_CLIENT_READ_BYTES;

/// The frame header, request id, tag and log id that precede a write's response.
const REPLY_HEADER_BYTES: usize = FRAME_HEADER_BYTES + 8 + 1 + 16;

/// A reply buffer shrinks to this size when it is cleared.
const MAX_REUSED_BYTES: usize = 64 << 10;

/// A write [request](super::Request) that borrows its command from the receive buffer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct BorrowedWrite<'a> {
    /// The id that the reply echoes.
    pub id: u64,
    /// How long the client waits, in milliseconds. 0 means the node's default.
    pub timeout_ms: u32,
    /// The command for the state machine.
    pub command: &'a [u8],
}

impl<'a> BorrowedWrite<'a> {
    /// Returns the short write at the start of `bytes` and its frame, whose checksum is unverified.
    #[inline(always)]
    pub(super) fn parse(bytes: &'a [u8]) -> Option<(BorrowedWrite<'a>, &'a [u8])> {
        let length = u32::from_le_bytes(*bytes.first_chunk()?) as usize;
        let frame = bytes.get(..length).filter(|_| length <= MAX_BORROWED_FRAME_BYTES)?;
        let body = frame.get(CHECKSUM_END..)?.strip_prefix(&[FrameKind::Request as u8, 0])?;
        let mut reader = ByteReader::new(body);
        let (id, timeout_ms) = (reader.u64("request id").ok()?, reader.u32("timeout").ok()?);
        let command = body[reader.offset()..].strip_prefix(&[TAG_WRITE])?;
        Some((BorrowedWrite { id, timeout_ms, command }, frame))
    }
}

#[inline(always)]
pub(super) fn has_valid_checksum(frame: &[u8]) -> bool {
    LittleEndian::read_u32(&frame[4..]) == checksum(frame, frame.len())
}

/// Collects the same frames as [`encode_write_reply`](super::encode_write_reply).
///
/// Their checksums are computed at the end. Right after encoding a frame, its checksum would stall
/// on the CPU's pending stores.
#[derive(Debug, Default)]
pub struct WriteReplies {
    /// Each checksum field holds a copy of the length, so the checksummed bytes are contiguous.
    frames: Vec<u8>,
    count: u32,
}

impl WriteReplies {
    /// Adds the reply to a write that was applied as the entry `entry_id`.
    ///
    /// # Panics
    ///
    /// If the response is too large for a frame.
    #[inline(always)]
    pub fn push(&mut self, request_id: u64, entry_id: LogId, response: &[u8]) {
        let length = REPLY_HEADER_BYTES + response.len();
        assert!(length <= FrameKind::Reply.bounds().1, "a reply of {length} bytes is too long");
        let mut header = [0; REPLY_HEADER_BYTES];
        let mut fields = &mut header[..];
        fields.put_u32_le(length as u32);
        fields.put_u32_le(length as u32);
        fields.put_slice(&[FrameKind::Reply as u8, 0]);
        fields.put_u64_le(request_id);
        fields.put_u8(TAG_WRITE_RESULT);
        fields.put_u64_le(entry_id.term.0);
        fields.put_u64_le(entry_id.index.0);
        self.frames.extend_from_slice(&header);
        self.frames.extend_from_slice(response);
        self.count += 1;
    }

    /// The number of replies.
    #[must_use]
    pub const fn count(&self) -> u32 {
        self.count
    }

    /// Appends the finished frames to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        let start = out.len();
        out.extend_from_slice(&self.frames);
        let (mut offset, finished) = (0, &mut out[start..]);
        while offset < self.frames.len() {
            let end = offset + LittleEndian::read_u32(&self.frames[offset..]) as usize;
            let crc = crc32([&self.frames[offset + 4..end]]);
            LittleEndian::write_u32(&mut finished[offset + 4..], crc);
            offset = end;
        }
    }

    /// Removes all replies.
    pub fn clear(&mut self) {
        self.frames.clear();
        self.frames.shrink_to(MAX_REUSED_BYTES);
        self.count = 0;
    }
}
