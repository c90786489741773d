//! Loads a received snapshot, in one of two ways:
//!
//! - *Beside* the present state, if both fit into memory. The file thread loads the snapshot while it
//!   verifies it. When the core installs it, the event loop swaps the two states.
//! - *In place*. The file thread only verifies the snapshot. When the core installs it, the node drops
//!   its data and reads the file again. Meanwhile it stores entries and votes, but applies nothing and
//!   answers no read. The snapshot is durable before the data is dropped, so a crash loses nothing.
//!   A program gives its node only one machine, which is always loaded this way, by the
//!   [snapshot thread](super::thread).

use raft_consensus::Input;
use raft_model::SnapshotId;
use raft_storage::{SnapshotHead, SnapshotSink};
use raft_wire::KeptSnapshot;

use super::Snapshots;
use crate::driver::clients::Clients;
use crate::driver::core::{Core, Halt, Outbox};
use crate::driver::log::{FileQueue, Log};
use crate::driver::replica::Replica;
use crate::driver::service::{Loading, MachineState, check_end};

/// A received snapshot that is verified and durable.
#[derive(Debug)]
pub(super) struct ReceivedSnapshot {
    id: SnapshotId,
    /// Its state, if that was loaded beside the present one.
    machine: Option<MachineState>,
}

/// An installed snapshot whose state isn't in memory yet.
#[derive(Debug)]
pub(super) struct LoadInPlace {
    id: SnapshotId,
    has_begun: bool,
    /// A newer snapshot that has arrived meanwhile. The file thread reads one at a time.
    next: Option<SnapshotId>,
}

impl Snapshots {
    /// Verifies a snapshot that was received completely.
    pub(crate) fn load_received(
        &mut self,
        files: &mut FileQueue,
        replica: &Replica,
        snapshot: SnapshotId,
        fits_beside: bool,
    ) {
        if let Some(load) = &mut self.in_place {
            load.next = Some(snapshot);
            return;
        }
        let sink = if !replica.runs_own_machine() && fits_beside {
            Loading::sink(&replica.machine().machine_type())
        } else {
            Loading::sink_without_memory()
        };
        files.load(snapshot, sink);
    }

    /// A received snapshot is verified. The core decides whether to install it.
    pub(super) fn received(
        &mut self,
        core: &mut Core,
        files: &mut FileQueue,
        id: SnapshotId,
        head: SnapshotHead,
        sink: Box<dyn SnapshotSink>,
    ) {
        files.snapshot_done(id);
        let SnapshotHead { time: log_time, configuration, .. } = head;
        let is_loaded = !Loading::is_without_memory(&*sink);
        let machine = is_loaded.then(|| Loading::machine(sink));
        if let Some(machine) = &machine
            && let Err(text) = check_end(machine, id.last, log_time)
        {
            return core.outbox().halt(Halt::Corrupt(text));
        }
        self.schedule.keep(KeptSnapshot { id, log_time });
        self.received = Some(ReceivedSnapshot { id, machine });
        core.handle(Input::SnapshotReceived { snapshot: id, configuration, log_time });
    }

    /// The core installs the received snapshot. Returns its state, unless that has yet to be loaded in place.
    pub(crate) fn install(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        id: SnapshotId,
    ) -> Option<MachineState> {
        let received = self.received.take().filter(|received| received.id == id);
        let received = received.expect("the core installs the snapshot that was just received");
        self.drop_pending(core, clients);
        if received.machine.is_none() {
            self.in_place = Some(LoadInPlace { id, has_begun: false, next: None });
        }
        received.machine
    }

    /// The core has decided by now. If it hasn't installed the received snapshot, it never will.
    pub(crate) fn drop_uninstalled(&mut self, outbox: &mut Outbox) {
        if let Some(received) = self.received.take() {
            outbox.free(Box::new(received));
        }
    }

    /// Begins to load once the old data and log are freed, since the file thread won't do that during the load.
    /// A snapshot that is being written still holds the data. So would a job, so the executor must be idle.
    /// The log goes when its reset is durable.
    pub(crate) fn begin_load_in_place(&mut self, core: &Core, log: &mut Log, replica: &Replica) {
        if let Some(load) = &mut self.in_place
            && !load.has_begun
            && !self.schedule.is_taking()
            && !core.has_garbage()
            && !log.files().has_space_to_free()
            && (core.raft().durable() >= load.id.last.index || log.writes().is_full())
        {
            load.has_begun = true;
            let id = load.id;
            let sink = match replica.runs_own_machine() {
                true => self.begin_restore(replica),
                false => Loading::sink(&replica.machine().machine_type()),
            };
            log.files().load_kept(id, sink);
        }
    }

    /// The replica has the snapshot's state. Returns a newer snapshot that has arrived during the load.
    pub(crate) fn installed(&mut self, replica: &Replica) -> Option<SnapshotId> {
        self.schedule.installed(replica.state().log_time(), replica.machine().usage());
        self.in_place.take()?.next
    }
}

/// The state that was loaded in place. If it isn't the one that `head` promises, the node ends.
pub(super) fn loaded_state(
    outbox: &mut Outbox,
    head: &SnapshotHead,
    sink: Box<dyn SnapshotSink>,
) -> Option<MachineState> {
    let machine = Loading::machine(sink);
    if let Err(text) = check_end(&machine, head.last, head.time) {
        outbox.halt(Halt::Corrupt(text));
        return None;
    }
    Some(machine)
}
