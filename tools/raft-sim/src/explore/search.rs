//! The search through all states of a cluster, nearest first.

use std::hash::BuildHasher;
use std::rc::Rc;

use foldhash::HashSet;
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use raft_model::Message;

use super::event::Event;
use super::history::History;
use super::nodes::{NodeNumber, Numbered};
use super::panics::attempt;
use super::places::{Move, Moved, PlaceNumber, Places};
use super::scope::Scope;
use super::trace::{Occurrence, trace};
use super::{Finding, Limits, Report};
use crate::script::{Host, World, leads_alone, recovers};

/// A state of a cluster with `N` nodes: the number of each node's place, and that of its history.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Cluster<const N: usize> {
    places: [PlaceNumber; N],
    history: u32,
}

/// What made a finding.
enum Last {
    Event(usize, Event),
    /// A command for the end of the script.
    Command(String),
}

struct Search<const N: usize> {
    scope: Scope,
    places: Places,
    histories: Numbered<History>,
    /// All states that were reached, in the order in which they were. So those that take fewer
    /// steps come first.
    reached: Vec<Cluster<N>>,
    /// The state from which each one was reached first.
    parents: Vec<u32>,
    /// Positions in `reached`.
    index: HashTable<u32>,
    hasher: RandomState,
    steps: u64,
    /// The nodes from which the cluster was seen to recover.
    recovered: HashSet<[NodeNumber; N]>,
}

/// Searches all states that follow from this one.
pub(super) fn search<const N: usize>(
    scope: &Scope,
    begin: World,
    limits: &Limits<'_>,
) -> Result<Report, Finding> {
    let mut search = Search::<N> {
        scope: scope.clone(),
        places: Places::new(scope.clone(), begin.cut.clone()),
        histories: Numbered::default(),
        reached: Vec::new(),
        parents: Vec::new(),
        index: HashTable::new(),
        hasher: RandomState::default(),
        steps: 0,
        recovered: HashSet::default(),
    };
    search.begin(begin);
    let mut at = 0;
    while at < search.reached.len() && at < limits.states {
        if at % 1_000_000 == 0 {
            (limits.progress)(&search.report(at));
        }
        search.expand(at as u32)?;
        if scope.recovery > 0 && (at as u32).is_multiple_of(scope.recovery) {
            search.try_recovery(at as u32)?;
        }
        at += 1;
    }
    Ok(search.report(at))
}

/// Whether this node leads, and isn't a quorum by itself.
fn leads_other_voters(host: &Host) -> bool {
    let (_, configuration) = host.raft().configuration();
    let mut voters = configuration.members().iter().filter(|info| info.standing.votes());
    host.raft().leads().is_some() && voters.any(|voter| voter.identity() != Some(host.me()))
}

impl<const N: usize> Search<N> {
    /// Adds the first state.
    fn begin(&mut self, begin: World) {
        let mail = self.places.nodes.add_mail(begin.network);
        let places: Vec<PlaceNumber> = begin
            .hosts
            .into_values()
            .map(|host| {
                let node = self.places.nodes.add(host);
                let place = self.places.add(node, Vec::new());
                self.places.receive(place, mail)
            })
            .collect();
        let view = |place: &PlaceNumber| self.places.nodes.view(self.places.node(*place));
        let history = History::of(&places.iter().map(view).collect::<Vec<_>>());
        let history = self.histories.number(history);
        let places = places.try_into().expect("there are N nodes");
        self.add(Cluster { places, history }, 0);
    }

    fn add(&mut self, cluster: Cluster<N>, parent: u32) {
        let (hasher, reached) = (&self.hasher, &self.reached);
        let hash = |at: &u32| hasher.hash_one(reached[*at as usize]);
        let is_same = |at: &u32| reached[*at as usize] == cluster;
        let entry = self.index.entry(hasher.hash_one(cluster), is_same, hash);
        if let Entry::Vacant(entry) = entry {
            entry.insert(reached.len() as u32);
            self.reached.push(cluster);
            self.parents.push(parent);
        }
    }

    /// Takes every possible step from a state.
    fn expand(&mut self, at: u32) -> Result<(), Finding> {
        let cluster = self.reached[at as usize];
        for node in self.movable(at) {
            for one in self.places.moves(cluster.places[node]).iter() {
                let next = self.follow(&cluster, node, one);
                let last = Last::Event(node, one.event);
                if let Some(next) = next.map_err(|text| self.finding(at, last, text))? {
                    self.steps += 1;
                    self.add(next, at);
                }
            }
        }
        Ok(())
    }

    /// The nodes to which something may happen. At the start all nodes are alike, so whatever comes
    /// first may as well happen to the first one.
    fn movable(&self, at: u32) -> std::ops::Range<usize> {
        if at == 0 && self.scope.begins_alike() { 0..1 } else { 0..N }
    }

