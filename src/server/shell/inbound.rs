//! Reads from the connections within per-iteration budgets, and dispatches the received frames.
//!
//! A connection starts with a hello. Its later frames go to the driver. There is no driver until
//! the node has a cluster (`NodePhase::Serving`).
//!
//! A connection `is_readable` while its socket may have data, and `is_ready` while it is queued to
//! be read. The constants below limit the bytes per iteration, and `self.budget` limits the
//! requests. A large request may have to wait for memory (`receive_buffers.rs`).

use std::io;

use log::Level;
use raft_model::events::CloseReason;
use raft_model::{Index, Member, Message, MessageBody, StartNumber};
use raft_net::tls::TlsError;
use raft_state::machine::checkpoint::CheckpointReport;
use raft_wire::cause_text::GOODBYE_PREFIX;
use raft_wire::{
    AdminRequest, DecodedFrame, FillStopReason, ForeignProtocol, MessageSummary, Request,
    RequestBody, WireError, encode_goodbye,
};

use super::Server;
use super::parts::phase::NodePhase;
use super::parts::trace::{self, next_frame, trace_handshake};
use crate::connections::connection::{Connection, ConnectionId, ConnectionStage};
use crate::connections::handshake::PeerRelation;
use crate::connections::transport::Transport;
use crate::driver::{ClientId, DriverInput, RequestError};
use crate::exit::ExitReason;
use crate::identity::PeerVerdict;
use crate::io_trait::Io;

/// The maximum number of bytes read from one connection per loop iteration.
const CONNECTION_READ_BUDGET: usize = 256 << 10;

/// The maximum number of bytes read from all clients and new connections per loop iteration. The
/// last read may exceed it.
const ITERATION_READ_BUDGET: usize = 4 << 20;

/// While the node has no cluster, it stops reading a client's requests once this many reply bytes
/// are queued.
const MAX_PRE_BOOTSTRAP_REPLY_BYTES: usize = 64 << 10;

/// The maximum number of clients beyond `MaxConnections`, so that an operator, or a node repairing
/// its log, can still connect. These clients may query the cluster's status, but not read or write
/// its data.
pub(super) const MAX_OVER_LIMIT_CLIENTS: usize = 16;

impl<I: Io> Server<I> {
    /// Reads from all ready connections. Peers come first, so that a flood of requests can't cut a
    /// leader off from its followers. Clients that were skipped come first in the next iteration.
    pub(super) fn read_ready_connections(&mut self) -> Result<(), ExitReason> {
        let mut ready = self.connections.take_ready();
        for id in &ready {
            if self.connections.is_peer(*id)
                && self.read_connection(*id, CONNECTION_READ_BUDGET)? > 0
            {
                self.report_partial_message(*id);
            }
        }
        self.budget.start_iteration();
        let mut remaining_bytes = ITERATION_READ_BUDGET;
        let mut next = 0;
        while remaining_bytes > 0
            && !self.budget.is_exhausted()
            && let Some(id) = ready.get(next)
        {
            if !self.connections.is_peer(*id) && !self.defer_handshake_if_busy(*id) {
                let bytes_read =
                    self.read_connection(*id, CONNECTION_READ_BUDGET.min(remaining_bytes))?;
                remaining_bytes = remaining_bytes.saturating_sub(bytes_read);
            }
            next += 1;
        }
        ready.drain(..next);
        self.connections.requeue_ready(ready);
        Ok(())
    }

    /// Notifies the driver if a read from a member has ended in the middle of a frame.
    fn report_partial_message(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get(id)
            && let ConnectionStage::Peer { member, relation: PeerRelation::SameCluster, .. } =
                connection.stage
            && connection.reader.check_eof().is_err()
        {
            self.notify_driver(DriverInput::PartialMessage(member));
        }
    }

    /// Defers a new connection to the next iteration if the TLS handshake budget is exhausted.
    /// Returns whether it was deferred.
    fn defer_handshake_if_busy(&mut self, id: ConnectionId) -> bool {
        let Some(connection) = self.connections.get_mut(id) else { return false };
        let is_deferred =
            connection.transport.is_handshaking() && self.tls.is_handshake_budget_exhausted();
        if is_deferred {
            // `mark_ready` skips a connection that is still flagged as queued.
            connection.is_ready = false;
            self.connections.mark_ready(id);
        }
        is_deferred
    }

    /// Resumes reading from paused clients that have consumed their replies.
    pub(super) fn resume_paused_clients(&mut self) {
        // The closure returns whether the client must stay paused.
        self.connections.resume(|id, connection| match &self.phase {
            NodePhase::Serving(serving) => !serving.driver.can_accept_requests(client_id(id)),
            _ => connection.send_queue.urgent_bytes() >= MAX_PRE_BOOTSTRAP_REPLY_BYTES,
        });
    }

