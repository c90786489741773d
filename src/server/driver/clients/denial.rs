//! A *denial* is the refusal of a request for lack of a permission.
//!
//! Each has two texts, which are both made here: one for the client, and a reason for the
//! audit trail. The reason names no key, since users who may read events needn't
//! have the right to any key.

use std::fmt;

use raft_state::machine::users::Right;
use raft_wire::{FOREIGN_SESSION, NOT_A_USER, PERMISSION_DENIED};

/// The longest part of a key in a denial, in bytes.
const SHOWN_BYTES: usize = 64;

/// What the audit trail shows in the place of keys.
const HIDDEN: &str = "(hidden)";

/// Why a client may not make a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Denial {
    /// No role of the client's user permits it.
    MissingPermission { user: String, what: Forbidden },
    /// The client isn't a user. `advice` says what it can do about that.
    UnknownUser { what: Forbidden, advice: &'static str },
    /// The request names a session that another user has opened.
    ForeignSession,
    /// The client wants to turn permissions on as this user, but isn't connected as that one.
    UnprovenUser { user: String },
    /// An executor has denied a part of the request, and has told the client so within its answer.
    WithinAnswer { reason: &'static str },
}

/// What a client may not do. Its text continues "user ann may not".
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Forbidden {
    Key(Right, ShownKey),
    /// The range from this key to the end.
    KeysFrom(Right, ShownKey),
    KeysBetween(Right, ShownKey, ShownKey),
    /// Anything else, in words that name no key.
    Other(String),
}

/// A key as a text shows it: escaped, in quotation marks, and cut if it is long.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShownKey(String);

impl Denial {
    /// The reason for the audit trail.
    pub(crate) fn audit_reason(&self) -> String {
        match self {
            Denial::MissingPermission { user, what } => {
                format!("user {user} may not {}", what.without_keys())
            }
            Denial::UnknownUser { what, advice } => {
                format!("a client that isn't a user may not {}: {advice}", what.without_keys())
            }
            Denial::ForeignSession => {
                "the session belongs to another user: use a session of another name".to_owned()
            }
            Denial::UnprovenUser { user } => format!(
                "the client hasn't shown that it is user {user}; nothing was changed: connect with \
                 the token or certificate of this user, which proves that it works"
            ),
            Denial::WithinAnswer { reason } => (*reason).to_owned(),
        }
    }
}

/// The text for the client, which knows the kind of denial only by how this begins.
impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Denial::MissingPermission { user, what } => {
                write!(f, "{PERMISSION_DENIED}user {user} may not {what}; nothing was done")
            }
            Denial::UnknownUser { what, advice } => {
                write!(f, "{NOT_A_USER} may not {what}; nothing was done: {advice}")
            }
            Denial::ForeignSession => f.write_str(FOREIGN_SESSION),
            Denial::UnprovenUser { .. } | Denial::WithinAnswer { .. } => {
                write!(f, "{PERMISSION_DENIED}{}", self.audit_reason())
            }
        }
    }
}

impl Forbidden {
    fn without_keys(&self) -> String {
        match self {
            Forbidden::Key(right, _) => format!("{} {HIDDEN}", verb(*right)),
            Forbidden::KeysFrom(right, _) => format!("{} the keys from {HIDDEN} on", verb(*right)),
            Forbidden::KeysBetween(right, ..) => format!("{} the keys from {HIDDEN}", verb(*right)),
            Forbidden::Other(words) => words.clone(),
        }
    }
}

impl fmt::Display for Forbidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Forbidden::Key(right, ShownKey(key)) => write!(f, "{} {key}", verb(*right)),
            Forbidden::KeysFrom(right, ShownKey(from)) => {
                write!(f, "{} the keys from {from} on", verb(*right))
            }
            Forbidden::KeysBetween(right, ShownKey(from), ShownKey(to)) => {
                write!(f, "{} the keys from {from} to {to}", verb(*right))
            }
            Forbidden::Other(words) => f.write_str(words),
        }
    }
}

impl ShownKey {
    pub(super) fn of(key: &[u8]) -> ShownKey {
        let shown = &key[..key.len().min(SHOWN_BYTES)];
        let more = if shown.len() < key.len() { "..." } else { "" };
        ShownKey(format!("\"{}{more}\"", shown.escape_ascii()))
    }
}

pub(super) const fn verb(right: Right) -> &'static str {
    match right {
        Right::Read => "read",
        Right::Write => "write",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_is_told_the_keys_and_the_audit_trail_is_not() {
        let key = || ShownKey::of(b"a\"b");
        for (what, told, audited) in [
            (Forbidden::Key(Right::Write, key()), r#"write "a\"b""#, "write (hidden)"),
            (
                Forbidden::KeysFrom(Right::Read, key()),
                r#"read the keys from "a\"b" on"#,
                "read the keys from (hidden) on",
            ),
            (
                Forbidden::KeysBetween(Right::Read, key(), ShownKey::of(b"c")),
                r#"read the keys from "a\"b" to "c""#,
                "read the keys from (hidden)",
            ),
        ] {
            let denial = Denial::MissingPermission { user: "ann".to_owned(), what };
            let text = format!("permission denied: user ann may not {told}; nothing was done");
            assert_eq!(denial.to_string(), text);
            assert_eq!(denial.audit_reason(), format!("user ann may not {audited}"));
        }
    }
}
