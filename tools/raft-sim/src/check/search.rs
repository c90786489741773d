//! Searches for a linearization of the operations on one key: an order in which each response is
//! correct and each operation takes effect between its call and its return. This is the algorithm
//! of Wing and Gong, with Lowe's memoization.
//!
//! Calls and returns form a linked list, sorted by time. The search removes the first call that can
//! be linearized next, and restarts at the head. When it reaches the return of an operation that it
//! hasn't linearized, it backtracks. It caches each set of linearized operations with the resulting
//! state, so it never explores the same configuration twice.

use std::collections::HashSet;

use super::history::{WriteOp, WriteResult};
use super::model::{self, KeyState};
use super::values::KeyObservation;

/// An operation on the key. Its *step id* is its index in the list of steps.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub(super) called_us: u64,
    /// The return time, or `None` if the outcome is unknown.
    pub(super) returned_us: Option<u64>,
    pub(super) kind: StepKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum StepKind {
    /// A write and its result.
    Write(WriteOp, WriteResult),
    /// A write that may or may not have been applied.
    UnknownWrite(WriteOp),
    /// The result of a read.
    Read(KeyObservation),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum SearchResult {
    /// A linearization exists.
    Linearizable,
    /// No linearization exists. The longest valid prefix ends with `last_steps`, after which
    /// `failed_step` is impossible.
    NotLinearizable { last_steps: Vec<usize>, failed_step: usize },
    /// The search was abandoned after this many iterations.
    Undecided(u64),
}

/// A bit set of step ids.
type StepSet = Box<[u64]>;

/// The position of the list's sentinel head.
const HEAD: usize = 0;

struct LinearizationSearch<'a> {
    steps: &'a [Step],
    /// For each write with an unknown outcome, the previous identical write. Their order makes no
    /// difference, so the earlier write is always linearized first.
    identical_predecessors: Vec<Option<usize>>,
    /// The calls and returns as `(step_id, is_return)`, sorted by time.
    entries: Vec<(usize, bool)>,
    /// `next` and `prev` make `entries` a doubly linked list.
    next: Vec<usize>,
    prev: Vec<usize>,
    call_positions: Vec<usize>,
    return_positions: Vec<Option<usize>>,
    linearized: StepSet,
    /// The number of completed operations that aren't linearized yet.
    unlinearized_count: usize,
    state: KeyState,
    /// The linearized operations, each with the state before it.
    stack: Vec<(usize, KeyState)>,
    /// The longest valid prefix so far: its length, its last steps, and the step that is impossible
    /// after them.
    longest_prefix: Option<(usize, Vec<usize>, usize)>,
}

/// The number of trailing steps of the longest prefix to report.
const MAX_REPORTED_STEPS: usize = 5;

/// Searches for a linearization, examining operations at most `budget` times.
pub(super) fn find_linearization(steps: &[Step], budget: u64) -> SearchResult {
    LinearizationSearch::new(steps).run(budget)
}

/// Whether the given order of the steps respects real time and explains all responses.
pub(super) fn is_linearization(steps: impl Iterator<Item = Step>) -> bool {
    let mut state = None;
    let mut last_called_us = 0;
    for step in steps {
        if step.returned_us.is_some_and(|returned_us| returned_us < last_called_us) {
            return false;
        }
        last_called_us = last_called_us.max(step.called_us);
        match step.kind.apply(state) {
            Some(next) => state = next,
            None => return false,
        }
    }
    true
}

impl StepKind {
    /// Returns the state after this step, or `None` if the step is impossible in `state`.
    fn apply(self, state: KeyState) -> Option<KeyState> {
        match self {
            StepKind::Write(op, result) => model::apply_with_result(state, op, result),
            StepKind::UnknownWrite(op) => model::apply(state, op),
            StepKind::Read(observation) => {
                model::matches_observation(observation, state).then_some(state)
            }
        }
    }
}