    /// The state after a move of one node. `None` if the scope doesn't allow the move now.
    fn follow(
        &mut self,
        cluster: &Cluster<N>,
        node: usize,
        one: &Move,
    ) -> Result<Option<Cluster<N>>, String> {
        let before = Rc::clone(self.histories.get(cluster.history));
        let mut history = *before;
        if let Some(kind) = one.limited {
            let used = history.used(kind);
            let is_next = !matches!(one.event, Event::Read(number) if number != used + 1);
            if used >= self.scope.limit(kind) || !is_next {
                return Ok(None);
            }
            history.count(kind);
        }
        let Moved { next, mail, answers } = one.outcome.clone().map_err(|text| text.to_string())?;
        let mut places = cluster.places;
        places[node] = next;
        if mail != 0 {
            for (other, place) in places.iter_mut().enumerate() {
                if other != node {
                    *place = self.places.receive(*place, mail);
                }
            }
        }
        let view = |place| self.places.nodes.view(self.places.node(place));
        history.answered(self.places.nodes.answers(answers))?;
        history.check(view(cluster.places[node]), view(next), &places.map(view))?;
        let is_same = history == *before;
        let history = if is_same { cluster.history } else { self.histories.number(history) };
        Ok(Some(Cluster { places, history }))
    }

    /// Tries whether a leader that is left alone notices it, and whether the cluster works again if
    /// nothing more goes wrong: with all nodes; without one of them; and without one of them and
    /// what it has sent.
    fn try_recovery(&mut self, at: u32) -> Result<(), Finding> {
        let places = self.reached[at as usize].places;
        let nodes = places.map(|place| self.places.node(place));
        if !self.recovered.insert(nodes) {
            return Ok(());
        }
        let hosts = nodes.map(|node| self.places.nodes.host(node).clone());
        for host in hosts.iter().filter(|host| leads_other_voters(host)) {
            if attempt(|| leads_alone(&mut host.clone())) != Ok(false) {
                let text = format!("node {} leads on although nobody answers it", host.me());
                let last = Last::Command(format!("tick {} 120ms", host.me()));
                return Err(self.finding(at, last, text));
            }
        }
        let sent = self.places.in_flight(&places);
        self.try_to_recover(at, &hosts, sent.clone(), "recover".to_owned())?;
        for down in (1..=N as u16).filter(|_| N > 2) {
            let mut others = hosts.clone();
            others[usize::from(down) - 1].crash(0, false);
            let left = sent.iter().filter(|message| message.from.id.number() != down).cloned();
            self.try_to_recover(at, &others, sent.clone(), format!("recover down={down}"))?;
            let command = format!("recover down={down} lost=on");
            self.try_to_recover(at, &others, left.collect(), command)?;
        }
        Ok(())
    }

    fn try_to_recover(
        &mut self,
        at: u32,
        hosts: &[Host],
        mut sent: Vec<Message>,
        command: String,
    ) -> Result<(), Finding> {
        let text = match attempt(|| recovers(&mut hosts.to_vec(), &mut sent)) {
            Ok(true) => return Ok(()),
            Ok(false) => "the cluster doesn't recover".to_owned(),
            Err(panic) => panic,
        };
        Err(self.finding(at, Last::Command(command), text))
    }

    fn finding(&mut self, at: u32, last: Last, text: String) -> Finding {
        let parent = |at: &u32| (*at != 0).then(|| self.parents[*at as usize]);
        let mut path: Vec<u32> = std::iter::successors(Some(at), parent).collect();
        path.reverse();
        let mut occurrences: Vec<Occurrence> = Vec::new();
        for pair in path.windows(2) {
            let (from, to) = (self.reached[pair[0] as usize], self.reached[pair[1] as usize]);
            let step = (0..N).find_map(|node| {
                let moves = self.places.moves(from.places[node]);
                let leads = |one: &&Move| self.follow(&from, node, one) == Ok(Some(to));
                moves.iter().find(leads).map(|one| (node, one.event))
            });
            let (node, event) = step.expect("the state was reached from its parent");
            occurrences.push(self.occurrence(node, event));
        }
        let mut command = None;
        match last {
            Last::Event(node, event) => occurrences.push(self.occurrence(node, event)),
            Last::Command(last) => command = Some(last),
        }
        Finding { text, script: trace(&self.scope, &occurrences, command) }
    }

    fn occurrence(&self, node: usize, event: Event) -> Occurrence {
        let packet = match event {
            Event::Deliver { packet, .. } | Event::Lose(packet) => {
                Some(Rc::clone(self.places.nodes.packet(packet)))
            }
            _ => None,
        };
        Occurrence { node: node as u16 + 1, event, packet }
    }

    fn report(&self, visited: usize) -> Report {
        Report {
            states: self.reached.len(),
            visited,
            steps: self.steps,
            node_states: self.places.nodes.len(),
            core_runs: self.places.nodes.core_runs(),
        }
    }
}
