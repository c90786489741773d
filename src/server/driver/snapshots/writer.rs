//! Takes snapshots of this node's state.

use raft_consensus::Input;
use raft_model::{LogId, SnapshotId, Time};
use raft_state::machine::snapshot::Image;
use raft_storage::{SnapshotHead, SnapshotSource, StorageError};
use raft_wire::ReplyBody;

use super::Snapshots;
use super::schedule::Taking;
use crate::driver::clients::{Clients, RequestRefusal};
use crate::driver::core::{Core, Notice, Outbox};
use crate::driver::log::FileQueue;
use crate::driver::replica::Replica;

/// A state of this size gets no snapshot during the replay.
const LARGE_STATE_BYTES: u64 = 32 << 20;

/// A snapshot that is written as soon as the log is durable up to its last entry. A snapshot must
/// not contain entries that the log could lose in a power cut, since it would then contradict the
/// log.
#[derive(Debug)]
pub(super) struct PendingSnapshot {
    head: SnapshotHead,
    /// `None` until a job has taken it from a program's own machine.
    image: Option<Image>,
}

impl Snapshots {
    /// Whether this node needs a snapshot at a checkpoint where the leader wants none.
    pub(crate) fn is_needed(&self, now: Time) -> bool {
        self.schedule.is_retry_due(now) || self.schedule.is_overdue()
    }

    /// Begins a snapshot at a checkpoint that was just applied.
    pub(crate) fn begin(
        &mut self,
        core: &Core,
        replica: &Replica,
        last: LogId,
        hash: u128,
        lacks_memory: bool,
    ) {
        let time = replica.state().log_time();
        self.note_data_size(replica);
        // A replay can't be slowed down like clients. It would copy most pages of the image, which costs
        // memory and time.
        let is_large = replica.treats_as_large() || self.schedule.data_bytes() >= LARGE_STATE_BYTES;
        if replica.is_replaying() && (is_large || lacks_memory) {
            return self.schedule.postpone(core.now());
        }
        if !self.schedule.begin(last.index, time, core.now()) {
            return;
        }
        self.copied_before = replica.copied_bytes();
        let configuration = core.raft().configuration_as_of(last.index);
        let (index, configuration) =
            configuration.expect("the core keeps the configuration as of every applied entry");
        let head = SnapshotHead {
            cluster: core.about().cluster,
            epoch: core.about().epoch,
            last,
            time,
            configuration: (index, configuration.clone()),
            founding: core.bootstrap().clone(),
        };
        let image = (!replica.runs_own_machine()).then(|| replica.machine().image(hash));
        self.pending = Some(PendingSnapshot { head, image });
    }

    /// Whether a job has yet to take the image. No entry may be applied before that.
    pub(crate) fn awaits_image(&self) -> bool {
        self.pending.as_ref().is_some_and(|pending| pending.image.is_none())
    }

    pub(crate) fn image_taken(&mut self, image: Image) {
        let pending = self.pending.as_mut().expect("only an install drops it");
        pending.image = Some(image);
    }

    /// Writes the pending snapshot if the log is durable up to its last entry.
    pub(crate) fn write_pending(&mut self, core: &Core, files: &mut FileQueue, replica: &Replica) {
        let durable = core.raft().durable();
        if !self.awaits_image()
            && let Some(PendingSnapshot { head, image: Some(image) }) =
                self.pending.take_if(|pending| pending.head.last.index <= durable)
        {
            let source = self.source_of(replica, image);
            files.write_snapshot(head, source, core.now());
        }
    }

    /// A part of the snapshot is written. With the last one, the image comes back as `used`.
    pub(super) fn continue_writing(
        &mut self,
        outbox: &mut Outbox,
        files: &mut FileQueue,
        used: Option<Box<dyn SnapshotSource>>,
        is_log_in_use: bool,
    ) {
        // While clients write, the log thread gets most of the disk, unless the log grows too fast,
        // or a load waits for the end of this snapshot.
        let mut is_paced = is_log_in_use && self.in_place.is_none();
        if let Some(pace) = &mut self.schedule.pace {
            pace.stepped(outbox.now());
            if used.is_some() {
                pace.end_copies();
            }
            is_paced &= pace.snapshot_may_pause();
        }
        if let Some(used) = used {
            outbox.free(Box::new(used));
        }
        files.continue_writing(outbox.now(), is_paced);
        self.continue_dump(outbox, files);
    }

    pub(super) fn saved(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        files: &mut FileQueue,
        id: SnapshotId,
    ) {
        files.snapshot_done(id);
        let (Taking { begun, .. }, kept, waiters) = self.schedule.saved(id);
        core.notice(Notice::SnapshotSaved { id, took: core.now().since(begun) });
        for waiter in waiters {
            let body = ReplyBody::Snapshots(vec![kept]);
            clients.reply_body(waiter.client, waiter.request, body);
        }
        core.handle(Input::SnapshotSaved(id));
    }

    pub(super) fn found_no_space(
        &mut self,
        outbox: &mut Outbox,
        clients: &mut Clients,
        files: &mut FileQueue,
        error: &StorageError,
    ) {
        files.other_done();
        self.abandon_dump(outbox);
        let (Taking { index, .. }, waiters) = self.schedule.found_no_space(outbox.now());
        outbox.notice(Notice::NoRoomForSnapshot { index, text: error.to_string() });
        clients.refuse_all(waiters, &RequestRefusal::NoSpaceForSnapshot);
    }

    /// Drops the pending snapshot, because a newer state was installed.
    pub(super) fn drop_pending(&mut self, core: &mut Core, clients: &mut Clients) {
        let Some(pending) = self.pending.take() else { return };
        core.outbox().free(Box::new(pending));
        let waiters = self.schedule.given_up();
        clients.refuse_all(waiters, &RequestRefusal::leadership_lost(core));
    }
}

/// The [pace](super::pace) of writes meanwhile.
impl Snapshots {
    /// Until when the log waits for the next step of the snapshot, if it does.
    pub(crate) fn log_waits_until(&self, core: &Core) -> Option<Time> {
        self.schedule.pace?.log_waits_until(core.now())
    }

    /// What writes may have copied of the state that is being written, if one is.
    pub(crate) fn copied_bytes(&self, replica: &Replica) -> Option<u64> {
        self.schedule.is_taking().then(|| replica.copied_bytes() - self.copied_before)
    }

    pub(crate) fn count_copies(&mut self, bytes: u64) {
        if let Some(pace) = &mut self.schedule.pace {
            pace.writes_copied(bytes);
        }
    }

    /// Limits the copies to the memory that is free. `None` lifts the limit.
    pub(crate) fn limit_copies(&mut self, free_bytes: Option<u64>) {
        let Some(pace) = &mut self.schedule.pace else { return };
        match free_bytes {
            Some(free_bytes) => pace.limit_copies(free_bytes),
            None => pace.allow_copies(),
        }
    }
}
