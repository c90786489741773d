//! Replaces the replica's state with the state from a snapshot.

use raft_model::{ClockOffsets, Index, SnapshotId};
use raft_state::machine::checkpoint::CheckpointReport;

use super::Replica;
use crate::driver::clients::Clients;
use crate::driver::consensus::{NodeEvent, Outbox, RaftHandle};
use crate::driver::log::FileQueue;
use crate::driver::service::MachineState;

impl Replica {
    /// Skips the entries up to `index`, because a snapshot covers them.
    pub(crate) fn skip_to(
        &mut self,
        consensus: &RaftHandle,
        clients: &mut Clients,
        files: &mut FileQueue,
        index: Index,
    ) {
        if files.cancel_apply_read() {
            self.apply_queue.on_fetch_aborted();
        }
        self.apply_queue.skip_to(index);
        self.clock_offsets = ClockOffsets::default();
        self.clear_applied_heavy_entry();
        self.checkpoints.on_snapshot_installed(consensus.local_member());
        for waiter in self.writes.take_through(index) {
            let message = "this node has installed a snapshot from another node; the write may \
                           have been applied";
            clients.reply_unknown_outcome(waiter, message);
        }
    }

    /// Drops the data to free memory for a snapshot that is loaded in place.
    pub(crate) fn drop_data(&mut self, outbox: &mut Outbox, snapshot: SnapshotId) {
        // Keep the users: without them, the node would admit every client.
        let without_data = self.machine.machine_type().without_data(self.common_state().clone());
        self.replace_state(outbox, without_data);
        self.is_loading_in_place = true;
        // The event reports a lack of memory, whereas a custom state machine is always loaded in
        // place.
        if !self.has_custom_machine() {
            outbox.emit_event(NodeEvent::LoadingInPlace(snapshot));
        }
    }

    /// Switches to the state that was loaded from a snapshot.
    pub(crate) fn install_snapshot(&mut self, consensus: &mut RaftHandle, loaded: MachineState) {
        self.replace_state(consensus.outbox(), loaded);
        self.is_loading_in_place = false;
        // The last entry of a snapshot is a checkpoint.
        let index = self.common_state().applied().index;
        let hash = self.machine.state_hash();
        self.on_checkpoint_applied(consensus, CheckpointReport { index, hash });
        self.release_reads(index);
    }

    fn replace_state(&mut self, outbox: &mut Outbox, MachineState(mut state): MachineState) {
        // `install` swaps the two states, so the old one is dropped.
        self.machine.install(&mut *state);
        outbox.defer_drop(state);
    }
}
