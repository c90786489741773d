//! The log segment that is currently being appended to. It is created from a spare and filled with
//! *blocks*, each of which holds the entries of one write.

use std::ops::RangeInclusive;
use std::{iter, mem};

use raft_model::{Batch, LogId, TermRun};

use super::block::{BLOCK_HEADER_BYTES, BlockHeader};
use super::digest::EntryDigest;
use super::map::{BlockLocation, EXTENT_BYTES, Extent, ExtentBuilder, LogMap};
use super::segment::{FIRST_BLOCK_OFFSET, SegmentHeader, SegmentSpec};
use crate::disk::durable::rename_durably;
use crate::startup::log_recovery::ScannedSegment;
use crate::threads::shared::SharedStorage;
use crate::threads::spares::SpareSegment;
use crate::{AccessMode, Disk, DiskFile, IoCause, MappedRegion, StorageError, SyncMode};

/// A sync into space that was never written must also commit the file system's journal, which takes
/// a second flush. So a block that enters such space is followed by zeros for this many more.
const BLOCKS_PER_FILL: u64 = 32;
const FILL_BYTES: RangeInclusive<u64> = 128 << 10..=1 << 20;

/// On a slow disk, the zeros for a larger block would take longer than the flush that they save.
const MAX_BLOCK_BYTES_TO_FILL: u64 = 64 << 10;

#[derive(Debug)]
pub(crate) struct OpenSegment<D: Disk> {
    pub(crate) header: SegmentHeader,
    name: String,
    /// The memory mapping through which the file is written.
    region: <D::File as DiskFile>::Region,
    /// The offset that no block may extend beyond.
    capacity: u64,
    /// The end of the last block.
    end: u64,
    /// The file has been written up to this offset, if only with zeros or by an earlier segment.
    written_end: u64,
    /// Everything before this offset is durable.
    synced_end: u64,
    /// Whether the last block has entries, so that a mark is needed to record that the block is
    /// durable.
    needs_mark: bool,
    /// The vectors of an earlier block, kept to reuse their allocations.
    buffers: (Vec<TermRun>, Vec<Extent>),
}

impl<D: Disk> OpenSegment<D> {
    /// Creates a segment from a spare and adds it to the log. `first_batch`, if given, becomes its
    /// first block.
    pub(crate) fn create(
        shared: &SharedStorage<D>,
        spare: SpareSegment<D>,
        spec: SegmentSpec,
        first_batch: Option<&Batch>,
    ) -> Result<OpenSegment<D>, StorageError> {
        let header = spec.into_header(shared.seed, spare.capacity, spare.is_reused);
        let inode = spare.inode;
        let (segment, block) = OpenSegment::publish(shared, spare, header, first_batch)?;
        *shared.open_file() = Some((header.ordinal, inode));
        let mut map = shared.log_map();
        // A reset segment starts the log again after `prev`, which makes all earlier segments
        // obsolete.
        if header.reset {
            let old_map = mem::replace(&mut *map, LogMap::new(header.prev));
            // A segment with the same ordinal was replaced by the rename.
            let obsolete =
                old_map.segments().iter().filter(|old| old.header.ordinal < header.ordinal);
            let paths = obsolete.map(|old| shared.layout.log.join(old.header.file_name()));
            shared.obsolete_segments().extend(paths);
        }
        map.add_segment(header);
        if let Some(block) = block {
            assert!(map.add_block(&block), "the first entry follows {}", header.prev);
        }
        drop(map);
        Ok(segment)
    }

