//! Tracks the snapshots whose files were deleted or damaged, until a new one has replaced them.

use raft_model::events::LogEvent;
use raft_model::{Index, SnapshotId};
use raft_storage::StorageError;

use super::SnapshotManager;
use crate::driver::consensus::{NodeEvent, Outbox};
use crate::driver::log::FileQueue;

impl SnapshotManager {
    /// Called when the core has stopped using a snapshot. Only the newest one must be replaced: a
    /// node has no older one either after it has installed a snapshot.
    pub(crate) fn on_snapshot_lost(&mut self, lost: SnapshotId) {
        self.schedule.retain(|id| id != lost);
        if self.newest().0 < lost.last.index {
            self.lost_index = self.lost_index.max(Some(lost.last.index));
        }
    }

    /// Handles the loss of the file that was being written.
    pub(super) fn on_interrupted(
        &mut self,
        outbox: &mut Outbox,
        files: &mut FileQueue,
        error: &StorageError,
    ) {
        files.finish_task();
        self.abandon_dump(outbox);
        self.skipped = None;
        let index = self.schedule.on_interrupted(outbox.now()).index;
        self.lost_index = self.lost_index.max(Some(index));
        outbox.emit_event(NodeEvent::ReadFailed(error.to_string()));
    }

    /// The entry that a new snapshot must cover, to replace a lost one.
    pub(crate) const fn lost_index(&self) -> Option<Index> {
        self.lost_index
    }

    pub(crate) fn forget_replaced_loss(&mut self, outbox: &mut Outbox) {
        let (newest, _) = self.newest();
        if let Some(lost) = self.lost_index.take_if(|lost| *lost <= newest) {
            let detail = format!("snapshot {newest} has replaced the lost snapshot {lost}");
            outbox.emit_event(NodeEvent::Plain(LogEvent::FileRepaired, detail));
        }
    }

    pub(crate) fn describe_loss(&self) -> Option<String> {
        self.lost_index.map(|index| format!("snapshot {index} was deleted or damaged"))
    }
}
