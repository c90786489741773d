//! Interns the states that individual nodes reach in the model checker, and caches the transitions
//! between them. A `ScriptHost` is one node with its disk and pending I/O.
//!
//! A step of the cluster changes one node, and the behaviour of that node's core depends on no
//! other node. So the core runs once per node state and event, no matter how many cluster states
//! contain that node state. The invariants of a single node are checked during that run.

use std::collections::BTreeSet;
use std::rc::Rc;

use foldhash::HashMap;
use raft_consensus::{Output, RoleKind};
use raft_model::{
    Configuration, EntryKind, Index, MemberInfo, MemberRole, Message, MessageBody, Term,
};

use super::event::{
    DeliveryMode, LimitKind, ModelEvent, Packet, depends_on_leader_timeout, followed_leader,
};
use super::fingerprint;
use super::packed_log::PackedLog;
use super::panics::catch_panic;
use super::scope::Scope;
use crate::script::{ScriptHost, StoredEntry, find_durability_violation};

/// Identifies a node state. Ids are unique across all nodes.
pub(super) type NodeStateId = u32;

/// The parts of a node's state that the safety checks need.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeView {
    /// The zero-based index of the node.
    pub(super) node_index: u8,
    pub(super) term: Term,
    pub(super) is_leader: bool,
    pub(super) log: PackedLog,
    pub(super) durable_log: PackedLog,
    pub(super) commit_index: Index,
    /// Bit masks of the outgoing and the incoming voters of the active configuration. Bit 0 is
    /// node 1.
    pub(super) voter_masks: [u8; 2],
}

/// The result of applying an event to a node state.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct NodeTransition {
    pub(super) next: NodeStateId,
    /// The packets that were sent, as an id for [`NodeStateCache::outbox`].
    pub(super) outbox_id: u32,
    /// The reads that completed, as an id for [`NodeStateCache::read_outcomes`].
    pub(super) reads_id: u32,
}

/// A completed read: its id, and its read index or `None` if it was rejected.
pub(super) type ReadOutcome = (u8, Option<Index>);

struct NodeState {
    host: Box<ScriptHost>,
    view: NodeView,
}

/// All node states, packets and transitions that have been reached so far.
pub(super) struct NodeStateCache {
    /// The initial cluster, and the maximum number of events of each kind.
    scope: Scope,
    /// The (sender, receiver) pairs of node ids between which all messages are lost.
    cut_links: BTreeSet<(u16, u16)>,
    /// The fields that are left out of fingerprints, the hashes that key `state_ids` and
    /// `packet_ids`.
    ignored_fields: Vec<&'static str>,
    states: Vec<NodeState>,
    state_ids: HashMap<u128, NodeStateId>,
    packets: Vec<Packet>,
    packet_ids: HashMap<u128, u32>,
    transitions: HashMap<(NodeStateId, ModelEvent), Result<NodeTransition, Rc<str>>>,
    outboxes: Interner<Vec<u32>>,
    read_outcomes: Interner<Vec<ReadOutcome>>,
}

/// Assigns an id to each distinct value. The default value has id 0.
pub(super) struct Interner<T> {
    values: Vec<Rc<T>>,
    ids: HashMap<Rc<T>, u32>,
}

impl<T: Default + Eq + std::hash::Hash> Default for Interner<T> {
    fn default() -> Interner<T> {
        let mut interner = Interner { values: Vec::new(), ids: HashMap::default() };
        interner.intern(T::default());
        interner
    }
}

impl<T: Eq + std::hash::Hash> Interner<T> {
    pub(super) fn intern(&mut self, value: T) -> u32 {
        if let Some(id) = self.ids.get(&value) {
            return *id;
        }
        let (value, id) = (Rc::new(value), self.values.len() as u32);
        self.values.push(Rc::clone(&value));
        self.ids.insert(value, id);
        id
    }

    pub(super) fn get(&self, id: u32) -> &Rc<T> {
        &self.values[id as usize]
    }
}

