//! A simulated disk with fault injection, which can lose unsynced data.
//!
//! Each file has cached contents, which programs see, and device contents. A write updates the
//! cache and marks its sectors as dirty. A sync copies the dirty sectors to the device. A power
//! loss preserves an arbitrary subset of the dirty sectors, and an arbitrary subset of the unsynced
//! directory changes in which the changes to each name stay in order. A process exit preserves the
//! cache.
//!
//! Mutating operations are counted, and a fault can be injected at any of them: either a power
//! loss, after which no operation has any effect, or a single I/O error.

mod file_io;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use raft_model::SplitMix64;

use crate::{AccessMode, Disk, StorageError};

/// The unit of atomic writes during a power loss.
pub(super) const SECTOR_BYTES: usize = 512;

#[derive(Clone)]
pub(super) struct FaultyDisk {
    state: Arc<Mutex<DiskState>>,
}

/// A fault at the n-th mutating operation after its injection, counting from 1.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DiskFault {
    /// Power is lost just before this operation.
    PowerLoss(u64),
    /// This operation fails. A failed sync marks the data as clean without writing it to the
    /// device.
    IoError(u64),
}

#[derive(Clone, Debug, Default)]
struct DiskState {
    files: Vec<FileState>,
    /// The files that programs see under each name.
    names: BTreeMap<PathBuf, usize>,
    /// The files that the device has under each name.
    durable_names: BTreeMap<PathBuf, usize>,
    /// Unsynced directory changes, in order.
    pending_changes: Vec<DirectoryChange>,
    directories: BTreeSet<PathBuf>,
    locked_paths: BTreeSet<PathBuf>,
    operation_count: u64,
    /// The injected fault, with the operation count at the time of injection.
    fault: Option<(u64, DiskFault)>,
    /// The limit for the total length of all files, if there is one.
    capacity: Option<usize>,
    /// Whether reads can't bypass the cache, as on some file systems.
    only_cached_reads: bool,
}

#[derive(Clone, Debug)]
struct DirectoryChange {
    directory: PathBuf,
    remove: Option<PathBuf>,
    insert: Option<(PathBuf, usize)>,
}

#[derive(Clone, Debug, Default)]
struct FileState {
    cached: Vec<u8>,
    device: Vec<u8>,
    /// Sectors that were written but not synced.
    dirty_sectors: BTreeSet<usize>,
    /// Whether the length was changed but not synced.
    is_length_dirty: bool,
    /// Extra bytes that are included in the reported length until a program tries to read them.
    phantom_bytes: u64,
}

#[derive(Clone, Debug)]
pub(super) struct FaultyFile {
    disk: FaultyDisk,
    file_index: usize,
    bypass_cache: bool,
}

#[derive(Debug)]
pub(super) struct FaultyRegion {
    disk: FaultyDisk,
    file_index: usize,
    length: usize,
}

#[derive(Debug)]
pub(super) struct FaultyLock {
    disk: FaultyDisk,
    path: PathBuf,
}

impl fmt::Debug for FaultyDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FaultyDisk")
    }
}

fn injected_error() -> io::Error {
    io::Error::other("the disk failed")
}

impl FaultyDisk {
    pub(super) fn new() -> FaultyDisk {
        let mut state = DiskState::default();
        state.directories.insert(PathBuf::from("/"));
        FaultyDisk { state: Arc::new(Mutex::new(state)) }
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().unwrap()
    }

    /// An independent disk with the same contents.
    pub(super) fn deep_clone(&self) -> FaultyDisk {
        FaultyDisk { state: Arc::new(Mutex::new(self.state().clone())) }
    }

    pub(super) fn inject_fault(&self, fault: DiskFault) {
        let mut state = self.state();
        state.fault = Some((state.operation_count, fault));
    }

    /// Returns a copy of the disk with `fault` injected.
    pub(super) fn with_fault(&self, fault: DiskFault) -> FaultyDisk {
        let disk = self.deep_clone();
        disk.inject_fault(fault);
        disk
    }

