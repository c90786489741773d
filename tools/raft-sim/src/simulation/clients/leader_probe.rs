//! A simulated leader probe. When the node that a dispatcher uses is unresponsive, the dispatcher
//! queries its leader probe for the current leader. The real probe queries the other nodes from
//! threads. The simulated one sends no messages: the simulation sets the leader before each
//! iteration of the dispatcher, or of the gate that owns it.

use std::sync::{Arc, Mutex, MutexGuard};

use raft_client::{Endpoint, HandshakeOptions, LeaderInfo, LeaderProbe};
use raft_model::Term;

use super::connection::endpoint;
use crate::simulation::Simulation;
use crate::simulation::report::recorder;

/// The leader probe of one simulated dispatcher or gate. The mutex exists only because a probe must
/// be `Sync`.
#[derive(Debug, Default)]
pub(crate) struct SimLeaderProbe(Mutex<ProbeState>);

#[derive(Debug, Default)]
struct ProbeState {
    /// The leader that the simulation set last. The dispatcher learns of it only by calling
    /// `find_leader`.
    current: Option<LeaderInfo>,
    /// The last leader that `find_leader` has returned. It may have been replaced long ago.
    last_reported: Option<LeaderInfo>,
}

impl SimLeaderProbe {
    /// Sets what the next calls of `find_leader` return.
    pub(crate) fn set_leader(&self, leader: Option<LeaderInfo>) {
        self.lock().current = leader;
    }

    fn lock(&self) -> MutexGuard<'_, ProbeState> {
        self.0.lock().expect("a simulation stops at the first panic")
    }
}

impl LeaderProbe for SimLeaderProbe {
    fn find_leader(
        self: Arc<Self>,
        unresponsive: &Endpoint,
        _: &HandshakeOptions,
    ) -> Option<LeaderInfo> {
        let mut state = self.lock();
        let leader = state.current.clone()?;
        if leader.endpoint().address != unresponsive.address {
            recorder::mark("world", "a lookout sees another leader");
        }
        state.last_reported = Some(leader.clone());
        Some(leader)
    }

    /// Returns `None` if the caller already knows the leader of that term.
    fn last_seen_leader(&self, known_term: Term) -> Option<LeaderInfo> {
        self.lock().last_reported.clone().filter(|leader| leader.term() != known_term)
    }

    /// The simulated probe opens no connections, so it works with any credentials.
    fn for_handshake(self: Arc<Self>, _: &HandshakeOptions) -> Arc<dyn LeaderProbe> {
        self
    }
}

impl Simulation {
    /// Returns the running leader with the highest term. It may be paused or partitioned, just like
    /// a leader that real nodes report to a probe.
    pub(crate) fn visible_leader(&self) -> Option<LeaderInfo> {
        let host_id = self.leader_host()?;
        let host = &self.hosts[host_id];
        let term = host.raft()?.leadership_term()?;
        let address_index = self
            .network
            .borrow()
            .host_by_address
            .iter()
            .position(|occupant| *occupant == Some(host_id))?;
        // Address indexes start at 0, but `endpoint` counts from 1. The node may have moved, so its
        // id is set explicitly instead of being derived from the address.
        let endpoint = Endpoint { node: Some(host.node_id), ..endpoint(address_index + 1) };
        Some(LeaderInfo::new(term, host.node_id, endpoint))
    }
}
