//! State shared by the storage threads, including the pool of *spares*: preallocated files that
//! become log segments.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use raft_model::{ClusterId, Epoch};

use crate::directory::layout::{DirectoryLayout, SPARE_PREFIX, TEMP_SUFFIX};
use crate::directory::space::segment_bytes_for_log;
use crate::log::map::LogMap;
use crate::log::segment::FIRST_BLOCK_OFFSET;
use crate::metadata::identity::DirectoryIdentity;
use crate::{AccessMode, Disk, DiskFile, MappedRegion, StorageError, SyncMode};

const SPARE_COUNT: usize = 2;

/// Spares are zero-filled, which speeds up later syncs, while the mean size of a block is below
/// this. Larger blocks sync barely faster in a zero-filled segment, and filling writes everything
/// twice.
const LARGE_BLOCK_BYTES: u64 = 32 << 10;

/// Each step zero-fills a quarter of a spare, up to this many bytes.
const MAX_FILL_STEP_BYTES: u64 = 128 << 10;

/// State shared by the log writer, the file worker and the lineage writer. The directory stays
/// locked until all are dropped.
#[derive(Debug)]
pub(crate) struct SharedStorage<D: Disk> {
    pub(crate) disk: D,
    pub(crate) layout: DirectoryLayout,
    /// The configured segment size, which is used once the log is large enough.
    segment_bytes: u64,
    /// Equal to `segment_bytes`, or less on a small volume.
    max_segment_bytes: AtomicU64,
    pub(crate) min_free_bytes: u64,
    pub(crate) sync: SyncMode,
    pub(crate) maps_all_appends: AtomicBool,
    /// The random seed for the salts of new segments.
    pub(crate) seed: u64,
    /// The in-memory index of the log's segments and entries.
    log_map: Mutex<LogMap>,
    spares: Mutex<Vec<SpareSegment<D>>>,
    obsolete_segments: Mutex<Vec<PathBuf>>,
    next_spare_id: AtomicU64,
    /// Whether the last full segment's mean block size was at least `LARGE_BLOCK_BYTES`.
    has_large_blocks: AtomicBool,
    _lock: D::Lock,
}

/// A preallocated, memory-mapped segment file that isn't part of the log yet.
#[derive(Debug)]
pub(crate) struct SpareSegment<D: Disk> {
    pub(crate) path: PathBuf,
    pub(crate) region: <D::File as DiskFile>::Region,
    pub(crate) capacity: u64,
    /// Everything before this offset is filled with zeros.
    zeroed_end: u64,
}

/// Everything that [`SharedStorage::new`] needs besides the log map.
#[derive(Debug)]
pub(crate) struct SharedStorageParts<D: Disk> {
    pub(crate) disk: D,
    pub(crate) layout: DirectoryLayout,
    pub(crate) lock: D::Lock,
    pub(crate) segment_bytes: u64,
    pub(crate) min_free_bytes: u64,
    pub(crate) sync: SyncMode,
    pub(crate) seed: u64,
}

impl<D: Disk> SharedStorage<D> {
    pub(crate) fn new(parts: SharedStorageParts<D>, map: LogMap) -> SharedStorage<D> {
        SharedStorage {
            disk: parts.disk,
            layout: parts.layout,
            segment_bytes: parts.segment_bytes,
            max_segment_bytes: AtomicU64::new(parts.segment_bytes),
            min_free_bytes: parts.min_free_bytes,
            sync: parts.sync,
            maps_all_appends: AtomicBool::new(false),
            seed: parts.seed,
            log_map: Mutex::new(map),
            spares: Mutex::new(Vec::new()),
            obsolete_segments: Mutex::new(Vec::new()),
            next_spare_id: AtomicU64::new(1),
            has_large_blocks: AtomicBool::new(false),
            _lock: parts.lock,
        }
    }

