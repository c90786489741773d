//! Loads a received snapshot, in one of two ways:
//!
//! - *Alongside* the current state, if both fit in memory. The file thread loads the snapshot while
//!   verifying it. When the Raft core installs it, the event loop swaps the two states.
//! - *In place*. The file thread only verifies the snapshot. When the core installs it, the node
//!   drops its data and reads the file again. During the load it stores entries and votes, but
//!   applies nothing and serves no reads. The snapshot is durable before the data is dropped, so a
//!   crash loses nothing. A custom state machine has only one instance, so it is always loaded this
//!   way, by the [snapshot thread](super::thread).

use raft_consensus::Input;
use raft_model::SnapshotId;
use raft_storage::{SnapshotHeader, SnapshotSink};
use raft_wire::RetainedSnapshot;

use super::SnapshotManager;
use crate::driver::clients::Clients;
use crate::driver::consensus::{FatalError, Outbox, RaftHandle};
use crate::driver::log::{FileQueue, Log};
use crate::driver::replica::Replica;
use crate::driver::service::{MachineState, SnapshotLoader, check_last_applied};

/// A received snapshot that is verified and durable.
#[derive(Debug)]
pub(super) struct ReceivedSnapshot {
    id: SnapshotId,
    /// The snapshot's state, if it was loaded alongside the current state.
    machine: Option<MachineState>,
}

/// An installed snapshot whose state isn't in memory yet.
#[derive(Debug)]
pub(super) struct InPlaceLoad {
    id: SnapshotId,
    has_started: bool,
    /// A newer snapshot that arrived during the load. The file thread reads one snapshot at a time.
    next: Option<SnapshotId>,
}

impl SnapshotManager {
    /// Verifies a fully received snapshot, and also loads it if it fits in memory alongside the
    /// current state.
    pub(crate) fn load_received(
        &mut self,
        files: &mut FileQueue,
        replica: &Replica,
        snapshot: SnapshotId,
        fits_in_memory: bool,
    ) {
        if let Some(load) = &mut self.in_place_load {
            load.next = Some(snapshot);
            return;
        }
        let sink = if !replica.has_custom_machine() && fits_in_memory {
            SnapshotLoader::sink(&replica.machine().machine_type())
        } else {
            SnapshotLoader::trial_sink(&replica.machine().machine_type())
        };
        files.load_received(snapshot, sink);
    }

    /// Passes a received and verified snapshot to the core, which decides whether to install it.
    pub(super) fn on_received(
        &mut self,
        consensus: &mut RaftHandle,
        files: &mut FileQueue,
        id: SnapshotId,
        header: SnapshotHeader,
        sink: Box<dyn SnapshotSink>,
    ) {
        files.finish_snapshot(id);
        let SnapshotHeader { time: log_time, configuration, .. } = header;
        let is_loaded = !SnapshotLoader::is_verify_only(&*sink);
        let machine = is_loaded.then(|| SnapshotLoader::extract_state(sink));
        if let Some(machine) = &machine
            && let Err(message) = check_last_applied(machine, id.last, log_time)
        {
            return consensus.outbox().halt(FatalError::Corrupt(message));
        }
        self.schedule.add_retained(RetainedSnapshot { id, log_time });
        self.received = Some(ReceivedSnapshot { id, machine });
        consensus.handle(Input::SnapshotLoaded { snapshot: id, configuration, log_time });
    }

    /// Installs the received snapshot at the core's request. Returns its state, or `None` if it
    /// must be loaded in place.
    pub(crate) fn install(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        id: SnapshotId,
    ) -> Option<MachineState> {
        let received = self.received.take().filter(|received| received.id == id);
        let received = received.expect("the core installs the snapshot that was just received");
        self.drop_pending(consensus, clients);
        if received.machine.is_none() {
            self.in_place_load = Some(InPlaceLoad { id, has_started: false, next: None });
        }
        received.machine
    }

    /// Drops a received snapshot after the core's decision. If the core hasn't installed it by now,
    /// it never will.
    pub(crate) fn drop_uninstalled(&mut self, outbox: &mut Outbox) {
        if let Some(received) = self.received.take() {
            outbox.defer_drop(Box::new(received));
        }
    }

    /// Starts the pending in-place load once the old data and log have been freed, since the file
    /// thread won't free them during the load:
    ///
    /// - No snapshot is being written, because it would still reference the data. So would a job,
    ///   so the caller must ensure that the executor is idle.
    /// - Nothing is waiting to be dropped or removed by the file thread.
    /// - The log reset is durable, which lets the old log be removed. This isn't required if the
    ///   disk is full.
    pub(crate) fn maybe_start_in_place_load(
        &mut self,
        consensus: &RaftHandle,
        log: &mut Log,
        replica: &Replica,
    ) {
        if let Some(load) = &mut self.in_place_load
            && !load.has_started
            && !self.schedule.is_in_progress()
            && !consensus.has_garbage()
            && !log.files().has_pending_cleanup()
            && (consensus.raft().durable_index() >= load.id.last.index
                || log.writes().is_disk_full())
        {
            load.has_started = true;
            let id = load.id;
            let sink = if replica.has_custom_machine() {
                self.start_restore(replica)
            } else {
                SnapshotLoader::sink(&replica.machine().machine_type())
            };
            log.files().load_retained(id, sink);
        }
    }

    /// Called once the replica has the snapshot's state. Returns any newer snapshot that arrived
    /// during the load.
    pub(crate) fn on_installed(&mut self, replica: &Replica) -> Option<SnapshotId> {
        self.schedule.on_installed(replica.common_state().log_time(), replica.machine().usage());
        self.unrestorable_at = None;
        self.in_place_load.take()?.next
    }
}

/// Returns the state that was loaded in place. Halts the node if the state doesn't match the
/// snapshot's header.
pub(super) fn validate_loaded_state(
    outbox: &mut Outbox,
    header: &SnapshotHeader,
    sink: Box<dyn SnapshotSink>,
) -> Option<MachineState> {
    let machine = SnapshotLoader::extract_state(sink);
    if let Err(message) = check_last_applied(&machine, header.last, header.time) {
        outbox.halt(FatalError::Corrupt(message));
        return None;
    }
    Some(machine)
}
