//! Replaces the state by that of a snapshot.

use raft_model::{Index, SnapshotId};
use raft_state::machine::checkpoint::CheckpointReport;

use super::Replica;
use crate::driver::clients::Clients;
use crate::driver::core::{Core, Notice, Outbox};
use crate::driver::log::FileQueue;
use crate::driver::service::MachineState;

impl Replica {
    /// The entries up to `index` won't be applied, since a snapshot covers them.
    pub(crate) fn skip_to(
        &mut self,
        core: &Core,
        clients: &mut Clients,
        files: &mut FileQueue,
        index: Index,
    ) {
        if files.cancel_read_for_machine() {
            self.applying.not_fetched();
        }
        self.applying.jump_to(index);
        self.forget_applied_heavy_entry();
        self.checkpoints.installed(core.me());
        for waiter in self.writes.passed_over(index) {
            let text = "this node has installed a snapshot from another node; the write may have \
                        been carried out";
            clients.write_unknown(waiter, text);
        }
    }

    /// Makes room for a snapshot that is loaded in place.
    pub(crate) fn drop_data(&mut self, outbox: &mut Outbox, snapshot: SnapshotId) {
        // The users stay: without them, the node would admit everybody.
        let without_data = self.machine.machine_type().without_data(self.state().clone());
        self.replace_state(outbox, without_data);
        self.is_loading_in_place = true;
        // The event blames a lack of memory.
        if !self.runs_own_machine() {
            outbox.notice(Notice::LoadingInPlace(snapshot));
        }
    }

    /// Serves the state of the snapshot from now on.
    pub(crate) fn install(&mut self, core: &mut Core, loaded: MachineState) {
        self.replace_state(core.outbox(), loaded);
        self.is_loading_in_place = false;
        // The last entry of a snapshot is a checkpoint.
        let index = self.state().applied().index;
        let hash = self.machine.state_hash();
        self.reached_checkpoint(core, CheckpointReport { index, hash });
        self.release_reads(index);
    }

    fn replace_state(&mut self, outbox: &mut Outbox, MachineState(mut swapped): MachineState) {
        self.machine.install(&mut *swapped);
        outbox.free(swapped);
    }
}