    /// Limits the disk to `bytes` more than it currently uses. The limit persists across process
    /// exits and power losses.
    pub(super) fn set_free_space(&self, bytes: usize) {
        let mut state = self.state();
        state.capacity = Some(state.used_bytes() + bytes);
    }

    pub(super) fn clear_space_limit(&self) {
        self.state().capacity = None;
    }

    pub(super) fn disable_direct_reads(&self) {
        self.state().only_cached_reads = true;
    }

    /// The number of mutating operations so far.
    pub(super) fn operation_count(&self) -> u64 {
        self.state().operation_count
    }

    /// The disk after the process exits: locks are released, and all writes stay visible.
    pub(super) fn after_process_exit(&self) -> FaultyDisk {
        let disk = self.deep_clone();
        let mut state = disk.state();
        state.locked_paths.clear();
        state.fault = None;
        drop(state);
        disk
    }

    /// The disk after a power loss. `survives` is called for each unsynced sector and directory
    /// change.
    pub(super) fn after_power_loss(&self, survives: &mut dyn FnMut() -> bool) -> FaultyDisk {
        let disk = self.after_process_exit();
        let mut state = disk.state();
        let mut lost_names: BTreeSet<PathBuf> = BTreeSet::new();
        for change in std::mem::take(&mut state.pending_changes) {
            let names: Vec<PathBuf> = change
                .remove
                .iter()
                .chain(change.insert.iter().map(|(name, _)| name))
                .cloned()
                .collect();
            if names.iter().any(|name| lost_names.contains(name)) || !survives() {
                lost_names.extend(names);
                continue;
            }
            apply_change(&mut state.durable_names, &change);
        }
        state.names = state.durable_names.clone();
        for file in &mut state.files {
            if file.is_length_dirty && survives() {
                file.device.resize(file.cached.len(), 0);
            }
            for sector in std::mem::take(&mut file.dirty_sectors) {
                if survives() {
                    file.write_back(sector);
                }
            }
            file.is_length_dirty = false;
            file.cached = file.device.clone();
        }
        drop(state);
        disk
    }

    /// The number of sectors and directory changes that wouldn't be safe from a power loss.
    pub(super) fn unsynced_count(&self) -> usize {
        let state = self.state();
        let sectors: usize = state
            .files
            .iter()
            .map(|file| file.dirty_sectors.len() + usize::from(file.is_length_dirty))
            .sum();
        sectors + state.pending_changes.len()
    }

    /// The bytes of a file on the device.
    pub(super) fn device_bytes(&self, path: &Path) -> Vec<u8> {
        let state = self.state();
        state.files[state.names[path]].device.clone()
    }

    /// The bytes of a file as programs see them.
    pub(super) fn cached_bytes(&self, path: &Path) -> Vec<u8> {
        let state = self.state();
        state.files[state.names[path]].cached.clone()
    }

    /// Silently modifies a file's contents on the device.
    pub(super) fn corrupt(&self, path: &Path, modify: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.state();
        let file = state.names[path];
        let file = &mut state.files[file];
        modify(&mut file.device);
        file.cached = file.device.clone();
    }

    /// Simulates a concurrent truncation: the file appears `bytes` longer until those bytes are
    /// read.
    pub(super) fn truncate_during_read(&self, path: &Path, bytes: u64) {
        let mut state = self.state();
        let file = state.names[path];
        state.files[file].phantom_bytes = bytes;
    }

    /// Removes a file durably, bypassing fault injection.
    pub(super) fn delete_file(&self, path: &Path) {
        let mut state = self.state();
        state.names.remove(path).unwrap();
        state.durable_names.remove(path).unwrap();
    }

    pub(super) fn files(&self) -> Vec<PathBuf> {
        self.state().names.keys().cloned().collect()
    }

    pub(super) fn files_with_extension(&self, extension: &str) -> Vec<PathBuf> {
        let has_extension =
            |path: &PathBuf| path.extension().is_some_and(|actual| actual == extension);
        self.files().into_iter().filter(has_extension).collect()
    }

    /// The bytes of all files on the device.
    pub(super) fn all_bytes(&self) -> Vec<Vec<u8>> {
        self.files().iter().map(|path| self.device_bytes(path)).collect()
    }
}

