//! An independent record of what is durable on each node's disk: the work that its log thread has
//! reported as complete. The ledger is kept outside the node, so a bug in the node's own
//! bookkeeping doesn't affect it.

use std::collections::{BTreeMap, VecDeque};

use raft_consensus::Raft;
use raft_model::{Batch, HardState, Index, LogId, Member, Term, TermRun};
use raft_storage::LogWork;

use crate::simulation::report::recorder;

/// The number of recent writes that are tracked individually.
const MAX_RECENT_WRITES: usize = 8;

/// The state that one node's log thread has reported as durable.
#[derive(Debug, Default)]
pub(crate) struct DurabilityLedger {
    term: Term,
    /// The node's durable votes, by term.
    votes: BTreeMap<Term, Member>,
    /// The entry before the log: everything up to it is in a snapshot.
    base: LogId,
    /// The first index of each term in the log.
    runs: Vec<TermRun>,
    last_id: LogId,
    /// For each term, the highest index that was ever durable on this node.
    max_durable_by_term: BTreeMap<Term, Index>,
    /// The work that the log thread is executing.
    pending: Option<PendingLogWork>,
    /// The end of the log before each of the latest writes, in order.
    recent_log_ends: VecDeque<LogId>,
    /// The state before the disk lost it or an older copy replaced it. The node had already
    /// acknowledged that state to its peers.
    lost_state: Option<Box<DurabilityLedger>>,
}

#[derive(Debug)]
enum PendingLogWork {
    Write {
        hard_state: Option<HardState>,
        last_kept: LogId,
        runs: Vec<TermRun>,
        last_id: LogId,
    },
    Reset {
        hard_state: Option<HardState>,
        base: LogId,
    },
    /// Replaces the log with another bootstrap entry.
    Rebootstrap,
    Other,
}

/// The outcome of the log thread's work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LogWorkOutcome {
    /// The whole write is durable.
    Durable,
    /// There was no space for the entries, but term and vote are durable.
    NoSpace,
    /// The result is unknown.
    Unknown,
}

impl DurabilityLedger {
    /// Initializes the ledger from the state that a new process has recovered.
    pub(crate) fn on_process_start(&mut self, raft: &Raft) {
        let (term, last) = raft.on_disk_position();
        let status = raft.status();
        (self.term, self.last_id, self.pending) = (term, last, None);
        self.base = raft.log_base();
        if let Some(vote) = status.voted_for.filter(|_| status.term == term) {
            self.votes.insert(term, vote);
        }
        self.runs = raft.term_runs().filter(|run| run.first <= last.index).collect();
        self.recent_log_ends.clear();
        self.update_max_durable(0);
    }

    /// Records work that is submitted to the log thread.
    pub(crate) fn start_work(&mut self, work: &LogWork) {
        self.pending = Some(match work {
            LogWork::Write { hard_state, prev, batches, .. } => PendingLogWork::Write {
                hard_state: *hard_state,
                last_kept: *prev,
                runs: term_runs(batches),
                last_id: batches.last().map_or(*prev, Batch::last),
            },
            LogWork::Reset { hard_state, base, .. } => {
                PendingLogWork::Reset { hard_state: *hard_state, base: *base }
            }
            LogWork::Rebootstrap { .. } => PendingLogWork::Rebootstrap,
            _ => PendingLogWork::Other,
        });
    }

    /// Records the outcome of the pending work.
    pub(crate) fn finish_work(&mut self, outcome: LogWorkOutcome) {
        let pending = self.pending.take();
        match (pending, outcome) {
            (
                Some(PendingLogWork::Write { hard_state, last_kept, runs, last_id }),
                LogWorkOutcome::Durable,
            ) => {
                self.apply_hard_state(hard_state);
                self.append(last_kept, &runs, last_id);
            }
            (
                Some(
                    PendingLogWork::Write { hard_state, .. }
                    | PendingLogWork::Reset { hard_state, .. },
                ),
                LogWorkOutcome::NoSpace,
            ) => {
                self.apply_hard_state(hard_state);
            }
            (Some(PendingLogWork::Write { last_kept, .. }), LogWorkOutcome::Unknown) => {
                self.assume_truncated(last_kept)
            }
            (Some(PendingLogWork::Reset { hard_state, base }), LogWorkOutcome::Durable) => {
                self.apply_hard_state(hard_state);
                self.runs.clear();
                (self.base, self.last_id) = (base, base);
            }
            (Some(PendingLogWork::Rebootstrap), LogWorkOutcome::Durable) => {
                // Nothing after the old bootstrap entry was committed, so it binds no node.
                self.runs = vec![TermRun { term: Term::ZERO, first: Index(1) }];
                self.last_id = LogId::new(Term::ZERO, Index(1));
                self.max_durable_by_term = BTreeMap::from([(Term::ZERO, Index(1))]);
            }
            _ => {}
        }
    }

    /// Records that the process has died. Its pending work may or may not have completed.
    pub(crate) fn on_process_exit(&mut self) {
        if let Some(PendingLogWork::Write { hard_state: Some(state), .. }) = &self.pending
            && state.vote.is_some()
            && state.vote != self.vote(state.term)
        {
            recorder::mark_regression("ends before its vote is durable");
        }
        self.finish_work(LogWorkOutcome::Unknown);
    }

