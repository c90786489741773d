//! Sets aside data that the cluster has left behind, in a folder of `set-aside/` that is a data directory itself.
//!
//! A running node only records its [`Judgement`] in the hard state. The next start does the work before it reads
//! anything else, and repeats it after a crash. The hard state enters the folder last, and so marks it as complete.
//! Files move one by one, because the data directory itself is often a mount point.

use std::io;
use std::path::{Path, PathBuf};

use super::disk::if_found;
use super::hard_state::{self, HardStateFile, Judgement, RecordFound};
use super::layout::{Layout, UNFINISHED, parse_segment_name};
use super::open_segment::OpenSegment;
use super::recover::{LogFound, read_log};
use super::segment::{FIRST_BLOCK, NewSegment};
use super::shared::{Shared, SharedParts};
use super::space::data_bytes;
use super::start::{lock, make_durable};
use super::{
    Access, Disk, DiskFile, OpenOptions, StorageError, SyncMode, empty_hash, lineage, snapshot,
};
use crate::model::{Boot, Index, LogId};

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
    /// A copy of a log whose end the cluster lacks.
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
            found.record.identity.node == options.node
                && found.record.judgement.is_some_and(|made| made != Judgement::Regressed)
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

    /// Leaves an empty directory, or a log that ends before its fork.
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
        let record = self.record.record;
        let folder = self.folder(&format!("{FORKED}{first}-boot-{}", record.boot));
        if !self.is_complete(&folder)? {
            self.check_room(&folder)?;
            self.fill(&folder, copy)?;
        }
        self.retire(&folder)?;

        let SettingAside { disk, layout, lock, seed, record: found } = self;
        let snapshots = snapshot::find(&disk, &layout, Access::Read)?.files;
        let forked = snapshots.into_iter().filter(|last| last.index >= first);
        remove_all(&disk, &layout.snapshots, forked.map(|last| layout.snapshot(last)))?;

        let log = read_log(&disk, &layout, Access::ReadDevice, &record)?;
        let keep = log.map.id_at(first.previous()).filter(|_| log.damage.is_none());
        let mut kept = lineage::read(&disk, &layout, record.identity).unwrap_or_default();
        kept.truncate(keep.unwrap_or(LogId::ORIGIN));
        lineage::replace(&disk, &layout, record.identity, &kept)?;

        let mut hard_state = HardStateFile::open(&disk, &layout, &found)?;
        let parts = SharedParts {
            disk,
            layout,
            lock,
            segment_bytes: 2 * FIRST_BLOCK,
            min_free_bytes: 0,
            sync: SyncMode::Always,
            seed,
        };
        let _locked = truncate(parts, log, keep, record.boot)?;
        hard_state.save(|record| record.judgement = None)?;
        Ok(folder.root)
    }

    fn folder(&self, name: &str) -> Layout {
        Layout::new(&self.layout.set_aside.join(name))
    }

    fn is_complete(&self, folder: &Layout) -> Result<bool, StorageError> {
        let names = names_in(&self.disk, &folder.root)?;
        Ok(names.iter().any(|name| folder.root.join(name) == folder.hard_state))
    }

    /// Durably moves or copies the node's files into `folder`.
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
            let mut names = names_in(disk, from)?;
            names.retain(|name| self.is_data(from, name));
            for name in &names {
                transfer(disk, &from.join(name), &to.join(name))?;
            }
            sync(disk, to)?;
            sync(disk, from)?;
        }
        transfer(disk, &layout.hard_state, &folder.hard_state)?;
        sync(disk, &folder.root)?;
        sync(disk, &layout.root)
    }

    /// Whether a name in `directory` is a file that goes into the folder before the hard state.
    fn is_data(&self, directory: &Path, name: &str) -> bool {
        let path = directory.join(name);
        if directory == self.layout.root {
            path == self.layout.identity || path == self.layout.lineage || name == empty_hash::FILE
        } else {
            !name.ends_with(UNFINISHED)
        }
    }

    /// A node that is started on the folder must not vote, nor set its data aside once more.
    fn retire(&self, folder: &Layout) -> Result<(), StorageError> {
        sync(&self.disk, &folder.root)?;
        let found = hard_state::read(&self.disk, folder, Access::Read)?;
        let mut file = HardStateFile::open(&self.disk, folder, &found)?;
        file.save(|record| record.judgement = Some(Judgement::Regressed))
    }

    /// Keeps a copy that can't succeed from filling the volume.
    fn check_room(&self, folder: &Layout) -> Result<(), StorageError> {
        let SettingAside { disk, layout, .. } = self;
        let failed = || StorageError::disk("check the free space in", &layout.root);
        let needed = data_bytes(disk, layout).map_err(failed())?;
        let copied = data_bytes(disk, folder).map_err(failed())?;
        let bytes = needed.saturating_sub(copied);
        if disk.free_bytes(&layout.root).map_err(failed())? < bytes {
            let source = io::Error::other("a copy must keep the writes that the cluster has lost");
            return Err(StorageError::NoSpace { path: folder.root.clone(), bytes, source });
        }
        Ok(())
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

/// Ends the log at `keep`. Without one, it removes the whole log, and a repair then fetches the leader's.
fn truncate<D: Disk>(
    parts: SharedParts<D>,
    log: LogFound,
    keep: Option<LogId>,
    boot: Boot,
) -> Result<Shared<D>, StorageError> {
    let before = log.map.last();
    let shared = Shared::new(parts, log.map);
    let Some((keep, newest)) = keep.zip(log.segments.last()) else {
        let directory = &shared.layout.log;
        let names = names_in(&shared.disk, directory)?;
        let segments = names.iter().rev().filter(|name| parse_segment_name(name).is_some());
        remove_all(&shared.disk, directory, segments.map(|name| directory.join(name)))?;
        return Ok(shared);
    };
    let identity = newest.head.identity;
    let new = NewSegment { identity, ordinal: newest.head.ordinal + 1, before, reset: false, boot };
    let spare = shared.make_spare(shared.segment_bytes_for(0))?;
    let mut segment = OpenSegment::begin(&shared, spare, new, None)?;
    segment.append(&shared, keep, &[])?;
    segment.sync(&shared)?;
    Ok(shared)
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

fn remove_all<D: Disk>(
    disk: &D,
    directory: &Path,
    paths: impl Iterator<Item = PathBuf>,
) -> Result<(), StorageError> {
    for path in paths {
        disk.remove(&path).map_err(StorageError::disk("remove", &path))?;
    }
    sync(disk, directory)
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
