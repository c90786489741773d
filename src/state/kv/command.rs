//! Commands: the writes that clients request. Each command is the payload of one log entry.

use std::time::Duration;

use raft_model::{ByteReader, DecodeError, PutBytes};

use super::action::Action;
use super::limits::{MAX_COMMAND_BYTES, read_key};
use super::operation::Operation;
use super::plain_put::PlainPut;
use super::requirements::CommandRequirements;
use super::store::Store;
use super::transaction::Transaction;
use crate::machine::RawMachine;
use crate::machine::command::{
    Envelope, InvalidCommandError, SessionHeader, SessionId, check_size,
};

/// The tag of an encoded transaction. A single-key write uses the tag of its operation.
pub(super) const TRANSACTION_TAG: u8 = 8;

/// A write to the replicated state, borrowed from its encoding.
///
/// ```
/// # mod raft_node { pub use raft_state::kv; }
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
    /// Applies a write operation to one key.
    Change {
        /// The session and sequence number, which make the command take effect exactly once,
        /// however often it is sent.
        session: Option<SessionHeader<'a>>,
        /// The operation to apply.
        operation: Operation<'a>,
    },
    /// Applies a transaction atomically.
    Transact {
        /// The session and sequence number, as for a single-key write.
        session: Option<SessionHeader<'a>>,
        /// The transaction to apply.
        transaction: Transaction<'a>,
    },
    /// Opens a session, replacing any earlier session with the same name. Repeating the command
    /// keeps the session alive.
    OpenSession {
        /// The session to open.
        id: SessionId<'a>,
        /// The idle timeout in log time, from 1 second to 366 days. The timeout in the
        /// [settings](super::Settings) applies instead if it is shorter, or if this is `None`.
        timeout: Option<Duration>,
    },
    /// Closes a session. None of its commands takes effect afterwards, not even one that was sent
    /// earlier.
    CloseSession(SessionId<'a>),
}

/// Checks whether `bytes` from a client may be proposed as a command. A command that passes is
/// applied without error by every replica that supports its [feature
/// level](required_feature_level).
///
/// `max_value_size` is the maximum size, in bytes, that this node accepts for a new value.
#[inline]
pub fn check_command(bytes: &[u8], max_value_size: u64) -> Result<(), InvalidCommandError> {
    check_size("the command", bytes.len(), MAX_COMMAND_BYTES as u64)?;
    if let Some(put) = PlainPut::decode(bytes) {
        return check_size("the value", put.value.len(), max_value_size);
    }
    let (_, requirements) = Command::decode_with_requirements(bytes)?;
    check_size("the value", requirements.max_value_len, max_value_size)
}

/// Validates a command like [`check_command`], and returns the feature level that the cluster must
/// reach before the command may be proposed. It is 0 for a command that the lowest level has.
#[inline]
pub fn required_feature_level(
    bytes: &[u8],
    max_value_size: u64,
) -> Result<u32, InvalidCommandError> {
    check_command(bytes, max_value_size).map(|()| 0)
}

/// Whether a command can set a value and thereby grow the state. Deletions, expiry changes and
/// session commands can't.
#[must_use]
pub fn sets_values(command: &[u8]) -> bool {
    Store::may_grow(command)
}

/// The key of a single-key command. The rest of the command isn't validated.
#[inline(always)]
pub(super) fn peek_key(command: &[u8]) -> Option<&[u8]> {
    let mut reader = ByteReader::new(command);
    reader.u8("operation").ok().filter(|tag| Operation::is_valid_tag(*tag))?;
    SessionHeader::decode(&mut reader).ok()?;
    read_key(&mut reader).ok()
}

impl<'a> Command<'a> {
    /// The command's name in log listings: `put`, `del`, `cas`, `incr`, `ttl`, `txn`,
    /// `session_open` or `session_close`.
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

    /// Appends the encoding to `out`. docs/specs/state-machine.md specifies the format.
    ///
    /// Lengths aren't validated here. An oversized field, or an empty one that must not be empty,
    /// is encoded as is, and [`check_command`] rejects it.
    ///
    /// # Panics
    ///
    /// Panics if a session name is longer than 255 bytes, or if another field is 4 GiB or larger.
    pub fn encode(&self, out: &mut impl PutBytes) {
        match self {
            Command::Change { session, operation } => {
                out.put_u8(operation.tag());
                SessionHeader::encode(session.as_ref(), out);
                operation.encode(out);
            }
            Command::Transact { session, transaction } => {
                out.put_u8(TRANSACTION_TAG);
                SessionHeader::encode(session.as_ref(), out);
                transaction.encode(out);
            }
            Command::OpenSession { id, timeout } => id.encode_open(*timeout, None, out),
            Command::CloseSession(id) => id.encode_close(out),
        }
    }

    /// Decodes the output of [`Command::encode`]. Trailing bytes are an error. A command that opens
    /// a session with a nonce is decoded without the nonce.
    pub fn decode(bytes: &'a [u8]) -> Result<Command<'a>, DecodeError> {
        Command::decode_with_requirements(bytes).map(|(command, _)| command)
    }

    /// Decodes a command, and collects its requirements and its cost in the same pass.
    #[inline(always)]
    pub(super) fn decode_with_requirements(
        bytes: &'a [u8],
    ) -> Result<(Command<'a>, CommandRequirements), DecodeError> {
        let mut requirements = CommandRequirements::default();
        // The commands that open and close sessions are common to all state machines.
        match Envelope::is_session_command(bytes).then(|| Envelope::decode(bytes)).transpose()? {
            Some(Envelope::Open { id, timeout, .. }) => {
                return Ok((Command::OpenSession { id, timeout }, requirements));
            }
            Some(Envelope::Close(id)) => return Ok((Command::CloseSession(id), requirements)),
            _ => {}
        }
        let mut reader = ByteReader::new(bytes);
        let tag = reader.u8("operation")?;
        if !Operation::is_valid_tag(tag) && tag != TRANSACTION_TAG {
            return Err(reader.invalid("operation", 1, u64::from(tag)));
        }
        let session = SessionHeader::decode(&mut reader)?;
        let command = match tag {
            TRANSACTION_TAG => {
                let transaction = Transaction::decode(&mut reader, &mut requirements)?;
                Command::Transact { session, transaction }
            }
            _ => {
                let operation = Operation::decode(tag, &mut reader)?;
                requirements.add_action(&Action::Change(operation));
                Command::Change { session, operation }
            }
        };
        // A command without a session can't attach a key to its own session.
        if session.is_none() && requirements.needs_session {
            return Err(reader.invalid("lifetime", 0, 0));
        }
        reader.finish()?;
        Ok((command, requirements))
    }
}
