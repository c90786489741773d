//! Interns the model checker's *local states*, and caches the transitions between them. A local
//! state is the state of one node together with its *inbox*, the packets in flight to it. A
//! *packet* is a non-empty list of messages with the same sender and recipient that arrive
//! together.
//!
//! The packets of each sender are kept in the order in which they were sent. Packets that can no
//! longer have any effect are discarded.

use std::collections::BTreeSet;
use std::rc::Rc;

use foldhash::HashMap;
use raft_model::Message;

use super::event::{DeliveryMode, LimitKind, ModelEvent};
use super::node_states::{Interner, NodeStateCache, NodeStateId};
use super::scope::Scope;

/// Identifies a local state.
pub(super) type LocalStateId = u32;

/// An event that is possible in a local state, and its effect or the violation that it triggers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Transition {
    pub(super) event: ModelEvent,
    /// The exploration limit that the event counts against, if any.
    pub(super) limit_kind: Option<LimitKind>,
    pub(super) outcome: Result<TransitionEffect, Rc<str>>,
}

/// The effect of a transition. `outbox_id` identifies the list of sent packets and `reads_id` the
/// list of completed reads, as in [`super::node_states::NodeTransition`]. Id 0 is the empty list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct TransitionEffect {
    pub(super) next: LocalStateId,
    pub(super) outbox_id: u32,
    pub(super) reads_id: u32,
}

/// All local states that have been reached so far, and the transitions between them.
pub(super) struct LocalStateCache {
    pub(super) node_states: NodeStateCache,
    /// Each inbox is a list of packet ids, grouped by sender.
    inboxes: Interner<Vec<u32>>,
    /// The node state id and the inbox id of each local state.
    states: Vec<(NodeStateId, u32)>,
    ids: HashMap<(NodeStateId, u32), LocalStateId>,
    /// The transitions from each local state, computed on first use.
    transitions: Vec<Option<Rc<[Transition]>>>,
    /// The results of `enqueue`, keyed by local state id and outbox id.
    enqueue_cache: HashMap<(LocalStateId, u32), LocalStateId>,
}

/// Returns the packets that are still in flight after an event.
fn inbox_after(inbox: &[u32], event: ModelEvent) -> Vec<u32> {
    let removed_id = match event {
        ModelEvent::Deliver {
            packet_id,
            mode: DeliveryMode::InOrder | DeliveryMode::Reordered,
            ..
        }
        | ModelEvent::Lose(packet_id) => packet_id,
        _ => return inbox.to_vec(),
    };
    let mut remaining = inbox.to_vec();
    remaining.remove(
        inbox
            .iter()
            .position(|packet_id| *packet_id == removed_id)
            .expect("the packet is in flight"),
    );
    remaining
}

impl LocalStateCache {
    pub(super) fn new(scope: Scope, cut_links: BTreeSet<(u16, u16)>) -> LocalStateCache {
        LocalStateCache {
            node_states: NodeStateCache::new(scope, cut_links),
            inboxes: Interner::default(),
            states: Vec::new(),
            ids: HashMap::default(),
            transitions: Vec::new(),
            enqueue_cache: HashMap::default(),
        }
    }

    pub(super) fn node_state_id(&self, state_id: LocalStateId) -> NodeStateId {
        self.states[state_id as usize].0
    }

    /// Returns the id of the local state with this node state and inbox, after discarding obsolete
    /// packets.
    pub(super) fn intern(
        &mut self,
        node_state_id: NodeStateId,
        mut inbox: Vec<u32>,
    ) -> LocalStateId {
        inbox.retain(|packet_id| !self.node_states.is_obsolete(node_state_id, *packet_id));
        let key = (node_state_id, self.inboxes.intern(inbox));
        let next_id = self.states.len() as LocalStateId;
        let id = *self.ids.entry(key).or_insert(next_id);
        if id == next_id {
            self.states.push(key);
            self.transitions.push(None);
        }
        id
    }

    /// Adds the packets of an outbox that are addressed to this node to its inbox, and returns the
    /// new local state.
    pub(super) fn enqueue(&mut self, state_id: LocalStateId, outbox_id: u32) -> LocalStateId {
        if let Some(cached) = self.enqueue_cache.get(&(state_id, outbox_id)) {
            return *cached;
        }
        let (node_state_id, inbox_id) = self.states[state_id as usize];
        let recipient = self.node_states.host(node_state_id).local_member();
        let mut inbox = self.inboxes.get(inbox_id).to_vec();
        let is_for_recipient =
            |packet_id: &&u32| self.node_states.packet(**packet_id)[0].to == recipient;
        inbox.extend(self.node_states.outbox(outbox_id).iter().filter(is_for_recipient));
        inbox.sort_by_key(|packet_id| self.node_states.packet(*packet_id)[0].from);
        let next = self.intern(node_state_id, inbox);
        self.enqueue_cache.insert((state_id, outbox_id), next);
        next
    }

    /// Returns all messages in the inboxes of these local states.
    pub(super) fn messages_in_flight(&self, state_ids: &[LocalStateId]) -> Vec<Message> {
        let inboxes =
            state_ids.iter().map(|state_id| self.inboxes.get(self.states[*state_id as usize].1));
        let packets = inboxes.flat_map(|inbox| inbox.iter());
        packets.flat_map(|packet_id| self.node_states.packet(*packet_id).iter().cloned()).collect()
    }

    /// Returns the transitions from a local state that have any effect. If several events have the
    /// same effect, only the first is kept.
    pub(super) fn transitions(&mut self, state_id: LocalStateId) -> Rc<[Transition]> {
        if let Some(cached) = &self.transitions[state_id as usize] {
            return Rc::clone(cached);
        }
        let (node_state_id, inbox_id) = self.states[state_id as usize];
        let inbox = Rc::clone(self.inboxes.get(inbox_id));
        let mut transitions: Vec<Transition> = Vec::new();
        for event in self.node_states.enabled_events(node_state_id, &inbox) {
            let limit_kind = event.limit_kind(self.node_states.host(node_state_id));
            let outcome = match self.node_states.transition(node_state_id, event) {
                Ok(node_transition) => {
                    let next = self.intern(node_transition.next, inbox_after(&inbox, event));
                    Ok(TransitionEffect {
                        next,
                        outbox_id: node_transition.outbox_id,
                        reads_id: node_transition.reads_id,
                    })
                }
                Err(violation) => Err(violation),
            };
            let has_effect =
                outcome != Ok(TransitionEffect { next: state_id, outbox_id: 0, reads_id: 0 });
            let is_duplicate = transitions
                .iter()
                .any(|existing| existing.limit_kind == limit_kind && existing.outcome == outcome);
            if has_effect && !is_duplicate {
                transitions.push(Transition { event, limit_kind, outcome });
            }
        }
        let transitions: Rc<[Transition]> = transitions.into();
        self.transitions[state_id as usize] = Some(Rc::clone(&transitions));
        transitions
    }
}
