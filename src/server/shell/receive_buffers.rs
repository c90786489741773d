//! Bounds the clients' receive buffers: large requests share the
//! [`ReceiveBudget`](super::parts::receive_budget::ReceiveBudget), and idle clients give up the
//! buffers that they have grown.

use std::time::Duration;

use super::Server;
use super::parts::timers::TimerKind;
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::io_trait::Io;

/// The time between two checks, while any client has a large or grown buffer. A client that has sent
/// no request for this long is idle.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl<I: Io> Server<I> {
    /// Gives a connection the buffer for its large frame, or lets it wait for its turn. Returns
    /// whether it may be read.
    pub(super) fn reserve_frame(&mut self, id: ConnectionId, frame_bytes: usize) -> bool {
        self.receive_budget.request(id, frame_bytes);
        self.grant_reservations(id);
        self.schedule_buffer_check();
        let Some(connection) = self.connections.get_mut(id) else { return false };
        let is_reserved = self.receive_budget.is_reserved(id);
        if is_reserved {
            connection.reader.allocate_frame();
        } else {
            connection.shrink_receive_buffers();
        }
        is_reserved
    }

    /// A reserved buffer holds a single frame, so it is empty once that has been consumed.
    #[inline]
    pub(super) fn release_consumed_frame(&mut self, id: ConnectionId) {
        if self.receive_budget.is_reserved(id)
            && self.connections.get(id).is_some_and(|it| it.reader.pending_bytes() == 0)
        {
            self.release_frame(id);
        }
    }

    /// Passes a connection's reservation on, or ends its wait for one.
    pub(super) fn release_frame(&mut self, id: ConnectionId) {
        self.receive_budget.release(id);
        self.grant_reservations(id);
    }

    /// Wakes the connections whose turn it is, except for the one that is being handled.
    fn grant_reservations(&mut self, current: ConnectionId) {
        while let Some(id) = self.receive_budget.grant_next(self.now) {
            if id != current {
                self.connections.mark_ready(id);
            }
        }
    }

    pub(super) fn schedule_buffer_check(&mut self) {
        if !self.is_buffer_check_scheduled {
            self.is_buffer_check_scheduled = true;
            self.deadlines.set(TimerKind::BufferCheck, self.now + CHECK_INTERVAL);
        }
    }

    /// Shrinks the buffers of idle clients, and disconnects those whose stalled frames hold up others.
    pub(super) fn check_receive_buffers(&mut self) {
        let (now, budget) = (self.now, &mut self.receive_budget);
        let (mut stalled, mut needs_next_check) = (Vec::new(), false);
        for (id, connection) in self.connections.iter_mut() {
            if budget.is_reserved(*id) {
                needs_next_check = true;
                if connection.is_ready || connection.is_paused {
                    budget.excuse_delay(now, *id);
                } else if budget.check_stall(now, *id, connection.reader.pending_bytes()) {
                    stalled.push(*id);
                }
            } else if let ConnectionStage::Client(_) = connection.stage
                && connection.reader.has_grown()
            {
                let last_request_at = connection.traffic.last_request_at;
                if last_request_at.is_some_and(|time| now.since(time) < CHECK_INTERVAL) {
                    needs_next_check = true;
                } else {
                    connection.shrink_receive_buffers();
                }
            }
        }
        for id in stalled {
            self.close(id, "it has stalled in the middle of a large request, while others wait");
        }
        self.is_buffer_check_scheduled = false;
        if needs_next_check {
            self.schedule_buffer_check();
        }
    }
}
