//! Takes snapshots of this node's state. A snapshot starts at a checkpoint, unless it replaces a
//! lost file. It is written from an *image*, a point-in-time view of the state.
//!
//! The file thread writes the snapshot in *steps*. Client writes meanwhile copy the pages that they
//! share with the image, and a *pacer* balances them against the snapshot's progress.

use std::time::Duration;

use raft_consensus::Input;
use raft_model::{LogId, SnapshotId, Time};
use raft_state::machine::snapshot::SnapshotImage;
use raft_storage::{SnapshotHeader, SnapshotSource, StorageError};
use raft_wire::ReplyBody;

use super::SnapshotManager;
use super::schedule::ActiveSnapshot;
use crate::driver::clients::{Clients, RequestError};
use crate::driver::consensus::{NodeEvent, Outbox, RaftHandle};
use crate::driver::log::FileQueue;
use crate::driver::replica::Replica;

/// A state of at least this size isn't snapshotted during log replay.
const LARGE_STATE_BYTES: u64 = 32 << 20;

/// A snapshot that is written as soon as the log is durable up to its last entry. A snapshot must
/// not contain entries that the log could lose on power loss, since it would then contradict the
/// log.
#[derive(Debug)]
pub(super) struct PendingSnapshot {
    header: SnapshotHeader,
    /// For a custom state machine, `None` until a job has captured the image.
    image: Option<SnapshotImage>,
}

impl SnapshotManager {
    /// Whether this node needs a snapshot even at a checkpoint where the leader doesn't request
    /// one.
    pub(crate) fn needs_local_snapshot(&self, now: Time) -> bool {
        self.schedule.is_retry_due(now) || self.schedule.is_overdue()
    }

    /// Starts a snapshot at the entry `last`, which was just applied. `hash` is the state hash
    /// there.
    pub(crate) fn start_snapshot(
        &mut self,
        consensus: &RaftHandle,
        replica: &Replica,
        last: LogId,
        hash: u128,
        is_memory_low: bool,
    ) {
        let time = replica.common_state().log_time();
        self.update_data_size(replica);
        // Unlike clients, a replay can't be throttled. It would copy most pages of the image, which
        // costs memory and time.
        let is_large =
            replica.treats_data_as_large() || self.schedule.data_bytes() >= LARGE_STATE_BYTES;
        if replica.is_replaying() && (is_large || is_memory_low) {
            return self.schedule.postpone(consensus.now());
        }
        if !self.schedule.try_start(last.index, time, consensus.now()) {
            self.skipped = self.schedule.holds_stretched_interval().then_some((last, hash));
            return;
        }
        self.skipped = None;
        self.copied_bytes_at_start = replica.copied_bytes();
        self.data_bytes_at_start = replica.machine().usage().bytes;
        let configuration = consensus.raft().configuration_as_of(last.index);
        let (index, configuration) =
            configuration.expect("the core keeps the configuration as of every applied entry");
        let header = SnapshotHeader {
            cluster: consensus.metadata().cluster,
            epoch: consensus.metadata().epoch,
            last,
            time,
            configuration: (index, configuration.clone()),
            founding: consensus.bootstrap_entry().clone(),
        };
        let image = (!replica.has_custom_machine()).then(|| replica.machine().snapshot_image(hash));
        self.pending = Some(PendingSnapshot { header, image });
    }

    /// Returns a skipped checkpoint once its snapshot can start, since an idle cluster would never
    /// reach another one. If the state has moved on, the next checkpoint takes its place.
    pub(crate) fn take_skipped_checkpoint(
        &mut self,
        consensus: &RaftHandle,
    ) -> Option<(LogId, u128)> {
        let (last, hash) = self.skipped.take_if(|_| !self.schedule.is_in_progress())?;
        if consensus.raft().commit_index() == last.index {
            return Some((last, hash));
        }
        self.schedule.postpone(consensus.now());
        None
    }

    /// Whether a job has yet to capture the image. No entry may be applied until it has.
    pub(crate) fn is_awaiting_image(&self) -> bool {
        self.pending.as_ref().is_some_and(|pending| pending.image.is_none())
    }

    pub(crate) fn set_image(&mut self, image: SnapshotImage) {
        let pending = self.pending.as_mut().expect("only an install drops the pending snapshot");
        pending.image = Some(image);
    }

