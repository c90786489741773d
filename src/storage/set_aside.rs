//! Sets aside data that the cluster has left behind, in a folder of `set-aside/` that is a data directory itself.
//!
//! A running node only records its [`Judgement`] in the hard state. The next start does the work before it reads
//! anything else, and repeats it after a crash. The hard state enters the folder last, and so marks it as complete.
//! Files move one by one, because the data directory itself is often a mount point.

use std::io;
use std::path::{Path, PathBuf};

use raft_model::{BootstrapEntry, Doubt, Index, LogId, Provenance};

use super::block::BLOCK_HEAD_BYTES;
use super::disk::if_found;
use super::hard_state::{self, Floor, HardStateFile, Judgement, Record, RecordFound};
use super::layout::Layout;
use super::log_map::LogMap;
use super::open_segment::OpenSegment;
use super::recover::read_log;
use super::segment::{FIRST_BLOCK, NewSegment};
use super::shared::{Shared, SharedParts};
use super::start::{lock, make_durable};
use super::{Access, Disk, DiskFile, OpenOptions, StorageError, SyncMode, empty_hash, snapshot};

/// The most folders that a node sets aside before a person must remove some.
const MAX_FOLDERS: usize = 4;

/// How the names of the folders begin.
const SUPERSEDED: &str = "superseded-";
const FORKED: &str = "entries-from-";

/// How many bytes are copied at once.
const COPY_BYTES: u64 = 1 << 20;

/// A locked directory whose judgement is yet to be carried out.
#[derive(Debug)]
pub struct SettingAside<D: Disk> {
    disk: D,
    layout: Layout,
    lock: D::Lock,
    seed: u64,
    record: RecordFound,
}

/// A folder in `set-aside/`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SetAside {
    /// A whole directory, which the cluster no longer needs.
    Directory(PathBuf),
    /// A log whose end the cluster lacks.
    Entries(PathBuf),
}

impl SetAside {
    /// The folders of the data directory at `path`.
    pub fn list<D: Disk>(disk: &D, path: &Path) -> Result<Vec<SetAside>, StorageError> {
        let parent = Layout::new(path).set_aside;
        let parse = |name: &String| match name {
            _ if name.starts_with(SUPERSEDED) => Some(SetAside::Directory(parent.join(name))),
            _ if name.starts_with(FORKED) => Some(SetAside::Entries(parent.join(name))),
            _ => None,
        };
        Ok(names_in(disk, &parent)?.iter().filter_map(parse).collect())
    }
}

impl<D: Disk> SettingAside<D> {
    /// `None` if there is nothing to set aside. The start itself reports a hard state that can't be read.
    pub fn find(
        disk: D,
        path: &Path,
        options: &OpenOptions,
    ) -> Result<Option<SettingAside<D>>, StorageError> {
        let layout = Layout::new(path);
        let is_due = |found: &RecordFound| {
            found.record.identity.node == options.node && found.record.judgement.is_some()
        };
        // Checked before the lock, which would create a file in a directory that isn't a node's.
        if !hard_state::read(&disk, &layout, Access::Read).is_ok_and(|found| is_due(&found)) {
            return Ok(None);
        }
        let lock = lock(&disk, &layout)?;
        make_durable(&disk, &layout)?;
        let record = hard_state::read(&disk, &layout, Access::ReadDevice)?;
        let seed = options.seed;
        Ok(is_due(&record).then_some(SettingAside { disk, layout, lock, seed, record }))
    }

    /// Leaves an empty directory, or a log with only the bootstrap entry.
    pub fn finish(self) -> Result<SetAside, StorageError> {
        match self.record.record.judgement {
            Some(Judgement::Forked(first)) => self.set_entries_aside(first).map(SetAside::Entries),
            _ => self.set_directory_aside().map(SetAside::Directory),
        }
    }

    fn set_directory_aside(self) -> Result<PathBuf, StorageError> {
        let mut number = 1;
        while self.is_complete(&self.folder(&format!("{SUPERSEDED}{number}")))? {
            number += 1;
        }
        let folder = self.folder(&format!("{SUPERSEDED}{number}"));
        self.fill(&folder, move_file)?;
        self.retire(&folder)?;
        Ok(folder.root)
    }

