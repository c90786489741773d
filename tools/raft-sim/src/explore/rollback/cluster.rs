//! Three cores with their real [`RollbackProtection`], joined as the node's server joins them. Writes are durable at once.

use std::collections::BTreeMap;
use std::mem;
use std::rc::Rc;

use raft_consensus::{Config, Input, Raft};
use raft_model::{Body, Hash128, Message, Provenance, StartNumber};
use raft_server::identity::{Evidence, PeerVerdict, RollbackProtection};
use raft_wire::{KnownMatch, PeerState};

use crate::explore::fingerprint;
use crate::script::{Disk, Host, Stored, bootstrapped, config, member, voters};

pub(super) const NODES: [usize; 3] = [0, 1, 2];

#[derive(Clone)]
pub(super) struct Node {
    pub(super) host: Host,
    pub(super) provenance: Provenance,
    pub(super) quarantined: Vec<Stored>,
    starts: u64,
    protection: Option<RollbackProtection>,
    /// What it has seen each node acknowledge.
    progress: [KnownMatch; 3],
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
    delivered_state: PeerState,
}

#[derive(Clone)]
pub(super) struct Cluster {
    pub(super) nodes: [Rc<Node>; 3],
    /// The fingerprints of the nodes that haven't changed since they were computed.
    prints: [Option<u128>; 3],
    /// By sender and receiver.
    links: BTreeMap<(usize, usize), Link>,
}

impl Node {
    fn parts(&mut self) -> (&mut RollbackProtection, &mut Raft) {
        self.protection.as_mut().zip(self.host.raft.as_mut()).expect("it runs")
    }

    fn state(&mut self) -> PeerState {
        let (protection, raft) = self.parts();
        protection.state(raft)
    }

    fn start_number(&self) -> StartNumber {
        StartNumber(100 * self.starts + u64::from(self.host.me().id.number()))
    }

    fn learn_progress(&mut self, message: &Message) {
        if let Body::Heartbeat { commit, levels, .. } = &message.body {
            for report in levels {
                self.progress[usize::from(report.member.id.number()) - 1].record(
                    message.term,
                    *commit,
                    *report,
                );
            }
        }
    }
}

impl Cluster {
    pub(super) fn new() -> Cluster {
        let node = |at| {
            let config = Config { pre_vote: false, ..config(member(at as u16 + 1)) };
            Rc::new(Node {
                host: Host::new(config, bootstrapped(&voters(3))),
                provenance: Provenance::default(),
                quarantined: Vec::new(),
                starts: 0,
                protection: None,
                progress: Default::default(),
            })
        };
        Cluster { nodes: NODES.map(node), prints: [None; 3], links: BTreeMap::new() }
    }

    pub(super) fn node_mut(&mut self, at: usize) -> &mut Node {
        self.prints[at] = None;
        Rc::make_mut(&mut self.nodes[at])
    }

    pub(super) fn raft(&self, at: usize) -> Option<&Raft> {
        self.nodes[at].host.raft.as_ref()
    }

    pub(super) fn is_connected(&self, one: usize, other: usize) -> bool {
        self.links.contains_key(&(one, other))
    }

    pub(super) fn is_isolated(&self, at: usize) -> bool {
        NODES.into_iter().all(|other| !self.is_connected(at, other))
    }

    pub(super) fn has_frames(&self, from: usize, to: usize) -> bool {
        self.links.get(&(from, to)).is_some_and(|link| !link.in_flight.is_empty())
    }

    pub(super) fn start(&mut self, at: usize) {
        let running = Vec::from_iter(NODES.into_iter().filter(|other| self.raft(*other).is_some()));
        let node = self.node_mut(at);
        node.starts += 1;
        node.host.start_as_in_scripts();
        let mut protection = RollbackProtection::new(
            node.host.me(),
            node.start_number(),
            node.provenance.clone(),
            node.host.raft(),
        );
        for other in running {
            protection.await_member(member(other as u16 + 1).id, node.host.now);
        }
        node.protection = Some(protection);
        self.act(at, |_| ());
    }

    pub(super) fn crash(&mut self, at: usize) {
        NODES.into_iter().for_each(|other| self.disconnect(at, other));
        let node = self.node_mut(at);
        node.host.crash(0, false);
        (node.protection, node.progress) = Default::default();
        let id = node.host.me().id;
        for other in NODES {
            // Its port is closed.
            if let Some(protection) = &mut self.node_mut(other).protection {
                protection.stop_awaiting(id);
                self.act(other, |_| ());
            }
        }
    }

    /// Runs one iteration of a node's event loop, with these inputs.
    pub(super) fn act(&mut self, at: usize, inputs: impl FnOnce(&mut Host)) {
        let node = self.node_mut(at);
        inputs(&mut node.host);
        let mut frames = Vec::new();
        loop {
            let now = node.host.now;
            let (protection, raft) = node.parts();
            frames.extend(protection.update(now, raft).report.map(Frame::State));
            node.provenance = protection.provenance().clone();
            node.host.drain(|_, _| ());
            for message in mem::take(&mut node.host.outbox) {
                node.learn_progress(&message);
                frames.push(Frame::Message(message));
            }
            if node.host.writes.is_empty() && node.host.reads.is_empty() {
                break;
            }
            node.host.work();
        }
        for ((_, to), link) in self.links.range_mut((at, 0)..(at + 1, 0)) {
            let is_for_other = |frame: &Frame| matches!(frame, Frame::Message(it) if it.to != member(*to as u16 + 1));
            link.in_flight.extend(frames.iter().filter(|frame| !is_for_other(frame)).cloned());
        }
    }

