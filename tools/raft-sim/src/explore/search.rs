//! The model checker's breadth-first search through all states of a cluster.
//!
//! The `Scope` defines the initial cluster, and limits each kind of event. States and message lists
//! are interned, so the search handles only their ids. A violation is reported as a script that
//! reproduces it.

use std::hash::BuildHasher;
use std::rc::Rc;

use foldhash::HashSet;
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use raft_model::Message;

use super::event::ModelEvent;
use super::local_states::{LocalStateCache, LocalStateId, Transition, TransitionEffect};
use super::node_states::{Interner, NodeStateId};
use super::panics::catch_panic;
use super::safety::SafetyHistory;
use super::scope::Scope;
use super::trace::{TraceStep, trace_to_script};
use super::{Counterexample, ExploreOptions, ExploreReport};
use crate::script::{ScriptHost, ScriptRunner, stays_leader_when_isolated, try_recover};

/// The state of a cluster of `N` nodes: the id of each node's local state (its state and inbox),
/// and the id of the `SafetyHistory`, which summarizes the path to this state.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct ClusterState<const N: usize> {
    local_ids: [LocalStateId; N],
    history_id: u32,
}

/// The step that triggered a violation.
enum FailingStep {
    /// An event at the node with this index.
    Event(usize, ModelEvent),
    /// A script command to append to the trace.
    Command(String),
}

struct StateSearch<const N: usize> {
    scope: Scope,
    local_states: LocalStateCache,
    histories: Interner<SafetyHistory>,
    /// All reached states in order of discovery, so states with shorter paths come first.
    reached: Vec<ClusterState<N>>,
    /// For each state, the index of the state from which it was first reached.
    parents: Vec<u32>,
    /// A hash set of the reached states, stored as indexes into `reached`.
    reached_set: HashTable<u32>,
    hasher: RandomState,
    transition_count: u64,
    /// The combinations of node states whose liveness has already been checked.
    liveness_checked: HashSet<[NodeStateId; N]>,
}

/// Searches all states that are reachable from `initial`.
pub(super) fn search<const N: usize>(
    scope: &Scope,
    initial: ScriptRunner,
    options: &ExploreOptions<'_>,
) -> Result<ExploreReport, Counterexample> {
    let mut search = StateSearch::<N> {
        scope: scope.clone(),
        local_states: LocalStateCache::new(scope.clone(), initial.cut_links.clone()),
        histories: Interner::default(),
        reached: Vec::new(),
        parents: Vec::new(),
        reached_set: HashTable::new(),
        hasher: RandomState::default(),
        transition_count: 0,
        liveness_checked: HashSet::default(),
    };
    search.add_initial_state(initial);
    let mut state_index = 0;
    while state_index < search.reached.len() && state_index < options.max_states {
        if state_index % 1_000_000 == 0 {
            (options.on_progress)(&search.report(state_index));
        }
        search.expand(state_index as u32)?;
        if scope.recovery_interval > 0
            && (state_index as u32).is_multiple_of(scope.recovery_interval)
        {
            search.check_liveness(state_index as u32)?;
        }
        state_index += 1;
    }
    Ok(search.report(state_index))
}

/// Whether this node is the leader, and isn't a quorum by itself.
fn leads_other_voters(host: &ScriptHost) -> bool {
    let (_, configuration) = host.raft().configuration();
    let mut voters = configuration.members().iter().filter(|info| info.standing.votes());
    host.raft().leadership_term().is_some()
        && voters.any(|voter| voter.identity() != Some(host.local_member()))
}

impl<const N: usize> StateSearch<N> {
    fn add_initial_state(&mut self, initial: ScriptRunner) {
        let outbox_id = self.local_states.node_states.intern_outbox(initial.network);
        let local_ids: Vec<LocalStateId> = initial
            .hosts
            .into_values()
            .map(|host| {
                let node_state_id = self.local_states.node_states.intern_state(host);
                let local_state_id = self.local_states.intern(node_state_id, Vec::new());
                self.local_states.enqueue(local_state_id, outbox_id)
            })
            .collect();
        let view = |local_state_id: &LocalStateId| {
            self.local_states.node_states.view(self.local_states.node_state_id(*local_state_id))
        };
        let history = SafetyHistory::from_nodes(&local_ids.iter().map(view).collect::<Vec<_>>());
        let history_id = self.histories.intern(history);
        let local_ids = local_ids.try_into().expect("there are N nodes");
        self.add_state(ClusterState { local_ids, history_id }, 0);
    }

