//! Reading from the connections, within budgets, and handling the frames.

use std::io;

use log::Level;
use raft_client::tls::Failure;
use raft_model::{Body, Index, Member, Message, StartNumber};
use raft_state::machine::checkpoint::CheckpointReport;
use raft_wire::{
    FillEnd, Foreign, Incoming, NodeQuestion, Request, RequestBody, Summary, WireError,
    encode_goodbye,
};

use super::Server;
use super::parts::phase::Phase;
use super::parts::trace::{next_frame, trace_handshake};
use crate::connections::connection::{Connection, ConnectionId, ConnectionStage};
use crate::connections::handshake::Relation;
use crate::connections::transport::Transport;
use crate::driver::{ClientId, DriverInput, RequestRefusal};
use crate::exit::Exit;
use crate::identity::PeerVerdict;
use crate::outside::Outside;

/// The most bytes that one turn reads from one connection.
const READ_BYTES: usize = 256 << 10;

/// The most bytes that one turn reads from clients and new connections. The last read may exceed
/// it.
const TURN_BYTES: usize = 4 << 20;

/// While the node is in no cluster: how many bytes of replies may wait for a client before no more
/// of its requests are taken.
const NOT_FORMED_BYTES: usize = 64 << 10;

/// The most clients beyond `MaxConnections`, so that an operator, or a node that repairs its log, still gets through.
/// They may ask about the cluster, but not read or write its data.
pub(super) const MAX_OVER_LIMIT: usize = 16;

impl<O: Outside> Server<O> {
    /// Reads from all ready connections. Other nodes come first, so that a flood of requests can't
    /// separate a leader from its followers. Clients that had no turn are first in the next one.
    pub(super) fn read_ready(&mut self) -> Result<(), Exit> {
        let mut ready = self.connections.take_ready();
        for id in &ready {
            if self.connections.is_node(*id) {
                self.read(*id, READ_BYTES)?;
            }
        }
        self.budget.begin_turn();
        let mut budget = TURN_BYTES;
        let mut next = 0;
        while budget > 0
            && !self.budget.is_exhausted()
            && let Some(id) = ready.get(next)
        {
            if !self.connections.is_node(*id) && !self.postpones_handshake(*id) {
                let read = self.read(*id, READ_BYTES.min(budget))?;
                budget = budget.saturating_sub(read);
            }
            next += 1;
        }
        ready.drain(..next);
        self.connections.requeue_ready(ready);
        Ok(())
    }

    /// Leaves a new connection for the next turn if this one has taken enough steps of TLS
    /// handshakes.
    fn postpones_handshake(&mut self, id: ConnectionId) -> bool {
        let Some(connection) = self.connections.get_mut(id) else { return false };
        let is_postponed = connection.transport.is_in_handshake() && self.tls.is_busy();
        if is_postponed {
            connection.is_ready = false;
            self.connections.mark_ready(id);
        }
        is_postponed
    }

    /// Reads from paused clients again if their replies were read.
    pub(super) fn resume_paused(&mut self) {
        self.connections.resume(|id, connection| match &self.phase {
            Phase::Serving(serving) => !serving.driver.has_room(client_id(id)),
            _ => connection.out.urgent_bytes() >= NOT_FORMED_BYTES,
        });
    }

    /// Reads from a connection until it would block or the budget is used up. Returns the number of
    /// bytes.
    fn read(&mut self, id: ConnectionId, most: usize) -> Result<usize, Exit> {
        let Some(connection) = self.connections.get_mut(id) else { return Ok(0) };
        connection.is_ready = false;
        self.budget.begin_client();
        let mut left = most;
        // First the frames that are still in the buffer.
        while self.take(id)? {
            let Some(connection) = self.connections.get_mut(id) else { break };
            if !connection.is_readable || matches!(connection.stage, ConnectionStage::Connecting(_))
            {
                break;
            }
            if left == 0 {
                self.connections.mark_ready(id);
                break;
            }
            let was_in_handshake = connection.transport.is_in_handshake();
            let filled = connection.fill(left, self.tls.credentials());
            if filled.as_ref().is_ok_and(|filled| filled.end == FillEnd::Blocked) {
                connection.is_readable = false;
            }
            if !matches!(connection.transport, Transport::Plain) {
                if was_in_handshake {
                    self.tls.took_step();
                }
                // The other side may need an answer, or now take what has waited for the handshake.
                if !connection.is_flushed() {
                    self.connections.mark_dirty(id);
                }
            }
            let filled = match filled {
                Ok(filled) => filled,
                Err(error) => {
                    self.read_failed(id, &error);
                    break;
                }
            };
            left -= filled.bytes;
            if let Phase::Serving(serving) = &mut self.phase {
                serving.driver.note_arrival(self.outside.now());
            }
            match filled.end {
                FillEnd::Budget | FillEnd::Blocked => {}
                FillEnd::Closed => {
                    // If some frames must wait, the end of the stream is read again after them.
                    if self.take(id)? {
                        self.closed_by_the_other(id);
                    }
                    break;
                }
            }
        }
        let is_closing =
            |connection: &Connection<O::Stream>| connection.stage == ConnectionStage::Closing;
        if self.connections.get(id).is_some_and(is_closing) {
            left -= self.discard_input(id, left).min(left);
        }
        Ok(most - left)
    }

