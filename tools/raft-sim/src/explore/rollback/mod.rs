//! Explores what follows when node 3 returns on an old image, and only node 1 has an acknowledged write.
//!
//! The log may fork here, which the other scopes rule out. Their steps are finer: here a step is a start, a crash, a
//! handshake, a timeout, a proposal, or the arrival of all that is in flight from one node to another. While
//! anything is in flight, it arrives in a fixed order, and only crashes come between.

mod cluster;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use foldhash::HashSet;
use raft_consensus::{Input, Raft, Token};
use raft_model::Index;

use self::cluster::{Cluster, NODES};
use super::event::{LIMITED, Limited};
use super::panics::attempt;
use super::{Finding, Limits, Report, Scope, fingerprint};
use crate::script::Stored;

const WITNESS: usize = 0;
const ABSENTEE: usize = 1;
const VICTIM: usize = 2;

const PAIRS: [(usize, usize); 3] = [(0, 1), (0, 2), (1, 2)];

/// Each node gets this many chances to win an election, once nothing goes wrong any more.
const RECOVERY_ROUNDS: usize = 4;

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
struct State {
    cluster: Cluster,
    used: [u8; LIMITED],
    /// Whether the witness has reached the victim before any election.
    is_warned: bool,
    path: Vec<Step>,
}

/// `terms` is the number of elections between the image and the write.
pub(super) fn search(scope: &Scope, terms: u8, limits: &Limits<'_>) -> Result<Report, Finding> {
    let ignored = fingerprint::ignored(scope);
    let (first, write) = State::after_rollback(terms);
    let (mut queue, mut seen) = (VecDeque::from([first]), HashSet::default());
    let mut report = Report { states: 1, ..Report::default() };
    while let Some(state) = queue.pop_front().filter(|_| report.visited < limits.states) {
        if scope.recovery > 0 && (report.visited as u32).is_multiple_of(scope.recovery) {
            attempt(|| state.clone().check_recovery(&write)).map_err(|text| state.finding(text))?;
        }
        report.visited += 1;
        for step in state.steps(scope) {
            let mut next = state.clone();
            attempt(|| {
                next.take(step);
                next.check(&state, &write);
            })
            .map_err(|text| next.finding(text))?;
            report.steps += 1;
            let print = next
                .cluster
                .fingerprint(&ignored)
                .bytes(&next.used)
                .bytes(&[next.is_warned.into()]);
            if seen.insert(print.finish()) {
                report.states += 1;
                queue.push_back(next);
            }
        }
    }
    Ok(report)
}

impl Step {
    const fn limited(self) -> Option<Limited> {
        match self {
            Step::Crash(_) => Some(Limited::Crash),
            Step::Campaign(_) => Some(Limited::Election),
            Step::Heartbeat(_) => Some(Limited::Heartbeat),
            Step::Propose(_) => Some(Limited::Entry),
            Step::Start(_) | Step::Connect(..) | Step::Deliver(..) => None,
        }
    }

    fn describe(self) -> String {
        match self {
            Step::Start(at) => format!("node {} starts", at + 1),
            Step::Crash(at) => format!("node {} crashes", at + 1),
            Step::Connect(one, other) => {
                format!("nodes {} and {} exchange hellos", one + 1, other + 1)
            }
            Step::Deliver(from, to) => format!("node {} reads from node {}", to + 1, from + 1),
            Step::Campaign(at) => format!("node {} campaigns", at + 1),
            Step::Heartbeat(at) => format!("node {} sends a heartbeat", at + 1),
            Step::Propose(at) => format!("node {} gets a write", at + 1),
        }
    }
}

