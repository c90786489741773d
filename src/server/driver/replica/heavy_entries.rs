//! Applies *heavy* entries on the executor thread. A heavy entry has a very large number of
//! effects, as a long `RPUSH` does.
//!
//! All followers reach such an entry at the same time. If it blocked their event loops for longer
//! than an election timeout, as it could on a busy host, the leader would lose its quorum and step
//! down. So a job applies the entry to a clone of the state. The event loop then adopts that clone,
//! as a leader does after executing a command.

use raft_model::{Batch, EntryRef, LogId};

use super::Replica;
use crate::driver::consensus::Outbox;
use crate::driver::service::ExecutionResult;

/// Applying this many effects takes 10 to 50 ms. Fewer effects don't justify the pages that a clone
/// must copy.
const HEAVY_EFFECTS_THRESHOLD: usize = 16_384;

/// The threshold on a node that [treats all data as large](Replica::treat_data_as_large).
const LOW_EFFECTS_THRESHOLD: usize = 3;

/// Almost no effect is smaller than this, so most entries can be ruled out by their size alone.
const MIN_EFFECT_BYTES: usize = 8;

/// The next entry to apply, if it is heavy.
#[derive(Debug)]
pub(super) struct HeavyEntry {
    /// Contains only this entry. The prepared store treats any bytes in this address range as part
    /// of the entry, so the memory must not be reused before the entry is applied.
    batch: Batch,
    /// Whether the entry's job has finished.
    is_prepared: bool,
}

impl Replica {
    /// Returns the prefix of `entries` that the event loop may apply. If the first entry is heavy,
    /// defers it to a job instead.
    pub(crate) fn light_prefix(&mut self, entries: &Batch) -> Option<Batch> {
        let min_effects = if self.treats_data_as_large() {
            LOW_EFFECTS_THRESHOLD
        } else {
            HEAVY_EFFECTS_THRESHOLD
        };
        if entries.bytes_len() < min_effects * MIN_EFFECT_BYTES {
            return Some(entries.clone());
        }
        let is_large = |position| entries.entry_bytes(position) >= min_effects * MIN_EFFECT_BYTES;
        if is_large(0) && self.defer_if_heavy(entries.iter().next()?, entries, min_effects) {
            return None;
        }
        // Whether a later entry is heavy depends on the state that precedes it.
        let small_count = (1..entries.len()).take_while(|position| !is_large(*position)).count();
        entries.slice(entries.first().index, entries.first().index + small_count as u64)
    }

    fn defer_if_heavy(&mut self, entry: EntryRef<'_>, entries: &Batch, min_effects: usize) -> bool {
        let id = entry.id();
        let had_job = self.heavy_entry.as_ref().is_some_and(|heavy| heavy.batch.first() == id);
        let executor = self.machine.executor();
        if had_job || !executor.is_some_and(|executor| executor.is_heavy_entry(entry, min_effects))
        {
            return false;
        }
        let batch = entries.slice(id.index, id.index).expect("the batch contains the entry");
        self.heavy_entry = Some(HeavyEntry { batch, is_prepared: false });
        true
    }

    /// Whether the next entry to apply is known to be heavy.
    pub(crate) const fn has_heavy_entry(&self) -> bool {
        self.heavy_entry.is_some()
    }

    /// The heavy entry whose job hasn't finished yet. Nothing is applied until it does.
    pub(crate) fn unprepared_entry(&self) -> Option<&Batch> {
        self.heavy_entry.as_ref().filter(|heavy| !heavy.is_prepared).map(|heavy| &heavy.batch)
    }

    /// Handles the end of the job for the entry `id`. If there is no result, the event loop applies
    /// the effects itself.
    pub(crate) fn on_entry_prepared(
        &mut self,
        outbox: &mut Outbox,
        id: LogId,
        mut results: Vec<ExecutionResult>,
    ) {
        match self.heavy_entry.as_mut().filter(|heavy| heavy.batch.first() == id) {
            Some(heavy) => {
                heavy.is_prepared = true;
                if let Some(ExecutionResult::Prepared(prepared)) = results.pop() {
                    self.machine.set_prepared(id, prepared);
                }
            }
            // A snapshot was installed meanwhile.
            None => outbox.defer_drop(Box::new(results)),
        }
    }

    /// Releases the heavy entry once it is applied or covered by a snapshot.
    pub(super) fn clear_applied_heavy_entry(&mut self) {
        let applied = self.applied_index();
        self.heavy_entry.take_if(|heavy| heavy.batch.first().index <= applied);
    }
}
