//! The states of nodes together with the packets in flight to them.
//!
//! The packets of one sender are in the order in which they were sent. Packets that can't change
//! anything any more are forgotten.

use std::collections::BTreeSet;
use std::rc::Rc;

use foldhash::HashMap;
use raft_model::Message;

use super::event::{Arrival, Event, Limited};
use super::nodes::{NodeNumber, Nodes, Numbered};
use super::scope::Scope;

/// The number of a node's state with its messages.
pub(super) type PlaceNumber = u32;

/// Something that can happen at a place.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Move {
    pub(super) event: Event,
    pub(super) limited: Option<Limited>,
    pub(super) outcome: Result<Moved, Rc<str>>,
}

/// The outcome of a move. `mail` and `answers` are numbers as in [`super::nodes::Step`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Moved {
    pub(super) next: PlaceNumber,
    pub(super) mail: u32,
    pub(super) answers: u32,
}

pub(super) struct Places {
    pub(super) nodes: Nodes,
    inboxes: Numbered<Vec<u32>>,
    places: Vec<(NodeNumber, u32)>,
    numbers: HashMap<(NodeNumber, u32), PlaceNumber>,
    moves: Vec<Option<Rc<[Move]>>>,
    received: HashMap<(PlaceNumber, u32), PlaceNumber>,
}

/// The packets that are still in flight after an event.
fn after(inbox: &[u32], event: Event) -> Vec<u32> {
    let gone = match event {
        Event::Deliver { packet, how: Arrival::InOrder | Arrival::Early, .. }
        | Event::Lose(packet) => packet,
        _ => return inbox.to_vec(),
    };
    let mut left = inbox.to_vec();
    left.remove(inbox.iter().position(|packet| *packet == gone).expect("it was in flight"));
    left
}

impl Places {
    pub(super) fn new(scope: Scope, cut: BTreeSet<(u16, u16)>) -> Places {
        Places {
            nodes: Nodes::new(scope, cut),
            inboxes: Numbered::default(),
            places: Vec::new(),
            numbers: HashMap::default(),
            moves: Vec::new(),
            received: HashMap::default(),
        }
    }

    pub(super) fn node(&self, place: PlaceNumber) -> NodeNumber {
        self.places[place as usize].0
    }

    /// The number of a node with these packets in flight to it, without those that are spent.
    pub(super) fn add(&mut self, node: NodeNumber, mut inbox: Vec<u32>) -> PlaceNumber {
        inbox.retain(|packet| !self.nodes.is_spent(node, *packet));
        let key = (node, self.inboxes.number(inbox));
        let next = self.places.len() as PlaceNumber;
        let number = *self.numbers.entry(key).or_insert(next);
        if number == next {
            self.places.push(key);
            self.moves.push(None);
        }
        number
    }

    /// The place once this mail is in flight. Only packets to this node count.
    pub(super) fn receive(&mut self, place: PlaceNumber, mail: u32) -> PlaceNumber {
        if let Some(known) = self.received.get(&(place, mail)) {
            return *known;
        }
        let (node, inbox) = self.places[place as usize];
        let me = self.nodes.host(node).me();
        let mut all = self.inboxes.get(inbox).to_vec();
        let to_me = |packet: &&u32| self.nodes.packet(**packet)[0].to == me;
        all.extend(self.nodes.mail(mail).iter().filter(to_me));
        all.sort_by_key(|packet| self.nodes.packet(*packet)[0].from);
        let next = self.add(node, all);
        self.received.insert((place, mail), next);
        next
    }

    /// All messages in flight to these places.
    pub(super) fn in_flight(&self, places: &[PlaceNumber]) -> Vec<Message> {
        let inboxes = places.iter().map(|place| self.inboxes.get(self.places[*place as usize].1));
        let packets = inboxes.flat_map(|inbox| inbox.iter());
        packets.flat_map(|packet| self.nodes.packet(*packet).iter().cloned()).collect()
    }

    /// Everything that can happen at a place and changes anything. Of several events with the same
    /// outcome, the first one counts.
    pub(super) fn moves(&mut self, place: PlaceNumber) -> Rc<[Move]> {
        if let Some(known) = &self.moves[place as usize] {
            return Rc::clone(known);
        }
        let (node, inbox) = self.places[place as usize];
        let inbox = Rc::clone(self.inboxes.get(inbox));
        let mut moves: Vec<Move> = Vec::new();
        for event in self.nodes.events(node, &inbox) {
            let limited = event.limited(self.nodes.host(node));
            let outcome = match self.nodes.step(node, event) {
                Ok(step) => {
                    let next = self.add(step.next, after(&inbox, event));
                    Ok(Moved { next, mail: step.mail, answers: step.answers })
                }
                Err(finding) => Err(finding),
            };
            let changes = outcome != Ok(Moved { next: place, mail: 0, answers: 0 });
            let is_known = moves.iter().any(|it| it.limited == limited && it.outcome == outcome);
            if changes && !is_known {
                moves.push(Move { event, limited, outcome });
            }
        }
        let moves: Rc<[Move]> = moves.into();
        self.moves[place as usize] = Some(Rc::clone(&moves));
        moves
    }
}
