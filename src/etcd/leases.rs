//! What the gate reads about leases. It changes them with the commands of sessions.

use bytes::Bytes;

use crate::machine::sessions::MAX_LEASE_TIMEOUT;

/// The longest lease that etcd grants.
pub const MAX_LEASE_SECONDS: i64 = MAX_LEASE_TIMEOUT.as_secs().cast_signed();

crate::messages! {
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
        3 timeout_nanos: u64 [uint64],
        4 left_nanos: u64 [uint64],
        5 keys: Vec<Bytes> [bytes = "bytes", repeated],
    }
}
