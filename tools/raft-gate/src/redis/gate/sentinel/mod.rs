//! Redis Sentinel emulation, with which clients find a working gate.
//!
//! All gates can write, so disagreement about the master can't harm data. But some clients
//! reconnect whenever any sentinel reports a different master. So on the Sentinel port, all gates
//! report the first gate in the *roster*, the leader's list of the gates that have that port. The
//! data port can serve `SENTINEL` too, and there a gate reports itself.

mod confirmation;
mod events;
mod failover;
mod port;
mod subcommands;

use std::net::SocketAddr;

use raft_model::Time;
use raft_ops::config::Address;
use raft_wire::{GateEndpoint, GateInfo};

use self::confirmation::MasterConfirmation;
pub(crate) use self::failover::{fail_over_sentinel_clients, reconnect_clients_of_replica};
pub(crate) use self::port::sentinel_role;
use super::clients::Client;

/// What this gate knows about the other gates.
#[derive(Debug, Default)]
pub(crate) struct Sentinel {
    /// The gates that have a Sentinel port and can reach the leader. The first one is the master.
    roster: Vec<GateInfo>,
    /// Whether no leader has confirmed `roster` within the timeout.
    is_roster_stale: bool,
    confirmation: MasterConfirmation,
    /// When an unknown master name may be logged again.
    next_name_warning_at: Time,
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

/// A gate's id, padded to the length of a Sentinel run id.
fn run_id(gate: &GateInfo) -> String {
    format!("{:040x}", gate.id)
}
