//! Taking, sending and receiving snapshots.
//!
//! This module ensures that a snapshot never contradicts the log or the cluster. A snapshot is
//! written only when the log is durable up to its last entry, and installed only when it is
//! verified and durable. It isn't sent during a *dispute*, in which members report different hashes
//! for the same state.

mod jobs;
mod log_budget;
mod loss;
mod pacer;
mod receiver;
mod requests;
mod schedule;
mod sender;
mod stretch;
mod thread;
mod verification;
mod writer;

use std::collections::BTreeMap;
use std::time::Duration;

use raft_consensus::Input;
use raft_model::{EntryRef, Index, InstallSnapshot, LogId, LogTime, Member, SnapshotId, Time};
use raft_storage::{FileReport, LogReport, PayloadError, SnapshotFileError};
use raft_wire::RetainedSnapshot;

pub(crate) use self::log_budget::{LogBudget, SNAPSHOTS_ON_DISK};
use self::receiver::{InPlaceLoad, ReceivedSnapshot};
use self::requests::PinnedSnapshot;
pub use self::schedule::SnapshotPolicy;
use self::schedule::SnapshotSchedule;
use self::sender::on_chunk_unavailable;
use self::thread::SnapshotThread;
use self::verification::on_received_unrestorable;
use self::writer::PendingSnapshot;
use super::clients::Clients;
use super::consensus::{NodeEvent, RaftHandle, earliest};
use super::log::{DiskRead, FileQueue, Log};
use super::replica::{Replica, is_state_change};
use super::service::MachineState;

#[derive(Debug, Default)]
pub(crate) struct SnapshotManager {
    schedule: SnapshotSchedule,
    /// A snapshot that is waiting for the log to be durable up to its last entry.
    pending: Option<PendingSnapshot>,
    /// The checkpoint, with its state hash, whose snapshot would have freed a stretched interval, but
    /// found the previous one still in progress.
    skipped: Option<(LogId, u128)>,
    /// The value of [`Replica::copied_bytes`] when the last snapshot started. That counter
    /// estimates the memory that writes copy because a snapshot shares the copy-on-write state.
    copied_bytes_at_start: u64,
    /// The size of the data at that time, which is about the most that the snapshot can retain.
    data_bytes_at_start: u64,
    /// The index of the latest snapshot, if it was discarded because it couldn't be restored.
    unrestorable_at: Option<Index>,
    /// The last index of the newest snapshot whose file was lost, until another one covers it.
    lost_index: Option<Index>,
    /// A received snapshot that the core may install.
    received: Option<ReceivedSnapshot>,
    /// A load for which the node has dropped its current data; see `receiver`.
    in_place_load: Option<InPlaceLoad>,
    thread: SnapshotThread,
    /// Chunk reads for members, deferred until a dispute about the snapshot's state is resolved.
    deferred_reads: BTreeMap<Member, (SnapshotId, DiskRead)>,
    /// The chunk last read for each member during its current connection.
    peer_chunks: BTreeMap<Member, InstallSnapshot>,
    /// The snapshot that a client is downloading.
    pinned: Option<PinnedSnapshot>,
    /// The end of the period in which a member that was sent a chunk counts as catching up.
    catch_up_until: Time,
}

impl SnapshotManager {
    /// `retained` lists the intact snapshots, newest first.
    pub(crate) fn new(
        consensus: &RaftHandle,
        replica: &Replica,
        policy: SnapshotPolicy,
        retained: Vec<RetainedSnapshot>,
    ) -> SnapshotManager {
        let mut schedule =
            SnapshotSchedule::new(policy, retained).with_usage(replica.machine().usage());
        schedule.record_existing_log(consensus.metadata().log_bytes);
        let mut snapshots = SnapshotManager { schedule, ..SnapshotManager::default() };
        snapshots.record_resumed_log(consensus, replica);
        snapshots
    }

    pub(crate) const fn schedule(&self) -> &SnapshotSchedule {
        &self.schedule
    }

    /// The last index and the log time of the newest snapshot.
    pub(crate) fn newest(&self) -> (Index, LogTime) {
        let newest = self.schedule.retained().first();
        newest.map_or((Index::ZERO, LogTime(0)), |retained| {
            (retained.id.last.index, retained.log_time)
        })
    }

    /// Releases the log entries and the snapshot that were retained for a finished transfer.
    pub(crate) fn release_unneeded(&mut self, consensus: &mut RaftHandle, files: &mut FileQueue) {
        self.expire_catch_up(consensus);
        self.unpin_if_needed(consensus, files);
    }

    pub(crate) fn deadline(&self, consensus: &RaftHandle) -> Option<Time> {
        let pinned_until = self.pinned.map(|pinned| pinned.expires_at);
        earliest([self.schedule.deadline(), pinned_until, self.log_delayed_until(consensus)])
    }

