//! Quarantines data in a subdirectory of `set-aside/`, which is itself a valid data directory. Data
//! is quarantined if it is *superseded* (the cluster has moved on without this directory) or
//! *forked* (the log has diverged from the leader's). See docs/internals/rollback-protocol.md.
//!
//! A running node only records the [`QuarantineReason`] in its hard state. The next startup moves
//! the data before it reads anything else, and repeats the procedure after a crash. The hard state
//! is transferred last, which marks the quarantine directory as complete. Files are moved
//! individually, because the data directory is often a mount point.

pub(super) mod log_copy;

use std::io;
use std::path::{Path, PathBuf};

use raft_model::{BootstrapEntry, DoubtReason, Index, LogId, Provenance};

use super::directory::layout::DirectoryLayout;
use super::disk::ignore_not_found;
use super::log::block::BLOCK_HEADER_BYTES;
use super::log::map::LogMap;
use super::log::open_segment::OpenSegment;
use super::log::segment::{FIRST_BLOCK_OFFSET, SegmentSpec};
use super::metadata::empty_hash;
use super::metadata::hard_state::{
    self, DurableFloor, HardStateFile, HardStateRecord, LoadedHardState, QuarantineReason,
};
use super::startup::log_recovery::read_log;
use super::startup::{lock_directory, sync_all_files};
use super::threads::shared::{SharedStorage, SharedStorageParts};
use super::{AccessMode, Disk, DiskFile, OpenOptions, StorageError, SyncMode, snapshot};

/// The maximum number of quarantine directories. Beyond it, an operator must remove some.
const MAX_QUARANTINES: usize = 4;

const SUPERSEDED_PREFIX: &str = "superseded-";
const FORKED_PREFIX: &str = "entries-from-";
pub(super) const UNVERIFIED_PREFIX: &str = "unverified-";
const LOST_WRITES_PREFIX: &str = "lost-writes-";

const COPY_BUFFER_BYTES: u64 = 1 << 20;

/// A locked data directory whose recorded quarantine hasn't been executed yet.
#[derive(Debug)]
pub struct PendingQuarantine<D: Disk> {
    disk: D,
    layout: DirectoryLayout,
    lock: D::Lock,
    seed: u64,
    hard_state: LoadedHardState,
}

/// A directory of quarantined data in `set-aside/`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Quarantine {
    /// A whole directory, which the cluster no longer needs.
    Directory(PathBuf),
    /// A forked log, whose last entries the cluster doesn't have.
    Entries(PathBuf),
    /// A copy of a log that was too old to be compared with the leader's, which has replaced it.
    Unverified(PathBuf),
    /// An empty directory, which records that all voters have lost committed entries.
    LostWrites(PathBuf),
}

impl Quarantine {
    /// Lists the quarantine directories of the data directory at `path`.
    pub fn list<D: Disk>(disk: &D, path: &Path) -> Result<Vec<Quarantine>, StorageError> {
        let parent = DirectoryLayout::new(path).quarantine;
        let parse = |name: &String| match name {
            _ if name.starts_with(SUPERSEDED_PREFIX) => {
                Some(Quarantine::Directory(parent.join(name)))
            }
            _ if name.starts_with(FORKED_PREFIX) => Some(Quarantine::Entries(parent.join(name))),
            _ if name.starts_with(LOST_WRITES_PREFIX) => {
                Some(Quarantine::LostWrites(parent.join(name)))
            }
            _ if name.starts_with(UNVERIFIED_PREFIX) => {
                // A running node may still be making the copy.
                let copy = DirectoryLayout::new(&parent.join(name));
                is_complete(disk, &copy).ok()?.then_some(Quarantine::Unverified(copy.root))
            }
            _ => None,
        };
        Ok(list_if_exists(disk, &parent)?.iter().filter_map(parse).collect())
    }
}