impl<'a> LinearizationSearch<'a> {
    fn new(steps: &'a [Step]) -> LinearizationSearch<'a> {
        let mut order: Vec<(u64, bool, usize)> = Vec::with_capacity(steps.len() * 2);
        for (step_id, step) in steps.iter().enumerate() {
            order.push((step.called_us, false, step_id));
            order.extend(step.returned_us.map(|returned_us| (returned_us, true, step_id)));
        }
        // Calls sort before returns with the same time, so such operations count as concurrent.
        order.sort_unstable();
        let mut call_positions = vec![HEAD; steps.len()];
        let mut return_positions = vec![None; steps.len()];
        // The first entry is the sentinel at `HEAD`.
        let mut entries = vec![(0, false)];
        for (_, is_return, step_id) in order {
            if is_return {
                return_positions[step_id] = Some(entries.len())
            } else {
                call_positions[step_id] = entries.len()
            }
            entries.push((step_id, is_return));
        }
        let entry_count = entries.len();
        LinearizationSearch {
            identical_predecessors: find_identical_predecessors(steps),
            entries,
            next: (1..=entry_count).collect(),
            prev: (0..=entry_count).map(|position| position.saturating_sub(1)).collect(),
            call_positions,
            return_positions,
            linearized: vec![0; steps.len().div_ceil(64)].into(),
            unlinearized_count: steps.iter().filter(|step| step.returned_us.is_some()).count(),
            state: None,
            stack: Vec::new(),
            longest_prefix: None,
            steps,
        }
    }

    fn run(mut self, budget: u64) -> SearchResult {
        let mut visited: HashSet<(StepSet, KeyState)> = HashSet::new();
        let mut iteration_count = 0;
        let mut position = self.next[HEAD];
        while self.unlinearized_count > 0 {
            iteration_count += 1;
            if iteration_count > budget {
                return SearchResult::Undecided(budget);
            }
            let (step_id, is_return) = self.entries[position];
            if is_return {
                self.record_dead_end(step_id);
                match self.backtrack() {
                    Some(next) => position = next,
                    None => return self.into_failure(),
                }
                continue;
            }
            position = match self.state_after(step_id) {
                Some(state) if visited.insert((self.linearized_with(step_id), state)) => {
                    self.linearize(step_id, state);
                    self.next[HEAD]
                }
                _ => self.next[position],
            };
        }
        SearchResult::Linearizable
    }

    /// Returns the state after a step, if the step can be linearized next.
    fn state_after(&self, step_id: usize) -> Option<KeyState> {
        if self.identical_predecessors[step_id]
            .is_some_and(|predecessor| !self.is_linearized(predecessor))
        {
            return None;
        }
        self.steps[step_id].kind.apply(self.state)
    }

    fn is_linearized(&self, step_id: usize) -> bool {
        self.linearized[step_id / 64] >> (step_id % 64) & 1 == 1
    }

    fn linearized_with(&self, step_id: usize) -> StepSet {
        let mut linearized = self.linearized.clone();
        linearized[step_id / 64] |= 1 << (step_id % 64);
        linearized
    }

    fn linearize(&mut self, step_id: usize, state: KeyState) {
        self.linearized[step_id / 64] |= 1 << (step_id % 64);
        self.stack.push((step_id, self.state));
        self.state = state;
        self.unlink(self.call_positions[step_id]);
        if let Some(position) = self.return_positions[step_id] {
            self.unlink(position);
            self.unlinearized_count -= 1;
        }
    }

    /// Undoes the last choice, and returns the list position at which to continue.
    fn backtrack(&mut self) -> Option<usize> {
        let (step_id, state) = self.stack.pop()?;
        self.linearized[step_id / 64] &= !(1 << (step_id % 64));
        self.state = state;
        if let Some(position) = self.return_positions[step_id] {
            self.relink(position);
            self.unlinearized_count += 1;
        }
        self.relink(self.call_positions[step_id]);
        Some(self.next[self.call_positions[step_id]])
    }

    fn unlink(&mut self, position: usize) {
        let (prev, next) = (self.prev[position], self.next[position]);
        self.next[prev] = next;
        self.prev[next] = prev;
    }

    /// Undoes the latest `unlink`, which left the entry's own links intact.
    fn relink(&mut self, position: usize) {
        let (prev, next) = (self.prev[position], self.next[position]);
        self.next[prev] = position;
        self.prev[next] = position;
    }

    fn record_dead_end(&mut self, step_id: usize) {
        let depth = self.stack.len();
        if self.longest_prefix.as_ref().is_none_or(|(max_depth, ..)| depth > *max_depth) {
            let last_steps = self.stack[depth.saturating_sub(MAX_REPORTED_STEPS)..].iter();
            self.longest_prefix =
                Some((depth, last_steps.map(|(step_id, _)| *step_id).collect(), step_id));
        }
    }

    fn into_failure(self) -> SearchResult {
        let (_, last_steps, failed_step) =
            self.longest_prefix.expect("a dead end is recorded before backtracking");
        SearchResult::NotLinearizable { last_steps, failed_step }
    }
}

fn find_identical_predecessors(steps: &[Step]) -> Vec<Option<usize>> {
    let mut unknown_writes: Vec<usize> = Vec::new();
    let predecessor = |(step_id, step): (usize, &Step)| {
        let StepKind::UnknownWrite(_) = step.kind else { return None };
        let predecessor =
            unknown_writes.iter().rev().find(|other| steps[**other].kind == step.kind).copied();
        unknown_writes.push(step_id);
        predecessor
    };
    steps.iter().enumerate().map(predecessor).collect()
}
