//! Salvages the intact entries between a corrupt position and the next valid block. Each entry has
//! its own checksum, so one bad byte loses only one entry, even in a block of thousands.
//!
//! A segment is a sequence of aligned *blocks*. A block's header names the entry before it
//! (`prev`), and the block replaces any existing entries after that one. `BlockReader` reads one
//! segment through the buffer `window`, and records the entries' locations in `view.runs`. A *run*
//! is a range of contiguously stored entries of one term.

use std::ops::{Range, RangeInclusive};

use raft_model::{ENTRY_HEADER_BYTES, EntryRef, Index, Term};

use super::blocks::BlockReader;
use super::runs::EntryRun;
use crate::log::block::{BLOCK_HEADER_BYTES, BlockHeader};
use crate::log::listing::SegmentEnd;
use crate::log::scan::SegmentScan;
use crate::{Disk, StorageError};

/// The search in a corrupt region stops after this many checksum failures, because each checksum
/// may cover megabytes.
const MAX_CHECKSUM_FAILURES: usize = 256;

/// What was found at an offset.
enum ProbeResult {
    /// An intact entry that ends at the offset `end`.
    Intact {
        end: u64,
    },
    /// An entry with a plausible header but a checksum mismatch.
    Corrupt {
        index: Index,
        end: u64,
    },
    NoEntry,
}

impl<D: Disk> BlockReader<'_, D> {
    /// Reports the corruption after the intact blocks of `scan`, and moves past it. Returns whether
    /// a block follows.
    pub(super) fn salvage(&mut self, scan: &SegmentScan) -> Result<bool, StorageError> {
        let start = self.header.align_up(scan.end);
        let corrupt_block = self.block_header_at(start)?;
        let next_block = self.next_block_header(start..scan.written_end)?;
        let expected_last = match self.expected_end {
            SegmentEnd::At(last) => Some(last),
            SegmentEnd::Unknown | SegmentEnd::Open => None,
        };
        // The log's last entry at the end of the corrupt region, if known.
        let gap_end = next_block.map(|next_block| next_block.prev).or(expected_last);
        if let Some(corrupt_block) = corrupt_block {
            self.view.runs.set_last(corrupt_block.prev.index);
        }
        let end = next_block.map_or(scan.written_end, |next_block| next_block.offset);
        // Whole blocks may be lost, unless the corrupt block's header accounts for the entire gap.
        if corrupt_block.is_none_or(|corrupt_block| self.header.align_up(corrupt_block.end()) < end)
        {
            self.view.record_lost_blocks(gap_end);
        }
        let block_last = corrupt_block.map(|corrupt_block| corrupt_block.last_index());
        let last = gap_end.map(|gap_end| gap_end.index).or(block_last);
        self.report_corruption(scan, last);

        let limit = next_block.map_or(self.window.length(), |next_block| next_block.offset);
        // Among old bytes, only a block's header shows where it ends.
        let search_end = if self.header.is_reused && corrupt_block.is_none() { limit } else { end };
        let range = start + BLOCK_HEADER_BYTES as u64..search_end;
        self.add_intact_entries(range, limit, corrupt_block)?;
        self.view.runs.break_run();
        if let Some(last) = block_last.filter(|last| *last > self.view.runs.last) {
            self.view.runs.set_last(last);
        }
        let summary = self.summary_mut();
        summary.end = summary.end.max(end);
        Ok(next_block.is_some())
    }

    fn report_corruption(&mut self, scan: &SegmentScan, last: Option<Index>) {
        let (offset, reason) = scan.describe_error(&self.header);
        let first = self.view.runs.last.next();
        self.add_corruption(offset, reason, (first, last.filter(|last| *last >= first)));
    }

    /// Finds the first valid block header after the start of `range`.
    fn next_block_header(
        &mut self,
        range: Range<u64>,
    ) -> Result<Option<BlockHeader>, StorageError> {
        for offset in range.step_by(self.header.alignment as usize).skip(1) {
            if let Some(header) = self.block_header_at(offset)? {
                return Ok(Some(header));
            }
        }
        Ok(None)
    }

    /// Adds the intact entries that start in `range` and end at or before `limit`.
    fn add_intact_entries(
        &mut self,
        range: Range<u64>,
        limit: u64,
        block: Option<BlockHeader>,
    ) -> Result<(), StorageError> {
        let mut offset = range.start;
        let mut intact_end = offset;
        let mut checksum_failures = 0;
        // Old bytes may hold a deposed leader's entries, with any index.
        let prev = block.map_or(self.header.prev, |block| block.prev);
        let min_term = if self.header.is_reused { prev.term } else { Term::ZERO };
        while offset < range.end && checksum_failures < MAX_CHECKSUM_FAILURES {
            let expected_index = self.view.runs.last.next();
            // Only the first entry of a block can replace others.
            let min_index =
                if offset == range.start { self.view.base().index.next() } else { expected_index };
            // Each entry in the skipped bytes has at least a header, which bounds the next index.
            let max_skipped_entries = (offset - intact_end) / ENTRY_HEADER_BYTES as u64;
            let indexes = min_index..=expected_index + max_skipped_entries;
            match self.try_add_entry(offset..limit, indexes, min_term)? {
                ProbeResult::Intact { end } => {
                    offset = end;
                    intact_end = end;
                    continue;
                }
                ProbeResult::Corrupt { index, end } => {
                    checksum_failures += 1;
                    // A payload may contain anything, even encoded entries, so skip over it if its
                    // length is valid.
                    let ends_block =
                        |block: BlockHeader| (block.last_index(), block.end()) == (index, end);
                    let is_length_valid = block.is_some_and(ends_block)
                        || self
                            .peek(end)?
                            .is_some_and(|(_, next_index)| next_index == index.next());
                    offset = if is_length_valid { end } else { offset + 1 };
                }
                ProbeResult::NoEntry => offset += 1,
            }
            self.view.runs.break_run();
        }
        Ok(())
    }

    /// Adds the entry at the start of `range` if it is intact, and its index and term are possible.
    fn try_add_entry(
        &mut self,
        range: Range<u64>,
        indexes: RangeInclusive<Index>,
        min_term: Term,
    ) -> Result<ProbeResult, StorageError> {
        let offset = range.start;
        let Some((length, index)) = self.peek(offset)? else { return Ok(ProbeResult::NoEntry) };
        let end = offset + length as u64;
        if !indexes.contains(&index) || end > range.end {
            return Ok(ProbeResult::NoEntry);
        }
        let Ok(entry) = EntryRef::read(self.window.get(offset, length)?) else {
            return Ok(ProbeResult::Corrupt { index, end });
        };
        let term = entry.id().term;
        if term < min_term {
            return Ok(ProbeResult::NoEntry);
        }
        self.view.clock_offsets.observe(&entry);
        let segment_index = self.view.segments.len() - 1;
        // The run ends before the next header, so the end of its block doesn't matter.
        self.add_run(EntryRun {
            term,
            first: index,
            last: index,
            segment_index,
            offset,
            block_end: u64::MAX,
        });
        self.summary_mut().end = end;
        Ok(ProbeResult::Intact { end })
    }

    /// Returns the unverified length and index of the entry at `offset`.
    fn peek(&mut self, offset: u64) -> Result<Option<(usize, Index)>, StorageError> {
        Ok(EntryRef::peek(self.window.get(offset, ENTRY_HEADER_BYTES)?))
    }
}