impl<D: Disk> PendingQuarantine<D> {
    /// Returns `None` if no quarantine is pending. An unreadable hard state is left for startup to
    /// report.
    pub fn find(
        disk: D,
        path: &Path,
        options: &OpenOptions,
    ) -> Result<Option<PendingQuarantine<D>>, StorageError> {
        let layout = DirectoryLayout::new(path);
        let is_pending = |loaded: &LoadedHardState| {
            loaded.record.identity.node == options.node
                && loaded.record.pending_quarantine.is_some()
        };
        // Check before locking, which would create a file even if this isn't a data directory.
        if !hard_state::read(&disk, &layout, AccessMode::Read)
            .is_ok_and(|loaded| is_pending(&loaded))
        {
            return Ok(None);
        }
        let lock = lock_directory(&disk, &layout)?;
        sync_all_files(&disk, &layout)?;
        let hard_state = hard_state::read(&disk, &layout, AccessMode::ReadDirect)?;
        let seed = options.seed;
        Ok(is_pending(&hard_state).then_some(PendingQuarantine {
            disk,
            layout,
            lock,
            seed,
            hard_state,
        }))
    }

    /// Quarantines the data, leaving an empty directory or a log with only the bootstrap entry.
    pub fn execute(self) -> Result<Quarantine, StorageError> {
        match self.hard_state.record.pending_quarantine {
            Some(QuarantineReason::Forked(fork_index)) => {
                self.quarantine_log(fork_index).map(Quarantine::Entries)
            }
            _ => self.quarantine_directory().map(Quarantine::Directory),
        }
    }

    fn quarantine_directory(self) -> Result<PathBuf, StorageError> {
        let mut number = 1;
        while is_complete(&self.disk, &self.target_layout(&format!("{SUPERSEDED_PREFIX}{number}")))?
        {
            number += 1;
        }
        let target = self.target_layout(&format!("{SUPERSEDED_PREFIX}{number}"));
        self.move_data(&target, move_file)?;
        self.mark_in_doubt(&target)?;
        Ok(target.root)
    }

    fn quarantine_log(self, fork_index: Index) -> Result<PathBuf, StorageError> {
        let target = self.target_layout(&format!(
            "{FORKED_PREFIX}{fork_index}-boot-{}",
            self.hard_state.record.boot
        ));
        if !is_complete(&self.disk, &target)? {
            // The node stays the same member, with its term and vote.
            self.move_data(&target, copy_file)?;
        }
        self.mark_in_doubt(&target)?;
        let bootstrap = self.read_bootstrap(&target)?;
        self.remove_log()?;
        self.create_log(bootstrap, fork_index)?;
        Ok(target.root)
    }

    /// Returns `None` if every copy of the bootstrap entry is corrupt.
    fn read_bootstrap(
        &self,
        target: &DirectoryLayout,
    ) -> Result<Option<BootstrapEntry>, StorageError> {
        for last in snapshot::list(&self.disk, target, AccessMode::Read)?.complete {
            if let Ok(file) = snapshot::open(&self.disk, target, last, AccessMode::Read)? {
                return Ok(Some(file.header().founding.clone()));
            }
        }
        Ok(read_log(&self.disk, target, AccessMode::Read, &self.hard_state.record)?.bootstrap)
    }

    /// Removes the lineage file and any data files left by an interrupted startup.
    fn remove_log(&self) -> Result<(), StorageError> {
        let PendingQuarantine { disk, layout, .. } = self;
        for directory in [&layout.log, &layout.snapshots, &layout.outlines] {
            for path in self.data_files(directory)?.iter().map(|name| directory.join(name)) {
                disk.remove(&path).map_err(StorageError::disk("remove", &path))?;
            }
            sync_if_exists(disk, directory)?;
        }
        ignore_not_found(disk.remove(&layout.lineage))
            .map_err(StorageError::disk("remove", &layout.lineage))?;
        sync_if_exists(disk, &layout.root)
    }