    /// Writes the pending snapshot if the log is durable up to its last entry.
    pub(crate) fn write_pending(
        &mut self,
        consensus: &mut RaftHandle,
        files: &mut FileQueue,
        replica: &Replica,
    ) {
        let durable = consensus.raft().durable_index();
        if !self.is_awaiting_image()
            && let Some(PendingSnapshot { header, image: Some(image) }) =
                self.pending.take_if(|pending| pending.header.last.index <= durable)
        {
            self.start_writing(consensus.outbox(), files, replica, header, image);
        }
    }

    /// Handles a completed write step. After the last step, the image is returned as
    /// `drained_source`.
    pub(super) fn continue_writing(
        &mut self,
        outbox: &mut Outbox,
        files: &mut FileQueue,
        drained_source: Option<Box<dyn SnapshotSource>>,
        log_sync: Option<Duration>,
    ) {
        // While clients are writing, the log thread gets most of the disk's time, unless the log is
        // growing too fast or an in-place load is waiting for this snapshot to finish.
        let log_sync = log_sync.filter(|_| self.in_place_load.is_none());
        let mut pause_share = Some(1.0);
        if let Some(pacer) = &mut self.schedule.pacer {
            pacer.on_step(outbox.now(), files.write_step_bytes());
            if drained_source.is_some() {
                pacer.on_state_released();
            }
            pause_share = pacer.pause_share();
        }
        if let Some(drained_source) = drained_source {
            outbox.defer_drop(Box::new(drained_source));
        }
        files.continue_writing(outbox.now(), log_sync.zip(pause_share));
        // For a custom state machine, the snapshot thread produces the data for the next step.
        self.continue_dump(outbox, files);
    }

    pub(super) fn on_saved(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        files: &mut FileQueue,
        id: SnapshotId,
    ) {
        files.finish_snapshot(id);
        self.unrestorable_at = None;
        let (ActiveSnapshot { started_at, .. }, retained, waiters) = self.schedule.on_saved(id);
        consensus.emit_event(NodeEvent::SnapshotSaved {
            id,
            elapsed: consensus.now().since(started_at),
        });
        for waiter in waiters {
            let body = ReplyBody::Snapshots(vec![retained]);
            clients.reply_body(waiter.client, waiter.request_id, body);
        }
        consensus.handle(Input::SnapshotSaved(id));
    }

    pub(super) fn on_disk_full(
        &mut self,
        outbox: &mut Outbox,
        clients: &mut Clients,
        files: &mut FileQueue,
        error: &StorageError,
    ) {
        files.finish_task();
        self.abandon_dump(outbox);
        let (ActiveSnapshot { index, .. }, waiters) = self.schedule.on_failed(outbox.now());
        outbox.emit_event(NodeEvent::NoSpaceForSnapshot { index, error: error.to_string() });
        self.skipped = None;
        clients.reject_all(waiters, &RequestError::NoSpaceForSnapshot);
    }

    /// Drops the pending snapshot, because a newer state was installed.
    pub(super) fn drop_pending(&mut self, consensus: &mut RaftHandle, clients: &mut Clients) {
        let Some(pending) = self.pending.take() else { return };
        consensus.outbox().defer_drop(Box::new(pending));
        let waiters = self.schedule.cancel();
        clients.reject_all(waiters, &RequestError::leadership_lost(consensus));
    }
}

/// [Pacing](super::pacer) of writes during a snapshot.
impl SnapshotManager {
    /// The time until which log writes wait for the next snapshot step, if they are being delayed.
    pub(crate) fn log_delayed_until(&self, consensus: &RaftHandle) -> Option<Time> {
        self.schedule.pacer?.log_delayed_until(consensus.now())
    }

    /// Whether a snapshot is in progress that no longer depends on the log.
    pub(crate) const fn is_writing(&self) -> bool {
        self.schedule.is_in_progress() && self.pending.is_none()
    }

    /// An estimate of the bytes that only the snapshot in progress retains, if there is one.
    pub(crate) fn copied_bytes(&self, replica: &Replica) -> Option<u64> {
        let copied_bytes = || replica.copied_bytes() - self.copied_bytes_at_start;
        self.schedule.is_in_progress().then(|| copied_bytes().min(self.data_bytes_at_start))
    }

    pub(crate) fn record_copies(&mut self, bytes: u64) {
        if let Some(pacer) = &mut self.schedule.pacer {
            pacer.record_copies(bytes);
        }
    }

    /// Limits copy-on-write to the free memory. `None` lifts the limit.
    pub(crate) fn limit_copies(&mut self, free_bytes: Option<u64>) {
        let Some(pacer) = &mut self.schedule.pacer else { return };
        match free_bytes {
            Some(free_bytes) => pacer.limit_copies(free_bytes),
            None => pacer.lift_copy_limit(),
        }
    }
}
