//! Adds a segment's blocks to a view, and distinguishes corruption from the end of the log.
//!
//! A *block* holds entries that follow the entry `prev`, and may overwrite earlier ones. The *tail*
//! is the part of the segment after the last intact block. The view's `runs` locate the entries
//! read so far. A *standalone* segment is read without its directory, and so without a hard state.
//!
//! `SegmentEnd` and `TailState` decide where the log ends, as in startup recovery.

use raft_model::{Index, Term};

use super::LogView;
use super::runs::{EntryRun, RunIndex};
use crate::log::block::{BLOCK_HEADER_BYTES, BlockHeader};
use crate::log::listing::SegmentEnd;
use crate::log::map::BlockLocation;
use crate::log::scan::{BlockError, ReadWindow, SegmentScan, TailState, read_block, scan_tail};
use crate::log::segment::SegmentHeader;
use crate::metadata::hard_state::{self, DurableFloor};
use crate::{Disk, SegmentSummary, StorageError};

/// Reads the last segment of a view.
pub(super) struct BlockReader<'a, D: Disk> {
    pub(super) view: &'a mut LogView<D>,
    pub(super) window: ReadWindow<'a, D::File>,
    pub(super) header: SegmentHeader,
    pub(super) expected_end: SegmentEnd,
}

impl<D: Disk> LogView<D> {
    /// Reads the remaining blocks of the view's last segment.
    pub(super) fn add_blocks(&mut self, expected_end: SegmentEnd) -> Result<(), StorageError> {
        let segment = self.segments.last().expect("the view has a segment");
        let file = self.segment_file(segment, self.access)?;
        let window = ReadWindow::new(&*file, self.layout.log.join(&segment.summary.name))?;
        let header = segment.header;
        BlockReader { view: self, window, header, expected_end }.read()
    }
}

