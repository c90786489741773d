//! *Retired* files: compacted segments that are kept to become [spares](super::spares) again.
//!
//! Compaction frees a whole snapshot interval at once, so these files last until the next one. They
//! hold no descriptor or mapping meanwhile, and are the first to go when space is short.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use super::shared::SharedStorage;
use super::spares::SpareSegment;
use crate::directory::layout::{RETIRED_NAME, SPARE_NAME};
use crate::disk::durable::{remove_durably, sync_parent};
use crate::disk::ignore_not_found;
use crate::log::segment::FIRST_BLOCK_OFFSET;
use crate::{AccessMode, Disk, DiskFile, FileStatus, IoCause, StorageError};

/// Oldest first, which gives a program that is copying a file the most time before it changes.
#[derive(Debug, Default)]
pub(super) struct RetiredFiles(Mutex<VecDeque<RetiredFile>>);

#[derive(Debug)]
struct RetiredFile {
    path: PathBuf,
    capacity: u64,
}

impl<D: Disk> SharedStorage<D> {
    fn retired(&self) -> MutexGuard<'_, VecDeque<RetiredFile>> {
        self.retired.0.lock().expect("the retired files lock isn't poisoned")
    }

    pub(crate) fn retired_bytes(&self) -> u64 {
        self.retired().iter().map(|file| file.capacity).sum()
    }

    /// Durably takes a compacted segment out of the log. It is kept for reuse if its size suits
    /// the log, and the retired files stay within `max_bytes`.
    pub(super) fn retire(&self, segment: &Path, max_bytes: u64) -> Result<(), StorageError> {
        let room_bytes = max_bytes.saturating_sub(self.retired_bytes());
        // Smaller files would make rotations more frequent for ever.
        let sizes = self.next_segment_bytes() / 2..=self.max_segment_bytes().min(room_bytes);
        let capacity = if sizes.is_empty() { 0 } else { self.reusable_bytes(segment).unwrap_or(0) };
        if capacity <= FIRST_BLOCK_OFFSET || !sizes.contains(&capacity) {
            return remove_durably(&self.disk, segment);
        }
        let path = self.new_temp_path(RETIRED_NAME);
        match self.disk.rename(segment, &path) {
            // A full disk may have no room for the new name.
            Err(error) if matches!(IoCause::of(&error), IoCause::NoSpace | IoCause::NotFound) => {
                return remove_durably(&self.disk, segment);
            }
            result => result.map_err(StorageError::disk("rename", segment))?,
        }
        // Otherwise a power loss could bring back the segment's name, with new bytes in its file.
        sync_parent(&self.disk, &path)?;
        self.retired().push_back(RetiredFile { path, capacity });
        Ok(())
    }

    /// The usable length of a segment's file, which startup may have trimmed. It is 0 if the file
    /// must not be overwritten.
    fn reusable_bytes(&self, path: &Path) -> io::Result<u64> {
        let file = self.disk.open(path, AccessMode::Read)?;
        let length = if file.is_reusable()? { file.length()? } else { 0 };
        Ok(length / FIRST_BLOCK_OFFSET * FIRST_BLOCK_OFFSET)
    }

    /// Turns the oldest retired file of at least `min_bytes` into a spare. Removes it instead if it
    /// must not be overwritten.
    pub(super) fn reuse_retired(
        &self,
        min_bytes: u64,
    ) -> Result<Option<SpareSegment<D>>, StorageError> {
        let mut retired = self.retired();
        let position = retired.iter().position(|file| file.capacity >= min_bytes);
        let Some(RetiredFile { path: old_path, capacity }) =
            position.and_then(|position| retired.remove(position))
        else {
            return Ok(None);
        };
        drop(retired);
        match self.map_as_spare(&old_path, capacity) {
            Ok(Some(spare)) => return Ok(Some(spare)),
            Err(error) if matches!(IoCause::of(&error), IoCause::Device | IoCause::Unknown) => {
                return Err(StorageError::disk("reuse", &old_path)(error));
            }
            Ok(None) | Err(_) => {}
        }
        remove_durably(&self.disk, &old_path).map(|()| None)
    }

    /// Maps and renames a retired file, unless it must not be overwritten, or was truncated.
    fn map_as_spare(&self, old_path: &Path, capacity: u64) -> io::Result<Option<SpareSegment<D>>> {
        let file = self.disk.open(old_path, AccessMode::Write)?;
        let FileStatus { bytes, inode } = self.disk.status(old_path)?;
        // Only this check counts, because the segment's name is gone, and nobody else can find it.
        if bytes < capacity || !file.is_reusable()? {
            return Ok(None);
        }
        let region = file.map_for_reuse(capacity as usize, self.maps_all_appends)?;
        let path = self.new_temp_path(SPARE_NAME);
        self.disk.rename(old_path, &path)?;
        Ok(Some(SpareSegment { path, inode, region, capacity, is_reused: true }))
    }

    /// Forgets the retired files that were deleted, so that their space doesn't count twice.
    pub(crate) fn forget_deleted_retired(&self) {
        let mut paths = Vec::from_iter(self.retired().iter().map(|file| file.path.clone()));
        paths.retain(|path| matches!(ignore_not_found(self.disk.status(path)), Ok(None)));
        self.retired().retain(|file| !paths.contains(&file.path));
    }

    /// Removes as many retired files as `directory` lacks for `bytes` and the `MinFreeSpace`
    /// reserve.
    pub(crate) fn make_room(&self, directory: &Path, bytes: u64) -> Result<(), StorageError> {
        let needed_bytes =
            bytes.saturating_add(self.min_free_bytes).saturating_add(D::METADATA_BYTES);
        while self.free_bytes(directory)? < needed_bytes && self.remove_retired_above(0)? {}
        Ok(())
    }

    /// Removes one retired file if they take more than `max_bytes`, and returns whether it did.
    pub(super) fn remove_retired_above(&self, max_bytes: u64) -> Result<bool, StorageError> {
        let is_above = self.retired_bytes() > max_bytes;
        let Some(file) = is_above.then(|| self.retired().pop_front()).flatten() else {
            return Ok(false);
        };
        // XFS frees the blocks of a removed file in the background, but those of a truncated one
        // at once. If this fails, the space only comes later.
        let _ = self
            .disk
            .open(&file.path, AccessMode::Write)
            .and_then(|file| if file.is_reusable()? { file.cut(0) } else { Ok(()) });
        remove_durably(&self.disk, &file.path).map(|()| true)
    }
}