    /// Reads from a connection until it would block or `max_bytes` is reached. Returns the number
    /// of bytes read.
    fn read_connection(&mut self, id: ConnectionId, max_bytes: usize) -> Result<usize, ExitReason> {
        let Some(connection) = self.connections.get_mut(id) else { return Ok(0) };
        connection.is_ready = false;
        self.budget.start_client();
        let mut remaining_bytes = max_bytes;
        // Process the buffered frames before reading more.
        loop {
            let can_read_more = self.process_frames(id)?;
            self.release_consumed_frame(id);
            let Some(connection) = self.connections.get_mut(id) else { break };
            if !can_read_more
                || !connection.is_readable
                || matches!(connection.stage, ConnectionStage::Connecting(_))
            {
                break;
            }
            if let Some(frame_bytes) = connection.reader.unallocated_frame_len() {
                if self.reserve_frame(id, frame_bytes) {
                    continue;
                }
                break;
            }
            if remaining_bytes == 0 {
                self.connections.mark_ready(id);
                break;
            }
            let was_in_handshake = connection.transport.is_handshaking();
            let fill_result = connection.fill(remaining_bytes, self.tls.credentials());
            if fill_result
                .as_ref()
                .is_ok_and(|fill_result| fill_result.end == FillStopReason::Blocked)
            {
                connection.is_readable = false;
            }
            let has_grown = connection.reader.has_grown() && !connection.stage.is_peer();
            if !matches!(connection.transport, Transport::Plain) {
                if was_in_handshake {
                    self.tls.count_handshake_step();
                }
                // TLS may need to send a response, or data queued during the handshake may now be
                // sendable.
                if !connection.is_flushed() {
                    self.connections.mark_dirty(id);
                }
            }
            let fill_result = match fill_result {
                Ok(fill_result) => fill_result,
                Err(error) => {
                    self.on_read_error(id, &error);
                    break;
                }
            };
            remaining_bytes -= fill_result.bytes;
            if has_grown {
                self.schedule_buffer_check();
            }
            if let NodePhase::Serving(serving) = &mut self.phase {
                serving.driver.record_arrival_time(self.io.now());
            }
            match fill_result.end {
                FillStopReason::Budget | FillStopReason::Blocked => {}
                FillStopReason::Closed => {
                    // If some frames must wait, EOF is read again after they have been processed.
                    if self.process_frames(id)? {
                        self.on_eof(id);
                    }
                    break;
                }
            }
        }
        let is_closing =
            |connection: &Connection<I::Stream>| connection.stage == ConnectionStage::Closing;
        if self.connections.get(id).is_some_and(is_closing) {
            remaining_bytes -= self.discard_input(id, remaining_bytes).min(remaining_bytes);
        }
        Ok(max_bytes - remaining_bytes)
    }

    fn on_read_error(&mut self, id: ConnectionId, error: &io::Error) {
        match TlsError::from_io(error) {
            Some(tls_error) => self.on_tls_error(id, tls_error),
            None => self.close(id, &error.to_string()),
        }
    }

    fn on_eof(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get(id) else { return };
        match connection.reader.check_eof() {
            Ok(()) => self.close(id, CloseReason::ClosedByPeer.as_str()),
            Err(error) => self.close_on_protocol_error(id, &error),
        }
    }

    /// Handles the frames in the buffer. Returns whether more may be read.
    fn process_frames(&mut self, id: ConnectionId) -> Result<bool, ExitReason> {
        loop {
            let Some(connection) = self.connections.get_mut(id) else { return Ok(false) };
            let close_reason: ConnectionClosedError = match connection.stage {
                ConnectionStage::Connecting(_) => return Ok(true),
                // Further data is discarded.
                ConnectionStage::Closing => return Ok(false),
                ConnectionStage::HelloSent(target) => match connection.reader.read_hello_reply() {
                    Ok(Some(reply)) => {
                        trace_handshake(&self.logger, connection, || {
                            MessageSummary::from_hello_reply(&reply)
                        });
                        self.handle_hello_reply(id, target, &reply)?;
                        continue;
                    }
                    Ok(None) => return Ok(true),
                    Err(error) => error.into(),
                },
                ConnectionStage::Accepted if connection.waiting_hello.is_some() => {
                    return Ok(false);
                }
                ConnectionStage::Accepted => match connection.reader.read_hello() {
                    Ok(Some(hello)) => {
                        trace_handshake(&self.logger, connection, || {
                            MessageSummary::from_hello(&hello)
                        });
                        self.on_hello(id, hello)?;
                        continue;
                    }
                    Ok(None) => return Ok(true),
                    Err(error) => error.into(),
                },
                ConnectionStage::Peer { member, start, relation, .. } => {
                    match self.process_peer_frames(id, member, start, relation) {
                        Ok(None) => return Ok(true),
                        Ok(Some(DecodedFrame::Follows { leader, address })) => {
                            self.on_leader_hint(leader, &address);
                            continue;
                        }
                        Ok(Some(decoded)) => {
                            self.handle_bootstrap_frame(id, member, decoded)?;
                            continue;
                        }
                        Err(close_reason) => close_reason,
                    }
                }
                ConnectionStage::Client(client) => match self.process_client_frames(id, client) {
                    Ok(can_read_more) => return Ok(can_read_more),
                    Err(close_reason) => close_reason,
                },
            };
            match close_reason {
                // If this node has TLS off, peers that prefer TLS retry it every ten seconds.
                ConnectionClosedError::Goodbye(_)
                | ConnectionClosedError::Wire(WireError::Foreign(ForeignProtocol::Tls(_))) => {
                    self.close_with_level(Level::Info, id, &close_reason.to_string());
                }
                ConnectionClosedError::Wire(error) => self.close_on_protocol_error(id, &error),
            }
            return Ok(false);
        }
    }

