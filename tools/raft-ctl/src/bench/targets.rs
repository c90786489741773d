//! Chooses the nodes to connect to: the leader, or all nodes in turn.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use raft_node::client::{Endpoint, resolve};
use raft_node::model::{NodeId, Term};
use raft_node::wire::LeaderHint;

/// How long looking up a host name may take.
const LOOK_UP_TIME: Duration = Duration::from_secs(1);

/// The nodes to connect to.
#[derive(Clone, Default)]
pub(super) struct Targets {
    pub(super) endpoints: Vec<Endpoint>,
    pub(super) leader: Option<(Term, Endpoint)>,
    /// The next node in turn.
    turn: usize,
    resolved: HashMap<Endpoint, SocketAddr>,
}

impl Targets {
    /// The address and node for the next connection.
    pub(super) fn next(&mut self, to_leader: bool) -> io::Result<(SocketAddr, Option<NodeId>)> {
        let endpoint = match &self.leader {
            Some((_, leader)) if to_leader => leader.clone(),
            _ => {
                self.turn += 1;
                self.endpoints[self.turn % self.endpoints.len()].clone()
            }
        };
        let node = endpoint.node;
        Ok((self.address(endpoint)?, node))
    }

    /// Remembers the leader that a node has named.
    pub(super) fn told(&mut self, hint: &LeaderHint) {
        if self.leader.as_ref().is_some_and(|(term, _)| *term > hint.term) {
            return;
        }
        if let Ok(endpoint) = Endpoint::parse(&hint.address) {
            self.leader = Some((hint.term, Endpoint { node: Some(hint.id), ..endpoint }));
        }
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
