//! Handles the completion reports of the log thread, which appends to the log, and of the file
//! thread, which does the other file work.
//!
//! `self.writes` and `self.files` are the work queues of these two threads, and `self.monitor`
//! tracks disk problems. A *spare* is a preallocated log segment.

use std::time::Duration;

use raft_consensus::Input;
use raft_model::{Batch, Index, LogId, SnapshotId};
use raft_storage::{
    DiskSpace, ErrorClass, FileReport, LogOutcome, LogReport, SegmentRotation, StorageError,
};

use super::Log;
use super::fetch::{send_fetched_entries, send_no_entries};
use super::log_queue::LogCompletion;
use super::read_queue::{ReadRequester, ReadSource};
use crate::advice::format_with_advice;
use crate::driver::clients::{Clients, RequestError};
use crate::driver::consensus::{FatalError, NodeEvent, RaftHandle};

/// A file thread result for another driver component to process.
#[derive(Debug)]
pub(crate) enum FileResult {
    /// Committed entries for the state machine.
    Entries(Batch),
    /// The log doesn't contain the entries that the state machine needs, starting at this index.
    EntriesMissing(Index),
    Space(Result<DiskSpace, StorageError>),
    LostSnapshots(Vec<SnapshotId>),
    Snapshot(FileReport),
}

impl Log {
    /// Notifies the Raft core of the writes that are now durable. `needs_outlines` is set for an
    /// on-disk state machine, which resumes from the outlines of finished segments instead of
    /// reading them.
    pub(crate) fn on_write_done(
        &mut self,
        consensus: &mut RaftHandle,
        report: LogReport,
        elapsed: Duration,
        needs_outlines: bool,
    ) {
        self.files.set_needs_spares(report.needs_spares);
        self.metrics.disk_bytes += report.overhead_bytes;
        if let LogOutcome::Written { bytes, rotation, .. } = report.outcome {
            self.metrics.disk_bytes += bytes;
            self.metrics.write_count += 1;
            self.metrics.segment_count += u32::from(rotation != SegmentRotation::None);
            if rotation != SegmentRotation::None && needs_outlines {
                self.files.request_outlines();
            }
        }
        if report.outcome == LogOutcome::SegmentClosed {
            self.metrics.segment_count += 1;
            self.on_segments_changed(consensus.now());
        }
        // Exclude any time for which the process was paused.
        let elapsed =
            self.writes.busy_for(consensus.now()).map_or(elapsed, |busy_for| busy_for.min(elapsed));
        let completion = self.writes.finish_work(consensus.now(), report, elapsed);
        if let LogCompletion::Reset(_) = completion {
            self.files.remove_obsolete_segments();
        }
        if let LogCompletion::Written(seq) | LogCompletion::Reset(seq) = completion {
            consensus.handle(Input::Persisted(seq));
            self.metrics.sync_latency.record(elapsed);
            self.monitor.on_synced(consensus, elapsed);
        } else {
            self.monitor.on_other_work_ended(consensus.outbox(), elapsed);
        }
        self.monitor.on_log_work_finished();
    }

    /// Handles a write whose entries didn't fit on the disk. Its term and vote are durable.
    pub(crate) fn on_disk_full(&mut self, consensus: &mut RaftHandle, error: &StorageError) {
        let elapsed = self.writes.busy_for(consensus.now()).unwrap_or_default();
        self.monitor.on_other_work_ended(consensus.outbox(), elapsed);
        if let Some(seq) = self.writes.on_disk_full(consensus.now()) {
            consensus.handle(Input::HardStatePersisted(seq));
        }
        self.monitor.on_log_work_finished();
        self.monitor.on_disk_full(consensus.outbox(), error);
    }

