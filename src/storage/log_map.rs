//! Where the entries of the log are on disk. Recovery makes this map, the log thread updates it,
//! and the file thread reads entries with its help.

use std::collections::VecDeque;

use raft_model::{Index, LogId, Term, TermRun};

use super::block::BlockHead;
use super::segment::{FIRST_BLOCK, SegmentHead};

/// An extent is closed once its entries take this many bytes. A read always takes whole extents.
pub(super) const EXTENT_BYTES: u64 = 65_536;

/// Consecutive entries that lie next to each other in one segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Extent {
    pub(super) first: Index,
    pub(super) last: Index,
    pub(super) ordinal: u64,
    /// Where the extent begins: at the head of a block or at an entry.
    pub(super) offset: u64,
    /// Where its last entry ends. After a cut this is still the end of the removed entries.
    pub(super) end: u64,
    /// Whether it begins at the head of a block. It may then contain several whole blocks;
    /// otherwise it ends within its block.
    pub(super) at_head: bool,
    pub(super) ends_block: bool,
    /// Whether the log was cut within this extent. Nothing may be added to it then.
    pub(super) cut: bool,
}

/// What the map knows about one segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SegmentPlace {
    pub(super) head: SegmentHead,
    pub(super) end: u64,
    /// The lowest index after which its head or one of its blocks continues the log.
    pub(super) lowest_before: Index,
}

/// How many segments can be removed from the beginning of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Removable {
    /// Each number of segments that can be removed together, in ascending order.
    counts: Vec<usize>,
}

impl Removable {
    /// The number of all removable segments.
    pub(super) fn all(&self) -> usize {
        self.counts.last().copied().unwrap_or(0)
    }

    /// The lowest number of segments that is at least `few` and can be removed together. If there
    /// is none, all removable ones.
    pub(super) fn at_once(&self, few: usize) -> usize {
        self.counts.iter().copied().find(|count| *count >= few).unwrap_or(self.all())
    }
}

/// A block, as it is added to the map.
#[derive(Clone, Debug)]
pub(super) struct BlockPlace {
    pub(super) head: BlockHead,
    /// The last entry of the log after the block.
    pub(super) last: LogId,
    /// The terms of its entries, each with its first index. Empty without entries.
    pub(super) runs: Vec<TermRun>,
    pub(super) extents: Vec<Extent>,
}

impl BlockPlace {
    /// A node stores a term in its hard state before it writes entries of that term.
    pub(super) fn check_term(&self, stored: Term) -> Result<(), String> {
        let found = self.last.term;
        if found > stored {
            return Err(format!("the block reaches term {found}, above the hard state's {stored}"));
        }
        Ok(())
    }
}

/// The places of all entries and segments. The default is an empty log that begins at the origin.
#[derive(Clone, Debug, Default)]
pub(super) struct LogMap {
    base: LogId,
    last: LogId,
    runs: Vec<TermRun>,
    extents: VecDeque<Extent>,
    segments: VecDeque<SegmentPlace>,
}

impl LogMap {
    /// An empty log that begins after `base`.
    pub(super) fn new(base: LogId) -> LogMap {
        LogMap { base, last: base, ..LogMap::default() }
    }

    pub(super) fn base(&self) -> LogId {
        self.base
    }

    pub(super) fn last(&self) -> LogId {
        self.last
    }

    pub(super) fn runs(&self) -> &[TermRun] {
        &self.runs
    }

    pub(super) fn segments(&self) -> &VecDeque<SegmentPlace> {
        &self.segments
    }

