//! Clients beyond `MaxConnections`. A few are admitted, so that an operator, or a node that repairs
//! its log, still gets through. They may ask about the cluster, but not read or write its data.

use raft_wire::{NodeQuestion, Request, RequestBody, encode_goodbye};

use super::Server;
use super::inbound::Closed;
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::driver::{ClientId, DriverInput, RequestRefusal};
use crate::outside::Outside;

/// The most clients beyond `MaxConnections`.
pub(super) const MAX_OVER_LIMIT: usize = 16;

impl<O: Outside> Server<O> {
    /// Whether the node has `MaxConnections` clients, without those beyond the limit.
    pub(super) fn is_full(&self) -> bool {
        self.count_clients(false) as u64 >= self.config.client.max_connections
    }

    /// Whether another client is admitted, within the limit or beyond it.
    pub(super) fn takes_clients(&self) -> bool {
        !self.is_full() || self.count_clients(true) < MAX_OVER_LIMIT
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
            let refusal =
                RequestRefusal::TooManyClients { max: self.config.client.max_connections };
            self.send(id, |out| {
                refusal.encode(request.id, out);
                // Both are sent together. Otherwise the client might send another request into the
                // closing connection, and not know its outcome.
                encode_goodbye("it has too many clients", out);
            });
            self.close_after_sending(id);
            return Ok(false);
        }
        if let Some(connection) = self.state.connections.get_mut(&id) {
            connection.is_over_limit = false;
        }
        self.tell_driver(DriverInput::Request { client, request });
        self.take_from_client(id, client)
    }

    fn count_clients(&self, over_limit: bool) -> usize {
        let clients = self.state.connections.values();
        clients
            .filter(|one| {
                matches!(one.stage, ConnectionStage::Client(_)) && one.is_over_limit == over_limit
            })
            .count()
    }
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
