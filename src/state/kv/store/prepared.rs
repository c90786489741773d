//! Avoids applying an entry's effects twice. The leader has already applied them to the clone of
//! the store on which it executed the commands, so it adopts that clone:
//!
//! 1. On the executor thread, `Store::prepare` captures the store as it is after the entry.
//! 2. Just before the node applies that entry, it puts the [`PreparedStore`] into
//!    `Store::prepared`.
//! 3. [`Store::adopt_prepared`] takes it from there, and replaces the node's store with it.
//!
//! Any node does the same for an entry with very many effects, to keep that work off its event
//! loop.
//!
//! The change journal isn't adopted. It isn't replicated state, so the node keeps its own.

use std::mem;
use std::sync::Arc;

use bytes::BytesMut;
use raft_model::EntryRef;

use super::Store;
use crate::kv::{ExecutedCommand, Machine};

/// The store as it is after the effects of one entry. It is valid only if the log up to that entry is still the
/// one on which the leader executed the commands.
#[derive(Clone, Debug)]
pub struct PreparedStore(Arc<Store>);

impl PreparedStore {
    /// Whether `store` has defragmented its memory since the clone was made. Adopting the clone
    /// would undo that.
    #[doc(hidden)]
    #[must_use]
    pub fn is_outdated(&self, store: &Store) -> bool {
        !Arc::ptr_eq(&self.0.placement, &store.placement)
    }
}

impl Machine {
    /// Applies an entry with effects to this clone, and returns the store that the original can adopt for it.
    #[doc(hidden)]
    pub fn apply_for_adoption(&mut self, entry: EntryRef<'_>) -> Option<PreparedStore> {
        self.store_mut().prepared = None;
        self.store_mut().is_preparing = true;
        // The original state machine hits the same error, and reports it.
        self.apply(entry, &mut BytesMut::new()).ok()?;
        self.store_mut().prepared.take()
    }
}

impl Store {
    /// Whether `Store::prepare` is worth trying. It isn't if the first effect's key is covered by
    /// the journal, since that effect adds to the journal.
    pub fn should_prepare(&self, executed: &ExecutedCommand<'_>) -> bool {
        executed.effects().next().is_some_and(|(key, _)| !self.journal.covers(key))
    }

    /// Calls `run`, which executes the commands of an entry, and returns a clone of the resulting store.
    ///
    /// Returns `None` if the commands have added to the journal: [`Store::adopt_prepared`] keeps the node's own journal,
    /// which would lack those changes.
    pub(in crate::kv) fn prepare(&mut self, run: impl FnOnce(&mut Store)) -> Option<PreparedStore> {
        let added_count_before = self.journal.added_count;
        run(self);
        if self.journal.added_count != added_count_before {
            return None;
        }
        Some(PreparedStore(Arc::new(self.clone())))
    }

    /// Replaces this store, including its change records, with the one prepared for the current
    /// entry. Returns false if there is no usable one, in which case the caller must apply the
    /// entry's effects.
    pub(in crate::kv) fn adopt_prepared(&mut self) -> bool {
        let usable = self.prepared.take().filter(|prepared| !prepared.is_outdated(self));
        let Some(PreparedStore(prepared)) = usable else { return false };
        let mut prepared = Arc::unwrap_or_clone(prepared);
        // Keep this store's journal, because the node may have trimmed it since the clone was made. The entry has
        // added no change to the journal, so only these two fields can be newer in the clone.
        self.journal.last_uncovered = prepared.journal.last_uncovered;
        self.journal.compact_revision = prepared.journal.compact_revision;
        // The node's journal moves into the clone, which then becomes the node's store.
        mem::swap(&mut self.journal, &mut prepared.journal);
        *self = prepared;
        true
    }
}