    /// Processes a peer's frames. Stops at a bootstrap frame or a leader hint, and returns that
    /// frame.
    fn process_peer_frames(
        &mut self,
        id: ConnectionId,
        from: Member,
        start_number: StartNumber,
        relation: PeerRelation,
    ) -> Result<Option<DecodedFrame>, ConnectionClosedError> {
        let to = self.handshaker.local_node().member;
        while let Some(connection) = self.connections.get_mut(id)
            && let Some(frame) = next_frame(connection, &self.logger, self.machine_type.describe)?
        {
            let decoded = frame.decode()?;
            let serving = match (&mut self.phase, relation) {
                (NodePhase::Serving(serving), PeerRelation::SameCluster) => Some(serving),
                _ => None,
            };
            match (decoded, serving) {
                (DecodedFrame::Message { term, body }, Some(serving)) => {
                    let message = Message { from, to, term, body };
                    let raft = serving.driver.raft();
                    // A member sends its `PeerState` first. Drop any message that precedes it.
                    let Some(state) = &connection.peer_state else { continue };
                    let verdict =
                        serving.protection.on_message(raft, &message, start_number, state);
                    if verdict != PeerVerdict::Accept {
                        self.disconnect_unless_accepted(from, verdict);
                        continue;
                    }
                    if let MessageBody::Heartbeat { commit, levels, .. } = &message.body {
                        self.handshaker.record_progress(
                            term,
                            *commit,
                            levels,
                            raft.configuration().1,
                        );
                    }
                    serving.driver.handle(self.now, DriverInput::Message(message));
                }
                // A checkpoint report with index 0 carries the peer's log state, by which diverged
                // logs and rolled-back disks are detected.
                (DecodedFrame::PointReport { index: Index::ZERO, .. }, Some(_)) => {
                    if let Some(state) = frame.peer_state() {
                        self.handle_peer_state(id, from, state);
                    }
                }
                (DecodedFrame::PointReport { index, hash }, Some(serving)) => {
                    let report = CheckpointReport { index, hash };
                    serving.driver.handle(self.now, DriverInput::CheckpointReport { from, report });
                }
                (DecodedFrame::Goodbye(text), _) => {
                    return Err(ConnectionClosedError::Goodbye(text));
                }
                (decoded @ DecodedFrame::Follows { .. }, Some(_)) => return Ok(Some(decoded)),
                (decoded @ (DecodedFrame::Founding(_) | DecodedFrame::FoundingReply(_)), _) => {
                    return Ok(Some(decoded));
                }
                // Other frames have no meaning between nodes that aren't members of one cluster.
                _ => {}
            }
        }
        Ok(None)
    }

