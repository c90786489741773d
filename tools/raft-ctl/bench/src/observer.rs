//! Monitors the cluster during a benchmark: leader changes, node failures and completed snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use std::{io, thread};

use raft_client::Endpoint;
use raft_ctl_core::context::Context;
use raft_model::events::HealthCode;
use raft_model::{Index, NodeId, Term};
use raft_wire::{StatusReply, StatusRole};
use serde::Serialize;

use super::counters::RoundTrip;

pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// How often each node's status is queried.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A node that has been out of contact with its leader for this long counts as down, even if it
/// responds to the benchmark.
const PARTITION_TIMEOUT: Duration = Duration::from_secs(5);

/// Something that happened in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(super) enum ClusterChange {
    Election {
        node: u16,
        term: u64,
    },
    /// The first node has finished the snapshot at this entry.
    Snapshot {
        index: u64,
    },
    NodeDown {
        node: u16,
    },
    NodeUp {
        node: u16,
    },
}

/// A change during a run, as `--json` prints it.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct ClusterEvent {
    /// The time relative to the end of the warm-up. It is negative during the warm-up.
    pub(super) at_seconds: f64,
    #[serde(flatten)]
    pub(super) change: ClusterChange,
}

/// A node and its latest status, which is `None` if the node doesn't respond.
pub(super) struct ObservedNode {
    pub(super) endpoint: Endpoint,
    pub(super) status: Option<Box<StatusReply>>,
}

impl ObservedNode {
    pub(super) fn new(endpoint: Endpoint, status: Option<Box<StatusReply>>) -> ObservedNode {
        let node = status.as_ref().map(|status| status.node.id).or(endpoint.node);
        ObservedNode { endpoint: Endpoint { node, ..endpoint }, status }
    }
}

/// The shortest round trip that was seen from each leader to each follower.
pub(super) type BestHeartbeats = BTreeMap<(NodeId, NodeId), Duration>;

/// The latest observed state of the cluster.
#[derive(Default)]
pub(super) struct ClusterView {
    pub(super) nodes: Vec<ObservedNode>,
    /// Whether each voter is up. Empty until a leader has responded.
    pub(super) voter_liveness: BTreeMap<NodeId, bool>,
    /// The voters that were down at some time since [`ClusterView::start_run`].
    pub(super) down_during_run: BTreeSet<u16>,
    /// What a node has said about an overload since then.
    pub(super) overload_message: Option<String>,
    /// The durations of the leader's status requests since then: their sum and their number.
    leader_round_trips: (Duration, u32),
    /// The shortest of them ever.
    best_round_trip: Option<Duration>,
    pub(super) best_heartbeats: BestHeartbeats,
    /// The latest term with a known leader.
    term: Term,
    snapshot_index: Index,
    changes: Vec<(Instant, ClusterChange)>,
}

impl ClusterView {
    fn find_leader(&self) -> Option<(&Endpoint, &StatusReply)> {
        let mut statuses =
            self.nodes.iter().filter_map(|node| Some((&node.endpoint, node.status.as_deref()?)));
        statuses.find(|(_, status)| status.role == StatusRole::Leader && status.term >= self.term)
    }

    pub(super) fn leader(&self) -> Option<&StatusReply> {
        self.find_leader().map(|(_, status)| status)
    }

    pub(super) fn leader_endpoint(&self) -> Option<(Term, Endpoint)> {
        self.find_leader().map(|(endpoint, status)| (status.term, endpoint.clone()))
    }

    /// The endpoint at which a node responds, if any.
    pub(super) fn responding_endpoint(&self, id: NodeId) -> Option<Endpoint> {
        let is_node =
            |node: &&ObservedNode| node.status.is_some() && node.endpoint.node == Some(id);
        self.nodes.iter().find(is_node).map(|node| node.endpoint.clone())
    }

    /// Whether the node reports that it has reached its limit of client connections.
    pub(super) fn is_at_connection_limit(&self, id: NodeId) -> bool {
        let statuses = self.nodes.iter().filter_map(|node| node.status.as_deref());
        let mut reasons =
            statuses.filter(|status| status.node.id == id).flat_map(|status| &status.reasons);
        reasons.any(|reason| reason.has_code(HealthCode::ClientsFull))
    }

    /// Discards the changes recorded so far.
    pub(super) fn start_run(&mut self) {
        self.changes.clear();
        (self.overload_message, self.leader_round_trips) = Default::default();
        let down = self.voter_liveness.iter().filter(|(_, is_up)| !**is_up);
        self.down_during_run = down.map(|(node, _)| node.number()).collect();
    }

    /// The round trip from this host to the leader.
    pub(super) fn round_trip(&self) -> RoundTrip {
        let (sum, count) = self.leader_round_trips;
        let idle = self.best_round_trip.unwrap_or_default().as_secs_f64();
        RoundTrip { idle, loaded: (sum / count.max(1)).as_secs_f64() }
    }

    fn record_leader_status(&mut self, status: &StatusReply, elapsed: Duration) {
        let (sum, count) = self.leader_round_trips;
        self.leader_round_trips = (sum + elapsed, count + 1);
        self.best_round_trip = Some(self.best_round_trip.map_or(elapsed, |best| best.min(elapsed)));
        if let Some(reason) = status.reasons.iter().find(|it| it.has_code(HealthCode::Overloaded)) {
            self.overload_message = Some(reason.message.clone());
        }
    }

