//! Follows the cluster during a benchmark: who leads, which nodes are down, and when snapshots end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use std::{io, thread};

use raft_client::Endpoint;
use raft_model::{Index, NodeId, Term};
use raft_wire::{StatusReply, StatusRole};
use serde::Serialize;

use crate::context::Context;

/// How long nodes may take to report their status.
pub(super) const SURVEY_TIME: Duration = Duration::from_secs(1);

/// How often each node is asked.
const INTERVAL: Duration = Duration::from_millis(100);

/// A node that its leader hasn't heard for this long is down, even if it answers the benchmark.
const CUT_OFF_TIME: Duration = Duration::from_secs(5);

/// Something that happened in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(super) enum Change {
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
pub(super) struct Event {
    /// Counts from the end of the warm-up, and is negative before it.
    pub(super) at_seconds: f64,
    #[serde(flatten)]
    pub(super) change: Change,
}

/// A node, with its latest status unless it doesn't answer.
pub(super) struct Node {
    pub(super) endpoint: Endpoint,
    pub(super) status: Option<Box<StatusReply>>,
}

impl Node {
    pub(super) fn new(endpoint: Endpoint, status: Option<Box<StatusReply>>) -> Node {
        let node = status.as_ref().map(|status| status.node.id).or(endpoint.node);
        Node { endpoint: Endpoint { node, ..endpoint }, status }
    }
}

/// What is known of the cluster.
#[derive(Default)]
pub(super) struct View {
    pub(super) nodes: Vec<Node>,
    /// Whether each voter is up. Empty until a leader has answered.
    pub(super) voters: BTreeMap<NodeId, bool>,
    /// The voters that were down at some time since [`View::begin_run`].
    pub(super) were_down: BTreeSet<u16>,
    /// The latest term with a known leader.
    term: Term,
    snapshot: Index,
    changes: Vec<(Instant, Change)>,
}

impl View {
    fn leading(&self) -> Option<(&Endpoint, &StatusReply)> {
        let mut answers =
            self.nodes.iter().filter_map(|node| Some((&node.endpoint, node.status.as_deref()?)));
        answers.find(|(_, status)| status.role == StatusRole::Leader && status.term >= self.term)
    }

    pub(super) fn leader(&self) -> Option<&StatusReply> {
        self.leading().map(|(_, status)| status)
    }

    pub(super) fn leader_endpoint(&self) -> Option<(Term, Endpoint)> {
        self.leading().map(|(endpoint, status)| (status.term, endpoint.clone()))
    }

    /// Drops what happened before now.
    pub(super) fn begin_run(&mut self) {
        self.changes.clear();
        let down = self.voters.iter().filter(|(_, is_up)| !**is_up);
        self.were_down = down.map(|(node, _)| node.number()).collect();
    }

    /// The changes since [`View::begin_run`], with times that count from `origin`.
    pub(super) fn events(&self, origin: Instant) -> Vec<Event> {
        let event = |&(at, change): &(Instant, Change)| {
            let after = at.saturating_duration_since(origin).as_millis() as f64;
            let before = origin.saturating_duration_since(at).as_millis() as f64;
            Event { at_seconds: (after - before) / 1000.0, change }
        };
        self.changes.iter().map(event).collect()
    }

    /// Records what is new in the nodes' statuses.
    fn find_changes(&mut self) {
        let now = Instant::now();
        for status in self.nodes.iter().filter_map(|node| node.status.as_deref()) {
            if let Some(leader) = status.leader
                && status.term > self.term
            {
                self.term = status.term;
                let election = Change::Election { node: leader.number(), term: status.term.0 };
                self.changes.push((now, election));
            }
            if status.snapshot > self.snapshot {
                self.snapshot = status.snapshot;
                self.changes.push((now, Change::Snapshot { index: status.snapshot.0 }));
            }
        }
        let voters = self.judge_voters();
        for (id, &is_up) in &voters {
            let node = id.number();
            let was_up = self.voters.get(id).copied().unwrap_or(true);
            if is_up && !was_up {
                self.changes.push((now, Change::NodeUp { node }));
            } else if was_up && !is_up {
                self.changes.push((now, Change::NodeDown { node }));
                self.were_down.insert(node);
            }
        }
        self.voters = voters;
    }

    /// Whether a node answers. `None` if it isn't asked.
    fn answers(&self, id: NodeId) -> Option<bool> {
        let asked = self.nodes.iter().filter(|node| node.endpoint.node == Some(id));
        asked.map(|node| node.status.is_some()).max()
    }

    fn judge_voters(&self) -> BTreeMap<NodeId, bool> {
        let Some(leader) = self.leader() else {
            let judge = |(&id, &was_up): (&NodeId, &bool)| (id, self.answers(id).unwrap_or(was_up));
            return self.voters.iter().map(judge).collect();
        };
        let voters = leader.configuration.members().iter().filter(|info| info.standing.votes());
        voters.map(|info| (info.id, self.is_up(info.id, leader))).collect()
    }

    /// The leader's view counts too, since it may reach other nodes than this host does.
    fn is_up(&self, id: NodeId, leader: &StatusReply) -> bool {
        let peer = leader.peers.iter().find(|peer| peer.member.id == id);
        let Some(peer) = peer else { return id == leader.node.id };
        match self.answers(id) {
            Some(true) => peer.heard_ago.unwrap_or(leader.role_for) < CUT_OFF_TIME,
            _ => peer.connected && peer.heard_ago.is_some_and(|ago| ago < SURVEY_TIME),
        }
    }
}

/// Keeps a [`View`] current until it is dropped. Each node has a thread, so a silent one delays nothing.
pub(super) struct Observer {
    view: Arc<Mutex<View>>,
}

impl Observer {
    pub(super) fn start(nodes: Vec<Node>, context: &Context) -> io::Result<Observer> {
        let clients: Vec<_> =
            nodes.iter().map(|node| context.direct_client(&node.endpoint, SURVEY_TIME)).collect();
        let mut view = View { nodes, ..View::default() };
        view.find_changes();
        let view = Arc::new(Mutex::new(view));
        for (position, mut client) in clients.into_iter().enumerate() {
            let view = Arc::downgrade(&view);
            thread::Builder::new().name("observer".to_owned()).spawn(move || {
                loop {
                    let status = client.status().ok();
                    let Some(view) = view.upgrade() else { return };
                    Observer { view }.note(position, status);
                    thread::sleep(INTERVAL);
                }
            })?;
        }
        Ok(Observer { view })
    }

    fn note(&self, position: usize, status: Option<Box<StatusReply>>) {
        let mut view = self.view();
        let endpoint = view.nodes[position].endpoint.clone();
        view.nodes[position] = Node::new(endpoint, status);
        view.find_changes();
    }

    pub(super) fn view(&self) -> MutexGuard<'_, View> {
        self.view.lock().expect("an observer doesn't panic")
    }
}
