//! How much of its file system a node may use, and how long its segments are.

use std::io;
use std::path::Path;

use super::layout::{BAD, LOST_AND_FOUND, Layout};
use super::shared::Shared;
use super::{Access, Disk, DiskFile};

/// The length of the segments of a new log, unless `SegmentSize` is less.
const FIRST_SEGMENT_BYTES: u64 = 4 << 20;

/// Segments grow with the log up to this length. Beyond it, each is one of `SEGMENTS_OF_LONG_LOG`.
const USUAL_SEGMENT_BYTES: u64 = 32 << 20;
const SEGMENTS_OF_LONG_LOG: u64 = 16;

/// The volume has room for at least this many segments, unless they are of the first length.
const SEGMENTS_OF_VOLUME: u64 = 32;

/// How many segments hold no entries that are needed: the two spares, the rest of the open one, and
/// the beginning of the first one.
const IDLE_SEGMENTS: u64 = 4;

/// What the file system of a node offers it, without the space that `MinFreeSpace` keeps free.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Space {
    /// The bytes that are free now.
    pub free_bytes: u64,
    /// The most bytes that snapshots and entries may take, the present ones included. The node's own
    /// writes don't change this; those of other programs do.
    pub usable_bytes: u64,
}

/// Measures the space, and adapts the length of new segments to it.
pub(super) fn measure<D: Disk>(shared: &Shared<D>) -> io::Result<Space> {
    let (disk, layout) = (&shared.disk, &shared.layout);
    let all_free_bytes = disk.free_bytes(&layout.log)?;
    let own_bytes = data_bytes(disk, layout)?;
    let capacity = all_free_bytes.saturating_add(own_bytes).saturating_sub(shared.min_free_bytes);
    let longest_segment = shared.limit_segments(longest_segment_of_volume(capacity));
    Ok(Space {
        free_bytes: all_free_bytes.saturating_sub(shared.min_free_bytes),
        usable_bytes: capacity.saturating_sub(IDLE_SEGMENTS * longest_segment),
    })
}

/// The length of the log and the snapshots.
pub(super) fn data_bytes<D: Disk>(disk: &D, layout: &Layout) -> io::Result<u64> {
    Ok(bytes_in(disk, &layout.log)? + bytes_in(disk, &layout.snapshots)?)
}

/// The length of the files in a directory, without the damaged ones, which the node never removes.
fn bytes_in<D: Disk>(disk: &D, directory: &Path) -> io::Result<u64> {
    let names = match disk.list(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed?,
    };
    let mut bytes = 0;
    for name in names.iter().filter(|name| !name.ends_with(BAD) && *name != LOST_AND_FOUND) {
        bytes += disk.open(&directory.join(name), Access::Read)?.length()?;
    }
    Ok(bytes)
}

fn longest_segment_of_volume(capacity: u64) -> u64 {
    1 << (capacity / SEGMENTS_OF_VOLUME).max(FIRST_SEGMENT_BYTES).ilog2()
}

/// The length of the next segment of a log. A small cluster takes little space on the disk, and a
/// busy one soon rotates rarely.
pub(super) fn segment_bytes_of_log(log_bytes: u64) -> u64 {
    let log_bytes = log_bytes.next_power_of_two();
    log_bytes.clamp(FIRST_SEGMENT_BYTES, USUAL_SEGMENT_BYTES).max(log_bytes / SEGMENTS_OF_LONG_LOG)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_grow_with_the_log_and_stay_a_small_part_of_it_and_of_the_volume() {
        let of_log = |mebibytes: u64| segment_bytes_of_log(mebibytes << 20) >> 20;
        assert_eq!([0, 5, 32, 512, 513, 4096].map(of_log), [4, 8, 32, 32, 64, 256]);
        let of_volume = |mebibytes: u64| longest_segment_of_volume(mebibytes << 20) >> 20;
        assert_eq!([0, 255, 256, 768, 2048].map(of_volume), [4, 4, 8, 16, 64]);
    }
}
