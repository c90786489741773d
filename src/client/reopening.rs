//! When a client may replace its expired session by itself, with a *successor* of the same name.
//!
//! A change is sent again in the successor only if it [was left out](is_left_out). The successor
//! continues the numbers, so a number never stands for two changes. docs/embedding.md has the rules.

use raft_model::LogTime;
use raft_state::kv::{Action, Lifetime, Operation, SessionState, Transaction};

use super::{Failure, Seen, Session};

/// What a change makes depend on the life of its session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Bond {
    /// Nothing. That includes each command of a `SerdeMachine`, which never learns of a session's end.
    None,
    /// Only the state machine knows.
    Opaque,
    /// A key.
    Key,
}

impl Bond {
    pub(super) fn of_operation(operation: &Operation<'_>) -> Bond {
        if operation.lifetime() == Some(Lifetime::Session) { Bond::Key } else { Bond::None }
    }

    pub(super) fn of_transaction(transaction: &Transaction<'_>) -> Bond {
        let binds = |action: Action<'_>| match action {
            // The session that it names may be the client's own.
            Action::PutWithSession { .. } => true,
            Action::Nested(nested) => Bond::of_transaction(&nested) == Bond::Key,
            other => other.lifetime() == Some(Lifetime::Session),
        };
        let mut actions = transaction.actions(true).chain(transaction.actions(false));
        if actions.any(binds) { Bond::Key } else { Bond::None }
    }
}

/// Whether a change has met the end of its session, and none of its attempts can have taken effect.
pub(super) fn is_left_out(failure: &Failure) -> bool {
    matches!(failure, Failure::Refused(_)) && failure.is_by_end_of_session()
}

/// What a client knows about its open session, to decide whether that gets a successor.
#[derive(Default, Debug)]
pub(super) struct Reopening {
    /// The end of the session is final: the program relies on it, or another client has caused it.
    is_forbidden: bool,
    /// How many changes with [`Bond::Key`] may have taken effect.
    key_bonds: u64,
    /// The same for [`Bond::Opaque`].
    opaque_bonds: u64,
    /// Whether a call has failed to tell the program that the opaque bonds are gone.
    is_end_reported: bool,
    /// The opening time of the last successor that was tried. Its answer may have been lost.
    tried_successor: Option<LogTime>,
}

impl Reopening {
    /// For a session that the program has opened. One with a timeout of its own is meant to expire.
    pub(super) fn of(session: &Session) -> Reopening {
        Reopening { is_forbidden: session.has_timeout(), ..Reopening::default() }
    }

    pub(super) const fn forbid(&mut self) {
        self.is_forbidden = true;
    }

    /// Counts a change before it is sent, since its outcome may never be known.
    pub(super) const fn add(&mut self, bond: Bond) {
        match bond {
            Bond::None => {}
            Bond::Opaque => self.opaque_bonds += 1,
            Bond::Key => self.key_bonds += 1,
        }
    }

    /// Undoes [`Reopening::add`] for a change that was left out.
    pub(super) const fn remove(&mut self, bond: Bond) {
        match bond {
            Bond::None => {}
            Bond::Opaque => self.opaque_bonds -= 1,
            Bond::Key => self.key_bonds -= 1,
        }
    }

    /// Whether the client may look for a successor now. If not, it must report the end of the session.
    pub(super) const fn request(&mut self) -> bool {
        if self.opaque_bonds > 0 && !self.is_end_reported {
            self.is_end_reported = true;
            return false;
        }
        !self.is_forbidden && self.key_bonds == 0
    }

    /// The opening time of the successor, given what the cluster remembers under the session's name.
    /// `None` unless the session has expired or was evicted.
    pub(super) fn successor_time(
        &mut self,
        ended: &Session,
        seen: &Seen<Option<SessionState>>,
    ) -> Option<LogTime> {
        match seen.answer {
            None => self.tried_successor = Some(seen.log_time),
            Some(state) if !state.is_closed() && Some(state.opened_at) == self.tried_successor => {}
            // The change has named another session, and only that has ended.
            Some(state) if !state.is_closed() && state.opened_at == ended.opened_at() => {
                return None;
            }
            // A client that closes or replaces a session relies on that to stop its changes.
            Some(_) => {
                self.forbid();
                return None;
            }
        }
        self.tried_successor
    }
}
