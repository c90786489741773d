//! A command together with the user who has sent it, and the sessions that this user may not use.
//!
//! The state machine decides that, and not the leader: when a command arrives, another user's opening
//! of the same name may be in the log and not applied yet.

use raft_model::{ByteReader, DecodeError, EntryKind, EntryRef, PutBytes};

use super::change::read_name;

/// The feature level from which sessions have owners.
pub const SESSION_OWNERS_LEVEL: u32 = 6;

/// The whole answer to a command that uses another user's session. No client gets it: the node
/// refuses the request instead.
pub const FOREIGN_SESSION_RESPONSE: &[u8] = &[19];

/// The payload of an entry of the kind [`EntryKind::USER_COMMAND`]. Only a leader makes one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct UserCommand<'a> {
    /// Whether a session that the command opens has no owner.
    pub opens_shared: bool,
    /// The user who has sent the command.
    pub user: &'a str,
    /// The encoded command, as the client sent it.
    pub command: &'a [u8],
}

impl<'a> UserCommand<'a> {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(user: &'a str, command: &'a [u8], opens_shared: bool) -> UserCommand<'a> {
        UserCommand { opens_shared, user, command }
    }

    /// The encoding: whether it opens a shared session (1 byte), user (1 + length), command.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(2 + self.user.len() + self.command.len());
        out.put_bool(self.opens_shared);
        out.put_short_bytes(self.user.as_bytes());
        out.extend_from_slice(self.command);
        out
    }

    /// Reads the payload of an entry, except for the command itself.
    pub fn decode(payload: &'a [u8]) -> Result<UserCommand<'a>, DecodeError> {
        let mut reader = ByteReader::new(payload);
        let opens_shared = reader.bool("opens a shared session")?;
        let user = read_name(&mut reader)?;
        Ok(UserCommand { opens_shared, user, command: &payload[reader.offset()..] })
    }

    /// The owner of a session that the command opens.
    pub(crate) fn session_owner(&self) -> Option<&'a str> {
        (!self.opens_shared).then_some(self.user)
    }
}

/// The encoded command of an entry, if it has one.
pub fn extract_command(entry: EntryRef<'_>) -> Option<&[u8]> {
    match entry.kind() {
        EntryKind::COMMAND => Some(entry.payload()),
        EntryKind::USER_COMMAND => Some(UserCommand::decode(entry.payload()).ok()?.command),
        _ => None,
    }
}
