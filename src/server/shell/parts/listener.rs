//! The state of the listening socket, and the limit on accepted connections that haven't sent their
//! hello yet.

use raft_model::Time;

use super::connection_table::ConnectionTable;
use crate::connections::connection::{ConnectionId, ConnectionStage};

/// The maximum number of connections accepted per loop iteration.
pub(crate) const MAX_ACCEPTS_PER_ITERATION: usize = 64;

/// The maximum number of connections that haven't sent a hello. A hello may arrive several
/// iterations after the accept.
pub(crate) const MAX_PENDING_HANDSHAKES: usize = 4 * MAX_ACCEPTS_PER_ITERATION;

pub(crate) struct ListenerState {
    /// Whether a connection may be waiting to be accepted.
    is_ready: bool,
    /// Connections that hadn't sent a hello when the list was last pruned, and newer ones.
    pending_handshakes: Vec<ConnectionId>,
    /// The start of the previous loop iteration.
    previous_iteration: Time,
    /// No connection that is waiting to be accepted has arrived before this time.
    empty_at: Time,
}

impl ListenerState {
    pub(crate) const fn new() -> ListenerState {
        ListenerState {
            is_ready: true,
            pending_handshakes: Vec::new(),
            previous_iteration: Time::ZERO,
            empty_at: Time::ZERO,
        }
    }

    pub(crate) const fn is_ready(&self) -> bool {
        self.is_ready
    }

    pub(crate) const fn set_ready(&mut self, is_ready: bool) {
        self.is_ready = is_ready;
    }

    /// The earliest time at which the next accepted connection may have arrived.
    pub(crate) const fn empty_at(&self) -> Time {
        self.empty_at
    }

    /// Ends the loop iteration that started at `now`. `is_backing_off` is set if connections are
    /// left waiting for lack of resources.
    pub(crate) const fn finish_iteration(&mut self, now: Time, is_backing_off: bool) {
        // The process may have been paused between the poll and the clock reading `now`.
        if !self.is_ready && !is_backing_off {
            self.empty_at = self.previous_iteration;
        }
        self.previous_iteration = now;
    }

    pub(crate) fn on_accepted(&mut self, id: ConnectionId) {
        self.pending_handshakes.push(id);
    }

    /// Picks a connection to close if too many handshakes are pending, so that idle connections
    /// can't lock out others.
    ///
    /// The choice is random. If the oldest were evicted, no client in a large burst would finish
    /// its handshake.
    pub(crate) fn pick_eviction_victim<S>(
        &mut self,
        connections: &ConnectionTable<S>,
        random: impl FnOnce() -> u128,
    ) -> Option<ConnectionId> {
        if self.pending_handshakes.len() < MAX_PENDING_HANDSHAKES {
            return None;
        }
        self.pending_handshakes.retain(|id| {
            connections
                .get(*id)
                .is_some_and(|connection| connection.stage == ConnectionStage::Accepted)
        });
        let count = self.pending_handshakes.len();
        (count >= MAX_PENDING_HANDSHAKES)
            .then(|| self.pending_handshakes.swap_remove((random() % count as u128) as usize))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn connection_may_have_waited_through_a_pause_or_a_backoff() {
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        let mut listener = ListenerState::new();
        listener.set_ready(false);
        // The poll returns nothing at 2 s, and the process is paused until 60 s.
        [1, 2, 60].into_iter().for_each(|now| listener.finish_iteration(at(now), false));
        assert_eq!(listener.empty_at(), at(2));
        [61, 62].into_iter().for_each(|now| listener.finish_iteration(at(now), true));
        listener.set_ready(true);
        listener.finish_iteration(at(63), false);
        assert_eq!(listener.empty_at(), at(2));
        listener.set_ready(false);
        listener.finish_iteration(at(64), false);
        assert_eq!(listener.empty_at(), at(63));
    }
}
