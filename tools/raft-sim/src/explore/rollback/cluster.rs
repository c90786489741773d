//! Three Raft cores with the real [`RollbackProtection`], wired together as in the server. Writes
//! become durable immediately.
//!
//! After a fork, the side without a quorum *yields*: it quarantines its log. See
//! `docs/internals/rollback-protocol.md`.

use std::collections::BTreeMap;
use std::mem;
use std::rc::Rc;

use raft_consensus::{Config, Input, Raft};
use raft_model::{Hash128, Message, MessageBody, Provenance, StartNumber};
use raft_server::identity::{PeerEvidence, PeerVerdict, RollbackProtection};
use raft_wire::{KnownProgress, PeerState};

use crate::explore::fingerprint;
use crate::script::{
    ScriptDisk, ScriptHost, StoredEntry, bootstrapped_disk, member, test_config, voters,
};

pub(super) const NODE_INDEXES: [usize; 3] = [0, 1, 2];

#[derive(Clone)]
pub(super) struct ModelNode {
    /// The Raft core, with its simulated disk, clock and outgoing messages.
    pub(super) host: ScriptHost,
    /// The durable state of the rollback protocol, which survives a crash.
    pub(super) provenance: Provenance,
    /// The entries that the node removed from its log when it yielded to the other side of a fork.
    pub(super) quarantined: Vec<StoredEntry>,
    start_count: u64,
    /// `None` while the node is down.
    protection: Option<RollbackProtection>,
    /// The progress that this node has seen each node acknowledge.
    progress: [KnownProgress; 3],
}

#[derive(Clone, Debug)]
enum Frame {
    State(PeerState),
    Message(Message),
}

/// One direction of a connection.
#[derive(Clone, Debug, Default)]
struct Link {
    in_flight: Vec<Frame>,
    /// The last state of the sender that the receiver has seen.
    delivered_state: PeerState,
}

#[derive(Clone)]
pub(super) struct ModelCluster {
    /// The nodes, which search states share copy-on-write.
    pub(super) nodes: [Rc<ModelNode>; 3],
    /// The cached fingerprint of each node. It is cleared when the node changes.
    fingerprints: [Option<u128>; 3],
    /// The open connections, keyed by (sender, receiver).
    links: BTreeMap<(usize, usize), Link>,
}

impl ModelNode {
    fn protection_and_raft(&mut self) -> (&mut RollbackProtection, &mut Raft) {
        self.protection.as_mut().zip(self.host.raft.as_mut()).expect("the node is running")
    }

    fn peer_state(&mut self) -> PeerState {
        let (protection, raft) = self.protection_and_raft();
        protection.local_state(raft)
    }

    /// Returns a number that is unique to this start of this node.
    fn start_number(&self) -> StartNumber {
        StartNumber(100 * self.start_count + u64::from(self.host.local_member().id.number()))
    }

    /// Records the peers' match indexes, which a leader's heartbeat carries.
    fn record_progress(&mut self, message: &Message) {
        if let MessageBody::Heartbeat { commit, levels: peer_matches, .. } = &message.body {
            for peer_match in peer_matches {
                self.progress[usize::from(peer_match.member.id.number()) - 1].record(
                    message.term,
                    *commit,
                    *peer_match,
                );
            }
        }
    }
}

impl ModelCluster {
    pub(super) fn new() -> ModelCluster {
        let node = |node_index| {
            let config = Config { pre_vote: false, ..test_config(member(node_index as u16 + 1)) };
            Rc::new(ModelNode {
                host: ScriptHost::new(config, bootstrapped_disk(&voters(3))),
                provenance: Provenance::default(),
                quarantined: Vec::new(),
                start_count: 0,
                protection: None,
                progress: Default::default(),
            })
        };
        ModelCluster {
            nodes: NODE_INDEXES.map(node),
            fingerprints: [None; 3],
            links: BTreeMap::new(),
        }
    }

    pub(super) fn node_mut(&mut self, node_index: usize) -> &mut ModelNode {
        self.fingerprints[node_index] = None;
        Rc::make_mut(&mut self.nodes[node_index])
    }

    pub(super) fn raft(&self, node_index: usize) -> Option<&Raft> {
        self.nodes[node_index].host.raft.as_ref()
    }

    pub(super) fn is_connected(&self, a: usize, b: usize) -> bool {
        self.links.contains_key(&(a, b))
    }

    pub(super) fn is_isolated(&self, node_index: usize) -> bool {
        NODE_INDEXES.into_iter().all(|peer| !self.is_connected(node_index, peer))
    }

