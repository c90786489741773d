//! Detects that the data directory of a running node has been deleted, moved or replaced as a whole.
//!
//! Writes and syncs on a deleted file still succeed, although the data is gone after a restart. A
//! node [repairs](crate::threads::file_check) single files, but it must not bring back a directory
//! that an operator has taken away, or write into one that has taken its place.

use std::io::{self, ErrorKind};
use std::path::Path;

use raft_model::Incarnation;

use super::layout::DirectoryLayout;
use crate::metadata::identity;
use crate::{AccessMode, Disk, Inode, StorageError};

/// A file or a directory. It is kept open, so that no other one can get its inode.
#[derive(Debug)]
struct PinnedFile<D: Disk> {
    inode: Inode,
    _file: D::File,
}

impl<D: Disk> PinnedFile<D> {
    fn open(disk: &D, path: &Path) -> io::Result<PinnedFile<D>> {
        let _file = disk.open(path, AccessMode::Read)?;
        Ok(PinnedFile { inode: disk.status(path)?.inode, _file })
    }

    fn has_left(&self, disk: &D, path: &Path) -> bool {
        disk.status(path)
            .map_or_else(|error| is_missing(&error), |status| status.inode != self.inode)
    }
}

/// Other errors prove nothing, and the next write reports a disk that has failed.
fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// The directory that this process has opened.
#[derive(Debug)]
pub(crate) struct OwnDirectory<D: Disk> {
    /// `None` on a disk that can't open directories, or replace them.
    root: Option<PinnedFile<D>>,
    incarnation: Incarnation,
}

impl<D: Disk> OwnDirectory<D> {
    pub(crate) fn pin(disk: &D, layout: &DirectoryLayout, incarnation: Incarnation) -> Self {
        OwnDirectory { root: PinnedFile::open(disk, &layout.root).ok(), incarnation }
    }

    /// Whether the directory was taken away, emptied, or filled with the files of another one.
    pub(crate) fn is_gone(&self, disk: &D, layout: &DirectoryLayout) -> bool {
        if self.root.as_ref().is_some_and(|root| root.has_left(disk, &layout.root)) {
            return true;
        }
        match identity::read(disk, layout, AccessMode::Read) {
            Ok(Some(found)) => found.identity.incarnation != self.incarnation,
            Ok(None) => {
                disk.status(&layout.hard_state).is_err_and(|error| is_missing(&error))
                    && disk.list(&layout.log).is_err_and(|error| is_missing(&error))
            }
            Err(_) => false,
        }
    }
}

/// Watches a directory that this process has opened, even if it has no log yet.
#[derive(Debug)]
pub struct DirectoryMonitor<D: Disk> {
    disk: D,
    layout: DirectoryLayout,
    directory: OwnDirectory<D>,
    lock_file: PinnedFile<D>,
    /// The lock on a file that has replaced the one that the node has locked at startup.
    new_lock: Option<D::Lock>,
}

impl<D: Disk> DirectoryMonitor<D> {
    pub fn new(disk: D, path: &Path, incarnation: Incarnation) -> Result<Self, StorageError> {
        let layout = DirectoryLayout::new(path);
        let directory = OwnDirectory::pin(&disk, &layout, incarnation);
        let lock_file = PinnedFile::open(&disk, &layout.lock);
        let lock_file = lock_file.map_err(StorageError::disk("open", &layout.lock))?;
        Ok(DirectoryMonitor { disk, layout, directory, lock_file, new_lock: None })
    }

    /// Returns whether the directory is still in place and still belongs to this process. Locks it
    /// again if its lock file was deleted.
    pub fn check(&mut self) -> bool {
        let (disk, path) = (&self.disk, &self.layout.lock);
        // In this order, the lock of a directory that is being replaced is never taken.
        let has_lost_lock = self.lock_file.has_left(disk, path);
        if self.directory.is_gone(disk, &self.layout) {
            return false;
        }
        if has_lost_lock {
            match disk.lock(path).and_then(|lock| Ok((lock, PinnedFile::open(disk, path)?))) {
                Ok((lock, file)) => (self.new_lock, self.lock_file) = (Some(lock), file),
                Err(error) => return error.kind() != ErrorKind::WouldBlock,
            }
        }
        true
    }
}
