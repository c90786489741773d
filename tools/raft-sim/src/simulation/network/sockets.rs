//! The socket operations of the simulated network: dial, accept, read, write and close.
//!
//! Side 0 of a connection is the dialer, and side 1 the acceptor. A socket writes to `pipes[side]`
//! and reads from `pipes[1 - side]`; a `direction` is the sending side. A connection's slot in
//! `connections` is `None` once both sides are closed. All times are in nanoseconds.

use std::io::{self, ErrorKind};
use std::mem;

use super::{
    ConnectionState, KEEPALIVE_TIMEOUT_NANOS, Network, NetworkEvent, ReadinessEvent, SocketOwner,
    SocketState,
};

impl Network {
    /// Starts connecting to an address. Returns the connection id, or `None` if no host has that
    /// address.
    pub(crate) fn dial(
        &mut self,
        owner: SocketOwner,
        address_index: usize,
        ack_timeout: u64,
    ) -> Option<usize> {
        let host_id = self.host_by_address.get(address_index).copied().flatten()?;
        let new_socket = |owner, generation, is_open| SocketState {
            owner,
            generation,
            token: None,
            is_open,
            is_connected: false,
            error: None,
            ack_timeout,
        };
        let sockets = [
            new_socket(owner, self.current_generation(owner), true),
            new_socket(SocketOwner::Host(host_id), 0, false),
        ];
        let pipes = Default::default();
        let connection = ConnectionState { sockets, pipes, is_established: false, address_index };
        self.connections.push(Some(Box::new(connection)));
        let connection_id = self.connections.len() - 1;
        self.schedule(NetworkEvent::Syn(connection_id));
        Some(connection_id)
    }

    /// Identifies the owner's current process. A host's generation is incremented whenever its
    /// process exits, so the sockets of earlier processes get no events.
    pub(super) fn current_generation(&self, owner: SocketOwner) -> u64 {
        match owner {
            SocketOwner::Host(host_id) => self.hosts[host_id].generation,
            _ => 0,
        }
    }

    /// Pops the next connection from a host's accept backlog. Returns its id and the dialer.
    pub(crate) fn accept(&mut self, host_id: usize) -> Option<(usize, SocketOwner)> {
        let connection_id = self.hosts[host_id].accept_backlog.pop_front()?;
        let dialer =
            self.connections[connection_id].as_ref().map(|connection| connection.sockets[0].owner);
        Some((connection_id, dialer.expect("a connection in the backlog exists")))
    }

    pub(crate) fn is_connected(&self, connection_id: usize) -> io::Result<bool> {
        let Some(connection) = &self.connections[connection_id] else { return Ok(false) };
        match connection.sockets[0].error {
            Some(kind) => Err(kind.into()),
            None => Ok(connection.sockets[0].is_connected),
        }
    }

    pub(crate) fn set_ack_timeout(&mut self, connection_id: usize, side: usize, ack_timeout: u64) {
        if let Some(connection) = &mut self.connections[connection_id] {
            connection.sockets[side].ack_timeout = ack_timeout;
        }
    }

    /// Registers a socket for readiness events under `token`. Existing readiness is reported
    /// immediately.
    pub(crate) fn register(&mut self, connection_id: usize, side: usize, token: usize) {
        let Some(connection) = &mut self.connections[connection_id] else { return };
        connection.sockets[side].token = Some(token);
        let has_data = !connection.pipes[1 - side].recv_buffer.is_empty();
        let has_failed = connection.sockets[side].error.is_some();
        if connection.sockets[side].is_connected || has_failed {
            self.notify_readiness(connection_id, side, has_data || has_failed, true);
        }
    }

    pub(super) fn notify_readiness(
        &mut self,
        connection_id: usize,
        side: usize,
        readable: bool,
        writable: bool,
    ) {
        let Some(connection) = &self.connections[connection_id] else { return };
        let SocketState { owner, token, is_open, generation, error, .. } = connection.sockets[side];
        let read_closed = error.is_some() || connection.pipes[1 - side].is_fin_received;
        if is_open && generation == self.current_generation(owner) {
            self.readiness_events.push(ReadinessEvent {
                owner,
                connection_id,
                token,
                readable,
                read_closed,
                writable,
            });
        }
    }

    pub(crate) fn read(
        &mut self,
        connection_id: usize,
        side: usize,
        buffer: &mut [u8],
    ) -> io::Result<usize> {
        let Some(connection) = &mut self.connections[connection_id] else { return Ok(0) };
        let pipe = &mut connection.pipes[1 - side];
        if pipe.recv_buffer.is_empty() {
            if let Some(kind) = connection.sockets[side].error {
                return Err(kind.into());
            }
            return if pipe.is_fin_received { Ok(0) } else { Err(ErrorKind::WouldBlock.into()) };
        }
        let mut len = 0;
        // A single read from a `VecDeque` returns only one contiguous slice.
        while len < buffer.len() && !pipe.recv_buffer.is_empty() {
            len += io::Read::read(&mut pipe.recv_buffer, &mut buffer[len..])?;
        }
        if pipe.is_writer_blocked
            && pipe.recv_buffer.len() + pipe.in_flight_bytes < self.conditions.window_bytes
        {
            pipe.is_writer_blocked = false;
            self.notify_readiness(connection_id, 1 - side, false, true);
        }
        Ok(len)
    }

