//! Deletes the files that aren't needed for any restore within the retention period.
//!
//! The *horizon* is the index of the oldest full backup that is still needed.
//!
//! A file must have expired by the archiver's clock, by the log's dates, and by log time. The full
//! backup at the horizon must have its full size. If it is the only one that remains, it must also
//! pass verification.

use std::time::Duration;

use raft_model::{Index, log_target};

use super::environment::ArchiverEvent;
use super::source::LogSource;
use super::{Archiver, dating, file_sizes, names_of};
use crate::file_name::hour_directory;
use crate::{
    ArchiveError, ArchiveTarget, DualTimestamp, FIRST_TIMELINE, FULL_BACKUP_DIR, FileErrorKind,
    FileKind, FileName,
};

/// The delay between passes is the retention period, clamped to these bounds.
const MIN_PASS_INTERVAL: Duration = Duration::from_secs(1);
const MAX_PASS_INTERVAL: Duration = Duration::from_secs(600);

/// Runs one retention pass. Returns the delay until the next call.
pub(super) fn run(archiver: &Archiver) -> Result<Duration, ArchiveError> {
    let (period, record_result) = archiver.sync_retention_period();
    let Some(period) = period else { return record_result.map(|()| MAX_PASS_INTERVAL) };
    let (target, _) = archiver.current_timeline();
    // This needs the leader, so nothing expires once the cluster is lost.
    let cutoff = current_time(archiver, &LogSource::connect(archiver)?).saturating_sub(period);
    delete_expired(archiver, &target, cutoff)?;
    record_result.map(|()| period.clamp(MIN_PASS_INTERVAL, MAX_PASS_INTERVAL))
}

/// Returns the time by the clock that is further behind.
fn current_time(archiver: &Archiver, source: &LogSource) -> DualTimestamp {
    let own_time = source.head.timestamp;
    let wall = own_time.wall.min(dating::current_date(archiver, source).wall);
    DualTimestamp { wall, ..own_time }
}

/// Returns the full backup to which the horizon may move: `candidate`, unless the archive would
/// then depend on a single unverified one.
fn select_horizon<'a>(
    archiver: &Archiver,
    target: &ArchiveTarget,
    backup_files: &'a [FileName],
    candidate: &'a FileName,
) -> Option<&'a FileName> {
    let index = candidate.last.index;
    let backups = || backup_files.iter().filter(|name| name.kind == FileKind::FullBackup);
    let previous = backups().rfind(|name| name.last.index < index);
    let is_first = previous.is_none() && target.timeline() == FIRST_TIMELINE;
    let has_later = backups().any(|name| name.last.index > index);
    if is_first || has_later || is_horizon_marked(backup_files, index) {
        return Some(candidate);
    }
    if candidate.is_encrypted() {
        return previous;
    }
    match archiver.io.verify_full_backup(target, candidate) {
        Ok(Ok(())) => Some(candidate),
        Ok(Err(error)) => {
            log::warn!(target: log_target::ARCHIVE, "{error}; so the earlier files are kept");
            if error.kind != FileErrorKind::Missing {
                archiver.lock_sizes().record_corrupt(candidate, archiver.io.now());
            }
            None
        }
        Err(error) => {
            log::warn!(target: log_target::ARCHIVE,
                "{error}; so the newest full backup isn't verified, and the previous one is kept"
            );
            previous
        }
    }
}

pub(super) fn is_horizon_marked(backup_files: &[FileName], horizon: Index) -> bool {
    backup_files.iter().any(|name| name.kind == FileKind::Horizon && name.last.index >= horizon)
}

