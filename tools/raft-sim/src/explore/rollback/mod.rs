//! Model-checks the rollback protocol (see `docs/internals/rollback-protocol.md`). Node 3 (the *victim*)
//! restarts from an old disk image, which leaves node 1 (the *witness*) with the only copy of an
//! acknowledged write. Node 2 (the *absentee*) was down during that write.
//!
//! Each scope has a limit on each kind of step. The log may fork here, which the other scopes rule
//! out. Steps are also coarser than in those scopes: a step is a start, a crash, a handshake, a
//! timeout, a proposal, or the delivery of all frames in flight from one node to another. In-flight
//! frames are delivered in a fixed order, and only crashes can be interleaved with them.

mod cluster;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use foldhash::HashSet;
use raft_consensus::{Input, Raft};
use raft_model::Index;

use self::cluster::{ModelCluster, ModelNode, NODE_INDEXES};
use super::event::{LIMIT_KIND_COUNT, LimitKind};
use super::panics::catch_panic;
use super::{Counterexample, ExploreOptions, ExploreReport, Scope, fingerprint};
use crate::script::StoredEntry;

// Zero-based node indexes. All three nodes are ordinary voters that store data.
const WITNESS: usize = 0;
const ABSENTEE: usize = 1;
const VICTIM: usize = 2;

const NODE_PAIRS: [(usize, usize); 3] = [(0, 1), (0, 2), (1, 2)];

/// The number of chances that each node gets to win an election after the faults have stopped.
const RECOVERY_ROUNDS: usize = 4;

/// A step of the search. The fields are zero-based node indexes.
#[derive(Clone, Copy, Debug)]
enum Step {
    Start(usize),
    Crash(usize),
    Connect(usize, usize),
    Deliver(usize, usize),
    Campaign(usize),
    Heartbeat(usize),
    Propose(usize),
}

#[derive(Clone)]
struct SearchState {
    cluster: ModelCluster,
    /// How many steps of each `LimitKind` have been taken.
    step_counts: [u8; LIMIT_KIND_COUNT],
    /// Whether the witness connected to the victim before any election, so that the victim learned
    /// of its loss in time.
    is_victim_warned: bool,
    path: Vec<Step>,
}

/// Searches the scope breadth-first. `lost_terms` is the number of elections between taking the
/// image and the write.
pub(super) fn search(
    scope: &Scope,
    lost_terms: u8,
    options: &ExploreOptions<'_>,
) -> Result<ExploreReport, Counterexample> {
    let ignored_fields = fingerprint::ignored_fields(scope);
    let (initial, acked_write) = if scope.has_paused_leader {
        SearchState::after_paused_leader()
    } else {
        SearchState::after_rollback(lost_terms)
    };
    let (mut queue, mut seen) = (VecDeque::from([initial]), HashSet::default());
    let mut report = ExploreReport { reached_states: 1, ..ExploreReport::default() };
    while let Some(state) = queue.pop_front().filter(|_| report.visited_states < options.max_states)
    {
        if scope.recovery_interval > 0
            && (report.visited_states as u32).is_multiple_of(scope.recovery_interval)
        {
            catch_panic(|| state.clone().check_recovery(&acked_write))
                .map_err(|message| state.to_counterexample(message))?;
        }
        report.visited_states += 1;
        for step in state.enabled_steps(scope) {
            let mut next = state.clone();
            catch_panic(|| {
                next.apply(step);
                next.check_safety(&state, &acked_write);
            })
            .map_err(|message| next.to_counterexample(message))?;
            report.transition_count += 1;
            let hash = next
                .cluster
                .fingerprint(&ignored_fields)
                .bytes(&next.step_counts)
                .bytes(&[next.is_victim_warned.into()]);
            if seen.insert(hash.finish()) {
                report.reached_states += 1;
                queue.push_back(next);
            }
        }
    }
    Ok(report)
}

impl Step {
    const fn limit_kind(self) -> Option<LimitKind> {
        match self {
            Step::Crash(_) => Some(LimitKind::Crash),
            Step::Campaign(_) => Some(LimitKind::Election),
            Step::Heartbeat(_) => Some(LimitKind::Heartbeat),
            Step::Propose(_) => Some(LimitKind::Entry),
            Step::Start(_) | Step::Connect(..) | Step::Deliver(..) => None,
        }
    }

