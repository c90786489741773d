//! The state that the archiver's tasks share for the current timeline, and the health status
//! derived from it.

use std::time::Duration;

use raft_model::{Index, Time};
use raft_wire::ArchiverStatus;

use super::ArchiverConfig;
use crate::{DualTimestamp, FIRST_TIMELINE, FileName, WallTime};

/// If no attempt has failed, a full backup may be late by `max(MIN_BACKUP_GRACE, backup interval)`.
const MIN_BACKUP_GRACE: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Default)]
pub(super) struct ArchiverState {
    pub(super) timeline: u32,
    /// The file with the newest entry.
    pub(super) last_file: Option<FileName>,
    /// Only a full backup at or after this index counts, because a gap, a corrupt file or an
    /// unverified entry precedes it.
    pub(super) min_backup_index: Index,
    pub(super) audit: Option<AuditResult>,
    /// Whether the audit task is fetching missing entries again. This isn't part of `audit`, which
    /// the full backup task replaces too.
    pub(super) is_repairing: bool,
    /// Whether a missing full backup means data loss, as opposed to a new archive.
    pub(super) had_full_backup: bool,
    /// Whether another process may have changed the end of the archive.
    pub(super) needs_tail_refresh: bool,
    /// The bytes of entries that this process has stored since its last full backup.
    pub(super) bytes_since_backup: u64,
    /// Whether full backup attempts have been failing for too long.
    pub(super) are_backups_failing: bool,
    /// The time of the last failure or alarm. Cleared once the recovery has been reported.
    pub(super) last_failure_at: Option<Time>,
    /// Whether the target has no free space for new entries.
    pub(super) is_target_full: bool,
    /// The index of the first damaged full backup that is being replaced.
    pub(super) damaged_backup_index: Option<Index>,
    /// When the archive last had all committed entries: on the monotonic clock, and as wall and log
    /// time.
    pub(super) complete_at: Option<(Time, DualTimestamp)>,
    /// A reading of the monotonic clock, and the log's date at that time.
    pub(super) last_date: Option<(Time, WallTime)>,
    /// Like `last_date`, but from a file name, which may have an older archiver's wrong clock.
    pub(super) inherited_date: Option<(Time, WallTime)>,
    /// Whether the archiver has warned that its wall clock differs from the log's dates.
    pub(super) do_clocks_differ: bool,
}

/// The result of an audit, which lists the target's files to check that the newest state can be
/// restored.
#[derive(Clone, Copy)]
pub(super) struct AuditResult {
    pub(super) started_at: Time,
    pub(super) status: AuditStatus,
    /// The newest intact full backup that uses this archiver's keys. Earlier keys may have been
    /// lost.
    pub(super) full_backup: Option<FileName>,
    /// When the first entry after that backup was archived, and the number of log files after the
    /// backup.
    pub(super) first_write_at: Option<DualTimestamp>,
    pub(super) log_file_count: usize,
    /// The earliest time in the names of those files. It precedes the backup's if a clock was set
    /// back.
    pub(super) earliest_log_time: Option<WallTime>,
    /// Whether the archive has a marker file that reports failing full backups.
    pub(super) is_marked_overdue: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AuditStatus {
    /// All entries follow the full backup, and none was skipped or lost.
    Complete,
    /// A new full backup is needed, unless a repair succeeds.
    NeedsFullBackup,
}

impl ArchiverState {
    pub(super) fn for_timeline(timeline: u32) -> ArchiverState {
        ArchiverState {
            timeline,
            had_full_backup: timeline > FIRST_TIMELINE,
            ..ArchiverState::default()
        }
    }

    pub(super) const fn record_stored_file(&mut self, file: FileName, bytes: usize) {
        self.last_file = Some(file);
        self.bytes_since_backup += bytes as u64;
    }

    pub(super) fn require_backup_from(&mut self, index: Index) {
        self.min_backup_index = self.min_backup_index.max(index);
    }

    /// Returns the full backup from which the newest entries can be restored.
    pub(super) fn usable_backup(&self) -> Option<FileName> {
        let audit = self.audit.filter(|audit| audit.status == AuditStatus::Complete)?;
        audit.full_backup.filter(|backup| backup.last.index >= self.min_backup_index)
    }

    fn is_backup_overdue(&self, interval: Duration) -> bool {
        self.are_backups_failing
            || self.audit.is_some_and(|audit| audit.is_marked_overdue)
            || self.backup_lateness(interval) > Some(interval.max(MIN_BACKUP_GRACE))
    }

    /// Returns how late the next full backup is. Based only on the archive, since an archiver that
    /// keeps restarting never sees a failure.
    fn backup_lateness(&self, interval: Duration) -> Option<Duration> {
        let (audit, (_, now)) = self.audit.zip(self.complete_at)?;
        let beyond_interval =
            now.log_time_since(audit.full_backup?.timestamp).saturating_sub(interval);
        Some(beyond_interval.min(now.log_time_since(audit.first_write_at?)))
    }

    /// Returns true once after each recovery from a failure or alarm.
    pub(super) fn poll_caught_up(&mut self, config: &ArchiverConfig, now: Time) -> bool {
        let status = self.status(config, now);
        if status.is_broken || status.is_base_overdue {
            self.last_failure_at = Some(now);
        }
        // Recovered means that the archive was complete at some time after the failure.
        let has_recovered =
            |failed_at: &mut Time| status.age.is_some_and(|age| age < now.since(*failed_at));
        self.last_failure_at.take_if(has_recovered).is_some()
    }

    pub(super) fn status(&self, config: &ArchiverConfig, now: Time) -> ArchiverStatus {
        let is_restorable = self.usable_backup().is_some() && !self.is_target_full;
        let complete_at = self.complete_at.filter(|_| is_restorable);
        ArchiverStatus {
            archiver: config.id,
            // Report one entry less, so that the nodes keep the last archived entry: it is compared
            // with the cluster's before the next ones are stored.
            last: self
                .last_file
                .map_or(Index::ZERO, |file| Index(file.last.index.0.saturating_sub(1))),
            age: complete_at.map(|(time, _)| now.since(time)),
            audit_age: self.audit.map_or(Duration::ZERO, |audit| now.since(audit.started_at)),
            is_broken: self.had_full_backup && self.audit.is_some() && !is_restorable,
            is_base_overdue: self.is_backup_overdue(config.full_backup_interval),
        }
    }
}
