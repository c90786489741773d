//! Streams the entries of a view.

use std::ops::{ControlFlow, RangeInclusive};

use raft_model::{ENTRY_HEADER_BYTES, EntryRef, Index};

use super::runs::Run;
use super::{LogView, is_overtaken};
use crate::block::{BLOCK_HEAD_BYTES, BlockHead};
use crate::scan::Window;
use crate::{Access, Disk, StorageError};

/// What a reader of the log comes to next.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum LogItem<'a> {
    Entry(PlacedEntry<'a>),
    /// These entries can't be read. [`LogView::damage`] says why.
    Damaged {
        first: Index,
        last: Index,
    },
    /// The node has removed these entries before the reader came to them.
    Compacted {
        first: Index,
        last: Index,
    },
}

/// An entry and its place on disk.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct PlacedEntry<'a> {
    pub entry: EntryRef<'a>,
    pub segment: &'a str,
    pub offset: u64,
    pub ends_block: bool,
}

type Visitor<'a> = dyn FnMut(LogItem<'_>) -> ControlFlow<()> + 'a;

impl<D: Disk> LogView<D> {
    /// Passes the wanted part of the log to `visit`, in order, until that breaks.
    pub fn read(
        &self,
        wanted: RangeInclusive<Index>,
        visit: &mut Visitor<'_>,
    ) -> Result<(), StorageError> {
        let mut next = self.base().index.next().max(*wanted.start());
        let end = self.runs.last.min(*wanted.end());
        while next <= end {
            let (last, flow) = match self.runs.from(next).first() {
                Some(run) if run.first <= next => {
                    let last = run.last.min(end);
                    (last, self.read_unless_compacted(run, next..=last, visit)?)
                }
                later => {
                    let last = later.map_or(end, |run| run.first.previous().min(end));
                    (last, visit(LogItem::Damaged { first: next, last }))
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
        run: &Run,
        wanted: RangeInclusive<Index>,
        visit: &mut Visitor<'_>,
    ) -> Result<ControlFlow<()>, StorageError> {
        match self.open(&self.segments[run.segment], Access::Read) {
            Err(error) if is_overtaken(&error) => {
                let (first, last) = wanted.into_inner();
                Ok(visit(LogItem::Compacted { first, last }))
            }
            file => self.read_run(&*file?, run, wanted, visit),
        }
    }

    fn read_run(
        &self,
        file: &D::File,
        run: &Run,
        wanted: RangeInclusive<Index>,
        visit: &mut Visitor<'_>,
    ) -> Result<ControlFlow<()>, StorageError> {
        let segment = &self.segments[run.segment];
        let name = segment.summary.name.as_str();
        let path = self.layout.log.join(name);
        let mut window = Window::new(file, path.clone())?.up_to(segment.summary.end);
        let changed = |offset| {
            let what = "the file has changed since it was verified".to_owned();
            StorageError::from(self.layout.damage(&path, offset, what))
        };
        let (mut offset, mut block_end) = (run.offset, run.block_end);
        loop {
            if offset == block_end {
                let start = segment.head.aligned(offset);
                let bytes = window.get(start, BLOCK_HEAD_BYTES)?;
                let block = BlockHead::decode(bytes, segment.head.salt, start);
                let block = block.ok_or_else(|| changed(start))?;
                block_end = block.end();
                let is_wanted = block.last_index() >= *wanted.start();
                offset = if is_wanted { block.entries_at() } else { block_end };
                continue;
            }
            let head = EntryRef::peek(window.get(offset, ENTRY_HEADER_BYTES)?);
            let (length, index) = head.ok_or_else(|| changed(offset))?;
            let end = offset + length as u64;
            if index >= *wanted.start() {
                let entry =
                    EntryRef::read(window.get(offset, length)?).map_err(|_| changed(offset))?;
                let ends_block = end == block_end;
                let flow =
                    visit(LogItem::Entry(PlacedEntry { entry, segment: name, offset, ends_block }));
                if flow.is_break() || index >= *wanted.end() {
                    return Ok(flow);
                }
            }
            offset = end;
        }
    }
}
