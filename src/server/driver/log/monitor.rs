//! Detects a slow, stalled or full disk, and stalled commits.
//!
//! Three threads use the disk: the log thread appends to the log, the lineage thread stores the
//! commit index, and the file thread does the other file work. The `writes`, `lineage` and `files`
//! fields of `Log` are their work queues.

use std::mem;
use std::time::Duration;

use raft_consensus::Input;
use raft_model::events::{HealthCode, LogEvent};
use raft_model::{Index, Time};
use raft_storage::{NoFreeInodesError, StorageError};

use super::Log;
use super::log_queue::{SLOW_SYNC_THRESHOLD, STALL_TIMEOUT};
use crate::driver::consensus::{
    DurabilityRisk, FatalError, HealthProblem, NodeEvent, Outbox, RaftHandle, earliest,
};

/// Commits count as stalled once a leader has committed nothing for
/// `max(COMMIT_STALL_TIMEOUT, election timeout)`.
pub(crate) const COMMIT_STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// A disk operation that has run this long is reported once, while it is still running. The log
/// thread is reported after an election timeout if that is shorter, because a leader steps down at
/// that point.
const SLOW_DISK_THRESHOLD: Duration = Duration::from_secs(1);

/// Schedules disk checks, and tracks which problems have been reported.
#[derive(Debug, Default)]
pub(super) struct DiskMonitor {
    /// How often the Raft core is notified that the log thread is busy.
    check_interval: Duration,
    /// How long the log thread may be busy before it is reported.
    slow_log_threshold: Duration,
    /// When the log thread is checked next.
    next_check_at: Option<Time>,
    /// Whether the log thread's current task has been reported as slow.
    has_reported_slow_log: bool,
    /// Whether the disk has been reported as full.
    has_reported_full: bool,
    /// Set if the last write that found no space lacked an inode.
    inode_shortage: Option<NoFreeInodesError>,
    /// Whether the file thread's current task has been reported as slow.
    has_reported_slow_files: bool,
    /// The start of the period in which durable entries have been waiting without any commit.
    uncommitted_since: Option<Time>,
}

impl DiskMonitor {
    pub(super) fn new(election_timeout: Duration) -> DiskMonitor {
        DiskMonitor {
            check_interval: (election_timeout / 4).min(SLOW_SYNC_THRESHOLD),
            slow_log_threshold: election_timeout.min(SLOW_DISK_THRESHOLD),
            ..DiskMonitor::default()
        }
    }

    pub(super) fn on_log_work_started(&mut self, now: Time) {
        self.next_check_at = Some(now + self.check_interval);
    }

    pub(super) const fn on_log_work_finished(&mut self) {
        self.has_reported_slow_log = false;
        self.next_check_at = None;
    }

    /// Reports the end of the work if it was reported as pending.
    pub(super) fn on_file_work_finished(&mut self, outbox: &mut Outbox, elapsed: Duration) {
        if mem::take(&mut self.has_reported_slow_files) {
            outbox.emit_event(NodeEvent::SlowSync(elapsed));
        }
    }

    /// Called when a write is durable, after the core has been notified.
    pub(super) fn on_synced(&mut self, consensus: &mut RaftHandle, elapsed: Duration) {
        if elapsed >= SLOW_SYNC_THRESHOLD {
            consensus.emit_event(NodeEvent::SlowSync(elapsed));
        }
        if mem::take(&mut self.has_reported_full) {
            consensus
                .emit_event(NodeEvent::Plain(LogEvent::DiskHasRoom, "writes continue".to_owned()));
        }
        if consensus.raft().durable_index() > consensus.raft().commit_index() {
            self.uncommitted_since.get_or_insert(consensus.now());
        }
    }

    /// Reports the end of work other than a successful write, if it was reported as pending. The disk would
    /// otherwise seem to hang for ever.
    pub(super) fn on_other_work_ended(&self, outbox: &mut Outbox, elapsed: Duration) {
        if self.has_reported_slow_log {
            outbox.emit_event(NodeEvent::SlowSync(elapsed));
        }
    }

    pub(super) fn on_disk_full(&mut self, outbox: &mut Outbox, error: &StorageError) {
        self.inode_shortage = error.inode_shortage();
        if !mem::replace(&mut self.has_reported_full, true) {
            outbox.emit_event(NodeEvent::Plain(LogEvent::DiskFull, error.to_string()));
        }
    }
}

impl Log {
    /// `usual_latency` is how long the cluster currently takes for a write.
    pub(crate) fn check_threads(&mut self, consensus: &mut RaftHandle, usual_latency: Duration) {
        self.check_log_thread(consensus, usual_latency);
        self.check_file_thread(consensus.outbox());
        self.check_lineage_thread(consensus.outbox());
    }

