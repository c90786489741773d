//! Applies committed entries to the state machine, a batch at a time.
//!
//! The driver gets entries from `next_batch`, calls `apply`, then `on_entry_applied` for each, and
//! then `finish_batch` and `notify_applied`. Some entries need a job on the executor thread: all
//! entries of a custom state machine, and heavy entries, which have too many effects for the event
//! loop.

use raft_consensus::Input;
use raft_model::{Batch, ClockOffsets, EntryRef, Index, IndexRange};

use super::Replica;
use super::pending_writes::DecidedWrite;
use crate::driver::consensus::{FatalError, Outbox, RaftHandle};
use crate::driver::log::Log;
use crate::driver::service::{AppliedRun, MachineState};

/// The copy-on-write cost of one change to a shared state, in addition to its own bytes: the page
/// of its key, and the tree nodes above that page.
const COPIED_BYTES_PER_CHANGE: u64 = 2048;

/// The cap on the changes counted per entry. An entry with more changes usually adds elements to
/// one collection, where they share pages.
const MAX_COUNTED_CHANGES: usize = 2048;

/// A log has one clock offset for each term, and for each step of a leader's clock.
const MAX_CLOCK_OFFSETS: usize = 1024;

/// An estimate of the bytes that copy-on-write would have copied, or couldn't have freed, if a
/// snapshot or scan had always retained an earlier state.
#[derive(Debug, Default)]
pub(super) struct CopyEstimate {
    /// The total for all finished batches.
    bytes: u64,
    /// The size of the data after the last batch.
    data_bytes: u64,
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

    pub(crate) const fn clock_offsets(&self) -> &ClockOffsets {
        &self.clock_offsets
    }

    /// Records that the entries in `range` are committed.
    pub(crate) fn on_committed(&mut self, outbox: &mut Outbox, range: IndexRange) {
        self.record_commit_latency(outbox, range);
        self.apply_queue.commit(range);
    }

    /// Whether the event loop can apply the next entry without waiting for another thread, which
    /// runs a custom state machine, loads a snapshot, or prepares a heavy entry.
    pub(crate) fn can_apply(&self) -> bool {
        !self.has_custom_machine()
            && !self.is_loading_in_place()
            && self.unprepared_entry().is_none()
    }

    /// Returns the next entries to apply. Also queues a read of entries that are only on disk, for
    /// a later call to return.
    pub(crate) fn next_batch(&mut self, log: &mut Log, max_entries: usize) -> Option<Batch> {
        if let Some(read) = self.apply_queue.next_read(log.cache()) {
            log.files().queue_read(read);
        }
        self.apply_queue.next_batch(log.cache(), max_entries)
    }

    pub(crate) fn on_entries_read(&mut self, batch: Batch) {
        self.apply_queue.on_fetched(batch);
    }

    /// Handles a read that found the entries from `first` onwards missing from the log.
    pub(crate) fn on_entries_missing(&mut self, consensus: &mut RaftHandle, first: Index) {
        if first <= self.applied_index() {
            // A snapshot was installed during the read, and the log was reset to start after it.
            return self.apply_queue.on_fetch_aborted();
        }
        let message = format!("entry {first} is committed, but the log doesn't hold it");
        consensus.fail(FatalError::Corrupt(message));
    }

    /// Applies a prefix of `entries` to the store, for about `max_steps` units of work. `run` must
    /// be empty. After an error, it holds the results of the preceding entries.
    pub(crate) fn apply(
        &mut self,
        entries: &Batch,
        max_steps: usize,
        run: &mut AppliedRun,
    ) -> Result<(), FatalError> {
        self.machine.apply(entries, run, &mut |run| run.steps < max_steps).map(drop)
    }

    /// Adopts the state of a custom state machine after a job.
    pub(crate) fn set_machine(&mut self, MachineState(machine): MachineState) {
        self.machine = machine;
    }

    /// Advances past an entry that the event loop or a job has applied. Returns the write that was
    /// waiting for its index.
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
        if self.clock_offsets.observe(&entry) {
            self.clock_offsets.keep_latest(MAX_CLOCK_OFFSETS);
        }
        self.writes.on_applied(id)
    }

    /// Finishes an applied batch, and returns an estimate of the bytes that it copied.
    pub(crate) fn finish_batch(&mut self, batch: &Batch, run: &AppliedRun) -> u64 {
        // One step is the entry itself, and each further step counts as a change.
        let changes = run.entries.iter().map(|entry| entry.steps.saturating_sub(1));
        let change_count: usize = changes.map(|count| count.clamp(1, MAX_COUNTED_CHANGES)).sum();
        let copied_bytes = batch.bytes_len() as u64 + change_count as u64 * COPIED_BYTES_PER_CHANGE;
        let data_bytes = self.machine.usage().bytes;
        let deleted_bytes = self.copy_estimate.data_bytes.saturating_sub(data_bytes);
        let bytes = self.copy_estimate.bytes + copied_bytes + deleted_bytes;
        self.copy_estimate = CopyEstimate { bytes, data_bytes };
        copied_bytes
    }

    /// Reports the applied index to the Raft core, and releases the reads that were waiting for it.
    pub(crate) fn notify_applied(&mut self, consensus: &mut RaftHandle) {
        self.clear_applied_heavy_entry();
        consensus.handle(Input::Applied(self.applied_index()));
        self.release_reads(self.applied_index());
    }
}
