//! The read-only part of log recovery: scans all segments and determines which blocks make up the
//! log.
//!
//! A *segment* is a log file, numbered by its *ordinal*. It holds *blocks*, one per group commit; a
//! block replaces any earlier entries after its `prev`. The hard state's *floor* is the position up
//! to which the log is known to be durable, so data that is missing before it was lost, not torn by
//! a crash.
//!
//! The recovery rules are in `docs/specs/file-formats.md`, under "Startup checks".

mod surplus;

use std::ops::Range;
use std::path::PathBuf;

use raft_model::{BootstrapEntry, Configuration, Index, LogId, LogTime, PermissionEntries};

use crate::directory::layout::DirectoryLayout;
use crate::log::listing::{LogListing, SegmentEnd, SegmentFile, missing_after};
use crate::log::map::LogMap;
use crate::log::outline;
use crate::log::scan::{
    NO_HOOK, ReadHook, ReadWindow, ScannedBlock, SegmentScan, TailState, scan_segment, scan_tail,
};
use crate::log::segment::SegmentHeader;
use crate::metadata::hard_state::HardStateRecord;
use crate::{AccessMode, Corruption, Disk, StorageError, TornTail};

/// Completes a note that begins with the name of a [surplus] segment.
pub(crate) const SURPLUS_NOTE: &str = "isn't part of the log: a gap follows it, and a snapshot \
                                       covers the entries up to the end of that gap";

/// The contents of the log, up to the first corruption.
#[derive(Debug, Default)]
pub(crate) struct ScannedLog {
    pub(crate) map: LogMap,
    /// The log time of the last entry, if it was read.
    pub(crate) last_time: Option<LogTime>,
    pub(crate) configurations: Vec<(Index, Configuration)>,
    pub(crate) permissions: PermissionEntries,
    /// The bootstrap entry, if the log starts with it.
    pub(crate) bootstrap: Option<BootstrapEntry>,
    /// The segments that were read, in order.
    pub(crate) segments: Vec<ScannedSegment>,
    /// Segments that a later log reset has made obsolete, in order.
    pub(crate) obsolete_segments: Vec<String>,
    /// The [surplus] segments, in order.
    pub(crate) surplus_segments: Vec<String>,
    pub(crate) temp_files: Vec<String>,
    /// Unexpected files in the log directory.
    pub(crate) unknown_files: Vec<String>,
    pub(crate) torn_tail: Option<TornTail>,
    pub(crate) corruption: Option<Corruption>,
    /// The affected segment, if a disk fault could have caused the corruption. Only then can it be
    /// repaired.
    pub(crate) lost_segment: Option<LostSegment>,
    /// The ordinal of the last segment read, if the corruption is only a gap before the next one.
    gap_after: Option<u64>,
    pub(crate) bytes_read: u64,
}

/// A segment that is corrupt or missing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LostSegment {
    pub(crate) ordinal: u64,
    /// The name of the file, if it exists.
    pub(crate) name: Option<String>,
    pub(crate) header: Option<SegmentHeader>,
}

#[derive(Clone, Debug)]
pub(crate) struct ScannedSegment {
    pub(crate) name: String,
    pub(crate) header: SegmentHeader,
    pub(crate) file_bytes: u64,
    /// The end offset of the last block that is part of the log.
    pub(crate) end: u64,
    /// The number of blocks that are part of the log.
    pub(crate) block_count: u64,
}

/// Reads the log. `record` is the hard state of the same directory.
pub(crate) fn read_log<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    access: AccessMode,
    record: &HardStateRecord,
) -> Result<ScannedLog, StorageError> {
    LogReader::new(disk, layout, access, record).read()
}

/// Like `read_log`, but trusts [outlines](outline) and calls `after_read` after each read of up to
/// 1 MiB.
pub(super) fn read_log_at_startup<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    access: AccessMode,
    record: &HardStateRecord,
    after_read: &ReadHook<'_>,
) -> Result<ScannedLog, StorageError> {
    LogReader { after_read, trusts_outlines: true, ..LogReader::new(disk, layout, access, record) }
        .read()
}

