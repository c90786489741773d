//! The segment that is being written. It begins as a spare and is filled with blocks.

use std::mem;

use raft_model::{Batch, LogId, TermRun};

use super::block::{BLOCK_HEAD_BYTES, BlockHead};
use super::log_map::{BlockPlace, EXTENT_BYTES, Extent, ExtentCutter, LogMap};
use super::recover::SegmentRead;
use super::segment::{FIRST_BLOCK, NewSegment, SegmentHead};
use super::shared::{Shared, Spare};
use super::{Access, Disk, DiskFile, Region, StorageError};

#[derive(Debug)]
pub(super) struct OpenSegment<D: Disk> {
    pub(super) head: SegmentHead,
    name: String,
    region: <D::File as DiskFile>::Region,
    /// The limit for the end of its blocks.
    bytes: u64,
    /// The end of the last block.
    end: u64,
    blocks: u64,
    /// Everything before this offset is durable.
    durable: u64,
    /// Whether the last block has entries, so that a mark would say something new.
    unmarked: bool,
    /// The lists of an earlier block, whose memory is reused.
    used: (Vec<TermRun>, Vec<Extent>),
}

impl<D: Disk> OpenSegment<D> {
    /// Begins a segment in a spare and adds it to the log. With `first`, it begins with these
    /// entries.
    pub(super) fn begin(
        shared: &Shared<D>,
        spare: Spare<D>,
        new: NewSegment,
        first: Option<&Batch>,
    ) -> Result<OpenSegment<D>, StorageError> {
        let head = new.head(shared.seed, spare.bytes);
        let (segment, block) = OpenSegment::publish(shared, spare, head, first)?;
        let mut map = shared.map();
        if head.reset {
            let old = mem::replace(&mut *map, LogMap::new(head.before));
            // A segment with the same ordinal was replaced by the rename.
            let void = old.segments().iter().filter(|old| old.head.ordinal < head.ordinal);
            let paths = void.map(|old| shared.layout.log.join(old.head.file_name()));
            shared.void().extend(paths);
        }
        map.add_segment(head);
        if let Some(block) = block {
            assert!(map.add_block(&block), "the first entry follows {}", head.before);
        }
        drop(map);
        Ok(segment)
    }

    /// Turns a spare into the segment with this head. The head, the name and the directory are made
    /// durable in this order. The first entry of a cluster or an epoch is written before the file
    /// is renamed, so a segment with that name always contains it.
    fn publish(
        shared: &Shared<D>,
        spare: Spare<D>,
        head: SegmentHead,
        first: Option<&Batch>,
    ) -> Result<(OpenSegment<D>, Option<BlockPlace>), StorageError> {
        let name = head.file_name();
        let path = shared.layout.log.join(&name);
        let mut segment = OpenSegment::<D> {
            head,
            name,
            region: spare.region,
            bytes: spare.bytes,
            end: FIRST_BLOCK,
            blocks: 0,
            durable: 0,
            unmarked: false,
            used: (Vec::new(), Vec::new()),
        };
        segment
            .region
            .store(0, &head.encode())
            .map_err(StorageError::disk("write", &spare.path))?;
        segment.sync(shared)?;
        let block = match first {
            Some(batch) => {
                Some(segment.append(shared, head.before, std::slice::from_ref(batch))?)
            }
            None => None,
        };
        segment.sync(shared)?;
        let log = &shared.layout.log;
        shared
            .disk
            .rename(&spare.path, &path)
            .map_err(StorageError::disk("rename", &spare.path))?;
        // A rename is durable only after a sync of the directory.
        shared.disk.sync_directory(log).map_err(StorageError::disk("sync", log))?;
        Ok((segment, block))
    }

    /// The last segment of an earlier start, for a disk without space for a new one. It counts as
    /// full, because nothing is appended to a recovered segment: the next block begins another one.
    pub(super) fn full(
        shared: &Shared<D>,
        left: &SegmentRead,
    ) -> Result<OpenSegment<D>, StorageError> {
        let path = shared.layout.log.join(&left.name);
        let file =
            shared.disk.open(&path, Access::Write).map_err(StorageError::disk("open", &path))?;
        // Nothing is ever stored in it. The mapping only fills the field.
        let region = file.map(FIRST_BLOCK as usize).map_err(StorageError::disk("map", &path))?;
        Ok(OpenSegment {
            head: left.head,
            name: left.name.clone(),
            region,
            bytes: left.end,
            end: left.end,
            blocks: left.blocks,
            durable: left.end,
            unmarked: false,
            used: (Vec::new(), Vec::new()),
        })
    }

    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// The bytes after the last block.
    pub(super) fn rest(&self) -> u64 {
        self.bytes.saturating_sub(self.end)
    }

