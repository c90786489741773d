//! Applies committed entries, a batch at a time.

use std::mem;

use raft_consensus::Input;
use raft_model::{Batch, EntryRef, Index, IndexRange};
use raft_state::machine::apply::ApplyResult;

use super::Replica;
use super::pending_writes::DecidedWrite;
use crate::driver::consensus::{FatalError, Outbox, RaftHandle};
use crate::driver::log::Log;
use crate::driver::service::MachineState;

/// What a change copies of a kept state in addition to its own bytes: the page of its key, and the
/// tree's nodes above it.
const COPIED_BYTES_PER_CHANGE: u64 = 2048;

/// An entry with more changes mostly adds elements to one collection, and they share their pages.
const MAX_COUNTED_CHANGES: usize = 2048;

/// What entries would have copied if a snapshot or a scan had always kept an earlier state.
#[derive(Debug, Default)]
pub(super) struct CopyEstimate {
    /// Of all batches that have ended.
    bytes: u64,
    changes_in_batch: usize,
}

impl Replica {
    /// The last entry that was applied, or that an installed snapshot covers.
    pub(crate) const fn applied_index(&self) -> Index {
        self.apply_queue.applied()
    }

    /// The last entry that may be applied.
    pub(crate) const fn commit_index(&self) -> Index {
        self.apply_queue.committed()
    }

    /// See [`CopyEstimate`].
    pub(crate) const fn copied_bytes(&self) -> u64 {
        self.copy_estimate.bytes
    }

    /// The entries of `range` are committed.
    pub(crate) fn on_committed(&mut self, outbox: &mut Outbox, range: IndexRange) {
        self.record_commit_times(outbox, range);
        self.apply_queue.commit(range);
    }

    /// Whether the event loop may apply the next entry, and waits for no other thread.
    pub(crate) fn can_apply(&self) -> bool {
        !self.has_custom_machine()
            && !self.is_loading_in_place()
            && self.unprepared_entry().is_none()
    }

    /// The next entries to apply. This also has those that are only on disk read for a later call.
    pub(crate) fn next_batch(&mut self, log: &mut Log, max_entries: usize) -> Option<Batch> {
        if let Some(read) = self.apply_queue.next_read(log.cache()) {
            log.files().queue_read(read);
        }
        self.apply_queue.next_batch(log.cache(), max_entries)
    }

    pub(crate) fn on_entries_read(&mut self, batch: Batch) {
        self.apply_queue.on_fetched(batch);
    }

    /// The log doesn't hold the entries that were to be read, from `first` on.
    pub(crate) fn on_entries_missing(&mut self, consensus: &mut RaftHandle, first: Index) {
        if first <= self.applied_index() {
            // A snapshot was installed meanwhile, and the log has restarted after it.
            return self.apply_queue.on_fetch_aborted();
        }
        let message = format!("entry {first} is committed, but the log doesn't hold it");
        consensus.fail(FatalError::Corrupt(message));
    }

    /// Applies the next entry to the store. Also returns how many steps that took.
    #[inline]
    pub(crate) fn apply(
        &mut self,
        entry: EntryRef<'_>,
    ) -> Result<(ApplyResult, usize), FatalError> {
        let (result, steps) = self.machine.apply(entry)?;
        // One step is the entry itself.
        self.copy_estimate.changes_in_batch +=
            steps.saturating_sub(1).clamp(1, MAX_COUNTED_CHANGES);
        Ok((result, steps))
    }

    /// Takes the state in which a job has left a program's own machine.
    pub(crate) fn set_machine(&mut self, MachineState(machine): MachineState) {
        self.machine = machine;
    }

    /// Moves on after an entry that the event loop or a job has applied. Returns the write that waited for its index.
    #[inline(always)]
    pub(crate) fn on_entry_applied(
        &mut self,
        consensus: &RaftHandle,
        entry: EntryRef<'_>,
    ) -> Option<DecidedWrite> {
        let id = entry.id();
        self.apply_queue.mark_applied(id.index);
        self.checkpoints.on_entry_applied(entry.kind(), consensus.now());
        self.checkpoints.record_entry_bytes(entry.bytes().len());
        self.writes.on_applied(id)
    }

    /// Returns how many bytes the batch may have copied.
    pub(crate) fn finish_batch(&mut self, batch: &Batch) -> u64 {
        let changes = mem::take(&mut self.copy_estimate.changes_in_batch);
        let copied_bytes = batch.bytes_len() as u64 + changes as u64 * COPIED_BYTES_PER_CHANGE;
        self.copy_estimate.bytes += copied_bytes;
        copied_bytes
    }

    /// Tells the core and the waiting reads how far the state has got.
    pub(crate) fn notify_applied(&mut self, consensus: &mut RaftHandle) {
        self.clear_applied_heavy_entry();
        consensus.handle(Input::Applied(self.applied_index()));
        self.release_reads(self.applied_index());
    }
}
