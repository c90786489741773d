//! Handles network events: delivers connection requests, data and FINs, retransmits across cut
//! links, and fails connections.
//!
//! Side 0 of a connection is the dialer, and side 1 the acceptor. A `direction` is the side that
//! sends, so `1 - direction` receives, and `pipes[direction]` holds the data between them. The two
//! flags of `notify_readiness` are `readable` and `writable`.

use std::io::ErrorKind;

use super::{MAX_RETRANSMIT_NANOS, MIN_RETRANSMIT_NANOS, Network, NetworkEvent, SocketOwner};
use crate::simulation::report::recorder;

impl Network {
    pub(crate) fn handle_event(&mut self, event: NetworkEvent) {
        match event {
            NetworkEvent::Syn(connection_id) => self.on_syn(connection_id),
            NetworkEvent::SynAck(connection_id) => {
                let Some(connection) = &mut self.connections[connection_id] else { return };
                if connection.sockets[0].error.is_none() {
                    connection.sockets[0].is_connected = true;
                }
                self.notify_readiness(connection_id, 0, false, true);
            }
            NetworkEvent::Data { connection_id, direction, bytes, .. } => {
                self.transmit(connection_id, direction, bytes);
            }
            NetworkEvent::Fin { connection_id, direction, .. } => {
                self.transmit_fin(connection_id, direction)
            }
            NetworkEvent::Packet { host_id, len } => self.on_packet(host_id, len),
            NetworkEvent::Reset { connection_id, side } => {
                self.fail_socket(connection_id, side, ErrorKind::ConnectionReset)
            }
            NetworkEvent::Retransmit { connection_id, direction, backoff } => {
                self.on_retransmit(connection_id, direction, backoff);
            }
        }
    }

    fn on_syn(&mut self, connection_id: usize) {
        let Some(connection) = &mut self.connections[connection_id] else { return };
        let route_override = match connection.sockets[0].owner {
            SocketOwner::Host(dialer) => {
                self.route_overrides.get(&(dialer, connection.address_index)).copied()
            }
            _ => None,
        };
        // Find the host that currently has the address.
        let Some(host_id) = route_override.or(self.host_by_address[connection.address_index])
        else {
            return self.schedule(NetworkEvent::Reset { connection_id, side: 0 });
        };
        connection.sockets[1].owner = SocketOwner::Host(host_id);
        let (from, to) = (connection.sockets[0].owner, SocketOwner::Host(host_id));
        if !self.is_reachable(from, to) || !self.is_reachable(to, from) {
            // Retransmit the SYN after one second.
            self.scheduled_events
                .push((self.now + 1_000_000_000, NetworkEvent::Syn(connection_id)));
            return;
        }
        let is_firewalled =
            self.hosts[host_id].is_firewalled && matches!(from, SocketOwner::Host(_));
        let is_rejected =
            self.rejected_until.get(&(from, to)).is_some_and(|until| self.now < *until);
        if is_firewalled || is_rejected || !self.hosts[host_id].is_listening {
            self.schedule(NetworkEvent::Reset { connection_id, side: 0 });
            return;
        }
        let generation = self.hosts[host_id].generation;
        let Some(connection) = &mut self.connections[connection_id] else { return };
        connection.is_established = true;
        let socket = &mut connection.sockets[1];
        (socket.is_open, socket.is_connected, socket.generation) = (true, true, generation);
        self.hosts[host_id].accept_backlog.push_back(connection_id);
        self.notify_readiness(connection_id, 1, false, false);
        self.schedule(NetworkEvent::SynAck(connection_id));
    }

    pub(super) fn on_data(&mut self, connection_id: usize, direction: usize, bytes: Box<[u8]>) {
        let Some(connection) = &self.connections[connection_id] else { return };
        let (from, to) =
            (connection.sockets[direction].owner, connection.sockets[1 - direction].owner);
        let (can_deliver, can_ack) = (self.is_reachable(from, to), self.is_reachable(to, from));
        let Some(connection) = &mut self.connections[connection_id] else { return };
        let pipe = &mut connection.pipes[direction];
        pipe.in_flight_bytes -= bytes.len();
        if !can_deliver || !pipe.retransmit_queue.is_empty() {
            pipe.retransmit_queue.push_back(bytes);
            self.schedule_retransmit(connection_id, direction);
            return;
        }
        if !connection.sockets[1 - direction].is_open {
            self.schedule(NetworkEvent::Reset { connection_id, side: direction });
            return;
        }
        pipe.recv_buffer.extend(bytes.iter());
        if can_ack {
            pipe.unacked_since = None;
        } else {
            self.schedule_retransmit(connection_id, direction);
        }
        self.notify_readiness(connection_id, 1 - direction, true, false);
    }