    fn set_entries_aside(self, first: Index) -> Result<PathBuf, StorageError> {
        let folder = self.folder(&format!("{FORKED}{first}-boot-{}", self.record.record.boot));
        if !self.is_complete(&folder)? {
            // The node stays the same member, with its term and vote.
            self.fill(&folder, copy)?;
        }
        self.retire(&folder)?;
        let bootstrap = self.read_bootstrap(&folder)?;
        self.remove_log()?;
        self.begin_log(bootstrap, first)?;
        Ok(folder.root)
    }

    /// `None` if damage has destroyed every copy of the entry.
    fn read_bootstrap(&self, folder: &Layout) -> Result<Option<BootstrapEntry>, StorageError> {
        for last in snapshot::find(&self.disk, folder, Access::Read)?.files {
            if let Ok(file) = snapshot::open(&self.disk, folder, last, Access::Read)? {
                return Ok(Some(file.head().founding.clone()));
            }
        }
        Ok(read_log(&self.disk, folder, Access::Read, &self.record.record)?.bootstrap)
    }

    /// Removes the lineage, and what an interrupted start has left.
    fn remove_log(&self) -> Result<(), StorageError> {
        let SettingAside { disk, layout, .. } = self;
        for directory in [&layout.log, &layout.snapshots, &layout.outlines] {
            for path in self.data_in(directory)?.iter().map(|name| directory.join(name)) {
                disk.remove(&path).map_err(StorageError::disk("remove", &path))?;
            }
            sync(disk, directory)?;
        }
        if_found(disk.remove(&layout.lineage))
            .map_err(StorageError::disk("remove", &layout.lineage))?;
        sync(disk, &layout.root)
    }

    /// Begins a new log, and puts the node in doubt. Without the bootstrap entry, a repair fetches the leader's log.
    fn begin_log(self, bootstrap: Option<BootstrapEntry>, fork: Index) -> Result<(), StorageError> {
        let SettingAside { disk, layout, lock, seed, record: found } = self;
        let mut hard_state = HardStateFile::open(&disk, &layout, &found)?;
        let (segment_bytes, sync) = (2 * FIRST_BLOCK, SyncMode::Always);
        let parts =
            SharedParts { disk, layout, lock, segment_bytes, min_free_bytes: 0, sync, seed };
        let shared = Shared::new(parts, LogMap::new(LogId::ORIGIN));
        let Record { identity, boot, mut floor, .. } = found.record;
        if let Some(batch) = bootstrap.as_ref().map(BootstrapEntry::batch) {
            let bytes = shared.segment_bytes_for((BLOCK_HEAD_BYTES + batch.bytes_len()) as u64);
            let ordinal = floor.ordinal + 1;
            let new = NewSegment { identity, ordinal, before: LogId::ORIGIN, reset: true, boot };
            let segment = OpenSegment::begin(&shared, shared.make_spare(bytes)?, new, Some(batch))?;
            floor = Floor { ordinal, offset: segment.end() };
        }
        hard_state.save(|record| {
            record.floor = floor;
            record.judgement = None;
            record.provenance = Provenance::after_quarantine(fork);
        })
    }

    fn folder(&self, name: &str) -> Layout {
        Layout::new(&self.layout.set_aside.join(name))
    }

    fn is_complete(&self, folder: &Layout) -> Result<bool, StorageError> {
        let names = names_in(&self.disk, &folder.root)?;
        Ok(names.iter().any(|name| folder.root.join(name) == folder.hard_state))
    }