    fn add_state(&mut self, cluster: ClusterState<N>, parent: u32) {
        let (hasher, reached) = (&self.hasher, &self.reached);
        let hash = |state_index: &u32| hasher.hash_one(reached[*state_index as usize]);
        let is_same = |state_index: &u32| reached[*state_index as usize] == cluster;
        let entry = self.reached_set.entry(hasher.hash_one(cluster), is_same, hash);
        if let Entry::Vacant(entry) = entry {
            entry.insert(reached.len() as u32);
            self.reached.push(cluster);
            self.parents.push(parent);
        }
    }

    /// Takes every possible transition from a state.
    fn expand(&mut self, state_index: u32) -> Result<(), Counterexample> {
        let cluster = self.reached[state_index as usize];
        for node_index in self.nodes_to_step(state_index) {
            for transition in self.local_states.transitions(cluster.local_ids[node_index]).iter() {
                let next = self.successor(&cluster, node_index, transition);
                let failing_step = FailingStep::Event(node_index, transition.event);
                if let Some(next) = next.map_err(|message| {
                    self.build_counterexample(state_index, failing_step, message)
                })? {
                    self.transition_count += 1;
                    self.add_state(next, state_index);
                }
            }
        }
        Ok(())
    }

    /// Returns the nodes to apply events to. If all nodes are initially interchangeable, the first
    /// event only needs to be tried on the first node.
    fn nodes_to_step(&self, state_index: u32) -> std::ops::Range<usize> {
        if state_index == 0 && self.scope.is_symmetric() { 0..1 } else { 0..N }
    }

    /// Returns the state after one node takes a transition, or `None` if the scope doesn't allow
    /// the transition now.
    fn successor(
        &mut self,
        cluster: &ClusterState<N>,
        node_index: usize,
        transition: &Transition,
    ) -> Result<Option<ClusterState<N>>, String> {
        let old_history = Rc::clone(self.histories.get(cluster.history_id));
        let mut history = *old_history;
        if let Some(kind) = transition.limit_kind {
            let count = history.event_count(kind);
            // Reads must be requested in the order of their ids.
            let is_in_order =
                !matches!(transition.event, ModelEvent::Read(read_id) if read_id != count + 1);
            let cost = transition.event.cost();
            if cost > self.scope.limit(kind) - count || !is_in_order {
                return Ok(None);
            }
            (0..cost).for_each(|_| history.record_event(kind));
        }
        let TransitionEffect { next, outbox_id, reads_id } =
            transition.outcome.clone().map_err(|message| message.to_string())?;
        let mut local_ids = cluster.local_ids;
        local_ids[node_index] = next;
        // The id 0 means that the node has sent no messages.
        if outbox_id != 0 {
            for (peer_index, local_state_id) in local_ids.iter_mut().enumerate() {
                if peer_index != node_index {
                    *local_state_id = self.local_states.enqueue(*local_state_id, outbox_id);
                }
            }
        }
        let view = |local_state_id| {
            self.local_states.node_states.view(self.local_states.node_state_id(local_state_id))
        };
        history.check_read_outcomes(self.local_states.node_states.read_outcomes(reads_id))?;
        history.check_step(
            view(cluster.local_ids[node_index]),
            view(next),
            &local_ids.map(view),
        )?;
        let is_unchanged = history == *old_history;
        let history_id =
            if is_unchanged { cluster.history_id } else { self.histories.intern(history) };
        Ok(Some(ClusterState { local_ids, history_id }))
    }

