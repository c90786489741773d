//! Reads the whole log and decides which parts of it count. Changes nothing.
//!
//! The rules are in `docs/file-formats.md`, under "What a start finds".

use std::ops::Range;
use std::path::PathBuf;

use raft_model::{BootstrapEntry, Configuration, Index, LogId, LogTime, PermissionEntries};

use super::hard_state::Record;
use super::layout::Layout;
use super::listing::{Listing, SegmentFile};
use super::log_map::LogMap;
use super::scan::{BlockFound, Meanwhile, NOTHING, SegmentScan, Window, scan, search_rest};
use super::segment::SegmentHead;
use super::{Access, Corruption, Disk, StorageError, TornTail, outline};

/// The contents of the log, up to the first damage.
#[derive(Debug, Default)]
pub(super) struct LogFound {
    pub(super) map: LogMap,
    /// The log time of the last entry, if it was read.
    pub(super) last_time: Option<LogTime>,
    pub(super) configurations: Vec<(Index, Configuration)>,
    pub(super) permissions: PermissionEntries,
    /// The bootstrap entry, if the log begins with it.
    pub(super) bootstrap: Option<BootstrapEntry>,
    /// The segments that were read, in order.
    pub(super) segments: Vec<SegmentRead>,
    /// Segments that a later one has voided, in order.
    pub(super) void: Vec<String>,
    /// Temporary files.
    pub(super) unfinished: Vec<String>,
    /// Names in the log's directory that don't belong there.
    pub(super) unknown: Vec<String>,
    pub(super) torn: Option<TornTail>,
    pub(super) damage: Option<Corruption>,
    /// The segment with the damage, if a disk can have caused it. Only such damage can be repaired.
    pub(super) hole: Option<Hole>,
    pub(super) bytes_read: u64,
}

/// A segment that is damaged or missing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Hole {
    pub(super) ordinal: u64,
    /// The name of the file, if it exists.
    pub(super) name: Option<String>,
    pub(super) head: Option<SegmentHead>,
}

#[derive(Clone, Debug)]
pub(super) struct SegmentRead {
    pub(super) name: String,
    pub(super) head: SegmentHead,
    pub(super) file_bytes: u64,
    /// The end of the last block that counts.
    pub(super) end: u64,
    /// The number of blocks that count.
    pub(super) blocks: u64,
}

/// Reads the log. `record` is the hard state of the same directory.
pub(super) fn read_log<D: Disk>(
    disk: &D,
    layout: &Layout,
    access: Access,
    record: &Record,
) -> Result<LogFound, StorageError> {
    LogReader::new(disk, layout, access, record).read()
}

/// Reads the log for a start, which trusts [outlines](outline). It calls `meanwhile` after each read of a MiB or less.
pub(super) fn read_log_while<D: Disk>(
    disk: &D,
    layout: &Layout,
    access: Access,
    record: &Record,
    meanwhile: &Meanwhile<'_>,
) -> Result<LogFound, StorageError> {
    LogReader { meanwhile, trusts_outlines: true, ..LogReader::new(disk, layout, access, record) }
        .read()
}

impl Hole {
    const fn missing(ordinal: u64) -> Hole {
        Hole { ordinal, name: None, head: None }
    }
}

impl SegmentFile {
    fn hole(&self) -> Option<Hole> {
        let (ordinal, name, head) = (self.ordinal, Some(self.name.clone()), self.head.ok());
        Some(Hole { ordinal, name, head })
    }
}

struct LogReader<'a, D: Disk> {
    disk: &'a D,
    layout: &'a Layout,
    access: Access,
    record: &'a Record,
    meanwhile: &'a Meanwhile<'a>,
    trusts_outlines: bool,
    found: LogFound,
}

/// The outer error is a failed read, the inner one is damage.
type OrDamage<T> = Result<Result<T, Corruption>, StorageError>;

impl<'a, D: Disk> LogReader<'a, D> {
    fn new(disk: &'a D, layout: &'a Layout, access: Access, record: &'a Record) -> Self {
        let found = LogFound::default();
        LogReader {
            disk,
            layout,
            access,
            record,
            meanwhile: NOTHING,
            trusts_outlines: false,
            found,
        }
    }

    fn read(mut self) -> Result<LogFound, StorageError> {
        let mut listing = Listing::read(self.disk, self.layout, self.access)?;
        self.found.void = listing.take_void();
        self.found.unfinished = listing.unfinished;
        self.found.unknown = listing.unknown;
        match self.segments(&listing.segments)? {
            Ok(()) => self.found.hole = None,
            Err(damage) => self.found.damage = Some(damage),
        }
        Ok(self.found)
    }