    /// The handshake in both directions, and the first states.
    pub(super) fn connect(&mut self, one: usize, other: usize) {
        let directions = [(one, other), (other, one)];
        if directions.map(|(from, to)| self.greet(from, to)) != [true; 2] {
            return;
        }
        for (from, to) in directions {
            let in_flight = vec![Frame::State(self.node_mut(from).state())];
            self.links.insert((from, to), Link { in_flight, ..Link::default() });
        }
        for (from, to) in directions {
            self.deliver(from, to);
        }
        for (from, to) in directions {
            let (peer, boot) = (self.nodes[from].host.me(), self.nodes[from].host.disk.boot);
            self.act(to, |host| host.handle(Input::Connected { peer, boot }));
        }
    }

    /// Returns whether `to` accepts the hello.
    fn greet(&mut self, from: usize, to: usize) -> bool {
        let (peer, receiver) = (self.nodes[from].host.me(), self.nodes[to].host.me());
        let sender = self.node_mut(from);
        let mut evidence = Evidence::default();
        evidence.progress = sender.progress[to];
        evidence.has_quorum_without_me = sender.host.raft().has_quorum_without(receiver.id);
        let state = sender.state();
        let now = self.nodes[to].host.now;
        let (protection, raft) = self.node_mut(to).parts();
        protection.stop_awaiting(peer.id);
        let verdict = protection.on_handshake(now, raft, (peer, &state), evidence);
        self.apply(verdict, from, to)
    }

    /// Delivers what is in flight in one direction.
    pub(super) fn deliver(&mut self, from: usize, to: usize) {
        let (peer, start) = (self.nodes[from].host.me(), self.nodes[from].start_number());
        while let Some(link) =
            self.links.get_mut(&(from, to)).filter(|link| !link.in_flight.is_empty())
        {
            let frame = link.in_flight.remove(0);
            if let Frame::State(state) = &frame {
                link.delivered_state = state.clone();
            }
            let state = link.delivered_state.clone();
            let node = self.node_mut(to);
            let (protection, raft) = node.parts();
            let verdict = match &frame {
                Frame::State(_) => protection.on_state(raft, peer, &state),
                Frame::Message(message) => protection.on_message(raft, message, start, &state),
            };
            if let (PeerVerdict::Accept, Frame::Message(message)) = (&verdict, frame) {
                node.learn_progress(&message);
                node.host.handle(Input::Message(message));
            }
            self.apply(verdict, from, to);
        }
    }

    /// Carries out the verdict of node `at` on `peer`. Returns whether it accepts that peer.
    fn apply(&mut self, verdict: PeerVerdict, peer: usize, at: usize) -> bool {
        match verdict {
            PeerVerdict::Accept => {}
            PeerVerdict::Doubt(..) => {
                NODES.into_iter().for_each(|other| self.disconnect(at, other))
            }
            PeerVerdict::Yield(_) | PeerVerdict::Restart => {
                self.crash(at);
                if let PeerVerdict::Yield(first) = verdict {
                    let node = self.node_mut(at);
                    let Disk { entries, .. } = &mut node.host.disk;
                    node.quarantined.extend(entries.drain(1..));
                    node.provenance = Provenance::after_quarantine(first);
                }
                self.start(at);
            }
            _ => self.disconnect(at, peer),
        }
        self.act(at, |_| ());
        matches!(verdict, PeerVerdict::Accept | PeerVerdict::Doubt(..))
    }

    fn disconnect(&mut self, one: usize, other: usize) {
        for (from, to) in [(one, other), (other, one)] {
            if self.links.remove(&(from, to)).is_some() {
                let peer = self.nodes[to].host.me();
                let node = self.node_mut(from);
                let raft = node.host.raft();
                if let Some(report) = raft.peer_matches().into_iter().find(|it| it.member == peer) {
                    node.progress[to].record(raft.hard_state().term, raft.commit(), report);
                }
                let (protection, raft) = node.parts();
                protection.on_disconnect(raft, peer);
                self.act(from, |host| host.handle(Input::Disconnected(peer)));
            }
        }
    }

    pub(super) fn fingerprint(&mut self, ignored: &[&str]) -> Hash128 {
        let mut hash = Hash128::new();
        for (node, print) in self.nodes.iter().zip(&mut self.prints) {
            let print = print.get_or_insert_with(|| {
                let Node { host, provenance, quarantined, starts, protection, progress } = &**node;
                let text = format!(
                    "{provenance:?} {} {starts} {protection:?} {progress:?}",
                    quarantined.len()
                );
                fingerprint::of_host(host, ignored) ^ fingerprint::of_text(&text, ignored, host)
            });
            hash = hash.bytes(&print.to_le_bytes());
        }
        let links =
            fingerprint::of_text(&format!("{:?}", self.links), ignored, &self.nodes[0].host);
        hash.bytes(&links.to_le_bytes())
    }
}