    /// The total length of all segments up to the end of their last blocks.
    pub(super) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.end).sum()
    }

    /// Whether the log contains this entry, or begins directly after it.
    pub(super) fn holds(&self, id: LogId) -> bool {
        id == self.base || self.term_at(id.index) == Some(id.term)
    }

    /// The id of the entry at `index`, if the log holds it.
    pub(super) fn id_at(&self, index: Index) -> Option<LogId> {
        match index == self.base.index {
            true => Some(self.base),
            false => self.term_at(index).map(|term| LogId { term, index }),
        }
    }

    fn term_at(&self, index: Index) -> Option<Term> {
        if index <= self.base.index || index > self.last.index {
            return None;
        }
        let after = self.runs.partition_point(|run| run.first <= index);
        Some(self.runs[after.checked_sub(1)?].term)
    }

    /// Adds a segment at the end. It replaces the last one if that has the same ordinal.
    pub(super) fn add_segment(&mut self, head: SegmentHead) {
        if self.segments.back().is_some_and(|last| last.head.ordinal == head.ordinal) {
            self.segments.pop_back();
        }
        let lowest_before = head.before.index;
        self.segments.push_back(SegmentPlace { head, end: FIRST_BLOCK, lowest_before });
    }

    /// Adds a block to the last segment. Returns `false` and changes nothing if the log doesn't
    /// hold the entry that the block follows.
    pub(super) fn add_block(&mut self, block: &BlockPlace) -> bool {
        let before = block.head.before;
        if before.index < self.base.index
            && self.segments.front().is_some_and(|first| first.head.continues_log())
        {
            self.rebase(before);
        }
        if !self.holds(before) {
            return false;
        }
        self.cut(before);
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
        segment.end = block.head.end();
        segment.lowest_before = segment.lowest_before.min(before.index);
        true
    }

    /// Empties the log, which now begins after `base`. The segments stay.
    fn rebase(&mut self, base: LogId) {
        self.base = base;
        self.last = base;
        self.runs.clear();
        self.extents.clear();
    }

    /// Removes the entries after `keep`, which must be in the log.
    fn cut(&mut self, keep: LogId) {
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
            extent.cut = true;
            break;
        }
        self.last = keep;
    }

    fn add_extent(&mut self, extent: Extent) {
        if let Some(last) = self.extents.back_mut()
            && last.at_head
            && last.ends_block
            && !last.cut
            && extent.at_head
            && last.ordinal == extent.ordinal
            && last.last.0 + 1 == extent.first.0
            && extent.end - last.offset <= EXTENT_BYTES
            && self.segments.back().is_some_and(|segment| {
                // The new extent directly follows the last one.
                segment.end == last.end && segment.head.aligned(last.end) == extent.offset
            })
        {
            last.last = extent.last;
            last.end = extent.end;
            last.ends_block = extent.ends_block;
            return;
        }
        self.extents.push_back(extent);
    }

    /// The extents with the entries from `first` to `last`, at most `limit` of them. Empty if the
    /// log doesn't hold `first`.
    pub(super) fn extents_from(&self, first: Index, last: Index, limit: usize) -> Vec<Extent> {
        let from = self.extents.partition_point(|extent| extent.last < first);
        if self.extents.get(from).is_none_or(|extent| extent.first > first) {
            return Vec::new();
        }
        let wanted = self.extents.iter().skip(from).take_while(|extent| extent.first <= last);
        wanted.take(limit).copied().collect()
    }

    pub(super) fn head(&self, ordinal: u64) -> Option<SegmentHead> {
        let at = self.segments.partition_point(|segment| segment.head.ordinal < ordinal);
        let segment = self.segments.get(at)?;
        (segment.head.ordinal == ordinal).then_some(segment.head)
    }

    /// How many segments can be removed from the beginning if the entries up to `through` aren't
    /// needed. Segments with entries above `wanted` stay while the log takes at most `max_bytes`
    /// with them.
    ///
    /// The log then begins after the entry that the head of the next segment names. So no later
    /// block may follow an entry before that one. Blocks that replace entries can do so across
    /// segments.
    pub(super) fn removable(&self, through: Index, wanted: Index, max_bytes: u64) -> Removable {
        let (mut lowest, mut bytes) = (Index(u64::MAX), 0);
        let mut places = Vec::new();
        for (count, segment) in self.segments.iter().enumerate().skip(1).rev() {
            lowest = lowest.min(segment.lowest_before);
            bytes += segment.end;
            let before = segment.head.before;
            if before.index <= through && lowest >= before.index && self.holds(before) {
                places.push((count, before.index, bytes));
            }
        }
        places.reverse();
        let unwanted = places.partition_point(|(_, before, _)| *before <= wanted);
        let left = unwanted.checked_sub(1).map_or(self.bytes(), |last| places[last].2);
        let mut end = unwanted;
        if left > max_bytes {
            let fits = places[unwanted..].iter().position(|(_, _, left)| *left <= max_bytes);
            end = fits.map_or(places.len(), |at| unwanted + at + 1);
        }
        Removable { counts: places[..end].iter().map(|(count, _, _)| *count).collect() }
    }

    /// Removes the first `count` segments from the map and returns their heads. The log then begins
    /// after the entry that the head of the next segment names.
    pub(super) fn remove_first_segments(&mut self, count: usize) -> Vec<SegmentHead> {
        let removed: Vec<SegmentHead> =
            self.segments.drain(..count).map(|segment| segment.head).collect();
        if removed.is_empty() {
            return removed;
        }
        let next = self.segments.front().expect("the open segment is never removed");
        self.base = next.head.before;
        let ordinal = next.head.ordinal;
        while self.extents.front().is_some_and(|extent| extent.ordinal < ordinal) {
            self.extents.pop_front();
        }
        let first = self.base.index + 1;
        let under = self.runs.partition_point(|run| run.first <= first);
        self.runs.drain(..under.saturating_sub(1));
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
pub(super) struct ExtentCutter {
    ordinal: u64,
    extents: Vec<Extent>,
    open: Option<Extent>,
    next_at_head: Option<u64>,
}

impl ExtentCutter {
    pub(super) fn new(ordinal: u64, head: &BlockHead) -> ExtentCutter {
        ExtentCutter::into(Vec::new(), ordinal, head)
    }

    /// Reuses the memory of `extents`.
    pub(super) fn into(mut extents: Vec<Extent>, ordinal: u64, head: &BlockHead) -> ExtentCutter {
        extents.clear();
        ExtentCutter { ordinal, extents, open: None, next_at_head: Some(head.offset) }
    }

    /// Adds the entries that lie between `offset` and `end`.
    pub(super) fn push(&mut self, first: Index, last: Index, offset: u64, end: u64) {
        let extent = self.open.get_or_insert_with(|| {
            let head = self.next_at_head.take();
            let offset = head.unwrap_or(offset);
            let (ordinal, at_head) = (self.ordinal, head.is_some());
            Extent { first, last, ordinal, offset, end, at_head, ends_block: false, cut: false }
        });
        extent.last = last;
        extent.end = end;
        if extent.end - extent.offset >= EXTENT_BYTES {
            self.extents.extend(self.open.take());
        }
    }

    pub(super) fn finish(mut self) -> Vec<Extent> {
        self.extents.extend(self.open);
        if let Some(last) = self.extents.last_mut() {
            last.ends_block = true;
        }
        self.extents
    }
}
