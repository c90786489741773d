//! Schedules and stores full backups: snapshots that are streamed from a node to the target in
//! chunks.
//!
//! The schedule relies on the latest audit; see `audit.rs`. A separate *log shipping* task stores
//! new entries. The state's `complete_at` is when the archive last had all committed entries.

use std::time::Duration;

use raft_model::{SnapshotId, Time};
use raft_wire::RetainedSnapshot;

use super::environment::ArchiverEvent;
use super::source::{LogSource, ROLLED_BACK};
use super::state::ArchiverState;
use super::{Archiver, SHORT_BACKOFF, audit, dating, with_retries};
use crate::file_name::FileTag;
use crate::{ArchiveError, FileKind, FileName};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// No full backup starts while log shipping lags by more than this, since the cluster or the target
/// is then failing.
const MAX_SHIPPING_LAG: Duration = Duration::from_secs(30);

/// A full backup is taken early when the size of the entries since the last one exceeds
/// `max(EARLY_BACKUP_LOG_BYTES, LOG_TO_BACKUP_RATIO * last backup size)`. That bounds the replay
/// time of a restore.
const EARLY_BACKUP_LOG_BYTES: u64 = 1 << 30;
const LOG_TO_BACKUP_RATIO: u64 = 4;

/// A full backup is also taken after this many log files, since each audit lists them all.
const MAX_LOG_FILES: usize = 50_000;

/// A full backup is overdue once attempts have failed for this long, or for a whole backup
/// interval.
const MAX_FAILING_TIME: Duration = Duration::from_secs(45);

#[derive(Default)]
pub(super) struct FullBackupScheduler {
    /// The size of the last full backup that this process stored.
    last_backup_bytes: u64,
    failing_since: Option<Time>,
}

impl FullBackupScheduler {
    /// Stores a full backup if one is due. Returns the delay until the next call.
    pub(super) fn store_if_due(&mut self, archiver: &Archiver) -> Result<Duration, ArchiveError> {
        let state = archiver.state();
        let max_lag = MAX_SHIPPING_LAG + archiver.config.shipping_interval;
        if state
            .complete_at
            .is_none_or(|(complete_at, _)| archiver.io.now().since(complete_at) > max_lag)
        {
            return Ok(CHECK_INTERVAL);
        }
        if state.audit.is_none() {
            // A new timeline shouldn't wait for the next regular audit.
            return audit::refresh(archiver).map(|()| CHECK_INTERVAL);
        }
        if self.is_due(&state, archiver.config.full_backup_interval) {
            let refresh_audit =
                || with_retries(&*archiver.io, SHORT_BACKOFF, || audit::refresh(archiver));
            self.last_backup_bytes = store(archiver, refresh_audit)
                .inspect_err(|_| self.record_failure(archiver))?
                .bytes;
        }
        self.failing_since = None;
        archiver.lock_state().are_backups_failing = false;
        Ok(CHECK_INTERVAL)
    }

    /// Records a failed attempt. Once the backup is overdue, stores a marker so that `verify` and a
    /// restarted archiver see that too.
    fn record_failure(&mut self, archiver: &Archiver) {
        let now = archiver.io.now();
        let since = *self.failing_since.get_or_insert(now);
        if now.since(since) < archiver.config.full_backup_interval.min(MAX_FAILING_TIME) {
            return;
        }
        archiver.lock_state().are_backups_failing = true;
        let (target, state) = archiver.current_timeline();
        let unmarked_audit = state.audit.filter(|audit| !audit.is_marked_overdue);
        if let Some(backup) = unmarked_audit.and_then(|audit| audit.full_backup) {
            // The status report informs the nodes even if this fails.
            let _ = archiver.store_marker(&target, FileKind::Overdue, &backup);
        }
    }

