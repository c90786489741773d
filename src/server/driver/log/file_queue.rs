//! The work queue of the file thread, which prepares *spare* log segments, reads old entries,
//! and handles snapshot files. The thread runs one task at a time, in priority order. A separate
//! log thread appends to the log.
//!
//! The methods here do no I/O. [`FileQueue::next_work`] hands out a task, and a `finish_*` or
//! `continue_*` method records the thread's report on it. Long operations are split into *steps*,
//! one per task.

use std::any::Any;
use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use raft_model::{Index, MAX_CHUNK_BYTES, SnapshotId, Time};
use raft_storage::{FileWork, SnapshotHeader, SnapshotSink, SnapshotSource};

use super::file_checks::CheckQueue;
use super::read_queue::{DiskRead, ReadQueue, ReadSource};
use super::step_size::{MAX_STEP_BYTES, StepSize};

/// While clients are writing, the file thread pauses after each step of a snapshot or a compaction
/// for `THROTTLE_FACTOR * step duration`. This leaves most of the disk bandwidth to the log.
const THROTTLE_FACTOR: u32 = 3;

/// How many syncs of the log a step should take. A snapshot's step first waits for half of one on
/// average.
const SYNCS_PER_SNAPSHOT_STEP: f64 = 1.5;

/// Even a disk that deletes slowly must free space faster than the log takes it.
const MAX_COMPACTION_PAUSE: Duration = Duration::from_millis(250);

/// How long to wait before trying to create a spare segment again, if there was no space for one.
const SPARE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A snapshot write step that has waited this long takes priority over all other work except spare
/// segments.
const MAX_SNAPSHOT_STEP_DELAY: Duration = Duration::from_secs(1);

/// Whom a task is for. The classes are served round-robin, so that none can starve the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum WorkClass {
    Peers,
    Clients,
    /// The node's own work.
    #[default]
    Local,
}

impl WorkClass {
    const COUNT: usize = 3;

    const fn next(self) -> WorkClass {
        match self {
            WorkClass::Peers => WorkClass::Clients,
            WorkClass::Clients => WorkClass::Local,
            WorkClass::Local => WorkClass::Peers,
        }
    }
}

/// A request to remove log segments that are no longer needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CompactionRequest {
    /// The last entry that may be removed.
    pub(crate) through: Index,
    /// Entries above this index should be retained, for example for a lagging follower.
    pub(crate) retain_after: Index,
    /// `retain_after` is honoured only while the log fits in this many bytes.
    pub(crate) max_bytes: u64,
}

/// A snapshot operation whose next step may have to wait for the snapshot thread, which dumps and
/// restores a custom state machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SnapshotOperation {
    Writing,
    Loading,
}

/// The file thread's current task and its queued work.
#[derive(Debug, Default)]
pub(crate) struct FileQueue {
    pub(super) reads: ReadQueue,
    pub(super) checks: CheckQueue,
    needs_spares: bool,
    /// When the next step of preparing spare segments may start.
    next_spare_at: Time,
    /// How many bytes of compacted segments are kept for reuse.
    reuse_bytes: u64,
    /// The queued operations on the snapshot that is being received, in order.
    receive_steps: VecDeque<FileWork>,
    /// The next step of loading a snapshot.
    load_step: Option<FileWork>,
    /// The snapshots to keep when the others are deleted.
    snapshots_to_keep: Option<Vec<SnapshotId>>,
    compaction: Option<CompactionRequest>,
    /// The end of the pause between two steps of the compaction.
    compaction_resumes_at: Option<Time>,
    /// The end of the pause between two snapshot reads for clients.
    downloads_resume_at: Time,
    /// Whether the file system's space should be measured.
    needs_space_check: bool,
    /// Whether a check of the space or the files has begun a turn of the node's own work, without
    /// using that turn up.
    has_checked: bool,
    /// Whether the last such check was that of the space.
    has_measured_last: bool,
    /// Whether a finished segment may still need its outline.
    needs_outline: bool,
    /// Values that are expensive to drop.
    garbage: VecDeque<Box<dyn Any + Send>>,
    /// The next step of writing a snapshot.
    write_step: Option<FileWork>,
    next_write_at: Time,
    write_step_size: StepSize,
    /// The operation that is waiting for the snapshot thread, if any.
    blocked_operation: Option<SnapshotOperation>,
    /// The class that was served last.
    last_class: WorkClass,
    /// Whether the state machine has had a read since the classes were last offered a task.
    has_read_for_machine: bool,
    current_task: Option<FileTask>,
    task_started_at: Time,
    last_read_id: u64,
}

