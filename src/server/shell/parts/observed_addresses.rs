//! Shares the members' observed IP addresses with peers and clients, and uses the addresses that
//! peers share.
//!
//! A member that has moved dials its peers, so they learn its new IP address before DNS does.
//! However, two members that have both moved can find each other only through a third.

use std::net::{IpAddr, SocketAddr};

use raft_model::{Member, NodeId, Time};
use raft_ops::config::Address;
use raft_wire::ObservedAddress;

use super::connection_table::ConnectionTable;
use crate::connections::connection::{Connection, DialTarget};
use crate::connections::dialer::Dialer;
use crate::connections::links::{PeerLink, PeerLinks};

/// Returns the observed IP address of each connected member that is configured with a host name.
/// `links` holds the established connections to each member.
pub(crate) fn observed_addresses<S>(
    connections: &ConnectionTable<S>,
    links: &PeerLinks,
) -> Vec<ObservedAddress> {
    links
        .one_per_member()
        .filter_map(|(member, link)| observed_address(connections, member, link))
        .collect()
}

fn observed_address<S>(
    connections: &ConnectionTable<S>,
    member: Member,
    link: &PeerLink,
) -> Option<ObservedAddress> {
    let address: Address = link.address.parse().ok()?;
    let is_host_name = address.host.parse::<IpAddr>().is_err();
    let ip = connections.get(link.connection)?.remote_addr.ip();
    is_host_name.then(|| ObservedAddress {
        member,
        boot: link.boot,
        address: link.address.clone(),
        ip,
    })
}

/// Called when member `from` has completed its handshake on `connection`. Schedules dials to the
/// members that are connected to `from` but not to this node.
pub(crate) fn apply_observed_addresses<S>(
    dialer: &mut Dialer,
    links: &PeerLinks,
    connection: Option<&Connection<S>>,
    from: NodeId,
    now: Time,
) {
    dialer.clear_observed_address(DialTarget::Node(from));
    let Some(connection) = connection else { return };
    for ObservedAddress { member, address, ip, .. } in connection.reader.observed_addresses() {
        if let Ok(Address { port, .. }) = address.parse()
            && links.send_connection(*member).is_none()
        {
            dialer.set_observed_address(
                DialTarget::Node(member.id),
                SocketAddr::new(*ip, port),
                now,
            );
        }
    }
}
