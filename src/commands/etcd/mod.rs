//! What the calls of etcd's API do to keys, without socket or clock. The gate sends them, and a node
//! executes them: writes at the leader, into [effects](raft_state::kv::Effect), and reads at any node.

mod check;
mod executor;
mod key_set;
mod leases;
mod parts;
mod range;
mod txn;

pub use executor::{Environment, ReadLimits, ReadOutcome, execute, might_show_expired, read};
pub use leases::read_leases;
pub use parts::RangeParts;
pub use raft_state::etcd::*;
pub use {executor::header_of, range::key_value};

/// The feature level that writes need.
pub const LEVEL: u32 = 8;