    /// Processes a client's requests as long as the client consumes its replies and the iteration's
    /// budget lasts. Returns whether both conditions still hold.
    pub(super) fn process_client_frames(
        &mut self,
        id: ConnectionId,
        client: ClientId,
    ) -> Result<bool, ConnectionClosedError> {
        let Some(connection) = self.connections.get_mut(id) else { return Ok(false) };
        let NodePhase::Serving(serving) = &mut self.phase else {
            return self.process_frames_before_bootstrap(id);
        };
        let mut tries_direct_path = !connection.is_over_limit && !trace::is_enabled();
        while serving.driver.can_accept_requests(client) {
            if self.budget.is_exhausted_for_client() {
                self.connections.mark_ready(id);
                return Ok(false);
            }
            if tries_direct_path && connection.reader.peek_short_write().is_some() {
                let (reader, max_count) =
                    (&mut connection.reader, self.budget.remaining_for_client());
                let count =
                    serving.driver.append_buffered_writes(self.now, client, reader, max_count);
                self.budget.count_requests(count);
                connection.traffic.request_count += count as u64;
                connection.traffic.last_request_at = Some(self.now);
                // What made the driver decline one write usually holds for the next ones too.
                tries_direct_path = count > 0;
                continue;
            }
            let Some(frame) = next_frame(connection, &self.logger, self.machine_type.describe)?
            else {
                return Ok(true);
            };
            self.budget.count_requests(1);
            connection.traffic.request_count += 1;
            connection.traffic.last_request_at = Some(self.now);
            match frame.decode()? {
                DecodedFrame::Request(request) => {
                    if connection.is_over_limit && is_data_request(&request.body) {
                        return self.handle_over_limit_request(id, client, request);
                    }
                    serving.driver.handle(self.now, DriverInput::Request { client, request });
                }
                DecodedFrame::Goodbye(text) => return Err(ConnectionClosedError::Goodbye(text)),
                _ => {}
            }
        }
        self.connections.pause(id);
        Ok(false)
    }

    /// Processes a client's requests while the node has no cluster, under the same conditions as
    /// `process_client_frames`.
    fn process_frames_before_bootstrap(
        &mut self,
        id: ConnectionId,
    ) -> Result<bool, ConnectionClosedError> {
        loop {
            let Some(connection) = self.connections.get_mut(id) else { return Ok(false) };
            if connection.send_queue.urgent_bytes() >= MAX_PRE_BOOTSTRAP_REPLY_BYTES {
                self.connections.pause(id);
                return Ok(false);
            }
            if self.budget.is_exhausted_for_client() {
                self.connections.mark_ready(id);
                return Ok(false);
            }
            let Some(frame) = next_frame(connection, &self.logger, self.machine_type.describe)?
            else {
                return Ok(true);
            };
            self.budget.count_requests(1);
            match frame.decode()? {
                DecodedFrame::Request(request) => {
                    let reply = self.reply_before_bootstrap(id, &request);
                    self.send(id, |out| reply.encode(out));
                }
                DecodedFrame::Goodbye(text) => return Err(ConnectionClosedError::Goodbye(text)),
                _ => {}
            }
        }
    }

    /// Returns whether the node has `MaxConnections` clients, not counting over-limit clients.
    pub(super) fn is_at_client_limit(&self) -> bool {
        let limit = self.settings.config().client.max_connections;
        // Counting is slow with thousands of clients, and each handshake asks.
        self.connections.len() as u64 >= limit
            && self.connections.count_clients(false) as u64 >= limit
    }

    /// Returns whether another client can be admitted, either normally or as an over-limit client.
    pub(super) fn can_admit_client(&self) -> bool {
        !self.is_at_client_limit() || self.connections.count_clients(true) < MAX_OVER_LIMIT_CLIENTS
    }

    /// Handles a read or write from an over-limit client. The request is accepted if another client
    /// has since disconnected. Otherwise it is rejected and the client is disconnected. Returns
    /// whether more may be read from the client.
    pub(super) fn handle_over_limit_request(
        &mut self,
        id: ConnectionId,
        client: ClientId,
        request: Request,
    ) -> Result<bool, ConnectionClosedError> {
        if self.is_at_client_limit() {
            self.logger.log_clients_full(self.now);
            let error =
                RequestError::TooManyClients { max: self.settings.config().client.max_connections };
            self.send(id, |out| {
                error.encode(request.id, out);
                // Send the rejection and the goodbye together. Otherwise the client might send
                // another request on the closing connection, and never learn its outcome.
                encode_goodbye("it has too many clients", out);
            });
            self.close_after_sending(id);
            return Ok(false);
        }
        if let Some(connection) = self.connections.get_mut(id) {
            connection.is_over_limit = false;
        }
        self.notify_driver(DriverInput::Request { client, request });
        self.process_client_frames(id, client)
    }
}

/// The driver's id for a client's connection.
pub(super) const fn client_id(id: ConnectionId) -> ClientId {
    ClientId(id.0 as u64)
}

/// Why a connection must be closed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionClosedError {
    /// The remote side has violated the protocol.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The remote side has announced that it is closing the connection.
    #[error("{GOODBYE_PREFIX}{0}")]
    Goodbye(String),
}

/// Whether a request reads or writes the cluster's data.
pub(super) fn is_data_request(body: &RequestBody) -> bool {
    match body {
        RequestBody::Read { query, .. } => !AdminRequest::matches_tag(query),
        _ => matches!(
            body,
            RequestBody::Write(_) | RequestBody::Scan { .. } | RequestBody::Watch { .. }
        ),
    }
}
