//! Chooses between the two routes to a node: its host name, and the IP address at which other nodes
//! observe it.
//!
//! The DNS record may be stale, and the IP address may be unreachable from this client, so each
//! route is the other's fallback. The name is preferred until it fails or the node restarts at a
//! different IP address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use raft_model::MAX_MEMBERS;
use raft_model::log_target;
use raft_ops::config::Address;
use raft_wire::{ObservedAddress, Recipient};

use crate::Endpoint;

/// The capacity of the table. Entries of former members are only dropped when it is reached.
const MAX_ENTRIES: usize = 2 * MAX_MEMBERS as usize;

/// The IP addresses that nodes have reported, keyed by member address. Clones share the table.
#[derive(Clone, Debug, Default)]
pub(crate) struct RouteTable(Arc<Mutex<BTreeMap<Address, RouteEntry>>>);

#[derive(Debug)]
struct RouteEntry {
    observed: ObservedAddress,
    /// Whether the IP address is tried before the name.
    prefers_ip: bool,
}

/// One route to an endpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Route {
    pub(crate) address: Address,
    /// The node that the handshake is addressed to. For an observed IP address this includes the
    /// incarnation, so that any other node rejects the connection, even before the client knows its
    /// cluster.
    pub(crate) recipient: Recipient,
    /// The IP address that the socket connected to, once it is open.
    pub(crate) peer_ip: Option<IpAddr>,
    /// Whether the other route has already failed, so that none remains after this one.
    is_fallback: bool,
}

impl Route {
    /// The route via the endpoint's configured address.
    pub(crate) fn direct(endpoint: &Endpoint) -> Route {
        let recipient = Recipient { id: endpoint.node, incarnation: None };
        Route { address: endpoint.address.clone(), recipient, peer_ip: None, is_fallback: false }
    }

    fn via_observed_ip(
        endpoint: &Endpoint,
        ObservedAddress { member, ip, .. }: &ObservedAddress,
    ) -> Route {
        let address = Address { host: ip.to_string(), port: endpoint.address.port };
        let id = endpoint.node.or(Some(member.id));
        let recipient = Recipient { id, incarnation: Some(member.incarnation) };
        Route { address, recipient, peer_ip: None, is_fallback: false }
    }

    const fn is_direct(&self) -> bool {
        self.recipient.incarnation.is_none()
    }
}

impl RouteTable {
    pub(crate) fn update(&self, addresses: &[ObservedAddress]) {
        let mut entries = self.lock();
        for observed in addresses {
            let Ok(address) = observed.address.parse() else { continue };
            let previous = entries.remove(&address);
            if previous.as_ref().is_none_or(|entry| entry.observed.ip != observed.ip) {
                log::debug!(target: log_target::CLIENT, "node {} is at {}", observed.member.id, observed.ip);
            }
            let prefers_ip = previous
                .is_some_and(|entry| entry.prefers_ip || has_moved(&entry.observed, observed));
            if entries.len() >= MAX_ENTRIES {
                entries.clear();
            }
            entries.insert(address, RouteEntry { observed: observed.clone(), prefers_ip });
        }
    }

    /// The route to try first.
    pub(crate) fn preferred_route(&self, endpoint: &Endpoint) -> Route {
        match self.lock().get(&endpoint.address) {
            Some(entry) if entry.prefers_ip => Route::via_observed_ip(endpoint, &entry.observed),
            _ => Route::direct(endpoint),
        }
    }

    /// Records that `route` has failed, and prefers the other route from now on. Returns the other
    /// route, unless it has just failed too.
    pub(crate) fn on_failure(&self, endpoint: &Endpoint, route: &Route) -> Option<Route> {
        let mut entries = self.lock();
        let entry = entries.get_mut(&endpoint.address)?;
        // The name isn't at fault if it resolved to the node's observed address.
        if route.is_direct() && route.peer_ip == Some(entry.observed.ip) {
            return None;
        }
        let ip_route = Route::via_observed_ip(endpoint, &entry.observed);
        // An address that was reported in the meantime also counts as an untried route.
        entry.prefers_ip = route.address != ip_route.address;
        let fallback = if entry.prefers_ip { ip_route } else { Route::direct(endpoint) };
        (!route.is_fallback).then_some(Route { is_fallback: true, ..fallback })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Address, RouteEntry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether the node has restarted at a new IP address. A different address alone proves nothing,
/// because behind NAT each node may observe a different one.
fn has_moved(previous: &ObservedAddress, current: &ObservedAddress) -> bool {
    // `boot` counts the starts on a data directory.
    let has_restarted = previous.member != current.member || previous.boot != current.boot;
    has_restarted && previous.ip != current.ip
}

#[cfg(test)]
mod tests {
    use raft_model::{Boot, Incarnation, Member, NodeId};

    use super::*;

    /// Reports that node 2 (`db:3111`) was observed at `ip` with the boot count `boot`. Returns its
    /// endpoint.
    fn report_address(routes: &RouteTable, boot: u64, ip: &str) -> Endpoint {
        let member = Member { id: NodeId::new(2).unwrap(), incarnation: Incarnation(5) };
        let address = "db:3111".to_owned();
        routes.update(&[ObservedAddress {
            member,
            boot: Boot(boot),
            address,
            ip: ip.parse().unwrap(),
        }]);
        Endpoint::parse("db:3111").unwrap()
    }

    #[test]
    fn name_is_preferred_until_node_restarts_at_new_ip() {
        let routes = RouteTable::default();
        for (boot, ip, expected_host) in [
            (1, "10.0.0.1", "db"),
            (1, "10.0.0.2", "db"),
            (2, "10.0.0.2", "db"),
            (3, "10.0.0.3", "10.0.0.3"),
        ] {
            let endpoint = report_address(&routes, boot, ip);
            assert_eq!(routes.preferred_route(&endpoint).address.host, expected_host);
        }
    }

    #[test]
    fn each_route_is_tried_once_and_unreachable_ip_is_demoted() {
        let routes = RouteTable::default();
        let endpoint = report_address(&routes, 1, "10.0.0.1");
        let by_name = routes.preferred_route(&endpoint);
        let resolved_to_node = Route { peer_ip: "10.0.0.1".parse().ok(), ..by_name.clone() };
        assert_eq!(routes.on_failure(&endpoint, &resolved_to_node), None);
        let by_ip = routes.on_failure(&endpoint, &by_name).unwrap();
        assert_eq!(by_ip.recipient.incarnation, Some(Incarnation(5)));
        assert_eq!(routes.preferred_route(&endpoint).address, by_ip.address);
        assert_eq!(routes.on_failure(&endpoint, &by_ip), None);
        report_address(&routes, 1, "10.0.0.1");
        assert_eq!(routes.preferred_route(&endpoint), by_name);
    }
}
