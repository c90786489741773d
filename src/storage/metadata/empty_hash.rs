//! The `empty-hash` file: the state hash of a custom state machine before it applied its first
//! entry, as 32 hexadecimal digits. Later startups use it to detect a state machine that isn't
//! empty.

use std::path::Path;

use super::identity::replace_file;
use crate::directory::layout::DirectoryLayout;
use crate::disk::{ignore_not_found, read_small_file};
use crate::{Disk, StorageError};

pub const FILE_NAME: &str = "empty-hash";

const HEX_DIGITS: usize = 32;

pub fn write<D: Disk>(disk: &D, directory: &Path, hash: u128) -> Result<(), StorageError> {
    replace_file(disk, &directory.join(FILE_NAME), format!("{hash:0HEX_DIGITS$x}").as_bytes())
}

/// Reads the hash. Returns `None` if the file is missing or doesn't contain a hash.
pub fn read<D: Disk>(disk: &D, directory: &Path) -> Result<Option<u128>, StorageError> {
    let path = directory.join(FILE_NAME);
    let bytes = ignore_not_found(read_small_file(disk, &path, HEX_DIGITS as u64));
    let bytes = bytes.map_err(StorageError::disk("read", &path))?.unwrap_or_default();
    Ok(u128::from_str_radix(&String::from_utf8_lossy(&bytes), 16).ok())
}

/// Whether a node whose directory has no log may have written its state machine's data: before its
/// log was quarantined, or in an earlier attempt at the restore that it now repeats.
pub fn may_have_written_machine<D: Disk>(
    disk: &D,
    directory: &Path,
    is_restoring: bool,
) -> Result<bool, StorageError> {
    let names = disk.list(directory).map_err(StorageError::disk("list", directory))?;
    let quarantine = DirectoryLayout::new(directory).quarantine;
    Ok(names
        .iter()
        .any(|name| is_restoring && name == FILE_NAME || directory.join(name) == quarantine))
}
