//! Counts the requests that await a reply.

use super::WriteLimit;
use crate::ClientRequest;

#[derive(Default, Debug)]
pub(crate) struct InFlight {
    /// In the `Sending` state, these requests are a prefix of the dispatcher's queue.
    pub(crate) count: usize,
    /// The total length of their commands and queries.
    pub(super) bytes: usize,
    pub(super) write_limit: WriteLimit,
}

impl InFlight {
    pub(super) fn add(&mut self, request: &ClientRequest) {
        self.count += 1;
        self.bytes += request.payload_len();
        if request.is_write() {
            self.write_limit.on_sent();
        }
    }

    pub(super) fn remove(&mut self, request: &ClientRequest) {
        self.count -= 1;
        self.bytes -= request.payload_len();
        if request.is_write() {
            self.write_limit.on_finished();
        }
    }
}
