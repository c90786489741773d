//! Writing to the connections, once in each turn.

use bytes::BytesMut;

use super::parts::timers::Due;
use super::parts::trace::trace_sent;
use super::{STALLED, Server};
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::driver::DriverInput;
use crate::outside::Outside;

/// The data that waits to be written to a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unsent {
    /// Whether the other side is a node, not a client or unknown.
    pub is_node: bool,
    /// Bytes that are sent before all entries.
    pub urgent_bytes: usize,
    /// Bytes of entries and their headers.
    pub entry_bytes: usize,
}

impl<O: Outside> Server<O> {
    /// The waiting data of each connection.
    pub fn unsent(&self) -> impl Iterator<Item = Unsent> {
        self.connections.values().map(|connection| Unsent {
            is_node: connection.stage.is_node(),
            urgent_bytes: connection.out.urgent_bytes(),
            entry_bytes: connection.out.bulk_bytes(),
        })
    }

    /// Queues the whole frames that `encode` appends, to be sent before all entries.
    pub(super) fn send(&mut self, id: ConnectionId, encode: impl FnOnce(&mut BytesMut)) {
        let frames = self.connections.encode(encode);
        let Some(connection) = self.connections.get_mut(id) else { return };
        trace_sent(&self.journal, connection, self.machine.describe, &frames, &[]);
        connection.out.push_urgent(frames);
        self.connections.mark_dirty(id);
    }

    /// Writes to all connections with waiting data.
    pub(super) fn write_dirty(&mut self) {
        self.write_where(|_| true);
    }

    pub(super) fn write_to_nodes(&mut self) {
        self.write_where(ConnectionStage::is_node);
    }

    fn write_where(&mut self, is_chosen: impl Fn(&ConnectionStage) -> bool) {
        let mut dirty = self.connections.take_dirty();
        dirty.retain(|id| {
            let connection = self.connections.get(*id);
            let is_due = connection.is_none_or(|connection| is_chosen(&connection.stage));
            !is_due || self.write(*id)
        });
        self.connections.requeue_dirty(dirty);
    }

    /// Writes once. Returns whether more can be written at once.
    fn write(&mut self, id: ConnectionId) -> bool {
        let Some(connection) = self.connections.get_mut(id) else { return false };
        connection.is_dirty = false;
        if !connection.is_writable || matches!(connection.stage, ConnectionStage::Connecting(_)) {
            return false;
        }
        let written = match connection.write() {
            Ok(written) => written,
            Err(error) => {
                self.close(id, &error.to_string());
                return false;
            }
        };
        let is_empty = connection.is_flushed();
        connection.is_dirty = written.has_more;
        if is_empty && connection.stage == ConnectionStage::Closing {
            self.finish_sending(id);
            return false;
        }
        let waits = !is_empty && !written.has_more;
        if waits && (written.bytes > 0 || !self.deadlines.is_set(Due::Stalled(id))) {
            self.deadlines.set(Due::Stalled(id), self.now + STALLED);
        } else if is_empty {
            self.deadlines.clear(Due::Stalled(id));
        }
        if let ConnectionStage::Client(client) = connection.stage
            && written.bytes > 0
        {
            self.tell_driver(DriverInput::ClientSent { client, bytes: written.bytes });
        }
        written.has_more
    }
}
