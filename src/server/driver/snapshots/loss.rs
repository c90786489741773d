//! Replaces a lost snapshot, or a damaged part of the log, with a snapshot of the state in memory.
//!
//! The files may be lost on all nodes at once, and the cluster may be idle or without a leader. So
//! unlike other snapshots, this one doesn't wait for a checkpoint.

use raft_model::events::LogEvent;
use raft_model::{Index, SnapshotId};
use raft_storage::StorageError;

use super::SnapshotManager;
use crate::driver::consensus::{FatalError, NodeEvent, Outbox, RaftHandle};
use crate::driver::log::{FileQueue, Log};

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

    /// Takes the next step of a repair. Returns whether that is a snapshot after the entry `applied`.
    pub(crate) fn repair(
        &mut self,
        consensus: &mut RaftHandle,
        log: &mut Log,
        applied: Index,
    ) -> bool {
        self.forget_replaced_loss(consensus.outbox());
        log.release_stop_if_repaired(consensus.now(), self.lost_index.is_some());
        let (newest, _) = self.newest();
        let covered = newest.min(applied).min(consensus.raft().durable_index());
        let needed = log.repair(covered).max(self.lost_index);
        needed.is_some_and(|index| newest < index && index <= applied)
            && self.schedule.can_start(consensus.now())
    }

    /// The error for a shutdown that has closed the log before a repair was finished.
    pub(crate) fn unrepaired_at_stop(
        &self,
        consensus: &RaftHandle,
        log: &Log,
    ) -> Option<FatalError> {
        if !consensus.is_closing_log() || !log.writes().is_stopped() {
            return None;
        }
        let damage = log.describe_damage(self.describe_loss())?;
        Some(FatalError::Corrupt(format!(
            "{damage}, and the node was stopped before it had replaced the file, so its next start \
             may need the data of other nodes: stop none of them while `raft-ctl health` reports \
             bad_read"
        )))
    }

    fn forget_replaced_loss(&mut self, outbox: &mut Outbox) {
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
