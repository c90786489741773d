//! Finds the end of the archive, and checks that the cluster's log still continues it.
//!
//! This is needed after each interruption. The nodes may have been rolled back in the meantime, and
//! the archive may extend further than this process knows, because of another archiver or a write
//! whose outcome was unknown.

use std::io::ErrorKind;

use raft_model::Index;

use super::source::{EntryLookup, LogSource};
use super::state::ArchiverState;
use super::{Archiver, names_of};
use crate::file_name::EntryFingerprint;
use crate::log_file::{LogFile, MergedFile};
use crate::{ArchiveError, ArchiveTarget, FileKind, FileName};

/// The newest files of a timeline.
pub(super) struct ArchiveTail {
    /// The file with the highest entry.
    last_file: FileName,
    /// The fingerprint (part of the checksum) of that entry, if the file's name or content has it.
    fingerprint: Option<EntryFingerprint>,
    /// The last file with a fingerprint in its name. A version 0.9 archiver may have continued
    /// after a rollback, in which case `last_file` doesn't reveal the rollback.
    last_fingerprinted: Option<FileName>,
}

/// Checks that this archiver may continue the archive: an encrypted one needs keys, unless
/// plaintext is allowed. Moves the archiver to the newest timeline, and returns the archive's last
/// index.
pub(super) fn check_archive(archiver: &Archiver) -> Result<Option<Index>, ArchiveError> {
    let mut last_index = None;
    let mut is_encrypted = false;
    for target in archiver.archive.list_timelines()? {
        let names = list_recent_files(archiver, &target)?;
        let with_content = names.iter().filter(|name| name.kind.has_content());
        if let Some(newest) = with_content.max_by_key(|name| name.end_position()) {
            last_index = Some(newest.last.index);
            is_encrypted = newest.is_encrypted();
            let backup_files = names_of(&archiver.list_backup_files(&target)?);
            archiver.lock_retention_period().inspect_timeline(&backup_files, newest);
        }
        *archiver.lock_state() = ArchiverState::for_timeline(target.timeline());
    }
    let config = &archiver.config;
    if is_encrypted && config.key_set.is_none() && !config.allows_plaintext {
        return Err(ArchiveError::EncryptionRequired(archiver.archive.to_string()));
    }
    Ok(last_index)
}

impl ArchiveTail {
    /// Moves the archiver to the newest timeline, and lists its end. `None` if it is empty.
    pub(super) fn list(archiver: &Archiver) -> Result<Option<ArchiveTail>, ArchiveError> {
        archiver.lock_state().needs_tail_refresh = false;
        let newest =
            archiver.archive.list_timelines()?.pop().expect("the first timeline always exists");
        if newest.timeline() > archiver.state().timeline {
            *archiver.lock_state() = ArchiverState::for_timeline(newest.timeline());
        }
        let (target, _) = archiver.current_timeline();
        let mut names = list_recent_files(archiver, &target)?;
        let has_fingerprint = |name: &FileName| name.tag.fingerprint().is_some();
        let is_verifiable = |name: &FileName| has_fingerprint(name) || name.has_entries();
        // Among files with the same last entry, prefer one that can be verified against the
        // cluster's log.
        names.sort_by_key(|name| {
            (name.last.index, has_fingerprint(name), is_verifiable(name), name.timestamp.log_ms)
        });
        let Some(last_file) = names.last().copied() else { return Ok(None) };
        let last_fingerprinted = names.into_iter().rfind(has_fingerprint);
        Ok(Some(ArchiveTail {
            last_file,
            fingerprint: read_fingerprint(&target, &last_file)?,
            last_fingerprinted,
        }))
    }

    /// Returns an archived entry that the cluster doesn't have, which indicates a rollback.
    /// `source`, the view of the cluster's log, must be newer than the listing.
    pub(super) fn find_lost_entry(
        &self,
        source: &mut LogSource,
    ) -> Result<Option<Index>, ArchiveError> {
        let lookup = match self.fingerprint {
            Some(archived) => {
                source.find_entry(self.last_file.last, |actual, _| actual == archived)?
            }
            None => source.find_last_entry(&self.last_file)?,
        };
        if lookup == EntryLookup::Absent {
            return Ok(Some(self.last_file.last.index));
        }
        let Some(file) = self.last_fingerprinted.filter(|file| *file != self.last_file) else {
            return Ok(None);
        };
        Ok((source.find_last_entry(&file)? == EntryLookup::Absent).then_some(file.last.index))
    }

    /// Resumes the archive from this tail. If this process already knows a last file, the tail
    /// replaces it only if it reaches further, has a fingerprint, and uses this archiver's
    /// encryption keys.
    pub(super) fn adopt(&self, archiver: &Archiver) {
        let is_trusted =
            self.fingerprint.is_some() && self.last_file.key_set == archiver.config.key_set;
        let mut state = archiver.lock_state();
        if state
            .last_file
            .is_some_and(|current| !is_trusted || current.last.index >= self.last_file.last.index)
        {
            return;
        }
        state.last_file = Some(self.last_file);
        // Only the next audit can determine whether the files up to the tail are complete.
        state.audit = None;
        if self.fingerprint.is_none() {
            state.require_backup_from(self.last_file.last.index);
        }
    }
}

/// Lists the full backups, and the log files that may end the archive.
fn list_recent_files(
    archiver: &Archiver,
    target: &ArchiveTarget,
) -> Result<Vec<FileName>, ArchiveError> {
    let since = archiver.state().last_file.map(|last_file| last_file.timestamp.wall);
    let mut names = names_of(&archiver.list_backup_files(target)?);
    names.retain(|name| name.kind == FileKind::FullBackup);
    let verifiable_backup = names.iter().rfind(|name| name.tag.fingerprint().is_some());
    let min_index = verifiable_backup.map_or(Index::ZERO, |backup| backup.last.index);
    names.extend(names_of(&archiver.list_logs(target, since, min_index)?));
    Ok(names)
}

/// Returns the fingerprint of a file's last entry. Reads the file if its name lacks one, as for
/// merged files and files from version 0.9.
fn read_fingerprint(
    target: &ArchiveTarget,
    name: &FileName,
) -> Result<Option<EntryFingerprint>, ArchiveError> {
    if name.tag.fingerprint().is_some() || !(name.has_entries() || name.tag.is_merged()) {
        return Ok(name.tag.fingerprint());
    }
    let content = match target.read(name) {
        Err(error) if error.is_storage_error(ErrorKind::PermissionDenied) => return Ok(None),
        result => result?.unwrap_or_default(),
    };
    if let Ok(merged) = MergedFile::decode(&content) {
        let mut last_originals =
            merged.originals.iter().filter(|(original, _)| original.last == name.last);
        return Ok(last_originals.find_map(|(original, _)| original.tag.fingerprint()));
    }
    Ok(LogFile::decode(&content).ok().and_then(|file| file.fingerprint_at(name.last.index)))
}
