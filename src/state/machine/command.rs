//! The command *envelope*: the prefix that ties a command to a session, or that opens or closes
//! one. The node decodes it independently of the state machine. It has one of these layouts:
//!
//! ```text
//! command  tag  [state machine name]  NO_FLAGS  ...
//!          tag  [state machine name]  IN_SESSION  session  seq  lowest_seq  ...
//! open     OPEN_SESSION   NO_FLAGS  session  timeout
//!          OPEN_SESSION   WITH_NONCE  session  timeout  nonce
//! close    CLOSE_SESSION  NO_FLAGS  session
//! ```
//!
//! A session is encoded as its name and open time. Only commands for a custom state machine, whose
//! tag is `CUSTOM_TAG`, include the state machine's name.

use std::time::Duration;

use raft_model::{ByteReader, DecodeError, LogTime, PutBytes};

use super::custom::CUSTOM_TAG;
use super::fields::{put_timeout, read_bounded_timeout, read_seq, read_session_name};
use super::sessions::max_session_timeout;
use super::users::read_name;

/// The values of the flags byte, which follows a command's tag.
pub(crate) const NO_FLAGS: u8 = 0;
const IN_SESSION: u8 = 1;
const WITH_NONCE: u8 = 2;

/// The tags of the session commands, and of their success responses.
pub(crate) const OPEN_SESSION: u8 = 16;
pub(crate) const CLOSE_SESSION: u8 = 17;

/// The prefix of a command, which relates the command to a session.
#[derive(Clone, Copy, Debug)]
pub enum Envelope<'a> {
    /// A command for the state machine, with or without a session. The command's body follows.
    Command(Option<SessionHeader<'a>>),
    /// Opens a session, or keeps it alive. Two clients may choose the same `id`, so a random
    /// `nonce` tells a retry from another client's command.
    #[allow(missing_docs)]
    Open { id: SessionId<'a>, timeout: Option<Duration>, nonce: Option<u64> },
    /// Closes a session.
    Close(SessionId<'a>),
}

/// Identifies a session by its name and when it was opened.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SessionId<'a> {
    /// A name of the client's choice, 1 to [`MAX_SESSION_NAME_BYTES`](crate::kv::MAX_SESSION_NAME_BYTES) bytes.
    pub name: &'a [u8],
    /// The log time that the cluster reported to the client when the session started. It is the
    /// same in every command of the session and in every retry.
    pub opened_at: LogTime,
}

/// The session id and sequence numbers that make a command take effect exactly once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionHeader<'a> {
    /// The session.
    pub id: SessionId<'a>,
    /// The command's sequence number in its session, from 1 to 2^64 - 2. Retries reuse it. Sequence
    /// number 1 opens the session.
    #[doc(alias = "seq")]
    pub number: u64,
    /// The lowest unacknowledged sequence number: the first whose response the client still awaits.
    /// It is at most `number`. Cached responses below it are dropped.
    #[doc(alias = "lowest_seq")]
    pub lowest: u64,
}

/// The reason why a client's request can't be proposed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidCommandError {
    /// This version can't decode the bytes as a command, a query or settings.
    #[error("{0}; nothing was changed")]
    Malformed(#[from] DecodeError),
    /// A value or the whole command is too long.
    #[error("{what} has {found} bytes, but the limit is {bound}; nothing was changed")]
    TooLarge {
        /// A description of the oversized item.
        what: &'static str,
        /// The actual length in bytes.
        found: u64,
        /// The maximum length in bytes.
        bound: u64,
    },
}

impl InvalidCommandError {
    /// Whether the request was rejected only because of its size.
    #[must_use]
    pub const fn is_too_large(&self) -> bool {
        matches!(
            self,
            InvalidCommandError::TooLarge { .. }
                | InvalidCommandError::Malformed(DecodeError::TooLarge { .. })
        )
    }
}

/// Fails if `length` exceeds `limit`. `subject` names the oversized item in the error.
pub fn check_size(
    subject: &'static str,
    length: usize,
    limit: u64,
) -> Result<(), InvalidCommandError> {
    let found = length as u64;
    if found > limit {
        return Err(InvalidCommandError::TooLarge { what: subject, found, bound: limit });
    }
    Ok(())
}

impl<'a> Envelope<'a> {
    /// Whether an encoded command opens or closes a session. Such a command consists only of its
    /// envelope.
    pub fn is_session_command(command: &[u8]) -> bool {
        matches!(command.first(), Some(&(OPEN_SESSION | CLOSE_SESSION)))
    }