    fn describe(self) -> String {
        match self {
            Step::Start(node_index) => format!("node {} starts", node_index + 1),
            Step::Crash(node_index) => format!("node {} crashes", node_index + 1),
            Step::Connect(a, b) => {
                format!("nodes {} and {} exchange hellos", a + 1, b + 1)
            }
            Step::Deliver(from, to) => format!("node {} reads from node {}", to + 1, from + 1),
            Step::Campaign(node_index) => format!("node {} campaigns", node_index + 1),
            Step::Heartbeat(node_index) => format!("node {} sends a heartbeat", node_index + 1),
            Step::Propose(node_index) => format!("node {} gets a write", node_index + 1),
        }
    }
}

impl SearchState {
    fn new(cluster: ModelCluster) -> SearchState {
        let step_counts = [0; LIMIT_KIND_COUNT];
        SearchState { cluster, step_counts, is_victim_warned: false, path: Vec::new() }
    }

    /// Returns a running cluster, and an image of the victim.
    fn with_leader(leader: usize) -> (SearchState, Rc<ModelNode>) {
        let mut state = SearchState::new(ModelCluster::new());
        state.apply_and_settle(&NODE_INDEXES.map(Step::Start));
        state.apply_and_settle(&[Step::Campaign(leader), Step::Heartbeat(leader)]);
        let image = state.cluster.nodes[VICTIM].clone();
        (state, image)
    }

    /// Rolls back the victim's log and its durable protocol state (the provenance). Returns the
    /// write that it has lost.
    fn roll_back_victim(&mut self, image: &ModelNode) -> StoredEntry {
        self.apply(Step::Crash(VICTIM));
        let victim = self.cluster.node_mut(VICTIM);
        (victim.host.disk, victim.provenance) = (image.host.disk.clone(), image.provenance.clone());
        let acked_write =
            self.committed_entries(WITNESS).last().expect("the witness has committed entries");
        assert!(!acked_write.payload.is_empty(), "the write is committed");
        acked_write.clone()
    }

    /// Returns the initial state, in which only the witness is running, and the acknowledged write.
    fn after_rollback(lost_terms: u8) -> (SearchState, StoredEntry) {
        let (mut state, image) = SearchState::with_leader(WITNESS);
        state.apply(Step::Crash(ABSENTEE));
        for _ in 0..lost_terms {
            state.apply_and_settle(&[
                Step::Crash(WITNESS),
                Step::Start(WITNESS),
                Step::Campaign(WITNESS),
            ]);
        }
        state.apply_and_settle(&[Step::Propose(WITNESS)]);
        let acked_write = state.roll_back_victim(&image);
        if lost_terms == 0 {
            // After a restart, the witness no longer knows the victim's match index, only the
            // commit index.
            state.apply_and_settle(&[Step::Crash(WITNESS), Step::Start(WITNESS)]);
        }
        (SearchState::new(state.cluster), acked_write)
    }

    /// Like `after_rollback`, but the absentee was the leader until it was paused. It has just
    /// resumed, and read the responses to its last heartbeat. The witness keeps running, so the
    /// write must survive.
    fn after_paused_leader() -> (SearchState, StoredEntry) {
        let (mut state, image) = SearchState::with_leader(ABSENTEE);
        state.apply(Step::Heartbeat(ABSENTEE));
        [WITNESS, VICTIM].into_iter().for_each(|peer| state.apply(Step::Deliver(ABSENTEE, peer)));
        let responses = state.cluster.isolate(ABSENTEE);
        for step in [Step::Campaign(WITNESS), Step::Propose(WITNESS)] {
            state.apply(step);
            state.deliver_all();
        }
        let acked_write = state.roll_back_victim(&image);
        state.cluster.run_iteration(ABSENTEE, |host| {
            responses.into_iter().for_each(|response| host.handle(Input::Message(response)));
        });
        (SearchState { is_victim_warned: true, ..SearchState::new(state.cluster) }, acked_write)
    }