    pub(super) fn has_frames(&self, from: usize, to: usize) -> bool {
        self.links.get(&(from, to)).is_some_and(|link| !link.in_flight.is_empty())
    }

    pub(super) fn start(&mut self, node_index: usize) {
        let running =
            Vec::from_iter(NODE_INDEXES.into_iter().filter(|peer| self.raft(*peer).is_some()));
        let node = self.node_mut(node_index);
        node.start_count += 1;
        node.host.start_with_default_seed();
        let mut protection = RollbackProtection::new(
            node.host.local_member(),
            node.start_number(),
            node.provenance.clone(),
            node.host.raft(),
        );
        for peer in running {
            protection.await_member(member(peer as u16 + 1).id, node.host.now);
        }
        node.protection = Some(protection);
        self.run_iteration(node_index, |_| ());
    }

    pub(super) fn crash(&mut self, node_index: usize) {
        NODE_INDEXES.into_iter().for_each(|peer| self.disconnect(node_index, peer));
        let node = self.node_mut(node_index);
        // No pending write survives.
        node.host.crash(0, false);
        (node.protection, node.progress) = Default::default();
        let id = node.host.local_member().id;
        for peer in NODE_INDEXES {
            // The peer notices that the crashed node's port is closed.
            if let Some(protection) = &mut self.node_mut(peer).protection {
                protection.stop_awaiting(id);
                self.run_iteration(peer, |_| ());
            }
        }
    }

    /// Closes the connections of a node. Returns the messages that were on their way to it.
    pub(super) fn isolate(&mut self, node_index: usize) -> Vec<Message> {
        let inbound = self.links.iter().filter(|((_, to), _)| *to == node_index);
        let messages =
            inbound.flat_map(|(_, link)| &link.in_flight).filter_map(|frame| match frame {
                Frame::Message(message) => Some(message.clone()),
                Frame::State(_) => None,
            });
        let messages = messages.collect();
        NODE_INDEXES.into_iter().for_each(|peer| self.disconnect(node_index, peer));
        messages
    }

    /// Runs one iteration of a node's event loop, after `feed_inputs` has supplied its inputs.
    pub(super) fn run_iteration(
        &mut self,
        node_index: usize,
        feed_inputs: impl FnOnce(&mut ScriptHost),
    ) {
        let node = self.node_mut(node_index);
        feed_inputs(&mut node.host);
        let mut frames = Vec::new();
        loop {
            let now = node.host.now;
            let (protection, raft) = node.protection_and_raft();
            frames.extend(protection.update(now, raft).state_to_report.map(Frame::State));
            node.provenance = protection.provenance().clone();
            node.host.drain_outputs(|_, _| ());
            for message in mem::take(&mut node.host.outbox) {
                node.record_progress(&message);
                frames.push(Frame::Message(message));
            }
            if node.host.pending_writes.is_empty() && node.host.pending_reads.is_empty() {
                break;
            }
            node.host.complete_io();
        }
        for ((_, to), link) in self.links.range_mut((node_index, 0)..(node_index + 1, 0)) {
            let is_for_other_node = |frame: &Frame| matches!(frame, Frame::Message(raft_message) if raft_message.to != member(*to as u16 + 1));
            link.in_flight.extend(frames.iter().filter(|frame| !is_for_other_node(frame)).cloned());
        }
    }

    /// Performs the handshake in both directions and exchanges the initial peer states.
    pub(super) fn connect(&mut self, a: usize, b: usize) {
        let directions = [(a, b), (b, a)];
        if directions.map(|(from, to)| self.send_hello(from, to)) != [true; 2] {
            return;
        }
        for (from, to) in directions {
            let in_flight = vec![Frame::State(self.node_mut(from).peer_state())];
            self.links.insert((from, to), Link { in_flight, ..Link::default() });
        }
        for (from, to) in directions {
            self.deliver(from, to);
        }
        for (from, to) in directions {
            let (peer, boot) =
                (self.nodes[from].host.local_member(), self.nodes[from].host.disk.boot);
            self.run_iteration(to, |host| host.handle(Input::Connected { peer, boot }));
        }
    }

