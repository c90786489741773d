//! Recognizes *surplus* segments: old ones that a gap separates from the log, and that a snapshot
//! makes unnecessary.
//!
//! They appear when a directory is copied to the same place twice, with a compaction in between.
//! The second pass neither removes the compacted segments nor completes the last of them.

use std::ops::ControlFlow;

use raft_model::{EntryRef, LogId};

use super::{LogReader, ScannedLog};
use crate::log::listing::SegmentFile;
use crate::log::reader::EntryReader;
use crate::log::scan::{ReadWindow, ScannedBlock, SegmentScan, TailState};
use crate::log::segment::{BLOCK_ALIGNMENT, SegmentHeader};
use crate::metadata::hard_state::DurableFloor;
use crate::{Disk, DiskFile, StorageError, snapshot};

impl<D: Disk> LogReader<'_, D> {
    /// Reads the log from the last gap that a snapshot covers, or else from the first segment.
    pub(super) fn read_without_surplus(
        &self,
        segments: &[SegmentFile],
    ) -> Result<ScannedLog, StorageError> {
        let mut log = self.read_as_log(segments)?;
        let mut gap_after = log.gap_after;
        while let Some(ordinal) = gap_after {
            let (before, after) =
                segments.split_at(segments.partition_point(|segment| segment.ordinal <= ordinal));
            let remainder = self.read_as_log(after)?;
            gap_after = remainder.gap_after;
            if self.is_self_contained(&remainder)? {
                let surplus_segments = before.iter().map(|segment| segment.name.clone()).collect();
                log = ScannedLog { surplus_segments, ..remainder };
            }
        }
        Ok(log)
    }

    /// Whether `log` holds or builds on the last entry of an intact snapshot of its cluster.
    fn is_self_contained(&self, log: &ScannedLog) -> Result<bool, StorageError> {
        let (Some(first), Some(last)) = (log.segments.first(), log.segments.last()) else {
            return Ok(false);
        };
        // The hard state is from before the gap, so it may lack a vote.
        if self.record.floor.ordinal < first.header.ordinal {
            return Ok(false);
        }
        for id in snapshot::list(self.disk, self.layout, self.access)?.complete {
            if log.map.contains(id)
                && let Ok(file) = snapshot::open(self.disk, self.layout, id, self.access)?
                && file.header().belongs_to(last.header.identity.cluster)
                && file.read(&mut |_| Ok(()))?.is_ok()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a segment's file has the end that its outline describes. If not, it may be an
    /// unfinished copy, which the outline of the complete segment must not hide. After a read error
    /// the caller scans the segment, which reports the error.
    pub(super) fn has_last_entries(
        &self,
        file: &D::File,
        header: &SegmentHeader,
        outline: &ScannedBlock,
    ) -> bool {
        if !header.is_reused {
            return has_data_up_to(file, outline.location.header.end());
        }
        outline.location.extents.last().is_some_and(|extent| {
            let visit = &mut |_: &EntryRef<'_>| ControlFlow::Continue(());
            EntryReader::new().read(self.disk, self.layout, header, extent, visit).is_ok()
        })
    }
}

/// Whether a segment that should end with the entry `last` looks like a copy that was made while it
/// was growing: nothing was written after its intact blocks, or only the first part of one more.
pub(super) fn is_unfinished_copy(
    window: &mut ReadWindow<'_, impl DiskFile>,
    header: &SegmentHeader,
    scan: &SegmentScan,
    last: LogId,
) -> Result<bool, StorageError> {
    if header.is_reused {
        // Old bytes look like damaged ones. But damage leaves some trace of the last block.
        let has_last_header = scan.affected_entries().is_some_and(|(_, end)| end == last.index);
        let has_trace = scan.next_header.is_some() || has_last_header;
        let is_whole = header.check_length(window.length()).is_ok();
        return Ok(is_whole && !has_trace && !has_entry_id(window, scan.end, last)?);
    }
    Ok(match scan.tail_state(header, window.length(), DurableFloor::default()) {
        TailState::Clean => true,
        TailState::Torn => {
            let block = window.block_header_at(header, header.align_up(scan.end))?;
            // An entry may itself end in a few zeros.
            block.is_some_and(|block| header.align_up(scan.written_end) < block.end())
        }
        TailState::Lost | TailState::Truncated(_) => false,
    })
}

/// Whether the index and term of an entry's header occur anywhere from `offset` on.
fn has_entry_id(
    window: &mut ReadWindow<'_, impl DiskFile>,
    offset: u64,
    id: LogId,
) -> Result<bool, StorageError> {
    const STEP_BYTES: usize = 1 << 16;
    let pattern = [id.index.0.to_le_bytes(), id.term.0.to_le_bytes()].concat();
    for start in (offset..window.length()).step_by(STEP_BYTES) {
        let bytes = window.get(start, STEP_BYTES + pattern.len())?;
        if bytes.windows(pattern.len()).any(|candidate| candidate == pattern) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the last sector before `end` has anything but zeros.
fn has_data_up_to(file: &impl DiskFile, end: u64) -> bool {
    let start = end.saturating_sub(1) / u64::from(BLOCK_ALIGNMENT) * u64::from(BLOCK_ALIGNMENT);
    let mut bytes = vec![0; (end - start) as usize];
    file.read_at(start, &mut bytes).is_ok() && bytes.iter().any(|byte| *byte != 0)
}
