//! Syncs that fail if the file system was shut down meanwhile.
//!
//! A shutdown of ext4, as after the removal of its device, discards the journal's open transaction.
//! A sync that is in progress can mistake that transaction for committed, and report success for
//! data that is lost (see `jbd2_complete_transaction` in Linux).

use std::fs::File;
use std::io;

use rustix::fs::fgetxattr;
use rustix::io::Errno;

/// Like [`File::sync_all`], but also fails if the file system has been shut down.
pub fn sync_all(file: &File) -> io::Result<()> {
    file.sync_all()?;
    check_not_shut_down(file)
}

/// Like [`File::sync_data`], but also fails if the file system has been shut down.
pub(super) fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data()?;
    check_not_shut_down(file)
}

/// Reads an extended attribute that doesn't exist. That is cheap, also works on directories, and
/// fails with `EIO` from the beginning of a shutdown.
pub(super) fn check_not_shut_down(file: &File) -> io::Result<()> {
    match fgetxattr(file, c"user.raft", &mut [0_u8; 0]) {
        Err(Errno::IO) => Err(Errno::IO.into()),
        _ => Ok(()),
    }
}
