//! Decodes a capture of one direction of a connection, for `raft-ctl log wire`. The direction is
//! detected from the first bytes.

use std::io::{self, BufRead, Read};

use super::frame::FrameHeader;
use super::handshake::HandshakeKind;
use super::{
    ConnectionKind, DescribeFn, FRAME_HEADER_BYTES, FrameReader, HELLO_REPLY_MAGIC, MessageSummary,
    TrafficKind, WireError,
};

/// Reads the messages in one direction of a connection, starting at the handshake or at any later
/// frame. Buffers one frame at a time.
#[derive(Debug)]
pub struct CaptureReader<R> {
    source: R,
    reader: FrameReader,
    describe: DescribeFn,
}

/// An error that prevents reading the rest of a capture.
#[derive(Debug, thiserror::Error)]
pub enum CaptureError {
    /// Reading from the source failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The captured bytes violate the protocol, or end in the middle of a message.
    #[error(transparent)]
    Wire(#[from] WireError),
}

impl<R: BufRead> CaptureReader<R> {
    /// Creates a reader, and detects the direction from the first bytes of `source`.
    pub fn open(mut source: R, describe: DescribeFn) -> io::Result<CaptureReader<R>> {
        let mut first_bytes = Vec::new();
        source.by_ref().take(FRAME_HEADER_BYTES as u64).read_to_end(&mut first_bytes)?;
        let mut reader = detect_reader(&first_bytes);
        reader.fill(&mut &first_bytes[..], first_bytes.len())?;
        Ok(CaptureReader { source, reader, describe })
    }

    /// Returns the offset and summary of the next message, or `None` at the end of the stream.
    /// Never waits for bytes beyond that message, so the source can be a live connection.
    pub fn next_message(&mut self) -> Result<Option<(u64, MessageSummary)>, CaptureError> {
        loop {
            if let Some(message) = self.next_buffered_message()? {
                return Ok(Some(message));
            }
            let mut available = match self.source.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                result => result?,
            };
            if available.is_empty() {
                self.reader.check_eof()?;
                return Ok(None);
            }
            let budget = available.len();
            let fill_result = self.reader.fill(&mut available, budget)?;
            self.source.consume(fill_result.bytes);
        }
    }

    fn next_buffered_message(&mut self) -> Result<Option<(u64, MessageSummary)>, WireError> {
        match self.reader.pending_handshake() {
            Some(HandshakeKind::Hello) => {
                Ok(self.reader.read_hello()?.map(|hello| (0, MessageSummary::from_hello(&hello))))
            }
            Some(HandshakeKind::Reply) => {
                let Some(reply) = self.reader.read_hello_reply()? else { return Ok(None) };
                self.reader.set_outbound_kind(reply.purpose);
                Ok(Some((0, MessageSummary::from_hello_reply(&reply))))
            }
            None => {
                let Some(frame) = self.reader.next_frame()? else { return Ok(None) };
                Ok(Some((frame.offset(), MessageSummary::from_frame(&frame, self.describe)?)))
            }
        }
    }
}

/// Creates a frame reader for the kind of stream that starts with `first_bytes`.
fn detect_reader(first_bytes: &[u8]) -> FrameReader {
    if first_bytes.starts_with(&HELLO_REPLY_MAGIC) {
        // The connection kind is a placeholder until the hello reply is decoded.
        return FrameReader::outbound(ConnectionKind::Client);
    }
    let matches_header =
        |traffic: &TrafficKind| matches!(FrameHeader::parse(first_bytes, 0, *traffic), Ok(Some(_)));
    let traffic = [TrafficKind::Peers, TrafficKind::Requests, TrafficKind::Replies]
        .into_iter()
        .find(matches_header);
    // If no frame header matches, expect a hello. That reader also detects foreign protocols.
    traffic.map_or_else(FrameReader::inbound, FrameReader::after_handshake)
}