impl LostSegment {
    const fn missing(ordinal: u64) -> LostSegment {
        LostSegment { ordinal, name: None, header: None }
    }
}

impl SegmentFile {
    fn to_lost_segment(&self) -> Option<LostSegment> {
        let (ordinal, name, header) = (self.ordinal, Some(self.name.clone()), self.header.ok());
        Some(LostSegment { ordinal, name, header })
    }
}

struct LogReader<'a, D: Disk> {
    disk: &'a D,
    layout: &'a DirectoryLayout,
    access: AccessMode,
    record: &'a HardStateRecord,
    after_read: &'a ReadHook<'a>,
    trusts_outlines: bool,
    log: ScannedLog,
}

/// The outer error is an I/O failure, and the inner error is corruption.
type ScanResult<T> = Result<Result<T, Corruption>, StorageError>;

impl<'a, D: Disk> LogReader<'a, D> {
    fn new(
        disk: &'a D,
        layout: &'a DirectoryLayout,
        access: AccessMode,
        record: &'a HardStateRecord,
    ) -> Self {
        let log = ScannedLog::default();
        LogReader { disk, layout, access, record, after_read: NO_HOOK, trusts_outlines: false, log }
    }

    fn read(self) -> Result<ScannedLog, StorageError> {
        let mut listing = LogListing::read(self.disk, self.layout, self.access)?;
        let obsolete_segments = listing.take_obsolete();
        let LogListing { segments, temp_files, unknown_files, .. } = listing;
        let log = self.read_without_surplus(&segments)?;
        Ok(ScannedLog { obsolete_segments, temp_files, unknown_files, ..log })
    }

    /// Reads `segments` as if the directory had no others.
    fn read_as_log(&self, segments: &[SegmentFile]) -> Result<ScannedLog, StorageError> {
        let mut reader = LogReader { log: ScannedLog::default(), ..*self };
        match reader.read_segments(segments)? {
            Ok(()) => reader.log.lost_segment = None,
            Err(corruption) => reader.log.corruption = Some(corruption),
        }
        Ok(reader.log)
    }

    fn open(&self, name: &str) -> Result<(D::File, PathBuf), StorageError> {
        let path = self.layout.log.join(name);
        let file = self.disk.open(&path, self.access).map_err(StorageError::disk("open", &path))?;
        Ok((file, path))
    }

    fn read_segments(&mut self, segments: &[SegmentFile]) -> ScanResult<()> {
        for (position, segment) in segments.iter().enumerate() {
            let next = segments.get(position + 1);
            let header = match self.check_header(segment, position == 0) {
                Ok(header) => header,
                Err(corruption) => {
                    // A disk fault can corrupt a header, but can't produce a valid header of
                    // another log.
                    self.log.lost_segment =
                        segment.to_lost_segment().filter(|lost| lost.header.is_none());
                    return Ok(Err(corruption));
                }
            };
            if let Err(corruption) =
                self.read_segment(segment, header, SegmentEnd::new(segment, next))?
            {
                return Ok(Err(corruption));
            }
            if let Some(next) = next.filter(|next| !next.follows(segment)) {
                let last_missing = next.header.ok().map(|header| header.prev.index);
                self.log.gap_after = (next.ordinal > segment.ordinal).then_some(segment.ordinal);
                self.log.lost_segment = Some(LostSegment::missing(segment.ordinal + 1));
                return Ok(Err(
                    self.gap_corruption(segment.ordinal + 1..next.ordinal, last_missing)
                ));
            }
        }
        if let Some(ordinals) = missing_after(segments.last(), self.record) {
            self.log.lost_segment = Some(LostSegment::missing(ordinals.start));
            return Ok(Err(self.gap_corruption(ordinals, None)));
        }
        Ok(Ok(()))
    }

