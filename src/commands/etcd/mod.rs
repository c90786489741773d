//! What the calls of etcd's API do to keys, without socket or clock. The gate sends them, and a node
//! executes them: writes at the leader, into [effects](raft_state::kv::Effect), and reads at any node.

mod chunked;
mod executor;
mod leases;
mod range;
mod range_set;
mod txn;
mod validation;

pub use chunked::ChunkedRange;
pub use executor::{ReadLimits, ReadOutcome, WriteLimits, execute, might_return_expired, read};
pub use leases::read_leases;
pub use raft_state::etcd::*;
pub use {executor::response_header, range::to_key_value};

/// The feature level that writes need.
pub const MIN_FEATURE_LEVEL: u32 = 8;
