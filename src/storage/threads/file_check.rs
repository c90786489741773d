//! Finds the files of a running node that were deleted or damaged, so that they can be replaced while
//! the node still has their contents in memory.
//!
//! The identity, the hard state and the lineage are simply written again, and spares are made anew.
//! For a snapshot or a segment, the caller takes a new snapshot. The log is then discarded up to and
//! including the damaged segment. See "Checks of a running node" in docs/specs/file-formats.md.

use std::io::ErrorKind::NotFound;

use raft_model::{Index, SnapshotId};

use super::scrub::Scrub;
use super::shared::SharedStorage;
use crate::directory::monitor::OwnDirectory;
use crate::log::map::SegmentInfo;
use crate::metadata::hard_state::SharedHardState;
use crate::metadata::lineage;
use crate::snapshot::SnapshotWorker;
use crate::{Disk, IoCause, StorageError};

/// What is wrong with the files. Each check repeats the problems that remain.
#[derive(Debug, Default)]
pub struct FileCheck {
    /// The snapshots that were deleted or damaged.
    pub lost_snapshots: Vec<SnapshotId>,
    pub log_damage: Option<LogDamage>,
    /// The names of the files that this check has written again.
    pub rewritten: Vec<&'static str>,
    /// Why such a file couldn't be written. The next check tries again.
    pub rewrite_error: Option<StorageError>,
    /// Whether [`FileWork::PrepareSpares`](crate::FileWork::PrepareSpares) has anything to do.
    pub needs_spares: bool,
}

/// The last damaged segment of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogDamage {
    /// What was found, for the operator.
    pub description: String,
    pub remedy: LogRemedy,
}

/// The next step towards a log without a damaged segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogRemedy {
    /// Submit [`MetadataUpdate::CloseSegment`](crate::MetadataUpdate::CloseSegment) with this
    /// ordinal.
    CloseSegment(u64),
    /// Submit [`FileWork::DiscardDamagedLog`](crate::FileWork::DiscardDamagedLog), once a snapshot
    /// covers this entry.
    DiscardThrough(Index),
}

#[derive(Debug)]
pub(super) struct FileChecker<D: Disk> {
    directory: OwnDirectory<D>,
    hard_state: SharedHardState<D>,
    /// The ordinal of the last damaged segment, and what was found.
    damaged_segment: Option<(u64, String)>,
    scrub: Option<Scrub<D>>,
    /// Whether a small file has yet to be written again.
    has_failed_rewrite: bool,
}

impl<D: Disk> FileChecker<D> {
    pub(super) fn new(shared: &SharedStorage<D>, hard_state: SharedHardState<D>) -> FileChecker<D> {
        let directory =
            OwnDirectory::pin(&shared.disk, &shared.layout, shared.identity().incarnation);
        let (damaged_segment, scrub) = (None, None);
        FileChecker { directory, hard_state, damaged_segment, scrub, has_failed_rewrite: false }
    }

    /// Fails only if the device does, while a file is written.
    pub(super) fn check(
        &mut self,
        shared: &SharedStorage<D>,
        snapshots: &mut SnapshotWorker<D>,
        is_thorough: bool,
    ) -> Result<FileCheck, StorageError> {
        let mut check = FileCheck::default();
        // The node is about to exit in that case, and the files there aren't its own.
        if !self.directory.is_gone(&shared.disk, &shared.layout) {
            self.rewrite_small_files(shared, is_thorough || self.has_failed_rewrite, &mut check)?;
            self.find_missing_segment(shared);
            snapshots.find_missing();
            shared.drop_lost_spares()?;
            shared.forget_deleted_retired();
        }
        check.lost_snapshots = snapshots.lost().to_vec();
        check.log_damage = self.log_damage(shared);
        check.needs_spares = shared.needs_spares();
        Ok(check)
    }

