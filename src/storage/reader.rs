//! Reads entries at the places that the map names, and verifies each of them.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;

use raft_model::{ENTRY_FORMAT, EntryError, EntryRef, Index};

use super::block::{BLOCK_HEAD_BYTES, BlockHead};
use super::layout::Layout;
use super::log_map::Extent;
use super::segment::SegmentHead;
use super::{Access, Corruption, Disk, DiskFile, StorageError};

/// How many files are kept open.
const OPEN_FILES: usize = 8;

/// Reads entries, keeping a few files open.
#[derive(Debug)]
pub(super) struct EntryReader<D: Disk> {
    /// By ordinal, each with the salt of its segment. After a start, another file may have the same
    /// ordinal.
    files: BTreeMap<u64, (u64, D::File)>,
    bytes: Vec<u8>,
}

impl<D: Disk> EntryReader<D> {
    pub(super) fn new() -> EntryReader<D> {
        EntryReader { files: BTreeMap::new(), bytes: Vec::new() }
    }

    /// Closes the file of a segment that is about to be removed.
    pub(super) fn close(&mut self, ordinal: u64) {
        self.files.remove(&ordinal);
    }

    /// Calls `each` for the entries of an extent, in order. `head` is that of the extent's segment.
    pub(super) fn read(
        &mut self,
        disk: &D,
        layout: &Layout,
        head: &SegmentHead,
        extent: &Extent,
        each: &mut dyn FnMut(&EntryRef<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, StorageError> {
        let path = layout.log.join(head.file_name());
        let mut bytes = std::mem::take(&mut self.bytes);
        bytes.resize((extent.end - extent.offset) as usize, 0);
        let file = self.file(disk, &path, head)?;
        file.read_at(extent.offset, &mut bytes).map_err(StorageError::disk("read", &path))?;
        let flow =
            read_entries(head, extent, &bytes, each).map_err(|fault| fault.report(layout, &path));
        self.bytes = bytes;
        flow
    }

    fn file(
        &mut self,
        disk: &D,
        path: &Path,
        head: &SegmentHead,
    ) -> Result<&D::File, StorageError> {
        let known = self.files.get(&head.ordinal).is_some_and(|(salt, _)| *salt == head.salt);
        if !known {
            if self.files.len() >= OPEN_FILES {
                self.files.pop_first();
            }
            let file = disk.open(path, Access::Read).map_err(StorageError::disk("open", path))?;
            self.files.insert(head.ordinal, (head.salt, file));
        }
        let (_, file) = self.files.get(&head.ordinal).expect("it was just put in");
        Ok(file)
    }
}

/// Why an entry can't be read.
struct ReadFault {
    offset: u64,
    what: String,
    entries: (Index, Index),
    newer: Option<u8>,
}

impl ReadFault {
    fn report(self, layout: &Layout, path: &Path) -> StorageError {
        if let Some(format) = self.newer {
            let (found, supported) = (u16::from(format), u16::from(ENTRY_FORMAT));
            let (path, what) = (path.to_owned(), "an entry");
            return StorageError::Newer { path, what, found, supported };
        }
        let (first, last) = self.entries;
        let entries = Some((first, Some(last)));
        Corruption { entries, ..layout.damage(path, self.offset, self.what) }.into()
    }
}

/// Reads the entries in the bytes of an extent.
fn read_entries(
    head: &SegmentHead,
    extent: &Extent,
    bytes: &[u8],
    each: &mut dyn FnMut(&EntryRef<'_>) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, ReadFault> {
    let mut at = extent.offset;
    let mut block_end = if extent.at_head { at } else { extent.end };
    let mut index = extent.first;
    let from = |at: u64| bytes.get((at - extent.offset) as usize..).unwrap_or_default();
    while index <= extent.last {
        let fault = |what: String, newer| ReadFault {
            offset: at,
            what,
            entries: (index, extent.last),
            newer,
        };
        if at == block_end {
            let begin = head.aligned(at);
            let block = BlockHead::decode(from(begin), head.salt, begin)
                .ok_or_else(|| fault("the head of a block is bad".to_owned(), None))?;
            at = begin + BLOCK_HEAD_BYTES as u64;
            block_end = block.end();
            continue;
        }
        let entry = EntryRef::read(from(at)).map_err(|error| match error {
            EntryError::Format(format) => fault(String::new(), Some(format)),
            other => fault(format!("an entry can't be read: {other}"), None),
        })?;
        if entry.id().index != index {
            return Err(fault(format!("entry {} is in the place of {index}", entry.id()), None));
        }
        let end = at + entry.bytes().len() as u64;
        if each(&entry).is_break() {
            return Ok(ControlFlow::Break(()));
        }
        at = end;
        index = index + 1;
    }
    Ok(ControlFlow::Continue(()))
}
