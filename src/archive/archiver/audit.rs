//! Periodically checks that the target still has a full backup and all entries after it, and
//! re-fetches lost entries. A damaged file counts as lost, and is deleted once it has been
//! replaced.
//!
//! A file covers the entries in `(after, last]`. Setting `needs_tail_refresh` makes the archiver
//! look for the end of the archive again.

use std::io::ErrorKind;
use std::time::Duration;

use raft_model::log_target;

use super::copier::LogCopier;
use super::environment::ArchiverEvent;
use super::source::LogSource;
use super::state::{ArchiverState, AuditResult, AuditStatus};
use super::{Archiver, file_sizes};
use crate::catalog::MAX_CLOCK_SKEW;
use crate::target::ListedFile;
use crate::{ArchiveError, ArchiveTarget, Catalog, FileKind, FileName, WallTime};

/// The audit interval is `min(ROUNDS_PER_AUDIT * log shipping interval, MAX_AUDIT_INTERVAL)`.
const ROUNDS_PER_AUDIT: u32 = 20;
const MAX_AUDIT_INTERVAL: Duration = Duration::from_secs(20);

/// The poll interval while the archiver is still looking for the end of the archive.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A listing of the files from the newest full backup onward.
struct AuditListing {
    audit: AuditResult,
    /// All listed files, and the catalog of the intact log files among them.
    files: Vec<ListedFile>,
    catalog: Catalog,
    /// The damaged files that a restore of the current state would read, with their damage.
    damaged: Vec<(FileName, String)>,
    /// The last file that follows the full backup without a gap or hole.
    last_contiguous: Option<FileName>,
}

/// Runs one audit and repairs any loss. Returns the delay until the next call.
pub(super) fn run(archiver: &Archiver) -> Result<Duration, ArchiveError> {
    let (target, state_before) = archiver.current_timeline();
    let Some(last_file) = state_before.last_file else { return Ok(STARTUP_POLL_INTERVAL) };
    let listing = list_with_retry(archiver, &target, &last_file)?;
    let has_lost_files = listing.has_lost_files(&archiver.state(), &state_before);
    if has_lost_files {
        let after = listing.last_contiguous.map(|file| file.last.index);
        archiver.io.emit_event(ArchiverEvent::Missing { after });
        archiver.lock_state().needs_tail_refresh = true;
    }
    match listing.audit.full_backup.filter(|_| has_lost_files) {
        None => finish_audit(archiver, &target, &listing),
        Some(backup) => {
            archiver.update_state(&target, |state| state.is_repairing = true);
            record_audit(archiver, &target, listing.audit);
            let result = repair_holes(archiver, &target, &backup, &last_file, &listing)
                .and_then(|()| refresh(archiver));
            archiver.lock_state().is_repairing = false;
            result?;
        }
    }
    let interval = MAX_AUDIT_INTERVAL.min(ROUNDS_PER_AUDIT * archiver.config.shipping_interval);
    let elapsed = archiver.io.now().since(listing.audit.started_at);
    Ok(interval.saturating_sub(elapsed))
}

/// Audits the target immediately, after a change that should have made the archive complete.
pub(super) fn refresh(archiver: &Archiver) -> Result<(), ArchiveError> {
    let (target, state) = archiver.current_timeline();
    if let Some(last_file) = state.last_file {
        finish_audit(archiver, &target, &list_with_retry(archiver, &target, &last_file)?);
    }
    Ok(())
}

/// Records the result, deletes the damaged files that have been replaced, and saves the sizes.
fn finish_audit(archiver: &Archiver, target: &ArchiveTarget, listing: &AuditListing) {
    record_audit(archiver, target, listing.audit);
    archiver.lock_sizes().retain_listed(&listing.files, listing.audit.started_at);
    let Some((backup, end)) = listing.audit.full_backup.zip(listing.last_contiguous) else {
        return;
    };
    for (name, _) in listing.damaged.iter().filter(|(name, _)| name.kind == FileKind::Log) {
        // Another archiver's newest file isn't replaced yet.
        if name.last.index > end.last.index {
            continue;
        }
        // If the file has to stay, a new full backup keeps restores from reading it.
        if name.after < backup.last.index || target.delete(&[*name]).is_err() {
            archiver.update_state(target, |state| state.require_backup_from(name.last.index));
        }
    }
    delete_replaced_backups(archiver, target, listing);
    file_sizes::save(archiver);
}

