//! The two ways to a node that has a host name: the name, and the IP address at which other nodes see it.
//!
//! The name may be stale, and the IP address may be unreachable for this client, so each is the other's
//! fallback. The name comes first, until it fails or the node restarts at another IP address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use raft_model::MAX_MEMBERS;
use raft_model::log_target;
use raft_ops::config::Address;
use raft_wire::{Addressed, Sighting};

use super::Endpoint;

/// The most names that are remembered. Those of former members are dropped only at this bound.
const MAX_NAMES: usize = 2 * MAX_MEMBERS as usize;

/// What the nodes have reported, by the members' addresses. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Routes(Arc<Mutex<BTreeMap<Address, Known>>>);

#[derive(Debug)]
struct Known {
    sighting: Sighting,
    /// Whether the IP address is tried before the name.
    is_preferred: bool,
}

/// One way to an endpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Route {
    pub(super) address: Address,
    /// The receiver of the hello. At a reported IP address it includes the incarnation, so that any other
    /// node refuses the connection, also before the client knows its cluster.
    pub(super) to: Addressed,
    /// The IP address to which it has led, once a socket is open.
    pub(super) reached: Option<IpAddr>,
    /// Whether no other way is left to try after this one.
    is_last: bool,
}

impl Route {
    /// The way by the endpoint's own address.
    pub(super) fn direct(endpoint: &Endpoint) -> Route {
        let to = Addressed { id: endpoint.node, incarnation: None };
        Route { address: endpoint.address.clone(), to, reached: None, is_last: false }
    }

    fn sighted(endpoint: &Endpoint, Sighting { member, ip, .. }: &Sighting) -> Route {
        let address = Address { host: ip.to_string(), port: endpoint.address.port };
        let id = endpoint.node.or(Some(member.id));
        let to = Addressed { id, incarnation: Some(member.incarnation) };
        Route { address, to, reached: None, is_last: false }
    }

    const fn is_direct(&self) -> bool {
        self.to.incarnation.is_none()
    }
}

impl Routes {
    pub(super) fn learn(&self, sightings: &[Sighting]) {
        let mut all = self.lock();
        for sighting in sightings {
            let Ok(address) = sighting.address.parse() else { continue };
            let before = all.remove(&address);
            if before.as_ref().is_none_or(|known| known.sighting.ip != sighting.ip) {
                log::debug!(target: log_target::CLIENT, "node {} is at {}", sighting.member.id, sighting.ip);
            }
            let is_preferred = before
                .is_some_and(|known| known.is_preferred || has_moved(&known.sighting, sighting));
            if all.len() >= MAX_NAMES {
                all.clear();
            }
            all.insert(address, Known { sighting: sighting.clone(), is_preferred });
        }
    }

    /// The way to try first.
    pub(super) fn first(&self, endpoint: &Endpoint) -> Route {
        match self.lock().get(&endpoint.address) {
            Some(known) if known.is_preferred => Route::sighted(endpoint, &known.sighting),
            _ => Route::direct(endpoint),
        }
    }

    /// Notes that a route has failed. The other way comes first from now on. Returns it, unless it has just
    /// failed too.
    pub(super) fn failed(&self, endpoint: &Endpoint, route: &Route) -> Option<Route> {
        let mut all = self.lock();
        let known = all.get_mut(&endpoint.address)?;
        // The name isn't to blame if it has led to where the node is.
        if route.is_direct() && route.reached == Some(known.sighting.ip) {
            return None;
        }
        let sighted = Route::sighted(endpoint, &known.sighting);
        // A report that has arrived meanwhile is a new way, too.
        known.is_preferred = route.address != sighted.address;
        let other = if known.is_preferred { sighted } else { Route::direct(endpoint) };
        (!route.is_last).then_some(Route { is_last: true, ..other })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Address, Known>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Another IP address alone shows no move: behind NAT, each node may see a different one.
fn has_moved(before: &Sighting, now: &Sighting) -> bool {
    let has_restarted = before.member != now.member || before.boot != now.boot;
    has_restarted && before.ip != now.ip
}

#[cfg(test)]
mod tests {
    use raft_model::{Boot, Incarnation, Member, NodeId};

    use super::*;

    fn report(routes: &Routes, boot: u64, ip: &str) -> Endpoint {
        let member = Member { id: NodeId::new(2).unwrap(), incarnation: Incarnation(5) };
        let address = "db:3111".to_owned();
        routes.learn(&[Sighting { member, boot: Boot(boot), address, ip: ip.parse().unwrap() }]);
        Endpoint::parse("db:3111").unwrap()
    }

    #[test]
    fn the_name_comes_first_until_the_node_restarts_elsewhere() {
        let routes = Routes::default();
        for (boot, ip, first) in [
            (1, "10.0.0.1", "db"),
            (1, "10.0.0.2", "db"),
            (2, "10.0.0.2", "db"),
            (3, "10.0.0.3", "10.0.0.3"),
        ] {
            let endpoint = report(&routes, boot, ip);
            assert_eq!(routes.first(&endpoint).address.host, first);
        }
    }

    #[test]
    fn each_way_is_tried_once_and_an_unreachable_ip_address_loses_its_place() {
        let routes = Routes::default();
        let endpoint = report(&routes, 1, "10.0.0.1");
        let by_name = routes.first(&endpoint);
        let refused = Route { reached: "10.0.0.1".parse().ok(), ..by_name.clone() };
        assert_eq!(routes.failed(&endpoint, &refused), None);
        let by_ip = routes.failed(&endpoint, &by_name).unwrap();
        assert_eq!(by_ip.to.incarnation, Some(Incarnation(5)));
        assert_eq!(routes.first(&endpoint).address, by_ip.address);
        assert_eq!(routes.failed(&endpoint, &by_ip), None);
        report(&routes, 1, "10.0.0.1");
        assert_eq!(routes.first(&endpoint), by_name);
    }
}
