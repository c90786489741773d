//! The sockets from a gate to the nodes.

use std::collections::BTreeMap;

use super::process::{DialRequest, GateProcess};
use crate::simulation::clients::connection::dial;
use crate::simulation::host::sim_io::{SharedNetwork, SimStream};
use crate::simulation::network::SocketOwner;

pub(super) struct UpstreamSockets {
    /// The gate's identity in the simulated network, which wakes it on socket events.
    owner: SocketOwner,
    /// The sockets, keyed by the gate's index for each upstream connection. When the gate
    /// reconnects, the new socket replaces the old one.
    sockets: BTreeMap<usize, UpstreamSocket>,
}

struct UpstreamSocket {
    /// The id of the connection in the simulated network.
    connection_id: usize,
    /// The gate's dial request and the socket, while it is connecting. Afterwards the gate owns the
    /// socket.
    dialing: Option<(DialRequest, SimStream)>,
}

impl UpstreamSockets {
    pub(super) const fn new(owner: SocketOwner) -> UpstreamSockets {
        UpstreamSockets { owner, sockets: BTreeMap::new() }
    }

    /// Starts connecting a socket that the gate has requested. [`UpstreamSockets::on_readiness`]
    /// later passes it to the gate.
    pub(super) fn open(
        &mut self,
        process: &mut GateProcess,
        network: &SharedNetwork,
        request: DialRequest,
    ) {
        let upstream = request.upstream;
        match dial(network, self.owner, &request.address) {
            Ok(stream) => {
                let socket = UpstreamSocket {
                    connection_id: stream.connection_id,
                    dialing: Some((request, stream)),
                };
                self.sockets.insert(upstream, socket);
            }
            Err(error) => process.on_dial_result(&request, Err(error)),
        }
    }

    /// Forwards a readiness event for this network connection to the gate.
    pub(super) fn on_readiness(&mut self, process: &mut GateProcess, connection_id: usize) {
        let entry = self.sockets.values_mut().find(|socket| socket.connection_id == connection_id);
        // If the socket isn't found, a newer one has replaced it.
        let Some(socket) = entry else { return };
        let Some((request, stream)) = socket.dialing.take() else {
            // The socket is connected, so the gate reads and writes it by itself.
            return process.on_ready(connection_id);
        };
        match stream.has_connected() {
            Ok(false) => socket.dialing = Some((request, stream)),
            Ok(true) => process.on_dial_result(&request, Ok(stream)),
            Err(error) => process.on_dial_result(&request, Err(error)),
        }
    }
}
