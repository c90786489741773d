//! Commands: the changes that clients ask for. Each is the payload of a command entry.

use std::time::Duration;

use raft_model::{ByteReader, DecodeError, PutBytes};

use super::action::Action;
use super::limits::MAX_COMMAND_BYTES;
use super::operation::Operation;
use super::requirements::CommandRequirements;
use super::store::Store;
use super::transaction::Transaction;
use crate::machine::NativeMachine;
use crate::machine::command::{
    Envelope, InvalidCommandError, SessionHeader, SessionId, check_size,
};

const TRANSACTION: u8 = 8;

/// A change of the replicated state, borrowed from its encoding.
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
    /// Changes a key.
    Change {
        /// Makes the command take effect exactly once, however often it is sent.
        session: Option<SessionHeader<'a>>,
        /// What is changed.
        operation: Operation<'a>,
    },
    /// Changes several keys together.
    Transact {
        /// As for a change of one key.
        session: Option<SessionHeader<'a>>,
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

/// Checks whether `bytes` from a client may be proposed as a command. What passes is applied without
/// an error by every replica that supports the command's [feature level](required_feature_level).
///
/// `max_value_size` is the most bytes that this node accepts in a new value.
pub fn check_command(bytes: &[u8], max_value_size: u64) -> Result<(), InvalidCommandError> {
    required_feature_level(bytes, max_value_size).map(|_| ())
}

/// Checks a command as [`check_command`] does, and returns the feature level that the cluster needs
/// before it may be proposed: a member that doesn't support this level can't read it.
pub fn required_feature_level(
    bytes: &[u8],
    max_value_size: u64,
) -> Result<u32, InvalidCommandError> {
    check_size("the command", bytes.len(), MAX_COMMAND_BYTES as u64)?;
    let (_, requirements) = Command::decode_with_requirements(bytes)?;
    check_size("the value", requirements.max_value_len, max_value_size)?;
    Ok(requirements.feature_level)
}

/// Whether a command can set a value, and so make the state larger. Deletions, lifetimes and sessions
/// don't.
#[must_use]
pub fn sets_values(command: &[u8]) -> bool {
    Store::may_grow(command)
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
                out.put_u8(operation.tag());
                SessionHeader::encode(session.as_ref(), out);
                operation.encode(out);
            }
            Command::Transact { session, transaction } => {
                out.put_u8(TRANSACTION);
                SessionHeader::encode(session.as_ref(), out);
                transaction.encode(out);
            }
            Command::OpenSession { id, timeout } => id.encode_open(*timeout, out),
            Command::CloseSession(id) => id.encode_close(out),
        }
    }

    /// Reads what [`Command::encode`] wrote; nothing may follow it.
    pub fn decode(bytes: &'a [u8]) -> Result<Command<'a>, DecodeError> {
        Command::decode_with_requirements(bytes).map(|(command, _)| command)
    }

    #[inline(always)]
    pub(super) fn decode_with_requirements(
        bytes: &'a [u8],
    ) -> Result<(Command<'a>, CommandRequirements), DecodeError> {
        let mut requirements = CommandRequirements::default();
        match Envelope::is_session_command(bytes).then(|| Envelope::decode(bytes)).transpose()? {
            Some(envelope @ Envelope::Open { id, timeout }) => {
                requirements.feature_level = envelope.feature_level();
                return Ok((Command::OpenSession { id, timeout }, requirements));
            }
            Some(Envelope::Close(id)) => return Ok((Command::CloseSession(id), requirements)),
            _ => {}
        }
        let mut reader = ByteReader::new(bytes);
        let tag = reader.u8("operation")?;
        if !Operation::is_valid_tag(tag) && tag != TRANSACTION {
            return Err(reader.invalid("operation", 1, u64::from(tag)));
        }
        let session = SessionHeader::decode(&mut reader)?;
        let command = match tag {
            TRANSACTION => {
                let transaction = Transaction::decode(&mut reader, &mut requirements)?;
                Command::Transact { session, transaction }
            }
            _ => {
                let operation = Operation::decode(tag, &mut reader)?;
                requirements.add_action(&Action::Change(operation));
                Command::Change { session, operation }
            }
        };
        if session.is_none() && requirements.needs_session {
            return Err(reader.invalid("lifetime", 0, 0));
        }
        reader.finish()?;
        Ok((command, requirements))
    }
}
