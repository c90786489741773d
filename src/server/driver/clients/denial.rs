//! A *denial* is the rejection of a request for lack of permission.
//!
//! This module formats two messages for each denial: one for the client, and a reason for the audit
//! trail. The audit reason never contains keys, since users who may read events needn't have access
//! to any key.

use std::fmt;

use raft_state::machine::users::AccessRight;
use raft_wire::{FOREIGN_SESSION, PERMISSION_DENIED, UNKNOWN_USER};

/// The length at which a key is truncated in a denial message.
const MAX_DISPLAYED_KEY_BYTES: usize = 64;

/// The placeholder for keys in the audit trail.
const REDACTED_KEY: &str = "(hidden)";

/// Why a client may not make a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Denial {
    /// None of the user's roles permits the action.
    MissingPermission { user: String, action: DeniedAction },
    /// The client isn't authenticated as a user. `advice` explains how to fix that.
    UnknownUser { action: DeniedAction, advice: &'static str },
    /// The request names a session that another user has opened.
    ForeignSession,
    /// The client tried to enable permissions as `user`, but isn't authenticated as that user.
    UnverifiedUser { user: String },
    /// The client tried to enable permissions without TLS, in a cluster that isn't all on its host.
    EnablingWithoutTls,
    /// The executor denied part of the request, and has already reported that in the response.
    Partial { reason: &'static str },
}

/// An action that a client may not perform. Its `Display` output completes the sentence "user ann
/// may not ...".
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DeniedAction {
    Key(AccessRight, DisplayKey),
    /// The range from this key to the end.
    KeysFrom(AccessRight, DisplayKey),
    KeysBetween(AccessRight, DisplayKey, DisplayKey),
    /// Any other action. The description must not contain keys.
    Other(String),
}

/// A key formatted for messages: escaped, quoted, and truncated if it is long.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DisplayKey(String);

impl Denial {
    /// The reason for the audit trail.
    pub(crate) fn audit_reason(&self) -> String {
        match self {
            Denial::MissingPermission { user, action } => {
                format!("user {user} may not {}", action.redacted())
            }
            Denial::UnknownUser { action, advice } => {
                format!("a client that isn't a user may not {}: {advice}", action.redacted())
            }
            Denial::ForeignSession => {
                "the session belongs to another user: use a session of another name".to_owned()
            }
            Denial::UnverifiedUser { user } => format!(
                "the client hasn't shown that it is user {user}; nothing was changed: connect with \
                 the token or certificate of this user, which proves that it works"
            ),
            Denial::EnablingWithoutTls => {
                "permissions need TLS, unless the client and all nodes are \
                 on loopback; nothing was changed: set up TLS first (see `raft-ctl tls --help`), \
                 and connect with it"
                    .to_owned()
            }
            Denial::Partial { reason } => (*reason).to_owned(),
        }
    }
}

/// The message for the client. Clients recognize the kind of denial only by the message's prefix.
impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Denial::MissingPermission { user, action } => {
                write!(f, "{PERMISSION_DENIED}user {user} may not {action}; nothing was done")
            }
            Denial::UnknownUser { action, advice } => {
                write!(f, "{UNKNOWN_USER} may not {action}; nothing was done: {advice}")
            }
            Denial::ForeignSession => f.write_str(FOREIGN_SESSION),
            Denial::UnverifiedUser { .. } | Denial::EnablingWithoutTls | Denial::Partial { .. } => {
                write!(f, "{PERMISSION_DENIED}{}", self.audit_reason())
            }
        }
    }
}

impl DeniedAction {
    fn redacted(&self) -> String {
        match self {
            DeniedAction::Key(right, _) => format!("{} {REDACTED_KEY}", right_verb(*right)),
            DeniedAction::KeysFrom(right, _) => {
                format!("{} the keys from {REDACTED_KEY} on", right_verb(*right))
            }
            DeniedAction::KeysBetween(right, ..) => {
                format!("{} the keys from {REDACTED_KEY}", right_verb(*right))
            }
            DeniedAction::Other(description) => description.clone(),
        }
    }
}

impl fmt::Display for DeniedAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DeniedAction::Key(right, DisplayKey(key)) => write!(f, "{} {key}", right_verb(*right)),
            DeniedAction::KeysFrom(right, DisplayKey(from)) => {
                write!(f, "{} the keys from {from} on", right_verb(*right))
            }
            DeniedAction::KeysBetween(right, DisplayKey(from), DisplayKey(to)) => {
                write!(f, "{} the keys from {from} to {to}", right_verb(*right))
            }
            DeniedAction::Other(description) => f.write_str(description),
        }
    }
}

impl DisplayKey {
    pub(super) fn new(key: &[u8]) -> DisplayKey {
        let prefix = &key[..key.len().min(MAX_DISPLAYED_KEY_BYTES)];
        let ellipsis = if prefix.len() < key.len() { "..." } else { "" };
        DisplayKey(format!("\"{}{ellipsis}\"", prefix.escape_ascii()))
    }
}

pub(super) const fn right_verb(right: AccessRight) -> &'static str {
    match right {
        AccessRight::Read => "read",
        AccessRight::Write => "write",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_appear_in_client_message_but_not_in_audit_reason() {
        let key = || DisplayKey::new(b"a\"b");
        for (action, client_text, audit_text) in [
            (DeniedAction::Key(AccessRight::Write, key()), r#"write "a\"b""#, "write (hidden)"),
            (
                DeniedAction::KeysFrom(AccessRight::Read, key()),
                r#"read the keys from "a\"b" on"#,
                "read the keys from (hidden) on",
            ),
            (
                DeniedAction::KeysBetween(AccessRight::Read, key(), DisplayKey::new(b"c")),
                r#"read the keys from "a\"b" to "c""#,
                "read the keys from (hidden)",
            ),
        ] {
            let denial = Denial::MissingPermission { user: "ann".to_owned(), action };
            let text =
                format!("permission denied: user ann may not {client_text}; nothing was done");
            assert_eq!(denial.to_string(), text);
            assert_eq!(denial.audit_reason(), format!("user ann may not {audit_text}"));
        }
    }
}
