//! A lookout tells a dispatcher whose node is silent which node leads now. The real one has threads that ask
//! the nodes. The simulated one is *fed* the leader by the world, before each turn of its process.

use std::sync::{Arc, Mutex, MutexGuard};

use raft_node::client::{Endpoint, Greeting, Leader, Lookout};
use raft_node::model::Term;

use super::line::endpoint;
use super::{World, journal};

/// The lookout of one simulated process.
#[derive(Debug, Default)]
pub(super) struct FedLookout(Mutex<Leaders>);

#[derive(Debug, Default)]
struct Leaders {
    /// The leader that a look would find now.
    present: Option<Leader>,
    /// The last one that a look has found. It may have been replaced long ago.
    seen: Option<Leader>,
}

impl FedLookout {
    /// Sets what the next looks find.
    pub(super) fn feed(&self, leader: Option<Leader>) {
        self.leaders().present = leader;
    }

    fn leaders(&self) -> MutexGuard<'_, Leaders> {
        self.0.lock().expect("a world ends at the first panic")
    }
}

impl Lookout for FedLookout {
    fn look(self: Arc<Self>, silent: &Endpoint, _: &Greeting) -> Option<Leader> {
        let mut leaders = self.leaders();
        let leader = leaders.present.clone()?;
        if leader.endpoint().address != silent.address {
            journal::mark("world", "a lookout sees another leader");
        }
        leaders.seen = Some(leader.clone());
        Some(leader)
    }

    fn last_seen(&self, known: Term) -> Option<Leader> {
        self.leaders().seen.clone().filter(|leader| leader.term() != known)
    }

    fn for_greeting(self: Arc<Self>, _: &Greeting) -> Arc<dyn Lookout> {
        self
    }
}

impl World {
    /// The running leader with the highest term. It may be paused or cut off, as may a leader that real
    /// nodes report to a lookout.
    pub(super) fn visible_leader(&self) -> Option<Leader> {
        let machine = self.leader()?;
        let host = &self.hosts[machine];
        let term = host.raft()?.leads()?;
        let place = self.network.borrow().homes.iter().position(|home| *home == Some(machine))?;
        // Places count from 0, and `endpoint` counts from 1. The node may have moved, so its id is set
        // here instead of being derived from the place.
        let is_named = false;
        let endpoint = Endpoint { node: Some(host.id), ..endpoint(place + 1, is_named) };
        Some(Leader::new(term, host.id, endpoint))
    }
}
