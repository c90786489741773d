//! Detects that the data directory of a running node has been deleted, moved or replaced as a whole.
//!
//! Writes and syncs on a deleted file still succeed, although the data is gone after a restart. A
//! node [repairs](crate::threads::file_check) single files, but it must not bring back a directory
//! that an operator has taken away, or write into one that has taken its place.

use std::io;
use std::path::{Path, PathBuf};

use super::layout::DirectoryLayout;
use crate::{AccessMode, Disk, Inode, StorageError};

/// A file as it was last seen. It is kept open, so that no other file can get its inode.
#[derive(Debug)]
struct PinnedFile<D: Disk> {
    path: PathBuf,
    inode: Inode,
    _file: D::File,
}

impl<D: Disk> PinnedFile<D> {
    fn open(disk: &D, path: &Path) -> io::Result<PinnedFile<D>> {
        let _file = disk.open(path, AccessMode::Read)?;
        Ok(PinnedFile { path: path.to_owned(), inode: disk.status(path)?.inode, _file })
    }

    /// Other errors than "not found" prove nothing, and the next write reports a failed disk.
    fn is_gone(&self, disk: &D) -> bool {
        match disk.status(&self.path) {
            Ok(status) => status.inode != self.inode,
            Err(error) => {
                matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
            }
        }
    }

    /// Pins the file that has the name now, if there is one.
    fn follow(&mut self, disk: &D) {
        if let Ok(pinned) = PinnedFile::open(disk, &self.path) {
            *self = pinned;
        }
    }
}

/// The identity and the hard state, which stand for the directory. It is gone when both are.
#[derive(Debug)]
pub(crate) struct Anchors<D: Disk>([PinnedFile<D>; 2]);

impl<D: Disk> Anchors<D> {
    pub(crate) fn pin(disk: &D, layout: &DirectoryLayout) -> Result<Anchors<D>, StorageError> {
        let pin = |path| PinnedFile::open(disk, path).map_err(StorageError::disk("open", path));
        Ok(Anchors([pin(&layout.identity)?, pin(&layout.hard_state)?]))
    }

    /// Returns `None` if the directory is gone, and otherwise whether the identity is another file
    /// than at the last call, or none.
    pub(crate) fn check(&mut self, disk: &D) -> Option<bool> {
        let are_gone = self.0.each_ref().map(|pinned| pinned.is_gone(disk));
        if are_gone == [true; 2] {
            return None;
        }
        for (pinned, _) in self.0.iter_mut().zip(are_gone).filter(|(_, is_gone)| *is_gone) {
            pinned.follow(disk);
        }
        Some(are_gone[0])
    }
}

/// Watches a directory that this process has opened, even if it has no log yet.
#[derive(Debug)]
pub struct DirectoryMonitor<D: Disk> {
    disk: D,
    anchors: Anchors<D>,
    lock_file: PinnedFile<D>,
    /// The lock on a file that has replaced the one that the node has locked at startup.
    new_lock: Option<D::Lock>,
}

impl<D: Disk> DirectoryMonitor<D> {
    pub fn new(disk: D, directory: &Path) -> Result<DirectoryMonitor<D>, StorageError> {
        let layout = DirectoryLayout::new(directory);
        let anchors = Anchors::pin(&disk, &layout)?;
        let lock_file = PinnedFile::open(&disk, &layout.lock);
        let lock_file = lock_file.map_err(StorageError::disk("open", &layout.lock))?;
        Ok(DirectoryMonitor { disk, anchors, lock_file, new_lock: None })
    }

    /// Returns whether the directory is still in place and still belongs to this process. Locks it
    /// again if its lock file was deleted.
    pub fn check(&mut self) -> bool {
        // In this order, the lock of a directory that is being replaced is never taken.
        let has_lost_lock = self.lock_file.is_gone(&self.disk);
        if self.anchors.check(&self.disk).is_none() {
            return false;
        }
        if has_lost_lock {
            match self.disk.lock(&self.lock_file.path) {
                Ok(lock) => {
                    self.new_lock = Some(lock);
                    self.lock_file.follow(&self.disk);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
                Err(_) => {}
            }
        }
        true
    }
}