    /// Turns a spare into the segment with the given header. The header, the file name and the
    /// directory are made durable in that order. The first entry of a cluster or an epoch is
    /// written before the rename, so a segment under its final name always contains it.
    fn publish(
        shared: &SharedStorage<D>,
        spare: SpareSegment<D>,
        header: SegmentHeader,
        first_batch: Option<&Batch>,
    ) -> Result<(OpenSegment<D>, Option<BlockLocation>), StorageError> {
        let name = header.file_name();
        let path = shared.layout.log.join(&name);
        let mut segment = OpenSegment::<D> {
            header,
            name,
            region: spare.region,
            capacity: spare.capacity,
            end: FIRST_BLOCK_OFFSET,
            written_end: if spare.is_reused { spare.capacity } else { FIRST_BLOCK_OFFSET },
            synced_end: FIRST_BLOCK_OFFSET,
            needs_mark: false,
            buffers: (Vec::new(), Vec::new()),
        };
        // An old block in the first place would be mistaken for this segment's if its header is lost.
        let mut head = header.encode();
        head.resize(head.len() + if header.is_reused { BLOCK_HEADER_BYTES } else { 0 }, 0);
        segment
            .region
            .store_all(0, iter::once(&head[..]), false)
            .map_err(StorageError::disk("write", &spare.path))?;
        segment
            .region
            .sync(0, head.len())
            .map_err(|source| segment.disk_error(shared, "sync", source))?;
        let block = match first_batch {
            Some(batch) => {
                Some(segment.append(shared, header.prev, std::slice::from_ref(batch))?)
            }
            None => None,
        };
        segment.sync(shared)?;
        rename_durably(&shared.disk, &spare.path, &path)?;
        Ok((segment, block))
    }

    /// Reopens the last segment of a previous run when the disk has no space for a new one.
    /// Recovered segments are never appended to, so it is treated as full: the next block triggers
    /// a rotation.
    pub(crate) fn reopen_as_full(
        shared: &SharedStorage<D>,
        last_segment: &ScannedSegment,
    ) -> Result<OpenSegment<D>, StorageError> {
        let path = shared.layout.log.join(&last_segment.name);
        let file = shared
            .disk
            .open(&path, AccessMode::Write)
            .map_err(StorageError::disk("open", &path))?;
        // The mapping is never written to. It exists only to initialize the field.
        let region =
            file.map(FIRST_BLOCK_OFFSET as usize).map_err(StorageError::disk("map", &path))?;
        Ok(OpenSegment {
            header: last_segment.header,
            name: last_segment.name.clone(),
            region,
            capacity: last_segment.end,
            end: last_segment.end,
            written_end: last_segment.end,
            synced_end: last_segment.end,
            needs_mark: false,
            buffers: (Vec::new(), Vec::new()),
        })
    }

    /// Shows programs that copy the directory that this segment has changed for the last time.
    pub(crate) fn advance_modification_time(&self, shared: &SharedStorage<D>) {
        // Only the file's owner may do this, and the log doesn't depend on it.
        let _ = shared.disk.advance_modification_time(&shared.layout.log.join(&self.name));
    }

    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    pub(crate) fn remaining_bytes(&self) -> u64 {
        self.capacity.saturating_sub(self.end)
    }

    pub(crate) fn needs_mark(&self) -> bool {
        self.needs_mark
    }

    /// Whether a block with this many bytes of entries fits.
    pub(crate) fn has_space_for(&self, entry_bytes: u64) -> bool {
        self.header.align_up(self.end) + BLOCK_HEADER_BYTES as u64 + entry_bytes <= self.capacity
    }

    /// Appends one block without syncing it, and returns its location.
    pub(crate) fn append(
        &mut self,
        shared: &SharedStorage<D>,
        prev: LogId,
        batches: &[Batch],
    ) -> Result<BlockLocation, StorageError> {
        let entry_count = batches.iter().map(Batch::len).sum::<usize>();
        let entry_bytes = batches.iter().map(Batch::bytes_len).sum::<usize>();
        let header = BlockHeader {
            offset: self.header.align_up(self.end),
            prev,
            entry_count: u32::try_from(entry_count).expect("a write is smaller than 4 GiB"),
            entry_bytes: u32::try_from(entry_bytes).expect("a write is smaller than 4 GiB"),
            // Lets recovery distinguish corruption before this offset from a torn write.
            watermark: self.synced_end,
            digest: self.header.is_reused.then(|| EntryDigest::of(batches)),
        };
        assert!(self.has_space_for(entry_bytes as u64), "the block must fit in the segment");
        let encoded_header = header.encode(self.header.salt);
        let parts = iter::once(&encoded_header[..]).chain(batches.iter().map(Batch::as_bytes));
        self.region
            .store_all(header.offset as usize, parts, shared.maps_all_appends)
            .map_err(|source| self.disk_error(shared, "write", source))?;
        self.end = header.end();
        self.needs_mark = entry_count > 0;
        let buffers = mem::take(&mut self.buffers);
        Ok(locate_block(self.header.ordinal, header, batches, buffers))
    }