    /// Checks that the segment's header is valid and belongs to this log.
    fn check_header(
        &mut self,
        segment: &SegmentFile,
        is_first: bool,
    ) -> Result<SegmentHeader, Corruption> {
        let entries = Some((self.log.map.last().index + 1, None));
        let corruption = |reason| self.corruption(&segment.name, 0, reason, entries);
        let previous = self.log.map.segments().back().map(|last| &last.header);
        let header =
            segment.checked_header(Some(&self.record.identity), previous).map_err(corruption)?;
        if is_first {
            self.log.map = LogMap::new(header.prev);
        }
        self.log.map.add_segment(header);
        Ok(header)
    }

    fn read_segment(
        &mut self,
        segment: &SegmentFile,
        header: SegmentHeader,
        end: SegmentEnd,
    ) -> ScanResult<()> {
        let expected_last = if let SegmentEnd::At(last) = end { Some(last) } else { None };
        let is_last = end == SegmentEnd::Open;
        let (file, path) = self.open(&segment.name)?;
        let mut window = ReadWindow::new(&file, path)?.with_hook(self.after_read);
        if self.trusts_outlines
            && let Some(outline) = outline::read(self.disk, self.layout, &header)
            && Some(outline.location.last) == expected_last
            && outline.location.header.end() <= window.length()
            && self.has_last_entries(&file, &header, &outline)
        {
            self.log.lost_segment = None;
            return Ok(self.add_blocks(segment, header, window.length(), vec![outline]));
        }
        let mut scan = scan_segment(&mut window, &header)?;
        // The *live* blocks are those that belong to the log. The count is `None` if the segment
        // doesn't reach `expected_last`.
        let live_block_count = match expected_last {
            None => Some(scan.blocks.len()),
            Some(id) => self.count_blocks_through(id, &scan.blocks),
        };
        if is_last || live_block_count.is_none() {
            scan_tail(&mut window, &header, &mut scan)?;
        }
        self.log.bytes_read += window.bytes_read;
        let blocks: Vec<ScannedBlock> =
            scan.blocks.drain(..live_block_count.unwrap_or(scan.blocks.len())).collect();
        let file_bytes = window.length();
        // `lost_segment` is set ahead of each check, and `read_as_log` clears it if all pass. Intact
        // blocks that contradict each other aren't a disk fault, but a bad tail may be.
        self.log.lost_segment = None;
        if let Err(corruption) = self.add_blocks(segment, header, file_bytes, blocks) {
            return Ok(Err(corruption));
        }
        self.log.lost_segment = segment.to_lost_segment();
        if live_block_count.is_none() {
            if let Some(last) = expected_last
                && surplus::is_unfinished_copy(&mut window, &header, &scan, last)?
            {
                self.log.gap_after = Some(segment.ordinal);
            }
            let last = expected_last.map(|id| id.index);
            return Ok(Err(self.tail_corruption(segment, &header, &scan, last)));
        }
        if is_last {
            return Ok(self.check_tail(segment, &header, file_bytes, &scan));
        }
        Ok(Ok(()))
    }

    /// Returns the length of the longest prefix of `blocks` after which the log ends at `id`.
    fn count_blocks_through(&self, id: LogId, blocks: &[ScannedBlock]) -> Option<usize> {
        let last = blocks.iter().rposition(|block| block.location.last == id);
        match last {
            Some(position) => Some(position + 1),
            None => (self.log.map.last() == id).then_some(0),
        }
    }

    /// Adds a segment's live blocks to the log.
    fn add_blocks(
        &mut self,
        segment: &SegmentFile,
        header: SegmentHeader,
        file_bytes: u64,
        blocks: Vec<ScannedBlock>,
    ) -> Result<(), Corruption> {
        let name = segment.name.clone();
        let (end, block_count) = (crate::log::segment::FIRST_BLOCK_OFFSET, blocks.len() as u64);
        let mut scanned = ScannedSegment { name, header, file_bytes, end, block_count };
        for block in blocks {
            let block_header = block.location.header;
            if let Err(reason) = self.add_block(block) {
                self.log.segments.push(scanned);
                let entries = Some(block_header.lost_entries(self.log.map.last().index));
                return Err(self.corruption(&segment.name, block_header.offset, reason, entries));
            }
            scanned.end = block_header.end();
        }
        self.log.segments.push(scanned);
        Ok(())
    }