/// The kind of task that the file thread is running.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FileTask {
    PrepareSpares,
    Scrub,
    /// A read, with its id.
    Read(u64, DiskRead),
    Compact(CompactionRequest),
    DropSnapshots,
    /// Drops a large value.
    Free,
    Other,
}

impl FileQueue {
    pub(crate) fn queue_read(&mut self, read: DiskRead) {
        self.reads.push(read);
    }

    /// Cancels the queued read for the state machine, whose state was replaced. Returns whether
    /// there was one. A read that the file thread has already started isn't affected.
    pub(crate) fn cancel_apply_read(&mut self) -> bool {
        self.reads.for_machine.take().is_some()
    }

    pub(crate) const fn reads(&self) -> &ReadQueue {
        &self.reads
    }

    pub(crate) const fn blocked_operation(&self) -> Option<SnapshotOperation> {
        self.blocked_operation
    }

    pub(crate) const fn set_blocked_operation(&mut self, operation: Option<SnapshotOperation>) {
        self.blocked_operation = operation;
    }

    /// Requests outlines for the finished segments.
    pub(crate) const fn request_outlines(&mut self) {
        self.needs_outline = true;
    }

    pub(super) const fn set_needs_spares(&mut self, needs_spares: bool) {
        self.needs_spares = needs_spares;
    }

    pub(crate) const fn set_reuse_bytes(&mut self, bytes: u64) {
        self.reuse_bytes = bytes;
    }

    /// Stores a chunk of the snapshot that is being received.
    pub(crate) fn store_chunk(&mut self, snapshot: SnapshotId, offset: u64, bytes: Bytes) {
        self.receive_steps.push_back(FileWork::StoreChunk { snapshot, offset, bytes });
    }

    /// Deletes a partially or fully received snapshot.
    pub(crate) fn discard_received(&mut self, snapshot: SnapshotId) {
        self.receive_steps.push_back(FileWork::DiscardReceived { snapshot });
    }

    /// Verifies a received snapshot and loads it into `sink`.
    pub(crate) fn load_received(&mut self, snapshot: SnapshotId, sink: Box<dyn SnapshotSink>) {
        self.load_step = Some(FileWork::LoadReceived { snapshot, sink });
    }

    /// Loads a retained snapshot into `sink`.
    pub(crate) fn load_retained(&mut self, snapshot: SnapshotId, sink: Box<dyn SnapshotSink>) {
        self.load_step = Some(FileWork::LoadRetained { snapshot, sink });
    }

    pub(crate) fn write_snapshot(
        &mut self,
        header: SnapshotHeader,
        source: Box<dyn SnapshotSource>,
        now: Time,
    ) {
        self.write_step = Some(FileWork::StartSnapshot { header, source });
        self.next_write_at = now;
        self.write_step_size = StepSize::default();
    }

    /// The size of the current or next step of writing a snapshot.
    pub(crate) const fn write_step_bytes(&self) -> u64 {
        self.write_step_size.bytes()
    }

    /// Deletes all snapshots except `snapshots`.
    pub(crate) fn retain_snapshots(&mut self, snapshots: Vec<SnapshotId>) {
        self.snapshots_to_keep = Some(snapshots);
    }

    /// Queues the removal of log segments.
    pub(super) fn compact(&mut self, compaction: CompactionRequest) {
        self.compaction = Some(compaction);
    }

    /// Queues the removal of the old segments of a log that was reset after a snapshot. Any
    /// compaction removes them, so if none is queued, this adds one that removes no entries.
    pub(super) fn remove_obsolete_segments(&mut self) {
        let (through, retain_after) = (Index::ZERO, Index::ZERO);
        self.compaction.get_or_insert(CompactionRequest {
            through,
            retain_after,
            max_bytes: u64::MAX,
        });
    }

