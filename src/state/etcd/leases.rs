//! The messages with which the gate queries a node about etcd leases. Each lease is implemented as
//! a session.

use bytes::Bytes;

use super::Request;

crate::messages! {
    /// A query for one lease.
    LeaseQuery {
        1 id: i64 [int64],
        /// Whether the response should list the keys attached to the lease.
        2 keys: bool [bool],
    }

    /// The response to a [`LeaseQuery`].
    Lease {
        /// The log time at which the query was evaluated.
        1 log_time: u64 [uint64],
        /// When the lease's session was opened, or `None` if the lease doesn't exist.
        2 opened_at: Option<u64> [uint64, optional],
        /// The TTL that each renewal grants.
        3 timeout_nanos: u64 [uint64],
        /// The remaining TTL, relative to `log_time`.
        4 remaining_nanos: u64 [uint64],
        /// The attached keys, if the query requested them.
        5 keys: Vec<Bytes> [bytes = "bytes", repeated],
        /// The maximum TTL that the cluster grants at its current feature level.
        6 max_ttl_seconds: i64 [int64],
    }
}

impl Request {
    /// Whether the request is a lease query.
    #[must_use]
    pub const fn is_lease_query(&self) -> bool {
        self.lease.is_some() || self.lists_leases
    }
}
