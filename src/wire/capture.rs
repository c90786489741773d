//! Reads the messages that one side of a connection has sent, without being told which side it is.

use std::io::{self, BufRead, Read};

use super::frame::FrameHeader;
use super::handshake::Handshake;
use super::{
    ANSWER_MAGIC, Describe, FRAME_HEADER_BYTES, FrameReader, Purpose, Summary, Traffic, WireError,
};

/// One direction of a connection, from its handshake or any later frame on. It holds one frame at a time.
#[derive(Debug)]
pub struct Capture<R> {
    source: R,
    reader: FrameReader,
    describe: Describe,
}

/// Why the rest of a capture can't be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CaptureError {
    /// Its source has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Its bytes violate the protocol, or end within a message.
    #[error(transparent)]
    Wire(#[from] WireError),
}

impl<R: BufRead> Capture<R> {
    /// Reads the first bytes, which tell the side.
    pub fn open(mut source: R, describe: Describe) -> io::Result<Capture<R>> {
        let mut first_bytes = Vec::new();
        source.by_ref().take(FRAME_HEADER_BYTES as u64).read_to_end(&mut first_bytes)?;
        let mut reader = reader_for(&first_bytes);
        reader.fill(&mut &first_bytes[..], first_bytes.len())?;
        Ok(Capture { source, reader, describe })
    }

    /// The offset and the summary of the next message, or `None` at the end. It waits for no bytes beyond that
    /// message, so the source can be a live connection.
    pub fn next_message(&mut self) -> Result<Option<(u64, Summary)>, CaptureError> {
        loop {
            if let Some(message) = self.take_buffered()? {
                return Ok(Some(message));
            }
            let mut available = match self.source.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                result => result?,
            };
            if available.is_empty() {
                self.reader.at_end()?;
                return Ok(None);
            }
            let budget = available.len();
            let filled = self.reader.fill(&mut available, budget)?;
            self.source.consume(filled.bytes);
        }
    }

    fn take_buffered(&mut self) -> Result<Option<(u64, Summary)>, WireError> {
        match self.reader.awaited_handshake() {
            Some(Handshake::Hello) => {
                Ok(self.reader.hello()?.map(|hello| (0, Summary::of_hello(&hello))))
            }
            Some(Handshake::Answer) => {
                let Some(answer) = self.reader.answer()? else { return Ok(None) };
                self.reader.expect_frames_for_caller(answer.purpose);
                Ok(Some((0, Summary::of_answer(&answer))))
            }
            None => {
                let Some(frame) = self.reader.frame()? else { return Ok(None) };
                Ok(Some((frame.offset(), Summary::of_frame(&frame, self.describe)?)))
            }
        }
    }
}

fn reader_for(first_bytes: &[u8]) -> FrameReader {
    if first_bytes.starts_with(&ANSWER_MAGIC) {
        // The answer will name the real purpose.
        return FrameReader::calling(Purpose::Client);
    }
    let fits =
        |traffic: &Traffic| matches!(FrameHeader::read(first_bytes, 0, *traffic), Ok(Some(_)));
    let traffic = [Traffic::Peers, Traffic::Requests, Traffic::Replies].into_iter().find(fits);
    // The reader of hellos also recognises other protocols.
    traffic.map_or_else(FrameReader::accepting, FrameReader::after_handshake)
}
