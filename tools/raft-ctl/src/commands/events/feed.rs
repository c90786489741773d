//! Keeps the events of all nodes up to date for `raft-ctl ui`. The result is the same as that of
//! [`collect`](super::collect), but each update fetches only the new events.

use std::collections::BTreeMap;
use std::mem;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft_ctl_core::commands::cluster_status::{ClusterStatus, QueriedNode};
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::parallel::parallel_map;

use super::source::{self, EventSource};
use super::{ClusterEvents, Event, LeaderSighting, MissingEvents, SaturatedLeader};

/// When a node's cached events reach this count, they are dropped and fetched again. The node
/// itself retains far fewer, so this bounds memory use.
const MAX_EVENTS_PER_NODE: usize = 20_000;

/// After a longer time between two polls, they don't show when a leader has exited.
const MAX_POLL_GAP: Duration = Duration::from_secs(3);

/// A cache of the events of all nodes. If a node stops responding, its events are kept, and it is
/// listed as missing.
#[derive(Default)]
pub(crate) struct EventFeed {
    by_node: BTreeMap<u16, NodeEvents>,
    /// The nodes whose events couldn't be fetched in the last update.
    missing: Vec<MissingEvents>,
    /// The leader, if it is at its connection limit.
    saturated_leader: Option<SaturatedLeader>,
    sightings: BTreeMap<u64, LeaderSighting>,
}

/// The cached events of one node, and the source of further ones.
struct NodeEvents {
    source: EventSource,
    events: Vec<Event>,
}

impl NodeEvents {
    fn new(node: &QueriedNode, context: &Context) -> NodeEvents {
        NodeEvents {
            source: EventSource::starting_after(UNIX_EPOCH, node, context),
            events: Vec::new(),
        }
    }

    /// Fetches the new events, and returns how many there are.
    fn fetch(&mut self) -> usize {
        let new_events = self.source.read_new_events();
        let count = new_events.len();
        self.events.extend(new_events);
        count
    }
}

impl EventFeed {
    /// Notes until when each leader works. If all nodes crash at once, no event shows that time.
    pub(in crate::commands) fn watch_leader(&mut self, cluster: &ClusterStatus) {
        if let Some(leader) = cluster.leader().filter(|_| cluster.has_quorum()) {
            let (node, seen_at) = (leader.node.id.number(), SystemTime::now());
            self.sightings
                .insert(leader.term.0, LeaderSighting { node, seen_at, has_exited: false });
            if self.sightings.len() > MAX_EVENTS_PER_NODE {
                self.sightings.pop_first();
            }
        } else if let Some(sighting) = self.sightings.values_mut().next_back()
            && sighting.seen_at.elapsed().is_ok_and(|gap| gap < MAX_POLL_GAP)
        {
            let mut missing = cluster.nodes.iter().filter_map(missing_if_unreachable);
            sighting.has_exited |=
                missing.any(|it| it.node == Some(sighting.node) && it.is_port_closed);
        }
    }

    /// Polls the nodes that responded to the status request. Returns all events, or `None` if
    /// nothing has changed.
    pub(in crate::commands) fn update(
        &mut self,
        cluster: &ClusterStatus,
        context: &Context,
    ) -> Result<Option<ClusterEvents>, CliError> {
        // Split the known nodes three ways. Responding nodes go back into `by_node`, and are polled
        // below. Unreachable nodes are put back after the polling. Nodes that remain in `unmatched`
        // have left the cluster.
        let mut unmatched = mem::take(&mut self.by_node);
        let mut unreachable = BTreeMap::new();
        for node in &cluster.nodes {
            let Some(node_id) = node.raw_id() else { continue };
            if node.response.is_err() {
                unreachable.extend(unmatched.remove_entry(&node_id));
                continue;
            }
            let mut node_events = match unmatched.remove(&node_id) {
                Some(cached) if cached.events.len() < MAX_EVENTS_PER_NODE => cached,
                _ => NodeEvents::new(node, context),
            };
            node_events.source.update_address(node, context);
            self.by_node.insert(node_id, node_events);
        }
        let has_removed_node = !unmatched.is_empty();

        let new_counts = parallel_map(self.by_node.values_mut(), NodeEvents::fetch);
        let has_new_events = new_counts.iter().any(|count| *count > 0);
        let sources = self.by_node.values().map(|node_events| &node_events.source);
        let has_no_events = self.by_node.values().all(|node_events| node_events.events.is_empty());
        // A rejection, such as for a missing permission, is an error only if there are no events to
        // display.
        if has_no_events && let Some(error) = source::first_rejection(sources.clone(), context) {
            return Err(error);
        }

        let mut missing: Vec<MissingEvents> =
            cluster.nodes.iter().filter_map(missing_if_unreachable).collect();
        missing.extend(sources.filter_map(EventSource::missing_events));
        let saturated_leader = SaturatedLeader::find(cluster);
        let has_saturation_changed = saturated_leader.is_some() != self.saturated_leader.is_some();
        self.saturated_leader = saturated_leader;
        let has_changed =
            has_new_events || has_saturation_changed || has_removed_node || missing != self.missing;
        self.missing = missing;
        self.by_node.append(&mut unreachable);
        Ok(has_changed.then(|| self.snapshot()))
    }

    fn snapshot(&self) -> ClusterEvents {
        let is_missing =
            |node: &u16| self.missing.iter().any(|missing| missing.node == Some(*node));
        ClusterEvents {
            events: self
                .by_node
                .values()
                .flat_map(|node_events| &node_events.events)
                .cloned()
                .collect(),
            missing: self.missing.clone(),
            running_nodes: self.by_node.keys().copied().filter(|node| !is_missing(node)).collect(),
            unresponsive_nodes: self
                .missing
                .iter()
                .filter_map(MissingEvents::unresponsive_node)
                .collect(),
            saturated_leader: self.saturated_leader,
            sightings: self.sightings.clone(),
            // The web UI shows it among the health issues.
            transfer_advice: None,
            raft_ctl: None,
        }
    }
}

fn missing_if_unreachable(node: &QueriedNode) -> Option<MissingEvents> {
    let error = node.response.as_ref().err()?;
    Some(MissingEvents::from_error(node.raw_id(), node.name(), error))
}
