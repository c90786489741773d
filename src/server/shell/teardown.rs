//! Closes connections, either immediately or after flushing their final frames, and chooses the log
//! level for each close.
//!
//! A graceful close has three steps: `start_closing` sets a deadline, `finish_sending` shuts down
//! the write half once the output is flushed, and `discard_input` reads until the remote side
//! closes too.

use std::io::Read;
use std::time::Duration;
use std::{io, mem};

use log::Level;
use raft_model::{NodeId, Time};
use raft_wire::{WireError, encode_goodbye};

use super::Server;
use super::parts::phase::NodePhase;
use super::parts::timers::TimerKind;
use crate::connections::connection::{ConnectionId, ConnectionStage, DialTarget};
use crate::connections::handshake::PeerRelation;
use crate::driver::{ClientId, DriverInput, LinkFailureKind};
use crate::io_trait::Io;

/// The time limit for the final frames to be sent and read.
const CLOSING_TIMEOUT: Duration = Duration::from_secs(1);

/// The closing timeout after an invalid frame from a client, which may not read anything until it
/// has sent its whole pipeline.
const PIPELINE_TIMEOUT: Duration = Duration::from_secs(10);

/// The time after startup during which unreachable peers cause no warning, since they may be
/// starting too.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(3);

/// The maximum number of bytes that are read and discarded from a rejected connection.
const MAX_DISCARDED_BYTES: usize = 1 << 20;

impl<I: Io> Server<I> {
    /// Closes a connection immediately. Logs a warning unless the close was expected.
    pub(super) fn close(&mut self, id: ConnectionId, reason: &str) {
        let level = if self.is_close_expected(id) { Level::Debug } else { Level::Warn };
        self.close_with_level(level, id, reason);
    }

    /// Returns whether this connection is expected to close, because the node is shutting down or
    /// the cluster is bootstrapping. During bootstrap, other events report which nodes are missing.
    fn is_close_expected(&self, id: ConnectionId) -> bool {
        let Some(connection) = self.connections.get(id) else { return true };
        let is_during_startup = match connection.stage {
            // The seed is the node at the `--join` address. No other event reports whether that
            // address reaches the cluster.
            ConnectionStage::Connecting(DialTarget::Seed)
            | ConnectionStage::HelloSent(DialTarget::Seed) => false,
            ConnectionStage::Connecting(_) | ConnectionStage::HelloSent(_) => self.is_starting(),
            ConnectionStage::Peer { relation, .. } => relation == PeerRelation::Bootstrapping,
            ConnectionStage::Accepted | ConnectionStage::Client(_) | ConnectionStage::Closing => {
                false
            }
        };
        is_during_startup || self.is_stopping()
    }

    /// Whether the other nodes may still be starting.
    fn is_starting(&self) -> bool {
        !self.phase.is_serving() || self.now < Time::ZERO + STARTUP_GRACE_PERIOD
    }

    /// Closes a connection immediately. The close of a peer connection is logged at `level`.
    pub(super) fn close_with_level(&mut self, level: Level, id: ConnectionId, reason: &str) {
        let Some(mut connection) = self.connections.remove(id) else { return };
        self.io.deregister(&mut connection.stream);
        self.release_frame(id);
        for timer in [
            TimerKind::Handshake(id),
            TimerKind::Closing(id),
            TimerKind::WriteStall(id),
            TimerKind::TlsUpgrade(id),
            TimerKind::Probe(id),
        ] {
            self.deadlines.remove(timer);
        }
        let remote = connection.remote_addr;
        match connection.stage {
            ConnectionStage::Connecting(target) | ConnectionStage::HelloSent(target) => {
                self.logger.log_connection_dropped(
                    level,
                    self.now,
                    Some(remote),
                    target.node_id(),
                    reason,
                );
                self.dialer.on_closed(id, self.now);
                self.record_missing_node(target.node_id(), reason);
            }
            ConnectionStage::Accepted => {
                self.logger.log_connection_rejected(level, self.now, Some(remote), None, reason);
            }
            ConnectionStage::Peer { member, .. } => {
                self.logger.log_connection_dropped(
                    level,
                    self.now,
                    Some(remote),
                    Some(member.id),
                    reason,
                );
                self.on_peer_disconnected(id, member, reason);
            }
            ConnectionStage::Client(client) => {
                self.logger.log_client_disconnected(remote, reason);
                self.on_client_disconnected(client, connection.is_over_limit);
            }
            ConnectionStage::Closing => {}
        }
    }

    /// `is_over_limit` means that the client was admitted beyond the connection limit, and so held
    /// no slot.
    fn on_client_disconnected(&mut self, client: ClientId, is_over_limit: bool) {
        self.notify_driver(DriverInput::ClientDisconnected(client));
        if !is_over_limit {
            // A client slot has become free.
            self.notify_driver(DriverInput::ClientsFull(false));
        }
    }