    /// Reports to the core how long the log thread has been busy, and halts the node if the disk
    /// has stalled.
    fn check_log_thread(&mut self, consensus: &mut RaftHandle, usual_latency: Duration) {
        let Some(elapsed) = self.writes.stalled_for(consensus.now()) else { return };
        if self.monitor.next_check_at.is_some_and(|at| at > consensus.now()) {
            return;
        }
        self.monitor.next_check_at = Some(consensus.now() + self.monitor.check_interval);
        // Under overload all disks take long, and another leader would do no better. That excuses
        // neither a full disk, nor one that has hung soon after a slow commit.
        let excused_timeouts = if self.monitor.has_reported_full { 0 } else { 2 };
        let allowance = usual_latency.min(excused_timeouts * consensus.election_timeout());
        consensus.handle(Input::DiskWaiting(elapsed.saturating_sub(allowance)));
        // Unlike `stalled_for`, this excludes the wait for free space, so a full disk doesn't halt
        // the node.
        let Some(elapsed) = self.writes.busy_for(consensus.now()) else { return };
        if elapsed >= STALL_TIMEOUT {
            consensus.outbox().halt(FatalError::DiskStalled(elapsed));
        } else if elapsed >= self.monitor.slow_log_threshold
            && !mem::replace(&mut self.monitor.has_reported_slow_log, true)
        {
            consensus.emit_event(NodeEvent::SlowDisk(elapsed));
        }
    }

    /// Halts the node if the file thread has stalled while its result is needed. Its tasks are
    /// allowed to be slow, but an unreadable disk is no better than an unwritable one.
    fn check_file_thread(&mut self, outbox: &mut Outbox) {
        let Some(elapsed) = self.files.busy_for(outbox.now()) else { return };
        if elapsed >= STALL_TIMEOUT && self.files.is_blocking_progress() {
            outbox.halt(FatalError::DiskStalled(elapsed));
        } else if elapsed >= SLOW_DISK_THRESHOLD
            && !mem::replace(&mut self.monitor.has_reported_slow_files, true)
        {
            outbox.emit_event(NodeEvent::SlowDisk(elapsed));
        }
    }

    /// Halts the node if the lineage thread has stalled. The log may be on another volume, so
    /// commits could otherwise continue without any record of them.
    fn check_lineage_thread(&self, outbox: &mut Outbox) {
        let Some(started_at) = self.lineage.busy_since() else { return };
        let elapsed = outbox.now().since(started_at);
        if elapsed >= STALL_TIMEOUT {
            outbox.halt(FatalError::DiskStalled(elapsed));
        }
    }

    pub(super) fn next_check_at(&self) -> Option<Time> {
        let file_check_at = if self.monitor.has_reported_slow_files {
            self.files.busy_deadline(STALL_TIMEOUT).filter(|_| self.files.is_blocking_progress())
        } else {
            self.files.busy_deadline(SLOW_DISK_THRESHOLD)
        };
        let lineage_check_at = self.lineage.busy_since().map(|since| since + STALL_TIMEOUT);
        earliest([self.monitor.next_check_at, file_check_at, lineage_check_at])
    }

    /// Measures the duration of the threads' current tasks from `now`.
    pub(crate) fn reset_timers(&mut self, now: Time) {
        self.writes.reset_timer(now);
        self.files.reset_timer(now);
        self.lineage.reset_timer(now);
    }

    pub(crate) fn on_commit(&mut self, consensus: &RaftHandle, commit: Index) {
        self.monitor.uncommitted_since =
            (consensus.raft().durable_index() > commit).then_some(consensus.now());
    }

    pub(crate) fn disk_problem(&self, consensus: &RaftHandle) -> Option<HealthProblem> {
        if self.writes.is_disk_full() {
            let shortage = self.monitor.inode_shortage;
            let cause = shortage.map_or("the disk is full".to_owned(), |error| error.to_string());
            return Some((HealthCode::DiskFull, format!("{cause}, so the log can't grow")));
        }
        let threshold = consensus.election_timeout().max(SLOW_DISK_THRESHOLD);
        let elapsed =
            self.writes.busy_for(consensus.now()).filter(|elapsed| *elapsed >= threshold)?;
        Some((
            HealthCode::DiskStill,
            format!("the disk has been busy with one write for {elapsed:.1?}"),
        ))
    }

    /// Returns a health problem if this leader hasn't committed any of its durable entries for too
    /// long. Followers with full or stalled disks still respond to heartbeats, so the leader
    /// doesn't step down.
    pub(crate) fn commit_problem(
        &self,
        consensus: &RaftHandle,
        leader_since: Time,
    ) -> Option<HealthProblem> {
        consensus.raft().leadership_term()?;
        let elapsed = consensus.now().since(self.monitor.uncommitted_since?.max(leader_since));
        let has_uncommitted = consensus.raft().durable_index() > consensus.raft().commit_index();
        let is_stalled =
            has_uncommitted && elapsed >= COMMIT_STALL_TIMEOUT.max(consensus.election_timeout());
        is_stalled.then(|| {
            (HealthCode::CommitStalled, format!("no majority has stored a write for {elapsed:.1?}"))
        })
    }
}

pub(crate) fn sync_problem(consensus: &RaftHandle) -> Option<HealthProblem> {
    let (code, message) = match consensus.metadata().durability_risk? {
        DurabilityRisk::SyncNone => {
            (HealthCode::SyncNone, "writes aren't synced: some may be lost on power loss")
        }
        DurabilityRisk::FilesInMemory => (
            HealthCode::FilesInMemory,
            "the data directory is on tmpfs or ramfs, so a restart of the host loses its data: \
             stop the node, and move the directory to a disk",
        ),
    };
    Some((code, message.to_owned()))
}