fn apply_change(names: &mut BTreeMap<PathBuf, usize>, change: &DirectoryChange) {
    if let Some(name) = &change.remove {
        names.remove(name);
    }
    if let Some((name, file)) = &change.insert {
        names.insert(name.clone(), *file);
    }
}

impl DiskState {
    /// Counts a mutating operation. Returns `true` if it must fail with an injected I/O error.
    fn count_operation(&mut self) -> io::Result<bool> {
        self.operation_count += 1;
        match self.fault {
            Some((injected_at, DiskFault::PowerLoss(fault_op)))
                if self.operation_count - injected_at >= fault_op =>
            {
                Err(injected_error())
            }
            Some((injected_at, DiskFault::IoError(fault_op))) => {
                Ok(self.operation_count - injected_at == fault_op)
            }
            _ => Ok(false),
        }
    }

    /// Counts an operation that does nothing if it fails.
    fn try_operation(&mut self) -> io::Result<()> {
        if self.count_operation()? { Err(injected_error()) } else { Ok(()) }
    }

    /// The total length of all files.
    fn used_bytes(&self) -> usize {
        self.names.values().map(|file| self.files[*file].cached.len()).sum()
    }

    fn free_bytes(&self) -> usize {
        self.capacity.map_or(usize::MAX, |capacity| capacity.saturating_sub(self.used_bytes()))
    }

    fn record_change(&mut self, change: DirectoryChange) {
        apply_change(&mut self.names, &change);
        self.pending_changes.push(change);
    }
}

impl FileState {
    fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        if self.cached.len() < end {
            self.cached.resize(end, 0);
            self.is_length_dirty = true;
        }
        self.cached[offset..end].copy_from_slice(bytes);
        self.dirty_sectors.extend(offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES));
    }

    /// Copies a sector to the device, up to the file's length there.
    fn write_back(&mut self, sector: usize) {
        let end = ((sector + 1) * SECTOR_BYTES).min(self.cached.len()).min(self.device.len());
        let start = sector * SECTOR_BYTES;
        if start < end {
            self.device[start..end].copy_from_slice(&self.cached[start..end]);
        }
    }

    /// Copies the dirty sectors between `from` and `to` to the device. If the sync fails, they are
    /// marked as clean instead.
    fn sync(&mut self, from: usize, to: usize, should_fail: bool) -> io::Result<()> {
        let sectors: Vec<usize> = self
            .dirty_sectors
            .range(from / SECTOR_BYTES..to.div_ceil(SECTOR_BYTES))
            .copied()
            .collect();
        if !should_fail && self.is_length_dirty {
            self.device.resize(self.cached.len(), 0);
        }
        self.is_length_dirty = false;
        for sector in sectors {
            self.dirty_sectors.remove(&sector);
            if !should_fail {
                self.write_back(sector);
            }
        }
        if should_fail { Err(injected_error()) } else { Ok(()) }
    }
}

impl Disk for FaultyDisk {
    type File = FaultyFile;
    type Lock = FaultyLock;

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        if state.directories.contains(path) {
            return Ok(());
        }
        state.try_operation()?;
        state.directories.extend(path.ancestors().map(Path::to_owned));
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let state = self.state();
        if !state.directories.contains(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let paths = state.names.keys().chain(&state.directories);
        let mut names: Vec<String> = paths
            .filter(|name| name.parent() == Some(path))
            .map(|name| name.file_name().unwrap().to_str().unwrap().to_owned())
            .collect();
        names.sort();
        Ok(names)
    }

