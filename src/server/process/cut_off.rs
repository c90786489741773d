//! Cuts an embedded node off from the network, for an application's tests. The node gets no socket
//! events meanwhile, so it neither reads, writes nor accepts, and its peers see only silence.

use std::collections::BTreeMap;

use crate::connections::connection::ConnectionId;
use crate::io_trait::{Io, Readiness};
use crate::shell::Server;

/// The events that the server gets when the node is connected again.
#[derive(Debug, Default)]
pub(super) struct CutOff(BTreeMap<usize, Readiness>);

impl CutOff {
    pub(super) fn start<I: Io>(server: &mut Server<I>) -> CutOff {
        let mut cut_off = CutOff::default();
        for (id, readiness) in server.take_readiness() {
            cut_off.hold_back(id, readiness);
        }
        cut_off
    }

    pub(super) fn hold_back(&mut self, ConnectionId(id): ConnectionId, readiness: Readiness) {
        let held = self.0.entry(id).or_default();
        held.readable |= readiness.readable;
        held.closed |= readiness.closed;
        held.writable |= readiness.writable;
    }

    pub(super) fn end<I: Io>(self, server: &mut Server<I>) {
        server.on_listener_ready();
        for (id, readiness) in self.0 {
            server.on_readiness(ConnectionId(id), readiness);
        }
    }
}
