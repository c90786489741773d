//! The states that single nodes reach, and what each event makes of them.
//!
//! A step of a cluster changes one node, and what the core does depends on that node alone. So the
//! core runs once for each state of a node and each event, however many states of the cluster
//! contain them.

use std::collections::BTreeSet;
use std::rc::Rc;

use foldhash::HashMap;
use raft_consensus::{Output, RoleKind};
use raft_model::{Body, Configuration, EntryKind, Index, MemberInfo, MemberRole, Message, Term};

use super::entries::Entries;
use super::event::{Arrival, Event, Limited, Packet, depends_on_leader_timeout, followed};
use super::fingerprint;
use super::panics::attempt;
use super::scope::Scope;
use crate::script::{Host, Stored, broken_promise};

/// The number of a node's state, across all nodes.
pub(super) type NodeNumber = u32;

/// What the checks need to know of a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeView {
    /// The number of the node, from 0.
    pub(super) at: u8,
    pub(super) term: Term,
    pub(super) leads: bool,
    pub(super) log: Entries,
    /// The log that is durable.
    pub(super) disk: Entries,
    pub(super) commit: Index,
    /// The outgoing and the incoming voters of the configuration in force. Bit 0 is node 1.
    pub(super) voters: [u8; 2],
}

/// The outcome of an event.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Step {
    pub(super) next: NodeNumber,
    /// The packets that were sent, as a number for [`Nodes::mail`].
    pub(super) mail: u32,
    /// The reads that were answered, as a number for [`Nodes::answers`].
    pub(super) answers: u32,
}

/// A read that was answered: its number and the index, or `None` if it was refused.
pub(super) type Answer = (u8, Option<Index>);

struct State {
    host: Box<Host>,
    view: NodeView,
}

/// All states of nodes and all packets that were reached so far.
pub(super) struct Nodes {
    scope: Scope,
    /// Links that lose all messages.
    cut: BTreeSet<(u16, u16)>,
    /// Fields that make no difference.
    ignored: Vec<&'static str>,
    states: Vec<State>,
    by_fingerprint: HashMap<u128, NodeNumber>,
    packets: Vec<Packet>,
    packet_numbers: HashMap<u128, u32>,
    steps: HashMap<(NodeNumber, Event), Result<Step, Rc<str>>>,
    mails: Numbered<Vec<u32>>,
    answers: Numbered<Vec<Answer>>,
}

/// Values with numbers. The default value has the number 0.
pub(super) struct Numbered<T> {
    values: Vec<Rc<T>>,
    numbers: HashMap<Rc<T>, u32>,
}

impl<T: Default + Eq + std::hash::Hash> Default for Numbered<T> {
    fn default() -> Numbered<T> {
        let mut numbered = Numbered { values: Vec::new(), numbers: HashMap::default() };
        numbered.number(T::default());
        numbered
    }
}

impl<T: Eq + std::hash::Hash> Numbered<T> {
    pub(super) fn number(&mut self, value: T) -> u32 {
        if let Some(number) = self.numbers.get(&value) {
            return *number;
        }
        let (value, number) = (Rc::new(value), self.values.len() as u32);
        self.values.push(Rc::clone(&value));
        self.numbers.insert(value, number);
        number
    }

    pub(super) fn get(&self, number: u32) -> &Rc<T> {
        &self.values[number as usize]
    }
}

