//! Tells peers and clients at which IP addresses the members are, and uses what peers tell.
//!
//! A member that has moved calls the others, so they know its new IP address before DNS does. But two members
//! that have both moved can find each other only through a third.

use std::net::{IpAddr, SocketAddr};

use raft_model::{Member, NodeId, Time};
use raft_ops::config::Address;
use raft_wire::Sighting;

use super::connection_table::ConnectionTable;
use crate::connections::calls::Calls;
use crate::connections::connection::{Callee, Connection};
use crate::connections::links::{Link, Links};

/// Where this node sees the connected members that have host names.
pub(crate) fn sightings<S>(connections: &ConnectionTable<S>, links: &Links) -> Vec<Sighting> {
    links.one_each().filter_map(|(member, link)| sighting(connections, member, link)).collect()
}

fn sighting<S>(connections: &ConnectionTable<S>, member: Member, link: &Link) -> Option<Sighting> {
    let address: Address = link.address.parse().ok()?;
    let is_name = address.host.parse::<IpAddr>().is_err();
    let ip = connections.get(link.connection)?.remote.ip();
    is_name.then(|| Sighting { member, boot: link.boot, address: link.address.clone(), ip })
}

/// Member `from` has completed its handshake on this connection. Plans calls of the members that it
/// sees and this node doesn't.
pub(crate) fn take_sightings<S>(
    calls: &mut Calls,
    links: &Links,
    connection: Option<&Connection<S>>,
    from: NodeId,
    now: Time,
) {
    calls.forget_sighting(Callee::Node(from));
    let Some(connection) = connection else { return };
    for Sighting { member, address, ip, .. } in connection.reader.sightings() {
        if let Ok(Address { port, .. }) = address.parse()
            && links.to(*member).is_none()
        {
            calls.sighted(Callee::Node(member.id), SocketAddr::new(*ip, port), now);
        }
    }
}
