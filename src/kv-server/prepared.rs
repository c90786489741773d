//! The stores that this node's executor has prepared for entries that aren't applied yet.
//!
//! The executor runs a write on a clone of the store. When the write's entry is applied, the leader adopts
//! that clone, and so needn't apply the same effects a second time.

use std::collections::VecDeque;

use raft_model::LogId;
use raft_state::kv::{Machine, PreparedStore};

/// The most stores that are kept, since each holds its own copy of what its entry has changed. An entry without a
/// prepared store has its effects applied as on a follower.
const MAX_PREPARED_STORES: usize = 8;

/// The prepared stores, each with the id of its entry, in the order of the log.
///
/// Index and term identify an entry and all entries before it. So a store stays valid for its entry even if the
/// leader changes. But once an entry of a later term is applied, the remaining entries were replaced, and their
/// stores are dropped.
#[derive(Clone, Debug, Default)]
pub(super) struct PreparedStores(VecDeque<(LogId, PreparedStore)>);

impl PreparedStores {
    /// How many more may be added.
    pub(super) fn remaining_capacity(&self) -> usize {
        MAX_PREPARED_STORES.saturating_sub(self.0.len())
    }

    /// Whether the first store is for this entry.
    pub(super) fn is_next(&self, id: LogId) -> bool {
        self.0.front().is_some_and(|(entry_id, _)| *entry_id == id)
    }

    /// Adds the store for the last entry of the log, or for a heavy entry that is applied next.
    pub(super) fn insert(&mut self, id: LogId, prepared: PreparedStore) {
        let position = self.0.partition_point(|(entry_id, _)| entry_id.index < id.index);
        self.0.insert(position, (id, prepared));
    }

    /// Lets the machine adopt the store for the entry that it applies next, if there is one.
    #[inline]
    pub(super) fn stage_for_apply(&mut self, id: LogId, state_machine: &mut Machine) {
        // Those of a leader are all of one term: it executes only once it has applied an entry of its own.
        if self.0.front().is_some_and(|(entry_id, _)| entry_id.term < id.term) {
            self.0.clear();
        }
        let next = if self.is_next(id) { self.0.pop_front() } else { None };
        state_machine.store_mut().prepared = next.map(|(_, prepared)| prepared);
    }
}
