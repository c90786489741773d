//! The state of the listening socket, and the bound on connections that haven't sent a hello.

use super::connection_table::ConnectionTable;
use crate::connections::connection::{ConnectionId, ConnectionStage};

/// The most connections that one turn accepts.
pub(crate) const ACCEPTS: usize = 64;

/// The most connections without a hello. A hello may arrive some turns after its connection.
pub(crate) const MAX_BEFORE_HELLO: usize = 4 * ACCEPTS;

pub(crate) struct Listener {
    /// Whether a connection may be waiting to be accepted.
    is_ready: bool,
    /// Connections that hadn't sent a hello when the list was last pruned, and newer ones.
    before_hello: Vec<ConnectionId>,
}

impl Listener {
    pub(crate) const fn new() -> Listener {
        Listener { is_ready: true, before_hello: Vec::new() }
    }

    pub(crate) const fn is_ready(&self) -> bool {
        self.is_ready
    }

    pub(crate) const fn set_ready(&mut self, is_ready: bool) {
        self.is_ready = is_ready;
    }

    pub(crate) fn on_accepted(&mut self, id: ConnectionId) {
        self.before_hello.push(id);
    }

    /// Picks a connection to close if too many have sent no hello, so that they can't keep others out.
    ///
    /// It is a random one. If it were the oldest, none of many clients that come at once would finish
    /// its handshake.
    pub(crate) fn evict<S>(
        &mut self,
        connections: &ConnectionTable<S>,
        random: impl FnOnce() -> u128,
    ) -> Option<ConnectionId> {
        if self.before_hello.len() < MAX_BEFORE_HELLO {
            return None;
        }
        self.before_hello.retain(|id| {
            connections
                .get(*id)
                .is_some_and(|connection| connection.stage == ConnectionStage::Accepted)
        });
        let count = self.before_hello.len();
        (count >= MAX_BEFORE_HELLO)
            .then(|| self.before_hello.swap_remove((random() % count as u128) as usize))
    }
}
