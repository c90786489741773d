//! The questions that clients ask of Redis Sentinel.
//!
//! All gates can write, so they needn't agree on a master: a healthy gate names itself, and any other names
//! nobody. Clients ask again only when their connection ends. So a gate that has lost the leader *dismisses*
//! them, as Sentinel disconnects the clients of a master that it demotes.
//!
//! A client's *place* is its index in `Gate::clients`.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;

use bytes::Bytes;
use raft_node::config::Address;
use raft_node::redis::link::{Topic, TopicKind};
use raft_node::redis::{Mistake, Reply, Words};

use super::Gate;
use super::clients::{Client, ClientId, Stage};
use crate::redis::command::{help, subcommand};

/// The most hosts in `Gate::sentinel_hosts`.
pub(super) const MAX_HOSTS: NonZeroUsize = NonZeroUsize::new(65_536).unwrap();

/// The channels on which clients listen for Sentinel's events.
const EVENT_CHANNELS: [&str; 8] = [
    "+switch-master",
    "+replica-reconf-done",
    "+slave-reconf-done",
    "+slave",
    "+sentinel",
    "+sdown",
    "-sdown",
    "+reboot",
];

/// Whether this is a channel of Sentinel's events. The leader isn't told of its subscribers. So they need no
/// permission, and no `PUBLISH` can send them to another server with their passwords.
pub(super) fn is_sentinel_channel(topic: &Topic) -> bool {
    topic.kind == TopicKind::Channel && EVENT_CHANNELS.iter().any(|name| topic.name == name)
}

impl Gate {
    /// Carries out the subcommands of `SENTINEL`.
    pub(super) fn about_sentinel(
        &mut self,
        place: usize,
        words: &mut Words<'_>,
    ) -> Result<Reply, Mistake> {
        Ok(match subcommand("sentinel", words)? {
            "sentinel|get-master-addr-by-name" => match self.name_master(place)? {
                Some(Address { host, port }) => {
                    Reply::Array(vec![Reply::bulk(host), Reply::bulk(port.to_string())])
                }
                None => Reply::NullArray,
            },
            "sentinel|master" => match self.name_master(place)? {
                Some(address) => self.describe_master(words.next()?, &address),
                None => Reply::error("No such master with that name"),
            },
            "sentinel|masters" => match self.name_master(place)? {
                Some(address) => {
                    let names = self.settings.sentinel_names.iter().cloned().map(Bytes::from);
                    Reply::Array(names.map(|name| self.describe_master(name, &address)).collect())
                }
                None => Reply::Array(Vec::new()),
            },
            "sentinel|help" => help("sentinel"),
            // `REPLICAS`, `SLAVES` and `SENTINELS`: a gate knows no other gates.
            _ => Reply::Array(Vec::new()),
        })
    }

    /// The address that this client should use, if the gate can write. Remembers that its host has asked.
    fn name_master(&mut self, place: usize) -> Result<Option<Address>, Mistake> {
        let client = &self.clients[place];
        let address = self.settings.sentinel_address.clone().or_else(|| client.dialed_address());
        let address = address.ok_or(Mistake::Other("SENTINEL needs a TCP connection"))?;
        if let Some(host) = client.host() {
            self.sentinel_hosts.put(host, ());
        }
        Ok(self.health.check().is_ok().then_some(address))
    }

    /// The state of a master. As in Sentinel, all values are strings.
    fn describe_master(&self, name: Bytes, address: &Address) -> Reply {
        // Clients may demand that enough sentinels watch a master. Here the voters do that.
        let quorum = self.majority.unwrap_or(1);
        let other_voters = 2 * (quorum - 1);
        Reply::map([
            ("name", Reply::Bulk(name)),
            ("ip", Reply::bulk(address.host.clone())),
            ("port", Reply::bulk(address.port.to_string())),
            ("flags", Reply::bulk("master")),
            ("role-reported", Reply::bulk("master")),
            ("config-epoch", Reply::bulk("0")),
            ("num-slaves", Reply::bulk("0")),
            ("num-other-sentinels", Reply::bulk(other_voters.to_string())),
            ("quorum", Reply::bulk(quorum.to_string())),
        ])
    }

    /// Ends the connections of Sentinel's clients if another gate may serve them better.
    pub(crate) fn dismiss_sentinel_clients(&mut self) {
        let Err(obstacle) = self.health.check() else { return };
        if obstacle.affects_all_gates() {
            return;
        }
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

    fn can_fail_over(&self, client: &Client) -> bool {
        client.uses_cluster && !client.is_ending && self.uses_sentinel(client)
    }

    /// Clients ask for the master on one connection and use it on others, so only their host identifies them.
    pub(super) fn uses_sentinel(&self, client: &Client) -> bool {
        client.host().is_some_and(|host| self.sentinel_hosts.contains(&host))
    }

    /// Ends a connection once the commands that were read are answered.
    fn dismiss(&mut self, id: ClientId) {
        let client = &mut self.clients[id.place];
        client.is_ending = true;
        client.must_reconnect = true;
        // redis-rb tries the next sentinel after a lost connection, but not after an error of `AUTH`.
        client.is_killed |= matches!(client.stage, Stage::Login(_));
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

    /// Where it has reached the gate, which may listen at a wildcard address. With TLS this is the name that
    /// the client has asked for, since the certificate may have no IP address.
    fn dialed_address(&self) -> Option<Address> {
        let local: SocketAddr = self.local_address.parse().ok()?;
        let host =
            self.server_name.clone().unwrap_or_else(|| local.ip().to_canonical().to_string());
        Some(Address { host, port: local.port() })
    }
}
