//! What a state machine may know beside its own state.

use std::cell::Cell;
use std::sync::LazyLock;

use raft_model::{Index, LogTime};

use super::state::CommonState;

/// The entry that is being applied; for a query or a snapshot, the last one that was applied. In a
/// command, all of it is the same on every node.
#[derive(Debug)]
pub struct Context<'a> {
    #[doc(hidden)]
    pub common: &'a CommonState,
    pub(super) index: Index,
    pub(super) time: LogTime,
    pub(super) session: Option<&'a [u8]>,
    pub(super) user: Option<&'a str>,
    pub(super) steps: Cell<usize>,
}

impl<'a> Context<'a> {
    pub(super) const fn new(common: &'a CommonState) -> Context<'a> {
        Context {
            common,
            index: common.applied.index,
            time: common.log_time,
            session: None,
            user: None,
            steps: Cell::new(0),
        }
    }

    /// A context with which a unit test calls a machine without a node. It has no user and no session.
    #[must_use]
    pub fn for_test(index: Index, time: LogTime) -> Context<'a> {
        static EMPTY: LazyLock<CommonState> = LazyLock::new(CommonState::default);
        Context { index, time, ..Context::new(&EMPTY) }
    }

    /// The same context [for a test](Context::for_test), with this user.
    #[must_use]
    pub fn with_user(self, user: &'a str) -> Context<'a> {
        Context { user: Some(user), ..self }
    }

    /// The same context [for a test](Context::for_test), with the session of this name.
    #[must_use]
    pub fn with_session(self, name: &'a [u8]) -> Context<'a> {
        Context { session: Some(name), ..self }
    }

    /// The entry's index in the log. No two commands have the same, so it can serve as an id or a
    /// fencing token.
    #[must_use]
    pub const fn index(&self) -> Index {
        self.index
    }

    /// The entry's log time, which comes from its leader's clock and never goes back. Use it in place
    /// of a clock.
    #[must_use]
    pub const fn time(&self) -> LogTime {
        self.time
    }

    /// The user who has sent the command or query, if permissions are in force.
    #[must_use]
    pub const fn user(&self) -> Option<&'a str> {
        self.user
    }

    /// The name of the command's session, if it has one.
    #[must_use]
    pub const fn session(&self) -> Option<&'a [u8]> {
        self.session
    }

    /// Counts work beyond that of a simple command, in steps of a few microseconds. Many steps bring the next
    /// snapshot forward, so that a start has less to replay.
    pub fn count_steps(&self, steps: usize) {
        self.steps.set(self.steps.get().saturating_add(steps));
    }
}