    /// Records that the disk has lost its data, or may have.
    pub(crate) fn mark_lost(&mut self) {
        *self = DurabilityLedger {
            lost_state: Some(Box::new(std::mem::take(self))),
            ..DurabilityLedger::default()
        };
    }

    /// Restores the previous state, because the data wasn't lost after all.
    pub(crate) fn unmark_lost(&mut self) {
        if let Some(previous) = self.lost_state.take() {
            *self = *previous;
        }
    }

    /// Returns the state from before the data loss.
    pub(crate) fn lost_state(&self) -> Option<&DurabilityLedger> {
        self.lost_state.as_deref()
    }

    pub(crate) fn has_entries(&self) -> bool {
        self.last_id.index > Index::ZERO
    }

    pub(crate) const fn term(&self) -> Term {
        self.term
    }

    pub(crate) const fn last_id(&self) -> LogId {
        self.last_id
    }

    /// Whether the node has this entry on its disk, or had it before it was lost.
    pub(crate) fn contains(&self, id: LogId) -> bool {
        let run_count = self.runs.partition_point(|run| run.first <= id.index);
        let term_matches = run_count > 0 && self.runs[run_count - 1].term == id.term;
        term_matches && id.index <= self.last_id.index
            || id.index <= self.base.index
            || self.lost_state().is_some_and(|lost| lost.contains(id))
    }

    /// Whether this entry was durable here at any time, together with all entries before it.
    pub(crate) fn was_ever_durable(&self, id: LogId) -> bool {
        id.index == Index::ZERO
            || self
                .max_durable_by_term
                .get(&id.term)
                .is_some_and(|last_index| *last_index >= id.index)
            || self.contains(id)
    }

    /// The node's vote in a term, if it was ever durable.
    pub(crate) fn vote(&self, term: Term) -> Option<Member> {
        self.votes.get(&term).copied()
    }

    /// Describes any previously durable state that a node lacks after a restart.
    pub(crate) fn find_missing_state(&self, raft: &Raft) -> Option<String> {
        let status = raft.status();
        if status.term < self.term {
            let term = self.term;
            return Some(format!(
                "term {term} was durable, but the node started in term {}",
                status.term
            ));
        }
        if status.term == self.term
            && let Some(vote) = self.vote(self.term)
            && status.voted_for != Some(vote)
        {
            return Some(format!(
                "the vote for node {} in term {} was durable, but the node started with {:?}",
                vote.id, self.term, status.voted_for
            ));
        }
        // A snapshot replaces all entries up to its end.
        let is_covered = self.last_id.index < raft.log_base().index;
        if self.last_id.index > Index::ZERO
            && !is_covered
            && raft.log_id_at(self.last_id.index) != Some(self.last_id)
        {
            return Some(format!(
                "{} was durable, but the node started with {:?} at that index and last entry {}",
                self.last_id,
                raft.log_id_at(self.last_id.index),
                raft.last_log_id()
            ));
        }
        None
    }

    /// Whether a log that ends at `last` lacks at most the latest `write_count` writes.
    pub(crate) fn has_lost_at_most(&self, last: LogId, write_count: usize) -> bool {
        let oldest_allowed = self
            .recent_log_ends
            .len()
            .checked_sub(write_count)
            .and_then(|position| self.recent_log_ends.get(position));
        oldest_allowed.is_none_or(|oldest_allowed| last.index >= oldest_allowed.index)
    }

    /// Stops counting the entries after `last_kept` as durable, since they may have been overwritten.
    fn assume_truncated(&mut self, last_kept: LogId) {
        if last_kept.index < self.last_id.index {
            recorder::mark_regression("may or may not have replaced entries");
            self.truncate(last_kept);
            self.last_id = last_kept;
        }
    }

    fn truncate(&mut self, last_kept: LogId) {
        while self.runs.last().is_some_and(|run| run.first > last_kept.index) {
            self.runs.pop();
        }
    }

    fn apply_hard_state(&mut self, hard_state: Option<HardState>) {
        let Some(HardState { term, vote, .. }) = hard_state else { return };
        self.term = term;
        if let Some(vote) = vote {
            self.votes.insert(term, vote);
        }
    }

    /// Replaces the entries after `last_kept`.
    fn append(&mut self, last_kept: LogId, runs: &[TermRun], last: LogId) {
        if self.recent_log_ends.len() == MAX_RECENT_WRITES {
            self.recent_log_ends.pop_front();
        }
        self.recent_log_ends.push_back(self.last_id);
        self.truncate(last_kept);
        let first_changed = self.runs.len().saturating_sub(1);
        for run in runs {
            if self.runs.last().is_none_or(|last| last.term < run.term) {
                self.runs.push(*run);
            }
        }
        self.last_id = last;
        self.update_max_durable(first_changed);
    }

