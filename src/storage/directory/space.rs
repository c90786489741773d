//! Disk space accounting and segment sizing.

use std::path::Path;

use super::layout::{
    DirectoryLayout, PARTIAL_SUFFIX, SNAPSHOT_SUFFIX, parse_segment_name, parse_snapshot_name,
};
use crate::disk::ignore_not_found;
use crate::threads::shared::SharedStorage;
use crate::{Disk, StorageError};

/// The segment size of a new log, unless `SegmentSize` is smaller.
const INITIAL_SEGMENT_BYTES: u64 = 4 << 20;

/// Segments grow with the log up to this size. For larger logs, segment size = log size /
/// `SEGMENTS_PER_LARGE_LOG`.
const TYPICAL_SEGMENT_BYTES: u64 = 32 << 20;
const SEGMENTS_PER_LARGE_LOG: u64 = 16;

/// Segments are sized so that at least this many fit on the volume, but not below
/// `INITIAL_SEGMENT_BYTES`.
const MIN_SEGMENTS_PER_VOLUME: u64 = 32;

/// The space, in segments, that holds no live entries: two spares (preallocated segments), the
/// unused tail of the open segment, and the start of the first segment.
const OVERHEAD_SEGMENTS: u64 = 4;

/// The disk space available to a node, excluding the `MinFreeSpace` reserve.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskSpace {
    /// The bytes that are free now, or only hold segments for reuse.
    pub free_bytes: u64,
    /// The total capacity for snapshots and entries, including existing ones. Writes by other
    /// programs change it, but the node's own writes don't.
    pub usable_bytes: u64,
}

/// Measures the disk space, and adapts the size of new segments to it.
pub(crate) fn measure<D: Disk>(shared: &SharedStorage<D>) -> Result<DiskSpace, StorageError> {
    let total_free_bytes = shared.free_bytes(&shared.layout.log)?;
    let used_bytes = data_bytes(&shared.disk, &shared.layout)?;
    let capacity =
        total_free_bytes.saturating_add(used_bytes).saturating_sub(shared.min_free_bytes);
    let max_segment_bytes = shared.limit_segment_bytes(max_segment_bytes_for_volume(capacity));
    Ok(DiskSpace {
        free_bytes: total_free_bytes
            .saturating_add(shared.retired_bytes())
            .saturating_sub(shared.min_free_bytes),
        usable_bytes: capacity.saturating_sub(OVERHEAD_SEGMENTS * max_segment_bytes),
    })
}

/// The combined size of the log and the snapshots.
pub(super) fn data_bytes<D: Disk>(disk: &D, layout: &DirectoryLayout) -> Result<u64, StorageError> {
    Ok(directory_bytes(disk, &layout.log)? + directory_bytes(disk, &layout.snapshots)?)
}

/// The total size of the files in a directory that the node will remove some day. That excludes
/// `.bad` files, and those of other programs.
fn directory_bytes<D: Disk>(disk: &D, directory: &Path) -> Result<u64, StorageError> {
    let is_counted = |name: &&String| {
        let is_snapshot = |suffix| parse_snapshot_name(name, suffix).is_some();
        parse_segment_name(name).is_some()
            || is_snapshot(SNAPSHOT_SUFFIX)
            || is_snapshot(PARTIAL_SUFFIX)
            || DirectoryLayout::is_temp_name(name)
    };
    let names = ignore_not_found(disk.list(directory));
    let names = names.map_err(StorageError::disk("list", directory))?.unwrap_or_default();
    let mut bytes = 0;
    for path in names.iter().filter(is_counted).map(|name| directory.join(name)) {
        bytes += disk.status(&path).map_err(StorageError::disk("read the length of", &path))?.bytes;
    }
    Ok(bytes)
}

fn max_segment_bytes_for_volume(capacity: u64) -> u64 {
    1 << (capacity / MIN_SEGMENTS_PER_VOLUME).max(INITIAL_SEGMENT_BYTES).ilog2()
}

/// The size of the next segment for a log of `log_bytes`. Growing segments with the log keeps a
/// small cluster's footprint low, and soon makes rotation rare in a busy one.
pub(crate) fn segment_bytes_for_log(log_bytes: u64) -> u64 {
    let log_bytes = log_bytes.next_power_of_two();
    log_bytes
        .clamp(INITIAL_SEGMENT_BYTES, TYPICAL_SEGMENT_BYTES)
        .max(log_bytes / SEGMENTS_PER_LARGE_LOG)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_size_scales_with_log_and_volume() {
        let for_log = |mebibytes: u64| segment_bytes_for_log(mebibytes << 20) >> 20;
        assert_eq!([0, 5, 32, 512, 513, 4096].map(for_log), [4, 8, 32, 32, 64, 256]);
        let for_volume = |mebibytes: u64| max_segment_bytes_for_volume(mebibytes << 20) >> 20;
        assert_eq!([0, 255, 256, 768, 2048].map(for_volume), [4, 4, 8, 16, 64]);
    }
}
