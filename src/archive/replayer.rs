//! Applies an archive's log files to a state machine, and compares its state with the hashes that
//! the cluster recorded.
//!
//! A file holds the entries in `(after, last]`. In a `FileReadResult`, the outer error aborts the
//! operation, and the inner error affects only that file.

use raft_model::{Batch, Index};

use super::error::{ArchiveError, FileError, FileErrorKind, FileReadResult};
use super::file_name::{EntryFingerprint, FileName};
use super::log_file::LogFile;
use super::target::ArchiveTarget;

/// A state machine into which an archive can be replayed.
pub trait Replayable {
    /// Reads and verifies a full backup. The state is only replaced if the backup is valid.
    fn load(&mut self, target: &ArchiveTarget, backup: &FileName) -> FileReadResult<()>;

    /// Applies `entries`, which come from `file`.
    fn apply(&mut self, entries: Batch, file: &FileName) -> Result<(), ArchiveError>;

    fn state_hash(&mut self) -> Result<u128, ArchiveError>;
}

pub struct Replayer<M> {
    pub machine: M,
    /// The last applied entry. `None` if there is no trustworthy state.
    pub applied_index: Option<Index>,
    /// The fingerprint (part of the checksum) of the last applied entry. `None` right after loading
    /// a full backup.
    applied_fingerprint: Option<EntryFingerprint>,
    /// The number of the cluster's state hashes that the replay has matched, and the index of the
    /// last match.
    pub matched_hash_count: u64,
    pub last_matched_index: Index,
}

impl<M: Replayable> Replayer<M> {
    pub const fn new(machine: M) -> Replayer<M> {
        Replayer {
            machine,
            applied_index: None,
            applied_fingerprint: None,
            matched_hash_count: 0,
            last_matched_index: Index::ZERO,
        }
    }

    /// Replaces the state with a full backup.
    pub fn load(&mut self, target: &ArchiveTarget, backup: &FileName) -> FileReadResult<()> {
        let result = self.machine.load(target, backup)?;
        if result.is_ok() {
            self.applied_index = Some(backup.last.index);
            self.applied_fingerprint = None;
            self.last_matched_index = backup.last.index;
        }
        Ok(result)
    }

    /// Whether the file's entries continue the state, or overlap with it.
    pub fn can_apply(&self, file: &FileName) -> bool {
        self.applied_index >= Some(file.after)
    }

    /// Applies a file's entries up to `last_index`. Requires [`Replayer::can_apply`]. If the file
    /// has a checkpoint (the cluster's state hash at one entry) and the state differs from it, the
    /// state is invalidated.
    pub fn advance(&mut self, file: &LogFile, last_index: Index) -> FileReadResult<()> {
        if self.conflicts_with(file) {
            self.applied_index = None;
            let message = "it doesn't continue the entries before it: the nodes were rolled back";
            return Ok(Err(FileError::new(FileErrorKind::StateMismatch, &file.name, message)));
        }
        if let Some(checkpoint) = file.checkpoint
            && self.applied_index < Some(checkpoint.index)
            && checkpoint.index <= last_index
        {
            self.apply_entries(file, checkpoint.index)?;
            let replayed_hash = self.machine.state_hash()?;
            if let Err(error) = self.verify_hash(&file.name, replayed_hash, checkpoint.hash) {
                self.applied_index = None;
                return Ok(Err(error));
            }
        }
        self.apply_entries(file, last_index).map(Ok)
    }

    /// Compares the replayed state hash at the current entry with the cluster's hash, as recorded
    /// in `file`.
    pub fn verify_hash(
        &mut self,
        file: &FileName,
        replayed_hash: u128,
        recorded_hash: u128,
    ) -> Result<(), FileError> {
        let index = self.applied_index.expect("a state is loaded");
        if replayed_hash != recorded_hash {
            let message = format!(
                "the replay has the state hash {replayed_hash:032x} at entry {index}, and the \
                 cluster had {recorded_hash:032x}"
            );
            return Err(FileError::new(FileErrorKind::StateMismatch, file, message));
        }
        self.matched_hash_count += 1;
        self.last_matched_index = index;
        Ok(())
    }

    /// Whether the file records a different entry at the last applied index.
    fn conflicts_with(&self, file: &LogFile) -> bool {
        let Some((index, applied)) = self.applied_index.zip(self.applied_fingerprint) else {
            return false;
        };
        let recorded = if index == file.name.after {
            file.previous_fingerprint()
        } else {
            file.fingerprint_at(index)
        };
        recorded.is_some_and(|recorded| recorded != applied)
    }

    /// Applies the file's unapplied entries up to `last_index`, without the checks of `advance`.
    fn apply_entries(&mut self, file: &LogFile, last_index: Index) -> Result<(), ArchiveError> {
        let first_index = self.applied_index.expect("the caller has checked `can_apply`").next();
        let Some(entries) =
            file.entries.as_ref().and_then(|batch| batch.slice(first_index, last_index))
        else {
            return Ok(());
        };
        self.applied_index = Some(entries.last().index);
        self.applied_fingerprint = file.fingerprint_at(entries.last().index);
        self.machine.apply(entries, &file.name)
    }
}
