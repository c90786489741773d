//! Reserves the blocks of a file on a real disk, so that overwriting them never needs free space.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{FallocateFlags, IFlags, fallocate, ioctl_getflags, ioctl_setflags};
use rustix::io::retry_on_intr;

use super::sync::sync_data;
use crate::directory::layout::{DirectoryLayout, SPARE_PREFIX, parse_segment_name};
use crate::{Disk, FileSystemType, IoCause, RealDisk};

/// Zeros are written one page at a time, so that each page gets its own folio in the page cache.
/// Larger writes create larger folios, and a small store then dirties an entire folio.
pub(super) static ZERO_PAGE: [u8; 4096] = [0; 4096];

/// Writes to a file wait while XFS copies this much of it.
const UNSHARE_STEP_BYTES: u64 = 4 << 20;

/// Extends `file` with zeros to `length` bytes, and reserves its blocks.
pub fn preallocate(file: &File, length: u64) -> io::Result<()> {
    // If this fails, the file still works until the disk is full.
    let _ = disable_copy_on_write(file);
    let result = retry_on_intr(|| fallocate(file, FallocateFlags::empty(), 0, length));
    match result.map_err(io::Error::from) {
        Err(error) if IoCause::of(&error) == IoCause::Unsupported => {
            write_zeros(file, file.metadata()?.len()..length)?;
            // Some file systems report a lack of space only now.
            sync_data(file)
        }
        result => result,
    }
}

/// Makes sure that overwriting the first `length` bytes of `file` needs no free space, although a
/// copy may have left holes or shared blocks in it.
pub(super) fn reserve_for_overwrite(file: &File, length: u64) -> io::Result<()> {
    let is_xfs = FileSystemType::of_file(file)? == FileSystemType::XFS;
    if is_xfs { unshare(file) } else { preallocate(file, length) }
}

pub(super) fn write_zeros(file: &File, range: Range<u64>) -> io::Result<()> {
    for offset in range.clone().step_by(ZERO_PAGE.len()) {
        let length = (range.end - offset).min(ZERO_PAGE.len() as u64);
        file.write_all_at(&ZERO_PAGE[..length as usize], offset)?;
    }
    Ok(())
}

/// Makes btrfs overwrite the blocks of `file` in place. This affects only an empty file.
fn disable_copy_on_write(file: &File) -> io::Result<()> {
    if FileSystemType::of_file(file)? == FileSystemType::BTRFS {
        // btrfs can't combine the flag with compression, which a file may inherit.
        ioctl_setflags(file, (ioctl_getflags(file)? - IFlags::COMPRESSED) | IFlags::NOCOW)?;
    }
    Ok(())
}

/// Gives the files that a node overwrites their own blocks again, as far as there is space.
///
/// On XFS, `cp` makes the original share its blocks with the copy, so the next write to each block
/// needs a new one. Nothing notifies the node of that, so it calls this function periodically.
pub fn unshare_preallocated_files(directory: &Path) {
    let layout = DirectoryLayout::new(directory);
    if !FileSystemType::of(&layout.log).is_ok_and(|kind| kind == FileSystemType::XFS) {
        return;
    }
    let names = RealDisk.list(&layout.log).unwrap_or_default();
    let open_segment = names.iter().rfind(|name| parse_segment_name(name).is_some());
    let spares = names.iter().filter(|name| name.starts_with(SPARE_PREFIX));
    let segments = open_segment.into_iter().chain(spares).map(|name| layout.log.join(name));
    for path in [layout.hard_state.clone()].into_iter().chain(segments) {
        // The node may have renamed the file, and its next write reports a disk that has failed.
        let _ = File::options().write(true).open(path).and_then(|file| unshare(&file));
    }
}

/// Gives `file` its own block for every shared one, and for every hole.
fn unshare(file: &File) -> io::Result<()> {
    let flags = FallocateFlags::UNSHARE_RANGE | FallocateFlags::KEEP_SIZE;
    let length = file.metadata()?.len();
    for offset in (0..length).step_by(UNSHARE_STEP_BYTES as usize) {
        fallocate(file, flags, offset, UNSHARE_STEP_BYTES.min(length - offset))?;
    }
    Ok(())
}
