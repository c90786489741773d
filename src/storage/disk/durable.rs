//! Changes of a directory that are durable when they return.

use std::path::Path;

use super::ignore_not_found;
use crate::{Disk, StorageError};

/// Renames a file within its directory.
pub(crate) fn rename_durably(disk: &impl Disk, from: &Path, to: &Path) -> Result<(), StorageError> {
    disk.rename(from, to).map_err(StorageError::disk("rename", from))?;
    sync_parent(disk, to)
}

/// Removes a file, unless it is gone already. ext4 also releases its blocks only when the removal is
/// durable.
pub(crate) fn remove_durably(disk: &impl Disk, path: &Path) -> Result<(), StorageError> {
    ignore_not_found(disk.remove(path)).map_err(StorageError::disk("remove", path))?;
    match sync_parent(disk, path) {
        Err(error) if error.is_not_found() => Ok(()),
        result => result,
    }
}

/// Makes the creation, renaming or removal of the file at `path` durable.
pub(crate) fn sync_parent(disk: &impl Disk, path: &Path) -> Result<(), StorageError> {
    let directory = path.parent().expect("a file's path has a directory");
    disk.sync_directory(directory).map_err(StorageError::disk("sync", directory))
}