    /// Handles a dial that failed before a connection was created.
    pub(super) fn on_dial_failed(&mut self, target: DialTarget, reason: &str) {
        self.dialer.on_failed(target, self.now);
        let is_known_node = target != DialTarget::Seed;
        let is_expected = self.is_stopping() || (is_known_node && self.is_starting());
        let level = if is_expected { Level::Debug } else { Level::Warn };
        self.logger.log_connection_dropped(level, self.now, None, target.node_id(), reason);
        self.record_missing_node(target.node_id(), reason);
    }

    /// Records why a node isn't connected, unless it has another connection.
    pub(super) fn record_missing_node(&mut self, id: Option<NodeId>, reason: &str) {
        self.record_link_failure(id, LinkFailureKind::Down, reason);
    }

    pub(super) fn record_link_failure(
        &mut self,
        id: Option<NodeId>,
        kind: LinkFailureKind,
        reason: &str,
    ) {
        let Some(id) = id else { return };
        let is_connected = self.connections.values().any(
            |connection| matches!(connection.stage, ConnectionStage::Peer { member, .. } if member.id == id),
        );
        if is_connected {
            return;
        }
        match &mut self.phase {
            NodePhase::Serving(serving) => serving.driver.record_link_failure(id, kind, reason),
            phase => phase.record_missing_node(id, reason, self.now),
        }
    }

    /// Closes a connection after a protocol violation by the remote side. A client is sent the
    /// error first.
    pub(super) fn close_on_protocol_error(&mut self, id: ConnectionId, error: &WireError) {
        let Some(connection) = self.connections.get(id) else { return };
        let reason = error.to_string();
        if !matches!(connection.stage, ConnectionStage::Client(_)) {
            return self.close(id, &reason);
        }
        self.logger.log_client_disconnected(connection.remote_addr, &reason);
        self.send(id, |out| encode_goodbye(&reason, out));
        // An admitted client could send any amount anyway, so only the time is limited.
        self.start_closing(id, PIPELINE_TIMEOUT, usize::MAX);
    }

    /// Closes a connection after the other side has read the queued frames, or after a timeout.
    pub(super) fn close_after_sending(&mut self, id: ConnectionId) {
        self.start_closing(id, CLOSING_TIMEOUT, MAX_DISCARDED_BYTES);
    }

    fn start_closing(&mut self, id: ConnectionId, timeout: Duration, max_discarded_bytes: usize) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        connection.drain_budget = max_discarded_bytes;
        let is_over_limit = connection.is_over_limit;
        let stage = mem::replace(&mut connection.stage, ConnectionStage::Closing);
        if let ConnectionStage::Peer { member, .. } = stage {
            // This ensures that an outbound connection is redialed.
            self.on_peer_disconnected(id, member, "the connection is closing");
        }
        if let ConnectionStage::Client(client) = stage {
            self.on_client_disconnected(client, is_over_limit);
        }
        self.deadlines.remove(TimerKind::Handshake(id));
        self.deadlines.set(TimerKind::Closing(id), self.now + timeout);
        if let Some(oldest) = self.connections.mark_closing(id) {
            self.close(oldest, "too many rejected connections are still open");
        }
    }

    /// Shuts down the write half after the final frames have been sent. Closing a socket with
    /// unread data would reset the connection and could lose those frames, so the socket stays open
    /// until the remote side closes it.
    pub(super) fn finish_sending(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        if self.io.shutdown_write(&mut connection.stream).is_err() {
            return self.close(id, "the last frames are sent");
        }
        // Schedule a read, since the other side may have closed the connection already.
        self.connections.mark_ready(id);
    }

    /// Reads and discards input from a closing connection. Returns the number of bytes discarded.
    pub(super) fn discard_input(&mut self, id: ConnectionId, max_bytes: usize) -> usize {
        let mut scratch = [0; 16 << 10];
        let mut discarded_bytes = 0;
        while let Some(connection) = self.connections.get_mut(id) {
            if discarded_bytes >= max_bytes {
                self.connections.mark_ready(id);
                return discarded_bytes;
            }
            match connection.stream.read(&mut scratch) {
                Ok(0) => {
                    connection.is_readable = false;
                    if connection.is_flushed() {
                        self.close(id, "the other side has read the last frames");
                    }
                    return discarded_bytes;
                }
                Ok(count) => {
                    discarded_bytes += count;
                    match connection.drain_budget.checked_sub(count) {
                        Some(remaining) => connection.drain_budget = remaining,
                        None => {
                            self.close(id, "the other side keeps sending after it was rejected")
                        }
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    connection.is_readable = false;
                    return discarded_bytes;
                }
                Err(error) => self.close(id, &error.to_string()),
            }
        }
        discarded_bytes
    }
}
