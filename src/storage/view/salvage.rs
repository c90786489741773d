//! Finds the intact entries between damage and the next block. Each entry has a checksum of its own, so
//! one wrong byte hides only one entry, even in a block of thousands.

use std::ops::{Range, RangeInclusive};

use raft_model::{ENTRY_HEADER_BYTES, EntryRef, Index};

use super::blocks::{BlockReader, Ending};
use super::runs::Run;
use crate::block::{BLOCK_HEAD_BYTES, BlockHead};
use crate::scan::SegmentScan;
use crate::{Disk, StorageError};

/// The search in a damaged part ends after so many wrong checksums, each of which may cover megabytes.
const MAX_WRONG_CHECKSUMS: usize = 256;

/// What was found at an offset.
enum Probe {
    /// An intact entry, which ends here.
    Intact {
        end: u64,
    },
    /// The head of an expected entry, whose checksum is wrong.
    Damaged {
        index: Index,
        end: u64,
    },
    Nothing,
}

impl<D: Disk> BlockReader<'_, D> {
    /// Reports the damage at the end of `scan`, and moves past it. Returns whether a block follows.
    pub(super) fn salvage(&mut self, scan: &SegmentScan) -> Result<bool, StorageError> {
        let start = self.head.aligned(scan.end);
        let damaged = self.head_at(start)?;
        let next = self.next_head(start..scan.written_to)?;
        let ending = match self.ending {
            Ending::At(last) => Some(last),
            Ending::Unknown | Ending::Open => None,
        };
        let until = next.map(|next| next.before).or(ending);
        if let Some(damaged) = damaged {
            self.view.runs.end_at(damaged.before.index);
        }
        let end = next.map_or(scan.written_to, |next| next.offset);
        if damaged.is_none_or(|damaged| self.head.aligned(damaged.end()) < end) {
            self.view.note_lost_blocks(until);
        }
        let last_of_block = damaged.map(|damaged| damaged.last_index());
        let last = until.map(|until| until.index).or(last_of_block);
        self.report(scan, last);

        let limit = next.map_or(self.window.length(), |next| next.offset);
        self.add_intact_entries(start + BLOCK_HEAD_BYTES as u64..end, limit, damaged)?;
        self.view.runs.interrupt();
        if let Some(last) = last_of_block.filter(|last| *last > self.view.runs.last) {
            self.view.runs.end_at(last);
        }
        let summary = self.summary();
        summary.end = summary.end.max(end);
        Ok(next.is_some())
    }

    fn report(&mut self, scan: &SegmentScan, last: Option<Index>) {
        let (offset, what) = scan.describe_fault(&self.head);
        let first = self.view.runs.last.next();
        self.add_damage(offset, what, (first, last.filter(|last| *last >= first)));
    }

    /// The first good head of a block after the start of `within`.
    fn next_head(&mut self, within: Range<u64>) -> Result<Option<BlockHead>, StorageError> {
        for offset in within.step_by(self.head.alignment as usize).skip(1) {
            if let Some(head) = self.head_at(offset)? {
                return Ok(Some(head));
            }
        }
        Ok(None)
    }

    /// Adds the intact entries that begin in `within`, and end by `limit`.
    fn add_intact_entries(
        &mut self,
        within: Range<u64>,
        limit: u64,
        block: Option<BlockHead>,
    ) -> Result<(), StorageError> {
        let mut offset = within.start;
        let mut intact_to = offset;
        let mut wrong_checksums = 0;
        while offset < within.end && wrong_checksums < MAX_WRONG_CHECKSUMS {
            let next = self.view.runs.last.next();
            // Only the first entry of a block can replace others.
            let lowest = if offset == within.start { self.view.base().index.next() } else { next };
            let most_skipped = (offset - intact_to) / ENTRY_HEADER_BYTES as u64;
            match self.probe(offset..limit, lowest..=next + most_skipped)? {
                Probe::Intact { end } => {
                    offset = end;
                    intact_to = end;
                    continue;
                }
                Probe::Damaged { index, end } => {
                    wrong_checksums += 1;
                    // A value may hold anything, even entries. So it is skipped if its length is right.
                    let ends_block =
                        |block: BlockHead| (block.last_index(), block.end()) == (index, end);
                    let is_length_right = block.is_some_and(ends_block)
                        || self.peek(end)?.is_some_and(|(_, found)| found == index.next());
                    offset = if is_length_right { end } else { offset + 1 };
                }
                Probe::Nothing => offset += 1,
            }
            self.view.runs.interrupt();
        }
        Ok(())
    }

    /// Adds the entry at the start of `room`, if it is intact and has one of these indexes.
    fn probe(
        &mut self,
        room: Range<u64>,
        indexes: RangeInclusive<Index>,
    ) -> Result<Probe, StorageError> {
        let offset = room.start;
        let Some((length, index)) = self.peek(offset)? else { return Ok(Probe::Nothing) };
        let end = offset + length as u64;
        if !indexes.contains(&index) || end > room.end {
            return Ok(Probe::Nothing);
        }
        let Ok(entry) = EntryRef::read(self.window.get(offset, length)?) else {
            return Ok(Probe::Damaged { index, end });
        };
        self.view.dates.learn(&entry);
        let term = entry.id().term;
        let segment = self.view.segments.len() - 1;
        // The run ends before the next head, so the end of its block doesn't matter.
        self.add_run(Run { term, first: index, last: index, segment, offset, block_end: u64::MAX });
        self.summary().end = end;
        Ok(Probe::Intact { end })
    }

    fn peek(&mut self, offset: u64) -> Result<Option<(usize, Index)>, StorageError> {
        Ok(EntryRef::peek(self.window.get(offset, ENTRY_HEADER_BYTES)?))
    }
}
