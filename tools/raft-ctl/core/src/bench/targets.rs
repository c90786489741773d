//! Chooses the nodes to connect to: the leader, or all nodes in turn.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use raft_client::{Endpoint, resolve};
use raft_model::{NodeId, Term};
use raft_wire::LeaderHint;

use super::cluster::Cluster;
use super::plan::Route;

/// How long looking up a host name may take.
const LOOK_UP_TIME: Duration = Duration::from_secs(1);

/// The nodes to connect to.
pub(super) struct Targets<'a> {
    cluster: &'a Cluster,
    route: Route,
    /// The given endpoints that answer; never empty.
    endpoints: Vec<Endpoint>,
    leader: Option<(Term, Endpoint)>,
    /// The next node in turn.
    turn: usize,
    resolved: HashMap<Endpoint, SocketAddr>,
}

impl<'a> Targets<'a> {
    pub(super) fn new(cluster: &'a Cluster, route: Route) -> Targets<'a> {
        let endpoints = cluster.answering();
        Targets { cluster, route, endpoints, leader: None, turn: 0, resolved: HashMap::new() }
    }

    /// Adopts what the observer has seen. A node that is paused or cut off closes no connection and
    /// names no successor, so there is no other way to learn of it.
    pub(super) fn update(&mut self) {
        self.endpoints = self.cluster.answering();
        let Some((term, leader)) = self.cluster.observer.view().leader_endpoint() else { return };
        match self.route {
            Route::Leader => self.follow(term, leader),
            Route::LeaderIfGiven if self.endpoints.contains(&leader) => self.follow(term, leader),
            Route::LeaderIfGiven | Route::Spread => self.forget_leader(),
        }
    }

    /// Whether the connections to this node should move to another.
    pub(super) fn is_obsolete(&self, node: NodeId) -> bool {
        match &self.leader {
            Some((_, leader)) => leader.node != Some(node),
            // It may be the leader, although it isn't one of the endpoints.
            None if self.route == Route::Leader => false,
            None => self.endpoints.iter().all(|endpoint| endpoint.node != Some(node)),
        }
    }

    /// The address and node for the next connection.
    pub(super) fn next(&mut self) -> io::Result<(SocketAddr, Option<NodeId>)> {
        let endpoint = match &self.leader {
            Some((_, leader)) => leader.clone(),
            None => {
                self.turn += 1;
                self.endpoints[self.turn % self.endpoints.len()].clone()
            }
        };
        let node = endpoint.node;
        Ok((self.address(endpoint)?, node))
    }

    /// Remembers the leader that a node has named.
    pub(super) fn told(&mut self, hint: &LeaderHint) {
        if self.route != Route::Spread
            && let Ok(endpoint) = Endpoint::parse(&hint.address)
        {
            self.follow(hint.term, Endpoint { node: Some(hint.id), ..endpoint });
        }
    }

    fn follow(&mut self, term: Term, leader: Endpoint) {
        if self.leader.as_ref().is_none_or(|(known, _)| *known <= term) {
            self.leader = Some((term, leader));
        }
    }

    pub(super) fn forget_leader(&mut self) {
        self.leader = None;
    }

    fn address(&mut self, endpoint: Endpoint) -> io::Result<SocketAddr> {
        if let Some(address) = self.resolved.get(&endpoint) {
            return Ok(*address);
        }
        let found = resolve(&endpoint.address, Instant::now() + LOOK_UP_TIME)?;
        let first = *found.first().ok_or(io::ErrorKind::NotFound)?;
        self.resolved.insert(endpoint, first);
        Ok(first)
    }
}
