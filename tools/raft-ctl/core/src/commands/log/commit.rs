//! Determines how far a log on disk is known to be committed.
//!
//! A directory records some committed entries, but its log needn't have them: a node that has
//! received a snapshot may still have a deposed leader's entries at the same indexes. So terms are
//! compared too. Two logs with entries of one term agree up to the earlier of these entries.

use std::collections::BTreeMap;

use raft_model::{Index, LogId, Term};

#[derive(Default)]
pub(super) struct CommitTracker {
    /// The highest index of the log that is known to be committed, or zero.
    pub(super) index: Index,
    /// The last index of each term that may have uncommitted entries.
    term_ends: BTreeMap<Term, Index>,
}

impl CommitTracker {
    /// Records that the log has these entries, which must be in log order.
    pub(super) fn record_entries(&mut self, ids: impl IntoIterator<Item = LogId>) {
        self.term_ends.extend(ids.into_iter().map(|id| (id.term, id.index)));
    }

    pub(super) fn record_commits(&mut self, commits: &[LogId]) {
        let in_log = |commit: &LogId| Some(commit.index.min(*self.term_ends.get(&commit.term)?));
        self.index = commits.iter().filter_map(in_log).fold(self.index, Index::max);
        self.term_ends.retain(|_, end| *end > self.index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_covers_only_entries_that_precede_it_in_its_leaders_log() {
        let id = |index, term| LogId::new(Term(term), Index(index));
        let mut tracker = CommitTracker::default();
        tracker.record_entries([id(5, 1), id(9, 2)]);
        for (commit, expected) in [(id(20, 3), 0), (id(3, 1), 3), (id(7, 1), 5), (id(8, 2), 8)] {
            tracker.record_commits(&[commit]);
            assert_eq!(tracker.index, Index(expected), "{commit}");
        }
    }
}