impl Nodes {
    pub(super) fn new(scope: Scope, cut: BTreeSet<(u16, u16)>) -> Nodes {
        Nodes {
            ignored: fingerprint::ignored(&scope),
            scope,
            cut,
            states: Vec::new(),
            by_fingerprint: HashMap::default(),
            packets: Vec::new(),
            packet_numbers: HashMap::default(),
            steps: HashMap::default(),
            mails: Numbered::default(),
            answers: Numbered::default(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.states.len()
    }

    /// How often the core ran.
    pub(super) fn core_runs(&self) -> usize {
        self.steps.len()
    }

    pub(super) fn host(&self, node: NodeNumber) -> &Host {
        &self.states[node as usize].host
    }

    pub(super) fn view(&self, node: NodeNumber) -> &NodeView {
        &self.states[node as usize].view
    }

    pub(super) fn packet(&self, number: u32) -> &Packet {
        &self.packets[number as usize]
    }

    pub(super) fn mail(&self, number: u32) -> &[u32] {
        self.mails.get(number)
    }

    pub(super) fn answers(&self, number: u32) -> &[Answer] {
        self.answers.get(number)
    }

    /// The number of a node's state. All outputs must have been carried out.
    pub(super) fn add(&mut self, host: Host) -> NodeNumber {
        let print = fingerprint::of_host(&host, &self.ignored);
        let next = self.states.len() as NodeNumber;
        let number = *self.by_fingerprint.entry(print).or_insert(next);
        if number == next {
            self.states.push(State { view: view(&host), host: Box::new(host) });
        }
        number
    }

    /// The number of these messages of one node, as packets. Zero if there are none.
    pub(super) fn add_mail(&mut self, sent: Vec<Message>) -> u32 {
        let mut packets: Vec<Vec<Message>> = Vec::new();
        let is_cut = |it: &Message| self.cut.contains(&(it.from.id.number(), it.to.id.number()));
        for message in sent.into_iter().filter(|message| !is_cut(message)) {
            let mut same = packets.iter_mut().filter(|packet| packet[0].to == message.to);
            match same.next().filter(|_| self.scope.together) {
                Some(packet) => packet.push(message),
                None => packets.push(vec![message]),
            }
        }
        let mail = packets.into_iter().map(|packet| self.add_packet(packet)).collect();
        self.mails.number(mail)
    }

    fn add_packet(&mut self, packet: Vec<Message>) -> u32 {
        let print = fingerprint::of_packet(&packet, &self.ignored);
        let next = self.packets.len() as u32;
        let number = *self.packet_numbers.entry(print).or_insert(next);
        if number == next {
            self.packets.push(packet.into());
        }
        number
    }

    /// What the event makes of the node, or the reason why that is a finding.
    pub(super) fn step(&mut self, node: NodeNumber, event: Event) -> Result<Step, Rc<str>> {
        let event = event.to_the_node();
        if let Some(known) = self.steps.get(&(node, event)) {
            return known.clone();
        }
        let outcome = apply(self.host(node), event, &self.packets);
        let step = match outcome {
            Ok((host, sent, answers)) => {
                let (mail, answers) = (self.add_mail(sent), self.answers.number(answers));
                Ok(Step { next: self.add(host), mail, answers })
            }
            Err(finding) => Err(finding.into()),
        };
        self.steps.insert((node, event), step.clone());
        step
    }

    /// Whether a packet can be forgotten, because it changes nothing at this node and never will: it
    /// belongs to an earlier term, or to an election that is over.
    pub(super) fn is_spent(&mut self, node: NodeNumber, packet: u32) -> bool {
        let term = self.view(node).term;
        let is_vote = |message: &Message| matches!(message.body, Body::VoteReply { .. });
        if self.packet(packet).iter().any(|it| it.term >= term && !is_vote(it)) {
            return false;
        }
        let step = self.step(node, Event::Deliver { packet, waits: false, how: Arrival::InOrder });
        step.is_ok_and(|step| step == Step { next: node, mail: 0, answers: 0 })
    }

    /// The events that are possible at a node with these packets in flight to it.
    pub(super) fn events(&self, node: NodeNumber, inbox: &[u32]) -> Vec<Event> {
        let host = self.host(node);
        let mut events = Vec::new();
        for (at, &packet) in inbox.iter().enumerate() {
            let from = |packet: u32| self.packet(packet)[0].from;
            let is_next = at == 0 || from(inbox[at - 1]) != from(packet);
            let ways = match is_next {
                true => &[Arrival::InOrder, Arrival::Doubled][..],
                false => &[Arrival::Early],
            };
            let may_wait = self.packet(packet).iter().any(|it| depends_on_leader_timeout(host, it));
            for &how in ways {
                events.push(Event::Deliver { packet, waits: false, how });
                events.extend(may_wait.then_some(Event::Deliver { packet, waits: true, how }));
            }
            events.extend(is_next.then_some(Event::Lose(packet)));
        }
        events.push(Event::TimeOut);
        events.extend(followed(host).map(|_| Event::PortClosed));
        let writes = host.writes.len() as u8;
        events.extend((1..=writes).map(Event::Persist));
        events.extend((writes > 0).then_some(Event::PersistVotes));
        for survived in 0..=writes {
            let next = host.writes.get(usize::from(survived)).map(|pending| pending.write);
            let has_both =
                next.is_some_and(|next| next.hard_state.is_some() && next.span.is_some());
            events.push(Event::Restart { survived, then_vote: false });
            events.extend(has_both.then_some(Event::Restart { survived, then_vote: true }));
        }
        events.extend((!host.reads.is_empty()).then_some(Event::ReadLog));
        events.extend((1..=self.scope.limit(Limited::Read)).map(Event::Read));
        if host.raft().leads().is_some() {
            events.push(Event::Propose);
            let members = host.raft().configuration().1.members().iter();
            events.extend(members.map(|member| Event::Transfer(member.id.number() as u8)));
            events.extend(self.scope.members.iter().copied().map(Event::ChangeMembers));
            events.extend((writes > 0).then_some(Event::DiskWaits));
        }
        events.push(Event::TakeSnapshot);
        events.extend((!host.files.compactions.is_empty()).then_some(Event::Compact));
        events.extend((!host.files.reads.is_empty()).then_some(Event::ReadChunk));
        events.extend((!host.files.stores.is_empty()).then_some(Event::StoreChunk));
        events.extend(host.files.loading.map(|_| Event::Load));
        events.retain(|event| event.limited(host).is_none_or(|kind| self.scope.limit(kind) > 0));
        events
    }
}

type EventEffects = (Host, Vec<Message>, Vec<Answer>);

/// Gives an event to a copy of the node, and carries out all outputs.
fn apply(before: &Host, event: Event, packets: &[Packet]) -> Result<EventEffects, String> {
    attempt(|| {
        let mut host = before.clone();
        event.apply(&mut host, packets);
        if let Event::Deliver { packet, waits: false, .. } = event {
            check_heard_leader(before, &host, &packets[packet as usize]);
        }
        if event == Event::PortClosed {
            check_closed_port(before, &host);
        }
        let mut answers = Vec::new();
        host.drain(|host, output| match output {
            Output::Send(message) => {
                if let Some(broken) = broken_promise(host, message) {
                    panic!("node {} sends a message too early: {broken}: {message:?}", host.me());
                }
            }
            Output::Replicate { term, .. } => {
                let durable = host.disk.hard_state.term;
                assert!(durable == *term, "entries of term {term} leave before it is durable");
            }
            Output::Proposed { configuration: Some(next), .. } => check_new_voters(host, next),
            Output::ReadAt { token, index } => answers.push((token.0 as u8, Some(*index))),
            Output::Refused { token, .. } if token.0 > 0 => answers.push((token.0 as u8, None)),
            _ => {}
        });
        host.raft().check();
        check_configuration(&host);
        if event == Event::DiskWaits && should_yield(&host) {
            panic!("node {} leads on with a disk that stands still", host.me());
        }
        let sent = host.outbox.drain(..).collect();
        (host, sent, answers)
    })
}

/// The last configuration in the log is in force.
fn check_configuration(host: &Host) {
    let has_members = |entry: &&Stored| {
        matches!(entry.header.kind, EntryKind::BOOTSTRAP | EntryKind::CONFIGURATION)
    };
    let last = host.entries.iter().rfind(has_members).map(|entry| entry.header.id.index);
    let in_force = host.raft().configuration().0;
    assert!(
        last.is_none_or(|last| last == in_force),
        "node {} goes by configuration {in_force}, not by the last one of its log",
        host.me()
    );
}

/// A node that hears a leader doesn't let a candidate change its term.
fn check_heard_leader(before: &Host, now: &Host, packet: &Packet) {
    let [message] = &packet[..] else { return };
    let (old, new) = (before.raft().hard_state().term, now.raft().hard_state().term);
    let follows = before.raft().term_and_leader().1.is_some();
    let is_vote = matches!(message.body, Body::Vote { .. });
    if follows && is_vote && depends_on_leader_timeout(before, message) {
        assert!(old == new, "node {} gives up a leader that it hears", now.me());
    }
}

/// A closed port proves nothing: it neither ends the leader's term nor a lease grant.
fn check_closed_port(before: &Host, now: &Host) {
    let (old, new) = (before.raft().hard_state().term, now.raft().hard_state().term);
    assert!(old == new, "node {} alone ends the term of its leader", now.me());
    let is_bound = before.raft().has_granted_lease();
    let has_kept = now.raft().has_granted_lease() && followed(now).is_some();
    assert!(!is_bound || has_kept, "node {} cuts its lease grant short", now.me());
}

/// A member gets a vote once it has the log up to the configuration that let it join.
fn check_new_voters(leader: &Host, next: &Configuration) {
    let status = leader.raft().status();
    let joined = leader.raft().committed_configuration().0;
    let is_new = |member| next.member(member).is_some_and(|it| it.standing == MemberRole::Incoming);
    for peer in status.peers.iter().filter(|peer| is_new(peer.member)) {
        assert!(peer.matched >= joined, "node {} gets a vote without the log", peer.member);
    }
}

/// Whether a leader leads on although a majority of the others has more on its disks.
fn should_yield(host: &Host) -> bool {
    let status = host.raft().status();
    let ahead = status.peers.iter().filter(|peer| peer.matched > status.durable).count();
    status.role == RoleKind::Leader
        && status.transferring.is_none()
        && ahead > status.peers.len() / 2
}

fn view(host: &Host) -> NodeView {
    let raft = host.raft();
    let applied = host.machine.applied.iter().map(|(id, _)| *id);
    let covered = |base: Index| applied.clone().take_while(move |id| id.index <= base);
    let log = host.entries.iter().map(|entry| entry.header.id);
    let disk = host.disk.entries.iter().map(|entry| entry.header.id);
    NodeView {
        at: host.me().id.number() as u8 - 1,
        term: raft.hard_state().term,
        leads: raft.leads().is_some(),
        log: Entries::new(covered(host.base.index).chain(log)),
        disk: Entries::new(covered(host.disk.base.index).chain(disk)),
        commit: raft.commit(),
        voters: [
            set(raft.configuration().1, MemberRole::votes_in_outgoing),
            set(raft.configuration().1, MemberRole::votes_in_incoming),
        ],
    }
}

fn set(configuration: &Configuration, votes: impl Fn(MemberRole) -> bool) -> u8 {
    let members = configuration.members().iter().filter(|info| votes(info.standing));
    members
        .filter_map(MemberInfo::identity)
        .fold(0, |set, member| set | 1 << (member.id.number() - 1))
}
