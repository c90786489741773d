//! State shared by the storage threads.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use raft_model::{ClusterId, Epoch};

use super::retired::RetiredFiles;
use super::spares::SparePool;
use crate::directory::layout::{DirectoryLayout, NumberedName};
use crate::directory::space::segment_bytes_for_log;
use crate::disk::ignore_not_found;
use crate::log::map::LogMap;
use crate::metadata::identity::DirectoryIdentity;
use crate::metadata::lineage::LineageFile;
use crate::{Disk, Inode, StorageError, SyncMode};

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
    pub(crate) maps_all_appends: bool,
    /// The random seed for the salts of new segments.
    pub(crate) seed: u64,
    /// The in-memory index of the log's segments and entries.
    log_map: Mutex<LogMap>,
    pub(super) spares: SparePool<D>,
    pub(super) retired: RetiredFiles,
    obsolete_segments: Mutex<Vec<PathBuf>>,
    /// The ordinal of the newest segment that this process has created, and the file that it writes.
    open_file: Mutex<Option<(u64, Inode)>>,
    pub(crate) lineage: Mutex<LineageFile<D>>,
    next_file_id: AtomicU64,
    _lock: D::Lock,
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
    pub(crate) maps_all_appends: bool,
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
            maps_all_appends: parts.maps_all_appends,
            seed: parts.seed,
            log_map: Mutex::new(map),
            spares: SparePool::new(),
            retired: RetiredFiles::default(),
            obsolete_segments: Mutex::new(Vec::new()),
            open_file: Mutex::new(None),
            lineage: Mutex::new(LineageFile::default()),
            next_file_id: AtomicU64::new(1),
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

    /// The segment files that a log reset has made obsolete and that await removal, in order.
    pub(crate) fn obsolete_segments(&self) -> MutexGuard<'_, Vec<PathBuf>> {
        self.obsolete_segments.lock().expect("the obsolete segments lock isn't poisoned")
    }

    pub(crate) fn open_file(&self) -> MutexGuard<'_, Option<(u64, Inode)>> {
        self.open_file.lock().expect("the open file lock isn't poisoned")
    }

    /// Returns an unused name for a temporary file in the log's directory.
    pub(super) fn new_temp_path(&self, (prefix, suffix): NumberedName) -> PathBuf {
        let id = self.next_file_id.fetch_add(1, Ordering::Relaxed);
        self.layout.log.join(format!("{prefix}{id}{suffix}"))
    }

    /// Removes a file, unless it is gone already.
    pub(crate) fn remove(&self, path: &Path) -> Result<(), StorageError> {
        ignore_not_found(self.disk.remove(path)).map_err(StorageError::disk("remove", path))?;
        Ok(())
    }

    /// The free space in `log/` or `snapshots/`. If that directory was deleted, creates it again,
    /// unless the whole data directory is gone.
    pub(crate) fn free_bytes(&self, directory: &Path) -> Result<u64, StorageError> {
        let mut result = self.disk.free_bytes(directory);
        if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
            && [&self.layout.identity, &self.layout.hard_state]
                .iter()
                .any(|path| self.disk.status(path).is_ok())
        {
            let created = self.disk.create_directory(directory);
            created.map_err(StorageError::disk_or_no_space("create", directory, 0))?;
            result = self.disk.free_bytes(directory);
        }
        result.map_err(StorageError::disk("check the free space in", directory))
    }

    /// Fails with [`NoSpace`](crate::ErrorClass::NoSpace) unless `directory` has space for `bytes`
    /// in addition to the `MinFreeSpace` reserve. Removes retired files if that helps.
    pub(crate) fn check_space(&self, directory: &Path, bytes: u64) -> Result<(), StorageError> {
        self.make_room(directory, bytes)?;
        let free_bytes = self.free_bytes(directory)?;
        if free_bytes >= bytes.saturating_add(self.min_free_bytes) {
            return Ok(());
        }
        let reserved_bytes = self.min_free_bytes;
        let reason =
            format!("{free_bytes} bytes are free, of which MinFreeSpace keeps {reserved_bytes}");
        let source = io::Error::new(io::ErrorKind::StorageFull, reason);
        Err(StorageError::NoSpace { path: directory.to_owned(), bytes, source })
    }

    /// Checks that a snapshot of `bytes` will fit. The retired files go only as it grows, because
    /// removing them all could take long.
    pub(crate) fn check_snapshot_space(&self, bytes: u64) -> Result<(), StorageError> {
        self.check_space(&self.layout.snapshots, bytes.saturating_sub(self.retired_bytes()))
    }

    /// Caps the size of future segments. Returns the effective limit.
    pub(crate) fn limit_segment_bytes(&self, bytes: u64) -> u64 {
        let limit = bytes.min(self.segment_bytes);
        self.max_segment_bytes.store(limit, Ordering::Relaxed);
        limit
    }

    pub(super) fn max_segment_bytes(&self) -> u64 {
        self.max_segment_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn next_segment_bytes(&self) -> u64 {
        segment_bytes_for_log(self.log_map().total_bytes()).min(self.max_segment_bytes())
    }
}
