//! The in-memory index of where log entries are on disk. Recovery builds it, the log thread updates
//! it, and the file thread uses it to read entries.
//!
//! A segment file is identified by its ordinal and holds *blocks*, one per group commit. Each
//! segment and block names the entry that it follows (`prev`), and a block replaces any entries
//! after that one.

use std::collections::VecDeque;

use raft_model::{Index, LogId, Term, TermRun};

use super::block::BlockHeader;
use super::segment::{FIRST_BLOCK_OFFSET, SegmentHeader};

/// An extent is closed once it reaches this size. Reads always fetch whole extents.
pub(super) const EXTENT_BYTES: u64 = 65_536;

/// Consecutive entries that are stored contiguously in one segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Extent {
    pub(crate) first: Index,
    pub(crate) last: Index,
    pub(crate) ordinal: u64,
    /// The file offset of the extent, which is at a block header or at an entry.
    pub(crate) offset: u64,
    /// The end offset of the last entry. After a truncation, it still includes the removed entries.
    pub(crate) end: u64,
    /// Whether the extent starts at a block header. If so, it may span several blocks; otherwise it
    /// ends within its block.
    pub(super) starts_block: bool,
    pub(crate) ends_block: bool,
    /// Whether the log was truncated within this extent, which then can't be extended.
    pub(crate) is_truncated: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentInfo {
    pub(crate) header: SegmentHeader,
    /// The file offset at which the segment's last block ends.
    pub(crate) end: u64,
    /// The lowest `prev` index in the segment header or in any of the segment's blocks.
    pub(super) min_prev_index: Index,
}

/// How many segments can be removed from the start of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RemovableSegments {
    /// The lengths of the segment prefixes that can be removed, in ascending order.
    prefix_lengths: Vec<usize>,
}

impl RemovableSegments {
    pub(crate) fn total(&self) -> usize {
        self.prefix_lengths.last().copied().unwrap_or(0)
    }

    /// The length of the shortest removable prefix with at least `min_count` segments, or the total
    /// if there is no such prefix.
    pub(crate) fn batch_size(&self, min_count: usize) -> usize {
        self.prefix_lengths
            .iter()
            .copied()
            .find(|count| *count >= min_count)
            .unwrap_or(self.total())
    }
}

/// The position and entry range of one block, as input for the map.
#[derive(Clone, Debug)]
pub(crate) struct BlockLocation {
    pub(crate) header: BlockHeader,
    /// The last entry of the log after the block.
    pub(crate) last: LogId,
    /// The terms of the block's entries, each with its first index. Empty if there are no entries.
    pub(crate) runs: Vec<TermRun>,
    pub(crate) extents: Vec<Extent>,
}

impl BlockLocation {
    /// Checks that the block's term doesn't exceed the hard state's. A node persists a term before
    /// it writes entries of that term.
    pub(crate) fn check_term(&self, hard_state_term: Term) -> Result<(), String> {
        let block_term = self.last.term;
        if block_term > hard_state_term {
            return Err(format!(
                "the block reaches term {block_term}, above the hard state's {hard_state_term}"
            ));
        }
        Ok(())
    }
}

/// The locations of all entries and segments. The default is an empty log that starts at
/// `LogId::ORIGIN`.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogMap {
    /// The entry that precedes the first entry of the log.
    base: LogId,
    last: LogId,
    /// The terms of the log's entries, each with its first index.
    runs: Vec<TermRun>,
    extents: VecDeque<Extent>,
    segments: VecDeque<SegmentInfo>,
}

impl LogMap {
    /// An empty log that starts after `base`.
    pub(crate) fn new(base: LogId) -> LogMap {
        LogMap { base, last: base, ..LogMap::default() }
    }

    pub(crate) fn base(&self) -> LogId {
        self.base
    }

    pub(crate) fn last(&self) -> LogId {
        self.last
    }

    pub(crate) fn runs(&self) -> &[TermRun] {
        &self.runs
    }

    pub(crate) fn segments(&self) -> &VecDeque<SegmentInfo> {
        &self.segments
    }

