//! Applies committed entries, a batch at a time.

use std::mem;

use raft_consensus::Input;
use raft_model::{Batch, EntryRef, Index, Span};
use raft_state::machine::apply::Applied;

use super::Replica;
use super::pending_writes::DecidedWrite;
use crate::driver::core::{Core, Halt, Outbox};
use crate::driver::log::Log;
use crate::driver::service::MachineState;

/// What a change copies of a kept state in addition to its own bytes: the page of its key, and the
/// tree's nodes above it.
const COPIED_BYTES: u64 = 2048;

/// An entry with more changes mostly adds elements to one collection, and they share their pages.
const MAX_COPYING_CHANGES: usize = 2048;

/// What entries would have copied if a snapshot or a scan had always kept an earlier state.
#[derive(Debug, Default)]
pub(super) struct CopyEstimate {
    /// Of all batches that have ended.
    bytes: u64,
    changes_in_batch: usize,
}

impl Replica {
    /// The last entry that was applied, or that an installed snapshot covers.
    pub(crate) const fn applied(&self) -> Index {
        self.applying.applied()
    }

    /// The last entry that may be applied.
    pub(crate) const fn committed(&self) -> Index {
        self.applying.committed()
    }

    /// See [`CopyEstimate`].
    pub(crate) const fn copied_bytes(&self) -> u64 {
        self.copies.bytes
    }

    /// The entries of `span` are committed.
    pub(crate) fn commit(&mut self, outbox: &mut Outbox, span: Span) {
        self.record_commit_times(outbox, span);
        self.applying.commit(span);
    }

    /// Whether the event loop may apply the next entry, and waits for no other thread.
    pub(crate) fn may_apply(&self) -> bool {
        !self.runs_own_machine() && !self.is_loading_in_place() && self.unprepared_entry().is_none()
    }

    /// The next entries to apply. This also has those that are only on disk read for a later call.
    pub(crate) fn next_batch(&mut self, log: &mut Log, max_entries: usize) -> Option<Batch> {
        if let Some(read) = self.applying.next_read(log.recent()) {
            log.files().read(read);
        }
        self.applying.next(log.recent(), max_entries)
    }

    pub(crate) fn entries_read(&mut self, batch: Batch) {
        self.applying.fetched(batch);
    }

    /// The log doesn't hold the entries that were to be read, from `first` on.
    pub(crate) fn entries_missing(&mut self, core: &mut Core, first: Index) {
        if first <= self.applied() {
            // A snapshot was installed meanwhile, and the log has restarted after it.
            return self.applying.not_fetched();
        }
        let text = format!("entry {first} is committed, but the log doesn't hold it");
        core.fail(Halt::Corrupt(text));
    }

    /// Applies the next entry to the store. Also returns how many steps that took.
    #[inline]
    pub(crate) fn apply(&mut self, entry: EntryRef<'_>) -> Result<(Applied, usize), Halt> {
        let (applied, steps) = self.machine.apply(entry)?;
        // One step is the entry itself.
        self.copies.changes_in_batch += steps.saturating_sub(1).clamp(1, MAX_COPYING_CHANGES);
        Ok((applied, steps))
    }

    /// Takes the state in which a job has left a program's own machine.
    pub(crate) fn adopt(&mut self, MachineState(machine): MachineState) {
        self.machine = machine;
    }

    /// Moves on after an entry that the event loop or a job has applied. Returns the write that waited for its index.
    #[inline(always)]
    pub(crate) fn advance(&mut self, core: &Core, entry: EntryRef<'_>) -> Option<DecidedWrite> {
        let id = entry.id();
        self.applying.applied_to(id.index);
        self.checkpoints.applied(entry.kind(), core.now());
        self.checkpoints.count_bytes(entry.bytes().len());
        self.writes.applied(id)
    }

    /// Returns how many bytes the batch may have copied.
    pub(crate) fn end_batch(&mut self, applied: &Batch) -> u64 {
        let changes = mem::take(&mut self.copies.changes_in_batch);
        let copied_bytes = applied.bytes_len() as u64 + changes as u64 * COPIED_BYTES;
        self.copies.bytes += copied_bytes;
        copied_bytes
    }

    /// Tells the core and the waiting reads how far the state has got.
    pub(crate) fn announce_applied(&mut self, core: &mut Core) {
        self.forget_applied_heavy_entry();
        core.handle(Input::Applied(self.applied()));
        self.release_reads(self.applied());
    }
}
