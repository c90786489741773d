//! The messages of lease queries.

use bytes::Bytes;

use super::Request;

crate::messages! {
    /// A question about one lease.
    LeaseQuery {
        1 id: i64 [int64],
        /// Whether the answer has the lease's keys.
        2 keys: bool [bool],
    }

    /// The answer to a [`LeaseQuery`].
    Lease {
        /// The log time of the answer.
        1 log_time: u64 [uint64],
        /// The opening time of its session, if there is such a lease.
        2 opened_at: Option<u64> [uint64, optional],
        /// The time to live that each renewal grants.
        3 timeout_nanos: u64 [uint64],
        /// The time until it expires, counted from `log_time`.
        4 remaining_nanos: u64 [uint64],
        5 keys: Vec<Bytes> [bytes = "bytes", repeated],
        /// The longest lease that the cluster grants at its feature level.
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
