//! Commands tagged with the user who sent them, for enforcing session ownership.
//!
//! Ownership is checked at apply time rather than by the leader: when a command arrives, another
//! user's command that opens a session with the same name may be in the log but not yet applied.

use raft_model::names::parse_name;
use raft_model::{ByteReader, DecodeError, EntryKind, EntryRef, PutBytes};

use super::read_name;
use crate::machine::command::CLOSE_SESSION;

/// The feature level from which sessions have owners.
pub const SESSION_OWNERS_FEATURE_LEVEL: u32 = 6;

/// The complete response to a command that uses another user's session. Clients never receive it:
/// the node rejects the request instead.
pub const FOREIGN_SESSION_RESPONSE: &[u8] = &[19];

/// The first byte of the entry in which an admin closes a session.
const ADMIN_CLOSE_FLAG: u8 = 2;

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
    /// Whether the user is an admin who closes a session, and so needn't own it.
    pub(crate) is_admin_close: bool,
}

impl<'a> UserCommand<'a> {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(user: &'a str, command: &'a [u8], opens_shared: bool) -> UserCommand<'a> {
        UserCommand { opens_shared, user, command, is_admin_close: false }
    }

    /// Names the admin who sent `command`, which must close a session.
    #[doc(hidden)]
    #[must_use]
    pub const fn admin_close(user: &'a str, command: &'a [u8]) -> UserCommand<'a> {
        UserCommand { opens_shared: false, user, command, is_admin_close: true }
    }

    /// The encoding: a flag (1 byte), user (1 + length), command. The flag is 1 if the command
    /// opens a shared session, 2 if an admin closes a session, and otherwise 0.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(2 + self.user.len() + self.command.len());
        out.push(if self.is_admin_close { ADMIN_CLOSE_FLAG } else { u8::from(self.opens_shared) });
        out.put_short_bytes(self.user.as_bytes());
        out.extend_from_slice(self.command);
        out
    }

    /// Decodes an entry's payload, leaving the inner command encoded.
    #[inline]
    pub fn decode(payload: &'a [u8]) -> Result<UserCommand<'a>, DecodeError> {
        if let Some((flag @ (0 | 1), user, command)) = split_fields(payload)
            && let Some(user) = parse_name(user)
        {
            return Ok(UserCommand::new(user, command, flag == 1));
        }
        UserCommand::decode_with_errors(payload)
    }

    #[cold]
    fn decode_with_errors(payload: &'a [u8]) -> Result<UserCommand<'a>, DecodeError> {
        if let Some((ADMIN_CLOSE_FLAG, user, command @ [CLOSE_SESSION, ..])) = split_fields(payload)
            && let Some(user) = parse_name(user)
        {
            return Ok(UserCommand::admin_close(user, command));
        }
        let mut reader = ByteReader::new(payload);
        let opens_shared = reader.bool("opens a shared session")?;
        let user = read_name(&mut reader)?;
        Ok(UserCommand::new(user, &payload[reader.offset()..], opens_shared))
    }

    /// The owner of a session that the command opens.
    pub(crate) fn session_owner(&self) -> Option<&'a str> {
        (!self.opens_shared).then_some(self.user)
    }
}

/// Splits a [`UserCommand`] without validating its fields.
#[inline(always)]
fn split_fields(payload: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let [flag, user_len, rest @ ..] = payload else { return None };
    let (user, command) = rest.split_at_checked(usize::from(*user_len))?;
    Some((*flag, user, command))
}

/// The encoded command of an entry, if it has one.
#[inline(always)]
pub fn extract_command(entry: EntryRef<'_>) -> Option<&[u8]> {
    match entry.kind() {
        EntryKind::COMMAND => Some(entry.payload()),
        EntryKind::USER_COMMAND => split_fields(entry.payload()).map(|(_, _, command)| command),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_a_session_close_can_skip_the_owner_check() {
        let close = UserCommand::admin_close("ann", &[CLOSE_SESSION, 1]);
        assert_eq!(UserCommand::decode(&close.encode()), Ok(close));
        for command in [&[][..], &[CLOSE_SESSION + 1]] {
            assert!(
                UserCommand::decode(&UserCommand::admin_close("ann", command).encode()).is_err()
            );
        }
    }

    proptest! {
        #[test]
        fn shortcut_agrees_with_the_full_decoder(
            flag in 0..3_u8,
            length in 0..4_u8,
            rest in prop::collection::vec(prop::sample::select(&b"az09_-A/\0\xc3"[..]), 0..5),
        ) {
            let payload = [vec![flag, length], rest].concat();
            prop_assert_eq!(UserCommand::decode(&payload), UserCommand::decode_with_errors(&payload));
        }
    }
}