    /// The total length of all segments up to the end of their last blocks.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.end).sum()
    }

    /// Like [`LogMap::total_bytes`], but with the unused ends of the finished segments.
    pub(crate) fn occupied_bytes(&self) -> u64 {
        let finished = self.segments.iter().rev().skip(1);
        let finished_bytes: u64 = finished.map(|segment| segment.header.file_bytes).sum();
        finished_bytes + self.segments.back().map_or(0, |open| open.end)
    }

    /// Whether the log contains this entry, or starts directly after it.
    pub(crate) fn contains(&self, id: LogId) -> bool {
        id == self.base || self.term_at(id.index) == Some(id.term)
    }

    /// The id of the entry at `index`, if the log holds it.
    pub(crate) fn id_at(&self, index: Index) -> Option<LogId> {
        if index == self.base.index {
            Some(self.base)
        } else {
            self.term_at(index).map(|term| LogId { term, index })
        }
    }

    fn term_at(&self, index: Index) -> Option<Term> {
        if index <= self.base.index || index > self.last.index {
            return None;
        }
        let run_count = self.runs.partition_point(|run| run.first <= index);
        Some(self.runs[run_count.checked_sub(1)?].term)
    }

    /// Adds a segment at the end. It replaces the last one if that has the same ordinal.
    pub(crate) fn add_segment(&mut self, header: SegmentHeader) {
        if self.segments.back().is_some_and(|last| last.header.ordinal == header.ordinal) {
            self.segments.pop_back();
        }
        let min_prev_index = header.prev.index;
        self.segments.push_back(SegmentInfo { header, end: FIRST_BLOCK_OFFSET, min_prev_index });
    }

    /// Adds a block to the last segment. Returns `false` and changes nothing if the log doesn't
    /// hold the entry that the block follows.
    pub(crate) fn add_block(&mut self, block: &BlockLocation) -> bool {
        let prev = block.header.prev;
        // The block overwrites entries of a segment that has since been removed.
        if prev.index < self.base.index
            && self.segments.front().is_some_and(|first| first.header.continues_log())
        {
            self.rebase(prev);
        }
        if !self.contains(prev) {
            return false;
        }
        self.truncate_after(prev);
        for run in &block.runs {
            if self.runs.last().is_none_or(|last| last.term != run.term) {
                self.runs.push(*run);
            }
        }
        for extent in &block.extents {
            self.add_extent(*extent);
        }
        self.last = block.last;
        let segment = self.segments.back_mut().expect("a block lies in a segment");
        segment.end = block.header.end();
        segment.min_prev_index = segment.min_prev_index.min(prev.index);
        true
    }

    /// Empties the log, which now starts after `base`. The segments stay.
    fn rebase(&mut self, base: LogId) {
        self.base = base;
        self.last = base;
        self.runs.clear();
        self.extents.clear();
    }

    /// Removes the entries after `keep`, which must be in the log.
    fn truncate_after(&mut self, keep: LogId) {
        if keep == self.last {
            return;
        }
        self.runs.retain(|run| run.first <= keep.index);
        while let Some(extent) = self.extents.back_mut() {
            if extent.last <= keep.index {
                break;
            }
            if extent.first > keep.index {
                self.extents.pop_back();
                continue;
            }
            extent.last = keep.index;
            extent.is_truncated = true;
            break;
        }
        self.last = keep;
    }

    /// Appends `extent`, or merges it into the last extent if that consists of whole blocks, is
    /// adjacent in the same segment, and stays within `EXTENT_BYTES`.
    fn add_extent(&mut self, extent: Extent) {
        if let Some(tail) = self.extents.back_mut()
            && tail.starts_block
            && tail.ends_block
            && !tail.is_truncated
            && extent.starts_block
            && tail.ordinal == extent.ordinal
            && tail.last.0 + 1 == extent.first.0
            && extent.end - tail.offset <= EXTENT_BYTES
            && self.segments.back().is_some_and(|segment| {
                // The new extent directly follows the last one.
                segment.end == tail.end && segment.header.align_up(tail.end) == extent.offset
            })
        {
            tail.last = extent.last;
            tail.end = extent.end;
            tail.ends_block = extent.ends_block;
            return;
        }
        self.extents.push_back(extent);
    }

    /// Returns up to `limit` extents with the entries in `first..=last`, or none if the log doesn't
    /// contain `first`.
    pub(crate) fn extents_from(&self, first: Index, last: Index, limit: usize) -> Vec<Extent> {
        let start = self.extents.partition_point(|extent| extent.last < first);
        if self.extents.get(start).is_none_or(|extent| extent.first > first) {
            return Vec::new();
        }
        let in_range = self.extents.iter().skip(start).take_while(|extent| extent.first <= last);
        in_range.take(limit).copied().collect()
    }

    pub(crate) fn segment_header(&self, ordinal: u64) -> Option<SegmentHeader> {
        let position = self.segments.partition_point(|segment| segment.header.ordinal < ordinal);
        let segment = self.segments.get(position)?;
        (segment.header.ordinal == ordinal).then_some(segment.header)
    }

    /// Determines how many leading segments can be removed if the entries up to `through` aren't
    /// needed. Segments with entries above `retain_after` are kept as long as the log fits in
    /// `max_bytes`.
    ///
    /// After the removal, the log starts after the `prev` entry of the first remaining segment, so
    /// no remaining block may build on an earlier entry. A block that overwrites entries can reach
    /// back across segments in this way.
    pub(crate) fn removable_segments(
        &self,
        through: Index,
        retain_after: Index,
        max_bytes: u64,
    ) -> RemovableSegments {
        let (mut min_prev_index, mut bytes) = (Index(u64::MAX), 0);
        // Each candidate is (segments removed, new base index, remaining bytes).
        let mut candidates = Vec::new();
        for (count, segment) in self.segments.iter().enumerate().skip(1).rev() {
            min_prev_index = min_prev_index.min(segment.min_prev_index);
            bytes += segment.end;
            let prev = segment.header.prev;
            if prev.index <= through && min_prev_index >= prev.index && self.contains(prev) {
                candidates.push((count, prev.index, bytes));
            }
        }
        candidates.reverse();
        // Remove all that `retain_after` allows, and more only while the log exceeds `max_bytes`.
        let unretained_count = candidates.partition_point(|(_, prev, _)| *prev <= retain_after);
        let remaining_bytes =
            unretained_count.checked_sub(1).map_or(self.total_bytes(), |last| candidates[last].2);
        let mut end = unretained_count;
        if remaining_bytes > max_bytes {
            let first_fit = candidates[unretained_count..]
                .iter()
                .position(|(_, _, remaining_bytes)| *remaining_bytes <= max_bytes);
            end = first_fit.map_or(candidates.len(), |position| unretained_count + position + 1);
        }
        RemovableSegments {
            prefix_lengths: candidates[..end].iter().map(|(count, _, _)| *count).collect(),
        }
    }

    /// The earliest entry after which the log can start without the segment `ordinal`. `None` if it
    /// can't before another segment exists.
    pub(crate) fn first_base_after(&self, ordinal: u64) -> Option<Index> {
        let removable = self.removable_segments(Index(u64::MAX), Index(u64::MAX), u64::MAX);
        let is_later = |count: &usize| self.segments[*count].header.ordinal > ordinal;
        let count = removable.prefix_lengths.into_iter().find(is_later)?;
        Some(self.segments[count].header.prev.index)
    }

    /// Removes the first `count` segments from the map and returns their headers. The log then
    /// starts after the `prev` entry of the first remaining segment.
    pub(crate) fn remove_first_segments(&mut self, count: usize) -> Vec<SegmentHeader> {
        let removed: Vec<SegmentHeader> =
            self.segments.drain(..count).map(|segment| segment.header).collect();
        if removed.is_empty() {
            return removed;
        }
        let next = self.segments.front().expect("the open segment is never removed");
        self.base = next.header.prev;
        let ordinal = next.header.ordinal;
        while self.extents.front().is_some_and(|extent| extent.ordinal < ordinal) {
            self.extents.pop_front();
        }
        let first = self.base.index + 1;
        let started_runs = self.runs.partition_point(|run| run.first <= first);
        self.runs.drain(..started_runs.saturating_sub(1));
        if let Some(run) = self.runs.first_mut() {
            run.first = run.first.max(first);
        }
        if self.last.index < first {
            self.runs.clear();
        }
        removed
    }
}

