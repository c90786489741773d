//! The pool of *spares*: mapped files that are ready to become log segments.
//!
//! On a journaling file system, a sync into space that was never written must also commit the
//! journal, and so takes two flushes. A spare is therefore a [retired](super::retired) segment if
//! there is one. Otherwise it is a new file, which the log fills with zeros as it goes.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard};

use super::shared::SharedStorage;
use crate::directory::layout::SPARE_NAME;
use crate::directory::space::segment_bytes_for_log;
use crate::log::segment::FIRST_BLOCK_OFFSET;
use crate::{AccessMode, Disk, DiskFile, Inode, StorageError};

const SPARE_COUNT: usize = 2;

/// How often a segment is made anew, while another program keeps deleting its file.
const MAX_ATTEMPTS: usize = 16;

#[derive(Debug)]
pub(super) struct SparePool<D: Disk> {
    /// In the order in which the log will use them.
    ready: Mutex<VecDeque<SpareSegment<D>>>,
}

/// An allocated, memory-mapped segment file that isn't part of the log yet.
#[derive(Debug)]
pub(crate) struct SpareSegment<D: Disk> {
    pub(crate) path: PathBuf,
    /// The file that is mapped. Another program may delete or replace the one at `path`.
    pub(crate) inode: Inode,
    pub(crate) region: <D::File as DiskFile>::Region,
    pub(crate) capacity: u64,
    pub(crate) is_reused: bool,
}

impl<D: Disk> SparePool<D> {
    pub(super) fn new() -> SparePool<D> {
        SparePool { ready: Mutex::default() }
    }

    fn ready(&self) -> MutexGuard<'_, VecDeque<SpareSegment<D>>> {
        self.ready.lock().expect("the spare pool lock isn't poisoned")
    }
}

impl<D: Disk> SharedStorage<D> {
    /// Whether [`SharedStorage::prepare_spare`] has anything to do.
    pub(crate) fn needs_spares(&self) -> bool {
        self.spares.ready().len() < SPARE_COUNT
    }

    /// Adds a spare to the pool, unless that is full.
    pub(super) fn prepare_spare(&self) -> Result<(), StorageError> {
        if self.needs_spares() {
            let spare = retry_if_deleted(|| self.reuse_or_create_spare(0))?;
            self.spares.ready().push_back(spare);
        }
        Ok(())
    }

    /// Takes a spare that can hold a block of `bytes`. If there is none, removes the spares that
    /// were created when the log was smaller, so that larger ones can replace them.
    pub(super) fn take_spare(&self, bytes: u64) -> Result<Option<SpareSegment<D>>, StorageError> {
        self.drop_lost_spares()?;
        let mut ready = self.spares.ready();
        let fits = |spare: &SpareSegment<D>| spare.capacity >= min_segment_bytes(bytes);
        if let Some(position) = ready.iter().position(fits) {
            return Ok(ready.remove(position));
        }
        let target_bytes = self.next_segment_bytes();
        while let Some(position) = ready.iter().position(|spare| spare.capacity < target_bytes) {
            let undersized = ready.remove(position).expect("the position was just found");
            self.remove(&undersized.path)?;
        }
        Ok(None)
    }

    /// Removes the spares whose files were deleted, replaced or truncated.
    pub(crate) fn drop_lost_spares(&self) -> Result<(), StorageError> {
        // The other thread must not wait for this one's I/O.
        let describe = |spare: &SpareSegment<D>| (spare.path.clone(), spare.inode, spare.capacity);
        let spares = Vec::from_iter(self.spares.ready().iter().map(describe));
        for (path, inode, capacity) in spares {
            let status = self.disk.status(&path);
            if status.is_ok_and(|status| status.inode == inode && status.bytes >= capacity) {
                continue;
            }
            let mut ready = self.spares.ready();
            let position = ready.iter().position(|spare| spare.path == path);
            let lost = position.and_then(|position| ready.remove(position));
            drop(ready);
            lost.map_or(Ok(()), |spare| self.remove(&spare.path))?;
        }
        Ok(())
    }

    /// Returns a spare that can hold a block of `bytes`, and that leaves the `MinFreeSpace` reserve
    /// alone.
    pub(super) fn reuse_or_create_spare(
        &self,
        bytes: u64,
    ) -> Result<SpareSegment<D>, StorageError> {
        if let Some(spare) = self.reuse_retired(min_segment_bytes(bytes))? {
            return Ok(spare);
        }
        let capacity = self.segment_bytes_for(bytes);
        self.check_space(&self.layout.log, capacity)?;
        self.create_spare(capacity)
    }

    /// Returns the spare for the first segment of a process, which starts with a block of `bytes`.
    /// It is small, so that a node can start on a nearly full disk.
    pub(crate) fn create_first_spare(&self, bytes: u64) -> Result<SpareSegment<D>, StorageError> {
        let capacity = segment_bytes_for_log(0).min(self.max_segment_bytes());
        self.create_spare(capacity.max(min_segment_bytes(bytes)))
    }

    /// Creates, preallocates and maps a segment file of `capacity` bytes.
    pub(crate) fn create_spare(&self, capacity: u64) -> Result<SpareSegment<D>, StorageError> {
        let path = self.new_temp_path(SPARE_NAME);
        let map_error = || StorageError::disk_or_no_space("reserve space for", &path, capacity);
        let file = self.disk.open(&path, AccessMode::Create).map_err(map_error())?;
        let inode = self.disk.status(&path).map_err(StorageError::disk("find", &path))?.inode;
        if let Err(source) = file.allocate(capacity) {
            drop(file);
            self.remove(&path)?;
            return Err(map_error()(source));
        }
        file.sync().map_err(StorageError::disk("sync", &path))?;
        let region = file.map(capacity as usize).map_err(StorageError::disk("map", &path))?;
        Ok(SpareSegment { path, inode, region, capacity, is_reused: false })
    }

    /// The length of the next segment if it starts with a block of `bytes`.
    pub(crate) fn segment_bytes_for(&self, bytes: u64) -> u64 {
        self.next_segment_bytes().max(min_segment_bytes(bytes))
    }
}

/// Runs `attempt` again if another program has deleted the file that it was working on.
pub(super) fn retry_if_deleted<T>(
    mut attempt: impl FnMut() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    for _ in 1..MAX_ATTEMPTS {
        match attempt() {
            Err(error) if error.is_not_found() => {}
            result => return result,
        }
    }
    attempt()
}

/// The minimum length of a segment with a block of `bytes`.
fn min_segment_bytes(bytes: u64) -> u64 {
    (FIRST_BLOCK_OFFSET + bytes).next_multiple_of(FIRST_BLOCK_OFFSET)
}
