//! Verifies one timeline of an archive by reading every file and replaying all entries. The
//! replayed state hash must match the cluster's hash at each recorded checkpoint, and the hash of
//! each full backup.

use std::collections::{BTreeMap, VecDeque};

use raft_archive::{
    ArchiveError, ArchiveTarget, Catalog, FULL_BACKUP_DIR, FileError, FileErrorKind, FileKind,
    FileName, LogFile, LogFileReader, Replayable as _, Replayer, Timeline,
};
use raft_model::Index;

use crate::archive::Identities;
use crate::commands::backup::replay_machine::ReplayMachine;
use crate::progress::Progress;

pub(super) struct TimelineReport {
    pub(super) file_errors: Vec<FileError>,
    /// The intact files.
    pub(super) restorable: Catalog,
    pub(super) matched_hash_count: u64,
}

struct TimelineVerifier<'a> {
    target: &'a ArchiveTarget,
    catalog: &'a Catalog,
    replayer: Replayer<ReplayMachine<'a>>,
    /// The full backups that the replay hasn't reached yet.
    pending_backups: VecDeque<FileName>,
    /// The [holes](Catalog::holes) (ranges of entries that the archive has lost) for which the name
    /// of the missing file isn't known yet, as (first missing index, next existing file).
    holes: Vec<(Index, FileName)>,
    /// Keyed by file path.
    file_errors: BTreeMap<String, FileError>,
}

pub(super) fn verify_timeline(
    timeline: &Timeline,
    decryption_keys: &Identities,
    machine: ReplayMachine<'_>,
) -> Result<TimelineReport, ArchiveError> {
    let Timeline { target, catalog, .. } = timeline;
    let mut verifier = TimelineVerifier {
        target,
        catalog,
        replayer: Replayer::new(machine),
        pending_backups: catalog.full_backups.iter().copied().collect(),
        holes: catalog.holes(),
        file_errors: BTreeMap::new(),
    };
    verifier.check_all_files(decryption_keys)?;
    verifier.finish()
}