    /// Creates a new log and marks the node as in doubt. If the bootstrap entry is lost, a repair
    /// fetches the leader's log.
    fn create_log(
        self,
        bootstrap: Option<BootstrapEntry>,
        fork_index: Index,
    ) -> Result<(), StorageError> {
        let PendingQuarantine { disk, layout, lock, seed, hard_state: loaded } = self;
        let mut hard_state_file = HardStateFile::open(&disk, &layout, &loaded)?;
        let (segment_bytes, sync) = (2 * FIRST_BLOCK_OFFSET, SyncMode::Always);
        let parts = SharedStorageParts {
            disk,
            layout,
            lock,
            segment_bytes,
            min_free_bytes: 0,
            sync,
            maps_all_appends: false,
            seed,
        };
        let shared = SharedStorage::new(parts, LogMap::new(LogId::ORIGIN));
        let HardStateRecord { identity, boot, mut floor, .. } = loaded.record;
        if let Some(batch) = bootstrap.as_ref().map(BootstrapEntry::batch) {
            let bytes = shared.segment_bytes_for((BLOCK_HEADER_BYTES + batch.bytes_len()) as u64);
            let ordinal = floor.ordinal + 1;
            let spec = SegmentSpec { identity, ordinal, prev: LogId::ORIGIN, reset: true, boot };
            let segment =
                OpenSegment::create(&shared, shared.create_spare(bytes)?, spec, Some(batch))?;
            floor = DurableFloor { ordinal, offset: segment.end() };
        }
        hard_state_file.update(|record| {
            record.floor = floor;
            record.pending_quarantine = None;
            record.provenance = Provenance::after_quarantine(fork_index);
            // The other branch may have had another leader in the same term.
            record.last_stop = Default::default();
        })
    }

    fn target_layout(&self, name: &str) -> DirectoryLayout {
        DirectoryLayout::new(&self.layout.quarantine.join(name))
    }

    /// Durably moves the log and the snapshots to `target`. `transfer` moves or copies the files in
    /// the root directory.
    fn move_data(
        &self,
        target: &DirectoryLayout,
        transfer: fn(&D, &Path, &Path) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let PendingQuarantine { disk, layout, .. } = self;
        check_limit(disk, layout, target)?;
        for (from, to) in [
            (&layout.log, &target.log),
            (&layout.snapshots, &target.snapshots),
            (&layout.outlines, &target.outlines),
            (&layout.root, &target.root),
        ] {
            disk.create_directory(to).map_err(StorageError::disk_or_no_space("create", to, 0))?;
            let transfer = if *from == layout.root { transfer } else { move_file };
            for name in &self.data_files(from)? {
                transfer(disk, &from.join(name), &to.join(name))?;
            }
            sync_if_exists(disk, to)?;
            sync_if_exists(disk, from)?;
        }
        transfer(disk, &layout.hard_state, &target.hard_state)?;
        sync_if_exists(disk, &target.root)?;
        sync_if_exists(disk, &layout.root)
    }

    /// The files in `directory` that are transferred before the hard state. Unrelated names such as
    /// `lost+found` are skipped.
    fn data_files(&self, directory: &Path) -> Result<Vec<String>, StorageError> {
        let DirectoryLayout { root, identity, lineage, .. } = &self.layout;
        let mut names = list_if_exists(&self.disk, directory)?;
        if directory == root {
            names.retain(|name| {
                [identity, lineage].contains(&&root.join(name)) || name == empty_hash::FILE_NAME
            });
        } else {
            names.retain(|name| DirectoryLayout::is_data_file(name));
        }
        Ok(names)
    }

    /// The quarantine directory is now a stale copy, so a node that is started on it must be in
    /// doubt.
    fn mark_in_doubt(&self, target: &DirectoryLayout) -> Result<(), StorageError> {
        sync_if_exists(&self.disk, &target.root)?;
        let loaded = hard_state::read(&self.disk, target, AccessMode::Read)?;
        let mut file = HardStateFile::open(&self.disk, target, &loaded)?;
        file.update(|record| {
            record.pending_quarantine = None;
            record.provenance.doubt = Some(DoubtReason::Regressed);
        })
    }
}