    fn is_due(&self, state: &ArchiverState, interval: Duration) -> bool {
        let (Some(audit), Some(last_file), Some((_, now))) =
            (state.audit, state.last_file, state.complete_at)
        else {
            return false;
        };
        let Some(backup) = state.usable_backup() else {
            return !state.is_repairing;
        };
        let age = now.log_time_since(backup.timestamp);
        let max_log_bytes =
            EARLY_BACKUP_LOG_BYTES.max(LOG_TO_BACKUP_RATIO * self.last_backup_bytes);
        let is_log_long =
            state.bytes_since_backup > max_log_bytes || audit.log_file_count > MAX_LOG_FILES;
        let has_changed = last_file.last.index > backup.last.index;
        has_changed && (age >= interval || is_log_long || audit.is_marked_overdue)
    }
}

/// Takes a snapshot and stores it as a full backup. `refresh_audit` runs after the upload, and
/// retries for as long as the caller can wait.
pub(super) fn store(
    archiver: &Archiver,
    refresh_audit: impl FnOnce() -> Result<(), ArchiveError>,
) -> Result<SnapshotId, ArchiveError> {
    let (target, _) = archiver.current_timeline();
    let RetainedSnapshot { id, log_time } = archiver.io.take_snapshot()?;
    let index = id.last.index;
    let mut source = LogSource::connect(archiver)?;
    let (fingerprint, offset) = source.confirm_entry(id.last, log_time)?;
    let last_file = archiver.state().last_file;
    let timestamp =
        dating::timestamp_at(archiver, &source, (id.last.term, log_time), offset, last_file);
    let name = archiver.file_name(
        FileKind::FullBackup,
        index,
        id.last,
        timestamp,
        FileTag::standalone(fingerprint),
    );
    let taken_at = archiver.io.now();
    archiver.store_file(&target, &name, |write| {
        archiver.io.copy_snapshot(id, write)?;
        // A restarted archiver resumes after the newest file, so the entries up to a full backup
        // must be stored first. Wait for log shipping to catch up, which also shows whether the
        // snapshot belongs to this timeline.
        wait_until(archiver, |state| {
            state.complete_at.is_some_and(|(complete_at, _)| complete_at >= taken_at)
        })?;
        check_not_rolled_back(archiver, &name)?;
        if archiver.state().timeline == target.timeline() { Ok(()) } else { Err(ROLLED_BACK) }
    })?;
    archiver.update_state(&target, |state| state.bytes_since_backup = 0);
    archiver.io.emit_event(ArchiverEvent::FullBackupStored { index, bytes: id.bytes });
    refresh_audit()?;
    confirm_listed(archiver, id)?;
    Ok(id)
}

/// A full backup only counts once the target lists it, along with all entries after it.
fn confirm_listed(archiver: &Archiver, backup: SnapshotId) -> Result<(), ArchiveError> {
    match archiver.state().usable_backup() {
        Some(listed) if listed.last.index >= backup.last.index => Ok(()),
        _ => Err(ArchiveError::Transient(
            "the target is missing the new full backup, or entries after it",
        )),
    }
}

/// Waits until the log shipping task makes `condition` true.
pub(super) fn wait_until(
    archiver: &Archiver,
    condition: impl Fn(&ArchiverState) -> bool,
) -> Result<(), ArchiveError> {
    let deadline = archiver.io.now() + MAX_SHIPPING_LAG + archiver.config.shipping_interval;
    while !condition(&archiver.state()) {
        // Give up eventually: the unfinished backup may occupy the space that the entries need.
        if archiver.io.now() > deadline {
            return Err(ArchiveError::Transient(
                "the entries before a new full backup aren't archived yet",
            ));
        }
        archiver.io.sleep(CHECK_INTERVAL.min(archiver.config.shipping_interval))?;
    }
    Ok(())
}

/// Fails if the nodes have lost the backup's last entry. Retries long enough that an election
/// doesn't waste the upload.
fn check_not_rolled_back(archiver: &Archiver, backup: &FileName) -> Result<(), ArchiveError> {
    let deadline = archiver.io.now() + MAX_SHIPPING_LAG;
    let find_entry = || LogSource::connect(archiver)?.find_last_entry(backup);
    loop {
        match find_entry() {
            Err(error) if !error.is_fatal() && archiver.io.now() < deadline => {
                archiver.io.sleep(CHECK_INTERVAL)?
            }
            lookup => return lookup?.ensure_not_rolled_back().map(drop),
        }
    }
}