    pub(crate) fn write(
        &mut self,
        connection_id: usize,
        side: usize,
        slices: &[io::IoSlice<'_>],
    ) -> io::Result<usize> {
        let Some(connection) = &mut self.connections[connection_id] else {
            return Err(ErrorKind::BrokenPipe.into());
        };
        if let Some(kind) = connection.sockets[side].error {
            return Err(kind.into());
        }
        let send_buffer_bytes = match (connection.sockets[side].owner, self.egress_limit) {
            (SocketOwner::Host(_), Some(limit)) => limit.send_buffer_bytes,
            _ => usize::MAX,
        };
        let pipe = &mut connection.pipes[side];
        let queued_bytes: usize = pipe.retransmit_queue.iter().map(|bytes| bytes.len()).sum();
        let capacity = self
            .conditions
            .window_bytes
            .saturating_sub(pipe.in_flight_bytes + pipe.recv_buffer.len() + queued_bytes)
            .min(send_buffer_bytes.saturating_sub(pipe.in_flight_bytes + queued_bytes));
        if capacity == 0 {
            pipe.is_writer_blocked = true;
            return Err(ErrorKind::WouldBlock.into());
        }
        let mut bytes =
            Vec::with_capacity(capacity.min(slices.iter().map(|slice| slice.len()).sum()));
        for slice in slices {
            let copy_len = slice.len().min(capacity - bytes.len());
            bytes.extend_from_slice(&slice[..copy_len]);
        }
        let len = bytes.len();
        pipe.in_flight_bytes += len;
        pipe.is_writer_blocked = len == capacity;
        let mut rest = bytes;
        if len > 1 && self.rng.permille(self.conditions.split_permille) {
            let tail = rest.split_off(self.rng.between(1, len as u64 - 1) as usize);
            self.send_segment(connection_id, side, rest);
            rest = tail;
        }
        if !rest.is_empty() {
            self.send_segment(connection_id, side, rest);
        }
        Ok(len)
    }

    fn send_segment(&mut self, connection_id: usize, direction: usize, bytes: Vec<u8>) {
        let arrives_at = self.reserve_arrival_time(connection_id, direction, bytes.len() as u64);
        let (bytes, sent_at) = (bytes.into_boxed_slice(), self.now);
        let event = NetworkEvent::Data { connection_id, direction, bytes, sent_at };
        self.scheduled_events.push((arrives_at, event));
    }

    /// Reserves the arrival time for `len` bytes, which is after all data that was sent earlier.
    fn reserve_arrival_time(&mut self, connection_id: usize, direction: usize, len: u64) -> u64 {
        let earliest = self.now + self.random_delay();
        let Some(connection) = &mut self.connections[connection_id] else { return earliest };
        let pipe = &mut connection.pipes[direction];
        pipe.last_arrival_at =
            earliest.max(pipe.last_arrival_at + 1) + len * self.conditions.nanos_per_byte;
        pipe.last_arrival_at
    }

    /// Closes a socket. As in TCP, the peer gets a reset instead of a FIN if data is left unread.
    pub(crate) fn close(&mut self, connection_id: usize, side: usize) {
        let Some(connection) = &mut self.connections[connection_id] else { return };
        let has_unread_data = !connection.pipes[1 - side].recv_buffer.is_empty();
        let had_failed = connection.sockets[side].error.is_some();
        connection.sockets[side].is_open = false;
        let is_established = connection.is_established;
        let is_peer_open = connection.sockets[1 - side].is_open;
        let owner = connection.sockets[side].owner;
        if !is_peer_open {
            self.connections[connection_id] = None;
            return;
        }
        if !is_established {
            return;
        }
        if had_failed || !self.has_power(owner) {
            return self.schedule_keepalive_reset(connection_id, side);
        }
        if has_unread_data {
            self.schedule(NetworkEvent::Reset { connection_id, side: 1 - side });
        } else {
            self.shutdown_write(connection_id, side);
        }
    }

    /// Handles a socket that disappears without notifying its peer. The peer finds out when its
    /// keepalive times out.
    pub(super) fn schedule_keepalive_reset(&mut self, connection_id: usize, side: usize) {
        let reset = NetworkEvent::Reset { connection_id, side: 1 - side };
        self.scheduled_events.push((self.now + KEEPALIVE_TIMEOUT_NANOS, reset));
    }

    /// Shuts down the socket's write half by sending a FIN.
    pub(crate) fn shutdown_write(&mut self, connection_id: usize, side: usize) {
        let Some(connection) = &mut self.connections[connection_id] else { return };
        if mem::replace(&mut connection.pipes[side].is_fin_sent, true) {
            return;
        }
        let arrives_at = self.reserve_arrival_time(connection_id, side, 0);
        let sent_at = self.now;
        self.scheduled_events
            .push((arrives_at, NetworkEvent::Fin { connection_id, direction: side, sent_at }));
    }

    /// Postpones the scheduled events from `first_index` onwards by `delay`, because their sender
    /// was busy for that long.
    pub(crate) fn delay_events(&mut self, first_index: usize, delay: u64) {
        for (at, event) in &mut self.scheduled_events[first_index..] {
            *at += delay;
            if let NetworkEvent::Data { sent_at, .. } | NetworkEvent::Fin { sent_at, .. } = event {
                *sent_at += delay;
            }
        }
    }
}