/// Durably records that the cluster has gone on without the `committed` entry.
pub(super) fn record_lost_writes<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    committed: LogId,
) -> Result<(), StorageError> {
    let LogId { index, term } = committed;
    let path = layout.quarantine.join(format!("{LOST_WRITES_PREFIX}to-{index}-term-{term}"));
    disk.create_directory(&path).map_err(StorageError::disk_or_no_space("create", &path, 0))
}

/// Whether `target` has its hard state, the last file to be transferred.
pub(super) fn is_complete<D: Disk>(
    disk: &D,
    target: &DirectoryLayout,
) -> Result<bool, StorageError> {
    let names = list_if_exists(disk, &target.root)?;
    Ok(names.iter().any(|name| target.root.join(name) == target.hard_state))
}

pub(super) fn check_limit<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    target: &DirectoryLayout,
) -> Result<(), StorageError> {
    let parent = &layout.quarantine;
    let mut names = list_if_exists(disk, parent)?;
    names.retain(|name| !name.starts_with(LOST_WRITES_PREFIX));
    // Precautionary copies have their own limit, so that they never block a quarantine.
    let is_copy = |path: &Path| {
        path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(UNVERIFIED_PREFIX))
    };
    let others = names.iter().map(|name| parent.join(name)).filter(|path| *path != target.root);
    let directories = others.filter(|path| is_copy(path) == is_copy(&target.root)).count();
    if directories >= MAX_QUARANTINES {
        return Err(StorageError::QuarantineFull { path: parent.clone(), directories });
    }
    Ok(())
}

fn move_file<D: Disk>(disk: &D, from: &Path, to: &Path) -> Result<(), StorageError> {
    match disk.rename(from, to) {
        // The log may have a volume of its own.
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            copy_file(disk, from, to)?;
            sync_if_exists(disk, to.parent().expect("the destination has a parent directory"))?;
            disk.remove(from).map_err(StorageError::disk("remove", from))
        }
        result => result.map_err(StorageError::disk("rename", from)),
    }
}

/// Copies a file through a temporary file, so that `to` never holds a partial copy.
pub(super) fn copy_file<D: Disk>(disk: &D, from: &Path, to: &Path) -> Result<(), StorageError> {
    let original = disk.open(from, AccessMode::Read).map_err(StorageError::disk("open", from))?;
    let length = original.length().map_err(StorageError::disk("read the length of", from))?;
    let temp_path = DirectoryLayout::temp_path(to);
    let map_error = || StorageError::disk_or_no_space("write", &temp_path, length);
    let file = disk.open(&temp_path, AccessMode::Create).map_err(map_error())?;
    for offset in (0..length).step_by(COPY_BUFFER_BYTES as usize) {
        let mut bytes = vec![0; COPY_BUFFER_BYTES.min(length - offset) as usize];
        original.read_at(offset, &mut bytes).map_err(StorageError::disk("read", from))?;
        file.write_at(offset, &bytes).map_err(map_error())?;
    }
    file.sync().map_err(StorageError::disk("sync", &temp_path))?;
    disk.rename(&temp_path, to).map_err(StorageError::disk("rename", &temp_path))
}

pub(super) fn list_if_exists<D: Disk>(
    disk: &D,
    directory: &Path,
) -> Result<Vec<String>, StorageError> {
    let names =
        ignore_not_found(disk.list(directory)).map_err(StorageError::disk("list", directory))?;
    Ok(names.unwrap_or_default())
}

pub(super) fn sync_if_exists<D: Disk>(disk: &D, directory: &Path) -> Result<(), StorageError> {
    ignore_not_found(disk.sync_directory(directory))
        .map_err(StorageError::disk("sync", directory))?;
    Ok(())
}