/// Deletes the damaged full backups for which this archiver has required a new one, once that is
/// stored. One that this user merely can't read may be intact, so it stays.
fn delete_replaced_backups(archiver: &Archiver, target: &ArchiveTarget, listing: &AuditListing) {
    let state = archiver.state();
    let backup = state.usable_backup().filter(|backup| listing.audit.full_backup == Some(*backup));
    let Some((first, backup)) = state.damaged_backup_index.zip(backup) else { return };
    let is_replaced = |file: &&ListedFile| {
        file.name.kind == FileKind::FullBackup
            && (first..backup.last.index).contains(&file.name.last.index)
            && file.bytes.is_some()
            && archiver.lock_sizes().find_damage(file).is_some()
    };
    for ListedFile { name, .. } in listing.files.iter().filter(is_replaced) {
        // Log files refer to the backup, so without the marker it would be reported as missing.
        let marker_result = archiver.store_marker(target, FileKind::Replaced, name);
        if let Err(error) = marker_result.and_then(|()| target.delete(&[*name])) {
            log::warn!(target: log_target::ARCHIVE,
                "{error}; so `raft-ctl backup verify` still reports the damaged full backup"
            );
            if !error.is_storage_error(ErrorKind::PermissionDenied) {
                return;
            }
        }
    }
    archiver.update_state(target, |state| state.damaged_backup_index = None);
}

fn record_audit(archiver: &Archiver, target: &ArchiveTarget, audit: AuditResult) {
    archiver.update_state(target, |state| {
        state.had_full_backup |= audit.full_backup.is_some();
        // A different full backup may come from another mount, with files from before a rollback.
        state.needs_tail_refresh |=
            state.audit.is_some_and(|previous| previous.full_backup != audit.full_backup);
        if state.audit.is_none_or(|previous| previous.started_at <= audit.started_at) {
            state.audit = Some(audit);
        }
    });
}

/// Lists the files up to `last_file`, which must have been stored before this call.
fn list_with_retry(
    archiver: &Archiver,
    target: &ArchiveTarget,
    last_file: &FileName,
) -> Result<AuditListing, ArchiveError> {
    if archiver.archive.list_timelines()?.iter().any(|other| other.timeline() > target.timeline()) {
        archiver.lock_state().needs_tail_refresh = true;
        return Err(ArchiveError::Transient("another archiver has started a new timeline"));
    }
    let ArchiverState { audit: previous, is_repairing, .. } = archiver.state();
    let last_time = last_file.timestamp.wall;
    let earliest = previous.and_then(|audit| audit.earliest_log_time);
    let since = Some(earliest.map_or(last_time, |earliest| earliest.min(last_time)));
    let mut listing = list_once(archiver, target, last_file, since)?;
    // A listing may miss files that are being merged, or that expire after another archiver's full
    // backup. If a clock was set back, they may be in any hour.
    if listing.audit.status != AuditStatus::Complete {
        let was_broken = !is_repairing
            && previous.is_some_and(|audit| audit.status == AuditStatus::NeedsFullBackup);
        listing = list_once(archiver, target, last_file, since.filter(|_| was_broken))?;
    }
    for (name, damage) in &listing.damaged {
        let path = target.full_path(&name.path());
        log::warn!(target: log_target::ARCHIVE, "{path}: {damage}; replacing it");
        if name.kind == FileKind::FullBackup {
            archiver.update_state(target, |state| {
                state.had_full_backup = true;
                state.damaged_backup_index.get_or_insert(name.last.index);
                state.require_backup_from(name.last.index);
            });
        }
    }
    Ok(listing)
}

/// Lists the hours from the newest full backup or from `since` onward, whichever is earlier. Without
/// `since`, lists all hours.
fn list_once(
    archiver: &Archiver,
    target: &ArchiveTarget,
    last_file: &FileName,
    since: Option<WallTime>,
) -> Result<AuditListing, ArchiveError> {
    let started_at = archiver.io.now();
    // Files that are encrypted with other keys than this archiver's don't count.
    let is_readable =
        |name: &FileName| name.key_set.is_none() || name.key_set == archiver.config.key_set;
    let mut files = archiver.list_backup_files(target)?;
    file_sizes::learn(archiver, target, &files);
    let Catalog { full_backups, overdue_marker, .. } =
        Catalog::from_names(archiver.intact_names(&files));
    let backup = full_backups.into_iter().rfind(|backup| backup.key_set == archiver.config.key_set);
    let mut names = Vec::new();
    if let Some(backup) = backup.filter(|backup| backup.last.index < last_file.last.index) {
        let since =
            since.map(|since| since.min(backup.timestamp.wall).saturating_sub(MAX_CLOCK_SKEW));
        let mut logs = archiver.list_logs(target, since, backup.last.index.next())?;
        logs.retain(|file| is_readable(&file.name));
        file_sizes::learn(archiver, target, &logs);
        names = archiver.intact_names(&logs);
        files.extend(logs);
    }
    let catalog = Catalog::from_names(names);
    let last_contiguous = backup.map(|backup| catalog.window_from(&backup).last_file);
    let is_complete = last_contiguous.is_some_and(|file| file.last.index >= last_file.last.index);
    let audit = AuditResult {
        started_at,
        status: if is_complete { AuditStatus::Complete } else { AuditStatus::NeedsFullBackup },
        full_backup: backup,
        first_write_at: catalog.logs.first().map(|log| log.timestamp),
        log_file_count: catalog.logs.len(),
        earliest_log_time: catalog.logs.iter().map(|log| log.timestamp.wall).min(),
        is_marked_overdue: overdue_marker.is_some(),
    };
    let is_needed = |file: &&ListedFile| {
        is_readable(&file.name)
            && backup.is_none_or(|backup| backup.last.index < file.name.last.index)
    };
    let with_damage =
        |file: &ListedFile| Some((file.name, archiver.lock_sizes().find_damage(file)?));
    let damaged = files.iter().filter(is_needed).filter_map(with_damage).collect();
    Ok(AuditListing { audit, files, catalog, damaged, last_contiguous })
}

