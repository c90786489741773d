//! If the node of a dispatcher (the client library's request loop) is silent, the dispatcher asks its *lookout*
//! which node leads now. The real lookout has threads that ask the other nodes. The simulated one needs no
//! messages: the world *feeds* it the leader before each turn of the dispatcher, or of the gate that owns it.

use std::sync::{Arc, Mutex, MutexGuard};

use raft_client::{Endpoint, Greeting, Leader, Lookout};
use raft_model::Term;

use super::line::endpoint;
use super::{World, journal};

/// The lookout of one simulated dispatcher or gate. The mutex is there only because a lookout must be `Sync`.
#[derive(Debug, Default)]
pub(super) struct FedLookout(Mutex<Leaders>);

#[derive(Debug, Default)]
struct Leaders {
    /// The leader that the world has fed last. The dispatcher learns of it only by calling `find_leader`.
    present: Option<Leader>,
    /// The last leader that `find_leader` has returned. It may have been replaced long ago.
    seen: Option<Leader>,
}

impl FedLookout {
    /// Sets what the next calls of `find_leader` return.
    pub(super) fn feed(&self, leader: Option<Leader>) {
        self.leaders().present = leader;
    }

    fn leaders(&self) -> MutexGuard<'_, Leaders> {
        self.0.lock().expect("a world ends at the first panic")
    }
}

impl Lookout for FedLookout {
    fn find_leader(self: Arc<Self>, silent: &Endpoint, _: &Greeting) -> Option<Leader> {
        let mut leaders = self.leaders();
        let leader = leaders.present.clone()?;
        if leader.endpoint().address != silent.address {
            journal::mark("world", "a lookout sees another leader");
        }
        leaders.seen = Some(leader.clone());
        Some(leader)
    }

    /// Returns nothing if the caller already knows the leader of that term.
    fn last_seen(&self, known: Term) -> Option<Leader> {
        self.leaders().seen.clone().filter(|leader| leader.term() != known)
    }

    /// The simulated lookout makes no connections, so it is the same for any credentials.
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
        // `homes` has the machine at each address. A *place* is a position in that list.
        let place = self.network.borrow().homes.iter().position(|home| *home == Some(machine))?;
        // Places count from 0, and `endpoint` counts from 1. The node may have moved, so its id is set
        // here instead of being derived from the place.
        let endpoint = Endpoint { node: Some(host.id), ..endpoint(place + 1) };
        Some(Leader::new(term, host.id, endpoint))
    }
}
