//! The subcommands of `SENTINEL`. Their maps have only strings, and Predis finds the fields by position.

use bytes::Bytes;
use raft_commands::redis::{Mistake, Reply, Words};
use raft_ops::config::Address;
use raft_wire::ListedGate;

use super::run_id;
use crate::redis::command::{help, subcommand};
use crate::redis::gate::Gate;
use crate::redis::gate::clients::Client;

impl Gate {
    pub(crate) fn about_sentinel(
        &mut self,
        place: usize,
        words: &mut Words<'_>,
    ) -> Result<Reply, Mistake> {
        let client = &self.clients[place];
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
                    let names = self.settings.sentinel.names.iter().cloned().map(Bytes::from);
                    Reply::Array(names.map(|name| self.describe_master(name, &address)).collect())
                }
                None => Reply::Array(Vec::new()),
            },
            "sentinel|sentinels" if client.is_on_sentinel_port => Reply::Array(
                self.other_gates().map(|gate| describe_sentinel(gate, client)).collect(),
            ),
            "sentinel|ckquorum" => self.check_quorum(),
            "sentinel|help" => help("sentinel"),
            // There are no replicas, and the data port lists no other sentinels.
            _ => Reply::Array(Vec::new()),
        })
    }

    /// Answers a question for the master, and remembers that the client's host has asked.
    fn name_master(&mut self, place: usize) -> Result<Option<Address>, Mistake> {
        self.note_sentinel_host(place);
        let client = &self.clients[place];
        let address =
            self.master_for(client).ok_or(Mistake::Other("SENTINEL needs a TCP connection"))?;
        // The Sentinel port never says "none", which Predis takes as final. It soon disconnects instead.
        let has_master = client.is_on_sentinel_port || self.health.check_contact().is_ok();
        Ok(has_master.then_some(address))
    }

    /// The address that this client should use for data.
    pub(super) fn master_for(&self, client: &Client) -> Option<Address> {
        match client.is_on_sentinel_port {
            true => self.roster.first().map(|master| client.address_of(&master.data)),
            false => self.settings.sentinel.address.clone().or_else(|| client.dialed_address()),
        }
    }

    fn other_gates(&self) -> impl Iterator<Item = &ListedGate> {
        self.roster.iter().filter(|gate| self.settings.sentinel.is_other(gate))
    }

    fn describe_master(&self, name: Bytes, address: &Address) -> Reply {
        // Clients may demand that enough sentinels watch a master. The voters do that even for the last gate.
        let quorum = self.majority.unwrap_or(1);
        let other_voters = 2 * (quorum - 1);
        let other_sentinels = self.other_gates().count().max(other_voters);
        Reply::map([
            ("name", Reply::Bulk(name)),
            ("ip", Reply::bulk(address.host.clone())),
            ("port", Reply::bulk(address.port.to_string())),
            ("flags", Reply::bulk("master")),
            ("role-reported", Reply::bulk("master")),
            ("config-epoch", Reply::bulk("0")),
            ("num-slaves", Reply::bulk("0")),
            ("num-other-sentinels", Reply::bulk(other_sentinels.to_string())),
            ("quorum", Reply::bulk(quorum.to_string())),
        ])
    }

    /// A fail-over needs a majority of the nodes, not of the gates.
    fn check_quorum(&self) -> Reply {
        if self.health.check_contact().is_err() {
            return Reply::Error("NOQUORUM 0 usable Sentinels. The gate reaches no leader".into());
        }
        let usable = self.other_gates().count() + 1;
        Reply::Status(format!("OK {usable} usable Sentinels. The nodes have a quorum").into())
    }
}

fn describe_sentinel(gate: &ListedGate, client: &Client) -> Reply {
    let Address { host, port } = client.address_of(&gate.sentinel);
    Reply::map([
        ("name", Reply::bulk(run_id(gate))),
        ("ip", Reply::bulk(host)),
        ("port", Reply::bulk(port.to_string())),
        ("runid", Reply::bulk(run_id(gate))),
        ("flags", Reply::bulk("sentinel")),
    ])
}
