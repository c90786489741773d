//! The context passed to state machine methods: the only input besides the command or query and the
//! state itself.

use std::cell::Cell;
use std::sync::LazyLock;

use raft_model::{Index, LogTime};

use super::state::CommonState;

/// Describes the entry being applied or, for a query or a snapshot, the last applied entry. For a
/// command, the context is identical on every node.
#[derive(Debug)]
pub struct Context<'a> {
    /// The sessions, users and settings.
    #[doc(hidden)]
    pub common: &'a CommonState,
    pub(super) index: Index,
    pub(super) time: LogTime,
    pub(super) session: Option<&'a [u8]>,
    pub(super) user: Option<&'a str>,
    /// The work reported through `count_steps`.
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

    /// Creates a context for unit-testing a state machine without a node. It has no user and no
    /// session.
    #[must_use]
    pub fn for_test(index: Index, time: LogTime) -> Context<'a> {
        static EMPTY: LazyLock<CommonState> = LazyLock::new(CommonState::default);
        Context { index, time, ..Context::new(&EMPTY) }
    }

    /// Sets the user of a [test context](Context::for_test).
    #[must_use]
    pub fn with_user(self, user: &'a str) -> Context<'a> {
        Context { user: Some(user), ..self }
    }

    /// Sets the session name of a [test context](Context::for_test).
    #[must_use]
    pub fn with_session(self, name: &'a [u8]) -> Context<'a> {
        Context { session: Some(name), ..self }
    }

    /// The entry's log index. It is unique per command, so it can serve as an id or a fencing
    /// token.
    #[must_use]
    pub const fn index(&self) -> Index {
        self.index
    }

    /// The entry's log time, which comes from the leader's clock and never decreases. Use it
    /// instead of the system clock.
    #[must_use]
    pub const fn time(&self) -> LogTime {
        self.time
    }

    /// The user who sent the command or query, if permissions are enabled.
    #[must_use]
    pub const fn user(&self) -> Option<&'a str> {
        self.user
    }

    /// The name of the command's session, if it has one.
    #[must_use]
    pub const fn session(&self) -> Option<&'a [u8]> {
        self.session
    }

    /// Accounts for work beyond that of a simple command, in steps of a few microseconds. A high
    /// count triggers the next snapshot earlier, so that a restart has less to replay.
    pub fn count_steps(&self, steps: usize) {
        self.steps.set(self.steps.get().saturating_add(steps));
    }
}