    pub(crate) const fn request_space_check(&mut self) {
        self.needs_space_check = true;
    }

    /// Queues a value that is expensive to drop.
    pub(super) fn defer_drop(&mut self, value: Box<dyn Any + Send>) {
        self.garbage.push_back(value);
    }

    /// Whether memory or segments are about to be freed.
    pub(crate) fn has_pending_cleanup(&self) -> bool {
        self.is_compacting() || !self.garbage.is_empty()
    }

    fn is_compacting(&self) -> bool {
        self.compaction.is_some() || matches!(self.current_task, Some(FileTask::Compact(_)))
    }

    /// Whether segments or snapshots are about to be removed.
    pub(super) fn is_freeing_space(&self) -> bool {
        self.is_compacting()
            || self.snapshots_to_keep.is_some()
            || self.current_task == Some(FileTask::DropSnapshots)
    }

    /// How long the file thread has been busy with the disk.
    pub(super) fn busy_for(&self, now: Time) -> Option<Duration> {
        self.is_using_disk().then(|| now.since(self.task_started_at))
    }

    /// Whether the current task does disk I/O. Slow deallocation must not count as a disk stall.
    fn is_using_disk(&self) -> bool {
        self.current_task.is_some_and(|task| task != FileTask::Free)
    }

    /// Measures the current task's duration from `now`.
    pub(super) const fn reset_timer(&mut self, now: Time) {
        self.task_started_at = now;
    }

    /// When the current disk task will have been running for `timeout`.
    pub(super) fn busy_deadline(&self, timeout: Duration) -> Option<Time> {
        self.is_using_disk().then(|| self.task_started_at + timeout)
    }

    /// Whether this node or a peer is blocked on the file thread. A missing spare segment blocks
    /// nothing, because the log thread creates a segment itself if it needs one.
    pub(super) fn is_blocking_progress(&self) -> bool {
        let is_task_awaited = self
            .current_task
            .is_some_and(|task| ![FileTask::PrepareSpares, FileTask::Scrub].contains(&task));
        is_task_awaited || self.reads.is_blocking_cluster()
    }

    /// Takes the next work for the file thread. `None` if the thread is busy or has nothing to do.
    pub(super) fn next_work(&mut self, now: Time) -> Option<FileWork> {
        if self.current_task.is_some() {
            return None;
        }
        let (task, work) = self.pop_highest_priority(now)?;
        self.current_task = Some(task);
        self.task_started_at = now;
        Some(work)
    }

    /// When [`FileQueue::next_work`] may return something without further input.
    pub(super) fn deadline(&self) -> Option<Time> {
        let spare_at = self.needs_spares.then_some(self.next_spare_at);
        let write_at = self.can_write_snapshot().then_some(self.next_write_at);
        let download_at =
            (self.reads.client_snapshot_read_count() > 0).then_some(self.downloads_resume_at);
        let times =
            [spare_at, write_at, download_at, self.compaction_resumes_at, self.checks.deadline()];
        times.into_iter().flatten().min().filter(|_| self.current_task.is_none())
    }

    fn can_write_snapshot(&self) -> bool {
        self.write_step.is_some() && self.blocked_operation != Some(SnapshotOperation::Writing)
    }

    fn pop_highest_priority(&mut self, now: Time) -> Option<(FileTask, FileWork)> {
        if self.needs_spares && self.next_spare_at <= now {
            return Some((FileTask::PrepareSpares, FileWork::PrepareSpares));
        }
        // A snapshot may need the space that is about to be freed.
        let is_starting = matches!(self.write_step, Some(FileWork::StartSnapshot { .. }));
        if self.next_write_at + MAX_SNAPSHOT_STEP_DELAY <= now
            && self.can_write_snapshot()
            && !(is_starting && self.is_freeing_space())
            && let Some(step) = self.write_step.take()
        {
            return Some((FileTask::Other, step));
        }
        // If the other tasks of a round take a second, a check is due in every round.
        if mem::take(&mut self.has_checked)
            && let Some(work) = self.next_local_work(now)
        {
            return Some(work);
        }
        // The state machine comes first, but not twice in a row: a replay from a slow disk always
        // has its next read queued.
        if mem::take(&mut self.has_read_for_machine) {
            self.next_class_work(now).or_else(|| self.next_machine_read())
        } else {
            self.next_machine_read().or_else(|| self.next_class_work(now))
        }
    }

