//! The subcommands of `SENTINEL`. The maps in their replies contain only strings, and the field
//! order matters because the Predis client finds fields by position.
//!
//! On the Sentinel port, every gate reports the first gate of the roster as the master. On the data
//! port, a gate reports itself.

use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::{ArgError, Args, Reply, truncate_for_error};
use raft_ops::config::Address;
use raft_wire::GateInfo;

use super::{Sentinel, run_id};
use crate::redis::command::{help_reply, parse_subcommand};
use crate::redis::gate::clients::{Client, Clients};
use crate::redis::gate::environment::Environment;

const NAME_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// StackExchange.Redis sends `SENTINEL MASTERS` in each handshake, only to learn the kind of server.
/// The command alone doesn't show that, since redis-py finds its master with it.
const STACKEXCHANGE_LIBRARY_NAME: &[u8] = b"SE.Redis";

impl Sentinel {
    pub(crate) fn handle_sentinel_command(
        &mut self,
        slot: usize,
        args: &mut Args<'_>,
        clients: &mut Clients,
        env: &Environment,
    ) -> Result<Reply, ArgError> {
        let subcommand = parse_subcommand("sentinel", args)?;
        if let ("sentinel|get-master-addr-by-name" | "sentinel|master", [name]) =
            (subcommand, args.remaining())
        {
            self.warn_of_unknown_name(&clients[slot], name, env);
        }
        if is_master_lookup(subcommand, &clients[slot]) {
            clients.record_sentinel_host(slot);
        }
        let client = &clients[slot];
        Ok(match subcommand {
            "sentinel|get-master-addr-by-name" => match self.look_up_master(client, env)? {
                Some(Address { host, port }) => {
                    Reply::Array(vec![Reply::bulk(host), Reply::bulk(port.to_string())])
                }
                None => Reply::NullArray,
            },
            "sentinel|master" => match self.look_up_master(client, env)? {
                Some(address) => self.describe_master(client, args.next()?, &address, env),
                None => Reply::error("No such master with that name"),
            },
            "sentinel|masters" => match self.look_up_master(client, env)? {
                Some(address) => {
                    let names =
                        env.settings().sentinel.master_names.iter().cloned().map(Bytes::from);
                    let describe = |name| self.describe_master(client, name, &address, env);
                    Reply::Array(names.map(describe).collect())
                }
                None => Reply::Array(Vec::new()),
            },
            "sentinel|sentinels" if client.is_on_sentinel_port => Reply::Array(
                self.other_gates(env).map(|gate| describe_sentinel(gate, client)).collect(),
            ),
            "sentinel|ckquorum" => self.check_quorum(env),
            "sentinel|help" => help_reply("sentinel"),
            // There are no replicas, and the data port lists no other sentinels.
            _ => Reply::Array(Vec::new()),
        })
    }

    /// The Sentinel port replies for any master name, but its events carry only the configured ones.
    fn warn_of_unknown_name(&mut self, client: &Client, name: &[u8], env: &Environment) {
        if client.is_on_sentinel_port
            && env.now() >= self.next_name_warning_at
            && env.settings().sentinel.master_names.iter().all(|known| known.as_bytes() != name)
        {
            self.next_name_warning_at = env.now() + NAME_WARNING_INTERVAL;
            let detail =
                "the client will miss fail-overs: add its master name to SentinelNames in [Gate]";
            let (client, name) = (client.address.as_str(), truncate_for_error(name));
            gate_event!(SentinelNameUnknown; client, name = name.as_str(), detail);
        }
    }

    /// Returns the master's address, if there is a master.
    fn look_up_master(
        &self,
        client: &Client,
        env: &Environment,
    ) -> Result<Option<Address>, ArgError> {
        let address = self
            .master_address(client, env)
            .ok_or(ArgError::Other("SENTINEL needs a TCP connection"))?;
        // The Sentinel port never reports "no master", which Predis treats as final. It disconnects
        // the client shortly instead.
        let has_master = client.is_on_sentinel_port || env.health().check_leader_contact().is_ok();
        Ok(has_master.then_some(address))
    }

    /// The address that this client should use for data.
    pub(super) fn master_address(&self, client: &Client, env: &Environment) -> Option<Address> {
        if client.is_on_sentinel_port {
            self.roster.first().map(|master| client.resolve_gate_address(&master.data))
        } else {
            env.settings().sentinel.address.clone().or_else(|| client.dialed_address())
        }
    }

    fn other_gates(&self, env: &Environment) -> impl Iterator<Item = &GateInfo> {
        self.roster.iter().filter(|gate| env.settings().sentinel.is_other_gate(gate))
    }

    fn describe_master(
        &self,
        client: &Client,
        name: Bytes,
        address: &Address,
        env: &Environment,
    ) -> Reply {
        // Clients may require a minimum number of sentinels to monitor a master. The voters fill
        // that role, even if only one gate remains.
        let quorum = env.quorum_size().unwrap_or(1);
        let other_voter_count = 2 * (quorum - 1);
        let other_sentinel_count = self.other_gates(env).count().max(other_voter_count);
        let is_doubtful = client.is_on_sentinel_port && !self.is_master_confirmed(env);
        Reply::map([
            ("name", Reply::Bulk(name)),
            ("ip", Reply::bulk(address.host.clone())),
            ("port", Reply::bulk(address.port.to_string())),
            ("flags", Reply::bulk(if is_doubtful { "master,disconnected" } else { "master" })),
            ("role-reported", Reply::bulk("master")),
            ("config-epoch", Reply::bulk("0")),
            ("num-slaves", Reply::bulk("0")),
            ("num-other-sentinels", Reply::bulk(other_sentinel_count.to_string())),
            ("quorum", Reply::bulk(quorum.to_string())),
        ])
    }

    /// Executes `SENTINEL CKQUORUM`. A failover needs a majority of the nodes, not of the gates.
    fn check_quorum(&self, env: &Environment) -> Reply {
        if env.health().check_leader_contact().is_err() {
            return Reply::Error("NOQUORUM 0 usable Sentinels. The gate reaches no leader".into());
        }
        let usable_count = self.other_gates(env).count() + 1;
        Reply::Status(format!("OK {usable_count} usable Sentinels. The nodes have a quorum").into())
    }
}

/// Whether the client sends this subcommand in order to find its master.
fn is_master_lookup(subcommand: &str, client: &Client) -> bool {
    match subcommand {
        "sentinel|get-master-addr-by-name" | "sentinel|master" => true,
        "sentinel|masters" => !client.library_name.starts_with(STACKEXCHANGE_LIBRARY_NAME),
        _ => false,
    }
}

fn describe_sentinel(gate: &GateInfo, client: &Client) -> Reply {
    let Address { host, port } = client.resolve_gate_address(&gate.sentinel);
    Reply::map([
        ("name", Reply::bulk(run_id(gate))),
        ("ip", Reply::bulk(host)),
        ("port", Reply::bulk(port.to_string())),
        ("runid", Reply::bulk(run_id(gate))),
        ("flags", Reply::bulk("sentinel")),
    ])
}
