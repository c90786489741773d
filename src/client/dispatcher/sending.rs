//! Puts queued requests on the connection, as far as the node keeps up with them.

use std::io::{Read, Write};

use raft_model::Time;

use super::Dispatcher;
use super::pending_request::InFlightAttempt;

/// Further writes are *held back* while this much is in flight. On a slow link they would time out
/// in the socket, with an unknown outcome.
const MAX_IN_FLIGHT_BYTES: usize = 4 << 20;

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// Starts an attempt for each queued request, by appending it to the connection's output
    /// buffer.
    pub(super) fn write_queued(&mut self, now: Time) {
        self.request_members_if_due(now);
        while let Some(request) = self.requests.get_mut(self.in_flight.count) {
            // Requests are sent in order, so the write limit would delay a later read too.
            let is_over_limit =
                self.in_flight.write_limit.room() == 0 && request.id > self.last_read_id;
            if is_over_limit
                || (self.in_flight.bytes >= MAX_IN_FLIGHT_BYTES
                    && request.tracker.may_be_held_back())
            {
                return self.hold_back_queued();
            }
            // `None` means that the request's deadline has passed.
            let Some(attempt_timeout) = request.tracker.on_connected(now) else {
                self.give_up(self.in_flight.count);
                continue;
            };
            let connection = self.connection.as_mut().expect("the Sending state has a connection");
            let node_timeout = request.tracker.node_timeout(now, attempt_timeout);
            request.tracker.request.write_request(
                &mut connection.channel,
                request.id,
                node_timeout,
            );
            self.in_flight.add(&request.tracker.request);
            request.attempt = Some(InFlightAttempt { sent_at: now, attempt_timeout });
            self.schedule_timeout(now + attempt_timeout);
        }
    }

    /// Gives the unsent requests the earlier deadline of requests to an overloaded node.
    fn hold_back_queued(&mut self) {
        let first_new =
            self.requests.partition_point(|request| request.id <= self.last_held_back_id);
        for index in first_new.max(self.in_flight.count)..self.requests.len() {
            self.requests[index].tracker.on_held_back(&self.endpoint);
            self.schedule_timeout(self.requests[index].tracker.send_deadline());
        }
        self.last_held_back_id = self.last_request_id;
    }
}
