//! What the log thread and the file thread report.

use std::time::Duration;

use raft_consensus::Input;
use raft_model::{Batch, Index, LogId};
use raft_storage::{ErrorClass, FileReport, LogDone, LogReport, Rotated, Space, StorageError};

use super::Log;
use super::log_queue::Finished;
use super::read_queue::{Reader, Source};
use super::repair_source::{send_fetched, send_no_entries};
use crate::advice::with_advice;
use crate::driver::clients::{Clients, RequestRefusal};
use crate::driver::core::{Core, Halt, Notice};

/// A result of the file thread that another part waits for.
#[derive(Debug)]
pub(crate) enum FileResult {
    /// Committed entries for the state machine.
    Entries(Batch),
    /// The log doesn't hold the state machine's entries from this one on.
    EntriesMissing(Index),
    Space(Space),
    Snapshot(FileReport),
}

impl Log {
    /// Tells the core which writes are durable. A machine on disk resumes without the finished segments, so it
    /// `needs_outlines` of them.
    pub(crate) fn write_done(
        &mut self,
        core: &mut Core,
        report: LogReport,
        took: Duration,
        needs_outlines: bool,
    ) {
        self.files.want_spares(report.spares_wanted);
        self.figures.disk_bytes += report.overhead;
        if let LogDone::Written { bytes, rotated, .. } = report.done {
            self.figures.disk_bytes += bytes;
            self.figures.writes += 1;
            self.figures.segments += u32::from(rotated != Rotated::No);
            if rotated != Rotated::No && needs_outlines {
                self.files.want_outlines();
            }
        }
        // Without the time in which the process was paused.
        let took = self.writes.busy_for(core.now()).map_or(took, |age| age.min(took));
        let finished = self.writes.finished(core.now(), report, took);
        if let Finished::Reset(_) = finished {
            self.files.remove_void();
        }
        if let Finished::Written(seq) | Finished::Reset(seq) = finished {
            core.handle(Input::Persisted(seq));
            self.figures.syncs.record(took);
            self.monitor.synced(core, took);
        }
        self.monitor.log_ended();
    }

    /// The disk had no space for the entries. Term and vote are durable.
    pub(crate) fn write_found_full(&mut self, core: &mut Core, text: String) {
        if let Some(seq) = self.writes.found_full(core.now()) {
            core.handle(Input::VotePersisted(seq));
        }
        self.monitor.log_ended();
        self.monitor.found_full(core.outbox(), text);
    }

    pub(crate) fn file_done(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        report: FileReport,
    ) -> Option<FileResult> {
        self.monitor.file_work_ended();
        match report {
            FileReport::SpareReady => self.files.spare_done(core.now(), true),
            FileReport::SpareBegun => self.files.continue_spare(core.now()),
            FileReport::NoRoomForSpare(error) => {
                self.files.spare_done(core.now(), false);
                core.notice(Notice::NoSpare(error.to_string()));
            }
            FileReport::Outlined { more: true } => {
                self.files.other_done();
                self.files.want_outlines();
            }
            FileReport::Outlined { more: false } | FileReport::Freed => self.files.other_done(),
            FileReport::Removed { segments, more, base, log_bytes } => {
                self.files.removed(more);
                self.compacted(core, segments, base, log_bytes);
            }
            FileReport::Unreadable { ticket, error } => {
                self.read_failed(core, clients, ticket, &error)
            }
            FileReport::Entries { ticket, batch } => {
                return self.entries_read(core, clients, ticket, batch);
            }
            FileReport::NotHeld { ticket } => return self.entries_not_held(core, clients, ticket),
            FileReport::Space(space) => {
                self.files.other_done();
                return space.map(FileResult::Space);
            }
            report => return Some(FileResult::Snapshot(report)),
        }
        None
    }

    fn compacted(&mut self, core: &mut Core, segments: usize, base: LogId, log_bytes: u64) {
        self.figures.segments = self.figures.segments.saturating_sub(segments as u32);
        self.figures.disk_bytes = log_bytes;
        if segments > 0 {
            core.notice(Notice::Compacted { segments, base, log_bytes });
            core.handle(Input::Compacted { base });
        }
    }

    fn entries_read(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        ticket: u64,
        batch: Batch,
    ) -> Option<FileResult> {
        match self.files.read_done(ticket).reader {
            Reader::Machine => return Some(FileResult::Entries(batch)),
            Reader::Peer { peer, ticket } => self.read_for_peer_done(core, peer, ticket, batch),
            Reader::LogFetch(fetch) => send_fetched(core, clients, fetch, Some(&batch)),
            Reader::Client { .. } => unreachable!("clients read only snapshots"),
        }
        None
    }

    /// The log doesn't hold the entries that were to be read.
    fn entries_not_held(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        ticket: u64,
    ) -> Option<FileResult> {
        let read = self.files.read_done(ticket);
        match (read.reader, read.source) {
            (Reader::LogFetch(fetch), _) => send_fetched(core, clients, fetch, None),
            (Reader::Machine, Source::Entries { first, .. }) => {
                return Some(FileResult::EntriesMissing(first));
            }
            // The log was compacted or replaced meanwhile. Until the core hears that, it asks for no other
            // entries for this member.
            (Reader::Peer { peer, ticket }, Source::Entries { first, .. }) => {
                core.handle(Input::LogRead { peer, ticket, first, bytes: Vec::new() });
            }
            _ => {}
        }
        None
    }

    fn read_failed(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        ticket: u64,
        error: &StorageError,
    ) {
        match self.files.read_done(ticket).reader {
            Reader::LogFetch(fetch) => {
                self.monitor.bad_read_for_client(core, error);
                send_no_entries(core, clients, fetch);
            }
            Reader::Client { client, request } => {
                self.monitor.bad_read_for_client(core, error);
                clients.refuse(client, request, &RequestRefusal::SnapshotGone);
            }
            Reader::Machine | Reader::Peer { .. } => bad_read(core, error),
        }
    }
}

/// The node can't read data that its cluster needs, or the data is damaged. Nothing of it is
/// used. The node ends and repairs itself at its next start. A leader first transfers
/// leadership, which needs none of that data.
fn bad_read(core: &mut Core, error: &StorageError) {
    if core.is_active_leader() {
        core.notice(Notice::BadRead(error.to_string()));
    }
    let text = with_advice(error);
    core.fail(match error.class() {
        ErrorClass::Corrupt => Halt::Corrupt(text),
        _ => Halt::Disk(text),
    });
}