    fn next_machine_read(&mut self) -> Option<(FileTask, FileWork)> {
        let read = self.reads.for_machine.take()?;
        self.has_read_for_machine = true;
        Some(self.start_read(read))
    }

    fn next_class_work(&mut self, now: Time) -> Option<(FileTask, FileWork)> {
        // A peer or client may keep sending a new request as soon as it gets a response, so rotate
        // to the next class after each task.
        (0..WorkClass::COUNT).find_map(|_| {
            self.last_class = self.last_class.next();
            match self.last_class {
                WorkClass::Peers => {
                    self.reads.for_peers.pop_front().map(|read| self.start_read(read))
                }
                WorkClass::Clients => {
                    let is_paused = now < self.downloads_resume_at;
                    self.reads.pop_for_client(is_paused).map(|read| self.start_read(read))
                }
                WorkClass::Local => self.next_check(now).or_else(|| self.next_local_work(now)),
            }
        })
    }

    fn start_read(&mut self, read: DiskRead) -> (FileTask, FileWork) {
        self.last_read_id += 1;
        let (request_id, max_bytes) = (self.last_read_id, read.max_bytes);
        let work = match read.source {
            ReadSource::Entries { first, last } => {
                FileWork::ReadEntries { request_id, first, last, max_bytes }
            }
            ReadSource::Snapshot { id: snapshot, offset } => {
                let max_bytes = max_bytes.min(MAX_CHUNK_BYTES as u64) as usize;
                FileWork::ReadChunk { request_id, snapshot, offset, max_bytes }
            }
        };
        (FileTask::Read(request_id, read), work)
    }

    fn next_check(&mut self, now: Time) -> Option<(FileTask, FileWork)> {
        // In a slow round both are due, so they take turns.
        let measures_space = self.needs_space_check && !self.has_measured_last;
        let file_check = if measures_space { None } else { self.checks.next_check(now) };
        let work = file_check
            .or_else(|| mem::take(&mut self.needs_space_check).then_some(FileWork::MeasureSpace))?;
        (self.has_checked, self.has_measured_last) = (true, matches!(work, FileWork::MeasureSpace));
        Some((FileTask::Other, work))
    }

    fn next_local_work(&mut self, now: Time) -> Option<(FileTask, FileWork)> {
        let next_load = || {
            self.load_step.take_if(|_| self.blocked_operation != Some(SnapshotOperation::Loading))
        };
        if let Some(work) = self.receive_steps.pop_front().or_else(next_load) {
            return Some((FileTask::Other, work));
        }
        if let Some(work) = self.checks.next_discard() {
            return Some((FileTask::Other, work));
        }
        // The next snapshot may need the space, so it ends the pause.
        self.compaction_resumes_at.take_if(|at| *at <= now || self.write_step.is_some());
        if let Some(compaction) = self.compaction.take_if(|_| self.compaction_resumes_at.is_none())
        {
            let CompactionRequest { through, retain_after, max_bytes } = compaction;
            let reuse_bytes = self.reuse_bytes;
            let work = FileWork::Compact { through, retain_after, max_bytes, reuse_bytes };
            return Some((FileTask::Compact(compaction), work));
        }
        // Entries are removed before the snapshots that cover them.
        if let Some(keep) = self.snapshots_to_keep.take_if(|_| self.compaction.is_none()) {
            return Some((FileTask::DropSnapshots, FileWork::DropSnapshots { keep }));
        }
        if let Some(value) = self.garbage.pop_front() {
            return Some((FileTask::Free, FileWork::Free(value)));
        }
        if mem::take(&mut self.needs_outline) {
            return Some((FileTask::Other, FileWork::WriteOutline));
        }
        let is_due = self.can_write_snapshot() && self.next_write_at <= now;
        let step = self.write_step.take_if(|_| is_due).map(|step| (FileTask::Other, step));
        step.or_else(|| self.checks.next_scrub(now).map(|work| (FileTask::Scrub, work)))
    }

