//! The production leader probe, whose threads poll the status of the other nodes. The threads run
//! only while a client is waiting, and all clients in a process share them.
//!
//! 1. A client whose node is unresponsive calls [`LeaderProbe::find_leader`]. That starts a thread
//!    for each other endpoint, or keeps it running, and returns what is known so far.
//! 2. Each thread polls its node. A node that has had recent contact with its leader *confirms*
//!    that leader.
//! 3. A thread exits when no client has needed it for [`IDLE_TIMEOUT`].
//!
//! `index` is always an index into the endpoints. The threads have no credentials of their own, and
//! borrow the handshake options of the waiting clients.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use raft_model::{NodeId, Term};
use raft_wire::StatusReply;

use super::{LeaderInfo, LeaderProbe, MAX_PROBE_INTERVAL, probe_interval};
use crate::{Client, Endpoint, HandshakeOptions, Options};

/// How long a node keeps being polled after a client last needed it. Also the timeout of each poll.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// A node whose last leader contact is more recent than this confirms its leader, and is polled
/// again after the same time.
const MAX_CONTACT_AGE: Duration = Duration::from_millis(100);

/// How long a leader is considered current after a node has confirmed it.
const CONFIRMATION_TTL: Duration = MAX_CONTACT_AGE.saturating_mul(3);

/// All probes in this process. Each lives as long as a client or one of its threads uses it.
static PROBES: Mutex<Vec<Weak<ThreadedLeaderProbe>>> = Mutex::new(Vec::new());

/// Finds the leader for all clients with the same endpoints, cluster name and TLS credentials,
/// regardless of their tokens. These clients trust the same nodes, so no token is sent anywhere
/// that its owner wouldn't send it.
#[derive(Debug)]
pub(crate) struct ThreadedLeaderProbe {
    endpoints: Vec<Endpoint>,
    /// The handshake options that these clients have in common.
    base_handshake: HandshakeOptions,
    /// A copy of the term in `ProbeState::leader`, or 0. Clients check it on every request without
    /// taking the lock.
    leader_term: AtomicU64,
    state: Mutex<ProbeState>,
}

#[derive(Debug)]
struct ProbeState {
    /// The most recently confirmed leader. It is kept regardless of its age.
    leader: Option<ConfirmedLeader>,
    /// One slot per endpoint, which is `Some` exactly while the endpoint has a thread.
    requests: Vec<Option<ProbeRequest>>,
    /// The node id at each endpoint. Clients may be unable to reach the address that other nodes
    /// know a node by.
    node_ids: Vec<Option<NodeId>>,
}

#[derive(Debug)]
struct ConfirmedLeader {
    leader: LeaderInfo,
    /// When a node last confirmed the leader.
    confirmed_at: Instant,
}

/// The latest request from a client to have a node polled.
#[derive(Clone, Debug)]
struct ProbeRequest {
    last_used_at: Instant,
    /// The requesting client's handshake options, which the thread connects with.
    handshake: HandshakeOptions,
}

impl LeaderProbe for ThreadedLeaderProbe {
    /// Keeps a thread polling every node except `unresponsive`, and returns the current leader, if
    /// any.
    fn find_leader(
        self: Arc<Self>,
        unresponsive: &Endpoint,
        handshake: &HandshakeOptions,
    ) -> Option<LeaderInfo> {
        let mut state = lock(&self.state);
        for (index, request) in state.requests.iter_mut().enumerate() {
            // Skip the unresponsive node, which may just be overloaded or at its connection limit.
            if self.endpoints[index].address == unresponsive.address {
                continue;
            }
            let has_thread = match request {
                Some(_) => true,
                None => self.spawn_poller(index),
            };
            if has_thread {
                *request = Some(ProbeRequest {
                    last_used_at: Instant::now(),
                    handshake: handshake.clone(),
                });
            }
        }
        state.current_leader().cloned()
    }

    fn last_seen_leader(&self, known_term: Term) -> Option<LeaderInfo> {
        if self.leader_term.load(Ordering::Relaxed) == known_term.0 {
            return None;
        }
        lock(&self.state).leader.as_ref().map(|confirmed| confirmed.leader.clone())
    }

    fn for_handshake(self: Arc<Self>, handshake: &HandshakeOptions) -> Arc<dyn LeaderProbe> {
        ThreadedLeaderProbe::shared(&self.endpoints, handshake)
    }
}

impl ThreadedLeaderProbe {
    /// Returns this process's probe for matching clients, creating it if necessary.
    pub(crate) fn shared(endpoints: &[Endpoint], handshake: &HandshakeOptions) -> Arc<Self> {
        // Ignore the token and the impersonated user.
        let base_handshake = handshake.without_claim();
        let mut probes = lock(&PROBES);
        probes.retain(|probe| probe.strong_count() > 0);
        let is_match = |probe: &Arc<Self>| {
            probe.endpoints == endpoints && probe.base_handshake.has_same_identity(&base_handshake)
        };
        if let Some(probe) = probes.iter().filter_map(Weak::upgrade).find(is_match) {
            return probe;
        }
        let probe = Arc::new(ThreadedLeaderProbe {
            endpoints: endpoints.to_vec(),
            base_handshake,
            leader_term: AtomicU64::new(0),
            state: Mutex::new(ProbeState {
                leader: None,
                requests: vec![None; endpoints.len()],
                node_ids: endpoints.iter().map(|endpoint| endpoint.node).collect(),
            }),
        });
        probes.push(Arc::downgrade(&probe));
        probe
    }