    fn read_failed(&mut self, id: ConnectionId, error: &io::Error) {
        match Failure::of(error) {
            Some(failure) => self.tls_failed(id, failure),
            None => self.close(id, &error.to_string()),
        }
    }

    fn closed_by_the_other(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get(id) else { return };
        match connection.reader.at_end() {
            Ok(()) => self.close(id, "the other side has closed the connection"),
            Err(error) => self.close_for_violation(id, &error),
        }
    }

    /// Handles the frames in the buffer. Returns whether more may be read.
    fn take(&mut self, id: ConnectionId) -> Result<bool, Exit> {
        loop {
            let Some(connection) = self.connections.get_mut(id) else { return Ok(false) };
            let closed: Closed = match connection.stage {
                ConnectionStage::Connecting(_) => return Ok(true),
                // Further data is discarded.
                ConnectionStage::Closing => return Ok(false),
                ConnectionStage::Calling(to) => match connection.reader.answer() {
                    Ok(Some(answer)) => {
                        trace_handshake(&self.journal, connection, || Summary::of_answer(&answer));
                        self.answer_received(id, to, &answer)?;
                        continue;
                    }
                    Ok(None) => return Ok(true),
                    Err(error) => error.into(),
                },
                ConnectionStage::Accepted => match connection.reader.hello() {
                    Ok(Some(hello)) => {
                        trace_handshake(&self.journal, connection, || Summary::of_hello(&hello));
                        self.hello_received(id, &hello)?;
                        continue;
                    }
                    Ok(None) => return Ok(true),
                    Err(error) => error.into(),
                },
                ConnectionStage::Node { member, start, relation, .. } => {
                    match self.take_from_node(id, member, start, relation) {
                        Ok(None) => return Ok(true),
                        Ok(Some(Incoming::Follows { leader, address })) => {
                            self.heard_of_leader(leader, &address);
                            continue;
                        }
                        Ok(Some(incoming)) => {
                            self.take_bootstrap(id, member, incoming)?;
                            continue;
                        }
                        Err(closed) => closed,
                    }
                }
                ConnectionStage::Client(client) => match self.take_from_client(id, client) {
                    Ok(has_room) => return Ok(has_room),
                    Err(closed) => closed,
                },
            };
            match closed {
                // Nodes that prefer TLS try it every ten seconds, if this one uses none.
                Closed::Goodbye(_) | Closed::Wire(WireError::Foreign(Foreign::Tls(_))) => {
                    self.close_at(Level::Info, id, &closed.to_string());
                }
                Closed::Wire(error) => self.close_for_violation(id, &error),
            }
            return Ok(false);
        }
    }

    /// Handles a node's frames, up to one about a bootstrap entry or another node's leader, which
    /// it returns.
    fn take_from_node(
        &mut self,
        id: ConnectionId,
        from: Member,
        start: StartNumber,
        relation: Relation,
    ) -> Result<Option<Incoming>, Closed> {
        let to = self.handshake.me().member;
        while let Some(connection) = self.connections.get_mut(id)
            && let Some(frame) = next_frame(connection, &self.journal, self.machine.describe)?
        {
            let incoming = frame.decode()?;
            let serving = match (&mut self.phase, relation) {
                (Phase::Serving(serving), Relation::Members) => Some(serving),
                _ => None,
            };
            match (incoming, serving) {
                (Incoming::Message { term, body }, Some(serving)) => {
                    let message = Message { from, to, term, body };
                    let raft = serving.driver.raft();
                    // A member reports its state first.
                    let Some(state) = &connection.peer_state else { continue };
                    let verdict = serving.protection.on_message(raft, &message, start, state);
                    if verdict != PeerVerdict::Accept {
                        self.disconnect_unless_accepted(from, verdict);
                        continue;
                    }
                    if let Body::Heartbeat { commit, levels, .. } = &message.body {
                        self.handshake.learn((term, *commit), levels, raft.configuration().1);
                    }
                    serving.driver.handle(self.now, DriverInput::Message(message));
                }
                (Incoming::PointReport { index: Index::ZERO, .. }, Some(_)) => {
                    if let Some(state) = frame.peer_state() {
                        self.take_peer_state(id, from, state);
                    }
                }
                (Incoming::PointReport { index, hash }, Some(serving)) => {
                    let report = CheckpointReport { index, hash };
                    serving.driver.handle(self.now, DriverInput::CheckpointReport { from, report });
                }
                (Incoming::Goodbye(text), _) => return Err(Closed::Goodbye(text)),
                (incoming @ Incoming::Follows { .. }, Some(_)) => return Ok(Some(incoming)),
                (incoming @ (Incoming::Founding(_) | Incoming::FoundingReply(_)), _) => {
                    return Ok(Some(incoming));
                }
                // Other frames have no meaning between nodes that aren't members of one cluster.
                _ => {}
            }
        }
        Ok(None)
    }

