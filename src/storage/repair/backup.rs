//! Saves a best-effort backup of a corrupt segment before it is replaced.

use crate::directory::layout::DirectoryLayout;
use crate::disk::durable::rename_durably;
use crate::{AccessMode, Disk, DiskFile, StorageError};

const COPY_BUFFER_BYTES: u64 = 1 << 20;

/// The granularity at which unreadable data is skipped.
const PAGE_BYTES: u64 = 4096;

/// Durably copies the segment `name` to a `.bad` file, and returns the name of the copy. Unreadable
/// pages are replaced with zeros.
pub(super) fn back_up_segment<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    name: &str,
) -> Result<String, StorageError> {
    let names = disk.list(&layout.log).map_err(StorageError::disk("list", &layout.log))?;
    let mut candidates = (1..).map(|number| DirectoryLayout::corrupt_segment_name(name, number));
    let backup_name = candidates
        .find(|candidate| !names.contains(candidate))
        .expect("an unused backup name exists");
    let (source_path, path) = (layout.log.join(name), layout.log.join(&backup_name));
    let temp_path = DirectoryLayout::temp_path(&path);
    let source = disk
        .open(&source_path, AccessMode::ReadDirect)
        .map_err(StorageError::disk("open", &source_path))?;
    let length = source.length().map_err(StorageError::disk("read the length of", &source_path))?;
    let map_error = || StorageError::disk_or_no_space("write", &temp_path, length);
    let file = disk.open(&temp_path, AccessMode::Create).map_err(map_error())?;
    let mut offset = 0;
    while offset < length {
        let end = (offset + COPY_BUFFER_BYTES).min(length);
        let mut bytes = vec![0; (end - offset) as usize];
        read_best_effort(&source, offset, &mut bytes);
        file.write_at(offset, &bytes).map_err(map_error())?;
        offset = end;
    }
    file.sync().map_err(StorageError::disk("sync", &temp_path))?;
    rename_durably(disk, &temp_path, &path)?;
    Ok(backup_name)
}

fn read_best_effort<F: DiskFile>(file: &F, offset: u64, bytes: &mut [u8]) {
    if file.read_at(offset, bytes).is_ok() {
        return;
    }
    for (index, page) in bytes.chunks_mut(PAGE_BYTES as usize).enumerate() {
        if file.read_at(offset + index as u64 * PAGE_BYTES, page).is_err() {
            page.fill(0);
        }
    }
}