    /// The changes since [`ClusterView::start_run`], with times that count from `origin`.
    pub(super) fn events(&self, origin: Instant) -> Vec<ClusterEvent> {
        let event = |&(at, change): &(Instant, ClusterChange)| {
            let millis_after = at.saturating_duration_since(origin).as_millis() as f64;
            let millis_before = origin.saturating_duration_since(at).as_millis() as f64;
            ClusterEvent { at_seconds: (millis_after - millis_before) / 1000.0, change }
        };
        self.changes.iter().map(event).collect()
    }

    /// Compares the latest statuses with the known state, and records the changes.
    fn detect_changes(&mut self) {
        let now = Instant::now();
        for status in self.nodes.iter().filter_map(|node| node.status.as_deref()) {
            for (peer, trip) in
                status.peers.iter().filter_map(|it| Some((it.member.id, it.round_trip?)))
            {
                let best = self.best_heartbeats.entry((status.node.id, peer)).or_insert(trip);
                *best = trip.min(*best);
            }
            if let Some(leader) = status.leader
                && status.term > self.term
            {
                self.term = status.term;
                let election =
                    ClusterChange::Election { node: leader.number(), term: status.term.0 };
                self.changes.push((now, election));
            }
            if status.snapshot > self.snapshot_index {
                self.snapshot_index = status.snapshot;
                self.changes.push((now, ClusterChange::Snapshot { index: status.snapshot.0 }));
            }
        }
        let liveness = self.current_voter_liveness();
        for (id, &is_up) in &liveness {
            let node = id.number();
            let was_up = self.voter_liveness.get(id).copied().unwrap_or(true);
            if is_up && !was_up {
                self.changes.push((now, ClusterChange::NodeUp { node }));
            } else if was_up && !is_up {
                self.changes.push((now, ClusterChange::NodeDown { node }));
                self.down_during_run.insert(node);
            }
        }
        self.voter_liveness = liveness;
    }

    /// Whether a node responds at any of its endpoints. `None` if it isn't monitored.
    fn is_reachable(&self, id: NodeId) -> Option<bool> {
        let matching = self.nodes.iter().filter(|node| node.endpoint.node == Some(id));
        matching.map(|node| node.status.is_some()).max()
    }

    fn current_voter_liveness(&self) -> BTreeMap<NodeId, bool> {
        let Some(leader) = self.leader() else {
            let liveness =
                |(&id, &was_up): (&NodeId, &bool)| (id, self.is_reachable(id).unwrap_or(was_up));
            return self.voter_liveness.iter().map(liveness).collect();
        };
        let voters = leader.configuration.members().iter().filter(|member| member.standing.votes());
        voters.map(|member| (member.id, self.is_up(member.id, leader))).collect()
    }

    /// Whether a voter is up. The leader's last contact with it counts too, since the leader may
    /// reach different nodes than this host does.
    fn is_up(&self, id: NodeId, leader: &StatusReply) -> bool {
        let peer = leader.peers.iter().find(|peer| peer.member.id == id);
        let Some(peer) = peer else { return id == leader.node.id };
        match self.is_reachable(id) {
            // Without any contact yet, count from the start of the leadership.
            Some(true) => peer.heard_ago.unwrap_or(leader.role_for) < PARTITION_TIMEOUT,
            _ => peer.connected && peer.heard_ago.is_some_and(|elapsed| elapsed < STATUS_TIMEOUT),
        }
    }
}

/// Keeps a [`ClusterView`] up to date until it is dropped. Each node is polled by a separate
/// thread, so an unresponsive node doesn't delay the others.
pub(super) struct ClusterObserver {
    view: Arc<Mutex<ClusterView>>,
}

impl ClusterObserver {
    pub(super) fn start(
        nodes: Vec<ObservedNode>,
        context: &Context,
    ) -> io::Result<ClusterObserver> {
        let clients: Vec<_> = nodes
            .iter()
            .map(|node| context.direct_client(&node.endpoint, STATUS_TIMEOUT))
            .collect();
        let mut view = ClusterView { nodes, ..ClusterView::default() };
        view.detect_changes();
        let view = Arc::new(Mutex::new(view));
        for (position, mut client) in clients.into_iter().enumerate() {
            let view = Arc::downgrade(&view);
            thread::Builder::new().name("observer".to_owned()).spawn(move || {
                loop {
                    let sent_at = Instant::now();
                    let mut status = client.status().ok();
                    // A timeout that is noticed this late means that this process was paused.
                    if status.is_none() && sent_at.elapsed() > STATUS_TIMEOUT * 3 / 2 {
                        status = client.status().ok();
                    }
                    let Some(view) = view.upgrade() else { return };
                    ClusterObserver { view }.record_status(position, status, sent_at.elapsed());
                    thread::sleep(POLL_INTERVAL);
                }
            })?;
        }
        Ok(ClusterObserver { view })
    }

    fn record_status(&self, position: usize, status: Option<Box<StatusReply>>, elapsed: Duration) {
        let mut view = self.view();
        if let Some(status) = status.as_deref().filter(|it| it.role == StatusRole::Leader) {
            view.record_leader_status(status, elapsed);
        }
        let endpoint = view.nodes[position].endpoint.clone();
        view.nodes[position] = ObservedNode::new(endpoint, status);
        view.detect_changes();
    }

    pub(super) fn view(&self) -> MutexGuard<'_, ClusterView> {
        self.view.lock().expect("an observer doesn't panic")
    }
}
