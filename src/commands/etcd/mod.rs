//! What the calls of etcd's API do to keys, without socket or clock. The gate sends them, and a node
//! executes them: writes at the leader, into [effects](crate::kv::Effect), and reads at any node.

mod check;
mod encoded;
mod executor;
mod key_set;
mod leases;
mod limit;
pub mod messages;
mod parts;
pub mod problem;
mod range;
mod request;
mod txn;

pub use executor::{Environment, ReadLimits, ReadOutcome, execute, might_show_expired, read};
pub use leases::{Lease, LeaseQuery, read_leases};
pub use limit::TxnLimit;
pub use parts::RangeParts;
pub use request::{
    Answer, Changes, MAX_REQUEST_BYTES, MAX_SPANS, Poll, QUICK_REQUEST_BYTES, RangeStart, Request,
    Span, lease_of, range_of, session_name,
};
#[cfg(feature = "server")]
pub(crate) use {executor::header_of, range::key_value};

/// The feature level that writes need.
pub const LEVEL: u32 = 8;
