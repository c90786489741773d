//! Commands: the changes that clients ask for. Each is the payload of a command entry.

use std::time::Duration;

use super::action::Action;
use super::fields::{MAX_COMMAND_BYTES, put_timeout, read_number, read_session_name, read_timeout};
use super::operation::Operation;
use super::requirements::Requirements;
use super::transaction::Transaction;
use crate::model::{ByteReader, LogTime, Malformed, PutBytes};

const IN_SESSION: u8 = 1;

const TRANSACTION: u8 = 8;
const OPEN_SESSION: u8 = 16;
const CLOSE_SESSION: u8 = 17;

/// A change of the replicated state, borrowed from its encoding.
///
/// ```
/// use raft_node::kv::{Command, Operation};
///
/// let command = Command::Change {
///     session: None,
///     operation: Operation::Put { key: b"user:1", value: b"ann" },
/// };
/// let mut bytes = Vec::new();
/// command.encode(&mut bytes);
/// assert_eq!(Command::decode(&bytes).unwrap(), command);
/// assert_eq!(command.name(), "put");
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Command<'a> {
    /// Changes a key.
    Change {
        /// Makes the command take effect exactly once, however often it is sent.
        session: Option<SessionPart<'a>>,
        /// What is changed.
        operation: Operation<'a>,
    },
    /// Changes several keys together.
    Transact {
        /// As for a change of one key.
        session: Option<SessionPart<'a>>,
        /// What is compared and changed.
        transaction: Transaction<'a>,
    },
    /// Opens a session and replaces an earlier one of the same name. Repeating it keeps the session
    /// alive.
    OpenSession {
        /// The session to open.
        id: SessionId<'a>,
        /// The session expires after this much log time without a command, 1 second to 366 days.
        /// The timeout of the [settings](super::Settings) counts instead if it is shorter, or if
        /// this is `None`.
        timeout: Option<Duration>,
    },
    /// Closes a session: none of its commands takes effect any more, even if it was sent before.
    CloseSession(SessionId<'a>),
}

/// Identifies a session by its name and when it was opened.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SessionId<'a> {
    /// A name of the client's choice, 1 to [`MAX_SESSION_NAME_BYTES`](super::MAX_SESSION_NAME_BYTES) bytes.
    pub name: &'a [u8],
    /// The log time that the cluster told the client when the session began. It is the same in
    /// every command of the session and in every retry.
    pub opened_at: LogTime,
}