    /// Whether the file thread is idle and has no queued work other than reads and deallocations.
    pub(super) fn is_idle(&self) -> bool {
        self.current_task.is_none()
            && self.blocked_operation.is_none()
            && self.write_step.is_none()
            && self.load_step.is_none()
            && self.receive_steps.is_empty()
            && self.snapshots_to_keep.is_none()
            && self.compaction.is_none()
    }

    /// Finishes a spare segment that isn't the last. The log gets most of the disk's time.
    pub(super) fn continue_spares(&mut self, now: Time) {
        self.take_task();
        let elapsed = now.since(self.task_started_at);
        self.next_spare_at = now + elapsed * THROTTLE_FACTOR;
    }

    /// Finishes the last step of preparing spare segments. If there was no space for one, the next
    /// attempt is delayed.
    pub(super) fn finish_spares(&mut self, now: Time, had_space: bool) {
        self.take_task();
        self.needs_spares = false;
        if !had_space {
            self.next_spare_at = now + SPARE_RETRY_DELAY;
        }
    }

    /// Finishes the read with this id, whether it succeeded or failed, and returns it.
    pub(crate) fn finish_read(&mut self, read_id: u64) -> DiskRead {
        match self.take_task() {
            FileTask::Read(started_id, read) if started_id == read_id => read,
            other => {
                panic!("the file thread reports on read {read_id}, but it was given {other:?}")
            }
        }
    }

    /// Like [`FileQueue::finish_read`], for a chunk of a snapshot. While clients are writing, a
    /// download takes only half of the time. A member's catch-up doesn't pause, since the cluster
    /// needs it.
    pub(crate) fn finish_chunk_read(
        &mut self,
        read_id: u64,
        now: Time,
        is_throttled: bool,
    ) -> DiskRead {
        let read = self.finish_read(read_id);
        if is_throttled && read.peer().is_none() {
            self.downloads_resume_at = now + now.since(self.task_started_at);
        }
        read
    }

    /// Finishes one snapshot write step and queues the next. If the steps should give way to the
    /// log, `yielding` has its sync time, and the share of the usual pause.
    pub(crate) fn continue_writing(&mut self, now: Time, yielding: Option<(Duration, f64)>) {
        self.take_task();
        let (elapsed, (log_sync, pause_share)) =
            (now.since(self.task_started_at), yielding.unzip());
        self.next_write_at = now + (elapsed * THROTTLE_FACTOR).mul_f64(pause_share.unwrap_or(0.0));
        self.write_step_size
            .adapt(elapsed, log_sync.map(|sync| sync.mul_f64(SYNCS_PER_SNAPSHOT_STEP)));
        self.write_step = Some(FileWork::ContinueSnapshot { budget: self.write_step_bytes() });
    }

    /// Finishes one snapshot load step and queues the next.
    pub(crate) fn continue_loading(&mut self) {
        self.take_task();
        self.load_step = Some(FileWork::ContinueLoad { budget: MAX_STEP_BYTES });
    }

    /// Finishes one compaction step, and queues another if there are more segments to remove.
    /// `is_throttled` is set while clients are writing: a file system that discards freed blocks
    /// holds up the log's syncs meanwhile.
    pub(super) fn finish_compaction(&mut self, now: Time, has_more: bool, is_throttled: bool) {
        if let (FileTask::Compact(compaction), true) = (self.take_task(), has_more) {
            self.compaction.get_or_insert(compaction);
            let pause = now.since(self.task_started_at) * THROTTLE_FACTOR;
            self.compaction_resumes_at =
                is_throttled.then(|| now + pause.min(MAX_COMPACTION_PAUSE));
        }
    }

    /// Finishes writing or receiving a snapshot. The snapshot is exempted from a queued deletion,
    /// because it didn't exist yet when the Raft core chose which snapshots to keep.
    pub(crate) fn finish_snapshot(&mut self, snapshot: SnapshotId) {
        self.take_task();
        if let Some(keep) = &mut self.snapshots_to_keep {
            keep.push(snapshot);
        }
    }

    /// Finishes a task that needs no follow-up.
    pub(crate) fn finish_task(&mut self) {
        self.take_task();
    }

    fn take_task(&mut self) -> FileTask {
        self.current_task.take().expect("the file thread reports only on work that it was given")
    }
}

#[cfg(test)]
mod tests;
