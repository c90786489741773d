//! Makes Sentinel clients fail over to another gate (proxy instance).
//!
//! Many clients look up the master again only when their connection closes. So a gate that has lost
//! the leader disconnects them, just as Sentinel disconnects the clients of a master that it
//! demotes.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;

use crate::redis::gate::Gate;
use crate::redis::gate::clients::{Client, ClientId, ClientState};

/// The capacity of `Gate::sentinel_hosts`.
pub(crate) const MAX_HOSTS: NonZeroUsize = NonZeroUsize::new(65_536).unwrap();

impl Gate {
    /// Disconnects the clients that use Sentinel if another gate may serve them better.
    pub(crate) fn fail_over_sentinel_clients(&mut self) {
        let Err(cause) = self.health.check_leader_contact() else { return };
        let clients = self.clients.iter().map(|(_, client)| client);
        let client_ids: Vec<ClientId> =
            clients.filter(|client| self.can_fail_over(client)).map(|client| client.id).collect();
        if !client_ids.is_empty() {
            gate_event!(ClientsDismissed; clients = client_ids.len(), reason:% = cause);
        }
        for id in client_ids {
            self.force_reconnect(id);
        }
    }

    /// Closes the Sentinel port until the next *roster* (the leader's list of gates) arrives, since
    /// the stale roster might name a failed master.
    pub(super) fn on_roster_lost(&mut self) {
        self.is_roster_stale = true;
        for id in self.clients_on_sentinel_port() {
            self.force_reconnect(id);
        }
    }

    fn can_fail_over(&self, client: &Client) -> bool {
        client.uses_cluster && !client.is_closing && self.uses_sentinel(client)
    }

    /// Clients ask for the master on one connection and use it on others, so only their host identifies them.
    pub(super) fn record_sentinel_host(&mut self, slot: usize) {
        if let Some(host) = self.clients[slot].host() {
            self.sentinel_hosts.put(host, ());
        }
    }

    /// Whether the client may have found this gate through Sentinel. If this gate has a Sentinel
    /// port, another gate may have directed any host here.
    pub(crate) fn uses_sentinel(&self, client: &Client) -> bool {
        let has_sentinel_port = self.settings.sentinel.local_gate().is_some();
        client.host().is_some_and(|host| has_sentinel_port || self.sentinel_hosts.contains(&host))
    }

    /// Closes a connection once the commands that were already read have their replies.
    fn force_reconnect(&mut self, id: ClientId) {
        let client = &mut self.clients[id.slot];
        client.is_closing = true;
        client.must_reconnect = true;
        // redis-rb tries the next sentinel after a lost connection, but not after an `AUTH` error.
        client.is_killed |= matches!(client.state, ClientState::LoggingIn(_));
        self.on_hangup(id.slot);
        self.wake(id);
    }
}

impl Client {
    /// `None` for a Unix socket.
    fn host(&self) -> Option<IpAddr> {
        let address: SocketAddr = self.address.parse().ok()?;
        Some(address.ip())
    }
}
