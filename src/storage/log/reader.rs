//! Reads and verifies entries at the locations recorded in the log map, the in-memory index of the
//! log files.
//!
//! Each file (*segment*) consists of aligned *blocks*, and each block is a header followed by
//! entries.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;

use raft_model::{ENTRY_FORMAT, EntryError, EntryRef, Index};

use super::block::{BLOCK_HEADER_BYTES, BlockHeader};
use super::map::Extent;
use super::segment::SegmentHeader;
use crate::directory::layout::DirectoryLayout;
use crate::{AccessMode, Corruption, Disk, DiskFile, StorageError};

const MAX_OPEN_FILES: usize = 8;

/// Reads entries, keeping a few files open.
#[derive(Debug)]
pub(crate) struct EntryReader<D: Disk> {
    /// Open files by segment ordinal (sequence number), each with the segment's random salt. After
    /// a restart, a different file may have the same ordinal, and the salt distinguishes the two.
    files: BTreeMap<u64, (u64, D::File)>,
    buffer: Vec<u8>,
}

impl<D: Disk> EntryReader<D> {
    pub(crate) fn new() -> EntryReader<D> {
        EntryReader { files: BTreeMap::new(), buffer: Vec::new() }
    }

    /// Closes the file of a segment that is about to be removed.
    pub(crate) fn close(&mut self, ordinal: u64) {
        self.files.remove(&ordinal);
    }

    /// Calls `visit` for each entry of `extent` (a contiguous run of entries), in order. `header`
    /// is the header of the extent's segment.
    pub(crate) fn read(
        &mut self,
        disk: &D,
        layout: &DirectoryLayout,
        header: &SegmentHeader,
        extent: &Extent,
        visit: &mut dyn FnMut(&EntryRef<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, StorageError> {
        let path = layout.log.join(header.file_name());
        let mut bytes = std::mem::take(&mut self.buffer);
        bytes.resize((extent.end - extent.offset) as usize, 0);
        let file = self.open_cached(disk, &path, header)?;
        file.read_at(extent.offset, &mut bytes).map_err(StorageError::disk("read", &path))?;
        let flow = read_entries(header, extent, &bytes, visit)
            .map_err(|error| error.into_storage_error(layout, &path));
        self.buffer = bytes;
        flow
    }

    fn open_cached(
        &mut self,
        disk: &D,
        path: &Path,
        header: &SegmentHeader,
    ) -> Result<&D::File, StorageError> {
        let is_cached =
            self.files.get(&header.ordinal).is_some_and(|(salt, _)| *salt == header.salt);
        if !is_cached {
            if self.files.len() >= MAX_OPEN_FILES {
                self.files.pop_first();
            }
            let file =
                disk.open(path, AccessMode::Read).map_err(StorageError::disk("open", path))?;
            self.files.insert(header.ordinal, (header.salt, file));
        }
        let (_, file) = self.files.get(&header.ordinal).expect("the file was just inserted");
        Ok(file)
    }
}

struct EntryReadError {
    offset: u64,
    reason: String,
    /// The first and last index of the entries that couldn't be read.
    entries: (Index, Index),
    /// The entry's format version, if it is too new for this program. `reason` is then unused.
    newer_format: Option<u8>,
}

impl EntryReadError {
    fn into_storage_error(self, layout: &DirectoryLayout, path: &Path) -> StorageError {
        if let Some(format) = self.newer_format {
            let (found, supported) = (u16::from(format), u16::from(ENTRY_FORMAT));
            let (path, component) = (path.to_owned(), "an entry");
            return StorageError::UnsupportedFormat { path, component, found, supported };
        }
        let (first, last) = self.entries;
        let entries = Some((first, Some(last)));
        Corruption { entries, ..layout.corruption(path, self.offset, self.reason) }.into()
    }
}

/// Decodes the entries in `bytes`, the contents of `extent`.
fn read_entries(
    header: &SegmentHeader,
    extent: &Extent,
    bytes: &[u8],
    visit: &mut dyn FnMut(&EntryRef<'_>) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, EntryReadError> {
    let mut offset = extent.offset;
    // At `block_end`, the loop expects a block header. An extent that starts inside a block also
    // ends inside it, and so contains no header.
    let mut block_end = if extent.starts_block { offset } else { extent.end };
    let mut index = extent.first;
    let bytes_at = |offset: u64| bytes.get((offset - extent.offset) as usize..).unwrap_or_default();
    while index <= extent.last {
        let make_error = |reason: String, newer_format| EntryReadError {
            offset,
            reason,
            entries: (index, extent.last),
            newer_format,
        };
        if offset == block_end {
            let block_offset = header.align_up(offset);
            let block = BlockHeader::decode(bytes_at(block_offset), header.salt, block_offset)
                .ok_or_else(|| make_error("a block header is invalid".to_owned(), None))?;
            offset = block_offset + BLOCK_HEADER_BYTES as u64;
            block_end = block.end();
            continue;
        }
        let entry = EntryRef::read(bytes_at(offset)).map_err(|error| match error {
            EntryError::Format(format) => make_error(String::new(), Some(format)),
            other => make_error(format!("an entry can't be read: {other}"), None),
        })?;
        if entry.id().index != index {
            return Err(make_error(
                format!("found entry {} where {index} was expected", entry.id()),
                None,
            ));
        }
        let end = offset + entry.bytes().len() as u64;
        if visit(&entry).is_break() {
            return Ok(ControlFlow::Break(()));
        }
        offset = end;
        index = index + 1;
    }
    Ok(ControlFlow::Continue(()))
}