    pub(super) fn mean_block_bytes(&self) -> u64 {
        self.end.saturating_sub(FIRST_BLOCK) / self.blocks.max(1)
    }

    /// Whether a mark would say something new.
    pub(super) fn is_unmarked(&self) -> bool {
        self.unmarked
    }

    /// Whether a block with this many bytes of entries fits.
    pub(super) fn fits(&self, entry_bytes: u64) -> bool {
        self.head.aligned(self.end) + BLOCK_HEAD_BYTES as u64 + entry_bytes <= self.bytes
    }

    /// Stores one block without syncing it, and returns its place.
    pub(super) fn append(
        &mut self,
        shared: &Shared<D>,
        before: LogId,
        batches: &[Batch],
    ) -> Result<BlockPlace, StorageError> {
        let count = batches.iter().map(Batch::len).sum::<usize>();
        let length = batches.iter().map(Batch::bytes_len).sum::<usize>();
        let head = BlockHead {
            offset: self.head.aligned(self.end),
            before,
            count: u32::try_from(count).expect("a write has less than 4 GiB"),
            length: u32::try_from(length).expect("a write has less than 4 GiB"),
            // Lets a recovery tell damage before this offset from a torn write.
            watermark: self.durable,
        };
        assert!(self.fits(length as u64), "a block is written where it fits");
        self.store(shared, head.offset, &head.encode(self.head.salt))?;
        let mut at = head.entries_at();
        for batch in batches {
            self.store(shared, at, &batch.bytes())?;
            at += batch.bytes_len() as u64;
        }
        self.end = head.end();
        self.blocks += 1;
        self.unmarked = count > 0;
        let used = mem::take(&mut self.used);
        Ok(place(self.head.ordinal, head, batches, used))
    }

    /// Takes back the lists of a block that was added to the map, to reuse their memory.
    pub(super) fn take_back(&mut self, block: BlockPlace) {
        self.used = (block.runs, block.extents);
    }

    fn store(&mut self, shared: &Shared<D>, at: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.region
            .store(at as usize, bytes)
            .map_err(|source| self.disk_error(shared, "write", source))
    }

    /// Makes everything that was stored durable.
    pub(super) fn sync(&mut self, shared: &Shared<D>) -> Result<(), StorageError> {
        if self.durable == self.end {
            return Ok(());
        }
        let (from, to) = (self.durable as usize, self.end as usize);
        self.region
            .sync(from, to - from)
            .map_err(|source| self.disk_error(shared, "sync", source))?;
        self.durable = self.end;
        Ok(())
    }

    fn disk_error(
        &self,
        shared: &Shared<D>,
        action: &'static str,
        source: std::io::Error,
    ) -> StorageError {
        StorageError::disk(action, &shared.layout.log.join(&self.name))(source)
    }
}

/// The places of a block's entries.
fn place(
    ordinal: u64,
    head: BlockHead,
    batches: &[Batch],
    (mut runs, extents): (Vec<TermRun>, Vec<Extent>),
) -> BlockPlace {
    runs.clear();
    let mut cutter = ExtentCutter::into(extents, ordinal, &head);
    let mut at = head.entries_at();
    for batch in batches {
        let (first, last) = (batch.first(), batch.last());
        if first.term == last.term {
            add_run(&mut runs, first);
        } else {
            batch.marks().iter().for_each(|mark| add_run(&mut runs, mark.id));
        }
        let bytes = batch.bytes_len() as u64;
        if bytes < EXTENT_BYTES {
            cutter.push(first.index, last.index, at, at + bytes);
            at += bytes;
            continue;
        }
        for (position, mark) in batch.marks().iter().enumerate() {
            let end = at + batch.entry_bytes(position) as u64;
            cutter.push(mark.id.index, mark.id.index, at, end);
            at = end;
        }
    }
    let last = batches.last().map_or(head.before, Batch::last);
    BlockPlace { head, last, runs, extents: cutter.finish() }
}

fn add_run(runs: &mut Vec<TermRun>, id: LogId) {
    if runs.last().is_none_or(|run| run.term != id.term) {
        runs.push(TermRun { term: id.term, first: id.index });
    }
}
