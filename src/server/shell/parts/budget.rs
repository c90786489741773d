//! Limits the requests processed per loop iteration, so that no client starves other clients or
//! peers.

/// The maximum number of requests per iteration, across all clients.
const MAX_REQUESTS_PER_ITERATION: usize = 4096;

/// The maximum number of requests per iteration from one client.
const MAX_REQUESTS_PER_CLIENT: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct RequestBudget {
    remaining_requests: usize,
    /// The value of `remaining_requests` at which the current client has used up its share.
    client_floor: usize,
}

impl RequestBudget {
    pub(crate) const fn start_iteration(&mut self) {
        self.remaining_requests = MAX_REQUESTS_PER_ITERATION;
    }

    pub(crate) const fn start_client(&mut self) {
        self.client_floor = self.remaining_requests.saturating_sub(MAX_REQUESTS_PER_CLIENT);
    }

    pub(crate) const fn is_exhausted(&self) -> bool {
        self.remaining_requests == 0
    }

    pub(crate) const fn is_exhausted_for_client(&self) -> bool {
        self.remaining_requests == self.client_floor
    }

    pub(crate) const fn remaining_for_client(&self) -> usize {
        self.remaining_requests - self.client_floor
    }

    pub(crate) const fn count_requests(&mut self, count: usize) {
        self.remaining_requests -= count;
    }
}
