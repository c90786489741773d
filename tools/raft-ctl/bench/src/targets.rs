//! Selects the node for each new connection: the leader, or all nodes in round-robin order.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use raft_client::{Endpoint, resolve};
use raft_model::{NodeId, Term};
use raft_wire::LeaderHint;

use super::cluster::TargetCluster;
use super::plan::RoutingPolicy;

/// The timeout for resolving a host name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Tracks the leader and the reachable endpoints for one worker.
pub(super) struct TargetSelector<'a> {
    cluster: &'a TargetCluster,
    routing: RoutingPolicy,
    /// The user-supplied endpoints that respond; never empty.
    endpoints: Vec<Endpoint>,
    leader: Option<(Term, Endpoint)>,
    /// The round-robin position in `endpoints`.
    round_robin_pos: usize,
    address_cache: HashMap<Endpoint, SocketAddr>,
}

impl<'a> TargetSelector<'a> {
    pub(super) fn new(cluster: &'a TargetCluster, routing: RoutingPolicy) -> TargetSelector<'a> {
        let endpoints = cluster.reachable_endpoints();
        TargetSelector {
            cluster,
            routing,
            endpoints,
            leader: None,
            round_robin_pos: 0,
            address_cache: HashMap::new(),
        }
    }

    /// Refreshes the endpoints and the leader from the observer, which polls every node in the
    /// background. A paused or partitioned node neither closes its connections nor redirects, so
    /// there is no other way to detect it.
    pub(super) fn refresh(&mut self) {
        self.endpoints = self.cluster.reachable_endpoints();
        let Some((term, leader)) = self.cluster.observer.view().leader_endpoint() else { return };
        match self.routing {
            RoutingPolicy::Leader => self.update_leader(term, leader),
            RoutingPolicy::LeaderIfListed if self.endpoints.contains(&leader) => {
                self.update_leader(term, leader)
            }
            RoutingPolicy::LeaderIfListed | RoutingPolicy::RoundRobin => self.clear_leader(),
        }
    }

    /// Whether the connections to this node should move to another.
    pub(super) fn should_disconnect(&self, node: NodeId) -> bool {
        match &self.leader {
            Some((_, leader)) => leader.node != Some(node),
            // The node may be the leader even though it isn't one of the endpoints.
            None if self.routing == RoutingPolicy::Leader => false,
            None => self.endpoints.iter().all(|endpoint| endpoint.node != Some(node)),
        }
    }

    /// The address and node for the next connection.
    pub(super) fn next_target(&mut self) -> io::Result<(SocketAddr, Option<NodeId>)> {
        let endpoint = match &self.leader {
            Some((_, leader)) => leader.clone(),
            None => {
                self.round_robin_pos += 1;
                self.endpoints[self.round_robin_pos % self.endpoints.len()].clone()
            }
        };
        let node = endpoint.node;
        Ok((self.resolve_cached(endpoint)?, node))
    }

    /// Records the leader to which a node has redirected.
    pub(super) fn on_leader_hint(&mut self, hint: &LeaderHint) {
        if self.routing == RoutingPolicy::RoundRobin {
            return;
        }
        // Behind NAT, the hint's address is private.
        let known = self.cluster.observer.view().responding_endpoint(hint.id);
        if let Some(endpoint) = known.or_else(|| Endpoint::parse(&hint.address).ok()) {
            self.update_leader(hint.term, Endpoint { node: Some(hint.id), ..endpoint });
        }
    }

    fn update_leader(&mut self, term: Term, leader: Endpoint) {
        if self.leader.as_ref().is_none_or(|(known_term, _)| *known_term <= term) {
            self.leader = Some((term, leader));
        }
    }

    pub(super) fn clear_leader(&mut self) {
        self.leader = None;
    }

    fn resolve_cached(&mut self, endpoint: Endpoint) -> io::Result<SocketAddr> {
        if let Some(address) = self.address_cache.get(&endpoint) {
            return Ok(*address);
        }
        let addresses = resolve(&endpoint.address, Instant::now() + RESOLVE_TIMEOUT)?;
        let first = *addresses.first().ok_or(io::ErrorKind::NotFound)?;
        self.address_cache.insert(endpoint, first);
        Ok(first)
    }
}
