//! Recognizes *surplus* segments: old ones that a gap separates from the log, and that a snapshot
//! makes unnecessary.
//!
//! They appear when a directory is copied to the same place twice, with a compaction in between.
//! The second pass neither removes the compacted segments nor completes the last of them.

use super::{LogReader, ScannedLog};
use crate::listing::SegmentFile;
use crate::{Disk, StorageError, snapshot};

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