impl State {
    /// Only the witness runs. Also returns the acknowledged write.
    fn after_rollback(terms: u8) -> (State, Stored) {
        let new =
            |cluster| State { cluster, used: [0; LIMITED], is_warned: false, path: Vec::new() };
        let mut state = new(Cluster::new());
        state.take_all(&NODES.map(Step::Start));
        state.take_all(&[Step::Campaign(WITNESS), Step::Heartbeat(WITNESS)]);
        let image = state.cluster.nodes[VICTIM].clone();
        state.take(Step::Crash(ABSENTEE));
        for _ in 0..terms {
            state.take_all(&[Step::Crash(WITNESS), Step::Start(WITNESS), Step::Campaign(WITNESS)]);
        }
        state.take_all(&[Step::Propose(WITNESS), Step::Crash(VICTIM)]);
        let victim = state.cluster.node_mut(VICTIM);
        (victim.host.disk, victim.provenance) = (image.host.disk.clone(), image.provenance.clone());
        let write = state.committed(WITNESS).last().expect("it has entries").clone();
        assert!(!write.payload.is_empty(), "the write is committed");
        if terms == 0 {
            // The witness forgets what the victim has acknowledged, and knows only what is committed.
            state.take_all(&[Step::Crash(WITNESS), Step::Start(WITNESS)]);
        }
        (new(state.cluster), write)
    }

    fn steps(&self, scope: &Scope) -> Vec<Step> {
        let cluster = &self.cluster;
        let mut steps = Vec::new();
        for at in NODES {
            match cluster.raft(at).map(|raft| (raft.leads().is_some(), raft.abstains())) {
                None => steps.push(Step::Start(at)),
                Some((true, _)) => {
                    steps.extend([Step::Crash(at), Step::Heartbeat(at), Step::Propose(at)])
                }
                // With PreVote, an isolated node wouldn't campaign.
                Some((false, false)) if !cluster.is_isolated(at) => {
                    steps.extend([Step::Crash(at), Step::Campaign(at)])
                }
                Some((false, _)) => steps.push(Step::Crash(at)),
            }
        }
        steps.retain(|step| {
            step.limited().is_none_or(|kind| self.used[kind as usize] < scope.limit(kind))
        });
        steps.extend(self.handshakes());
        if self.deliveries().next().is_some() {
            steps.retain(|step| matches!(step, Step::Crash(_)));
        }
        steps.into_iter().chain(self.deliveries().next()).collect()
    }

    fn handshakes(&self) -> impl Iterator<Item = Step> {
        let runs = |at| self.cluster.raft(at).is_some();
        let pairs = PAIRS.into_iter().filter(move |&(one, other)| {
            runs(one) && runs(other) && !self.cluster.is_connected(one, other)
        });
        pairs.map(|(one, other)| Step::Connect(one, other))
    }

    fn deliveries(&self) -> impl Iterator<Item = Step> {
        let directions = PAIRS.into_iter().flat_map(|(one, other)| [(one, other), (other, one)]);
        directions
            .filter(|&(from, to)| self.cluster.has_frames(from, to))
            .map(|(from, to)| Step::Deliver(from, to))
    }

    fn take(&mut self, step: Step) {
        self.path.push(step);
        step.limited().into_iter().for_each(|kind| self.used[kind as usize] += 1);
        let cluster = &mut self.cluster;
        match step {
            Step::Start(at) => cluster.start(at),
            Step::Crash(at) => cluster.crash(at),
            Step::Connect(one, other) => {
                self.is_warned |=
                    (one, other) == (WITNESS, VICTIM) && self.used[Limited::Election as usize] == 0;
                cluster.connect(one, other);
            }
            Step::Deliver(from, to) => cluster.deliver(from, to),
            Step::Campaign(at) => {
                // An election timeout passes for all nodes, and this one notices it first.
                for other in NODES {
                    let host = &mut cluster.node_mut(other).host;
                    host.now = host.now + host.config.election_timeout;
                }
                cluster.act(at, |host| host.handle(Input::Campaign));
            }
            Step::Heartbeat(at) => {
                cluster.act(at, |host| host.advance(host.config.heartbeat_interval))
            }
            Step::Propose(at) => cluster.act(at, |host| host.propose(Token(0), vec![at as u8])),
        }
    }

    /// Takes each step, and lets the network do all that it can after it.
    fn take_all(&mut self, steps: &[Step]) {
        for step in steps {
            self.take(*step);
            Vec::from_iter(self.handshakes()).into_iter().for_each(|step| self.take(step));
            while let Some(delivery) = { self.deliveries().next() } {
                self.take(delivery);
            }
        }
    }

