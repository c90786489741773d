//! Finds the intact parts of a corrupt log segment, and the gaps between them.
//!
//! A segment consists of a header and *blocks* of entries. Its `ordinal` is its sequence number.
//! The `prev` of a segment or block is the entry that it follows, which reveals where a gap before
//! it ends.

use std::collections::VecDeque;

use raft_model::{Index, LogId};

use crate::directory::layout::{DirectoryLayout, parse_segment_name};
use crate::log::listing::{LogListing, SegmentFile};
use crate::log::map::{BlockLocation, LogMap};
use crate::log::scan::{ReadWindow, SegmentScan, scan_past_corruption};
use crate::log::segment::{BLOCK_ALIGNMENT, FIRST_BLOCK_OFFSET, SegmentHeader};
use crate::metadata::hard_state::HardStateRecord;
use crate::startup::log_recovery::LostSegment;
use crate::{AccessMode, Disk, StorageError};

/// The intact blocks and the gaps of a corrupt segment, from which its replacement is built.
#[derive(Debug)]
pub(super) struct SalvagedSegment {
    /// The header of the new segment. Salt and length will change.
    pub(super) header: SegmentHeader,
    /// The name of the old file, if it exists.
    pub(super) name: Option<String>,
    /// Blocks before this offset precede the corruption, so they are already in the `LogMap`.
    pub(super) indexed_end: u64,
    pub(super) parts: VecDeque<SegmentPart>,
    /// Whether an unknown amount of data is lost after the last part.
    pub(super) is_tail_lost: bool,
}

#[derive(Debug)]
pub(super) enum SegmentPart {
    /// A block of the old segment.
    Block(BlockLocation),
    /// A gap that ends with this entry.
    GapUntil(LogId),
}

/// The corruption can't have been caused by a disk fault, so it must not be repaired.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnrepairableError;

/// Finds the intact parts of the corrupt segment `lost`. `map` indexes the log up to the
/// corruption. Returns `None` if the segment can't be rebuilt from parts.
pub(super) fn salvage_segment<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    record: &HardStateRecord,
    map: &LogMap,
    lost: &LostSegment,
) -> Result<Result<Option<SalvagedSegment>, UnrepairableError>, StorageError> {
    let segments = LogListing::read(disk, layout, AccessMode::ReadDirect)?.segments;
    let later_segments: Vec<&SegmentFile> =
        segments.iter().filter(|next| next.ordinal > lost.ordinal).collect();
    match (lost.header, &lost.name) {
        (Some(header), Some(name)) => {
            let next = later_segments.first().filter(|next| next.ordinal == lost.ordinal + 1);
            let expected_last = next.and_then(|next| next.header.ok()).map(|header| header.prev);
            let salvager = SegmentSalvager {
                disk,
                layout,
                record,
                header,
                expected_last,
                is_last_segment: later_segments.is_empty(),
            };
            salvager.salvage(name, map)
        }
        _ => Ok(Ok(rebuild_without_header(record, map, lost, &later_segments))),
    }
}

/// Plans the replacement for a segment that is missing, or whose blocks can't be recognized because
/// its header is invalid.
fn rebuild_without_header(
    record: &HardStateRecord,
    map: &LogMap,
    lost: &LostSegment,
    later_segments: &[&SegmentFile],
) -> Option<SalvagedSegment> {
    let gap_end = later_segments.iter().find_map(|next| next.header.ok())?.prev;
    let prev_header = map.segments().back()?.header;
    // An existing file keeps its name, so that one rename replaces it.
    let first = lost.name.as_deref().and_then(parse_segment_name).map(|(_, first)| first);
    let prev = match first {
        Some(first) if first > Index(0) => map.id_at(first.previous())?,
        _ => map.last(),
    };
    if prev_header.ordinal + 1 != lost.ordinal || prev_header.identity.node != record.identity.node
    {
        return None;
    }
    let header = SegmentHeader {
        ordinal: lost.ordinal,
        prev,
        alignment: BLOCK_ALIGNMENT,
        reset: false,
        ..prev_header
    };
    // If the previous segment was repaired while its end was unknown, it may contain entries that
    // belong to this one. The log is therefore first truncated back to `prev`.
    let parts = VecDeque::from([SegmentPart::GapUntil(prev), SegmentPart::GapUntil(gap_end)]);
    let name = lost.name.clone();
    Some(SalvagedSegment { header, name, indexed_end: 0, parts, is_tail_lost: false })
}

struct SegmentSalvager<'a, D: Disk> {
    disk: &'a D,
    layout: &'a DirectoryLayout,
    record: &'a HardStateRecord,
    header: SegmentHeader,
    /// The last entry of this segment, according to the next segment's header.
    expected_last: Option<LogId>,
    is_last_segment: bool,
}

impl<D: Disk> SegmentSalvager<'_, D> {
    fn salvage(
        &self,
        name: &str,
        map: &LogMap,
    ) -> Result<Result<Option<SalvagedSegment>, UnrepairableError>, StorageError> {
        let path = self.layout.log.join(name);
        let file = self.disk.open(&path, AccessMode::ReadDirect);
        let file = file.map_err(StorageError::disk("open", &path))?;
        let mut window = ReadWindow::new(&file, path)?;
        // There is one scan for each run of intact blocks.
        let mut scans = scan_past_corruption(&mut window, &self.header)?;
        let mut parts = VecDeque::new();
        for scan in &mut scans {
            for block in scan.blocks.drain(..) {
                // A node persists a term before it writes entries of that term, so an intact block
                // can't be ahead of the hard state.
                if block.location.check_term(self.record.hard_state.term).is_err() {
                    return Ok(Err(UnrepairableError));
                }
                parts.push_back(SegmentPart::Block(block.location));
            }
            if let Some(next) = scan.next_header {
                push_gap(&mut parts, next.prev);
            }
        }
        if let Some(id) = self.expected_last {
            end_parts_at(&mut parts, id, map);
        }
        let is_truncated = self.header.check_length(window.length()).is_err();
        let durable_floor = self.record.floor;
        let has_lost_tail =
            |scan: &SegmentScan| is_truncated || scan.is_tail_lost(&self.header, durable_floor);
        let is_tail_lost = self.is_last_segment && scans.last().is_some_and(has_lost_tail);
        let (header, name) = (self.header, Some(name.to_owned()));
        // The blocks before the first gap are already in the map.
        let indexed_end = scans.first().map_or(FIRST_BLOCK_OFFSET, |scan| scan.end);
        Ok(Ok(Some(SalvagedSegment { header, name, indexed_end, parts, is_tail_lost })))
    }
}

/// Adds a gap that ends with `id`, the entry that the next valid block follows.
fn push_gap(parts: &mut VecDeque<SegmentPart>, id: LogId) {
    if let Some(SegmentPart::GapUntil(gap_end)) = parts.back_mut() {
        *gap_end = id;
        return;
    }
    parts.push_back(SegmentPart::GapUntil(id));
}

/// Makes the parts end with `id`, the segment's last entry according to the next header. Removes
/// the parts after the last block that ends with `id`, or adds a gap if that entry is missing.
fn end_parts_at(parts: &mut VecDeque<SegmentPart>, id: LogId, map: &LogMap) {
    let ends_at_id =
        |part: &SegmentPart| matches!(part, SegmentPart::Block(location) if location.last == id);
    match parts.iter().rposition(ends_at_id) {
        Some(position) => parts.truncate(position + 1),
        None if parts.is_empty() && map.last() == id => {}
        None => push_gap(parts, id),
    }
}
