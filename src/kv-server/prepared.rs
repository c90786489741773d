//! Store states that the executor has precomputed for entries that aren't applied yet.
//!
//! The executor thread runs each Redis or etcd write on a clone of the store. When the write's
//! entry is applied, the leader adopts that clone, the *prepared store*, instead of applying the
//! same effects a second time.

use std::collections::VecDeque;

use raft_model::LogId;
use raft_state::kv::{Machine, PreparedStore, Store};

/// The limit is low because each prepared store holds its own copy of the data that its entry
/// changed. An entry without a prepared store has its effects applied as on a follower.
const MAX_PREPARED_STORES: usize = 8;

/// The prepared stores in log order, each with the id of its entry.
///
/// Index and term identify an entry and all entries before it, so a store stays valid for its entry
/// even across a leader change. Once an entry of a later term is applied, however, the remaining
/// entries have been overwritten, and their stores are dropped.
#[derive(Clone, Debug, Default)]
pub(super) struct PreparedStores(VecDeque<(LogId, PreparedStore)>);

impl PreparedStores {
    pub(super) fn remaining_capacity(&self) -> usize {
        MAX_PREPARED_STORES.saturating_sub(self.0.len())
    }

    /// Whether `store` will adopt a prepared store for the entry `id`, which it applies next.
    pub(super) fn has_usable(&self, id: LogId, store: &Store) -> bool {
        self.is_next(id) && !self.0[0].1.is_outdated(store)
    }

    /// Whether the first store is for this entry.
    fn is_next(&self, id: LogId) -> bool {
        self.0.front().is_some_and(|(entry_id, _)| *entry_id == id)
    }

    /// Adds the store for the last log entry, or for an expensive entry that is about to be
    /// applied. It replaces an outdated one.
    pub(super) fn insert(&mut self, id: LogId, prepared: PreparedStore) {
        self.0.retain(|(entry_id, _)| *entry_id != id);
        let position = self.0.partition_point(|(entry_id, _)| entry_id.index < id.index);
        self.0.insert(position, (id, prepared));
    }

    /// Hands the prepared store for the entry `id`, if any, to the state machine, which applies
    /// that entry next.
    #[inline(always)]
    pub(super) fn stage_for_apply(&mut self, id: LogId, state_machine: &mut Machine) {
        if self.0.is_empty() && state_machine.store_mut().prepared.is_none() {
            return;
        }
        // A leader's prepared stores all have the same term, since it only executes writes after
        // applying an entry of its own term.
        if self.0.front().is_some_and(|(entry_id, _)| entry_id.term < id.term) {
            self.0.clear();
        }
        let next = if self.is_next(id) { self.0.pop_front() } else { None };
        state_machine.store_mut().prepared = next.map(|(_, prepared)| prepared);
    }
}