    /// Starts the thread for an endpoint. Returns false if that fails. The client then relies on its
    /// timeouts.
    fn spawn_poller(self: &Arc<Self>, index: usize) -> bool {
        let probe = Arc::clone(self);
        thread::Builder::new()
            .name("leader-probe".to_owned())
            .spawn(move || probe.poll_node(index))
            .is_ok()
    }

    /// Polls one node until no client needs it any more.
    fn poll_node(&self, index: usize) {
        let options = Options::new(vec![self.endpoints[index].clone()]);
        // Stay with this node (`fixed`), and fail fast if it can't respond (`patient: false`).
        let mut client =
            Client::new(Options { fixed: true, patient: false, timeout: IDLE_TIMEOUT, ..options });
        let mut failed_at: Option<Instant> = None;
        while let Some(handshake) = self.active_handshake(index) {
            // Back off after a failure, unless the credentials have changed: a node that rejected
            // one user may accept another.
            let is_same_client = handshake.has_same_identity(&client.dispatcher.handshake);
            let has_just_failed = failed_at.is_some_and(|time| time.elapsed() < MAX_PROBE_INTERVAL);
            if is_same_client && has_just_failed {
                thread::sleep(MAX_CONTACT_AGE);
                continue;
            }
            // These options apply to the next handshake. An open connection stays in use.
            client.dispatcher.handshake = handshake;
            let delay = match client.status() {
                Ok(status) => {
                    failed_at = None;
                    self.record_status(index, &status)
                }
                Err(_) => {
                    failed_at = Some(Instant::now());
                    MAX_CONTACT_AGE
                }
            };
            thread::sleep(delay);
        }
    }

    /// Returns the handshake options of the client that last needed this node. If that was too long
    /// ago, clears the request and returns `None`, and the thread must exit. The next `find_leader`
    /// then starts a new thread.
    fn active_handshake(&self, index: usize) -> Option<HandshakeOptions> {
        let request = &mut lock(&self.state).requests[index];
        request.take_if(|request| request.last_used_at.elapsed() >= IDLE_TIMEOUT);
        request.as_ref().map(|request| request.handshake.clone())
    }

    /// Records the status of a node, and returns the delay before the next poll.
    fn record_status(&self, index: usize, status: &StatusReply) -> Duration {
        // The time since the node's last leader contact, or since its start if it has had none.
        let contact_age = status.heard_ago.unwrap_or(status.uptime);
        let mut state = lock(&self.state);
        state.node_ids[index] = Some(status.node.id);
        let Some(leader) =
            self.reported_leader(index, status, &state).filter(|_| contact_age < MAX_CONTACT_AGE)
        else {
            return probe_interval(contact_age);
        };
        // A deposed leader that is partitioned still reports itself, so a lower term never replaces
        // a current leader.
        if state.current_leader().is_none_or(|current| current.term <= leader.term) {
            self.leader_term.store(leader.term.0, Ordering::Relaxed);
            state.leader = Some(ConfirmedLeader { leader, confirmed_at: Instant::now() });
        }
        MAX_CONTACT_AGE
    }

    /// The leader reported by the node at `index`. Its endpoint is one of the clients' endpoints if
    /// that is known to reach it, and otherwise its address in the cluster configuration.
    fn reported_leader(
        &self,
        index: usize,
        status: &StatusReply,
        state: &ProbeState,
    ) -> Option<LeaderInfo> {
        let leader_id = status.leader?;
        let endpoint = if leader_id == status.node.id {
            self.endpoints[index].clone()
        } else if let Some(leader_index) =
            state.node_ids.iter().position(|node| *node == Some(leader_id))
        {
            self.endpoints[leader_index].clone()
        } else {
            let member =
                status.configuration.members().iter().find(|member| member.id == leader_id)?;
            Endpoint { node: Some(leader_id), ..Endpoint::parse(&member.address).ok()? }
        };
        Some(LeaderInfo { term: status.term, id: leader_id, endpoint })
    }
}

impl ProbeState {
    /// The leader, if it was confirmed recently.
    fn current_leader(&self) -> Option<&LeaderInfo> {
        let ConfirmedLeader { leader, confirmed_at } = self.leader.as_ref()?;
        (confirmed_at.elapsed() < CONFIRMATION_TTL).then_some(leader)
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
    fn leader_keeps_the_endpoint_at_which_it_responded() {
        let endpoints = ["127.0.0.1:1", "127.0.0.1:2"].map(|addr| Endpoint::parse(addr).unwrap());
        let handshake = HandshakeOptions::new(None, StartNumber(1));
        let probe = ThreadedLeaderProbe::shared(&endpoints, &handshake);
        let mut status = fake::leader_status();
        let leader = status.configuration.members()[0].id;
        (status.leader, status.heard_ago) = (Some(leader), Some(Duration::ZERO));
        let follower = NodeId::new(99).unwrap();
        // The leader reports itself at endpoint 0, and then a follower at endpoint 1 confirms it.
        for (index, node, term) in [(0, leader, 2), (1, follower, 2), (1, follower, 3)] {
            (status.node.id, status.term) = (node, Term(term));
            probe.record_status(index, &status);
            let last_seen = probe.last_seen_leader(Term::ZERO).unwrap();
            assert_eq!((last_seen.term, &last_seen.endpoint), (Term(term), &endpoints[0]));
        }
    }
}
