//! Applies a *heavy* entry on the executor thread: one with very many effects, as of a long `RPUSH`.
//!
//! All followers get to such an entry at the same moment. If it held their event loops, on a busy machine for
//! longer than an election timeout, the leader would hear no quorum and step down. So a job applies the entry to a
//! clone of the state. The event loop then adopts that clone, as a leader does after it has executed a command.

use raft_model::{Batch, EntryRef, LogId};

use super::Replica;
use crate::driver::consensus::Outbox;
use crate::driver::service::ExecutionResult;

/// So many effects take 10 to 50 ms. Fewer aren't worth the pages that a clone must copy.
const HEAVY_EFFECTS_THRESHOLD: usize = 16_384;

/// The same for a node that [treats all data as large](Replica::treat_data_as_large).
const LOW_EFFECTS_THRESHOLD: usize = 3;

/// Hardly any effect is shorter. So the length of most entries shows that they aren't heavy.
const MIN_EFFECT_BYTES: usize = 8;

/// The next entry to apply, if it is heavy.
#[derive(Debug)]
pub(super) struct HeavyEntry {
    /// It has only this entry. The prepared store takes all bytes at its addresses for a part of the entry, so
    /// its memory must not be reused before the entry is applied.
    batch: Batch,
    is_prepared: bool,
}

impl Replica {
    /// Lets the next entry wait for a job if it is heavy, and returns whether it does. It is one of `entries`.
    #[inline]
    pub(crate) fn defer_if_heavy(&mut self, entry: EntryRef<'_>, entries: &Batch) -> bool {
        let min_effects = if self.treats_data_as_large() {
            LOW_EFFECTS_THRESHOLD
        } else {
            HEAVY_EFFECTS_THRESHOLD
        };
        if entry.bytes().len() < min_effects * MIN_EFFECT_BYTES {
            return false;
        }
        let id = entry.id();
        let had_job = self.heavy_entry.as_ref().is_some_and(|heavy| heavy.batch.first() == id);
        let executor = self.machine.executor();
        if had_job || !executor.is_some_and(|executor| executor.is_heavy(entry, min_effects)) {
            return false;
        }
        let batch = entries.slice(id.index, id.index).expect("the entry is one of them");
        self.heavy_entry = Some(HeavyEntry { batch, is_prepared: false });
        true
    }

    /// The entry whose job hasn't ended yet. Nothing is applied meanwhile.
    pub(crate) fn unprepared_entry(&self) -> Option<&Batch> {
        self.heavy_entry.as_ref().filter(|heavy| !heavy.is_prepared).map(|heavy| &heavy.batch)
    }

    /// The job for this entry has ended. Without a result, the event loop applies the effects itself.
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

    /// Lets go of the heavy entry once it is applied, or a snapshot covers it.
    pub(super) fn clear_applied_heavy_entry(&mut self) {
        let applied = self.applied_index();
        self.heavy_entry.take_if(|heavy| heavy.batch.first().index <= applied);
    }
}
