//! The lookout of real programs: threads ask the other nodes for their status. They run only while a
//! client waits, and all clients of a process share them.
//!
//! 1. A client whose node is silent calls [`Lookout::find_leader`]. That starts a thread for each other endpoint, or
//!    keeps it running, and returns what is known so far.
//! 2. Each thread asks its node again and again. A node that has just heard its leader *vouches* for it.
//! 3. A thread ends when no client has looked for [`LINGER`].
//!
//! `at` is always an index into the endpoints. A *greeting* is what a client sends in its handshake, with its
//! credentials. The threads have none of their own, and borrow those of the waiting clients.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use raft_model::{NodeId, Term};
use raft_wire::StatusReply;

use super::{Leader, Lookout, MAX_PAUSE, pause_after};
use crate::{Client, Endpoint, Greeting, Options};

/// A node is asked for this long after a client has last needed it, and has as long to answer.
const LINGER: Duration = Duration::from_secs(1);

/// A node that has heard its leader within this time vouches for it, and is asked again after as long.
const RECENT: Duration = Duration::from_millis(100);

/// A leader counts as present for this long after a node has vouched for it.
const PRESENCE: Duration = RECENT.saturating_mul(3);

/// The lookouts of this process. Each lives as long as a client or one of its threads uses it.
static LOOKOUTS: Mutex<Vec<Weak<ThreadLookout>>> = Mutex::new(Vec::new());

/// Finds the leader for all clients with the same endpoints, cluster name and TLS credentials, whatever
/// their tokens. They trust the same nodes, so no token goes where its owner wouldn't send it.
#[derive(Debug)]
pub(crate) struct ThreadLookout {
    endpoints: Vec<Endpoint>,
    /// What the greetings of these clients have in common.
    common: Greeting,
    /// A copy of the term of `State::leader`, or 0. Clients check it for each request, without the lock.
    term: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The latest leader that a node has vouched for. It stays, however long ago that was.
    leader: Option<Sighting>,
    /// One for each endpoint, which is `Some` exactly while the endpoint has a thread.
    demands: Vec<Option<Demand>>,
    /// The node at each endpoint. Clients may be unable to reach the address that other nodes know it by.
    nodes: Vec<Option<NodeId>>,
}

#[derive(Debug)]
struct Sighting {
    leader: Leader,
    /// When a node last vouched for the leader.
    vouched_at: Instant,
}

/// The latest look that needed a node to be asked.
#[derive(Clone, Debug)]
struct Demand {
    last_used_at: Instant,
    /// The greeting of the client that has looked. The thread connects with it.
    greeting: Greeting,
}

impl Lookout for ThreadLookout {
    /// Keeps a thread asking each node but the `silent` one, and returns the leader if one is present.
    fn find_leader(self: Arc<Self>, silent: &Endpoint, greeting: &Greeting) -> Option<Leader> {
        let mut state = lock(&self.state);
        for (at, demand) in state.demands.iter_mut().enumerate() {
            // The silent node may only be overloaded, or have no place for another client.
            if self.endpoints[at].address == silent.address {
                continue;
            }
            let has_thread = match demand {
                Some(_) => true,
                None => self.spawn(at),
            };
            if has_thread {
                *demand = Some(Demand { last_used_at: Instant::now(), greeting: greeting.clone() });
            }
        }
        state.present().cloned()
    }

    fn last_seen(&self, known: Term) -> Option<Leader> {
        if self.term.load(Ordering::Relaxed) == known.0 {
            return None;
        }
        lock(&self.state).leader.as_ref().map(|sighting| sighting.leader.clone())
    }

    fn for_greeting(self: Arc<Self>, greeting: &Greeting) -> Arc<dyn Lookout> {
        ThreadLookout::shared(&self.endpoints, greeting)
    }
}

impl ThreadLookout {
    /// The lookout that this process has for such clients, or else a new one.
    pub(crate) fn shared(endpoints: &[Endpoint], greeting: &Greeting) -> Arc<Self> {
        // Without the token, and the user on whose behalf the client acts.
        let common = greeting.without_claim();
        let mut all = lock(&LOOKOUTS);
        all.retain(|lookout| lookout.strong_count() > 0);
        let fits =
            |lookout: &Arc<Self>| lookout.endpoints == endpoints && lookout.common.is_like(&common);
        if let Some(lookout) = all.iter().filter_map(Weak::upgrade).find(fits) {
            return lookout;
        }
        let lookout = Arc::new(ThreadLookout {
            endpoints: endpoints.to_vec(),
            common,
            term: AtomicU64::new(0),
            state: Mutex::new(State {
                leader: None,
                demands: vec![None; endpoints.len()],
                nodes: endpoints.iter().map(|endpoint| endpoint.node).collect(),
            }),
        });
        all.push(Arc::downgrade(&lookout));
        lookout
    }

