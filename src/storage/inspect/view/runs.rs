//! An index of the intact entries in a log view.
//!
//! Unlike a node's `LogMap`, it allows gaps, and needs only one record per segment and term.

use raft_model::{Index, LogId, Term};

/// Consecutive entries of one term that are stored contiguously in one segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct EntryRun {
    pub(super) term: Term,
    pub(super) first: Index,
    pub(super) last: Index,
    /// The segment's position in the view.
    pub(super) segment_index: usize,
    /// The offset of the entry `first`, or of an earlier one in its block.
    pub(super) offset: u64,
    /// The end of that block.
    pub(super) block_end: u64,
}

#[derive(Debug, Default)]
pub(super) struct RunIndex {
    /// The entry after which the log starts.
    pub(super) base: LogId,
    /// The last entry that is known to exist. It may be corrupt.
    pub(super) last: Index,
    /// The entries up to here haven't been replaced since [`RunIndex::clear`].
    pub(super) last_unchanged: Index,
    runs: Vec<EntryRun>,
    /// Whether the next entry in the file directly follows the last run.
    is_contiguous: bool,
}

impl RunIndex {
    /// An empty log that starts after `base`.
    pub(super) fn new(base: LogId) -> RunIndex {
        RunIndex { base, last: base.index, last_unchanged: base.index, ..RunIndex::default() }
    }

    /// The runs with entries from `first` on.
    pub(super) fn runs_from(&self, first: Index) -> &[EntryRun] {
        &self.runs[self.runs.partition_point(|run| run.last < first)..]
    }

    /// The term of an entry, if it is intact or the base.
    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.runs_from(index).first().filter(|run| run.first <= index).map(|run| run.term)
    }

    /// Makes `last` the end of the log, dropping later entries or leaving a gap for missing ones.
    pub(super) fn set_last(&mut self, last: Index) {
        let last = last.max(self.base.index);
        if last == self.last {
            return;
        }
        self.runs.truncate(self.runs.partition_point(|run| run.first <= last));
        if let Some(run) = self.runs.last_mut() {
            run.last = run.last.min(last);
        }
        self.last = last;
        self.last_unchanged = self.last_unchanged.min(last);
        self.break_run();
    }

    /// Records that the next entry isn't contiguous with the last run.
    pub(super) const fn break_run(&mut self) {
        self.is_contiguous = false;
    }

    /// Adds entries after the base. They replace those from `run.first` on.
    pub(super) fn push(&mut self, run: EntryRun) {
        self.set_last(run.first.previous());
        match self.runs.last_mut() {
            Some(last_run)
                if self.is_contiguous
                    && (last_run.segment_index, last_run.term) == (run.segment_index, run.term) =>
            {
                last_run.last = run.last;
            }
            _ => self.runs.push(run),
        }
        self.last = run.last;
        self.is_contiguous = true;
    }

    /// Drops all runs, to bound memory: a reader that tails the log has already seen them, and may
    /// run for months.
    pub(super) fn clear(&mut self) {
        self.runs.clear();
        self.last_unchanged = self.last;
    }
}
