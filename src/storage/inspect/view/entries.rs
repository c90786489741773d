//! Streams the entries of a `LogView`, reading them from the locations that its first pass
//! recorded.
//!
//! That pass divided the readable entries into *runs*: consecutive entries of one term that are
//! contiguous in one segment. A gap between runs is corruption. A node may be running on the
//! directory, and may remove segments at any time.

use std::ops::{ControlFlow, RangeInclusive};

use raft_model::{ENTRY_HEADER_BYTES, EntryRef, Index};

use super::runs::EntryRun;
use super::{LogView, is_race_with_node};
use crate::log::block::{BLOCK_HEADER_BYTES, BlockHeader};
use crate::log::scan::ReadWindow;
use crate::{AccessMode, Disk, StorageError};

/// An item produced by reading a log view.
#[derive(Clone, Copy, Debug)]
pub enum LogItem<'a> {
    Entry(LocatedEntry<'a>),
    /// These entries can't be read. See [`LogView::corruptions`] for the cause.
    Corrupt {
        first: Index,
        last: Index,
    },
    /// The node removed these entries before they could be read.
    Compacted {
        first: Index,
        last: Index,
    },
}

/// A borrowed entry and its location on disk.
#[derive(Clone, Copy, Debug)]
pub struct LocatedEntry<'a> {
    pub entry: EntryRef<'a>,
    pub segment: &'a str,
    pub offset: u64,
    pub ends_block: bool,
}

type Visitor<'a> = dyn FnMut(LogItem<'_>) -> ControlFlow<()> + 'a;

impl<D: Disk> LogView<D> {
    /// Passes the items in `range` to `visit`, in order, until it returns `Break`.
    pub fn read(
        &self,
        range: RangeInclusive<Index>,
        visit: &mut Visitor<'_>,
    ) -> Result<(), StorageError> {
        let mut next = self.base().index.next().max(*range.start());
        let end = self.runs.last.min(*range.end());
        while next <= end {
            let (last, flow) = match self.runs.runs_from(next).first() {
                Some(run) if run.first <= next => {
                    let last = run.last.min(end);
                    (last, self.read_unless_compacted(run, next..=last, visit)?)
                }
                next_run => {
                    let last = next_run.map_or(end, |run| run.first.previous().min(end));
                    (last, visit(LogItem::Corrupt { first: next, last }))
                }
            };
            if flow.is_break() {
                break;
            }
            next = last.next();
        }
        Ok(())
    }

    fn read_unless_compacted(
        &self,
        run: &EntryRun,
        range: RangeInclusive<Index>,
        visit: &mut Visitor<'_>,
    ) -> Result<ControlFlow<()>, StorageError> {
        match self.segment_file(&self.segments[run.segment_index], AccessMode::Read) {
            Err(error) if is_race_with_node(&error) => {
                let (first, last) = range.into_inner();
                Ok(visit(LogItem::Compacted { first, last }))
            }
            file => self.read_run(&*file?, run, range, visit),
        }
    }

    fn read_run(
        &self,
        file: &D::File,
        run: &EntryRun,
        range: RangeInclusive<Index>,
        visit: &mut Visitor<'_>,
    ) -> Result<ControlFlow<()>, StorageError> {
        let segment = &self.segments[run.segment_index];
        let name = segment.summary.name.as_str();
        let path = self.layout.log.join(name);
        let mut window = ReadWindow::new(file, path.clone())?.with_limit(segment.summary.end);
        let changed_error = |offset| {
            let reason = "the file has changed since it was verified".to_owned();
            StorageError::from(self.layout.corruption(&path, offset, reason))
        };
        let (mut offset, mut block_end) = (run.offset, run.block_end);
        loop {
            if offset == block_end {
                let start = segment.header.align_up(offset);
                let bytes = window.get(start, BLOCK_HEADER_BYTES)?;
                let block = BlockHeader::decode(bytes, segment.header.salt, start);
                let block = block.ok_or_else(|| changed_error(start))?;
                block_end = block.end();
                let is_in_range = block.last_index() >= *range.start();
                offset = if is_in_range { block.entries_offset() } else { block_end };
                continue;
            }
            let header = EntryRef::peek(window.get(offset, ENTRY_HEADER_BYTES)?);
            let (length, index) = header.ok_or_else(|| changed_error(offset))?;
            let end = offset + length as u64;
            if index >= *range.start() {
                let entry = EntryRef::read(window.get(offset, length)?)
                    .map_err(|_| changed_error(offset))?;
                let ends_block = end == block_end;
                let flow = visit(LogItem::Entry(LocatedEntry {
                    entry,
                    segment: name,
                    offset,
                    ends_block,
                }));
                if flow.is_break() || index >= *range.end() {
                    return Ok(flow);
                }
            }
            offset = end;
        }
    }
}