    fn schedule_retransmit(&mut self, connection_id: usize, direction: usize) {
        let Some(connection) = &mut self.connections[connection_id] else { return };
        let pipe = &mut connection.pipes[direction];
        pipe.unacked_since.get_or_insert(self.now);
        if !pipe.is_retransmit_scheduled {
            pipe.is_retransmit_scheduled = true;
            let event = NetworkEvent::Retransmit {
                connection_id,
                direction,
                backoff: MIN_RETRANSMIT_NANOS,
            };
            self.scheduled_events.push((self.now + MIN_RETRANSMIT_NANOS, event));
        }
    }

    pub(super) fn on_fin(&mut self, connection_id: usize, direction: usize) {
        let Some(connection) = &self.connections[connection_id] else { return };
        let (from, to) =
            (connection.sockets[direction].owner, connection.sockets[1 - direction].owner);
        let can_deliver = self.is_reachable(from, to);
        let Some(connection) = &mut self.connections[connection_id] else { return };
        let pipe = &mut connection.pipes[direction];
        if !can_deliver || !pipe.retransmit_queue.is_empty() {
            pipe.is_fin_queued = true;
            self.schedule_retransmit(connection_id, direction);
            return;
        }
        pipe.is_fin_received = true;
        self.notify_readiness(connection_id, 1 - direction, true, false);
    }

    fn on_retransmit(&mut self, connection_id: usize, direction: usize, backoff: u64) {
        let Some(connection) = &self.connections[connection_id] else { return };
        let (from, to) =
            (connection.sockets[direction].owner, connection.sockets[1 - direction].owner);
        let (can_deliver, can_ack) = (self.is_reachable(from, to), self.is_reachable(to, from));
        let now = self.now;
        let Some(connection) = &mut self.connections[connection_id] else { return };
        let pipe = &mut connection.pipes[direction];
        pipe.is_retransmit_scheduled = false;
        if can_deliver {
            let segments = std::mem::take(&mut pipe.retransmit_queue);
            let is_fin_queued = std::mem::take(&mut pipe.is_fin_queued);
            // The segments are in flight again, until `on_data` subtracts them.
            pipe.in_flight_bytes += segments.iter().map(|bytes| bytes.len()).sum::<usize>();
            for bytes in segments {
                self.on_data(connection_id, direction, bytes);
            }
            if is_fin_queued {
                self.on_fin(connection_id, direction);
            }
        }
        let Some(connection) = &mut self.connections[connection_id] else { return };
        let pipe = &mut connection.pipes[direction];
        let Some(unacked_since) = pipe.unacked_since else { return };
        if can_deliver && can_ack {
            pipe.unacked_since = None;
            return;
        }
        if now >= unacked_since + connection.sockets[direction].ack_timeout {
            self.on_ack_timeout(connection_id, direction);
            return;
        }
        if !pipe.is_retransmit_scheduled {
            pipe.is_retransmit_scheduled = true;
            let backoff = (backoff * 2).min(MAX_RETRANSMIT_NANOS);
            self.scheduled_events.push((
                now + backoff,
                NetworkEvent::Retransmit { connection_id, direction, backoff },
            ));
        }
    }

    /// Fails the sending socket after its data has stayed unacknowledged for too long. If that
    /// socket is already closed, its FIN is lost and the peer isn't notified.
    fn on_ack_timeout(&mut self, connection_id: usize, direction: usize) {
        let Some(connection) = &mut self.connections[connection_id] else { return };
        let is_open = connection.sockets[direction].is_open;
        let pipe = &mut connection.pipes[direction];
        pipe.retransmit_queue.clear();
        if is_open {
            return self.fail_socket(connection_id, direction, ErrorKind::TimedOut);
        }
        (pipe.is_fin_sent, pipe.is_fin_queued, pipe.unacked_since) = (false, false, None);
        recorder::mark_regression("loses the end of a connection behind a cut");
        self.schedule_keepalive_reset(connection_id, direction);
    }

    /// Puts a socket into the error state and notifies its owner.
    pub(super) fn fail_socket(&mut self, connection_id: usize, side: usize, kind: ErrorKind) {
        let Some(connection) = &mut self.connections[connection_id] else { return };
        if !connection.sockets[side].is_open || connection.sockets[side].error.is_some() {
            return;
        }
        let kind = if connection.is_established { kind } else { ErrorKind::ConnectionRefused };
        connection.sockets[side].error = Some(kind);
        // Received but unread data is lost too.
        connection.pipes[1 - side].recv_buffer.clear();
        self.notify_readiness(connection_id, side, true, true);
    }
}
