//! Checks the client history: could a correct store have returned these responses?
//!
//! The simulation records each request, its response, and the times of both, and checks them at the
//! end of the run. The checks are independent of the store's implementation:
//!
//! - *Response shape*: each response matches its request.
//! - *Sequence numbers*: calls with the same session sequence number took effect once and got the
//!   same response.
//! - *Indexes*: log index order explains all responses, across all keys and including stale reads
//!   and scans, and is consistent with real time. A history passes if and only if every write whose
//!   response names no log entry can be assigned a free entry (or none, if its outcome is unknown)
//!   such that applying the entries sequentially gives the same responses.
//! - *Final state*: every acknowledged write is reflected in the final state.
//! - *Sums*: a counter equals the sum of its increments.
//! - *Real time*: the operations on each key are linearizable. The indexes only suggest which order
//!   to try first.
//! - *Payments*: transactions are serializable and atomic, and took effect once.
//! - *Leader key*: when clients compete for a key with their leases, only one holds it at a time.
//! - *Expiry*: log time never advances faster than the simulator's clock, so nothing expires early.
//! - *Redis batches*: the replies to Redis commands match those of a model that runs them in log
//!   order.
//! - *etcd*: so do the responses to etcd requests, including reads at past revisions, and polls
//!   return exactly the changes in the log.
//! - *Gates*: the replies and messages that Redis clients receive from gates reflect each write
//!   once, in real-time order.
//!
//! A write with an unknown outcome may take effect at any time after its call, or never.

mod describe;
#[cfg(feature = "store")]
pub(crate) mod etcd_history;
#[cfg(feature = "store")]
mod etcd_model;
mod expiry;
#[cfg(feature = "store")]
pub(crate) mod gates;
mod history;
mod index_bounds;
mod index_order;
mod leader_key;
mod linearizability;
mod model;
mod normalize;
mod payments;
mod placement;
mod records;
#[cfg(feature = "store")]
pub(crate) mod redis_batches;
#[cfg(feature = "store")]
mod redis_model;
mod report;
mod search;
mod sums;
#[cfg(test)]
mod tests;
mod timeline;
mod values;

pub use history::{CallId, Freshness, History, Request, SessionSeq};
pub use leader_key::{LeaderIdentity, LeaderKeyHistory};
pub use payments::{PaymentHistory, build_payment};
pub use report::{CheckKind, CheckReport, HistoryViolation, UndecidedCheck};
