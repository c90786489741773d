//! Sets aside snapshots that don't count any more: damaged ones, and those of a node whose state
//! differs from that of the others.

use std::path::Path;

use raft_model::LogId;

use super::list;
use crate::disk::ignore_not_found;
use crate::layout::{CORRUPT_SUFFIX, DirectoryLayout, snapshot_name};
use crate::{AccessMode, Disk, StorageError};

/// See [`crate::StorageDirectory::quarantine_snapshots`].
pub(crate) fn quarantine_all<D: Disk>(disk: &D, path: &Path) -> Result<usize, StorageError> {
    let layout = DirectoryLayout::new(path);
    // The file thread may be about to rename an unfinished file. It then fails, or was just faster.
    for name in list(disk, &layout, AccessMode::Read)?.temp_files {
        let path = layout.snapshots.join(name);
        ignore_not_found(disk.remove(&path)).map_err(StorageError::disk("remove", &path))?;
    }
    let listing = list(disk, &layout, AccessMode::Read)?;
    for last in &listing.complete {
        quarantine_snapshot(disk, &layout, *last)?;
    }
    Ok(listing.complete.len())
}

/// Durably renames a snapshot to the name of a damaged one.
pub(super) fn quarantine_snapshot<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    last: LogId,
) -> Result<(), StorageError> {
    let directory = &layout.snapshots;
    let (from, to) = (layout.snapshot(last), directory.join(snapshot_name(last, CORRUPT_SUFFIX)));
    disk.rename(&from, &to).map_err(StorageError::disk("rename", &from))?;
    disk.sync_directory(directory).map_err(StorageError::disk("sync", directory))
}
