//! Tracks the connected peers, and passes Raft messages to and from them.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use raft_consensus::{Input, is_quorum};
use raft_model::{Member, Message, MessageBody, NodeId, Round, Term};
use raft_ops::metrics::Histogram;
use raft_wire::{encode_leader_hint, encode_message};

use super::RaftHandle;
use super::output::DriverOutput;

#[derive(Debug, Default)]
pub(crate) struct Peers {
    connected: BTreeMap<Member, ConnectedPeer>,
    /// Whether frames were queued that the shell may not have written yet.
    needs_flush: bool,
    /// The last heartbeat round whose match indexes were passed on to the shell.
    last_reported_round: Option<(Term, Round)>,
    metrics: BTreeMap<NodeId, PeerMetrics>,
    /// Whether the sockets of all peers were full when the shell last looked.
    are_links_full: bool,
}

#[derive(Debug)]
struct ConnectedPeer {
    /// The address that the peer advertised in its handshake.
    address: String,
    /// The highest feature level that the peer supports.
    feature_level: u32,
    /// The frames of the current iteration that are sent ahead of entries.
    urgent_frames: BytesMut,
}

/// Metrics for the messages sent to one peer.
#[derive(Clone, Debug, Default)]
pub struct PeerMetrics {
    /// Heartbeat round-trip times.
    pub round_trips: Histogram,
    /// The number of messages that were dropped because the peer wasn't connected.
    pub dropped_messages: u64,
}

impl Peers {
    pub(crate) fn is_connected(&self, peer: Member) -> bool {
        self.connected.contains_key(&peer)
    }

    /// The highest feature level that a member supports, if it is connected.
    pub(crate) fn feature_level(&self, peer: Member) -> Option<u32> {
        self.connected.get(&peer).map(|state| state.feature_level)
    }

    /// The address of the member with this id, if it is connected.
    pub(crate) fn address(&self, id: NodeId) -> Option<&str> {
        let mut peers = self.connected.iter().filter(|(peer, _)| peer.id == id);
        peers.next().map(|(_, peer)| peer.address.as_str())
    }

    /// The connected members and their addresses.
    pub(crate) fn connected(&self) -> impl Iterator<Item = (Member, &str)> {
        self.connected.iter().map(|(member, peer)| (*member, peer.address.as_str()))
    }

    pub(crate) const fn are_links_full(&self) -> bool {
        self.are_links_full
    }

    pub(crate) const fn metrics(&self) -> &BTreeMap<NodeId, PeerMetrics> {
        &self.metrics
    }
}

impl RaftHandle {
    pub(crate) const fn peers(&self) -> &Peers {
        &self.peers
    }

    pub(crate) const fn record_full_links(&mut self, are_full: bool) {
        self.peers.are_links_full = are_full;
    }

    /// Whether this node and its connected peers are a quorum.
    pub(crate) fn is_quorum_connected(&self) -> bool {
        let (_, configuration) = self.raft.configuration();
        is_quorum(configuration, |voter| {
            voter == self.local_member() || self.peers.is_connected(voter)
        })
    }

    /// Registers a new connection to a member. Frames queued for an earlier connection are dropped.
    pub(crate) fn on_peer_connected(&mut self, peer: Member, address: String, feature_level: u32) {
        self.peers
            .connected
            .insert(peer, ConnectedPeer { address, feature_level, urgent_frames: BytesMut::new() });
    }

    pub(crate) fn on_peer_disconnected(&mut self, peer: Member) {
        self.peers.connected.remove(&peer);
    }

    /// Passes a member's message to the core. A node that is shutting down ignores `TimeoutNow`:
    /// the leader will soon lose the connection and choose another transfer target.
    pub(crate) fn handle_message(&mut self, message: Message) {
        if self.is_stopping() && message.body == MessageBody::TimeoutNow {
            return;
        }
        if let MessageBody::HeartbeatReply { round, .. } = message.body
            && self.raft.leadership_term() == Some(message.term)
            && let Some(started_at) = self.raft.round_start_time(round)
        {
            let metrics = self.peers.metrics.entry(message.from.id).or_default();
            metrics.round_trips.record(self.outbox.now.since(started_at));
        }
        self.handle(Input::Message(message));
    }

    /// Sends a message without entries.
    pub(crate) fn send(&mut self, message: &Message) {
        if let MessageBody::Heartbeat { round, commit, levels: matches, .. } = &message.body
            && !matches.is_empty()
            && self.peers.last_reported_round != Some((message.term, *round))
        {
            // The shell records the members' match indexes, to detect a member that has lost state.
            // All heartbeats of a round carry the same indexes, so the shell gets them once.
            self.peers.last_reported_round = Some((message.term, *round));
            self.push_output(DriverOutput::MatchIndexes {
                term: message.term,
                commit: *commit,
                matches: matches.clone(),
            });
        }
        match self.peers.connected.get_mut(&message.to) {
            Some(peer) => encode_message(message.term, &message.body, &mut peer.urgent_frames),
            None => self.peers.metrics.entry(message.to.id).or_default().dropped_messages += 1,
        }
    }

    pub(crate) fn send_entries(&mut self, peer: Member, header: Bytes, entries: Bytes) {
        self.peers.needs_flush = true;
        self.push_output(DriverOutput::SendEntries { peer, header, entries });
    }

    /// Calls `encode` for each connected member, to append a frame for it.
    pub(crate) fn broadcast(&mut self, encode: impl Fn(&mut BytesMut)) {
        for peer in self.peers.connected.values_mut() {
            encode(&mut peer.urgent_frames);
        }
    }

    /// Sends the identity and address of this node's leader to `peer`, or to all members except the
    /// leader if `peer` is `None`. Does nothing if the leader isn't connected.
    pub(crate) fn announce_leader(&mut self, leader: Member, peer: Option<Member>) {
        let Some(ConnectedPeer { address, .. }) = self.peers.connected.get(&leader) else { return };
        let address = address.clone();
        for (member, state) in &mut self.peers.connected {
            if *member != leader && peer.is_none_or(|peer| peer == *member) {
                encode_leader_hint(leader, &address, &mut state.urgent_frames);
            }
        }
    }

    /// Outputs the queued frames of the next peer, or a flush after the last peer. Returns whether
    /// it produced an output.
    pub(crate) fn flush_peers(&mut self) -> bool {
        let next_peer =
            self.peers.connected.iter_mut().find(|(_, state)| !state.urgent_frames.is_empty());
        let output = match next_peer {
            Some((&peer, state)) => {
                DriverOutput::SendToPeer { peer, frames: state.urgent_frames.split().freeze() }
            }
            None if self.peers.needs_flush => DriverOutput::FlushPeers,
            None => return false,
        };
        self.peers.needs_flush = matches!(output, DriverOutput::SendToPeer { .. });
        self.push_output(output);
        true
    }
}
