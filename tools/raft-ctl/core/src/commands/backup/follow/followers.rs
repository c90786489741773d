//! Fetches entries from a nearby, up-to-date follower when possible, to take load off the leader.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft_client::Client;
use raft_model::NodeId;
use raft_wire::{LogPage, LogRequest, PeerReport, StatusReply};

use crate::commands::cluster_status::{ClusterStatus, QueriedNode, STATUS_POLL_TIMEOUT};
use crate::context::Context;

/// A follower with a longer round trip to the leader is probably in another region.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(25);

/// How long all entries are fetched from the leader after a follower fails.
const FAILURE_BACKOFF: Duration = Duration::from_secs(10);

pub(super) struct FollowerReader {
    /// Each client connects on its first request.
    clients: BTreeMap<NodeId, Client>,
    /// The follower to read from in this round.
    selected: Option<NodeId>,
    failed_at: Option<Instant>,
}

impl FollowerReader {
    pub(super) fn new(cluster: &ClusterStatus, context: &Context) -> FollowerReader {
        let id_and_client = |node: &QueriedNode| {
            Some((node.id()?, context.direct_client(&node.endpoint, STATUS_POLL_TIMEOUT)))
        };
        let clients = cluster.nodes.iter().filter_map(id_and_client).collect();
        FollowerReader { clients, selected: None, failed_at: None }
    }

    /// Selects the nearest follower that has stored every entry that the leader has applied.
    pub(super) fn select_follower(&mut self, leader: &StatusReply) {
        self.selected = None;
        if self.failed_at.is_some_and(|failed_at| failed_at.elapsed() < FAILURE_BACKOFF) {
            return;
        }
        let is_suitable = |peer: &&PeerReport| {
            peer.connected
                && peer.matched >= leader.applied
                && peer.round_trip.is_some_and(|round_trip| round_trip <= MAX_ROUND_TRIP)
        };
        let nearest = leader.peers.iter().filter(is_suitable).min_by_key(|peer| peer.round_trip);
        let Some(PeerReport { member, .. }) = nearest else { return };
        let Some(client) = self.clients.get_mut(&member.id) else { return };
        // A node of another cluster may have taken over the follower's address.
        match client.status() {
            Ok(status) if status.node == *member => self.selected = Some(member.id),
            _ => self.failed_at = Some(Instant::now()),
        }
    }

    /// Reads entries from the selected follower. Returns `None` if the caller must fall back to the
    /// leader.
    pub(super) fn read_log(&mut self, request: LogRequest) -> Option<LogPage> {
        let response = self.clients.get_mut(&self.selected?)?.log(request);
        if response.is_err() {
            self.selected = None;
            self.failed_at = Some(Instant::now());
        }
        response.ok().filter(|page| !page.entries.is_empty())
    }
}
