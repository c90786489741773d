//! Learns of a new leader while a client's own connection hangs: threads ask the other nodes for their
//! status. They run only while a client waits, and all clients of a process share them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use super::{Client, Endpoint, Greeting, Options};
use crate::model::{NodeId, Term};
use crate::wire::StatusReply;

/// A node is asked for this long after a client has last needed it, and has as long to answer.
const LINGER: Duration = Duration::from_secs(1);

/// A node that has heard its leader within this time vouches for it, and is asked again after as long.
const RECENT: Duration = Duration::from_millis(100);

/// The bounds of the pause between two questions. A node that doesn't answer gets the longest one.
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(500);

static LOOKOUTS: Mutex<Vec<Weak<Lookout>>> = Mutex::new(Vec::new());

/// Finds the leader for all clients with the same endpoints and the same access.
#[derive(Debug)]
pub(super) struct Lookout {
    endpoints: Vec<Endpoint>,
    greeting: Greeting,
    /// The term of `State::leader`, which clients read for each request.
    term: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The latest leader, and when a node last vouched for it.
    leader: Option<(Leader, Instant)>,
    /// For each endpoint that has a thread: when a client last needed it.
    needed: Vec<Option<Instant>>,
}

#[derive(Clone, Debug)]
pub(super) struct Leader {
    pub(super) term: Term,
    pub(super) id: NodeId,
    pub(super) endpoint: Endpoint,
}

/// The pause before the next look, after a leader has been missing for this long. It grows in
/// proportion, so it adds little to any election timeout, and a long outage costs little work.
pub(super) fn pause_after(missing: Duration) -> Duration {
    (missing / 32).clamp(MIN_PAUSE, MAX_PAUSE)
}

impl Lookout {
    /// The lookout for such a client, unless it must stay with its nodes.
    pub(super) fn of(options: &Options, greeting: &Greeting) -> Option<Arc<Lookout>> {
        if options.fixed {
            return None;
        }
        let mut all = lock(&LOOKOUTS);
        all.retain(|lookout| lookout.strong_count() > 0);
        let fits =
            |it: &Arc<Lookout>| it.endpoints == options.endpoints && it.greeting.is_like(greeting);
        let found = all.iter().filter_map(Weak::upgrade).find(fits);
        found.or_else(|| {
            let lookout = Arc::new(Lookout {
                endpoints: options.endpoints.clone(),
                greeting: greeting.clone(),
                term: AtomicU64::new(0),
                state: Mutex::new(State {
                    leader: None,
                    needed: vec![None; options.endpoints.len()],
                }),
            });
            all.push(Arc::downgrade(&lookout));
            Some(lookout)
        })
    }

    /// The latest leader that was seen, however long ago, unless it is that of the term `known`.
    pub(super) fn last_seen(&self, known: Term) -> Option<Leader> {
        if self.term.load(Ordering::Relaxed) == known.0 {
            return None;
        }
        lock(&self.state).leader.as_ref().map(|(leader, _)| leader.clone())
    }

    /// Has all nodes but the `silent` one asked for a while. Returns the present leader, if it is known.
    pub(super) fn look(self: &Arc<Self>, silent: &Endpoint) -> Option<Leader> {
        let mut state = lock(&self.state);
        for (at, needed) in state.needed.iter_mut().enumerate() {
            // The silent node may only be overloaded, or have no place for another client.
            if self.endpoints[at].address != silent.address && (needed.is_some() || self.spawn(at))
            {
                *needed = Some(Instant::now());
            }
        }
        state.present().cloned()
    }

    /// Returns false if no thread can be started. The client then relies on its timeouts.
    fn spawn(self: &Arc<Self>, at: usize) -> bool {
        let lookout = Arc::clone(self);
        thread::Builder::new().name("lookout".to_owned()).spawn(move || lookout.ask(at)).is_ok()
    }

    /// Asks one node again and again, until no client needs that.
    fn ask(&self, at: usize) {
        let alone = Options::new(vec![self.endpoints[at].clone()]);
        let mut client =
            Client::new(Options { fixed: true, patient: false, timeout: LINGER, ..alone });
        client.dispatcher.greeting = self.greeting.clone();
        while lock(&self.state).needed[at].take_if(|last| last.elapsed() >= LINGER).is_none() {
            thread::sleep(client.status().map_or(MAX_PAUSE, |status| self.note(at, &status)));
        }
    }

    /// Takes in the status of a node, and returns the pause before it is asked again.
    fn note(&self, at: usize, status: &StatusReply) -> Duration {
        let missing = status.heard_ago.unwrap_or(status.uptime);
        let Some(leader) = self.leader_in(at, status).filter(|_| missing < RECENT) else {
            return pause_after(missing);
        };
        let mut state = lock(&self.state);
        // A leader that is cut off still names itself.
        if state.present().is_none_or(|present| present.term <= leader.term) {
            self.term.store(leader.term.0, Ordering::Relaxed);
            state.leader = Some((leader, Instant::now()));
        }
        RECENT
    }

    fn leader_in(&self, at: usize, status: &StatusReply) -> Option<Leader> {
        let id = status.leader?;
        let endpoint = if id == status.node.id {
            self.endpoints[at].clone()
        } else if let Some(known) = self.endpoints.iter().find(|it| it.node == Some(id)) {
            known.clone()
        } else {
            let member = status.configuration.members().iter().find(|it| it.id == id)?;
            Endpoint { node: Some(id), ..Endpoint::parse(&member.address).ok()? }
        };
        Some(Leader { term: status.term, id, endpoint })
    }
}

impl State {
    /// The leader, if nodes still vouch for it.
    fn present(&self) -> Option<&Leader> {
        let (leader, seen) = self.leader.as_ref()?;
        (seen.elapsed() < 3 * RECENT).then_some(leader)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
