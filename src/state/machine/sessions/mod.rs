//! Sessions: what makes a command take effect exactly once.

mod activity;
pub(super) mod hash;
mod lease;
mod query;
mod rejection;
mod state;
mod table;

pub use lease::LEASE_PREFIX;
pub(crate) use lease::{MAX_LEASE_TIMEOUT, level_for_timeout, max_session_timeout};
pub use query::{SessionQuery, SessionResponse};
pub use rejection::CommandRejection;
pub use state::{SequenceOutcome, SessionState};
pub use table::SessionDeadline;
pub(crate) use table::{Admission, CLOSED_SEQ, EntryStamp, SessionChange, SessionTable};

/// The size of a session's window. The number of a command must be less than this above the lowest
/// number whose answer the client still waits for.
pub const SESSION_WINDOW: u64 = 1024;

/// How the names of the sessions begin in which `raft-gate` makes the changes of etcd's clients.
pub const GATE_SESSION_PREFIX: &str = "gate-etcd-";

/// The bytes that each remembered answer counts for in addition to its own, see
/// [`Settings::max_answer_bytes`](super::settings::Settings::max_answer_bytes).
pub const CACHED_RESPONSE_OVERHEAD: u64 = 64;

/// The most keys that can belong to one session. A lease of etcd's clients can have 131,072.
pub const MAX_SESSION_KEYS: u32 = 1024;
