//! Decides when a client may automatically replace its expired session with a *successor*, a new
//! session with the same name.
//!
//! A write is resent in the successor only if it is [orphaned](is_orphaned_write): rejected because
//! its session ended, and known to have had no effect. The successor continues the sequence
//! numbers, so one number never identifies two writes. See docs/guide/how-to/rust-client.md.

use raft_model::LogTime;
use raft_state::kv::{Action, ExpiryPolicy, Operation, SessionState, Transaction};

use super::open::is_session_taken;
use crate::{ClientError, ReadResponse, Session};

/// The state that a write ties to the lifetime of its session, from the weakest tie to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum SessionDependency {
    /// No state. This includes every command of a `SerdeMachine`, which is never notified when a
    /// session ends.
    None,
    /// Unknown state: only the custom state machine knows.
    Opaque,
    /// A key that expires with a named session, which may be the client's own.
    NamedKey,
    /// A key that expires with the session.
    Key,
}

impl SessionDependency {
    pub(crate) fn from_operation(operation: &Operation<'_>) -> SessionDependency {
        if operation.expiry_policy() == Some(ExpiryPolicy::Session) {
            SessionDependency::Key
        } else {
            SessionDependency::None
        }
    }

    pub(crate) fn from_transaction(transaction: &Transaction<'_>) -> SessionDependency {
        let dependency = |action: Action<'_>| match action {
            Action::PutWithSession { .. } => SessionDependency::NamedKey,
            Action::Nested(nested) => SessionDependency::from_transaction(&nested),
            other if other.expiry_policy() == Some(ExpiryPolicy::Session) => SessionDependency::Key,
            _ => SessionDependency::None,
        };
        // Check both branches of the transaction.
        let actions = transaction.actions(true).chain(transaction.actions(false));
        actions.map(dependency).max().unwrap_or(SessionDependency::None)
    }

    /// Checks a write for which the application has opened no session.
    pub(crate) fn check_without_session(self) -> Result<(), ClientError> {
        if self != SessionDependency::Key {
            return Ok(());
        }
        let text = "`ExpiryPolicy::Session` needs a session: call `open_session` first";
        Err(ClientError::invalid_request(text.to_owned()))
    }
}

/// Whether a write failed because its session ended, and none of its attempts can have taken
/// effect.
pub(crate) fn is_orphaned_write(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(_)) && error.is_session_ended()
}

/// Tracks what depends on the open session, to decide whether it may be reopened.
#[derive(Default, Debug)]
pub(crate) struct ReopenState {
    /// Whether the end of the session is final, because the application relies on it or another
    /// client caused it.
    is_disabled: bool,
    /// The number of writes that may have attached a key.
    key_dependency_count: u64,
    /// The number of writes with [`SessionDependency::Opaque`] that may have taken effect.
    opaque_dependency_count: u64,
    /// Whether a call has already returned an error to notify the application that the opaque state
    /// is gone.
    is_end_reported: bool,
    /// The opening time of the last successor that the client tried to open. The response may have
    /// been lost.
    attempted_successor: Option<LogTime>,
    /// The nonce of all attempts to open a successor.
    successor_nonce: Option<u64>,
}

impl ReopenState {
    /// Creates the state for a session that the application opened. A session with an explicit
    /// timeout is meant to expire, so it isn't reopened.
    pub(crate) fn for_session(session: &Session) -> ReopenState {
        ReopenState { is_disabled: session.has_timeout(), ..ReopenState::default() }
    }

    pub(crate) const fn disable(&mut self) {
        self.is_disabled = true;
    }

    /// Counts a write. Call this before sending it, since its outcome may never be known.
    pub(crate) const fn add_dependency(&mut self, dependency: SessionDependency) {
        match dependency {
            SessionDependency::None => {}
            SessionDependency::Opaque => self.opaque_dependency_count += 1,
            SessionDependency::NamedKey | SessionDependency::Key => self.key_dependency_count += 1,
        }
    }

    /// Undoes [`ReopenState::add_dependency`] for an orphaned write.
    pub(crate) const fn remove_dependency(&mut self, dependency: SessionDependency) {
        match dependency {
            SessionDependency::None => {}
            SessionDependency::Opaque => self.opaque_dependency_count -= 1,
            SessionDependency::NamedKey | SessionDependency::Key => self.key_dependency_count -= 1,
        }
    }

    /// Returns whether the client may try to open a successor now. If not, the client must report
    /// the end of the session.
    pub(crate) const fn try_start_reopen(&mut self) -> bool {
        if self.opaque_dependency_count > 0 && !self.is_end_reported {
            self.is_end_reported = true;
            return false;
        }
        !self.is_disabled && self.key_dependency_count == 0
    }

    /// Returns the opening time for the successor, given the cluster's current state for the
    /// session's name. Returns `None` unless the session has expired or was evicted.
    pub(crate) fn successor_opened_at(
        &mut self,
        old_session: &Session,
        response: &ReadResponse<Option<SessionState>>,
    ) -> Option<LogTime> {
        match response.answer {
            None => self.attempted_successor = Some(response.log_time),
            // An earlier attempt has opened the successor, but its response was lost.
            Some(state)
                if !state.is_closed() && Some(state.opened_at) == self.attempted_successor => {}
            // The write referred to another session, and only that one has ended.
            Some(state) if !state.is_closed() && state.opened_at == old_session.opened_at() => {
                return None;
            }
            // A client that closes or replaces a session relies on that to fence the session's
            // writes.
            Some(_) => {
                self.disable();
                return None;
            }
        }
        self.attempted_successor
    }

    pub(crate) fn successor_nonce(&mut self) -> u64 {
        *self.successor_nonce.get_or_insert_with(rand::random)
    }

    /// Records a failure to open `successor`. If another client has opened it first, that client
    /// has replaced the session.
    pub(crate) fn on_reopen_failed(&mut self, successor: &Session, error: &ClientError) {
        self.is_disabled |= is_session_taken(error, successor);
    }
}
