//! Turns a stream of bytes into a hello and frames.

use std::io::{self, Read};

use bytes::BytesMut;

use super::frame::FrameHeader;
use super::handshake::Handshake;
use super::hello::Tags;
use super::{Foreign, Frame, Hello, HelloAnswer, Purpose, Sighting, Traffic, WireError};

/// The buffer space for the first read of a connection. It doubles when a read fills it.
const FIRST_READ_BYTES: usize = 4 << 10;

/// The most buffer space for one read from a client. It is small, since there may be many clients.
const CLIENT_READ_BYTES: usize = 64 << 10;

/// The most buffer space for one read from a member. It is large, so that several frames of entries
/// are read at once.
const PEER_READ_BYTES: usize = 256 << 10;

/// Less buffer space than this isn't worth a read.
const LEAST_READ_BYTES: usize = 2 << 10;

/// Reads one side of a connection: first a hello or its answer, then frames.
///
/// Frames share the buffer that the stream was read into. Whatever arrives, the reader holds at
/// most one unfinished frame and 256 KiB, or 64 KiB from a client. The buffer for a long frame
/// grows with the bytes that have arrived, so a large length field alone costs no memory.
///
/// ```
/// use bytes::BytesMut;
/// use raft_wire::{FillEnd, FrameReader, Incoming, Request, RequestBody, Traffic};
///
/// let mut stream = BytesMut::new();
/// Request { id: 7, timeout_ms: 0, body: RequestBody::Ping }.encode(&mut stream);
///
/// let mut reader = FrameReader::after_handshake(Traffic::Requests);
/// let filled = reader.fill(&mut &stream[..], 64 << 10).unwrap();
/// assert_eq!((filled.bytes, filled.end), (stream.len(), FillEnd::Closed));
/// let frame = reader.frame().unwrap().unwrap();
/// assert!(matches!(frame.decode().unwrap(), Incoming::Request(Request { id: 7, .. })));
/// assert!(reader.frame().unwrap().is_none());
/// ```
#[derive(Debug)]
pub struct FrameReader {
    /// Bytes that were read but not taken yet, then free space that was zeroed once. `filled <=
    /// buffer.len()`.
    buffer: BytesMut,
    filled: usize,
    /// How many bytes of the stream were taken out of the buffer.
    taken: u64,
    /// The buffer space for the next read.
    read_bytes: usize,
    /// The message of the handshake that must arrive before any frame. `None` once it has been
    /// read.
    handshake: Option<Handshake>,
    /// What the other side has said in its tagged fields.
    tags: Tags,
    traffic: Traffic,
}

/// The result of [`FrameReader::fill`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Filled {
    /// How many bytes were read.
    pub bytes: usize,
    /// Why reading stopped.
    pub end: FillEnd,
}

/// Why [`FrameReader::fill`] stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FillEnd {
    /// The source has no more data at the moment.
    Blocked,
    /// The budget or the buffer space is used up. There may be more data.
    Budget,
    /// The other side has closed its end. See [`FrameReader::at_end`].
    Closed,
}

impl FrameReader {
    /// A reader for the side that accepts a connection. It expects a hello first, which determines
    /// the frames that may follow.
    #[must_use]
    pub fn accepting() -> FrameReader {
        FrameReader::new(Some(Handshake::Hello), Traffic::Nothing)
    }

    /// A reader for the side that opens a connection for this purpose. It expects the answer to the
    /// hello first.
    #[must_use]
    pub fn calling(purpose: Purpose) -> FrameReader {
        let mut reader = FrameReader::new(Some(Handshake::Answer), Traffic::Nothing);
        reader.expect_frames_for_caller(purpose);
        reader
    }

    /// Accepts the frames that a node sends to a caller with this purpose.
    pub(super) const fn expect_frames_for_caller(&mut self, purpose: Purpose) {
        self.traffic = match purpose {
            Purpose::Peer => Traffic::Peers,
            Purpose::Client => Traffic::Replies,
            Purpose::Unknown(_) => Traffic::Nothing,
        };
    }

