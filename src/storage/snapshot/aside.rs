//! Sets aside snapshots that don't count any more: damaged ones, and those of a node whose state
//! differs from that of the others.

use std::path::Path;

use raft_model::LogId;

use super::find;
use crate::disk::if_found;
use crate::layout::{BAD, Layout, snapshot_name};
use crate::{Access, Disk, StorageError};

/// See [`crate::Directory::set_snapshots_aside`].
pub(crate) fn set_aside<D: Disk>(disk: &D, path: &Path) -> Result<usize, StorageError> {
    let layout = Layout::new(path);
    // The file thread may be about to rename an unfinished file. It then fails, or was just faster.
    for name in find(disk, &layout, Access::Read)?.unfinished {
        let path = layout.snapshots.join(name);
        if_found(disk.remove(&path)).map_err(StorageError::disk("remove", &path))?;
    }
    let found = find(disk, &layout, Access::Read)?;
    for last in &found.files {
        set_one_aside(disk, &layout, *last)?;
    }
    Ok(found.files.len())
}

/// Durably renames a snapshot to the name of a damaged one.
pub(super) fn set_one_aside<D: Disk>(
    disk: &D,
    layout: &Layout,
    last: LogId,
) -> Result<(), StorageError> {
    let directory = &layout.snapshots;
    let (from, to) = (layout.snapshot(last), directory.join(snapshot_name(last, BAD)));
    disk.rename(&from, &to).map_err(StorageError::disk("rename", &from))?;
    disk.sync_directory(directory).map_err(StorageError::disk("sync", directory))
}
