//! Limits the requests of one loop iteration, so that no client starves the others or the peers.

/// The most requests that one turn takes from all clients.
const TURN_REQUESTS: usize = 4096;

/// The most requests that one turn takes from one client.
const CLIENT_REQUESTS: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct RequestBudget {
    left: usize,
    /// The value of `left` at which the current client has used up its share.
    client_floor: usize,
}

impl RequestBudget {
    pub(crate) const fn begin_turn(&mut self) {
        self.left = TURN_REQUESTS;
    }

    pub(crate) const fn begin_client(&mut self) {
        self.client_floor = self.left.saturating_sub(CLIENT_REQUESTS);
    }

    pub(crate) const fn is_exhausted(&self) -> bool {
        self.left == 0
    }

    pub(crate) const fn is_exhausted_for_client(&self) -> bool {
        self.left == self.client_floor
    }

    pub(crate) const fn count_request(&mut self) {
        self.left -= 1;
    }
}
