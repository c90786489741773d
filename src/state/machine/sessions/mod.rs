//! Client sessions, which deduplicate retries so that each command takes effect exactly once.

mod activity;
mod budgets;
pub(super) mod hash;
mod lease;
mod query;
mod rejection;
mod state;
mod table;

pub use lease::LEASE_PREFIX;
pub(crate) use lease::{MAX_LEASE_TIMEOUT, feature_level_for_timeout, max_session_timeout};
pub use query::{SessionQuery, SessionResponse};
pub use rejection::CommandRejection;
pub use state::{SequenceOutcome, SessionState};
pub use table::SessionDeadline;
pub(crate) use table::{
    Admission, CLOSED_SEQ, EntryStamp, SessionChange, SessionCursor, SessionTable,
};

/// The size of a session's sequence number window. A command must satisfy
/// `seq < lowest_seq + SESSION_WINDOW`, where `lowest_seq` is the lowest sequence number whose
/// response the client still awaits.
pub const SESSION_WINDOW: u64 = 1024;

/// From this feature level on, the command that opens a session may carry a nonce.
pub(crate) const NONCE_FEATURE_LEVEL: u32 = 12;

/// The name prefix of the sessions in which `raft-gate` performs writes for etcd clients.
pub const GATE_SESSION_PREFIX: &str = "gate-etcd-";

/// The bytes charged for each cached response in addition to its length. See
/// [`Settings::max_answer_bytes`](super::settings::Settings::max_answer_bytes).
pub const CACHED_RESPONSE_OVERHEAD: u64 = 64;

/// The maximum number of keys attached to one session. An etcd lease can have 131,072.
pub const MAX_SESSION_KEYS: u32 = 1024;
