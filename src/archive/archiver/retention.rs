//! Deletes the files that aren't needed for any restore within the retention period.
//!
//! The *horizon* is the index of the oldest full backup that is still needed. The *target* is the
//! backup storage.
//!
//! A file must have expired by the archiver's clock, by the log's dates, and by log time. The full
//! backup at the horizon must be intact, so that the remaining files can be restored.

use std::cmp::Reverse;
use std::time::Duration;

use raft_model::{Index, log_target};

use super::copier::LogCopier;
use super::environment::ArchiverEvent;
use super::source::LogSource;
use super::{Archiver, REPORT_INTERVAL, dating, file_sizes, names_of};
use crate::file_name::hour_directory;
use crate::{
    ArchiveError, ArchiveTarget, Catalog, DualTimestamp, FULL_BACKUP_DIR, FileKind, FileName,
};

/// The delay between passes is the retention period, clamped to these bounds.
const MIN_PASS_INTERVAL: Duration = Duration::from_secs(1);
const MAX_PASS_INTERVAL: Duration = Duration::from_secs(600);

/// Health checks fail for `min(MAX_WARNING_TIME, retention period)` before the newest entries are
/// discarded.
const MAX_WARNING_TIME: Duration = Duration::from_secs(3600);

/// Runs one retention pass. Returns the delay until the next call.
pub(super) fn run(archiver: &Archiver) -> Result<Duration, ArchiveError> {
    let (target, _) = archiver.current_timeline();
    // This needs the leader, so nothing expires once the cluster is lost.
    let cutoff = retention_cutoff(archiver, &LogSource::connect(archiver)?);
    delete_expired(archiver, &target, cutoff)?;
    Ok(archiver.config.retention_period.clamp(MIN_PASS_INTERVAL, MAX_PASS_INTERVAL))
}

/// Returns the start of the retention period, by the clock that puts it earlier.
fn retention_cutoff(archiver: &Archiver, source: &LogSource) -> DualTimestamp {
    let own_time = source.head.timestamp;
    let wall = own_time.wall.min(dating::current_date(archiver, source).wall);
    DualTimestamp { wall, ..own_time }.saturating_sub(archiver.config.retention_period)
}

/// Lists the full backups that aren't damaged, and all markers beside them.
fn list_intact_backups(
    archiver: &Archiver,
    target: &ArchiveTarget,
) -> Result<Vec<FileName>, ArchiveError> {
    let files = archiver.list_backup_files(target)?;
    file_sizes::learn(archiver, target, &files);
    Ok(archiver.intact_names(&files))
}

/// Raises the alarm for a full target, and tries to free space. Entries normally expire only
/// through a later full backup, which a full target can't accept. So once all entries after the
/// newest full backup are older than the retention period, they are deleted to make space for the
/// next full backup.
pub(super) fn reclaim_space(copier: &mut LogCopier<'_>) -> Result<(), ArchiveError> {
    let (archiver, target) = (copier.archiver, &copier.target.clone());
    let retention_period = archiver.config.retention_period;
    let now = archiver.io.now();
    let full_since = *archiver.lock_state().target_full_since.get_or_insert(now);
    let cutoff = retention_cutoff(archiver, &copier.source);
    let has_expired = |name: &FileName| name.timestamp.is_certainly_before(cutoff);
    if !archiver.state().last_file.as_ref().is_some_and(has_expired) {
        log::warn!(target: log_target::ARCHIVE,
            "{target} is full of files that are still kept: add space, or lower the archiver's --keep"
        );
        return Ok(());
    }
    let has_warned_long_enough =
        now.since(full_since) > retention_period.min(MAX_WARNING_TIME) + REPORT_INTERVAL;
    if !has_warned_long_enough || delete_expired(archiver, target, cutoff)? > 0 {
        return Ok(());
    }
    let Some(backup) =
        Catalog::from_names(list_intact_backups(archiver, target)?).full_backups.pop()
    else {
        return Ok(());
    };
    let mut later_logs = names_of(&archiver.list_logs(target, None, backup.last.index)?);
    later_logs.retain(|name| name.after >= backup.last.index);
    if !later_logs.iter().any(FileName::has_entries) || !later_logs.iter().all(has_expired) {
        return Ok(());
    }
    archiver.lock_state().require_backup_from(backup.last.index.next());
    later_logs.sort_by_key(|name| Reverse(name.sort_key()));
    // Until the gap is recorded, the newest file keeps readers from mistaking the full backup for
    // the newest state.
    let (newest, older) = later_logs.split_at(1);
    target.delete(older)?;
    copier.skip_to_head(Some(backup))?;
    target.delete(newest)?;
    archiver.io.emit_event(ArchiverEvent::Expired {
        files: later_logs.len() as u64,
        oldest: backup.timestamp.wall,
    });
    Ok(())
}

/// Deletes the files that no restore to `cutoff` or later needs. Returns how many were deleted.
fn delete_expired(
    archiver: &Archiver,
    target: &ArchiveTarget,
    cutoff: DualTimestamp,
) -> Result<u64, ArchiveError> {
    let backup_files = list_intact_backups(archiver, target)?;
    let Some(oldest_backup) = oldest_needed_backup(&backup_files, cutoff) else { return Ok(0) };
    let horizon = oldest_backup.last.index;
    // Store the horizon marker first, so that readers don't report the deleted files as missing.
    let is_marked = backup_files
        .iter()
        .any(|name| name.kind == FileKind::Horizon && name.last.index >= horizon);
    let marker_result = if is_marked {
        Ok(())
    } else {
        archiver.store_marker(target, FileKind::Horizon, oldest_backup)
    };
    // Keep an idle cluster's recent log files: they show how long its state stayed unchanged.
    let should_delete = |name: &FileName| {
        name.has_expired(horizon)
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
    Ok(deleted_count)
}

/// Deletes an earlier timeline (the files from before a rollback of all nodes). It ended before the
/// oldest needed full backup, unless a version 0.9 archiver is still writing to it.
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
fn oldest_needed_backup(backup_files: &[FileName], cutoff: DualTimestamp) -> Option<&FileName> {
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
