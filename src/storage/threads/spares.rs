//! The pool of *spares*: mapped files that are ready to become log segments.
//!
//! On a journaling file system, a sync into space that was never written must also commit the
//! journal, and so takes two flushes. A spare is therefore a [retired](super::retired) segment if
//! there is one. Otherwise it is a new file, which is filled with zeros as far as time allows.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use super::shared::SharedStorage;
use crate::directory::layout::SPARE_NAME;
use crate::directory::space::segment_bytes_for_log;
use crate::log::segment::FIRST_BLOCK_OFFSET;
use crate::{AccessMode, Disk, DiskFile, Inode, IoCause, MappedRegion, StorageError, SyncMode};

const SPARE_COUNT: usize = 2;

/// How often a segment is made anew, while another program keeps deleting its file.
const MAX_ATTEMPTS: usize = 16;

/// New spares aren't filled while the log writes blocks of at least this mean size. Filling couldn't
/// keep up with such a load, and would take bandwidth from it.
const LARGE_BLOCK_BYTES: u64 = 32 << 10;

#[derive(Debug)]
pub(super) struct SparePool<D: Disk> {
    /// In the order in which the log will use them.
    ready: Mutex<VecDeque<SpareSegment<D>>>,
    has_large_blocks: AtomicBool,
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
    /// Nothing before this offset needs to be filled.
    pub(super) written_end: u64,
}

impl<D: Disk> SparePool<D> {
    pub(super) fn new() -> SparePool<D> {
        SparePool { ready: Mutex::default(), has_large_blocks: AtomicBool::new(false) }
    }

    fn ready(&self) -> MutexGuard<'_, VecDeque<SpareSegment<D>>> {
        self.ready.lock().expect("the spare pool lock isn't poisoned")
    }

    /// Records the mean block size of a segment that has filled up.
    pub(super) fn record_mean_block_bytes(&self, mean_bytes: u64) {
        self.has_large_blocks.store(mean_bytes >= LARGE_BLOCK_BYTES, Ordering::Relaxed);
    }

    pub(super) fn record_idle_log(&self) {
        self.has_large_blocks.store(false, Ordering::Relaxed);
    }
}

impl<D: Disk> SpareSegment<D> {
    const fn has_unwritten_space(&self) -> bool {
        self.written_end < self.capacity
    }

    /// Durably fills up to `max_bytes` of the unwritten space with zeros.
    fn fill(&mut self, max_bytes: u64) -> Result<(), StorageError> {
        let length =
            max_bytes.next_multiple_of(FIRST_BLOCK_OFFSET).min(self.capacity - self.written_end);
        match self.region.zero_fill(self.written_end as usize, length as usize) {
            Ok(()) => self.written_end += length,
            // A copy-on-write file system can be full despite the preallocation.
            Err(error) if IoCause::of(&error) == IoCause::NoSpace => {
                self.written_end = self.capacity
            }
            Err(error) => return Err(StorageError::disk("fill", &self.path)(error)),
        }
        Ok(())
    }
}

impl<D: Disk> SharedStorage<D> {
    /// Whether [`SharedStorage::prepare_spares`] has anything to do.
    pub(crate) fn needs_spares(&self) -> bool {
        let ready = self.spares.ready();
        ready.len() < SPARE_COUNT
            || (self.should_fill() && ready.iter().any(SpareSegment::has_unwritten_space))
    }

    fn should_fill(&self) -> bool {
        self.sync == SyncMode::Always && !self.spares.has_large_blocks.load(Ordering::Relaxed)
    }

    /// Adds a spare to the pool, or else fills about `budget` bytes of one.
    pub(super) fn prepare_spares(&self, budget: u64) -> Result<(), StorageError> {
        let mut ready = self.spares.ready();
        if ready.len() < SPARE_COUNT {
            drop(ready);
            let spare = retry_if_deleted(|| self.reuse_or_create_spare(0))?;
            self.spares.ready().push_back(spare);
            return Ok(());
        }
        // The log never waits for this step: it can take the other spare meanwhile.
        let position = ready.iter().position(SpareSegment::has_unwritten_space);
        let Some(position) = position.filter(|_| self.should_fill()) else { return Ok(()) };
        let mut spare = ready.remove(position).expect("the position was just found");
        drop(ready);
        spare.fill(budget)?;
        let mut ready = self.spares.ready();
        let position = position.min(ready.len());
        ready.insert(position, spare);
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
    /// It is small, so that filling it hardly delays the start.
    pub(crate) fn create_first_spare(&self, bytes: u64) -> Result<SpareSegment<D>, StorageError> {
        let capacity = segment_bytes_for_log(0).min(self.max_segment_bytes());
        let mut spare = self.create_spare(capacity.max(min_segment_bytes(bytes)))?;
        if self.should_fill() {
            spare.fill(capacity)?;
        }
        Ok(spare)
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
        Ok(SpareSegment { path, inode, region, capacity, is_reused: false, written_end: 0 })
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
