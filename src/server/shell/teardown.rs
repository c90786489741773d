//! Closing connections, at once or after their last frames, and at which level that is logged.

use std::io::Read;
use std::time::Duration;
use std::{io, mem};

use log::Level;
use raft_model::{NodeId, Time};
use raft_wire::{WireError, encode_goodbye};

use super::Server;
use super::parts::timers::Due;
use crate::connections::connection::{Callee, ConnectionId, ConnectionStage};
use crate::connections::handshake::Relation;
use crate::driver::{ClientId, DriverInput};
use crate::outside::Outside;

/// How long the last frames may take to be sent and read.
const CLOSING_TIMEOUT: Duration = Duration::from_secs(1);

/// The same after a client's invalid frame. The client may read nothing until it has sent its whole pipeline.
const PIPELINE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long after its start a node doesn't warn that others can't be reached: they may be starting
/// too.
const STARTING: Duration = Duration::from_secs(3);

/// The most bytes that a refused connection may still send. They are read and discarded.
const DROPPED_BYTES: usize = 1 << 20;

impl<O: Outside> Server<O> {
    /// Closes a connection at once. Logs a warning unless that was to be expected.
    pub(super) fn close(&mut self, id: ConnectionId, reason: &str) {
        let level = if self.is_end_expected(id) { Level::Debug } else { Level::Warn };
        self.close_at(level, id, reason);
    }

    /// Whether connections like this one are expected to end now: the node is shutting down, or the
    /// cluster is forming. In that case other events say which nodes this one waits for.
    fn is_end_expected(&self, id: ConnectionId) -> bool {
        let Some(connection) = self.connections.get(id) else { return true };
        let is_about_forming = match connection.stage {
            // No other event says whether the address given with `--join` leads to the cluster.
            ConnectionStage::Connecting(Callee::Contact)
            | ConnectionStage::Calling(Callee::Contact) => false,
            ConnectionStage::Connecting(_) | ConnectionStage::Calling(_) => self.is_starting(),
            ConnectionStage::Node { relation, .. } => relation == Relation::Bootstrapping,
            ConnectionStage::Accepted | ConnectionStage::Client(_) | ConnectionStage::Closing => {
                false
            }
        };
        is_about_forming || self.is_stopping()
    }

    /// Whether the other nodes may still be starting.
    fn is_starting(&self) -> bool {
        !self.phase.is_serving() || self.now < Time::ZERO + STARTING
    }

    /// Closes a connection at once. If it was to a node, logs that at this level.
    pub(super) fn close_at(&mut self, level: Level, id: ConnectionId, reason: &str) {
        let Some(mut connection) = self.connections.remove(id) else { return };
        self.outside.deregister(&mut connection.stream);
        for due in [
            Due::Hello(id),
            Due::Closing(id),
            Due::Stalled(id),
            Due::Encrypting(id),
            Due::Probe(id),
        ] {
            self.deadlines.clear(due);
        }
        let remote = connection.remote;
        match connection.stage {
            ConnectionStage::Connecting(callee) | ConnectionStage::Calling(callee) => {
                self.journal.dropped(level, self.now, Some(remote), callee.node(), reason);
                self.calls.ended(id, self.now);
                self.note_missing(callee.node(), reason);
            }
            ConnectionStage::Accepted => {
                self.journal.rejected(level, self.now, Some(remote), None, reason);
            }
            ConnectionStage::Node { member, .. } => {
                self.journal.dropped(level, self.now, Some(remote), Some(member.id), reason);
                self.node_disconnected(id, member, reason);
            }
            ConnectionStage::Client(client) => {
                self.journal.client_gone(remote, reason);
                self.client_gone(client, connection.is_over_limit);
            }
            ConnectionStage::Closing => {}
        }
    }

    fn client_gone(&mut self, client: ClientId, is_over_limit: bool) {
        self.tell_driver(DriverInput::ClientGone(client));
        if !is_over_limit {
            // There is room for another client.
            self.tell_driver(DriverInput::ClientsFull(false));
        }
    }

