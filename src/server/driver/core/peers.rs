//! The connected members, and the messages from and to them.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use raft_consensus::Input;
use raft_model::{Body, Member, Message, NodeId, Round, Term};
use raft_ops::metrics::Histogram;
use raft_wire::{encode_follows, encode_message};

use super::Core;
use super::output::DriverOutput;

#[derive(Debug, Default)]
pub(crate) struct Peers {
    connected: BTreeMap<Member, Peer>,
    /// Whether frames were made that may not have been written yet.
    has_unsent: bool,
    /// The last heartbeat round whose match indexes were passed on to the shell.
    matches_of: Option<(Term, Round)>,
    figures: BTreeMap<NodeId, PeerFigures>,
}

#[derive(Debug)]
struct Peer {
    /// Its address, as its hello says.
    address: String,
    /// The highest feature level that it supports.
    supports: u32,
    /// This turn's frames that are sent before entries.
    urgent: BytesMut,
}

/// What was sent to one other member.
#[derive(Clone, Debug, Default)]
pub struct PeerFigures {
    /// The round trips of heartbeats.
    pub round_trips: Histogram,
    /// Messages that weren't sent, because there was no connection.
    pub unsent: u64,
}

impl Peers {
    pub(crate) fn is_connected(&self, peer: Member) -> bool {
        self.connected.contains_key(&peer)
    }

    /// The highest feature level that a member supports, if it is connected.
    pub(crate) fn supports(&self, peer: Member) -> Option<u32> {
        self.connected.get(&peer).map(|state| state.supports)
    }

    /// The highest feature level that all connected members support.
    pub(crate) fn lowest_level(&self) -> Option<u32> {
        self.connected.values().map(|state| state.supports).min()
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

    pub(crate) const fn figures(&self) -> &BTreeMap<NodeId, PeerFigures> {
        &self.figures
    }
}

impl Core {
    pub(crate) const fn peers(&self) -> &Peers {
        &self.peers
    }

    /// There is a new connection to a member. Frames for an earlier one are dropped.
    pub(crate) fn connect(&mut self, peer: Member, address: String, supports: u32) {
        self.peers.connected.insert(peer, Peer { address, supports, urgent: BytesMut::new() });
    }

    pub(crate) fn disconnect(&mut self, peer: Member) {
        self.peers.connected.remove(&peer);
    }

    /// Passes a member's message to the core. A node that is shutting down ignores the request to
    /// take over leadership: the leader soon loses the connection and chooses another node.
    pub(crate) fn receive(&mut self, message: Message) {
        if self.is_stopping() && message.body == Body::TimeoutNow {
            return;
        }
        if let Body::HeartbeatReply { round, .. } = message.body
            && self.raft.leads() == Some(message.term)
            && let Some(begun) = self.raft.round_began(round)
        {
            let figures = self.peers.figures.entry(message.from.id).or_default();
            figures.round_trips.record(self.outbox.now.since(begun));
        }
        self.handle(Input::Message(message));
    }

    /// Sends a message without entries.
    pub(crate) fn send(&mut self, message: &Message) {
        if let Body::Heartbeat { round, commit, levels: matches, .. } = &message.body
            && !matches.is_empty()
            && self.peers.matches_of != Some((message.term, *round))
        {
            // All members get the same match indexes in a round, so the shell gets them once.
            self.peers.matches_of = Some((message.term, *round));
            self.output(DriverOutput::Matches {
                term: message.term,
                commit: *commit,
                matches: matches.clone(),
            });
        }
        match self.peers.connected.get_mut(&message.to) {
            Some(peer) => encode_message(message.term, &message.body, &mut peer.urgent),
            None => self.peers.figures.entry(message.to.id).or_default().unsent += 1,
        }
    }

    pub(crate) fn send_entries(&mut self, peer: Member, head: Bytes, entries: Bytes) {
        self.peers.has_unsent = true;
        self.output(DriverOutput::EntriesToPeer { peer, head, entries });
    }

    /// Calls `encode` for each connected member, to append a frame for it.
    pub(crate) fn send_to_all(&mut self, encode: impl Fn(&mut BytesMut)) {
        for peer in self.peers.connected.values_mut() {
            encode(&mut peer.urgent);
        }
    }

    /// Tells `peer`, or all members but the leader, which leader this node follows, with the
    /// leader's address. Does nothing if the leader isn't connected.
    pub(crate) fn tell_leader(&mut self, leader: Member, peer: Option<Member>) {
        let Some(Peer { address, .. }) = self.peers.connected.get(&leader) else { return };
        let address = address.clone();
        for (member, state) in &mut self.peers.connected {
            if *member != leader && peer.is_none_or(|peer| peer == *member) {
                encode_follows(leader, &address, &mut state.urgent);
            }
        }
    }

    /// Gives the shell the frames for the next member. After the last, has it write them.
    /// Returns whether anything was left.
    pub(crate) fn flush_peers(&mut self) -> bool {
        let waiting = self.peers.connected.iter_mut().find(|(_, state)| !state.urgent.is_empty());
        let output = match waiting {
            Some((&peer, state)) => {
                DriverOutput::ToPeer { peer, frames: state.urgent.split().freeze() }
            }
            None if self.peers.has_unsent => DriverOutput::SendToPeers,
            None => return false,
        };
        self.peers.has_unsent = matches!(output, DriverOutput::ToPeer { .. });
        self.output(output);
        true
    }
}