    fn open(&self, path: &Path, access: AccessMode) -> io::Result<FaultyFile> {
        let mut state = self.state();
        let bypass_cache = access == AccessMode::ReadDirect && !state.only_cached_reads;
        let disk = self.clone();
        if access != AccessMode::Create {
            let file_index = *state.names.get(path).ok_or(io::ErrorKind::NotFound)?;
            return Ok(FaultyFile { disk, file_index, bypass_cache });
        }
        state.try_operation()?;
        let file_index = state.files.len();
        state.files.push(FileState::default());
        let directory = path.parent().unwrap().to_owned();
        state.record_change(DirectoryChange {
            directory,
            remove: None,
            insert: Some((path.to_owned(), file_index)),
        });
        Ok(FaultyFile { disk, file_index, bypass_cache })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.try_operation()?;
        let file = *state.names.get(from).ok_or(io::ErrorKind::NotFound)?;
        let directory = to.parent().unwrap().to_owned();
        let insert = Some((to.to_owned(), file));
        state.record_change(DirectoryChange { directory, remove: Some(from.to_owned()), insert });
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.try_operation()?;
        if !state.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let directory = path.parent().unwrap().to_owned();
        state.record_change(DirectoryChange {
            directory,
            remove: Some(path.to_owned()),
            insert: None,
        });
        Ok(())
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.try_operation()?;
        let (synced, unsynced): (Vec<DirectoryChange>, Vec<DirectoryChange>) =
            std::mem::take(&mut state.pending_changes)
                .into_iter()
                .partition(|pending| pending.directory == path);
        state.pending_changes = unsynced;
        for change in synced {
            apply_change(&mut state.durable_names, &change);
        }
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<FaultyLock> {
        if !self.state().locked_paths.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(FaultyLock { disk: self.clone(), path: path.to_owned() })
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        Ok(self.state().locked_paths.contains(path))
    }

    fn free_bytes(&self, _path: &Path) -> io::Result<u64> {
        Ok(self.state().free_bytes() as u64)
    }
}

impl Drop for FaultyLock {
    fn drop(&mut self) {
        self.disk.state().locked_paths.remove(&self.path);
    }
}

/// A deterministic pseudo-random number generator.
pub(super) struct TestRng(SplitMix64);

impl TestRng {
    pub(super) const fn new(seed: u64) -> TestRng {
        TestRng(SplitMix64::new(seed))
    }

    pub(super) fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a callback that decides whether each unsynced change survives a power loss. Seed 0
    /// loses everything, seed 1 keeps everything, and other seeds choose at random.
    pub(super) fn survival_picker(seed: u64) -> impl FnMut() -> bool {
        let mut rng = TestRng::new(seed);
        move || match seed {
            0 => false,
            1 => true,
            _ => rng.next_u64() & 1 == 1,
        }
    }
}

/// The possible states of the disk after a crash: one for a process exit, and one power loss per
/// seed.
pub(super) fn crash_outcomes(disk: &FaultyDisk, seeds: std::ops::Range<u64>) -> Vec<FaultyDisk> {
    let mut disks = vec![disk.after_process_exit()];
    disks.extend(seeds.map(|seed| disk.after_power_loss(&mut TestRng::survival_picker(seed))));
    disks
}

/// Runs `work` on copies of `initial`, injecting the fault at each operation in turn. Each of these
/// runs must fail. A final run completes before the fault is reached. Yields the operation number,
/// the disk and the error of each run.
pub(super) fn fault_sweep<T>(
    initial: &FaultyDisk,
    fault: fn(u64) -> DiskFault,
    work: impl Fn(&FaultyDisk) -> Result<T, StorageError>,
) -> impl Iterator<Item = (u64, FaultyDisk, Option<StorageError>)> {
    let clean_run = initial.deep_clone();
    work(&clean_run).unwrap();
    let operation_count = clean_run.operation_count() - initial.operation_count();
    (1..=operation_count + 1).map(move |fault_op| {
        let disk = initial.with_fault(fault(fault_op));
        let error = work(&disk).err();
        assert_eq!(error.is_some(), fault_op <= operation_count, "operation {fault_op}: {error:?}");
        (fault_op, disk, error)
    })
}

/// Like [`fault_sweep`], but without the final, successful run.
pub(super) fn failed_runs<T>(
    initial: &FaultyDisk,
    fault: fn(u64) -> DiskFault,
    work: impl Fn(&FaultyDisk) -> Result<T, StorageError>,
) -> impl Iterator<Item = (u64, FaultyDisk)> {
    fault_sweep(initial, fault, work)
        .filter_map(|(fault_op, disk, error)| error.map(|_| (fault_op, disk)))
}
