//! Chooses the nodes to connect to: the leader, or all nodes in turn.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use raft_client::{Endpoint, resolve};
use raft_model::{NodeId, Term};
use raft_wire::LeaderHint;

use super::cluster::TargetCluster;
use super::plan::RoutingPolicy;

/// How long looking up a host name may take.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The nodes to connect to.
pub(super) struct TargetSelector<'a> {
    cluster: &'a TargetCluster,
    routing: RoutingPolicy,
    /// The given endpoints that answer; never empty.
    endpoints: Vec<Endpoint>,
    leader: Option<(Term, Endpoint)>,
    /// The next node in turn.
    round_robin: usize,
    resolved: HashMap<Endpoint, SocketAddr>,
}

impl<'a> TargetSelector<'a> {
    pub(super) fn new(cluster: &'a TargetCluster, routing: RoutingPolicy) -> TargetSelector<'a> {
        let endpoints = cluster.reachable_endpoints();
        TargetSelector {
            cluster,
            routing,
            endpoints,
            leader: None,
            round_robin: 0,
            resolved: HashMap::new(),
        }
    }

    /// Adopts what the observer has seen. A node that is paused or cut off closes no connection and
    /// names no successor, so there is no other way to learn of it.
    pub(super) fn update(&mut self) {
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
            // It may be the leader, although it isn't one of the endpoints.
            None if self.routing == RoutingPolicy::Leader => false,
            None => self.endpoints.iter().all(|endpoint| endpoint.node != Some(node)),
        }
    }

    /// The address and node for the next connection.
    pub(super) fn next_target(&mut self) -> io::Result<(SocketAddr, Option<NodeId>)> {
        let endpoint = match &self.leader {
            Some((_, leader)) => leader.clone(),
            None => {
                self.round_robin += 1;
                self.endpoints[self.round_robin % self.endpoints.len()].clone()
            }
        };
        let node = endpoint.node;
        Ok((self.resolve_cached(endpoint)?, node))
    }

    /// Remembers the leader that a node has named.
    pub(super) fn on_leader_hint(&mut self, hint: &LeaderHint) {
        if self.routing != RoutingPolicy::RoundRobin
            && let Ok(endpoint) = Endpoint::parse(&hint.address)
        {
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
        if let Some(address) = self.resolved.get(&endpoint) {
            return Ok(*address);
        }
        let addresses = resolve(&endpoint.address, Instant::now() + RESOLVE_TIMEOUT)?;
        let first = *addresses.first().ok_or(io::ErrorKind::NotFound)?;
        self.resolved.insert(endpoint, first);
        Ok(first)
    }
}
