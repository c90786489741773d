//! Checks the history of the clients: could a correct store have given these answers?
//!
//! The simulation records each request, its answer, and the times of both. At the end it checks
//! them all. The checks know nothing of how the store works:
//!
//! - *Form*: each answer belongs to its request.
//! - *Numbers*: calls with the same number took effect once, with one answer.
//! - *Indexes*: the order of the indexes explains all answers, for all keys together, including
//!   stale reads and scans, and agrees with real time. A history passes exactly if every change
//!   whose answer names no entry can be given a free one, or none if its outcome is unknown, so
//!   that a store that applies the entries one by one gives the same answers.
//! - *Contents*: everything that was acknowledged exists at the end.
//! - *Sums*: a counter is the sum of all additions.
//! - *Real time*: the answers about each key can be put in an order in which each is right, and
//!   none comes before its call or after its return. The indexes only say which order to try first.
//! - *Payments*: transactions form one sequence, are atomic, and took effect once.
//! - *Leaders*: of the clients that want to hold one key with their leases, one at a time does.
//! - *Lifetimes*: log time never gains on the world's clock, so nothing expires early.
//! - *Batches*: Redis commands have the replies that a model gives in the order of the log.
//! - *Revisions*: so have etcd's calls, also at earlier revisions, and polls have exactly the log's changes.
//! - *Gates*: the replies and messages that Redis clients get from gates show each write once, in real time.
//!
//! A write with unknown outcome may take effect at any time from its call on, or never.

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
