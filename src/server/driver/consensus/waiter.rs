//! A client request that the driver has yet to respond to.

use std::time::Duration;

use raft_model::Time;

use super::NodeLimits;
use super::output::ClientId;

/// The longest timeout that a request can set.
const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(3600);

/// A client request that is waiting for its response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Waiter {
    pub(crate) client: ClientId,
    /// The id that the client assigned to the request.
    pub(crate) request_id: u64,
    pub(crate) received_at: Time,
    pub(crate) deadline: Time,
}

impl Waiter {
    /// `timeout_ms` is the request's timeout, or 0 for the default.
    #[inline]
    pub(crate) fn new(
        client: ClientId,
        request_id: u64,
        timeout_ms: u32,
        now: Time,
        limits: &NodeLimits,
    ) -> Waiter {
        let timeout = match timeout_ms {
            0 => limits.request_timeout,
            millis => Duration::from_millis(u64::from(millis)).min(MAX_REQUEST_TIMEOUT),
        };
        Waiter { client, request_id, received_at: now, deadline: now + timeout }
    }
}
