//! Taking, sending and receiving snapshots.
//!
//! It guards that a snapshot never contradicts the log or the cluster. One is written only when the log is durable up
//! to its last entry, sent only while its state is undisputed, and installed only when it is verified and durable.

mod jobs;
mod log_budget;
mod pace;
mod receiver;
mod requests;
mod schedule;
mod thread;
mod transfers;
mod writer;

use std::collections::BTreeMap;

use raft_consensus::Input;
use raft_model::{Chunk, EntryRef, Index, LogTime, Member, SnapshotId, Time};
use raft_storage::{FileReport, LogReport};
use raft_wire::KeptSnapshot;

pub(crate) use self::log_budget::{LogBudget, SNAPSHOTS};
use self::receiver::{LoadInPlace, ReceivedSnapshot};
use self::requests::PinnedSnapshot;
pub use self::schedule::SnapshotRules;
use self::schedule::SnapshotSchedule;
use self::thread::SnapshotThread;
use self::transfers::chunk_lost;
use self::writer::PendingSnapshot;
use super::clients::Clients;
use super::core::{Core, Notice, earliest};
use super::log::{DiskRead, FileQueue, Log};
use super::replica::{Replica, is_change};
use super::service::MachineState;

#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    schedule: SnapshotSchedule,
    /// A snapshot that isn't written before the log is durable up to its last entry.
    pending: Option<PendingSnapshot>,
    /// The value of [`Replica::copied_bytes`] when the last one was begun.
    copied_before: u64,
    /// A received snapshot that the core may install.
    received: Option<ReceivedSnapshot>,
    in_place: Option<LoadInPlace>,
    thread: SnapshotThread,
    /// The reads for members that wait until a dispute about the snapshot's state has ended.
    held_back: BTreeMap<Member, (SnapshotId, DiskRead)>,
    /// The chunk that was last read for each member, during its present connection.
    chunks: BTreeMap<Member, Chunk>,
    pinned: Option<PinnedSnapshot>,
    /// Until when a member that was sent a chunk counts as catching up.
    catch_up_until: Time,
}

impl Snapshots {
    /// `kept` are the undamaged snapshots, the newest first.
    pub(crate) fn new(
        core: &Core,
        replica: &Replica,
        rules: SnapshotRules,
        kept: Vec<KeptSnapshot>,
    ) -> Snapshots {
        let schedule = SnapshotSchedule::new(rules, kept).with_data(replica.machine().usage());
        let mut snapshots = Snapshots { schedule, ..Snapshots::default() };
        snapshots.count_resumed_log(core, replica);
        snapshots
    }

    pub(crate) const fn schedule(&self) -> &SnapshotSchedule {
        &self.schedule
    }

    /// The last index and the log time of the newest snapshot.
    pub(crate) fn newest(&self) -> (Index, LogTime) {
        let newest = self.schedule.kept().first();
        newest.map_or((Index::ZERO, LogTime(0)), |kept| (kept.id.last.index, kept.log_time))
    }

    /// Lets go of the log and the snapshot that were kept for a transfer that has ended.
    pub(crate) fn release_unneeded(&mut self, core: &mut Core, files: &mut FileQueue) {
        self.check_catch_up(core);
        self.check_download(core, files);
    }

    pub(crate) fn deadline(&self, core: &Core) -> Option<Time> {
        let pinned_until = self.pinned.map(|pinned| pinned.until);
        earliest([self.schedule.deadline(), pinned_until, self.log_waits_until(core)])
    }

    /// Takes a report of the file thread. Returns the state, if a load in place has ended.
    pub(crate) fn file_done(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        log: &mut Log,
        report: FileReport,
    ) -> Option<MachineState> {
        let is_log_in_use = log.writes().is_in_use();
        let files = log.files();
        match report {
            FileReport::SnapshotWritten { used, .. } => {
                self.continue_writing(core.outbox(), files, used, is_log_in_use)
            }
            FileReport::SnapshotSaved { snapshot } => self.saved(core, clients, files, snapshot),
            FileReport::NoRoomForSnapshot(error) => {
                self.found_no_space(core.outbox(), clients, files, &error)
            }
            FileReport::Chunk { ticket, bytes } => {
                self.chunk_read(core, clients, files, ticket, bytes)
            }
            FileReport::ChunkLost { ticket } => chunk_lost(core, clients, files, ticket),
            FileReport::ChunkStored { snapshot, has } => {
                files.other_done();
                core.handle(Input::ChunkStored { snapshot, has });
            }
            FileReport::NoRoomForChunk { snapshot, has, error } => {
                // The leader sends the chunk again after a while.
                files.other_done();
                core.notice(Notice::NoRoomForChunk(error.to_string()));
                core.handle(Input::ChunkStored { snapshot, has });
            }
            FileReport::Loading { .. } => self.continue_loading(core.outbox(), files),
            FileReport::Received { snapshot, head, sink } => {
                self.received(core, files, snapshot, head, sink)
            }
            FileReport::KeptLoaded { head, sink } => {
                return self.kept_snapshot_read(core.outbox(), files, head, sink);
            }
            FileReport::ReceivedBad { snapshot, reason, has } => {
                files.other_done();
                core.notice(Notice::SnapshotBad { id: snapshot, text: reason.to_string() });
                core.handle(Input::SnapshotRefused { snapshot, has });
            }
            FileReport::SnapshotsDropped { .. } | FileReport::ReceivedDiscarded => {
                files.other_done()
            }

            other => unreachable!("{other:?} isn't about snapshots"),
        }
        None
    }
}

/// What counts towards the next snapshot.
impl Snapshots {
    #[inline]
    pub(crate) fn count_entry(&mut self, entry: EntryRef<'_>, steps: usize, log_time: LogTime) {
        self.schedule.count_steps(steps);
        self.schedule.applied(entry.bytes().len(), is_change(entry.kind()), log_time);
    }

    pub(crate) fn count_log_write(&mut self, report: &LogReport) {
        self.schedule.log_done(report);
    }

    /// The core has found that a kept snapshot is gone.
    pub(crate) const fn note_loss(&mut self) {
        self.schedule.lost();
    }

    pub(crate) const fn set_log_budget(&mut self, budget: LogBudget) {
        self.schedule.budget = Some(budget);
    }

    pub(crate) fn note_data_size(&mut self, replica: &Replica) {
        if !replica.is_loading_in_place() {
            self.schedule.note_data(replica.machine().usage());
        }
    }

    /// Counts the entries that a machine on disk has applied between the newest snapshot and this start. Otherwise
    /// frequent restarts would put the next snapshot off for ever.
    fn count_resumed_log(&mut self, core: &Core, replica: &Replica) {
        let (snapshot, _) = self.newest();
        let resumed = replica.state().applied().index.0.saturating_sub(snapshot.0);
        if !replica.runs_own_machine() || resumed == 0 {
            return;
        }
        let entries = core.raft().last().index.0 - core.raft().status().base.index.0;
        let bytes = core.about().log_bytes / entries * resumed;
        let log_time = replica.state().log_time();
        self.schedule.resumed(bytes, log_time);
    }
}
