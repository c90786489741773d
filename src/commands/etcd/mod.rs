//! The semantics of the etcd API, without I/O or clocks.
//!
//! The gate forwards requests to a node. The leader executes writes and turns them into
//! [effects](raft_state::kv::Effect), the primitive writes that are replicated. Any node can serve
//! reads.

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