    fn enabled_steps(&self, scope: &Scope) -> Vec<Step> {
        let cluster = &self.cluster;
        let mut steps = Vec::new();
        for node_index in NODE_INDEXES {
            match cluster
                .raft(node_index)
                .map(|raft| (raft.leadership_term().is_some(), raft.is_abstaining()))
            {
                None => steps.push(Step::Start(node_index)),
                Some((true, _)) => steps.extend([
                    Step::Crash(node_index),
                    Step::Heartbeat(node_index),
                    Step::Propose(node_index),
                ]),
                // With PreVote, an isolated node wouldn't campaign.
                Some((false, false)) if !cluster.is_isolated(node_index) => {
                    steps.extend([Step::Crash(node_index), Step::Campaign(node_index)])
                }
                Some((false, _)) => steps.push(Step::Crash(node_index)),
            }
        }
        steps.retain(|step| {
            step.limit_kind().is_none_or(|kind| self.step_counts[kind as usize] < scope.limit(kind))
        });
        steps.extend(self.pending_handshakes());
        if self.pending_deliveries().next().is_some() {
            steps.retain(|step| matches!(step, Step::Crash(_)));
        }
        steps.into_iter().chain(self.pending_deliveries().next()).collect()
    }

    fn pending_handshakes(&self) -> impl Iterator<Item = Step> {
        let is_running = |node_index| self.cluster.raft(node_index).is_some();
        let pairs = NODE_PAIRS.into_iter().filter(move |&(a, b)| {
            is_running(a) && is_running(b) && !self.cluster.is_connected(a, b)
        });
        pairs.map(|(a, b)| Step::Connect(a, b))
    }

    fn pending_deliveries(&self) -> impl Iterator<Item = Step> {
        let directions = NODE_PAIRS.into_iter().flat_map(|(a, b)| [(a, b), (b, a)]);
        directions
            .filter(|&(from, to)| self.cluster.has_frames(from, to))
            .map(|(from, to)| Step::Deliver(from, to))
    }

    fn apply(&mut self, step: Step) {
        self.path.push(step);
        step.limit_kind().into_iter().for_each(|kind| self.step_counts[kind as usize] += 1);
        let cluster = &mut self.cluster;
        match step {
            Step::Start(node_index) => cluster.start(node_index),
            Step::Crash(node_index) => cluster.crash(node_index),
            Step::Connect(a, b) => {
                self.is_victim_warned |= (a, b) == (WITNESS, VICTIM)
                    && self.step_counts[LimitKind::Election as usize] == 0;
                cluster.connect(a, b);
            }
            Step::Deliver(from, to) => cluster.deliver(from, to),
            Step::Campaign(node_index) => {
                // An election timeout passes for all nodes, and this one notices it first.
                for host_index in NODE_INDEXES {
                    let host = &mut cluster.node_mut(host_index).host;
                    host.now = host.now + host.config.election_timeout;
                }
                cluster.run_iteration(node_index, |host| host.handle(Input::Campaign));
            }
            Step::Heartbeat(node_index) => cluster
                .run_iteration(node_index, |host| host.advance(host.config.heartbeat_interval)),
            Step::Propose(node_index) => cluster.run_iteration(node_index, |host| {
                host.append_run(vec![vec![node_index as u8]]);
            }),
        }
    }

    /// Applies each step, and completes all possible handshakes and deliveries after each one.
    fn apply_and_settle(&mut self, steps: &[Step]) {
        for step in steps {
            self.apply(*step);
            Vec::from_iter(self.pending_handshakes()).into_iter().for_each(|step| self.apply(step));
            self.deliver_all();
        }
    }

    fn deliver_all(&mut self) {
        while let Some(delivery) = { self.pending_deliveries().next() } {
            self.apply(delivery);
        }
    }

    fn log(&self, node_index: usize) -> &[StoredEntry] {
        &self.cluster.nodes[node_index].host.disk.entries
    }

    fn committed_entries(&self, node_index: usize) -> &[StoredEntry] {
        &self.log(node_index)
            [..self.cluster.raft(node_index).map_or(Index::ZERO, Raft::commit_index).0 as usize]
    }

    fn serving_leader(&self) -> Option<usize> {
        let is_serving = |node_index: &usize| {
            self.cluster
                .raft(*node_index)
                .is_some_and(|raft| raft.leadership_term().is_some() && raft.is_serving())
        };
        NODE_INDEXES
            .into_iter()
            .filter(is_serving)
            .max_by_key(|node_index| self.cluster.raft(*node_index).map(Raft::leadership_term))
    }