/// Divides the entries of one block into extents.
#[derive(Debug)]
pub(super) struct ExtentBuilder {
    ordinal: u64,
    extents: Vec<Extent>,
    current: Option<Extent>,
    /// The offset of the block header, until the first extent takes it as its start.
    header_offset: Option<u64>,
}

impl ExtentBuilder {
    pub(crate) fn new(ordinal: u64, header: &BlockHeader) -> ExtentBuilder {
        ExtentBuilder::with_buffer(Vec::new(), ordinal, header)
    }

    /// Like `new`, but reuses the allocation of `extents`.
    pub(super) fn with_buffer(
        mut extents: Vec<Extent>,
        ordinal: u64,
        header: &BlockHeader,
    ) -> ExtentBuilder {
        extents.clear();
        ExtentBuilder { ordinal, extents, current: None, header_offset: Some(header.offset) }
    }

    /// Adds the entries `first..=last`, which occupy the bytes `offset..end`.
    pub(crate) fn push(&mut self, first: Index, last: Index, offset: u64, end: u64) {
        let extent = self.current.get_or_insert_with(|| {
            let header_offset = self.header_offset.take();
            let offset = header_offset.unwrap_or(offset);
            let (ordinal, starts_block) = (self.ordinal, header_offset.is_some());
            Extent {
                first,
                last,
                ordinal,
                offset,
                end,
                starts_block,
                ends_block: false,
                is_truncated: false,
            }
        });
        extent.last = last;
        extent.end = end;
        if extent.end - extent.offset >= EXTENT_BYTES {
            self.extents.extend(self.current.take());
        }
    }

    pub(crate) fn finish(mut self) -> Vec<Extent> {
        self.extents.extend(self.current);
        if let Some(last) = self.extents.last_mut() {
            last.ends_block = true;
        }
        self.extents
    }
}