    fn rewrite_small_files(
        &mut self,
        shared: &SharedStorage<D>,
        is_thorough: bool,
        check: &mut FileCheck,
    ) -> Result<(), StorageError> {
        let results = [
            ("identity", self.hard_state.rewrite_identity_if_lost(&shared.disk, is_thorough)),
            ("hardstate", self.hard_state.rewrite_if_lost(&shared.disk, is_thorough)?),
            ("lineage", lineage::rewrite_if_lost(shared, is_thorough)),
        ];
        for (name, result) in results {
            match result {
                Ok(is_rewritten) => check.rewritten.extend(is_rewritten.then_some(name)),
                Err(error) if error.io_cause() == Some(IoCause::Device) => return Err(error),
                Err(error) => check.rewrite_error = Some(error),
            }
        }
        self.has_failed_rewrite = check.rewrite_error.is_some();
        Ok(())
    }

    /// Looks for the last segment that was deleted, truncated or replaced.
    fn find_missing_segment(&mut self, shared: &SharedStorage<D>) {
        let segments = shared.log_map().segments().clone();
        let open_file = *shared.open_file();
        let find_fault = |SegmentInfo { header, end, .. }: &SegmentInfo| {
            let name = header.file_name();
            let open_inode = open_file.filter(|(ordinal, _)| *ordinal == header.ordinal);
            // Startup trims the other segments.
            let min_bytes = if open_inode.is_some() { header.file_bytes } else { *end };
            let fault = match shared.disk.status(&shared.layout.log.join(&name)) {
                Err(error) if error.kind() == NotFound => "deleted",
                Ok(status) if status.bytes < min_bytes => "truncated",
                Ok(status) if open_inode.is_some_and(|(_, inode)| inode != status.inode) => {
                    "replaced"
                }
                _ => return None,
            };
            Some((header.ordinal, format!("log/{name} was {fault}")))
        };
        if let Some((ordinal, description)) = segments.iter().rev().find_map(find_fault) {
            self.mark_damaged(ordinal, description);
        }
    }

    /// Records that the segment `ordinal` couldn't be read.
    pub(super) fn on_read_error(&mut self, ordinal: u64, error: &StorageError) {
        if error.blames_file() {
            self.mark_damaged(ordinal, error.to_string());
        }
    }

    fn mark_damaged(&mut self, ordinal: u64, description: String) {
        if self.damaged_segment.as_ref().is_none_or(|(known, _)| *known < ordinal) {
            self.damaged_segment = Some((ordinal, description));
        }
    }

    pub(super) const fn has_damaged_segment(&self) -> bool {
        self.damaged_segment.is_some()
    }

    /// Whether the segment `ordinal` is damaged, or precedes one that is.
    pub(super) fn is_discarded(&self, ordinal: u64) -> bool {
        self.damaged_segment.as_ref().is_some_and(|(damaged, _)| ordinal <= *damaged)
    }

    fn log_damage(&mut self, shared: &SharedStorage<D>) -> Option<LogDamage> {
        let map = shared.log_map();
        // A segment that a reset has made obsolete is ignored at startup.
        self.damaged_segment.take_if(|(ordinal, _)| map.segment_header(*ordinal).is_none());
        let (ordinal, description) = self.damaged_segment.clone()?;
        let remedy = match map.first_base_after(ordinal) {
            Some(base) => LogRemedy::DiscardThrough(base),
            None => LogRemedy::CloseSegment(map.segments().back()?.header.ordinal),
        };
        Some(LogDamage { description, remedy })
    }

    /// Takes the next step of the scrub. Returns the bytes read, and whether the pass is finished.
    pub(super) fn scrub(
        &mut self,
        shared: &SharedStorage<D>,
        snapshots: &mut SnapshotWorker<D>,
        budget: u64,
    ) -> (u64, bool) {
        let scrub = self.scrub.get_or_insert_with(|| Scrub::begin(shared, snapshots));
        let bytes = scrub.step(shared, snapshots, budget).unwrap_or_else(|(ordinal, error)| {
            self.on_read_error(ordinal, &error);
            budget
        });
        (bytes, self.scrub.take_if(|scrub| scrub.is_finished()).is_some())
    }

    /// Must be called after snapshots were removed or replaced.
    pub(super) fn on_snapshots_changed(&mut self, snapshots: &SnapshotWorker<D>) {
        if let Some(scrub) = &mut self.scrub {
            scrub.skip_removed(snapshots);
        }
    }
}