    /// # Panics
    ///
    /// Panics if the step from `before` to this state violated a safety guarantee.
    fn check_safety(&self, before: &SearchState, acked_write: &StoredEntry) {
        let retains = |node_index: usize, entry| {
            self.log(node_index).contains(entry)
                || self.cluster.nodes[node_index].quarantined.contains(entry)
        };
        assert!(retains(WITNESS, acked_write), "node 1 drops the only copy of the write");
        for node_index in NODE_INDEXES {
            let node_id = node_index + 1;
            assert!(
                before.committed_entries(node_index).iter().all(|entry| retains(node_index, entry)),
                "node {node_id} drops a committed entry"
            );
            let Some(raft) = self.cluster.raft(node_index) else { continue };
            // A deposed leader is harmless as long as it commits nothing in place of the write.
            let write_id = acked_write.header.id;
            let may_lack_write = !self.is_victim_warned
                || raft.leadership_term().is_none_or(|term| {
                    term < write_id.term && raft.commit_index() < write_id.index.previous()
                });
            assert!(
                may_lack_write || self.log(node_index).contains(acked_write),
                "node {node_id} leads without the write, although node 3 was warned"
            );
            let leader = NODE_INDEXES.into_iter().find(|peer_index| {
                self.cluster.raft(*peer_index).is_some_and(|peer| {
                    peer.leadership_term().is_some()
                        && peer.term_and_leader() == raft.term_and_leader()
                })
            });
            let has_diverged = leader.is_some_and(|leader| {
                raft.is_serving()
                    && !self.log(leader).starts_with(self.committed_entries(node_index))
            });
            assert!(
                !has_diverged,
                "node {node_id} and its leader have committed different entries"
            );
        }
    }

    /// Checks that once all nodes are running and connected, they all serve and hold the entries
    /// that a majority committed.
    fn check_recovery(mut self, acked_write: &StoredEntry) {
        let common_prefix = |&(a, b): &(usize, usize)| {
            let pairs = self.committed_entries(a).iter().zip(self.committed_entries(b));
            Vec::from_iter(pairs.take_while(|(a, b)| a == b).map(|(entry, _)| entry.clone()))
        };
        let majority_prefix =
            NODE_PAIRS.iter().map(common_prefix).max_by_key(Vec::len).unwrap_or_default();
        let stopped =
            NODE_INDEXES.into_iter().filter(|node_index| self.cluster.raft(*node_index).is_none());
        self.apply_and_settle(&Vec::from_iter(stopped.map(Step::Start)));
        for candidate in NODE_INDEXES.repeat(RECOVERY_ROUNDS) {
            let before = self.clone();
            for node_index in NODE_INDEXES
                .into_iter()
                .filter(|node_index| before.cluster.is_isolated(*node_index))
            {
                // An isolated node waits for its own side of the fork before it yields to the other
                // side and quarantines its log. Skip that wait.
                let host = &mut self.cluster.node_mut(node_index).host;
                host.now = host.now + Duration::from_secs(10);
            }
            let leader = self.serving_leader();
            let is_leader =
                self.cluster.raft(candidate).is_some_and(|raft| raft.leadership_term().is_some());
            // A leader sends a heartbeat. If there is none, the candidate campaigns.
            self.apply_and_settle(&[leader
                .or(is_leader.then_some(candidate))
                .map_or(Step::Campaign(candidate), Step::Heartbeat)]);
            self.check_safety(&before, acked_write);
            let holder_count = NODE_INDEXES
                .into_iter()
                .filter(|node_index| self.log(*node_index).starts_with(&majority_prefix))
                .count();
            assert!(holder_count >= 2, "a returning node makes the majority discard its entries");
            let has_recovered = |node_index: usize| {
                self.cluster.nodes[node_index].provenance.doubt.is_none()
                    && self.committed_entries(node_index) == self.log(WITNESS)
            };
            if self.serving_leader().is_some() && NODE_INDEXES.into_iter().all(has_recovered) {
                return;
            }
        }
        panic!("the cluster doesn't recover");
    }

    fn to_counterexample(&self, message: String) -> Counterexample {
        Counterexample {
            message,
            script: self.path.iter().map(|step| format!("# {}\n", step.describe())).collect(),
        }
    }
}