    fn log(&self, at: usize) -> &[Stored] {
        &self.cluster.nodes[at].host.disk.entries
    }

    fn committed(&self, at: usize) -> &[Stored] {
        &self.log(at)[..self.cluster.raft(at).map_or(Index::ZERO, Raft::commit).0 as usize]
    }

    fn serving_leader(&self) -> Option<usize> {
        let serves = |at: &usize| {
            self.cluster.raft(*at).is_some_and(|raft| raft.leads().is_some() && raft.is_serving())
        };
        NODES.into_iter().filter(serves).max_by_key(|at| self.cluster.raft(*at).map(Raft::leads))
    }

    /// # Panics
    ///
    /// If the step from `before` has broken a guarantee.
    fn check(&self, before: &State, write: &Stored) {
        let keeps = |at: usize, entry| {
            self.log(at).contains(entry) || self.cluster.nodes[at].quarantined.contains(entry)
        };
        assert!(keeps(WITNESS, write), "node 1 drops the only copy of the write");
        for at in NODES {
            let node = at + 1;
            assert!(
                before.committed(at).iter().all(|entry| keeps(at, entry)),
                "node {node} drops a committed entry"
            );
            let Some(raft) = self.cluster.raft(at) else { continue };
            let may_lose = !self.is_warned || raft.leads().is_none();
            assert!(
                may_lose || self.log(at).contains(write),
                "node {node} leads without the write, although node 3 was warned"
            );
            let leader = NODES.into_iter().find(|other| {
                self.cluster.raft(*other).is_some_and(|it| {
                    it.leads().is_some() && it.term_and_leader() == raft.term_and_leader()
                })
            });
            let is_spliced = leader.is_some_and(|leader| {
                raft.is_serving() && !self.log(leader).starts_with(self.committed(at))
            });
            assert!(!is_spliced, "node {node} has committed other entries than its leader");
        }
    }

    /// Once all nodes run and reach each other, all must serve, with the entries that a majority has committed.
    fn check_recovery(mut self, write: &Stored) {
        let shared = |&(one, other): &(usize, usize)| {
            let both = self.committed(one).iter().zip(self.committed(other));
            Vec::from_iter(
                both.take_while(|(one, other)| one == other).map(|(entry, _)| entry.clone()),
            )
        };
        let kept = PAIRS.iter().map(shared).max_by_key(Vec::len).unwrap_or_default();
        let down = NODES.into_iter().filter(|at| self.cluster.raft(*at).is_none());
        self.take_all(&Vec::from_iter(down.map(Step::Start)));
        for candidate in NODES.repeat(RECOVERY_ROUNDS) {
            let before = self.clone();
            for at in NODES.into_iter().filter(|at| before.cluster.is_isolated(*at)) {
                // An isolated node waits for its own side before it yields.
                let host = &mut self.cluster.node_mut(at).host;
                host.now = host.now + Duration::from_secs(10);
            }
            let leader = self.serving_leader();
            let leads = self.cluster.raft(candidate).is_some_and(|raft| raft.leads().is_some());
            self.take_all(&[leader
                .or(leads.then_some(candidate))
                .map_or(Step::Campaign(candidate), Step::Heartbeat)]);
            self.check(&before, write);
            let holders = NODES.into_iter().filter(|at| self.log(*at).starts_with(&kept)).count();
            assert!(holders >= 2, "a returning node makes the majority discard its entries");
            let has_recovered = |at: usize| {
                self.cluster.nodes[at].provenance.doubt.is_none()
                    && self.committed(at) == self.log(WITNESS)
            };
            if self.serving_leader().is_some() && NODES.into_iter().all(has_recovered) {
                return;
            }
        }
        panic!("the cluster doesn't recover");
    }

    fn finding(&self, text: String) -> Finding {
        Finding {
            text,
            script: self.path.iter().map(|step| format!("# {}\n", step.describe())).collect(),
        }
    }
}