impl TimelineVerifier<'_> {
    fn check_all_files(&mut self, decryption_keys: &Identities) -> Result<(), ArchiveError> {
        let logs = &self.catalog.logs;
        let mut progress = Progress::percent("verifying");
        let mut reader = LogFileReader::new(self.target, decryption_keys, logs);
        while let Some(result) = reader.next_from(Index::ZERO)? {
            progress.set_position_and_total(
                (logs.len() - reader.unread_file_count()) as u64,
                logs.len() as u64,
            );
            match result {
                Ok(file) => self.check_log_file(&file)?,
                Err(error) => self.record_error(error),
            }
        }
        while let Some(backup) = self.pending_backups.pop_front() {
            self.check_full_backup(&backup)?;
        }
        Ok(())
    }

    fn check_log_file(&mut self, file: &LogFile) -> Result<(), ArchiveError> {
        self.check_references(file);
        while let Some(backup) = self.pending_backups.front().copied()
            && backup.last.index <= file.name.last.index
        {
            self.pending_backups.pop_front();
            self.replay_up_to(file, backup.last.index)?;
            self.check_full_backup(&backup)?;
        }
        self.replay_up_to(file, file.name.last.index)
    }

    /// Replays `file` up to index `last`. After a discontinuity, the replay is suspended until the
    /// next full backup.
    fn replay_up_to(&mut self, file: &LogFile, last: Index) -> Result<(), ArchiveError> {
        if self.replayer.can_apply(&file.name)
            && let Err(error) = self.replayer.advance(file, last)?
        {
            self.record_error(error);
        }
        Ok(())
    }

    /// Compares a full backup with the replayed state, and continues the replay from that backup.
    fn check_full_backup(&mut self, name: &FileName) -> Result<(), ArchiveError> {
        let is_reached = self.replayer.applied_index == Some(name.last.index);
        let replayed_hash = is_reached.then(|| self.replayer.machine.state_hash()).transpose()?;
        if let Err(error) = self.replayer.load(self.target, name)? {
            self.record_error(error);
            return Ok(());
        }
        let backup_hash = self.replayer.machine.state_hash()?;
        if let Some(replayed_hash) = replayed_hash
            && let Err(error) = self.replayer.verify_hash(name, replayed_hash, backup_hash)
        {
            self.record_error(error);
        }
        Ok(())
    }

    /// Checks that the full backup and the previous log file that `file` refers to exist.
    fn check_references(&mut self, file: &LogFile) {
        if let Some(backup) =
            file.full_backup.filter(|backup| !self.catalog.full_backups.contains(backup))
        {
            self.record_error(FileError::new(
                FileErrorKind::Missing,
                &backup,
                "this full backup is missing",
            ));
        }
        let Some(previous) = file.previous_file else { return };
        // A file covers the entries in `(after, last]`. If a hole ends within `previous`, that is
        // the missing file.
        let is_within_previous = |(_, next_file): &(Index, FileName)| {
            previous.after < next_file.after && next_file.after <= previous.last.index
        };
        if let Some((first_missing, _)) = self.holes.iter().copied().find(is_within_previous) {
            self.holes.retain(|hole| !is_within_previous(hole));
            let message = format!(
                "it is missing: no file has entries {first_missing} to {}",
                previous.last.index
            );
            self.record_error(FileError::new(FileErrorKind::Missing, &previous, message));
        }
    }

    fn record_error(&mut self, error: FileError) {
        self.file_errors.insert(error.file.clone(), error);
    }

    fn finish(mut self) -> Result<TimelineReport, ArchiveError> {
        let Catalog { full_backups, logs, foreign_paths, .. } = self.catalog;
        // Since the archive was listed, an archiver may have added a full backup and deleted
        // expired files.
        let mut names = self.target.list_files(FULL_BACKUP_DIR)?;
        names.retain(|name| !foreign_paths.contains(&name.path()));
        let markers = names.iter().filter(|name| name.kind == FileKind::Replaced);
        let replaced_backups = Vec::from_iter(markers.map(|marker| marker.last));
        let fresh_catalog = Catalog::from_names(names);
        // Entries before the horizon have expired, so they may be missing.
        let retention_horizon = fresh_catalog.horizon.max(self.catalog.horizon);
        // A merged file combines several *original* log files. A state mismatch in an original also
        // invalidates the merged file that contains it.
        let mismatched =
            self.file_errors.values().filter(|error| error.kind == FileErrorKind::StateMismatch);
        let mismatched: Vec<FileName> =
            mismatched.filter_map(|error| FileName::parse(&error.file)).collect();
        let is_intact = |name: &&FileName| {
            !self.file_errors.contains_key(&name.path())
                && !mismatched.iter().any(|original| name.may_contain(original))
        };
        let restorable = Catalog::from_names(
            full_backups.iter().chain(logs).filter(is_intact).copied().collect(),
        );
        self.file_errors.retain(|path, error| {
            let is_false_alarm = |name: FileName| {
                name.has_expired(retention_horizon)
                    || fresh_catalog.full_backups.contains(&name)
                    || name.kind == FileKind::FullBackup && replaced_backups.contains(&name.last)
            };
            error.kind != FileErrorKind::Missing
                || !FileName::parse(path).is_some_and(is_false_alarm)
        });

        let mut file_errors: Vec<FileError> = self.file_errors.into_values().collect();
        let holes = self.holes.iter().filter(|(_, next_file)| next_file.after > retention_horizon);
        file_errors.extend(
            holes.map(|(first_missing, next_file)| FileError::hole(*first_missing, next_file)),
        );
        for path in foreign_paths {
            let message = "it belongs to another cluster".to_owned();
            file_errors.push(FileError {
                kind: FileErrorKind::ForeignCluster,
                file: path.clone(),
                message,
            });
        }
        if let Some(marker) = fresh_catalog.overdue_marker {
            let message = format!(
                "the archiver is failing to store full backups; the last one is from {}",
                marker.timestamp.wall
            );
            file_errors.push(FileError::new(FileErrorKind::Overdue, &marker, message));
        }
        Ok(TimelineReport {
            file_errors,
            restorable,
            matched_hash_count: self.replayer.matched_hash_count,
        })
    }
}
