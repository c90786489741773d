//! Commands tagged with the user who sent them, for enforcing session ownership.
//!
//! Ownership is checked at apply time rather than by the leader: when a command arrives, another
//! user's command that opens a session with the same name may be in the log but not yet applied.

use raft_model::{ByteReader, DecodeError, EntryKind, EntryRef, PutBytes};

use super::change::read_name;

/// The feature level from which sessions have owners.
pub const SESSION_OWNERS_FEATURE_LEVEL: u32 = 6;

/// The complete response to a command that uses another user's session. Clients never receive it:
/// the node rejects the request instead.
pub const FOREIGN_SESSION_RESPONSE: &[u8] = &[19];

/// The payload of an [`EntryKind::USER_COMMAND`] entry. Only a leader creates one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct UserCommand<'a> {
    /// Whether a session that the command opens has no owner.
    pub opens_shared: bool,
    /// The user who sent the command.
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

    /// Decodes an entry's payload, leaving the inner command encoded.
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
#[inline(always)]
pub fn extract_command(entry: EntryRef<'_>) -> Option<&[u8]> {
    match entry.kind() {
        EntryKind::COMMAND => Some(entry.payload()),
        EntryKind::USER_COMMAND => Some(UserCommand::decode(entry.payload()).ok()?.command),
        _ => None,
    }
}