/// What makes a command take effect exactly once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionPart<'a> {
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
pub enum Rejected {
    /// They aren't a command, a query or settings that this version can read.
    #[error("{0}; nothing was changed")]
    Malformed(#[from] Malformed),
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

impl Rejected {
    /// Whether the size is the only reason.
    #[must_use]
    pub const fn is_too_large(&self) -> bool {
        matches!(self, Rejected::TooLarge { .. } | Rejected::Malformed(Malformed::TooLarge { .. }))
    }
}

/// Checks whether `bytes` from a client may be proposed as a command. What passes is applied without
/// an error by every replica that supports the command's [feature level](level_of_command).
///
/// `max_value_size` is the most bytes that this node accepts in a new value.
pub fn check_command(bytes: &[u8], max_value_size: u64) -> Result<(), Rejected> {
    level_of_command(bytes, max_value_size).map(|_| ())
}

/// Checks a command as [`check_command`] does, and returns the feature level that the cluster needs
/// before it may be proposed: a member that doesn't support this level can't read it.
pub fn level_of_command(bytes: &[u8], max_value_size: u64) -> Result<u32, Rejected> {
    bounded("the command", bytes.len(), MAX_COMMAND_BYTES as u64)?;
    let (_, required) = Command::read(bytes)?;
    bounded("the value", required.longest_value, max_value_size)?;
    Ok(required.feature_level)
}

/// Whether a command can set a value, and so make the state larger. Deletions, lifetimes and sessions
/// don't.
#[must_use]
pub fn sets_values(command: &[u8]) -> bool {
    Command::read(command).is_ok_and(|(_, required)| required.sets_values)
}

fn bounded(what: &'static str, length: usize, bound: u64) -> Result<(), Rejected> {
    let found = length as u64;
    if found > bound {
        return Err(Rejected::TooLarge { what, found, bound });
    }
    Ok(())
}

impl<'a> Command<'a> {
    /// The command's name in listings of the log: `put`, `del`, `cas`, `incr`, `ttl`, `txn`,
    /// `session_open`, `session_close`.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Command::Change { operation, .. } => match operation {
                Operation::Put { .. } | Operation::PutFor { .. } => "put",
                Operation::Delete { .. } => "del",
                Operation::CompareAndSwap { .. } => "cas",
                Operation::Increment { .. } => "incr",
                Operation::SetLifetime { .. } => "ttl",
            },
            Command::Transact { .. } => "txn",
            Command::OpenSession { .. } => "session_open",
            Command::CloseSession(_) => "session_close",
        }
    }

    /// The name of the session that the command belongs to, opens or closes.
    pub(crate) fn session_name(&self) -> Option<&'a [u8]> {
        match self {
            Command::Change { session, .. } | Command::Transact { session, .. } => {
                session.map(|part| part.id.name)
            }
            Command::OpenSession { id, .. } | Command::CloseSession(id) => Some(id.name),
        }
    }

    /// Appends the encoding to `out`. docs/state-machine.md describes it byte by byte.
    ///
    /// Lengths aren't checked here: a field that is too long, or empty where it mustn't be, is
    /// encoded as it is, and [`check_command`] refuses it.
    ///
    /// # Panics
    ///
    /// If a session's name has more than 255 bytes or another field 4 GiB or more: that has no
    /// encoding.
    pub fn encode(&self, out: &mut impl PutBytes) {
        match self {
            Command::Change { session, operation } => {
                out.put_u8(operation.kind());
                SessionPart::encode(session.as_ref(), out);
                operation.encode(out);
            }
            Command::Transact { session, transaction } => {
                out.put_u8(TRANSACTION);
                SessionPart::encode(session.as_ref(), out);
                transaction.encode(out);
            }
            Command::OpenSession { id, timeout } => {
                encode_session_command(OPEN_SESSION, id, out);
                put_timeout(*timeout, out);
            }
            Command::CloseSession(id) => encode_session_command(CLOSE_SESSION, id, out),
        }
    }

    /// Reads what [`Command::encode`] wrote; nothing may follow it.
    pub fn decode(bytes: &'a [u8]) -> Result<Command<'a>, Malformed> {
        Command::read(bytes).map(|(command, _)| command)
    }

    /// Reads a command and what it requires.
    pub(super) fn read(bytes: &'a [u8]) -> Result<(Command<'a>, Requirements), Malformed> {
        let mut reader = ByteReader::new(bytes);
        let kind = reader.u8("operation")?;
        let is_change = Operation::is_kind(kind) || kind == TRANSACTION;
        if !is_change && !matches!(kind, OPEN_SESSION | CLOSE_SESSION) {
            return Err(reader.invalid("operation", 1, u64::from(kind)));
        }
        let flags = reader.u8("flags")?;
        if flags > IN_SESSION || (!is_change && flags != 0) {
            return Err(reader.invalid("flags", 1, u64::from(flags)));
        }
        let session = match flags {
            IN_SESSION => Some(SessionPart::decode(&mut reader)?),
            _ => None,
        };
        let mut required = Requirements::default();
        let command = match kind {
            OPEN_SESSION => {
                let id = SessionId::decode(&mut reader)?;
                Command::OpenSession { id, timeout: read_timeout(&mut reader)? }
            }
            CLOSE_SESSION => Command::CloseSession(SessionId::decode(&mut reader)?),
            TRANSACTION => {
                let transaction = Transaction::decode(&mut reader, &mut required)?;
                Command::Transact { session, transaction }
            }
            _ => {
                let operation = Operation::decode(kind, &mut reader)?;
                required.add(&Action::Change(operation));
                Command::Change { session, operation }
            }
        };
        if session.is_none() && required.is_in_session {
            return Err(reader.invalid("lifetime", 0, 0));
        }
        reader.finish()?;
        Ok((command, required))
    }
}

fn encode_session_command(kind: u8, id: &SessionId<'_>, out: &mut impl PutBytes) {
    out.put_u8(kind);
    out.put_u8(0);
    id.encode(out);
}

impl<'a> SessionId<'a> {
    fn encode(&self, out: &mut impl PutBytes) {
        out.put_short_bytes(self.name);
        out.put_u64_le(self.opened_at.0);
    }

    fn decode(reader: &mut ByteReader<'a>) -> Result<SessionId<'a>, Malformed> {
        let name = read_session_name(reader)?;
        Ok(SessionId { name, opened_at: LogTime(reader.u64("opening time")?) })
    }
}

impl<'a> SessionPart<'a> {
    /// Appends the flags, and the session part if there is one.
    fn encode(part: Option<&SessionPart<'_>>, out: &mut impl PutBytes) {
        out.put_u8(if part.is_some() { IN_SESSION } else { 0 });
        if let Some(part) = part {
            part.id.encode(out);
            out.put_u64_le(part.number);
            out.put_u64_le(part.lowest);
        }
    }

    fn decode(reader: &mut ByteReader<'a>) -> Result<SessionPart<'a>, Malformed> {
        let id = SessionId::decode(reader)?;
        let number = read_number(reader)?;
        let lowest = reader.u64("lowest number")?;
        if lowest == 0 || lowest > number {
            return Err(reader.invalid("lowest number", 8, lowest));
        }
        Ok(SessionPart { id, number, lowest })
    }
}
