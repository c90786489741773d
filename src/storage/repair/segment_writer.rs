//! Writes and verifies a replacement segment under a temporary name, and then publishes it.

use std::io;
use std::path::{Path, PathBuf};

use raft_model::LogId;

use crate::directory::layout::DirectoryLayout;
use crate::disk::durable::rename_durably;
use crate::log::block::BlockHeader;
use crate::log::scan::{ReadWindow, scan_segment};
use crate::log::segment::{FIRST_BLOCK_OFFSET, SegmentHeader};
use crate::{AccessMode, Disk, DiskFile, StorageError};

/// Writes a segment to a `.tmp` file, which isn't part of the log yet.
#[derive(Debug)]
pub(super) struct SegmentWriter<D: Disk> {
    disk: D,
    file: D::File,
    path: PathBuf,
    /// The header to write at the end, once the file length is known.
    header: SegmentHeader,
    /// The end offset of the last block.
    end: u64,
    block_count: usize,
}

impl<D: Disk> SegmentWriter<D> {
    pub(super) fn create(
        disk: &D,
        layout: &DirectoryLayout,
        header: SegmentHeader,
    ) -> Result<SegmentWriter<D>, StorageError> {
        let path = DirectoryLayout::temp_path(&layout.log.join(header.file_name()));
        let file = disk
            .open(&path, AccessMode::Create)
            .map_err(StorageError::disk_or_no_space("create", &path, 0))?;
        Ok(SegmentWriter {
            disk: disk.clone(),
            file,
            path,
            header: SegmentHeader { is_reused: false, ..header },
            end: FIRST_BLOCK_OFFSET,
            block_count: 0,
        })
    }

    /// Appends a block with the encoded `entries`, which follow the entry `prev`.
    pub(super) fn append_block(
        &mut self,
        prev: LogId,
        entry_count: u32,
        entries: &[u8],
    ) -> Result<(), StorageError> {
        let offset = self.header.align_up(self.end);
        let entry_bytes = u32::try_from(entries.len()).expect("a block is smaller than 4 GiB");
        // The watermark claims that everything before this block is durable. That holds because the
        // whole file is synced before it becomes part of the log.
        let block =
            BlockHeader { offset, prev, entry_count, entry_bytes, watermark: offset, digest: None };
        self.write(offset, &block.encode(self.header.salt))?;
        self.write(block.entries_offset(), entries)?;
        self.end = block.end();
        self.block_count += 1;
        Ok(())
    }

    /// Appends empty blocks until the segment reaches `min_offset`, and at least one. `last` is the
    /// last entry of the log.
    pub(super) fn pad_to(&mut self, last: LogId, min_offset: u64) -> Result<(), StorageError> {
        self.append_block(last, 0, &[])?;
        while self.header.align_up(self.end) < min_offset {
            self.append_block(last, 0, &[])?;
        }
        Ok(())
    }

    /// Makes the segment durable, reads it back from the device and checks that it ends with
    /// `last`.
    pub(super) fn finish(mut self, last: LogId) -> Result<VerifiedSegment<D>, StorageError> {
        self.header.file_bytes = self.end.next_multiple_of(FIRST_BLOCK_OFFSET);
        let (header, length) = (self.header.encode(), self.header.file_bytes);
        self.write(0, &header)?;
        // Writing the last byte extends the file to its full length.
        if length > self.end {
            self.write(length - 1, &[0])?;
        }
        self.file.sync().map_err(StorageError::disk("sync", &self.path))?;
        self.file.drop_cache().map_err(StorageError::disk("drop the cache of", &self.path))?;
        let SegmentWriter { disk, path, header, block_count, .. } = self;
        if !verify_written(&disk, &path, &header, block_count, last)? {
            let source = io::Error::other("the device doesn't return what was written");
            return Err(StorageError::disk("verify", &path)(source));
        }
        Ok(VerifiedSegment { disk, path, header })
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        let result = self.file.write_at(offset, bytes);
        result.map_err(StorageError::disk_or_no_space(
            "write",
            &self.path,
            offset + bytes.len() as u64,
        ))
    }
}

fn verify_written<D: Disk>(
    disk: &D,
    path: &Path,
    header: &SegmentHeader,
    block_count: usize,
    last: LogId,
) -> Result<bool, StorageError> {
    let file = disk.open(path, AccessMode::ReadDirect).map_err(StorageError::disk("open", path))?;
    let mut window = ReadWindow::new(&file, path.to_owned())?;
    let decoded = SegmentHeader::decode(window.get(0, FIRST_BLOCK_OFFSET as usize)?);
    let scan = scan_segment(&mut window, header)?;
    let ends_at_last = scan.blocks.last().is_some_and(|block| block.location.last == last);
    Ok(decoded.is_ok_and(|decoded| decoded == *header)
        && scan.blocks.len() == block_count
        && ends_at_last)
}

/// A segment that is durable and verified, but not part of the log yet.
#[derive(Debug)]
pub(super) struct VerifiedSegment<D: Disk> {
    disk: D,
    path: PathBuf,
    header: SegmentHeader,
}

impl<D: Disk> VerifiedSegment<D> {
    /// Gives the segment its final name, durably. An existing file of that name is replaced.
    pub(super) fn publish(self, layout: &DirectoryLayout) -> Result<(), StorageError> {
        rename_durably(&self.disk, &self.path, &layout.log.join(self.header.file_name()))
    }
}
