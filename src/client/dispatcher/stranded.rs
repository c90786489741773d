//! Leaves *stranded* writes behind at a silent leader that has been replaced. They have no session,
//! so only that node can still report their outcome. The other requests must not wait for it.

use std::io::{Read, Write};
use std::mem::take;

use raft_model::Time;

use super::{DispatchState, Dispatcher, PendingRequest};

impl<T> PendingRequest<T> {
    pub(super) fn must_stay(&self) -> bool {
        self.is_in_flight() && !self.tracker.can_fail_over()
    }
}

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// Moves the connection and the stranded writes to a dispatcher of their own, which the event
    /// loop takes from `stranded`.
    pub(super) fn leave_stranded_writes(&mut self, now: Time) {
        let (options, handshake) = (self.options.clone(), self.handshake.clone());
        let probe = self.stall_detector.probe.clone();
        let mut stranded = Dispatcher::with_probe(options, handshake, self.last_request_id, probe);
        (stranded.requests, self.requests) =
            take(&mut self.requests).into_iter().partition(PendingRequest::must_stay);
        let bytes = stranded.requests.iter().map(|request| request.tracker.request.payload_len());
        stranded.pending_bytes = bytes.sum();
        self.pending_bytes -= stranded.pending_bytes;
        for request in &stranded.requests {
            self.in_flight.remove(&request.tracker.request);
            stranded.in_flight.add(&request.tracker.request);
        }
        stranded.endpoint = self.endpoint.clone();
        stranded.route = self.route.clone();
        stranded.connection = self.connection.take();
        stranded.is_draining = take(&mut self.is_draining);
        stranded.state = DispatchState::Sending;
        stranded.last_request_id = self.last_request_id;
        stranded.last_reply = self.last_reply;
        stranded.schedule_timeout(now);
        self.stranded = Some(Box::new(stranded));
        self.reset_if_idle();
    }
}