    /// Starts the thread for an endpoint. Returns false if that fails. The client then relies on its
    /// timeouts.
    fn spawn(self: &Arc<Self>, at: usize) -> bool {
        let lookout = Arc::clone(self);
        thread::Builder::new().name("lookout".to_owned()).spawn(move || lookout.ask(at)).is_ok()
    }

    /// Asks one node again and again, until no client needs that.
    fn ask(&self, at: usize) {
        let alone = Options::new(vec![self.endpoints[at].clone()]);
        let mut client =
            Client::new(Options { fixed: true, patient: false, timeout: LINGER, ..alone });
        let mut failed_at: Option<Instant> = None;
        while let Some(greeting) = self.greeting_for(at) {
            // After a failure the thread backs off, unless the greeting has changed: a node that has
            // refused one user may accept another.
            let is_same_client = greeting.is_like(&client.dispatcher.greeting);
            let has_just_failed = failed_at.is_some_and(|time| time.elapsed() < MAX_PAUSE);
            if is_same_client && has_just_failed {
                thread::sleep(RECENT);
                continue;
            }
            // The greeting is for the next handshake. An open connection stays in use.
            client.dispatcher.greeting = greeting;
            let pause = match client.status() {
                Ok(status) => {
                    failed_at = None;
                    self.note(at, &status)
                }
                Err(_) => {
                    failed_at = Some(Instant::now());
                    RECENT
                }
            };
            thread::sleep(pause);
        }
    }

    /// The greeting of the client that has last needed this node. If that was too long ago, this clears the
    /// demand and returns `None`, and the thread must end. The next look then starts a new one.
    fn greeting_for(&self, at: usize) -> Option<Greeting> {
        let demand = &mut lock(&self.state).demands[at];
        demand.take_if(|demand| demand.last_used_at.elapsed() >= LINGER);
        demand.as_ref().map(|demand| demand.greeting.clone())
    }

    /// Takes in the status of a node, and returns the pause before it is asked again.
    fn note(&self, at: usize, status: &StatusReply) -> Duration {
        // For how long the node has missed a leader. It may have heard none since its start.
        let missing = status.heard_ago.unwrap_or(status.uptime);
        let mut state = lock(&self.state);
        state.nodes[at] = Some(status.node.id);
        let Some(leader) = self.leader_in(at, status, &state).filter(|_| missing < RECENT) else {
            return pause_after(missing);
        };
        // A deposed leader that is cut off still names itself, so a lower term never replaces a present
        // leader.
        if state.present().is_none_or(|present| present.term <= leader.term) {
            self.term.store(leader.term.0, Ordering::Relaxed);
            state.leader = Some(Sighting { leader, vouched_at: Instant::now() });
        }
        RECENT
    }

    /// The leader that the node at `at` names. It gets one of the clients' endpoints if that is known to lead
    /// to it, and otherwise its address in the cluster's configuration.
    fn leader_in(&self, at: usize, status: &StatusReply, state: &State) -> Option<Leader> {
        let id = status.leader?;
        let endpoint = if id == status.node.id {
            self.endpoints[at].clone()
        } else if let Some(known) = state.nodes.iter().position(|node| *node == Some(id)) {
            self.endpoints[known].clone()
        } else {
            let member = status.configuration.members().iter().find(|member| member.id == id)?;
            Endpoint { node: Some(id), ..Endpoint::parse(&member.address).ok()? }
        };
        Some(Leader { term: status.term, id, endpoint })
    }
}

impl State {
    /// The leader, if nodes still vouch for it.
    fn present(&self) -> Option<&Leader> {
        let Sighting { leader, vouched_at } = self.leader.as_ref()?;
        (vouched_at.elapsed() < PRESENCE).then_some(leader)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use raft_model::StartNumber;
    use raft_test_cluster::fake;

    use super::*;

    #[test]
    fn a_leader_keeps_the_address_at_which_it_has_answered() {
        let endpoints = ["127.0.0.1:1", "127.0.0.1:2"].map(|it| Endpoint::parse(it).unwrap());
        let greeting = Greeting::new(None, StartNumber(1));
        let lookout = ThreadLookout::shared(&endpoints, &greeting);
        let mut status = fake::status();
        let leader = status.configuration.members()[0].id;
        (status.leader, status.heard_ago) = (Some(leader), Some(Duration::ZERO));
        let follower = NodeId::new(99).unwrap();
        for (at, node, term) in [(0, leader, 2), (1, follower, 2), (1, follower, 3)] {
            (status.node.id, status.term) = (node, Term(term));
            lookout.note(at, &status);
            let seen = lookout.last_seen(Term::ZERO).unwrap();
            assert_eq!((seen.term, &seen.endpoint), (Term(term), &endpoints[0]));
        }
    }
}