    /// Reuses the allocations of a block that has been added to the map.
    pub(crate) fn keep_buffers(&mut self, block: BlockLocation) {
        self.buffers = (block.runs, block.extents);
    }

    /// Makes everything that was stored durable.
    pub(crate) fn sync(&mut self, shared: &SharedStorage<D>) -> Result<(), StorageError> {
        if self.synced_end == self.end {
            return Ok(());
        }
        let end = self.fill_ahead(shared)?;
        let (start, end) = (self.synced_end as usize, end as usize);
        self.region
            .sync(start, end - start)
            .map_err(|source| self.disk_error(shared, "sync", source))?;
        self.synced_end = self.end;
        Ok(())
    }

    /// Writes zeros after the unsynced blocks, if they have entered unwritten space. Returns the end
    /// of what must be synced.
    fn fill_ahead(&mut self, shared: &SharedStorage<D>) -> Result<u64, StorageError> {
        let bytes = self.end - self.synced_end;
        if self.end <= self.written_end
            || bytes > MAX_BLOCK_BYTES_TO_FILL
            || shared.sync != SyncMode::Always
        {
            return Ok(self.end);
        }
        let length = (BLOCKS_PER_FILL * bytes).clamp(*FILL_BYTES.start(), *FILL_BYTES.end());
        let start = self.end.next_multiple_of(FIRST_BLOCK_OFFSET).min(self.capacity);
        self.written_end = (start + length).next_multiple_of(FIRST_BLOCK_OFFSET).min(self.capacity);
        match self.region.zero_fill(start as usize, (self.written_end - start) as usize) {
            // A copy-on-write file system can be full despite the preallocation.
            Err(error) if IoCause::of(&error) != IoCause::NoSpace => {
                Err(self.disk_error(shared, "fill", error))
            }
            _ => Ok(self.written_end),
        }
    }

    fn disk_error(
        &self,
        shared: &SharedStorage<D>,
        action: &'static str,
        source: std::io::Error,
    ) -> StorageError {
        StorageError::disk(action, &shared.layout.log.join(&self.name))(source)
    }
}

/// Computes a block's term runs (where each term starts) and extents (where ranges of entries are
/// stored), reusing the given vectors.
fn locate_block(
    ordinal: u64,
    header: BlockHeader,
    batches: &[Batch],
    (mut runs, extents): (Vec<TermRun>, Vec<Extent>),
) -> BlockLocation {
    runs.clear();
    let mut builder = ExtentBuilder::with_buffer(extents, ordinal, &header);
    let mut offset = header.entries_offset();
    for batch in batches {
        let (first, last) = (batch.first(), batch.last());
        if first.term == last.term {
            add_run(&mut runs, first);
        } else {
            batch.metadata().iter().for_each(|meta| add_run(&mut runs, meta.id));
        }
        let bytes = batch.bytes_len() as u64;
        if bytes < EXTENT_BYTES {
            builder.push(first.index, last.index, offset, offset + bytes);
            offset += bytes;
            continue;
        }
        for (position, meta) in batch.metadata().iter().enumerate() {
            let end = offset + batch.entry_bytes(position) as u64;
            builder.push(meta.id.index, meta.id.index, offset, end);
            offset = end;
        }
    }
    let last = batches.last().map_or(header.prev, Batch::last);
    BlockLocation { header, last, runs, extents: builder.finish() }
}

fn add_run(runs: &mut Vec<TermRun>, id: LogId) {
    if runs.last().is_none_or(|run| run.term != id.term) {
        runs.push(TermRun { term: id.term, first: id.index });
    }
}
