//! Gives the files that root adds to an archive directory to the archive's owner. Otherwise the
//! archiver's user could neither read nor delete them.
//!
//! The owner can redirect any path in the archive with a link. So root creates files only relative to
//! an open directory in which the owner could create them too.

use std::ffi::OsStr;
use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Dir, Mode, OFlags, openat};
use rustix::process::geteuid;

/// The owner's permission bits of a directory, with set-group-ID.
const DIR_MODE_MASK: u32 = 0o2700;

#[derive(Clone, Copy)]
pub(super) struct ArchiveOwner {
    uid: u32,
    gid: u32,
    dir_mode: u32,
}

impl ArchiveOwner {
    /// Returns the owner of the first of `dirs` that is a directory and not a link, if this process
    /// runs as root and that owner is another user. Skips an empty directory of root, which another
    /// thread or process may be about to hand over.
    pub(super) fn find(dirs: &[PathBuf]) -> Option<ArchiveOwner> {
        if !geteuid().is_root() {
            return None;
        }
        let mut existing = dirs.iter().filter_map(|dir| {
            // Read the owner last, since a directory is handed over before it gets any file.
            let is_empty = match dir.read_dir() {
                Ok(mut entries) => entries.next().is_none(),
                // A missing directory may be created before its owner is read.
                Err(error) => error.kind() == io::ErrorKind::NotFound,
            };
            dir.symlink_metadata().ok().filter(|metadata| metadata.uid() != 0 || !is_empty)
        });
        let dir = existing.find(Metadata::is_dir).filter(|dir| dir.uid() != 0)?;
        Some(ArchiveOwner { uid: dir.uid(), gid: dir.gid(), dir_mode: dir.mode() & DIR_MODE_MASK })
    }

    /// Hands over a new file. The archive's permissions limit `mode`, in place of root's umask.
    pub(super) fn adopt_file(self, file: &File, mode: u32) {
        let result = file.metadata().and_then(|metadata| {
            // Some file systems assign the owner themselves, and reject any change.
            if metadata.uid() != 0 {
                return Ok(());
            }
            file.set_permissions(Permissions::from_mode(mode & self.dir_mode))?;
            fchown(file, Some(self.uid), Some(self.gid))
        });
        if let Err(error) = result {
            log::warn!(
                "new files can't be given to the archive's owner: {error}. Run this command as \
                 user {}",
                self.uid
            );
        }
    }

    /// Hands over a new directory. The owner may have swapped in another one since its creation, so
    /// the directory must be empty: the owner could have replaced an empty one anyway.
    pub(super) fn adopt_dir(self, dir: &File) -> io::Result<()> {
        for entry in Dir::read_from(dir)? {
            if ![c".", c".."].contains(&entry?.file_name()) {
                return Ok(());
            }
        }
        self.adopt_file(dir, DIR_MODE_MASK);
        Ok(())
    }

    /// Hands over the directory `name` in `parent`, if root has created it but not handed it over
    /// yet, for example because the process was killed.
    pub(super) fn complete_handover(self, parent: &Path, name: &OsStr) -> io::Result<()> {
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        let parent = File::from(openat(CWD, parent, flags, Mode::empty())?);
        if parent.metadata()?.uid() == self.uid
            && let Ok(dir) = openat(&parent, name, flags | OFlags::NOFOLLOW, Mode::empty())
        {
            self.adopt_dir(&File::from(dir))?;
        }
        Ok(())
    }

    /// Fails unless the owner may create files in `dir`, which was opened at `path`.
    pub(super) fn check_may_write(self, dir: &File, path: &Path) -> io::Result<()> {
        let dir = dir.metadata()?;
        let write_and_search = if dir.gid() == self.gid { 0o030 } else { 0o003 };
        if dir.uid() == self.uid || dir.mode() & write_and_search == write_and_search {
            return Ok(());
        }
        let message = format!(
            "{} doesn't belong to the archive's owner: correct that, or run this command as user {}",
            path.to_string_lossy().escape_debug(),
            self.uid
        );
        Err(io::Error::new(io::ErrorKind::PermissionDenied, message))
    }
}

#[cfg(test)]
mod tests;
