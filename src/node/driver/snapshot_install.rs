//! Replaces the state by that of a received snapshot, in one of two ways:
//!
//! - *Beside* the present state, if both fit into memory. The file thread loads the snapshot while it
//!   verifies it. When the core installs it, the event loop swaps the two states.
//! - *In place*. The file thread only verifies the snapshot. When the core installs it, the node drops
//!   its data and reads the file again. Meanwhile it stores entries and votes, but applies nothing and
//!   answers no read. The snapshot is durable before the data is dropped, so a crash loses nothing.
//!   A program gives its node only one machine, which is always loaded this way, by the
//!   [snapshot thread](super::snapshot_thread).

use std::mem;

use super::content::{Loading, check_end};
use super::refusal::RequestRefusal;
use super::service::Machine;
use super::{Driver, Halt, Notice};
use crate::machine::checkpoint::CheckpointReport;
use crate::model::SnapshotId;
use crate::raft::Input;
use crate::storage::{SnapshotHead, SnapshotSink};
use crate::wire::KeptSnapshot;

/// A received snapshot that is verified and durable.
#[derive(Debug)]
pub(super) struct ReceivedSnapshot {
    id: SnapshotId,
    /// Its state, if that was loaded beside the present one.
    machine: Option<Machine>,
}

/// An installed snapshot whose state isn't in memory yet.
#[derive(Debug)]
pub(super) struct LoadInPlace {
    id: SnapshotId,
    has_begun: bool,
    /// A newer snapshot that has arrived meanwhile. The file thread reads one at a time.
    next: Option<SnapshotId>,
}

impl Driver {
    /// Whether the node has dropped its data to load a snapshot. Its sessions, users and applied index
    /// are still those of before.
    #[must_use]
    pub const fn is_loading_in_place(&self) -> bool {
        self.snapshots.in_place.is_some()
    }

    /// Verifies a snapshot that was received completely.
    pub(super) fn load_received(&mut self, snapshot: SnapshotId) {
        if let Some(load) = &mut self.snapshots.in_place {
            load.next = Some(snapshot);
            return;
        }
        let sink = if !self.runs_own_machine() && self.has_memory_to_load(snapshot.bytes) {
            Loading::sink(&self.replica.machine.machine_type())
        } else {
            Loading::sink_without_memory()
        };
        self.files.load(snapshot, sink);
    }

    /// A received snapshot is verified. The core decides whether to install it.
    pub(super) fn received(
        &mut self,
        id: SnapshotId,
        head: SnapshotHead,
        sink: Box<dyn SnapshotSink>,
    ) {
        self.files.snapshot_done(id);
        let SnapshotHead { time: log_time, configuration, .. } = head;
        let is_loaded = !Loading::is_without_memory(&*sink);
        let machine = is_loaded.then(|| Loading::machine(sink));
        if let Some(machine) = &machine
            && let Err(text) = check_end(machine, id.last, log_time)
        {
            return self.halt(Halt::Corrupt(text));
        }
        self.snapshots.schedule.keep(KeptSnapshot { id, log_time });
        self.snapshots.received = Some(ReceivedSnapshot { id, machine });
        self.core(Input::SnapshotReceived { snapshot: id, configuration, log_time });
    }

    /// The core continues after the received snapshot. The entries up to there won't be applied.
    pub(super) fn install(&mut self, snapshot: SnapshotId, begins_anew: bool) {
        let received = self.snapshots.received.take().filter(|received| received.id == snapshot);
        let received = received.expect("the core installs the snapshot that was just received");
        let index = snapshot.last.index;
        if begins_anew {
            self.files.free(Box::new(mem::take(&mut self.recent)));
            self.access.cut(index);
        }
        if self.files.reads.drop_for_machine() {
            self.replica.applying.not_fetched();
        }
        self.drop_pending_snapshot();
        self.replica.applying.jump_to(index);
        self.forget_applied_heavy_entry();
        self.replica.checkpoints.installed(self.about.me);
        for waiter in self.requests.proposals.passed_over(index) {
            self.unknown(
                waiter,
                "this node has installed a snapshot from another node; the write may have been \
                 carried out",
            );
        }
        match received.machine {
            Some(machine) => self.continue_with(machine),
            None => self.drop_data_for(snapshot),
        }
    }

    fn drop_data_for(&mut self, id: SnapshotId) {
        // Long answers and scans would keep the data alive.
        self.end_all_long_answers(&RequestRefusal::LoadingSnapshot);
        let (machine, mut host) = self.streams();
        machine.end_all(&mut host, &RequestRefusal::LoadingSnapshot);
        // The users stay: without them, the node would admit everybody.
        let without_data = machine.machine_type().without_data(machine.common().clone());
        self.replace_state(without_data);
        self.snapshots.in_place = Some(LoadInPlace { id, has_begun: false, next: None });
        // The event blames a lack of memory.
        if !self.runs_own_machine() {
            self.notice(Notice::LoadingInPlace(id));
        }
    }

    /// Begins to load once the old data and log are freed, since the file thread won't do that during the load.
    /// A job, or a snapshot that is being written, still holds the data. The log goes when its reset is durable.
    pub(super) fn begin_load_in_place(&mut self) {
        if let Some(load) = &mut self.snapshots.in_place
            && !load.has_begun
            && !self.snapshots.schedule.is_taking()
            && self.execution.is_idle()
            && !self.files.has_space_to_free()
            && (self.raft.durable() >= load.id.last.index || self.log.is_full())
        {
            load.has_begun = true;
            let id = load.id;
            let sink = match self.runs_own_machine() {
                true => self.begin_restore(),
                false => Loading::sink(&self.machine_type()),
            };
            self.files.load_kept(id, sink);
        }
    }

    pub(super) fn loaded_in_place(&mut self, head: &SnapshotHead, sink: Box<dyn SnapshotSink>) {
        let machine = Loading::machine(sink);
        if let Err(text) = check_end(&machine, head.last, head.time) {
            return self.halt(Halt::Corrupt(text));
        }
        let load = self.snapshots.in_place.take().expect("only such a load reads a kept snapshot");
        self.continue_with(machine);
        if let Some(next) = load.next {
            self.load_received(next);
        }
    }

    /// Serves the state of the installed snapshot from now on.
    fn continue_with(&mut self, loaded: Machine) {
        self.replace_state(loaded);
        self.review_access();
        let index = self.state().applied().index;
        let log_time = self.state().log_time();
        self.snapshots.schedule.installed(log_time, self.replica.machine.usage());
        // The last entry of a snapshot is a checkpoint.
        let hash = self.replica.machine.state_hash();
        self.reached_checkpoint(CheckpointReport { index, hash });
        self.requests.reads.applied(index);
        self.requests.reads.release(self.replica.machine.next_expiry());
    }

    fn replace_state(&mut self, Machine(mut swapped): Machine) {
        self.replica.machine.install(&mut *swapped);
        self.files.free(swapped);
    }
}
