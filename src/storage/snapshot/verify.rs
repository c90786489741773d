//! Finds all corruption in a snapshot file, for diagnostic tools.

use std::path::Path;

use raft_model::Hash128;

use super::format::{SnapshotFooter, SnapshotLayout, SnapshotSection, decode_chunk};
use super::reader::{SnapshotFile, read_exact_at, read_header, snapshot_length};
use super::{PayloadError, SnapshotFileError};
use crate::{AccessMode, Disk, StorageError};

impl<D: Disk> SnapshotFile<D> {
    /// Reads the entire file at `path`, continuing past corrupt sections, and returns all errors in
    /// offset order. An invalid header is reported alone, because the other sections can't be
    /// located without it. The payload up to the first error is passed to `visit`.
    ///
    /// # Errors
    ///
    /// Fails if the file can't be read or has a newer format.
    pub fn find_errors(
        disk: &D,
        path: &Path,
        visit: &mut dyn FnMut(&[u8]) -> Result<(), PayloadError>,
    ) -> Result<Vec<SnapshotFileError>, StorageError> {
        let file = disk.open(path, AccessMode::Read).map_err(StorageError::disk("open", path))?;
        let file_bytes = snapshot_length(&file, path)?;
        let header_bytes = match read_header(&file, path, file_bytes)? {
            Ok((_, header_bytes)) => header_bytes,
            Err(error) => return Ok(vec![error]),
        };
        let Some(layout) = SnapshotLayout::new(header_bytes, file_bytes) else {
            let reason =
                format!("the file is truncated: {file_bytes} bytes is not a valid snapshot length");
            return Ok(vec![SnapshotFileError::Damaged { offset: file_bytes, what: reason }]);
        };
        let (mut errors, mut hash) = (Vec::new(), Hash128::new());
        let (mut offset, mut buffer) = (0, Vec::new());
        while offset < file_bytes {
            let (section, range) = layout.section_at(offset);
            buffer.resize((range.end - range.start) as usize, 0);
            let result = read_exact_at(&file, path, offset, &mut buffer)?.and_then(|()| {
                verify_section(section, offset, &buffer, &layout, |payload| {
                    if errors.is_empty() { visit(payload) } else { Ok(()) }
                })
            });
            match result {
                // After a corrupt section, the file hash is bound to mismatch, so it isn't
                // reported.
                Ok(Some(footer)) if errors.is_empty() && footer.hash != hash.clone().finish() => {
                    let reason = "the hash of the file isn't the one in the footer".to_owned();
                    errors.push(SnapshotFileError::Damaged { offset: 0, what: reason });
                }
                Ok(_) => hash = hash.bytes(&buffer),
                Err(error) => errors.push(error),
            }
            offset = range.end;
        }
        Ok(errors)
    }
}

/// Verifies the section at `offset`. If it is the footer, returns it.
fn verify_section(
    section: SnapshotSection,
    offset: u64,
    bytes: &[u8],
    layout: &SnapshotLayout,
    mut visit: impl FnMut(&[u8]) -> Result<(), PayloadError>,
) -> Result<Option<SnapshotFooter>, SnapshotFileError> {
    let corrupt = |reason| SnapshotFileError::Damaged { offset, what: reason };
    match section {
        // The header was already verified in order to locate the other sections.
        SnapshotSection::Header => Ok(None),
        SnapshotSection::Chunk(number) => {
            visit(decode_chunk(number, bytes).map_err(corrupt)?)?;
            Ok(None)
        }
        SnapshotSection::Footer => SnapshotFooter::decode(bytes, layout).map(Some).map_err(corrupt),
    }
}