    /// A connection to another node couldn't even be started.
    pub(super) fn call_failed(&mut self, callee: Callee, reason: &str) {
        self.calls.failed(callee, self.now);
        let is_known = callee != Callee::Contact;
        let is_expected = self.is_stopping() || (is_known && self.is_starting());
        let level = if is_expected { Level::Debug } else { Level::Warn };
        self.journal.dropped(level, self.now, None, callee.node(), reason);
        self.note_missing(callee.node(), reason);
    }

    /// Records why a node isn't connected, unless it has another connection.
    pub(super) fn note_missing(&mut self, id: Option<NodeId>, reason: &str) {
        let Some(id) = id else { return };
        let is_there = self.connections.values().any(
            |other| matches!(other.stage, ConnectionStage::Node { member, .. } if member.id == id),
        );
        if !is_there {
            self.phase.is_missing(id, reason, self.now);
        }
    }

    /// Closes a connection whose other side has violated the protocol. A client is told its mistake.
    pub(super) fn close_for_violation(&mut self, id: ConnectionId, error: &WireError) {
        let Some(connection) = self.connections.get(id) else { return };
        let reason = error.to_string();
        if !matches!(connection.stage, ConnectionStage::Client(_)) {
            return self.close(id, &reason);
        }
        self.journal.client_gone(connection.remote, &reason);
        self.send(id, |out| encode_goodbye(&reason, out));
        // An admitted client could send any amount anyway, so only the time is limited.
        self.begin_to_close(id, PIPELINE_TIMEOUT, usize::MAX);
    }

    /// Closes a connection after the other side has read the queued frames, or after a timeout.
    pub(super) fn close_after_sending(&mut self, id: ConnectionId) {
        self.begin_to_close(id, CLOSING_TIMEOUT, DROPPED_BYTES);
    }

    fn begin_to_close(&mut self, id: ConnectionId, timeout: Duration, droppable_bytes: usize) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        connection.droppable_bytes = droppable_bytes;
        let is_over_limit = connection.is_over_limit;
        let stage = mem::replace(&mut connection.stage, ConnectionStage::Closing);
        if let ConnectionStage::Node { member, .. } = stage {
            // So that a node that was called is called again.
            self.node_disconnected(id, member, "the connection is closing");
        }
        if let ConnectionStage::Client(client) = stage {
            self.client_gone(client, is_over_limit);
        }
        self.deadlines.clear(Due::Hello(id));
        self.deadlines.set(Due::Closing(id), self.now + timeout);
        if let Some(oldest) = self.connections.mark_closing(id) {
            self.close(oldest, "too many refused connections are still open");
        }
    }

    /// The last frames are sent. If the other side has sent data that this node hasn't read,
    /// closing the socket would reset the connection, and the frames might be lost. So it stays
    /// open until the other side closes it.
    pub(super) fn finish_sending(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        if self.outside.finish(&mut connection.stream).is_err() {
            return self.close(id, "the last frames are sent");
        }
        // The other side may have closed the connection already.
        self.connections.mark_ready(id);
    }

    /// Discards what a closing connection still sends. Returns the number of bytes.
    pub(super) fn discard_input(&mut self, id: ConnectionId, budget: usize) -> usize {
        let mut scratch = [0; 16 << 10];
        let mut dropped = 0;
        while let Some(connection) = self.connections.get_mut(id) {
            if dropped >= budget {
                self.connections.mark_ready(id);
                return dropped;
            }
            match connection.stream.read(&mut scratch) {
                Ok(0) => {
                    connection.is_readable = false;
                    if connection.is_flushed() {
                        self.close(id, "the other side has read the last frames");
                    }
                    return dropped;
                }
                Ok(count) => {
                    dropped += count;
                    match connection.droppable_bytes.checked_sub(count) {
                        Some(left) => connection.droppable_bytes = left,
                        None => self.close(id, "the other side keeps sending after it was refused"),
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    connection.is_readable = false;
                    return dropped;
                }
                Err(error) => self.close(id, &error.to_string()),
            }
        }
        dropped
    }
}
