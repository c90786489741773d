//! Finds the intact parts of a damaged segment, and the gaps between them.

use std::collections::VecDeque;

use raft_model::{Index, LogId};

use crate::hard_state::Record;
use crate::layout::{Layout, parse_segment_name};
use crate::listing::{Listing, SegmentFile};
use crate::log_map::{BlockPlace, LogMap};
use crate::recover::Hole;
use crate::scan::{SegmentScan, Window, scan_past_damage};
use crate::segment::{BLOCK_ALIGNMENT, FIRST_BLOCK, SegmentHead};
use crate::{Access, Disk, StorageError};

/// What the new segment will be made of.
#[derive(Debug)]
pub(super) struct Remains {
    /// The head of the new segment. Salt and length will change.
    pub(super) head: SegmentHead,
    /// The name of the old file, if it exists.
    pub(super) name: Option<String>,
    /// Blocks before this offset are already in the map of the damaged log.
    pub(super) known_until: u64,
    pub(super) parts: VecDeque<SegmentPart>,
    /// Whether something is lost after the last part, and it isn't known what.
    pub(super) end_is_lost: bool,
}

#[derive(Debug)]
pub(super) enum SegmentPart {
    /// A block of the old segment.
    Block(BlockPlace),
    /// A gap. The log continues after this entry.
    Until(LogId),
}

/// No disk causes such damage, so nothing may be repaired.
#[derive(Clone, Copy, Debug)]
pub(super) struct NotRepairable;

/// Looks for the intact parts of the damaged segment. `map` is the log up to the damage. `None` if
/// the segment can't be repaired from parts.
pub(super) fn look<D: Disk>(
    disk: &D,
    layout: &Layout,
    record: &Record,
    map: &LogMap,
    hole: &Hole,
) -> Result<Result<Option<Remains>, NotRepairable>, StorageError> {
    let heads = Listing::read(disk, layout, Access::ReadDevice)?.segments;
    let later: Vec<&SegmentFile> =
        heads.iter().filter(|next| next.ordinal > hole.ordinal).collect();
    match (hole.head, &hole.name) {
        (Some(head), Some(name)) => {
            let next = later.first().filter(|next| next.ordinal == hole.ordinal + 1);
            let reaches = next.and_then(|next| next.head.ok()).map(|head| head.before);
            let look = Look { disk, layout, record, head, reaches, is_last: later.is_empty() };
            look.read(name, map)
        }
        _ => Ok(Ok(headless(record, map, hole, &later))),
    }
}

/// What replaces a segment that is missing, or whose head is bad, so that none of its blocks can be
/// recognised.
fn headless(record: &Record, map: &LogMap, hole: &Hole, later: &[&SegmentFile]) -> Option<Remains> {
    let until = later.iter().find_map(|next| next.head.ok())?.before;
    let before_it = map.segments().back()?.head;
    // An existing file keeps its name, so that one rename replaces it.
    let first = hole.name.as_deref().and_then(parse_segment_name).map(|(_, first)| first);
    let before = match first {
        Some(first) if first > Index(0) => map.id_at(first.previous())?,
        _ => map.last(),
    };
    if before_it.ordinal + 1 != hole.ordinal || before_it.identity.node != record.identity.node {
        return None;
    }
    let head = SegmentHead {
        ordinal: hole.ordinal,
        before,
        alignment: BLOCK_ALIGNMENT,
        reset: false,
        ..before_it
    };
    // If the previous segment was repaired, it may contain entries that belong to this one, because
    // nothing named its end. So the log is first cut back to `before`.
    let parts = VecDeque::from([SegmentPart::Until(before), SegmentPart::Until(until)]);
    let name = hole.name.clone();
    Some(Remains { head, name, known_until: 0, parts, end_is_lost: false })
}

struct Look<'a, D: Disk> {
    disk: &'a D,
    layout: &'a Layout,
    record: &'a Record,
    head: SegmentHead,
    /// The last entry of this segment, as the next segment's head names it.
    reaches: Option<LogId>,
    is_last: bool,
}

impl<D: Disk> Look<'_, D> {
    fn read(
        &self,
        name: &str,
        map: &LogMap,
    ) -> Result<Result<Option<Remains>, NotRepairable>, StorageError> {
        let path = self.layout.log.join(name);
        let file = self.disk.open(&path, Access::ReadDevice);
        let file = file.map_err(StorageError::disk("open", &path))?;
        let mut window = Window::new(&file, path)?;
        let mut scans = scan_past_damage(&mut window, &self.head)?;
        let mut parts = VecDeque::new();
        for scan in &mut scans {
            for block in scan.blocks.drain(..) {
                if block.place.check_term(self.record.hard_state.term).is_err() {
                    return Ok(Err(NotRepairable));
                }
                parts.push_back(SegmentPart::Block(block.place));
            }
            if let Some(next) = scan.resumes {
                push_until(&mut parts, next.before);
            }
        }
        if let Some(id) = self.reaches {
            cut_after(&mut parts, id, map);
        }
        let is_short = self.head.check_length(window.length()).is_err();
        let floor = self.record.floor;
        let is_end_lost = |scan: &SegmentScan| is_short || scan.is_end_lost(&self.head, floor);
        let end_is_lost = self.is_last && scans.last().is_some_and(is_end_lost);
        let (head, name) = (self.head, Some(name.to_owned()));
        // What comes before the first gap is already in the map.
        let known_until = scans.first().map_or(FIRST_BLOCK, |scan| scan.end);
        Ok(Ok(Some(Remains { head, name, known_until, parts, end_is_lost })))
    }
}

/// Adds a gap that ends with `id`, the entry that the next good block follows.
fn push_until(parts: &mut VecDeque<SegmentPart>, id: LogId) {
    if let Some(SegmentPart::Until(before)) = parts.back_mut() {
        *before = id;
        return;
    }
    parts.push_back(SegmentPart::Until(id));
}

/// Removes the parts after the last block that ends with `id`, where the segment ended according to
/// the next head.
fn cut_after(parts: &mut VecDeque<SegmentPart>, id: LogId, map: &LogMap) {
    let ends = |part: &SegmentPart| matches!(part, SegmentPart::Block(place) if place.last == id);
    match parts.iter().rposition(ends) {
        Some(at) => parts.truncate(at + 1),
        None if parts.is_empty() && map.last() == id => {}
        None => push_until(parts, id),
    }
}