    /// Checks that an isolated leader notices its isolation, and that the cluster recovers if no
    /// more faults occur. Recovery is checked with all nodes, with one node down, and with one node
    /// down and its in-flight messages lost.
    fn check_liveness(&mut self, state_index: u32) -> Result<(), Counterexample> {
        let local_ids = self.reached[state_index as usize].local_ids;
        let node_state_ids =
            local_ids.map(|local_state_id| self.local_states.node_state_id(local_state_id));
        if !self.liveness_checked.insert(node_state_ids) {
            return Ok(());
        }
        let hosts =
            node_state_ids.map(|state_id| self.local_states.node_states.host(state_id).clone());
        for host in hosts.iter().filter(|host| leads_other_voters(host)) {
            if catch_panic(|| stays_leader_when_isolated(&mut host.clone())) != Ok(false) {
                let violation =
                    format!("node {} stays leader although no peer responds", host.local_member());
                let failing_step =
                    FailingStep::Command(format!("tick {} 120ms", host.local_member()));
                return Err(self.build_counterexample(state_index, failing_step, violation));
            }
        }
        let in_flight = self.local_states.messages_in_flight(&local_ids);
        self.check_recovery(state_index, &hosts, in_flight.clone(), "recover".to_owned())?;
        for down_id in (1..=N as u16).filter(|_| N > 2) {
            let mut degraded_hosts = hosts.clone();
            // No pending write survives.
            degraded_hosts[usize::from(down_id) - 1].crash(0, false);
            let remaining =
                in_flight.iter().filter(|message| message.from.id.number() != down_id).cloned();
            self.check_recovery(
                state_index,
                &degraded_hosts,
                in_flight.clone(),
                format!("recover down={down_id}"),
            )?;
            let command = format!("recover down={down_id} lost=on");
            self.check_recovery(state_index, &degraded_hosts, remaining.collect(), command)?;
        }
        Ok(())
    }

    fn check_recovery(
        &mut self,
        state_index: u32,
        hosts: &[ScriptHost],
        mut in_flight: Vec<Message>,
        command: String,
    ) -> Result<(), Counterexample> {
        let message = match catch_panic(|| try_recover(&mut hosts.to_vec(), &mut in_flight)) {
            Ok(true) => return Ok(()),
            Ok(false) => "the cluster doesn't recover".to_owned(),
            Err(panic) => panic,
        };
        Err(self.build_counterexample(state_index, FailingStep::Command(command), message))
    }

    fn build_counterexample(
        &mut self,
        state_index: u32,
        failing_step: FailingStep,
        message: String,
    ) -> Counterexample {
        let parent =
            |state_index: &u32| (*state_index != 0).then(|| self.parents[*state_index as usize]);
        let mut path: Vec<u32> = std::iter::successors(Some(state_index), parent).collect();
        path.reverse();
        let mut trace_steps: Vec<TraceStep> = Vec::new();
        for pair in path.windows(2) {
            let (from, to) = (self.reached[pair[0] as usize], self.reached[pair[1] as usize]);
            let step = (0..N).find_map(|node_index| {
                let transitions = self.local_states.transitions(from.local_ids[node_index]);
                let reaches_target = |transition: &&Transition| {
                    self.successor(&from, node_index, transition) == Ok(Some(to))
                };
                transitions
                    .iter()
                    .find(reaches_target)
                    .map(|transition| (node_index, transition.event))
            });
            let (node_index, event) = step.expect("the state was reached from its parent");
            trace_steps.push(self.trace_step(node_index, event));
        }
        let mut command = None;
        match failing_step {
            FailingStep::Event(node_index, event) => {
                trace_steps.push(self.trace_step(node_index, event))
            }
            FailingStep::Command(last_command) => command = Some(last_command),
        }
        Counterexample { message, script: trace_to_script(&self.scope, &trace_steps, command) }
    }

    fn trace_step(&self, node_index: usize, event: ModelEvent) -> TraceStep {
        let packet = match event {
            ModelEvent::Deliver { packet_id, .. } | ModelEvent::Lose(packet_id) => {
                Some(Rc::clone(self.local_states.node_states.packet(packet_id)))
            }
            _ => None,
        };
        TraceStep { node_id: node_index as u16 + 1, event, packet }
    }

    fn report(&self, visited_states: usize) -> ExploreReport {
        ExploreReport {
            reached_states: self.reached.len(),
            visited_states,
            transition_count: self.transition_count,
            node_state_count: self.local_states.node_states.len(),
            core_runs: self.local_states.node_states.core_runs(),
        }
    }
}
