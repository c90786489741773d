//! Syncs that fail if the file system has discarded what they should have made durable.
//!
//! ext4 discards its journal's open transaction when it is shut down, as after the removal of its
//! device, and when a disk error aborts the journal. A sync can mistake that transaction for
//! committed, and report success for data that is lost (see `jbd2_complete_transaction` in Linux).

use std::fs::File;
use std::io;

use rustix::fs::{IFlags, fgetxattr, ioctl_getflags, ioctl_setflags};
use rustix::io::Errno;

use crate::FileSystemType;

/// `FS_EXTENT_FL`, which ext4 sets on its files.
const EXTENT_FLAG: IFlags = IFlags::from_bits_retain(0x8_0000);

/// Like [`File::sync_all`], but also fails if the file system has failed. `file` must be on a
/// writable mount.
pub fn sync_all(file: &File) -> io::Result<()> {
    file.sync_all()?;
    check_file_system(file)
}

/// Like [`File::sync_data`], but also fails if the file system has failed.
pub(super) fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data()?;
    check_file_system(file)
}

/// Fails if the file system has been shut down, or if ext4 has aborted its journal. Both states are
/// permanent, so a check after a sync covers the whole sync.
///
/// Other errors only mean that a check isn't supported or permitted, as in a sandbox.
pub(super) fn check_file_system(file: &File) -> io::Result<()> {
    // Reading a missing attribute fails with `EIO` from the beginning of a shutdown. XFS shuts down
    // when its journal fails.
    if fgetxattr(file, c"user.raft", &mut [0_u8; 0]) == Err(Errno::IO) {
        return Err(Errno::IO.into());
    }
    match touch_ext4_journal(file) {
        // `EROFS` would suggest that the volume was mounted with the wrong options.
        Err(Errno::IO | Errno::ROFS) => Err(Errno::IO.into()),
        _ => Ok(()),
    }
}

/// Sets the flags of a file on ext4 to their current value, since only a change notices an aborted
/// journal. Unlike a change of the size or the blocks, this one costs `fdatasync` no commit.
///
/// `fremovexattr` would work too, but a seccomp filter written for an earlier release may kill the
/// process for it. Those releases already need `fstatfs` and `ioctl`.
fn touch_ext4_journal(file: &File) -> Result<(), Errno> {
    let file_system = FileSystemType::of_file(file)?;
    if ![FileSystemType::EXT4, FileSystemType::OVERLAY].contains(&file_system) {
        return Ok(());
    }
    // An overlay passes both calls on to the file system below it, whose type it doesn't reveal.
    let flags = ioctl_getflags(file)?;
    if file_system == FileSystemType::EXT4 || flags.contains(EXTENT_FLAG) {
        ioctl_setflags(file, flags)?;
    }
    Ok(())
}