    /// Handles a client's requests, as long as the client reads its replies and the turn's budget
    /// lasts. Returns whether both still hold.
    pub(super) fn take_from_client(
        &mut self,
        id: ConnectionId,
        client: ClientId,
    ) -> Result<bool, Closed> {
        let Some(connection) = self.connections.get_mut(id) else { return Ok(false) };
        let Phase::Serving(serving) = &mut self.phase else {
            return self.take_before_forming(id);
        };
        while serving.driver.has_room(client) {
            if self.budget.is_exhausted_for_client() {
                self.connections.mark_ready(id);
                return Ok(false);
            }
            let Some(frame) = next_frame(connection, &self.journal, self.machine.describe)? else {
                return Ok(true);
            };
            self.budget.count_request();
            connection.traffic.requests += 1;
            match frame.decode()? {
                Incoming::Request(request) => {
                    if connection.is_over_limit && is_about_data(&request.body) {
                        return self.take_data_request(id, client, request);
                    }
                    serving.driver.handle(self.now, DriverInput::Request { client, request });
                }
                Incoming::Goodbye(text) => return Err(Closed::Goodbye(text)),
                _ => {}
            }
        }
        self.connections.pause(id);
        Ok(false)
    }

    /// Handles a client's requests while the node is in no cluster, within the same bounds.
    fn take_before_forming(&mut self, id: ConnectionId) -> Result<bool, Closed> {
        loop {
            let Some(connection) = self.connections.get_mut(id) else { return Ok(false) };
            if connection.out.urgent_bytes() >= NOT_FORMED_BYTES {
                self.connections.pause(id);
                return Ok(false);
            }
            if self.budget.is_exhausted_for_client() {
                self.connections.mark_ready(id);
                return Ok(false);
            }
            let Some(frame) = next_frame(connection, &self.journal, self.machine.describe)? else {
                return Ok(true);
            };
            self.budget.count_request();
            match frame.decode()? {
                Incoming::Request(request) => {
                    let reply = self.not_formed_reply(id, &request);
                    self.send(id, |out| reply.encode(out));
                }
                Incoming::Goodbye(text) => return Err(Closed::Goodbye(text)),
                _ => {}
            }
        }
    }

    /// Whether the node has `MaxConnections` clients, without those beyond the limit.
    pub(super) fn is_full(&self) -> bool {
        self.connections.count_clients(false) as u64
            >= self.settings.config().client.max_connections
    }

    /// Whether another client is admitted, within the limit or beyond it.
    pub(super) fn takes_clients(&self) -> bool {
        !self.is_full() || self.connections.count_clients(true) < MAX_OVER_LIMIT
    }

    /// A client beyond the limit wants to read or write. It may if another client has disconnected;
    /// otherwise it is refused and disconnected. Returns whether more may be read from it.
    pub(super) fn take_data_request(
        &mut self,
        id: ConnectionId,
        client: ClientId,
        request: Request,
    ) -> Result<bool, Closed> {
        if self.is_full() {
            self.journal.clients_full(self.now);
            let refusal = RequestRefusal::TooManyClients {
                max: self.settings.config().client.max_connections,
            };
            self.send(id, |out| {
                refusal.encode(request.id, out);
                // Both are sent together. Otherwise the client might send another request into the
                // closing connection, and not know its outcome.
                encode_goodbye("it has too many clients", out);
            });
            self.close_after_sending(id);
            return Ok(false);
        }
        if let Some(connection) = self.connections.get_mut(id) {
            connection.is_over_limit = false;
        }
        self.tell_driver(DriverInput::Request { client, request });
        self.take_from_client(id, client)
    }
}

/// The driver's id for a client's connection.
pub(super) const fn client_id(id: ConnectionId) -> ClientId {
    ClientId(id.0 as u64)
}

/// Why a connection must be closed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Closed {
    /// The other side has violated the protocol.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The other side has said that it closes the connection.
    #[error("the other side says: {0}")]
    Goodbye(String),
}

/// Whether a request reads or writes the cluster's data.
pub(super) fn is_about_data(body: &RequestBody) -> bool {
    match body {
        RequestBody::Read { query, .. } => !NodeQuestion::is_kind_of(query),
        _ => matches!(
            body,
            RequestBody::Write(_) | RequestBody::Scan { .. } | RequestBody::Watch { .. }
        ),
    }
}
