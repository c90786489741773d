//! Flushes queued data to the connections, once per loop iteration.

use bytes::BytesMut;

use super::parts::timers::TimerKind;
use super::parts::trace::trace_sent;
use super::{Server, WRITE_STALL_TIMEOUT};
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::driver::DriverInput;
use crate::io_trait::Io;

/// The amount of data queued for one connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SendQueueStats {
    /// Whether the remote side is a node, as opposed to a client or an unidentified connection.
    pub is_peer: bool,
    /// Bytes that are sent ahead of any queued log entries.
    pub urgent_bytes: usize,
    /// Bytes of entries and their headers.
    pub entry_bytes: usize,
}

impl<I: Io> Server<I> {
    /// Returns the send queue sizes of each connection.
    pub fn send_queue_stats(&self) -> impl Iterator<Item = SendQueueStats> {
        self.connections.values().map(|connection| SendQueueStats {
            is_peer: connection.stage.is_peer(),
            urgent_bytes: connection.send_queue.urgent_bytes(),
            entry_bytes: connection.send_queue.bulk_bytes(),
        })
    }

    /// Queues the complete frames that `encode` appends, ahead of any queued log entries.
    pub(super) fn send(&mut self, id: ConnectionId, encode: impl FnOnce(&mut BytesMut)) {
        let frames = self.connections.encode(encode);
        let Some(connection) = self.connections.get_mut(id) else { return };
        trace_sent(&self.logger, connection, self.machine_type.describe, &frames, &[]);
        connection.send_queue.push_urgent(frames);
        self.connections.mark_dirty(id);
    }

    /// Writes to all connections that have queued data.
    pub(super) fn flush_all(&mut self) {
        self.flush_matching(|_| true);
    }

    pub(super) fn flush_peers(&mut self) {
        self.flush_matching(ConnectionStage::is_peer);
    }

    fn flush_matching(&mut self, predicate: impl Fn(&ConnectionStage) -> bool) {
        let mut dirty = self.connections.take_dirty();
        dirty.retain(|id| {
            let connection = self.connections.get(*id);
            let is_selected = connection.is_none_or(|connection| predicate(&connection.stage));
            !is_selected || self.flush_connection(*id)
        });
        self.connections.requeue_dirty(dirty);
    }

    /// Performs one write. Returns whether more can be written without blocking.
    fn flush_connection(&mut self, id: ConnectionId) -> bool {
        let Some(connection) = self.connections.get_mut(id) else { return false };
        connection.is_dirty = false;
        if !connection.is_writable || matches!(connection.stage, ConnectionStage::Connecting(_)) {
            return false;
        }
        let progress = match connection.write() {
            Ok(progress) => progress,
            Err(error) => {
                self.close(id, &error.to_string());
                return false;
            }
        };
        let is_flushed = connection.is_flushed();
        connection.is_dirty = progress.has_more;
        if is_flushed && connection.stage == ConnectionStage::Closing {
            self.finish_sending(id);
            return false;
        }
        let is_blocked = !is_flushed && !progress.has_more;
        if is_blocked && (progress.bytes > 0 || !self.deadlines.contains(TimerKind::WriteStall(id)))
        {
            self.deadlines.set(TimerKind::WriteStall(id), self.now + WRITE_STALL_TIMEOUT);
        } else if is_flushed {
            self.deadlines.remove(TimerKind::WriteStall(id));
        }
        if let ConnectionStage::Client(client) = connection.stage
            && progress.bytes > 0
        {
            self.notify_driver(DriverInput::RepliesSent { client, bytes: progress.bytes });
        }
        progress.has_more
    }
}
