//! The gate as a Redis Sentinel.
//!
//! All gates can write, so a disagreement about the master harms no data. But some clients move whenever any
//! sentinel names another one. So on the Sentinel port, all gates name the first in the leader's *roster*. The
//! data port can answer `SENTINEL` too, and there a gate names itself.
//!
//! A client's *place* is its index in `Gate::clients`.

mod events;
mod failover;
mod port;
mod subcommands;

use std::net::SocketAddr;

use raft_ops::config::Address;
use raft_state::kv::TokenHash;
use raft_wire::{GateAnnouncement, GateEndpoint, GateInfo};

pub(super) use self::failover::MAX_HOSTS;
use super::clients::Client;

#[derive(Clone, Debug, Default)]
pub(crate) struct SentinelSettings {
    /// The masters that `SENTINEL MASTERS` lists, and that events name.
    pub(crate) master_names: Vec<String>,
    /// The address of the data port, unless it is the one at which a client has reached the gate.
    pub(crate) address: Option<Address>,
    pub(crate) is_disabled_on_data_port: bool,
    /// The password of the Sentinel port.
    pub(crate) password: Option<TokenHash>,
    /// What the gate tells the others, if it has a Sentinel port.
    pub(crate) announcement: Option<GateAnnouncement>,
}

impl SentinelSettings {
    fn local_gate(&self) -> Option<&GateInfo> {
        self.announcement.as_ref().map(|announcement| &announcement.gate)
    }

    fn is_other_gate(&self, gate: &GateInfo) -> bool {
        self.local_gate().is_none_or(|local| local.id != gate.id)
    }
}

/// A gate's id, as long as that of a Sentinel.
fn run_id(gate: &GateInfo) -> String {
    format!("{:040x}", gate.id)
}

impl Client {
    /// Where it has reached the gate, which may listen at a wildcard address. With TLS this is the name that
    /// the client has asked for, since the certificate may have no IP address.
    fn dialed_address(&self) -> Option<Address> {
        let local: SocketAddr = self.local_address.parse().ok()?;
        let host =
            self.server_name.clone().unwrap_or_else(|| local.ip().to_canonical().to_string());
        Some(Address { host, port: local.port() })
    }

    /// Where it reaches a listed gate. One without a known host is assumed to be on this gate's.
    fn resolve_gate_address(&self, endpoint: &GateEndpoint) -> Address {
        let dialed = self.dialed_address().filter(|_| endpoint.host.is_empty());
        let host = dialed.map_or_else(|| endpoint.host.clone(), |dialed| dialed.host);
        Address { host, port: endpoint.port }
    }
}