    /// Delivers the hello of `from`. Returns whether `to` accepts it.
    fn send_hello(&mut self, from: usize, to: usize) -> bool {
        let (peer, receiver) =
            (self.nodes[from].host.local_member(), self.nodes[to].host.local_member());
        let sender = self.node_mut(from);
        let mut evidence = PeerEvidence::default();
        evidence.progress = sender.progress[to];
        evidence.has_quorum_without_local = sender.host.raft().has_quorum_without(receiver.id);
        let state = sender.peer_state();
        let now = self.nodes[to].host.now;
        let (protection, raft) = self.node_mut(to).protection_and_raft();
        protection.stop_awaiting(peer.id);
        let verdict = protection.on_handshake(now, raft, (peer, &state), evidence);
        self.apply_verdict(verdict, from, to)
    }

    /// Delivers all frames in flight in one direction.
    pub(super) fn deliver(&mut self, from: usize, to: usize) {
        let (peer, start) = (self.nodes[from].host.local_member(), self.nodes[from].start_number());
        while let Some(link) =
            self.links.get_mut(&(from, to)).filter(|link| !link.in_flight.is_empty())
        {
            let frame = link.in_flight.remove(0);
            if let Frame::State(state) = &frame {
                link.delivered_state = state.clone();
            }
            let state = link.delivered_state.clone();
            let node = self.node_mut(to);
            let (protection, raft) = node.protection_and_raft();
            let verdict = match &frame {
                Frame::State(_) => protection.on_peer_state(raft, peer, &state),
                Frame::Message(message) => protection.on_message(raft, message, start, &state),
            };
            if let (PeerVerdict::Accept, Frame::Message(message)) = (&verdict, frame) {
                node.record_progress(&message);
                node.host.handle(Input::Message(message));
            }
            self.apply_verdict(verdict, from, to);
        }
    }

    /// Applies the verdict of node `node_index` on `peer`. Returns whether the node accepts the
    /// peer.
    fn apply_verdict(&mut self, verdict: PeerVerdict, peer: usize, node_index: usize) -> bool {
        match verdict {
            PeerVerdict::Accept => {}
            PeerVerdict::Doubt(..) => {
                NODE_INDEXES.into_iter().for_each(|neighbor| self.disconnect(node_index, neighbor))
            }
            PeerVerdict::Yield(_) | PeerVerdict::Restart => {
                self.crash(node_index);
                if let PeerVerdict::Yield(first_index) = verdict {
                    let node = self.node_mut(node_index);
                    let ScriptDisk { entries, .. } = &mut node.host.disk;
                    // Only the bootstrap entry stays.
                    node.quarantined.extend(entries.drain(1..));
                    node.provenance = Provenance::after_quarantine(first_index);
                }
                self.start(node_index);
            }
            _ => self.disconnect(node_index, peer),
        }
        self.run_iteration(node_index, |_| ());
        matches!(verdict, PeerVerdict::Accept | PeerVerdict::Doubt(..))
    }

    fn disconnect(&mut self, a: usize, b: usize) {
        for (from, to) in [(a, b), (b, a)] {
            if self.links.remove(&(from, to)).is_some() {
                let peer = self.nodes[to].host.local_member();
                let node = self.node_mut(from);
                let raft = node.host.raft();
                if let Some(last_match) =
                    raft.peer_matches().into_iter().find(|peer_match| peer_match.member == peer)
                {
                    node.progress[to].record(
                        raft.hard_state().term,
                        raft.commit_index(),
                        last_match,
                    );
                }
                let (protection, raft) = node.protection_and_raft();
                protection.on_disconnect(raft, peer);
                self.run_iteration(from, |host| host.handle(Input::Disconnected(peer)));
            }
        }
    }

    /// Hashes the cluster's state, so that the search can recognize states that it has seen.
    pub(super) fn fingerprint(&mut self, ignored_fields: &[&str]) -> Hash128 {
        let mut hash = Hash128::new();
        for (node, node_hash) in self.nodes.iter().zip(&mut self.fingerprints) {
            let node_hash = node_hash.get_or_insert_with(|| {
                let ModelNode { host, provenance, quarantined, start_count, protection, progress } =
                    &**node;
                let text = format!(
                    "{provenance:?} {} {start_count} {protection:?} {progress:?}",
                    quarantined.len()
                );
                fingerprint::hash_host(host, ignored_fields)
                    ^ fingerprint::hash_text(&text, ignored_fields, host)
            });
            hash = hash.bytes(&node_hash.to_le_bytes());
        }
        let links_hash = fingerprint::hash_text(
            &format!("{:?}", self.links),
            ignored_fields,
            &self.nodes[0].host,
        );
        hash.bytes(&links_hash.to_le_bytes())
    }
}
