//! Quarantines snapshots that must no longer be used, because they are corrupt or the node's state
//! has diverged from the cluster's.

use std::path::Path;

use raft_model::LogId;

use super::list;
use crate::directory::layout::{CORRUPT_SUFFIX, DirectoryLayout, snapshot_name};
use crate::disk::durable::rename_durably;
use crate::disk::ignore_not_found;
use crate::{AccessMode, Disk, StorageError};

/// See [`crate::StorageDirectory::quarantine_snapshots`].
pub(crate) fn quarantine_all<D: Disk>(disk: &D, path: &Path) -> Result<usize, StorageError> {
    let layout = DirectoryLayout::new(path);
    // The file thread may be about to publish a temporary file. Either its rename fails, or it wins
    // the race and the second listing sees the file.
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

/// Durably renames a snapshot to a `.bad` file.
pub(super) fn quarantine_snapshot<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    last: LogId,
) -> Result<(), StorageError> {
    let corrupt_path = layout.snapshots.join(snapshot_name(last, CORRUPT_SUFFIX));
    rename_durably(disk, &layout.snapshot(last), &corrupt_path)
}