    /// Decodes the envelope of a command.
    #[inline(always)]
    pub fn decode(command: &'a [u8]) -> Result<Envelope<'a>, DecodeError> {
        match command {
            // Fast path for the common case: a store command (tag below `OPEN_SESSION`) without a
            // session.
            [0..OPEN_SESSION, NO_FLAGS, ..] => Ok(Envelope::Command(None)),
            [0..OPEN_SESSION, ..] => {
                let mut reader = ByteReader::new(command);
                reader.u8("operation")?;
                SessionHeader::decode(&mut reader).map(Envelope::Command)
            }
            _ => Envelope::decode_slow(command),
        }
    }

    fn decode_slow(command: &'a [u8]) -> Result<Envelope<'a>, DecodeError> {
        let mut reader = ByteReader::new(command);
        let tag = reader.u8("operation")?;
        if tag == CUSTOM_TAG {
            // Skip the state machine's name.
            read_name(&mut reader)?;
        }
        if !Envelope::is_session_command(command) {
            return SessionHeader::decode(&mut reader).map(Envelope::Command);
        }
        let has_nonce = match reader.u8("flags")? {
            NO_FLAGS => false,
            WITH_NONCE if tag == OPEN_SESSION => true,
            flags => return Err(reader.invalid("flags", 1, u64::from(flags))),
        };
        let id = SessionId::decode(&mut reader)?;
        let envelope = match tag {
            OPEN_SESSION => Envelope::Open {
                id,
                timeout: read_bounded_timeout(max_session_timeout(id.name), &mut reader)?,
                nonce: has_nonce.then(|| reader.u64("nonce")).transpose()?,
            },
            _ => Envelope::Close(id),
        };
        reader.finish()?;
        Ok(envelope)
    }

    /// The name of the session that the command belongs to, opens or closes.
    #[inline]
    pub fn session_name(&self) -> Option<&'a [u8]> {
        match self {
            Envelope::Command(session) => session.map(|header| header.id.name),
            Envelope::Open { id, .. } | Envelope::Close(id) => Some(id.name),
        }
    }
}

impl<'a> SessionId<'a> {
    /// Appends the command that opens this session.
    #[doc(hidden)]
    pub fn encode_open(
        &self,
        timeout: Option<Duration>,
        nonce: Option<u64>,
        out: &mut impl PutBytes,
    ) {
        out.put_slice(&[OPEN_SESSION, if nonce.is_some() { WITH_NONCE } else { NO_FLAGS }]);
        self.encode(out);
        put_timeout(timeout, out);
        if let Some(nonce) = nonce {
            out.put_u64_le(nonce);
        }
    }

    /// Appends the command that closes this session.
    #[doc(hidden)]
    pub fn encode_close(&self, out: &mut impl PutBytes) {
        out.put_slice(&[CLOSE_SESSION, NO_FLAGS]);
        self.encode(out);
    }

    fn encode(&self, out: &mut impl PutBytes) {
        out.put_short_bytes(self.name);
        out.put_u64_le(self.opened_at.0);
    }

    #[inline(always)]
    fn decode(reader: &mut ByteReader<'a>) -> Result<SessionId<'a>, DecodeError> {
        let name = read_session_name(reader)?;
        Ok(SessionId { name, opened_at: LogTime(reader.u64("opening time")?) })
    }
}

impl<'a> SessionHeader<'a> {
    /// Appends the flags byte, followed by the header if there is one.
    #[doc(hidden)]
    pub fn encode(header: Option<&SessionHeader<'_>>, out: &mut impl PutBytes) {
        out.put_u8(if header.is_some() { IN_SESSION } else { NO_FLAGS });
        if let Some(header) = header {
            header.id.encode(out);
            out.put_u64_le(header.number);
            out.put_u64_le(header.lowest);
        }
    }

    /// Decodes the flags byte, and the header if there is one.
    #[inline(always)]
    #[doc(hidden)]
    pub fn decode(reader: &mut ByteReader<'a>) -> Result<Option<Self>, DecodeError> {
        let id = match reader.u8("flags")? {
            NO_FLAGS => return Ok(None),
            IN_SESSION => SessionId::decode(reader)?,
            flags => return Err(reader.invalid("flags", 1, u64::from(flags))),
        };
        let seq = read_seq(reader)?;
        let lowest_seq = reader.u64("lowest number")?;
        if lowest_seq == 0 || lowest_seq > seq {
            return Err(reader.invalid("lowest number", 8, lowest_seq));
        }
        Ok(Some(SessionHeader { id, number: seq, lowest: lowest_seq }))
    }
}
