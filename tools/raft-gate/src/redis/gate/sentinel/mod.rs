//! Redis Sentinel emulation, with which clients find a working *gate* (proxy instance).
//!
//! All gates can write, so disagreement about the master can't harm data. But some clients
//! reconnect whenever any sentinel reports a different master. So on the Sentinel port, all gates
//! report the first gate in the *roster*, the leader's list of gates. The data port can serve
//! `SENTINEL` too, and there a gate reports itself.
//!
//! A client's *slot* is its index in `Gate::clients`.

mod confirmation;
mod events;
mod failover;
mod port;
mod subcommands;

use std::net::SocketAddr;

use raft_ops::config::Address;
use raft_state::kv::TokenHash;
use raft_wire::{GateAnnouncement, GateEndpoint, GateInfo};

pub(super) use self::confirmation::{AwaitedRefresh, MasterConfirmation};
pub(super) use self::failover::MAX_HOSTS;
use super::clients::Client;

#[derive(Clone, Debug, Default)]
pub(crate) struct SentinelSettings {
    /// The master names that appear in `SENTINEL MASTERS` and in events.
    pub(crate) master_names: Vec<String>,
    /// The advertised address of the data port. If `None`, the address that the client connected to
    /// is used.
    pub(crate) address: Option<Address>,
    pub(crate) is_disabled_on_data_port: bool,
    /// The password of the Sentinel port.
    pub(crate) password: Option<TokenHash>,
    /// What this gate announces to the other gates, if it has a Sentinel port.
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

/// A gate's id, padded to the length of a Sentinel run id.
fn run_id(gate: &GateInfo) -> String {
    format!("{:040x}", gate.id)
}

impl Client {
    /// The address at which the client reached the gate, which may be listening on a wildcard
    /// address. With TLS, the host is the server name that the client requested, since the
    /// certificate may contain no IP address.
    fn dialed_address(&self) -> Option<Address> {
        let local: SocketAddr = self.local_address.parse().ok()?;
        let host =
            self.server_name.clone().unwrap_or_else(|| local.ip().to_canonical().to_string());
        Some(Address { host, port: local.port() })
    }

    /// The address at which the client can reach a gate in the roster. A gate without a known host
    /// is assumed to run on this gate's host.
    fn resolve_gate_address(&self, endpoint: &GateEndpoint) -> Address {
        let dialed = self.dialed_address().filter(|_| endpoint.host.is_empty());
        let host = dialed.map_or_else(|| endpoint.host.clone(), |dialed| dialed.host);
        Address { host, port: endpoint.port }
    }
}
