//! What the commands of all machines begin with, and those that open and close sessions. This beginning
//! is the *envelope*. The node reads it without knowing the machine. It has one of these layouts:
//!
//! ```text
//! a command    kind  [name of the machine]  NO_FLAGS  ...
//!              kind  [name of the machine]  IN_SESSION  session  number  lowest  ...
//! an opening   OPEN_SESSION   NO_FLAGS  session  timeout
//! a closing    CLOSE_SESSION  NO_FLAGS  session
//! ```
//!
//! A session is its name and its opening time. Only the commands of a program's own machine, whose kind
//! is `OWN`, have the machine's name.

use std::time::Duration;

use raft_model::{ByteReader, DecodeError, LogTime, PutBytes};

use super::custom::CUSTOM_TAG;
use super::fields::{put_timeout, read_bounded_timeout, read_seq, read_session_name};
use super::sessions::{level_for_timeout, max_session_timeout};
use super::users::read_name;

/// The two values of the flags, which follow a command's first byte.
const NO_FLAGS: u8 = 0;
const IN_SESSION: u8 = 1;

/// The first byte of each of these commands, and of the answer if it succeeds.
pub(crate) const OPEN_SESSION: u8 = 16;
pub(crate) const CLOSE_SESSION: u8 = 17;

/// The beginning of a command, which says how the command relates to a session.
#[derive(Clone, Copy, Debug)]
pub enum Envelope<'a> {
    /// A command for the machine, with or without a session. The machine's own bytes follow.
    Command(Option<SessionHeader<'a>>),
    /// It opens a session, or keeps it alive.
    #[allow(missing_docs)]
    Open { id: SessionId<'a>, timeout: Option<Duration> },
    /// It closes a session.
    Close(SessionId<'a>),
}

/// Identifies a session by its name and when it was opened.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SessionId<'a> {
    /// A name of the client's choice, 1 to [`MAX_SESSION_NAME_BYTES`](crate::kv::MAX_SESSION_NAME_BYTES) bytes.
    pub name: &'a [u8],
    /// The log time that the cluster told the client when the session began. It is the same in
    /// every command of the session and in every retry.
    pub opened_at: LogTime,
}

/// What makes a command take effect exactly once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionHeader<'a> {
    /// The session.
    pub id: SessionId<'a>,
    /// The number of this command in its session, from 1 to 2^64 - 2; the same in every retry.
    /// Number 1 opens the session.
    pub number: u64,
    /// The lowest number whose answer the client still waits for, at most `number`. The answers to
    /// lower numbers are dropped.
    pub lowest: u64,
}

/// Why bytes from a client can't be proposed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidCommandError {
    /// They aren't a command, a query or settings that this version can read.
    #[error("{0}; nothing was changed")]
    Malformed(#[from] DecodeError),
    /// A value or the whole command is too long.
    #[error("{what} has {found} bytes, {bound} are allowed; nothing was changed")]
    TooLarge {
        /// What is too long.
        what: &'static str,
        /// How long it is.
        found: u64,
        /// How long it may be.
        bound: u64,
    },
}

impl InvalidCommandError {
    /// Whether the size is the only reason.
    #[must_use]
    pub const fn is_too_large(&self) -> bool {
        matches!(
            self,
            InvalidCommandError::TooLarge { .. }
                | InvalidCommandError::Malformed(DecodeError::TooLarge { .. })
        )
    }
}

/// Rejects something of `length` bytes if that exceeds `limit`. `subject` names it in the error.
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
    /// Whether an encoded command opens or closes a session. Then the envelope is all of it.
    pub fn is_session_command(command: &[u8]) -> bool {
        matches!(command.first(), Some(&(OPEN_SESSION | CLOSE_SESSION)))
    }

    /// Reads the envelope of an encoded command.
    #[inline(always)]
    pub fn decode(command: &'a [u8]) -> Result<Envelope<'a>, DecodeError> {
        match command {
            // A fast path for most commands: those of the store, whose first byte is below `OPEN_SESSION`,
            // without a session.
            [0..OPEN_SESSION, NO_FLAGS, ..] => Ok(Envelope::Command(None)),
            _ => Envelope::decode_slow(command),
        }
    }

    fn decode_slow(command: &'a [u8]) -> Result<Envelope<'a>, DecodeError> {
        let mut reader = ByteReader::new(command);
        let tag = reader.u8("operation")?;
        if tag == CUSTOM_TAG {
            // Skip the machine's name.
            read_name(&mut reader)?;
        }
        if !Envelope::is_session_command(command) {
            return SessionHeader::decode(&mut reader).map(Envelope::Command);
        }
        let id = match reader.u8("flags")? {
            NO_FLAGS => SessionId::decode(&mut reader)?,
            flags => return Err(reader.invalid("flags", 1, u64::from(flags))),
        };
        let envelope = match tag {
            OPEN_SESSION => Envelope::Open {
                id,
                timeout: read_bounded_timeout(max_session_timeout(id.name), &mut reader)?,
            },
            _ => Envelope::Close(id),
        };
        reader.finish()?;
        Ok(envelope)
    }

    /// The feature level that the cluster needs, so that all nodes can read it.
    pub fn feature_level(&self) -> u32 {
        match self {
            Envelope::Open { timeout, .. } => level_for_timeout(*timeout),
            Envelope::Command(_) | Envelope::Close(_) => 0,
        }
    }

    /// The name of the session that the command belongs to, opens or closes.
    pub fn session_name(&self) -> Option<&'a [u8]> {
        match self {
            Envelope::Command(session) => session.map(|header| header.id.name),
            Envelope::Open { id, .. } | Envelope::Close(id) => Some(id.name),
        }
    }
}

impl<'a> SessionId<'a> {
    /// Appends the command that opens this session.
    pub(crate) fn encode_open(&self, timeout: Option<Duration>, out: &mut impl PutBytes) {
        out.put_slice(&[OPEN_SESSION, NO_FLAGS]);
        self.encode(out);
        put_timeout(timeout, out);
    }

    #[doc(hidden)]
    pub fn encode_close(&self, out: &mut impl PutBytes) {
        out.put_slice(&[CLOSE_SESSION, NO_FLAGS]);
        self.encode(out);
    }

    fn encode(&self, out: &mut impl PutBytes) {
        out.put_short_bytes(self.name);
        out.put_u64_le(self.opened_at.0);
    }

    fn decode(reader: &mut ByteReader<'a>) -> Result<SessionId<'a>, DecodeError> {
        let name = read_session_name(reader)?;
        Ok(SessionId { name, opened_at: LogTime(reader.u64("opening time")?) })
    }
}

impl<'a> SessionHeader<'a> {
    /// Appends the flags, and the session part if there is one.
    #[doc(hidden)]
    pub fn encode(header: Option<&SessionHeader<'_>>, out: &mut impl PutBytes) {
        out.put_u8(if header.is_some() { IN_SESSION } else { NO_FLAGS });
        if let Some(header) = header {
            header.id.encode(out);
            out.put_u64_le(header.number);
            out.put_u64_le(header.lowest);
        }
    }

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