impl AuditListing {
    /// Whether files are missing that no archiver skipped or discarded. `state_before` is the state
    /// before the listing, and `state_after` also reflects what was discarded during it.
    fn has_lost_files(&self, state_after: &ArchiverState, state_before: &ArchiverState) -> bool {
        let Some((backup, last_contiguous)) = self.audit.full_backup.zip(self.last_contiguous)
        else {
            return state_before.audit.is_some_and(|audit| audit.full_backup.is_some());
        };
        let has_gap =
            self.catalog.gaps.iter().any(|gap| gap.last.index > last_contiguous.last.index);
        // Full backups before `min_backup_index` are already known to be followed by a gap, a
        // corrupt file or an unverified entry.
        let was_complete = state_before.usable_backup().is_some()
            && state_before.min_backup_index == state_after.min_backup_index;
        let should_be_complete = was_complete || backup.last.index >= state_after.min_backup_index;
        should_be_complete && self.audit.status != AuditStatus::Complete && !has_gap
    }
}

/// Fills the holes between `backup` and `last_file`, as long as the nodes still have the entries.
fn repair_holes(
    archiver: &Archiver,
    target: &ArchiveTarget,
    backup: &FileName,
    last_file: &FileName,
    listing: &AuditListing,
) -> Result<(), ArchiveError> {
    let catalog = &listing.catalog;
    let source = LogSource::connect(archiver)?;
    let mut copier = LogCopier { archiver, target: target.clone(), source };
    let mut last_contiguous = catalog.window_from(backup).last_file;
    while last_contiguous.last.index < last_file.last.index {
        let first = last_contiguous.last.index.next();
        let next_file =
            catalog.logs.iter().find(|log| (first..=last_file.last.index).contains(&log.after));
        let (last, reference_time) = next_file
            .map_or((last_file.last.index, last_file.timestamp), |log| (log.after, log.timestamp));
        while last_contiguous.last.index < last {
            // The leader's log must match the files on both sides of the hole.
            copier.source.find_last_entry(last_file)?.ensure_not_rolled_back()?;
            if copier.source.find_last_entry(&last_contiguous)?.ensure_not_rolled_back()?.is_none()
            {
                // The leader has compacted the entries, so only a new full backup helps.
                archiver.update_state(target, |state| state.require_backup_from(last));
                return Ok(());
            }
            (last_contiguous, _) = copier.copy_one_file(last_contiguous, last, reference_time)?;
        }
        archiver.io.emit_event(ArchiverEvent::Repaired { first, last });
        last_contiguous = catalog.window_from(&last_contiguous).last_file;
    }
    let mut damaged_names = listing.damaged.iter().map(|(name, _)| name);
    let straddling = damaged_names
        .find(|name| name.after < backup.last.index && name.last.index <= last_file.last.index);
    straddling.map_or(Ok(()), |damaged| replace_before_backup(&mut copier, damaged, backup))
}

/// Completes the replacement of a damaged file that starts before `backup`, if the nodes still have
/// those entries.
fn replace_before_backup(
    copier: &mut LogCopier<'_>,
    damaged: &FileName,
    backup: &FileName,
) -> Result<(), ArchiveError> {
    let files = copier.archiver.list_logs(&copier.target, None, damaged.after)?;
    let predecessors =
        files.iter().map(|file| file.name).filter(|name| name.last.index == damaged.after);
    let Some(mut previous) = predecessors.max_by_key(FileName::end_position) else { return Ok(()) };
    while previous.last.index < backup.last.index {
        copier.source.find_last_entry(backup)?.ensure_not_rolled_back()?;
        if copier.source.find_last_entry(&previous)?.ensure_not_rolled_back()?.is_none() {
            return Ok(());
        }
        (previous, _) = copier.copy_one_file(previous, backup.last.index, backup.timestamp)?;
    }
    copier.target.delete(&[*damaged]).map(drop)
}

#[cfg(test)]
mod tests;
