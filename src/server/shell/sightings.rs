//! Tells peers and clients at which IP addresses the members are, and uses what peers tell.
//!
//! A member that has moved calls the others, so they know its new IP address before DNS does. But two members
//! that have both moved can find each other only through a third.

use std::net::{IpAddr, SocketAddr};

use raft_model::{Member, NodeId};
use raft_ops::config::Address;
use raft_wire::Sighting;

use super::Server;
use crate::connections::connection::{Callee, ConnectionId};
use crate::connections::links::Link;
use crate::outside::Outside;

impl<O: Outside> Server<O> {
    /// Where this node sees the connected members that have host names.
    pub(super) fn sightings(&self) -> Vec<Sighting> {
        let links = self.state.links.one_each();
        links.filter_map(|(member, link)| self.sighting(member, link)).collect()
    }

    fn sighting(&self, member: Member, link: &Link) -> Option<Sighting> {
        let address: Address = link.address.parse().ok()?;
        let is_name = address.host.parse::<IpAddr>().is_err();
        let ip = self.state.connections.get(&link.connection)?.remote.ip();
        is_name.then(|| Sighting { member, boot: link.boot, address: link.address.clone(), ip })
    }

    /// Member `from` has completed its handshake on this connection. Plans calls of the members that it
    /// sees and this node doesn't.
    pub(super) fn take_sightings(&mut self, id: ConnectionId, from: NodeId) {
        self.calls.forget_sighting(Callee::Node(from));
        let Some(connection) = self.state.connections.get(&id) else { return };
        for Sighting { member, address, ip, .. } in connection.reader.sightings() {
            if let Ok(Address { port, .. }) = address.parse()
                && self.state.links.to(*member).is_none()
            {
                self.calls.sighted(Callee::Node(member.id), SocketAddr::new(*ip, port), self.now);
            }
        }
    }
}
