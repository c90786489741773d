//! Recognizes *surplus* segments: old ones that a gap separates from the log, and that a snapshot
//! makes unnecessary.
//!
//! They appear when a directory is copied to the same place twice, with a compaction in between.
//! The second pass neither removes the compacted segments nor completes the last of them.

use super::{LogReader, ScannedLog};
use crate::log::listing::SegmentFile;
use crate::log::scan::{ReadWindow, SegmentScan, TailState};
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
}

/// Whether a segment that ends too early looks like a copy that was made while it was growing: only
/// zeros follow its intact blocks, or the first part of one more block.
pub(super) fn is_unfinished_copy(
    window: &mut ReadWindow<'_, impl DiskFile>,
    header: &SegmentHeader,
    scan: &SegmentScan,
) -> Result<bool, StorageError> {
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

/// Whether the last sector before `end` has been written. If not, the segment may be an unfinished
/// copy, which the outline of the complete segment must not hide.
pub(super) fn has_data_up_to(file: &impl DiskFile, end: u64) -> bool {
    let start = end.saturating_sub(1) / u64::from(BLOCK_ALIGNMENT) * u64::from(BLOCK_ALIGNMENT);
    let mut bytes = vec![0; (end - start) as usize];
    // The caller then scans the segment, which reports a read error.
    file.read_at(start, &mut bytes).is_ok() && bytes.iter().any(|byte| *byte != 0)
}