    pub(crate) fn on_file_report(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        report: FileReport,
    ) -> Option<FileResult> {
        let elapsed = self.files.busy_for(consensus.now()).unwrap_or_default();
        self.monitor.on_file_work_finished(consensus.outbox(), elapsed);
        match report {
            FileReport::SparesReady => self.files.finish_spares(consensus.now(), true),
            FileReport::SparesPending => self.files.continue_spares(consensus.now()),
            FileReport::NoSpaceForSpare(error) => {
                self.files.finish_spares(consensus.now(), false);
                consensus.emit_event(NodeEvent::NoSpaceForSpare(error.to_string()));
            }
            FileReport::OutlineWritten { has_more: true } => {
                self.files.finish_task();
                self.files.request_outlines();
            }
            FileReport::OutlineWritten { has_more: false } | FileReport::Freed => {
                self.files.finish_task()
            }
            FileReport::Compacted { segments, has_more, base, log_bytes } => {
                self.files.finish_compaction(consensus.now(), has_more, self.writes().is_active());
                self.on_compacted(consensus, segments, base, log_bytes);
            }
            FileReport::ReadFailed { request_id, error } => {
                self.on_read_failed(consensus, clients, request_id, &error)
            }
            FileReport::Entries { request_id, batch } => {
                return self.on_entries_read(consensus, clients, request_id, batch);
            }
            FileReport::EntriesUnavailable { request_id } => {
                return self.on_entries_missing(consensus, clients, request_id);
            }
            FileReport::Space(space) => {
                self.files.finish_task();
                return Some(FileResult::Space(space));
            }
            FileReport::Checked(check) => {
                self.on_files_checked(consensus, &check);
                return Some(FileResult::LostSnapshots(check.lost_snapshots));
            }
            FileReport::Scrubbed { bytes, is_finished } => {
                self.files.finish_task();
                self.files.checks.on_scrubbed(consensus.now(), bytes, is_finished);
            }
            report => return Some(FileResult::Snapshot(report)),
        }
        None
    }

    fn on_compacted(
        &mut self,
        consensus: &mut RaftHandle,
        removed_segments: usize,
        base: LogId,
        log_bytes: u64,
    ) {
        self.metrics.segment_count =
            self.metrics.segment_count.saturating_sub(removed_segments as u32);
        self.metrics.disk_bytes = log_bytes;
        if removed_segments > 0 {
            consensus.emit_event(NodeEvent::Compacted {
                segments: removed_segments,
                base,
                log_bytes,
            });
            consensus.handle(Input::Compacted { base });
            self.on_segments_changed(consensus.now());
        }
    }

    fn on_entries_read(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        read_id: u64,
        batch: Batch,
    ) -> Option<FileResult> {
        match self.files.finish_read(read_id).requester {
            ReadRequester::StateMachine => return Some(FileResult::Entries(batch)),
            ReadRequester::Peer { peer, ticket } => {
                self.on_peer_read_done(consensus, peer, ticket, batch)
            }
            ReadRequester::LogFetch(fetch) => {
                send_fetched_entries(consensus, clients, fetch, Some(&batch))
            }
            ReadRequester::Client { .. } => unreachable!("clients read only snapshots"),
        }
        None
    }

    /// Handles a read of entries that aren't in the log.
    fn on_entries_missing(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        read_id: u64,
    ) -> Option<FileResult> {
        let read = self.files.finish_read(read_id);
        match (read.requester, read.source) {
            (ReadRequester::LogFetch(fetch), _) => {
                send_fetched_entries(consensus, clients, fetch, None)
            }
            (ReadRequester::StateMachine, ReadSource::Entries { first, .. }) => {
                return Some(FileResult::EntriesMissing(first));
            }
            // The log was compacted or replaced during the read. Report an empty read, because the
            // core requests no other entries for this peer until it has a result.
            (ReadRequester::Peer { peer, ticket }, ReadSource::Entries { first, .. }) => {
                consensus.handle(Input::LogRead { peer, ticket, first, entry_sizes: Vec::new() });
            }
            _ => {}
        }
        None
    }

    fn on_read_failed(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        read_id: u64,
        error: &StorageError,
    ) {
        let read = self.files.finish_read(read_id);
        match (read.requester, read.source) {
            (ReadRequester::LogFetch(fetch), _) => {
                self.on_foreign_read_error(consensus, error);
                send_no_entries(consensus, clients, fetch);
            }
            (ReadRequester::Client { client, request_id }, _) => {
                self.on_foreign_read_error(consensus, error);
                clients.reject(client, request_id, &RequestError::SnapshotGone);
            }
            // The member will get the snapshot that replaces these entries.
            (ReadRequester::Peer { peer, ticket }, ReadSource::Entries { first, last })
                if last <= consensus.raft().commit_index() =>
            {
                self.on_foreign_read_error(consensus, error);
                self.postpone_failed_read(peer, ticket, first);
            }
            (ReadRequester::StateMachine | ReadRequester::Peer { .. }, _) => {
                fail_on_read_error(consensus, error)
            }
        }
    }
}

/// Handles unreadable or corrupt data that no snapshot can replace. None of the data is used. The node
/// exits, and repairs itself at its next start. A leader first transfers leadership, which doesn't
/// require that data.
fn fail_on_read_error(consensus: &mut RaftHandle, error: &StorageError) {
    if consensus.is_active_leader() {
        consensus.emit_event(NodeEvent::ReadFailed(error.to_string()));
    }
    let message = format_with_advice(error);
    consensus.fail(match error.class() {
        ErrorClass::Corrupt => FatalError::Corrupt(message),
        _ => FatalError::Disk(message),
    });
}