    fn open(&self, name: &str) -> Result<(D::File, PathBuf), StorageError> {
        let path = self.layout.log.join(name);
        let file = self.disk.open(&path, self.access).map_err(StorageError::disk("open", &path))?;
        Ok((file, path))
    }

    /// Reads all segments that count.
    fn segments(&mut self, segments: &[SegmentFile]) -> OrDamage<()> {
        let floor = self.record.floor;
        let Some(last) = segments.last() else {
            if floor.ordinal > 0 || self.record.identity.cluster.is_some() {
                self.found.hole = Some(Hole::missing(floor.ordinal));
                return Ok(Err(self.missing(floor.ordinal..floor.ordinal + 1, None)));
            }
            return Ok(Ok(()));
        };
        for (at, segment) in segments.iter().enumerate() {
            let next = segments.get(at + 1);
            let head = match self.check_head(segment, at == 0) {
                Ok(head) => head,
                Err(damage) => {
                    // A disk can damage a head, but it can't make one that belongs to another log.
                    self.found.hole = segment.hole().filter(|hole| hole.head.is_none());
                    return Ok(Err(damage));
                }
            };
            let next_head = next.and_then(|next| next.head.ok());
            let skipped = next.filter(|next| next.ordinal != segment.ordinal + 1);
            // After a gap, the next head says nothing about the end of this segment.
            let reaches = if skipped.is_none() { next_head.map(|head| head.before) } else { None };
            if let Err(damage) = self.segment(segment, head, reaches, next.is_none())? {
                return Ok(Err(damage));
            }
            if let Some(next) = skipped {
                let until = next_head.map(|head| head.before.index);
                self.found.hole = Some(Hole::missing(segment.ordinal + 1));
                return Ok(Err(self.missing(segment.ordinal + 1..next.ordinal, until)));
            }
        }
        if floor.ordinal > last.ordinal {
            self.found.hole = Some(Hole::missing(last.ordinal + 1));
            return Ok(Err(self.missing(last.ordinal + 1..floor.ordinal + 1, None)));
        }
        Ok(Ok(()))
    }

    /// Checks that the segment's head is good and belongs to this log.
    fn check_head(
        &mut self,
        segment: &SegmentFile,
        first: bool,
    ) -> Result<SegmentHead, Corruption> {
        let entries = Some((self.found.map.last().index + 1, None));
        let damage = |what| self.damage(&segment.name, 0, what, entries);
        let previous = self.found.map.segments().back().map(|last| &last.head);
        let head = segment.checked_head(Some(&self.record.identity), previous).map_err(damage)?;
        if first {
            self.found.map = LogMap::new(head.before);
        }
        self.found.map.add_segment(head);
        Ok(head)
    }

    /// Reads one segment. `reaches` is the entry that the next segment's head names as the last
    /// one.
    fn segment(
        &mut self,
        segment: &SegmentFile,
        head: SegmentHead,
        reaches: Option<LogId>,
        is_last: bool,
    ) -> OrDamage<()> {
        let (file, path) = self.open(&segment.name)?;
        let mut window = Window::new(&file, path)?.with(self.meanwhile);
        if self.trusts_outlines
            && let Some(outline) = outline::read(self.disk, self.layout, &head)
            && Some(outline.place.last) == reaches
            && outline.place.head.end() <= window.length()
        {
            self.found.hole = None;
            return Ok(self.apply(segment, head, window.length(), vec![outline]));
        }
        let mut scan = scan(&mut window, &head)?;
        let counting = match reaches {
            None => Some(scan.blocks.len()),
            Some(id) => self.position_of(id, &scan.blocks),
        };
        if is_last || counting.is_none() {
            search_rest(&mut window, &head, &mut scan)?;
        }
        self.found.bytes_read += window.read;
        let blocks: Vec<BlockFound> =
            scan.blocks.drain(..counting.unwrap_or(scan.blocks.len())).collect();
        let file_bytes = window.length();
        self.found.hole = None;
        if let Err(damage) = self.apply(segment, head, file_bytes, blocks) {
            return Ok(Err(damage));
        }
        self.found.hole = segment.hole();
        if counting.is_none() {
            let last = reaches.map(|id| id.index);
            return Ok(Err(self.damage_at_end(segment, &head, &scan, last)));
        }
        if is_last {
            return Ok(self.judge_end(segment, &head, file_bytes, &scan));
        }
        Ok(Ok(()))
    }

