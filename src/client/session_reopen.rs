//! When a client may replace its expired session by itself, with a *successor* of the same name.
//!
//! A change is sent again in the successor only if it [was left out](is_orphaned_write). The successor
//! continues the numbers, so a number never stands for two changes. docs/embedding.md has the rules.

use raft_model::LogTime;
use raft_state::kv::{Action, ExpiryPolicy, Operation, SessionState, Transaction};

use super::{ClientError, ReadResponse, Session};

/// What a change makes depend on the life of its session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SessionDependency {
    /// Nothing. That includes each command of a `SerdeMachine`, which never learns of a session's end.
    None,
    /// Only the state machine knows.
    Opaque,
    /// A key.
    Key,
}

impl SessionDependency {
    pub(super) fn from_operation(operation: &Operation<'_>) -> SessionDependency {
        if operation.expiry_policy() == Some(ExpiryPolicy::Session) {
            SessionDependency::Key
        } else {
            SessionDependency::None
        }
    }

    pub(super) fn from_transaction(transaction: &Transaction<'_>) -> SessionDependency {
        let attaches_key = |action: Action<'_>| match action {
            // The session that it names may be the client's own.
            Action::PutWithSession { .. } => true,
            Action::Nested(nested) => {
                SessionDependency::from_transaction(&nested) == SessionDependency::Key
            }
            other => other.expiry_policy() == Some(ExpiryPolicy::Session),
        };
        let mut actions = transaction.actions(true).chain(transaction.actions(false));
        if actions.any(attaches_key) { SessionDependency::Key } else { SessionDependency::None }
    }
}

/// Whether a change has met the end of its session, and none of its attempts can have taken effect.
pub(super) fn is_orphaned_write(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(_)) && error.is_session_ended()
}

/// What a client knows about its open session, to decide whether that gets a successor.
#[derive(Default, Debug)]
pub(super) struct ReopenState {
    /// The end of the session is final: the program relies on it, or another client has caused it.
    is_disabled: bool,
    /// How many changes with [`SessionDependency::Key`] may have taken effect.
    key_dependencies: u64,
    /// The same for [`SessionDependency::Opaque`].
    opaque_dependencies: u64,
    /// Whether a call has failed to tell the program that the opaque bonds are gone.
    is_end_reported: bool,
    /// The opening time of the last successor that was tried. Its answer may have been lost.
    attempted_successor: Option<LogTime>,
}

impl ReopenState {
    /// For a session that the program has opened. One with a timeout of its own is meant to expire.
    pub(super) fn for_session(session: &Session) -> ReopenState {
        ReopenState { is_disabled: session.has_timeout(), ..ReopenState::default() }
    }

    pub(super) const fn disable(&mut self) {
        self.is_disabled = true;
    }

    /// Counts a change before it is sent, since its outcome may never be known.
    pub(super) const fn add_dependency(&mut self, dependency: SessionDependency) {
        match dependency {
            SessionDependency::None => {}
            SessionDependency::Opaque => self.opaque_dependencies += 1,
            SessionDependency::Key => self.key_dependencies += 1,
        }
    }

    /// Undoes [`ReopenState::add_dependency`] for a change that was left out.
    pub(super) const fn remove_dependency(&mut self, dependency: SessionDependency) {
        match dependency {
            SessionDependency::None => {}
            SessionDependency::Opaque => self.opaque_dependencies -= 1,
            SessionDependency::Key => self.key_dependencies -= 1,
        }
    }

    /// Whether the client may look for a successor now. If not, it must report the end of the session.
    pub(super) const fn try_start(&mut self) -> bool {
        if self.opaque_dependencies > 0 && !self.is_end_reported {
            self.is_end_reported = true;
            return false;
        }
        !self.is_disabled && self.key_dependencies == 0
    }

    /// The opening time of the successor, given what the cluster remembers under the session's name.
    /// `None` unless the session has expired or was evicted.
    pub(super) fn successor_opened_at(
        &mut self,
        old_session: &Session,
        response: &ReadResponse<Option<SessionState>>,
    ) -> Option<LogTime> {
        match response.answer {
            None => self.attempted_successor = Some(response.log_time),
            Some(state)
                if !state.is_closed() && Some(state.opened_at) == self.attempted_successor => {}
            // The change has named another session, and only that has ended.
            Some(state) if !state.is_closed() && state.opened_at == old_session.opened_at() => {
                return None;
            }
            // A client that closes or replaces a session relies on that to stop its changes.
            Some(_) => {
                self.disable();
                return None;
            }
        }
        self.attempted_successor
    }
}