    fn add_block(&mut self, block: ScannedBlock) -> Result<(), String> {
        let prev = block.location.header.prev;
        let last = self.log.map.last();
        block.location.check_term(self.record.hard_state.term)?;
        if !self.log.map.add_block(&block.location) {
            return Err(block.location.header.describe_missing_predecessor());
        }
        if block.last_time.is_some() || last != prev {
            self.log.last_time = block.last_time;
        }
        self.log.configurations.retain(|(index, _)| *index <= prev.index);
        self.log.configurations.extend(block.configurations);
        self.log.permissions.truncate(prev.index);
        self.log.permissions.append(block.permissions);
        if block.bootstrap.is_some() || prev < BootstrapEntry::ID {
            self.log.bootstrap = block.bootstrap;
        }
        Ok(())
    }

    /// Decides whether the end of the last segment is clean, torn or corrupt.
    fn check_tail(
        &mut self,
        segment: &SegmentFile,
        header: &SegmentHeader,
        file_bytes: u64,
        scan: &SegmentScan,
    ) -> Result<(), Corruption> {
        match scan.tail_state(header, file_bytes, self.record.floor) {
            TailState::Truncated(reason) => {
                let entries = Some((self.log.map.last().index + 1, None));
                return Err(self.corruption(&segment.name, file_bytes, reason, entries));
            }
            TailState::Lost => return Err(self.tail_corruption(segment, header, scan, None)),
            TailState::Torn => self.log.torn_tail = Some(scan.torn_tail(&segment.name)),
            TailState::Clean => {}
        }
        Ok(())
    }

    /// Describes the corruption after the last intact block. `last` is the last entry that is known
    /// to have been there.
    fn tail_corruption(
        &self,
        segment: &SegmentFile,
        header: &SegmentHeader,
        scan: &SegmentScan,
        last: Option<Index>,
    ) -> Corruption {
        let first = self.log.map.last().index + 1;
        let (offset, mut reason) = scan.describe_error(header);
        if scan.watermark > header.align_up(scan.end) {
            reason.push_str(&format!("; durable up to {:#x}", scan.watermark));
        }
        let block_last = scan.affected_entries().map(|(_, last)| last);
        let last = scan.next_header.map(|next| next.prev.index).or(last).or(block_last);
        let last = last.filter(|last| *last >= first);
        self.corruption(&segment.name, offset, reason, Some((first, last)))
    }

    fn gap_corruption(&self, ordinals: Range<u64>, last_missing: Option<Index>) -> Corruption {
        let reason = describe_missing(&ordinals);
        let first = self.log.map.last().index + 1;
        let entries = Some((first, last_missing.filter(|last| *last >= first)));
        Corruption { entries, ..self.layout.corruption(&self.layout.log, 0, reason) }
    }

    /// `entries` holds the first affected index, and the last one if it is known.
    fn corruption(
        &self,
        name: &str,
        offset: u64,
        reason: String,
        entries: Option<(Index, Option<Index>)>,
    ) -> Corruption {
        Corruption {
            entries,
            ..self.layout.corruption(&self.layout.log.join(name), offset, reason)
        }
    }
}

/// Describes a range of missing segments in one message. The range may be huge, because a corrupt
/// file name can contain any ordinal.
pub(crate) fn describe_missing(ordinals: &Range<u64>) -> String {
    let (first, last) = (ordinals.start, ordinals.end.saturating_sub(1));
    if last <= first {
        return format!("segment {first:016x} is missing");
    }
    format!("segments {first:016x} to {last:016x} are missing")
}