    /// Handles a report from the file thread. Returns the loaded state if an in-place load has
    /// finished.
    pub(crate) fn on_file_report(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        log: &mut Log,
        report: FileReport,
    ) -> Option<MachineState> {
        let log_sync = log.writes().undisturbed_sync();
        let files = log.files();
        match report {
            FileReport::SnapshotPending { drained_source, .. } => {
                self.continue_writing(consensus.outbox(), files, drained_source, log_sync)
            }
            FileReport::SnapshotSaved { snapshot } => {
                self.on_saved(consensus, clients, files, snapshot)
            }
            FileReport::NoSpaceForSnapshot(error) => {
                self.on_disk_full(consensus.outbox(), clients, files, &error)
            }
            FileReport::SnapshotInterrupted(error) => {
                self.on_interrupted(consensus.outbox(), files, &error)
            }
            FileReport::Chunk { request_id, bytes } => {
                let read = files.finish_chunk_read(request_id, consensus.now(), log_sync.is_some());
                self.on_chunk_read(consensus, clients, read, bytes)
            }
            FileReport::ChunkUnavailable { request_id } => {
                on_chunk_unavailable(consensus, clients, files, request_id)
            }
            FileReport::ChunkStored { snapshot, next_offset } => {
                files.finish_task();
                consensus.handle(Input::ChunkStored { snapshot, stored_bytes: next_offset });
            }
            FileReport::NoSpaceForChunk { snapshot, next_offset, error } => {
                // The leader sends the chunk again after a while.
                files.finish_task();
                consensus.emit_event(NodeEvent::NoSpaceForChunk(error.to_string()));
                consensus.handle(Input::ChunkStored { snapshot, stored_bytes: next_offset });
            }
            FileReport::Loading { .. } => self.continue_loading(consensus.outbox(), files),
            FileReport::ReceivedLoaded { snapshot, header, sink } => {
                self.on_received(consensus, files, snapshot, header, sink)
            }
            FileReport::RetainedLoaded { header, sink } => {
                return self.on_retained_snapshot_read(consensus.outbox(), files, header, sink);
            }
            FileReport::ReceivedInvalid {
                snapshot,
                reason: SnapshotFileError::Refused(PayloadError::Incompatible(cause)),
                ..
            } => on_received_unrestorable(consensus.outbox(), files, snapshot, &cause),
            FileReport::ReceivedInvalid { snapshot, reason, next_offset } => {
                files.finish_task();
                consensus.emit_event(NodeEvent::SnapshotCorrupt {
                    id: snapshot,
                    error: reason.to_string(),
                });
                consensus.handle(Input::SnapshotLoadFailed { snapshot, stored_bytes: next_offset });
            }
            FileReport::SnapshotsDropped { .. } | FileReport::ReceivedDiscarded => {
                files.finish_task()
            }

            other => unreachable!("{other:?} isn't a snapshot report"),
        }
        None
    }
}

/// Inputs to the snapshot schedule.
impl SnapshotManager {
    #[inline]
    pub(crate) fn record_entry(
        &mut self,
        entry: EntryRef<'_>,
        apply_steps: usize,
        log_time: LogTime,
    ) {
        self.schedule.record_steps(apply_steps);
        self.schedule.record_entry(entry.bytes().len(), is_state_change(entry.kind()), log_time);
    }

    /// Records how long a custom state machine has taken to apply some entries.
    pub(crate) fn record_apply_time(&mut self, time: Duration) {
        self.schedule.apply_time += time;
    }

    pub(crate) fn record_log_write(&mut self, report: &LogReport) {
        self.schedule.record_log_write(report);
    }

    pub(crate) const fn set_log_budget(&mut self, budget: LogBudget) {
        self.schedule.budget = Some(budget);
    }

    pub(crate) fn update_data_size(&mut self, replica: &Replica) {
        if !replica.is_loading_in_place() {
            self.schedule.update_usage(replica.machine().usage());
        }
    }

    /// Accounts for the entries that an on-disk state machine applied between the newest snapshot
    /// and this startup. Otherwise frequent restarts would postpone the next snapshot forever.
    fn record_resumed_log(&mut self, consensus: &RaftHandle, replica: &Replica) {
        let (snapshot_index, _) = self.newest();
        let resumed_entries =
            replica.common_state().applied().index.0.saturating_sub(snapshot_index.0);
        if !replica.has_custom_machine() || resumed_entries == 0 {
            return;
        }
        let log_entries =
            consensus.raft().last_log_id().index.0 - consensus.raft().status().log_base.index.0;
        // Estimate the size of these entries from the average entry size.
        let resumed_bytes = consensus.metadata().log_bytes / log_entries * resumed_entries;
        let log_time = replica.common_state().log_time();
        self.schedule.record_resumed_log(resumed_bytes, log_time);
    }
}