    /// Durably moves the log and the snapshots into `folder`. `transfer` moves or copies the files of the root.
    fn fill(
        &self,
        folder: &Layout,
        transfer: fn(&D, &Path, &Path) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let SettingAside { disk, layout, .. } = self;
        self.check_limit(folder)?;
        for (from, to) in [
            (&layout.log, &folder.log),
            (&layout.snapshots, &folder.snapshots),
            (&layout.outlines, &folder.outlines),
            (&layout.root, &folder.root),
        ] {
            disk.create_directory(to).map_err(StorageError::room("create", to, 0))?;
            let transfer = if *from == layout.root { transfer } else { move_file };
            for name in &self.data_in(from)? {
                transfer(disk, &from.join(name), &to.join(name))?;
            }
            sync(disk, to)?;
            sync(disk, from)?;
        }
        transfer(disk, &layout.hard_state, &folder.hard_state)?;
        sync(disk, &folder.root)?;
        sync(disk, &layout.root)
    }

    /// The files in `directory` that go into the folder before the hard state. Foreign names, such as `lost+found`, stay.
    fn data_in(&self, directory: &Path) -> Result<Vec<String>, StorageError> {
        let Layout { root, identity, lineage, .. } = &self.layout;
        let mut names = names_in(&self.disk, directory)?;
        if directory == root {
            names.retain(|name| {
                [identity, lineage].contains(&&root.join(name)) || name == empty_hash::FILE
            });
        } else {
            names.retain(|name| Layout::is_data(name));
        }
        Ok(names)
    }

    /// The folder is an old copy from now on, so a node that is started on it must be in doubt.
    fn retire(&self, folder: &Layout) -> Result<(), StorageError> {
        sync(&self.disk, &folder.root)?;
        let found = hard_state::read(&self.disk, folder, Access::Read)?;
        let mut file = HardStateFile::open(&self.disk, folder, &found)?;
        file.save(|record| {
            record.judgement = None;
            record.provenance.doubt = Some(Doubt::Regressed);
        })
    }

    fn check_limit(&self, folder: &Layout) -> Result<(), StorageError> {
        let parent = &self.layout.set_aside;
        let names = names_in(&self.disk, parent)?;
        let folders = names.iter().filter(|name| parent.join(name) != folder.root).count();
        if folders >= MAX_FOLDERS {
            return Err(StorageError::TooMuchSetAside { path: parent.clone(), folders });
        }
        Ok(())
    }
}

fn move_file<D: Disk>(disk: &D, from: &Path, to: &Path) -> Result<(), StorageError> {
    match disk.rename(from, to) {
        // The log may have a volume of its own.
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            copy(disk, from, to)?;
            sync(disk, to.parent().expect("it is in a folder"))?;
            disk.remove(from).map_err(StorageError::disk("remove", from))
        }
        renamed => renamed.map_err(StorageError::disk("rename", from)),
    }
}

/// Copies a file. The copy has its name only when it is whole.
fn copy<D: Disk>(disk: &D, from: &Path, to: &Path) -> Result<(), StorageError> {
    let original = disk.open(from, Access::Read).map_err(StorageError::disk("open", from))?;
    let length = original.length().map_err(StorageError::disk("read the length of", from))?;
    let unfinished = Layout::unfinished(to);
    let full = || StorageError::room("write", &unfinished, length);
    let file = disk.open(&unfinished, Access::Create).map_err(full())?;
    for offset in (0..length).step_by(COPY_BYTES as usize) {
        let mut bytes = vec![0; COPY_BYTES.min(length - offset) as usize];
        original.read_at(offset, &mut bytes).map_err(StorageError::disk("read", from))?;
        file.write_at(offset, &bytes).map_err(full())?;
    }
    file.sync().map_err(StorageError::disk("sync", &unfinished))?;
    disk.rename(&unfinished, to).map_err(StorageError::disk("rename", &unfinished))
}

/// The names in a directory that may be missing.
fn names_in<D: Disk>(disk: &D, directory: &Path) -> Result<Vec<String>, StorageError> {
    let names = if_found(disk.list(directory)).map_err(StorageError::disk("list", directory))?;
    Ok(names.unwrap_or_default())
}

/// Syncs a directory that may be missing.
fn sync<D: Disk>(disk: &D, directory: &Path) -> Result<(), StorageError> {
    if_found(disk.sync_directory(directory)).map_err(StorageError::disk("sync", directory))?;
    Ok(())
}