impl NodeStateCache {
    pub(super) fn new(scope: Scope, cut_links: BTreeSet<(u16, u16)>) -> NodeStateCache {
        NodeStateCache {
            ignored_fields: fingerprint::ignored_fields(&scope),
            scope,
            cut_links,
            states: Vec::new(),
            state_ids: HashMap::default(),
            packets: Vec::new(),
            packet_ids: HashMap::default(),
            transitions: HashMap::default(),
            outboxes: Interner::default(),
            read_outcomes: Interner::default(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.states.len()
    }

    /// Returns the number of times that the core was run.
    pub(super) fn core_runs(&self) -> usize {
        self.transitions.len()
    }

    pub(super) fn host(&self, state_id: NodeStateId) -> &ScriptHost {
        &self.states[state_id as usize].host
    }

    pub(super) fn view(&self, state_id: NodeStateId) -> &NodeView {
        &self.states[state_id as usize].view
    }

    pub(super) fn packet(&self, id: u32) -> &Packet {
        &self.packets[id as usize]
    }

    pub(super) fn outbox(&self, id: u32) -> &[u32] {
        self.outboxes.get(id)
    }

    pub(super) fn read_outcomes(&self, id: u32) -> &[ReadOutcome] {
        self.read_outcomes.get(id)
    }

    /// Returns the id of a node's state. All of the node's outputs must have been processed.
    pub(super) fn intern_state(&mut self, host: ScriptHost) -> NodeStateId {
        let fingerprint = fingerprint::hash_host(&host, &self.ignored_fields);
        let next_id = self.states.len() as NodeStateId;
        let id = *self.state_ids.entry(fingerprint).or_insert(next_id);
        if id == next_id {
            self.states.push(NodeState { view: build_view(&host), host: Box::new(host) });
        }
        id
    }

    /// Groups the messages that one node sent into packets, and returns the id of the packet list,
    /// which is 0 if it is empty.
    pub(super) fn intern_outbox(&mut self, sent: Vec<Message>) -> u32 {
        let mut packets: Vec<Vec<Message>> = Vec::new();
        let is_cut =
            |msg: &Message| self.cut_links.contains(&(msg.from.id.number(), msg.to.id.number()));
        for message in sent.into_iter().filter(|message| !is_cut(message)) {
            let mut same_recipient = packets.iter_mut().filter(|packet| packet[0].to == message.to);
            match same_recipient.next().filter(|_| self.scope.batch_messages) {
                Some(packet) => packet.push(message),
                None => packets.push(vec![message]),
            }
        }
        let packet_ids = packets.into_iter().map(|packet| self.intern_packet(packet)).collect();
        self.outboxes.intern(packet_ids)
    }

    fn intern_packet(&mut self, packet: Vec<Message>) -> u32 {
        let fingerprint = fingerprint::hash_packet(&packet, &self.ignored_fields);
        let next_id = self.packets.len() as u32;
        let id = *self.packet_ids.entry(fingerprint).or_insert(next_id);
        if id == next_id {
            self.packets.push(packet.into());
        }
        id
    }

    /// Returns the transition that an event causes, or the violation that it triggers.
    pub(super) fn transition(
        &mut self,
        state_id: NodeStateId,
        event: ModelEvent,
    ) -> Result<NodeTransition, Rc<str>> {
        let event = event.normalize();
        if let Some(cached) = self.transitions.get(&(state_id, event)) {
            return cached.clone();
        }
        let effects = apply_event(self.host(state_id), event, &self.packets);
        let transition = match effects {
            Ok((host, sent, reads)) => {
                let (outbox_id, reads_id) =
                    (self.intern_outbox(sent), self.read_outcomes.intern(reads));
                Ok(NodeTransition { next: self.intern_state(host), outbox_id, reads_id })
            }
            Err(violation) => Err(violation.into()),
        };
        self.transitions.insert((state_id, event), transition.clone());
        transition
    }

    /// Whether a packet can be discarded because it has no effect on this node and never will: it
    /// belongs to an earlier term, or to an election that is over.
    pub(super) fn is_obsolete(&mut self, state_id: NodeStateId, packet_id: u32) -> bool {
        let term = self.view(state_id).term;
        let is_vote_reply =
            |message: &Message| matches!(message.body, MessageBody::VoteReply { .. });
        if self.packet(packet_id).iter().any(|msg| msg.term >= term && !is_vote_reply(msg)) {
            return false;
        }
        let transition = self.transition(
            state_id,
            ModelEvent::Deliver {
                packet_id,
                after_leader_timeout: false,
                mode: DeliveryMode::InOrder,
            },
        );
        transition.is_ok_and(|transition| {
            transition == NodeTransition { next: state_id, outbox_id: 0, reads_id: 0 }
        })
    }

    /// Returns the events that are possible at a node with the packets in `inbox` in flight to it.
    /// `inbox` is grouped by sender, oldest packet first.
    pub(super) fn enabled_events(&self, state_id: NodeStateId, inbox: &[u32]) -> Vec<ModelEvent> {
        let host = self.host(state_id);
        let mut events = Vec::new();
        for (position, &packet_id) in inbox.iter().enumerate() {
            let sender = |packet_id: u32| self.packet(packet_id)[0].from;
            let is_oldest_from_sender =
                position == 0 || sender(inbox[position - 1]) != sender(packet_id);
            let modes = if is_oldest_from_sender {
                &[DeliveryMode::InOrder, DeliveryMode::Duplicated][..]
            } else {
                &[DeliveryMode::Reordered]
            };
            let depends_on_timeout = self
                .packet(packet_id)
                .iter()
                .any(|message| depends_on_leader_timeout(host, message));
            for &mode in modes {
                events.push(ModelEvent::Deliver { packet_id, after_leader_timeout: false, mode });
                events.extend(depends_on_timeout.then_some(ModelEvent::Deliver {
                    packet_id,
                    after_leader_timeout: true,
                    mode,
                }));
            }
            events.extend(is_oldest_from_sender.then_some(ModelEvent::Lose(packet_id)));
        }
        events.push(ModelEvent::Timeout);
        events.extend(followed_leader(host).map(|_| ModelEvent::PortClosed));
        let pending_write_count = host.pending_writes.len() as u8;
        events.extend((1..=pending_write_count).map(ModelEvent::Persist));
        events.extend((pending_write_count > 0).then_some(ModelEvent::PersistHardState));
        for durable_writes in 0..=pending_write_count {
            let next_write =
                host.pending_writes.get(usize::from(durable_writes)).map(|pending| pending.request);
            let has_hard_state_and_entries = next_write.is_some_and(|next_write| {
                next_write.hard_state.is_some() && next_write.range.is_some()
            });
            events.push(ModelEvent::Restart { durable_writes, keeps_next_hard_state: false });
            events.extend(
                has_hard_state_and_entries
                    .then_some(ModelEvent::Restart { durable_writes, keeps_next_hard_state: true }),
            );
        }
        events.extend((!host.pending_reads.is_empty()).then_some(ModelEvent::ReadLog));
        events.extend((1..=self.scope.limit(LimitKind::Read)).map(ModelEvent::Read));
        if host.raft().leadership_term().is_some() {
            events.extend((1..=self.scope.limit(LimitKind::Entry)).map(ModelEvent::Propose));
            let members = host.raft().configuration().1.members().iter();
            events.extend(
                members.map(|member| ModelEvent::TransferLeadership(member.id.number() as u8)),
            );
            events.extend(self.scope.voter_sets.iter().copied().map(ModelEvent::ChangeMembership));
            events.extend((pending_write_count > 0).then_some(ModelEvent::DiskStall));
        }
        events.push(ModelEvent::TakeSnapshot);
        events.extend((!host.file_work.compactions.is_empty()).then_some(ModelEvent::Compact));
        events.extend((!host.file_work.chunk_reads.is_empty()).then_some(ModelEvent::ReadChunk));
        events
            .extend((!host.file_work.chunks_to_store.is_empty()).then_some(ModelEvent::StoreChunk));
        events.extend(host.file_work.snapshot_to_load.map(|_| ModelEvent::LoadSnapshot));
        events.retain(|event| event.limit_kind(host).is_none_or(|kind| self.scope.limit(kind) > 0));
        events
    }
}

/// The node after an event, the messages that it sent, and the reads that completed.
type EventEffects = (ScriptHost, Vec<Message>, Vec<ReadOutcome>);

/// Applies an event to a copy of the node, and processes all outputs.
fn apply_event(
    before: &ScriptHost,
    event: ModelEvent,
    packets: &[Packet],
) -> Result<EventEffects, String> {
    catch_panic(|| {
        let mut host = before.clone();
        event.apply(&mut host, packets);
        if let ModelEvent::Deliver { packet_id, after_leader_timeout: false, .. } = event {
            check_leader_stickiness(before, &host, &packets[packet_id as usize]);
        }
        if event == ModelEvent::PortClosed {
            check_closed_port(before, &host);
        }
        let mut read_outcomes = Vec::new();
        host.drain_outputs(|host, output| match output {
            Output::Send(message) => {
                if let Some(violation) = find_durability_violation(host, message) {
                    panic!(
                        "node {} sends a message too early: {violation}: {message:?}",
                        host.local_member()
                    );
                }
            }
            Output::SendAppendEntries { term, .. } => {
                let durable_term = host.disk.hard_state.term;
                assert!(
                    durable_term == *term,
                    "entries of term {term} are sent before the term is durable"
                );
            }
            Output::Proposed { configuration: Some(next), .. } => {
                check_new_voters(host, &next.configuration)
            }
            Output::ReadAt { token, index } => read_outcomes.push((token.0 as u8, Some(*index))),
            // Only reads have nonzero tokens.
            Output::Rejected { token, .. } if token.0 > 0 => {
                read_outcomes.push((token.0 as u8, None))
            }
            _ => {}
        });
        host.raft().check_invariants();
        check_configuration(&host);
        if event == ModelEvent::DiskStall && should_transfer_leadership(&host) {
            panic!(
                "node {} keeps its leadership although its disk is stalled",
                host.local_member()
            );
        }
        let sent = host.outbox.drain(..).collect();
        (host, sent, read_outcomes)
    })
}

/// Checks that the active configuration is the last one in the log.
fn check_configuration(host: &ScriptHost) {
    let is_configuration = |entry: &&StoredEntry| {
        matches!(entry.header.kind, EntryKind::BOOTSTRAP | EntryKind::CONFIGURATION)
    };
    let last_index = host.entries.iter().rfind(is_configuration).map(|entry| entry.header.id.index);
    let active_index = host.raft().configuration().0;
    assert!(
        last_index.is_none_or(|last_index| last_index == active_index),
        "node {} uses configuration {active_index}, not the last one in its log",
        host.local_member()
    );
}

/// Checks that a vote request doesn't change the term of a node that has recent contact with a
/// leader, unless that leader sent it and holds no lease.
fn check_leader_stickiness(before: &ScriptHost, after: &ScriptHost, packet: &Packet) {
    let [message] = &packet[..] else { return };
    let (old_term, new_term) = (before.raft().hard_state().term, after.raft().hard_state().term);
    let must_stay = followed_leader(before)
        .is_some_and(|leader| leader != message.from || before.raft().has_granted_lease());
    let is_vote = matches!(message.body, MessageBody::Vote { .. });
    if must_stay && is_vote && depends_on_leader_timeout(before, message) {
        assert!(
            old_term == new_term,
            "node {} abandons a leader despite recent contact",
            after.local_member()
        );
    }
}

/// Checks that a follower that finds its leader's port closed ends neither the leader's term nor a
/// lease grant. A refused connection doesn't prove that the leader has exited.
fn check_closed_port(before: &ScriptHost, after: &ScriptHost) {
    let (old_term, new_term) = (before.raft().hard_state().term, after.raft().hard_state().term);
    assert!(
        old_term == new_term,
        "node {} unilaterally ends its leader's term",
        after.local_member()
    );
    let had_granted_lease = before.raft().has_granted_lease();
    let keeps_lease = after.raft().has_granted_lease() && followed_leader(after).is_some();
    assert!(
        !had_granted_lease || keeps_lease,
        "node {} cuts its lease grant short",
        after.local_member()
    );
}

/// Checks that a member becomes a voter only after it has replicated the log up to the
/// configuration that added it.
fn check_new_voters(leader: &ScriptHost, new_configuration: &Configuration) {
    let status = leader.raft().status();
    let join_index = leader.raft().committed_configuration().0;
    let is_new_voter = |member| {
        new_configuration.member(member).is_some_and(|info| info.standing == MemberRole::Incoming)
    };
    for peer in status.peers.iter().filter(|peer| is_new_voter(peer.member)) {
        assert!(
            peer.match_index >= join_index,
            "node {} becomes a voter before it has caught up",
            peer.member
        );
    }
}

/// Whether a leader has not started a transfer, although a majority of its peers have more durable
/// entries than it has.
fn should_transfer_leadership(host: &ScriptHost) -> bool {
    let status = host.raft().status();
    let peers_ahead =
        status.peers.iter().filter(|peer| peer.match_index > status.durable_index).count();
    status.role == RoleKind::Leader
        && status.transfer_target.is_none()
        && peers_ahead > status.peers.len() / 2
}

fn build_view(host: &ScriptHost) -> NodeView {
    let raft = host.raft();
    let applied = host.state_machine.applied.iter().map(|(id, _)| *id);
    let compacted = |base: Index| applied.clone().take_while(move |id| id.index <= base);
    let log = host.entries.iter().map(|entry| entry.header.id);
    let durable_log = host.disk.entries.iter().map(|entry| entry.header.id);
    NodeView {
        node_index: host.local_member().id.number() as u8 - 1,
        term: raft.hard_state().term,
        is_leader: raft.leadership_term().is_some(),
        log: PackedLog::new(compacted(host.base.index).chain(log)),
        durable_log: PackedLog::new(compacted(host.disk.base.index).chain(durable_log)),
        commit_index: raft.commit_index(),
        voter_masks: [
            voter_mask(raft.configuration().1, MemberRole::votes_in_outgoing),
            voter_mask(raft.configuration().1, MemberRole::votes_in_incoming),
        ],
    }
}

fn voter_mask(configuration: &Configuration, is_voter: impl Fn(MemberRole) -> bool) -> u8 {
    let members = configuration.members().iter().filter(|info| is_voter(info.standing));
    members
        .filter_map(MemberInfo::identity)
        .fold(0, |mask, member| mask | 1 << (member.id.number() - 1))
}
