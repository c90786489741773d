//! Gives the files that root adds to an archive directory to the archive's owner. Otherwise the
//! archiver's user could neither read nor delete them.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use rustix::process::geteuid;

/// The permission bits of a directory, with set-group-ID.
const DIR_MODE_MASK: u32 = 0o2777;

#[derive(Clone, Copy)]
pub(super) struct ArchiveOwner {
    uid: u32,
    gid: u32,
    dir_mode: u32,
}

impl ArchiveOwner {
    /// Returns the owner of the first of `dirs` that isn't root's, if this process runs as root.
    pub(super) fn find(dirs: &[PathBuf]) -> Option<ArchiveOwner> {
        if !geteuid().is_root() {
            return None;
        }
        let dir = dirs.iter().filter_map(|dir| dir.metadata().ok()).find(|dir| dir.uid() != 0)?;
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

    /// Hands over a new directory. The owner may have replaced it with a link, which isn't followed.
    pub(super) fn adopt_dir(self, dir: &Path) -> io::Result<()> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        self.adopt_file(&rustix::fs::open(dir, flags, Mode::empty())?.into(), DIR_MODE_MASK);
        Ok(())
    }
}
