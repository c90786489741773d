//! The state of the listening socket, and the limit on accepted connections that haven't sent their
//! hello (the handshake message) yet.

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
}

impl ListenerState {
    pub(crate) const fn new() -> ListenerState {
        ListenerState { is_ready: true, pending_handshakes: Vec::new() }
    }

    pub(crate) const fn is_ready(&self) -> bool {
        self.is_ready
    }

    pub(crate) const fn set_ready(&mut self, is_ready: bool) {
        self.is_ready = is_ready;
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
