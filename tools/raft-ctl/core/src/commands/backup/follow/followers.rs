//! Fetches entries from a follower where that is as quick, since the leader is the busiest node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft_client::Client;
use raft_model::NodeId;
use raft_wire::{LogPart, LogQuestion, PeerReport, StatusReply};

use crate::commands::nodes::{MAX_ANSWER_TIME, Node, Nodes};
use crate::context::Context;

/// A follower that is further from the leader is probably in another region.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(25);

/// For so long after a follower has failed, the leader sends all entries.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(10);

pub(super) struct Followers {
    /// Each one connects at its first request.
    clients: BTreeMap<NodeId, Client>,
    /// The one to ask in this round.
    chosen: Option<NodeId>,
    failed_at: Option<Instant>,
}

impl Followers {
    pub(super) fn new(nodes: &Nodes, context: &Context) -> Followers {
        let with_client = |node: &Node| {
            Some((node.id()?, context.direct_client(&node.endpoint, MAX_ANSWER_TIME)))
        };
        let clients = nodes.nodes.iter().filter_map(with_client).collect();
        Followers { clients, chosen: None, failed_at: None }
    }

    /// Chooses the nearest follower that has stored all that the leader has applied.
    pub(super) fn choose(&mut self, leader: &StatusReply) {
        self.chosen = None;
        if self.failed_at.is_some_and(|failed_at| failed_at.elapsed() < PAUSE_AFTER_FAILURE) {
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
        // A node of another cluster may have taken its address.
        match client.status() {
            Ok(status) if status.node == *member => self.chosen = Some(member.id),
            _ => self.failed_at = Some(Instant::now()),
        }
    }

    /// `None` if the leader must be asked.
    pub(super) fn log(&mut self, question: LogQuestion) -> Option<LogPart> {
        let answer = self.clients.get_mut(&self.chosen?)?.log(question);
        if answer.is_err() {
            self.chosen = None;
            self.failed_at = Some(Instant::now());
        }
        answer.ok().filter(|part| !part.entries.is_empty())
    }
}
