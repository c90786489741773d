//! Replaces a lost snapshot, or a damaged part of the log, with a snapshot of the state in memory.
//!
//! The files may be lost on all nodes at once, and the cluster may be idle or without a leader. So
//! unlike other snapshots, this one doesn't wait for a checkpoint.

use raft_consensus::Input;
use raft_model::SnapshotId;

use super::Driver;
use super::consensus::FatalError;

impl Driver {
    pub(super) fn on_snapshots_lost(&mut self, snapshots: Vec<SnapshotId>) {
        snapshots.into_iter().for_each(|id| self.consensus.handle(Input::SnapshotLost(id)));
        // A shutdown must see the loss together with the end of the check.
        self.process_consensus_outputs();
    }

    pub(super) fn repair_files(&mut self) {
        let Driver { consensus, log, replica, snapshots, execution, .. } = self;
        snapshots.forget_replaced_loss(consensus.outbox());
        log.release_stop_if_repaired(consensus.now(), snapshots.lost_index().is_some());
        let applied = replica.common_state().applied();
        let covered = snapshots.newest().0.min(applied.index).min(consensus.raft().durable_index());
        let needed = log.repair(covered).max(snapshots.lost_index());
        let is_needed = needed
            .is_some_and(|index| (snapshots.newest().0.next()..=applied.index).contains(&index));
        // A job may be applying entries to a custom state machine.
        let is_state_known = !replica.is_loading_in_place()
            && !(replica.has_custom_machine() && execution.is_running());
        if is_needed && is_state_known && snapshots.schedule().can_start(consensus.now()) {
            // A job hashes a custom state machine.
            let hash =
                if replica.has_custom_machine() { 0 } else { replica.machine().state_hash() };
            self.start_snapshot(applied, hash);
        }
    }

    /// The error for a shutdown that has closed the log before a repair was finished.
    pub(super) fn unrepaired_at_stop(&self) -> Option<FatalError> {
        if !self.consensus.is_closing_log() || !self.log.writes().is_stopped() {
            return None;
        }
        let damage = self.log.describe_damage(self.snapshots.describe_loss())?;
        Some(FatalError::Corrupt(format!(
            "{damage}, and the node was stopped before it had replaced the file, so its next start \
             may need the data of other nodes: stop none of them while `raft-ctl health` reports \
             bad_read"
        )))
    }
}