    /// Updates `max_durable_by_term` from `runs[first_run..]`.
    fn update_max_durable(&mut self, first_run: usize) {
        for position in first_run..self.runs.len() {
            let next = self.runs.get(position + 1).map(|next| next.first.previous());
            let last_index = next.unwrap_or(self.last_id.index);
            let max_durable = self.max_durable_by_term.entry(self.runs[position].term).or_default();
            *max_durable = (*max_durable).max(last_index);
        }
    }
}

fn term_runs(batches: &[Batch]) -> Vec<TermRun> {
    let mut runs: Vec<TermRun> = Vec::new();
    for batch in batches {
        let (first, last) = (batch.first(), batch.last());
        let metas = batch.metadata();
        // Usually a batch has only one term.
        let metas = if first.term == last.term { &metas[..1] } else { metas };
        for id in metas.iter().map(|meta| meta.id) {
            if runs.last().is_none_or(|run| run.term < id.term) {
                runs.push(TermRun { term: id.term, first: id.index });
            }
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use raft_model::{
        BatchBuilder, EntryHeader, EntryKind, Incarnation, LogTime, NodeId, WriteSeq,
    };

    use super::*;

    fn log_id(term: u64, index: u64) -> LogId {
        LogId::new(Term(term), Index(index))
    }

    /// Returns a write that appends one entry for each of `terms` after `prev`.
    fn write_work(prev: LogId, terms: &[u64]) -> LogWork {
        let mut builder = BatchBuilder::default();
        for (index, term) in (prev.index.0 + 1..).zip(terms) {
            let header = EntryHeader {
                kind: EntryKind::COMMAND,
                id: log_id(*term, index),
                time: LogTime(0),
            };
            builder.push(header, b"x");
        }
        let batches = builder.take().into_iter().collect();
        LogWork::Write { seq: WriteSeq(1), hard_state: None, prev, batches }
    }

    fn member() -> Member {
        Member { id: NodeId::new(2).unwrap(), incarnation: Incarnation(7) }
    }

    #[test]
    fn only_completed_writes_are_durable() {
        let mut ledger = DurabilityLedger::default();
        ledger.start_work(&write_work(LogId::ORIGIN, &[1, 1, 2]));
        assert!(!ledger.contains(log_id(1, 1)));
        ledger.finish_work(LogWorkOutcome::Durable);
        assert!(
            ledger.contains(log_id(1, 2))
                && ledger.contains(log_id(2, 3))
                && !ledger.contains(log_id(1, 3))
        );
        ledger.start_work(&write_work(log_id(2, 3), &[2]));
        ledger.on_process_exit();
        assert!(!ledger.was_ever_durable(log_id(2, 4)));
    }

    #[test]
    fn unfinished_overwrite_may_lose_old_entries() {
        let mut ledger = DurabilityLedger::default();
        ledger.start_work(&write_work(LogId::ORIGIN, &[1, 1, 1]));
        ledger.finish_work(LogWorkOutcome::Durable);
        ledger.start_work(&write_work(log_id(1, 1), &[3]));
        ledger.on_process_exit();
        assert_eq!(ledger.last_id(), log_id(1, 1));
        assert!(!ledger.contains(log_id(1, 2)) && ledger.was_ever_durable(log_id(1, 2)));
    }

    #[test]
    fn overwritten_entries_are_remembered_as_once_durable() {
        let mut ledger = DurabilityLedger::default();
        for work in [write_work(LogId::ORIGIN, &[1, 1, 1]), write_work(log_id(1, 1), &[3])] {
            ledger.start_work(&work);
            ledger.finish_work(LogWorkOutcome::Durable);
        }
        assert!(
            !ledger.contains(log_id(1, 2))
                && !ledger.contains(log_id(1, 3))
                && ledger.contains(log_id(3, 2))
        );
        assert!(ledger.was_ever_durable(log_id(1, 3)) && !ledger.was_ever_durable(log_id(3, 3)));
        assert!(
            ledger.has_lost_at_most(log_id(1, 3), 1) && !ledger.has_lost_at_most(log_id(1, 2), 1)
        );
    }

    #[test]
    fn vote_is_durable_even_without_space_for_entries() {
        let mut ledger = DurabilityLedger::default();
        let LogWork::Write { seq, prev, batches, .. } = write_work(LogId::ORIGIN, &[1]) else {
            unreachable!()
        };
        let hard_state =
            Some(HardState { term: Term(4), vote: Some(member()), ..HardState::default() });
        ledger.start_work(&LogWork::Write { seq, hard_state, prev, batches });
        ledger.finish_work(LogWorkOutcome::NoSpace);
        assert_eq!((ledger.term(), ledger.vote(Term(4))), (Term(4), Some(member())));
        assert!(!ledger.contains(log_id(1, 1)));
    }

    #[test]
    fn lost_entries_still_count_as_acknowledged() {
        let mut ledger = DurabilityLedger::default();
        ledger.start_work(&write_work(LogId::ORIGIN, &[1]));
        ledger.finish_work(LogWorkOutcome::Durable);
        ledger.mark_lost();
        assert!(ledger.contains(log_id(1, 1)));
        assert_eq!(
            (ledger.last_id(), ledger.lost_state().map(DurabilityLedger::last_id)),
            (LogId::ORIGIN, Some(log_id(1, 1)))
        );
    }
}
