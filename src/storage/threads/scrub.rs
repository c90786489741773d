//! The *scrub* reads a running node's files from the device, in small steps, and verifies what a
//! start would. One *pass* covers the segments and the snapshots that exist when it begins.

use std::collections::VecDeque;

use raft_model::SnapshotId;

use super::shared::SharedStorage;
use crate::log::listing::read_header;
use crate::log::map::SegmentInfo;
use crate::log::scan::{BlockError, ReadWindow, read_block};
use crate::log::segment::FIRST_BLOCK_OFFSET;
use crate::snapshot::{SnapshotReader, SnapshotWorker};
use crate::{AccessMode, Disk, StorageError};

/// What is left of the current pass.
#[derive(Debug)]
pub(super) struct Scrub<D: Disk> {
    /// Snapshots come first, since a damaged segment is replaced by one.
    snapshots: VecDeque<SnapshotId>,
    /// The reader for the first of `snapshots`.
    reader: Option<SnapshotReader<D>>,
    /// The segments, as far as they were written when the pass began.
    segments: VecDeque<SegmentInfo>,
    /// How much of the first of `segments` is verified.
    offset: u64,
}

/// A segment that can't be read, and why.
pub(super) type SegmentFailure = (u64, StorageError);

impl<D: Disk> Scrub<D> {
    pub(super) fn begin(shared: &SharedStorage<D>, snapshots: &SnapshotWorker<D>) -> Scrub<D> {
        let segments = shared.log_map().segments().clone();
        Scrub { snapshots: snapshots.intact().collect(), reader: None, segments, offset: 0 }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.snapshots.is_empty() && self.segments.is_empty()
    }

    /// Closes a snapshot that may be removed, since an open file keeps its space.
    pub(super) fn skip_removed(&mut self, snapshots: &SnapshotWorker<D>) {
        while let Some(id) = self.snapshots.front()
            && !snapshots.intact().any(|intact| intact == *id)
        {
            self.snapshots.pop_front();
            self.reader = None;
        }
    }

    /// Verifies about `budget` bytes, and returns how many. Damaged snapshots are marked as lost.
    pub(super) fn step(
        &mut self,
        shared: &SharedStorage<D>,
        snapshots: &mut SnapshotWorker<D>,
        budget: u64,
    ) -> Result<u64, SegmentFailure> {
        self.skip_removed(snapshots);
        if let Some(&id) = self.snapshots.front() {
            if !snapshots.scrub(id, &mut self.reader, budget) {
                self.snapshots.pop_front();
                self.reader = None;
            }
            return Ok(budget);
        }
        let Some(&segment) = self.segments.front() else { return Ok(0) };
        let (ordinal, start) = (segment.header.ordinal, self.offset);
        // Only this thread removes or reuses a segment's file, and not while it is in the log.
        let is_in_log = shared.log_map().segment_header(ordinal).is_some();
        let result =
            if is_in_log { verify(shared, &segment, start, budget) } else { Ok(segment.end) };
        self.offset = *result.as_ref().unwrap_or(&segment.end);
        let bytes = if is_in_log { self.offset - start } else { 0 };
        if self.offset >= segment.end {
            self.segments.pop_front();
            self.offset = 0;
        }
        result.map(|_| bytes).map_err(|error| (ordinal, error))
    }
}

/// Verifies the header or the block at `start`, and more blocks within `budget`. Returns the offset
/// at which they end.
fn verify<D: Disk>(
    shared: &SharedStorage<D>,
    segment: &SegmentInfo,
    start: u64,
    budget: u64,
) -> Result<u64, StorageError> {
    let (disk, header) = (&shared.disk, &segment.header);
    let path = shared.layout.log.join(header.file_name());
    let corrupt = |offset, reason| Err(shared.layout.corruption(&path, offset, reason).into());
    if start == 0 {
        return match read_header(disk, &path, AccessMode::Scrub)? {
            Ok(found) if found == *header => Ok(FIRST_BLOCK_OFFSET),
            Ok(_) => corrupt(0, "the header belongs to another segment".to_owned()),
            Err(error) => corrupt(0, format!("the segment header is invalid: {error}")),
        };
    }
    let file = disk.open(&path, AccessMode::Scrub).map_err(StorageError::disk("open", &path))?;
    let window = ReadWindow::new(&file, path.clone())?.with_limit(segment.end);
    let mut window = window.with_read_bytes(budget as usize);
    let mut end = start;
    while end < segment.end {
        let offset = header.align_up(end);
        let Some(block) = window.block_header_at(header, offset)? else {
            return corrupt(offset, "a block is missing here".to_owned());
        };
        if end > start && block.end() > start + budget {
            break;
        }
        if let Err(BlockError::InvalidEntries { offset, reason, .. }) =
            read_block(&mut window, header.ordinal, block, |_| {})?
        {
            return corrupt(offset, reason);
        }
        end = block.end();
    }
    Ok(end)
}