/// Deletes the files that no restore to `cutoff` or later needs.
fn delete_expired(
    archiver: &Archiver,
    target: &ArchiveTarget,
    cutoff: DualTimestamp,
) -> Result<(), ArchiveError> {
    let listed = archiver.list_backup_files(target)?;
    file_sizes::learn(archiver, target, &listed);
    let backup_files = archiver.intact_names(&listed);
    let Some(candidate) = oldest_needed_backup(&backup_files, cutoff) else { return Ok(()) };
    let Some(oldest_backup) = select_horizon(archiver, target, &backup_files, candidate) else {
        return Ok(());
    };
    let horizon = oldest_backup.last.index;
    // Store the horizon marker first, so that readers don't report the deleted files as missing.
    let marker_result = if is_horizon_marked(&backup_files, horizon) {
        Ok(())
    } else {
        archiver.store_marker(target, FileKind::Horizon, oldest_backup)
    };
    // Keep an idle cluster's recent log files: they show how long its state stayed unchanged.
    let should_delete = |name: &FileName| {
        let is_idle_file = name.kind == FileKind::Log && !name.has_entries();
        name.has_expired(if is_idle_file { candidate.last.index } else { horizon })
            && (name.kind != FileKind::Log || name.timestamp.is_certainly_before(cutoff))
    };
    let mut deleted_count = delete_where(archiver, target, cutoff, should_delete)?;
    for old_timeline in
        target.list_timelines()?.iter().filter(|other| other.timeline() < target.timeline())
    {
        deleted_count += delete_timeline(archiver, old_timeline, cutoff)?;
    }
    if deleted_count > 0 {
        archiver.io.emit_event(ArchiverEvent::Expired {
            files: deleted_count,
            oldest: oldest_backup.timestamp.wall,
        });
    }
    // A full target may only accept the marker after these deletions, on the next attempt.
    if deleted_count > 0 {
        marker_result?;
    }
    Ok(())
}

/// Deletes an earlier timeline. It ended before the oldest needed full backup, unless a version 0.9
/// archiver is still writing to it.
fn delete_timeline(
    archiver: &Archiver,
    old_timeline: &ArchiveTarget,
    cutoff: DualTimestamp,
) -> Result<u64, ArchiveError> {
    if archiver
        .list_logs(old_timeline, Some(cutoff.wall), Index::ZERO)?
        .iter()
        .any(|file| file.name.timestamp.wall > cutoff.wall)
    {
        log::warn!(target: log_target::ARCHIVE,
            "timeline {} has files from after the rollback: stop old archivers",
            old_timeline.timeline()
        );
        return Ok(0);
    }
    delete_where(archiver, old_timeline, cutoff, |_| true)
}

/// Returns the full backup from which a restore to `cutoff` starts.
pub(super) fn oldest_needed_backup(
    backup_files: &[FileName],
    cutoff: DualTimestamp,
) -> Option<&FileName> {
    backup_files.iter().rfind(|name| {
        name.kind == FileKind::FullBackup && name.timestamp.is_certainly_before(cutoff)
    })
}

/// Deletes the matching files. Full backups go first, so that readers don't offer a window that is
/// being deleted.
fn delete_where(
    archiver: &Archiver,
    target: &ArchiveTarget,
    cutoff: DualTimestamp,
    should_delete: impl Fn(&FileName) -> bool,
) -> Result<u64, ArchiveError> {
    let last_hour = hour_directory(cutoff.wall);
    let hours = target.list_hour_directories()?.into_iter().filter(|hour| *hour <= last_hour);
    let mut deleted_count = 0;
    for directory in [FULL_BACKUP_DIR.to_owned()].into_iter().chain(hours) {
        let mut names = names_of(&archiver.list_files(target, &directory)?);
        names.retain(&should_delete);
        deleted_count += target.delete(&names)?;
    }
    Ok(deleted_count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WallTime;

    #[test]
    fn last_backup_before_cutoff_is_retained_despite_wall_clock_jump() {
        let backups = [10, 20, 30]
            .map(|number| FileName::example(FileKind::FullBackup, number, number, number));
        let oldest = |wall, log_ms| {
            oldest_needed_backup(&backups, DualTimestamp { wall: WallTime(wall), log_ms })
        };
        assert_eq!(oldest(9, 9), None);
        assert_eq!(oldest(29, 29), Some(&backups[1]));
        assert_eq!(oldest(999, 999), Some(&backups[2]));
        assert_eq!(oldest(999, 15), Some(&backups[0]), "the wall clock has jumped ahead");
    }
}