    pub(crate) fn log_map(&self) -> MutexGuard<'_, LogMap> {
        self.log_map.lock().expect("the log map lock isn't poisoned")
    }

    pub(crate) fn cluster(&self) -> Option<(ClusterId, Epoch)> {
        self.log_map().segments().back().and_then(|last| last.header.identity.cluster)
    }

    /// The node and the cluster that the log belongs to.
    pub(crate) fn identity(&self) -> DirectoryIdentity {
        self.log_map().segments().back().expect("an open log has a segment").header.identity
    }

    fn spares(&self) -> MutexGuard<'_, Vec<SpareSegment<D>>> {
        self.spares.lock().expect("the spare pool lock isn't poisoned")
    }

    /// The segment files that a log reset has made obsolete and that await removal, in order.
    pub(crate) fn obsolete_segments(&self) -> MutexGuard<'_, Vec<PathBuf>> {
        self.obsolete_segments.lock().expect("the obsolete segments lock isn't poisoned")
    }

    pub(crate) fn spares_needed(&self) -> usize {
        SPARE_COUNT.saturating_sub(self.spares().len())
    }

    /// Takes a spare that can hold a block of `bytes`. If there is none, removes the spares that
    /// were created when the log was smaller, so that larger ones can replace them.
    pub(super) fn take_spare(&self, bytes: u64) -> Result<Option<SpareSegment<D>>, StorageError> {
        let mut spares = self.spares();
        if let Some(position) =
            spares.iter().position(|spare| spare.capacity >= min_segment_bytes(bytes))
        {
            return Ok(Some(spares.remove(position)));
        }
        let target_bytes = self.next_segment_bytes();
        for undersized in spares.extract_if(.., |spare| spare.capacity < target_bytes) {
            self.disk
                .remove(&undersized.path)
                .map_err(StorageError::disk("remove", &undersized.path))?;
        }
        Ok(None)
    }

    /// Records the mean block size of a segment that has filled up.
    pub(super) fn record_mean_block_bytes(&self, mean_bytes: u64) {
        self.has_large_blocks.store(mean_bytes >= LARGE_BLOCK_BYTES, Ordering::Relaxed);
    }

    /// Performs one step of preparing a spare, unless the pool is full. `pending` holds the spare
    /// between steps. Returns `true` when no more steps are needed.
    pub(crate) fn replenish_spares(
        &self,
        pending: &mut Option<SpareSegment<D>>,
    ) -> Result<bool, StorageError> {
        let mut spare = match pending.take() {
            Some(spare) => spare,
            None if self.spares_needed() == 0 => return Ok(true),
            None => self.create_spare_checked(self.next_segment_bytes())?,
        };
        if self.should_zero_fill() {
            let step =
                (spare.capacity / 4).next_multiple_of(FIRST_BLOCK_OFFSET).min(MAX_FILL_STEP_BYTES);
            let length = step.min(spare.capacity - spare.zeroed_end);
            let result = spare.region.zero_fill(spare.zeroed_end as usize, length as usize);
            result.map_err(StorageError::disk("fill", &spare.path))?;
            spare.zeroed_end += length;
            if spare.zeroed_end < spare.capacity {
                *pending = Some(spare);
                return Ok(false);
            }
        }
        self.spares().push(spare);
        Ok(true)
    }

    /// The log must never wait for zero-filling, so it is skipped while the pool is empty: the
    /// spare may be needed immediately.
    fn should_zero_fill(&self) -> bool {
        self.sync == SyncMode::Always
            && !self.has_large_blocks.load(Ordering::Relaxed)
            && !self.spares().is_empty()
    }

    /// Fails with [`NoSpace`](crate::ErrorClass::NoSpace) unless `directory` has space for `bytes`
    /// in addition to the `MinFreeSpace` reserve.
    pub(crate) fn check_space(&self, directory: &Path, bytes: u64) -> Result<(), StorageError> {
        let free_bytes = self
            .disk
            .free_bytes(directory)
            .map_err(StorageError::disk("check the free space in", directory))?;
        if free_bytes >= bytes.saturating_add(self.min_free_bytes) {
            return Ok(());
        }
        let reserved_bytes = self.min_free_bytes;
        let reason =
            format!("{free_bytes} bytes are free, of which MinFreeSpace keeps {reserved_bytes}");
        let source = io::Error::new(io::ErrorKind::StorageFull, reason);
        Err(StorageError::NoSpace { path: directory.to_owned(), bytes, source })
    }

    /// Like [`SharedStorage::create_spare`], but respects the `MinFreeSpace` reserve. Used for
    /// spares that grow the log.
    pub(super) fn create_spare_checked(&self, bytes: u64) -> Result<SpareSegment<D>, StorageError> {
        self.check_space(&self.layout.log, bytes)?;
        self.create_spare(bytes)
    }

    /// Creates, preallocates and maps a segment file of `capacity` bytes.
    pub(crate) fn create_spare(&self, capacity: u64) -> Result<SpareSegment<D>, StorageError> {
        let id = self.next_spare_id.fetch_add(1, Ordering::Relaxed);
        let path = self.layout.log.join(format!("{SPARE_PREFIX}{id}{TEMP_SUFFIX}"));
        let map_error = || StorageError::disk_or_no_space("reserve space for", &path, capacity);
        let file = self.disk.open(&path, AccessMode::Create).map_err(map_error())?;
        if let Err(source) = file.allocate(capacity) {
            drop(file);
            self.disk.remove(&path).map_err(StorageError::disk("remove", &path))?;
            return Err(map_error()(source));
        }
        file.sync().map_err(StorageError::disk("sync", &path))?;
        let length = usize::try_from(capacity).expect("a segment fits in the address space");
        let region = file.map(length).map_err(StorageError::disk("map", &path))?;
        Ok(SpareSegment { path, region, capacity, zeroed_end: 0 })
    }

    /// Caps the size of future segments. Returns the effective limit.
    pub(crate) fn limit_segment_bytes(&self, bytes: u64) -> u64 {
        let limit = bytes.min(self.segment_bytes);
        self.max_segment_bytes.store(limit, Ordering::Relaxed);
        limit
    }

    fn next_segment_bytes(&self) -> u64 {
        segment_bytes_for_log(self.log_map().total_bytes())
            .min(self.max_segment_bytes.load(Ordering::Relaxed))
    }

    /// The length of the next segment if it starts with a block of `bytes`.
    pub(crate) fn segment_bytes_for(&self, bytes: u64) -> u64 {
        self.next_segment_bytes().max(min_segment_bytes(bytes))
    }
}

/// The minimum length of a segment with a block of `bytes`.
fn min_segment_bytes(bytes: u64) -> u64 {
    (FIRST_BLOCK_OFFSET + bytes).next_multiple_of(FIRST_BLOCK_OFFSET)
}