impl<D: Disk> BlockReader<'_, D> {
    fn read(&mut self) -> Result<(), StorageError> {
        self.summary_mut().file_bytes = self.window.length();
        // Scan the tail only once. Scanning it after every error would take quadratic time.
        let mut tail_scan: Option<SegmentScan> = None;
        loop {
            let error = self.add_intact_blocks()?;
            if self.has_reached_end() || self.is_at_unwritten_end()? {
                return Ok(());
            }
            let mut scan = SegmentScan::ending_at(self.summary_mut().end, error);
            match tail_scan {
                Some(tail) => {
                    (scan.written_end, scan.watermark) = (tail.written_end, tail.watermark)
                }
                None => scan_tail(&mut self.window, &self.header, &mut scan)?,
            }
            if !self.is_corruption(&scan)? {
                self.check_tail(&scan);
                return Ok(());
            }
            let has_more_blocks = self.salvage(&scan)?;
            if !has_more_blocks {
                return Ok(());
            }
            tail_scan = Some(scan);
        }
    }

    /// Adds blocks until one fails to decode, and returns that error.
    fn add_intact_blocks(&mut self) -> Result<BlockError, StorageError> {
        let mut end = self.summary_mut().end;
        // Blocks past the expected end are part of the log only if a later block ends at that entry
        // again.
        let mut pending = Vec::new();
        loop {
            let block = match self.read_block_after(end)? {
                Ok(block) => block,
                Err(error) => return Ok(error),
            };
            end = block.header.end();
            let is_in_log =
                !self.has_reached_end() || self.expected_end == SegmentEnd::At(block.last);
            pending.push(block);
            if is_in_log {
                pending.drain(..).for_each(|block| self.add_block(&block));
            }
        }
    }

    fn read_block_after(
        &mut self,
        end: u64,
    ) -> Result<Result<BlockLocation, BlockError>, StorageError> {
        let Some(header) = self.block_header_at(self.header.align_up(end))? else {
            return Ok(Err(BlockError::NoHeader));
        };
        let clock_offsets = &mut self.view.clock_offsets;
        let result = read_block(&mut self.window, self.header.ordinal, header, |entry| {
            clock_offsets.observe(entry);
        })?;
        Ok(result.map(|scanned| scanned.location))
    }

    pub(super) fn block_header_at(
        &mut self,
        offset: u64,
    ) -> Result<Option<BlockHeader>, StorageError> {
        self.window.block_header_at(&self.header, offset)
    }

    fn add_block(&mut self, block: &BlockLocation) {
        let header = block.header;
        // The block overwrites entries of a segment that has since been removed.
        if header.prev.index < self.view.base().index
            && self.view.segments.first().is_some_and(|first| first.header.continues_log())
        {
            self.view.runs = RunIndex::new(header.prev);
        }
        self.summary_mut().end = header.end();
        self.summary_mut().blocks += 1;
        if let Err(reason) = self.check_continuity(block) {
            let entries = header.lost_entries(self.view.runs.last);
            return self.add_corruption(header.offset, reason, entries);
        }
        self.view.follows_corruption = false;
        self.view.runs.set_last(header.prev.index);
        for (position, run) in block.runs.iter().enumerate() {
            let next = block.runs.get(position + 1);
            self.add_run(EntryRun {
                term: run.term,
                first: run.first,
                last: next.map_or(block.last.index, |next| next.first.previous()),
                segment_index: self.view.segments.len() - 1,
                offset: header.entries_offset(),
                block_end: header.end(),
            });
        }
    }

    /// Checks that a node could have written this block after the preceding ones.
    fn check_continuity(&mut self, block: &BlockLocation) -> Result<(), String> {
        if block.last.term > self.hard_state_term() {
            // A running node may have stored a later term meanwhile.
            let view = &mut *self.view;
            let current = hard_state::read(&view.disk, &view.layout, view.access);
            if let (Some(record), Ok(current)) = (&mut view.hard_state_record, current) {
                record.hard_state = current.record.hard_state;
            }
        }
        block.check_term(self.hard_state_term())?;
        let (prev, runs) = (block.header.prev, &self.view.runs);
        let is_continuous = match runs.term_at(prev.index) {
            _ if prev.index < runs.base.index => false,
            _ if self.view.follows_corruption => true,
            Some(term) => term == prev.term,
            // The entry is corrupt, has been dropped from the view, or doesn't exist.
            None => prev.index <= runs.last,
        };
        if is_continuous { Ok(()) } else { Err(block.header.describe_missing_predecessor()) }
    }

    fn durable_floor(&self) -> DurableFloor {
        self.view.hard_state_record.as_ref().map(|record| record.floor).unwrap_or_default()
    }

    fn hard_state_term(&self) -> Term {
        self.view.hard_state_record.as_ref().map_or(Term(u64::MAX), |record| record.hard_state.term)
    }

    pub(super) fn add_run(&mut self, run: EntryRun) {
        self.view.runs.push(run);
        let summary = self.summary_mut();
        let (min_index, max_index) = summary.entries.unwrap_or((run.first, run.last));
        summary.entries = Some((min_index.min(run.first), max_index.max(run.last)));
        summary.entry_count += run.last.0 - run.first.0 + 1;
    }

    fn has_reached_end(&self) -> bool {
        let SegmentEnd::At(last) = self.expected_end else { return false };
        let runs = &self.view.runs;
        // The term is unknown if the entry is corrupt or has been dropped from the view.
        runs.last == last.index && runs.term_at(last.index).is_none_or(|term| term == last.term)
    }

    /// A cheap end-of-log check for tailing, which polls several times a second: too often to scan
    /// the entire tail.
    fn is_at_unwritten_end(&mut self) -> Result<bool, StorageError> {
        if !self.view.is_tailing || self.expected_end != SegmentEnd::Open {
            return Ok(false);
        }
        let end = self.summary_mut().end;
        let offset = self.header.align_up(end);
        if self.header.is_reused {
            return Ok(self.block_header_at(offset)?.is_none());
        }
        let bytes = self.window.get(offset, BLOCK_HEADER_BYTES)?;
        Ok(bytes.iter().all(|byte| *byte == 0))
    }

    /// Whether the unreadable block at `scan.end` is corrupt, as opposed to torn or never written.
    fn is_corruption(&mut self, scan: &SegmentScan) -> Result<bool, StorageError> {
        match self.expected_end {
            SegmentEnd::At(_) => Ok(true),
            // For a standalone segment, nothing proves that an invalid tail wasn't durable.
            _ if self.view.hard_state_record.is_none()
                && scan.written_end > self.header.align_up(scan.end) =>
            {
                self.is_still_unreadable(scan)
            }
            _ if !scan.is_tail_lost(&self.header, self.durable_floor()) => Ok(false),
            SegmentEnd::Open => self.is_still_unreadable(scan),
            SegmentEnd::Unknown => Ok(true),
        }
    }

    /// Rereads the block, because a running node may have completed it, and written more, during
    /// the tail scan.
    fn is_still_unreadable(&mut self, scan: &SegmentScan) -> Result<bool, StorageError> {
        self.window.invalidate();
        Ok(self.read_block_after(scan.end)?.is_err())
    }

    /// Classifies the end of the log as clean, torn or truncated, given that no durable block is
    /// missing.
    fn check_tail(&mut self, scan: &SegmentScan) {
        if self.expected_end != SegmentEnd::Open {
            return;
        }
        // Startup may trim any segment but the last. A standalone segment needn't be the last, so
        // its length can't be checked.
        let is_standalone = self.view.hard_state_record.is_none();
        let file_bytes = if is_standalone { self.header.file_bytes } else { self.window.length() };
        match scan.tail_state(&self.header, file_bytes, self.durable_floor()) {
            TailState::Truncated(reason) => {
                self.add_corruption(file_bytes, reason, (self.view.runs.last.next(), None));
            }
            TailState::Torn => self.view.torn_tail = Some(scan.torn_tail(&self.summary_mut().name)),
            // A block that seemed lost has been completed by the running node since the scan.
            TailState::Clean | TailState::Lost => {}
        }
    }

    pub(super) fn add_corruption(
        &mut self,
        offset: u64,
        reason: String,
        entries: (Index, Option<Index>),
    ) {
        let name = self.summary_mut().name.clone();
        self.view.add_corruption(&name, offset, reason, Some(entries));
    }

    pub(super) fn summary_mut(&mut self) -> &mut SegmentSummary {
        &mut self.view.segments.last_mut().expect("the view has a segment").summary
    }
}