    /// The number of blocks after which the log ends with `id`. If there are several, the last
    /// counts.
    fn position_of(&self, id: LogId, blocks: &[BlockFound]) -> Option<usize> {
        let last = blocks.iter().rposition(|block| block.place.last == id);
        match last {
            Some(at) => Some(at + 1),
            None => (self.found.map.last() == id).then_some(0),
        }
    }

    /// Adds the blocks that count to the log.
    fn apply(
        &mut self,
        segment: &SegmentFile,
        head: SegmentHead,
        file_bytes: u64,
        blocks: Vec<BlockFound>,
    ) -> Result<(), Corruption> {
        let name = segment.name.clone();
        let (end, count) = (super::segment::FIRST_BLOCK, blocks.len() as u64);
        let mut read = SegmentRead { name, head, file_bytes, end, blocks: count };
        for block in blocks {
            let block_head = block.place.head;
            if let Err(what) = self.add(block) {
                self.found.segments.push(read);
                let entries = Some(block_head.lost_entries(self.found.map.last().index));
                return Err(self.damage(&segment.name, block_head.offset, what, entries));
            }
            read.end = block_head.end();
        }
        self.found.segments.push(read);
        Ok(())
    }

    fn add(&mut self, block: BlockFound) -> Result<(), String> {
        let before = block.place.head.before;
        let last = self.found.map.last();
        block.place.check_term(self.record.hard_state.term)?;
        if !self.found.map.add_block(&block.place) {
            return Err(block.place.head.describe_missing_predecessor());
        }
        if block.last_time.is_some() || last != before {
            self.found.last_time = block.last_time;
        }
        self.found.configurations.retain(|(index, _)| *index <= before.index);
        self.found.configurations.extend(block.configurations);
        self.found.permissions.cut(before.index);
        self.found.permissions.append(block.permissions);
        if block.bootstrap.is_some() || before < BootstrapEntry::ID {
            self.found.bootstrap = block.bootstrap;
        }
        Ok(())
    }

    /// Decides whether the end of the last segment is clean, torn or damaged.
    fn judge_end(
        &mut self,
        segment: &SegmentFile,
        head: &SegmentHead,
        file_bytes: u64,
        scan: &SegmentScan,
    ) -> Result<(), Corruption> {
        if let Err(what) = head.check_length(file_bytes) {
            let entries = Some((self.found.map.last().index + 1, None));
            return Err(self.damage(&segment.name, file_bytes, what, entries));
        }
        if scan.is_end_lost(head, self.record.floor) {
            return Err(self.damage_at_end(segment, head, scan, None));
        }
        self.found.torn = scan.torn_tail(&segment.name);
        Ok(())
    }

    /// The damage at the end of the whole blocks. `last` is the last entry that is known to have
    /// been there.
    fn damage_at_end(
        &self,
        segment: &SegmentFile,
        head: &SegmentHead,
        scan: &SegmentScan,
        last: Option<Index>,
    ) -> Corruption {
        let first = self.found.map.last().index + 1;
        let (offset, mut what) = scan.describe_fault(head);
        if scan.watermark > head.aligned(scan.end) {
            what.push_str(&format!("; durable up to {:#x}", scan.watermark));
        }
        let block_last = scan.faulty_entries().map(|(_, last)| last);
        let last = scan.resumes.map(|next| next.before.index).or(last).or(block_last);
        let last = last.filter(|last| *last >= first);
        self.damage(&segment.name, offset, what, Some((first, last)))
    }

    fn missing(&self, ordinals: Range<u64>, until: Option<Index>) -> Corruption {
        let what = describe_missing(&ordinals);
        let first = self.found.map.last().index + 1;
        let entries = Some((first, until.filter(|last| *last >= first)));
        Corruption { entries, ..self.layout.damage(&self.layout.log, 0, what) }
    }

    fn damage(
        &self,
        name: &str,
        offset: u64,
        what: String,
        entries: Option<(Index, Option<Index>)>,
    ) -> Corruption {
        Corruption { entries, ..self.layout.damage(&self.layout.log.join(name), offset, what) }
    }
}

/// One description for a whole gap. It may be wide, because a damaged file name can have any
/// number.
pub(super) fn describe_missing(ordinals: &Range<u64>) -> String {
    let (first, last) = (ordinals.start, ordinals.end.saturating_sub(1));
    if last <= first {
        return format!("the segment with the number {first:016x} is missing");
    }
    format!("the segments with the numbers {first:016x} to {last:016x} are missing")
}