    /// A reader for a stream of frames after the handshake.
    #[must_use]
    pub fn after_handshake(traffic: Traffic) -> FrameReader {
        FrameReader::new(None, traffic)
    }

    /// The earlier name of [`FrameReader::after_handshake`].
    #[doc(hidden)]
    #[must_use]
    pub fn behind_greeting(traffic: Traffic) -> FrameReader {
        FrameReader::after_handshake(traffic)
    }

    fn new(handshake: Option<Handshake>, traffic: Traffic) -> FrameReader {
        let buffer = BytesMut::new();
        FrameReader {
            buffer,
            filled: 0,
            taken: 0,
            read_bytes: FIRST_READ_BYTES,
            handshake,
            tags: Tags::default(),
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
    pub fn fill(&mut self, source: &mut impl Read, budget: usize) -> io::Result<Filled> {
        let mut bytes = 0;
        while bytes < budget && self.make_room() {
            let room = &mut self.buffer[self.filled..];
            let most = room.len().min(budget - bytes);
            match source.read(&mut room[..most]) {
                Ok(0) => return Ok(Filled { bytes, end: FillEnd::Closed }),
                Ok(count) => {
                    assert!(count <= most, "a source has read more than it had room for");
                    bytes += count;
                    self.filled += count;
                    if self.filled == self.buffer.len() {
                        self.read_bytes = (self.read_bytes * 2).min(self.most_read_bytes());
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Ok(Filled { bytes, end: FillEnd::Blocked });
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Filled { bytes, end: FillEnd::Budget })
    }

    /// The message of the handshake that must arrive before any frame, until it was taken.
    pub(super) const fn awaited_handshake(&self) -> Option<Handshake> {
        self.handshake
    }

    /// The hello, once it has arrived completely. After it, the reader accepts the frames that fit
    /// the hello's purpose.
    pub fn hello(&mut self) -> Result<Option<Hello>, WireError> {
        let Some(bytes) = self.take_handshake(Handshake::Hello)? else { return Ok(None) };
        let what = Handshake::Hello.name();
        let decoded = Hello::decode(&bytes).map_err(|error| WireError::Hello { what, error })?;
        let (hello, tags) = decoded;
        self.tags = tags;
        self.traffic = match hello.purpose {
            Purpose::Peer => Traffic::Peers,
            Purpose::Client => Traffic::Requests,
            Purpose::Unknown(_) => Traffic::Nothing,
        };
        Ok(Some(hello))
    }

    /// The answer to the hello, once it has arrived completely.
    pub fn answer(&mut self) -> Result<Option<HelloAnswer>, WireError> {
        let Some(bytes) = self.take_handshake(Handshake::Answer)? else { return Ok(None) };
        let what = Handshake::Answer.name();
        let decoded = HelloAnswer::decode(&bytes);
        let (answer, tags) = decoded.map_err(|error| WireError::Hello { what, error })?;
        self.tags = tags;
        Ok(Some(answer))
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
    pub const fn application(&self) -> Option<super::Application> {
        self.tags.application
    }

    /// The other side's leader and its address, if it has answered an applicant.
    pub const fn leader(&self) -> Option<&(raft_model::NodeId, String)> {
        self.tags.leader.as_ref()
    }

    /// Where the other side sees the other members, if it is a node that has accepted a hello.
    pub fn sightings(&self) -> &[Sighting] {
        &self.tags.sightings
    }

    /// Whose history the other side holds, and what it knows of this one.
    pub const fn identity(&self) -> &super::identity::IdentityTags {
        &self.tags.identity
    }

    /// The name of the other side's state machine, if it is a node that doesn't run the key-value store.
    #[must_use]
    pub fn machine(&self) -> Option<&str> {
        self.tags.machine.as_deref()
    }

    /// The next frame, once it has arrived completely. Its checksum was verified.
    ///
    /// # Panics
    ///
    /// If the hello or its answer wasn't taken yet.
    #[inline(always)]
    pub fn frame(&mut self) -> Result<Option<Frame>, WireError> {
        assert!(self.handshake.is_none(), "frames follow the handshake");
        let offset = self.taken;
        // The header is checked before the body has arrived, so an impossible length fails at once.
        let Some(header) = FrameHeader::read(&self.buffer[..self.filled], offset, self.traffic)?
        else {
            return Ok(None);
        };
        if self.filled < header.length {
            return Ok(None);
        }
        let bytes = self.take(header.length).freeze();
        Frame::verify(header, bytes, offset).map(Some)
    }

    /// The frames that the other side may send.
    #[must_use]
    pub const fn traffic(&self) -> Traffic {
        self.traffic
    }

    /// How many bytes were read but not taken yet.
    #[must_use]
    pub const fn pending_bytes(&self) -> usize {
        self.filled
    }

    /// Checks whether the other side may close its end here. It is an error if that leaves
    /// something unfinished.
    pub fn at_end(&self) -> Result<(), WireError> {
        let (offset, have) = (self.taken, self.filled);
        match self.handshake {
            _ if have == 0 => Ok(()),
            None => Err(WireError::Cut { what: "a frame", offset, have }),
            Some(handshake) => {
                let begun = &self.buffer[..have];
                if !handshake.may_begin(begun) {
                    return Err(WireError::Foreign(Foreign::recognise(begun)));
                }
                Err(WireError::Cut { what: handshake.name(), offset, have })
            }
        }
    }

    fn take_handshake(&mut self, expected: Handshake) -> Result<Option<BytesMut>, WireError> {
        assert_eq!(self.handshake, Some(expected), "another message of the handshake comes next");
        let Some(length) = expected.measure(&self.buffer[..self.filled])? else {
            return Ok(None);
        };
        self.handshake = None;
        Ok(Some(self.take(length)))
    }

    #[inline(always)]
    fn take(&mut self, length: usize) -> BytesMut {
        self.filled -= length;
        self.taken += length as u64;
        let taken = self.buffer.split_to(length);
        if length > self.most_read_bytes() {
            // The remaining bytes would keep the memory of the long frame for as long as the
            // connection lasts.
            self.buffer = BytesMut::from(&self.buffer[..self.filled]);
        }
        taken
    }

    /// Makes sure that there is buffer space for a read, and returns whether there is. No space is
    /// added while there is something to take, because that would copy it. New space is zeroed
    /// once.
    fn make_room(&mut self) -> bool {
        let room = self.buffer.len() - self.filled;
        let Some(missing) = self.missing() else { return room >= LEAST_READ_BYTES };
        // If only little would be copied, a read gets at least half of its full space, so that all
        // available data is read at once.
        let little = self.filled <= LEAST_READ_BYTES;
        let needed = if little { self.read_bytes / 2 } else { missing.min(LEAST_READ_BYTES) };
        if room < needed {
            // The space for a frame that is longer than one read doubles with the bytes that have
            // arrived.
            let wanted = self.read_bytes.max(missing.min(self.filled));
            // A long reply is moved only once. Its spare capacity isn't touched until it is needed.
            let is_long_reply =
                self.traffic == Traffic::Replies && self.filled >= CLIENT_READ_BYTES;
            self.buffer.truncate(self.filled);
            self.buffer.reserve(if is_long_reply { missing + self.read_bytes } else { wanted });
            self.buffer.resize(self.filled + wanted, 0);
        }
        true
    }

    /// How many bytes the next message lacks, as far as is known. `None` if it is complete or known
    /// to be invalid.
    fn missing(&self) -> Option<usize> {
        let begun = &self.buffer[..self.filled];
        if let Some(handshake) = self.handshake {
            return matches!(handshake.measure(begun), Ok(None)).then_some(LEAST_READ_BYTES);
        }
        match FrameHeader::read(begun, self.taken, self.traffic) {
            Ok(Some(header)) => header.length.checked_sub(self.filled).filter(|&left| left > 0),
            Ok(None) => Some(LEAST_READ_BYTES),
            Err(_) => None,
        }
    }

    const fn most_read_bytes(&self) -> usize {
        match self.traffic {
            Traffic::Peers => PEER_READ_BYTES,
            Traffic::Nothing => FIRST_READ_BYTES,
            Traffic::Requests | Traffic::Replies => CLIENT_READ_BYTES,
        }
    }
}
