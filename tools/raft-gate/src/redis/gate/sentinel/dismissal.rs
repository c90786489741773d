//! Many clients ask for the master again only when their connection ends. So a gate that has lost the leader
//! *dismisses* them, as Sentinel disconnects the clients of a master that it demotes.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;

use crate::redis::gate::Gate;
use crate::redis::gate::clients::{Activity, Client, ClientId};

/// The most hosts in `Gate::sentinel_hosts`.
pub(crate) const MAX_HOSTS: NonZeroUsize = NonZeroUsize::new(65_536).unwrap();

impl Gate {
    /// Ends the connections of Sentinel's clients if another gate may serve them better.
    pub(crate) fn dismiss_sentinel_clients(&mut self) {
        let Err(obstacle) = self.health.check_contact() else { return };
        let clients = self.clients.iter().map(|(_, client)| client);
        let dismissed: Vec<ClientId> =
            clients.filter(|client| self.can_fail_over(client)).map(|client| client.id).collect();
        if !dismissed.is_empty() {
            log::info!(clients = dismissed.len(), reason:% = obstacle; "clients_dismissed");
        }
        for id in dismissed {
            self.dismiss(id);
        }
    }

    /// Closes the Sentinel port until the next roster, since it might name a master that has failed.
    pub(crate) fn lose_roster(&mut self) {
        self.is_roster_stale = true;
        for id in self.clients_on_sentinel_port() {
            self.dismiss(id);
        }
    }

    fn can_fail_over(&self, client: &Client) -> bool {
        client.uses_cluster && !client.is_ending && self.uses_sentinel(client)
    }

    /// Clients ask for the master on one connection and use it on others, so only their host identifies them.
    pub(super) fn note_sentinel_host(&mut self, place: usize) {
        if let Some(host) = self.clients[place].host() {
            self.sentinel_hosts.put(host, ());
        }
    }

    /// If this gate has a Sentinel port, any host may have been sent here by another gate.
    pub(crate) fn uses_sentinel(&self, client: &Client) -> bool {
        let has_port = self.settings.sentinel.own_gate().is_some();
        client.host().is_some_and(|host| has_port || self.sentinel_hosts.contains(&host))
    }

    /// Ends a connection once the commands that were read are answered.
    fn dismiss(&mut self, id: ClientId) {
        let client = &mut self.clients[id.place];
        client.is_ending = true;
        client.must_reconnect = true;
        // redis-rb tries the next sentinel after a lost connection, but not after an error of `AUTH`.
        client.is_killed |= matches!(client.activity, Activity::Login(_));
        self.hang_up(id.place);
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
