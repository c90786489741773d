//! Adds the blocks of a view's last segment, and tells damage from the end of the log.
//!
//! The rules are those of a start, in `docs/file-formats.md`. Tests and fuzzing compare the two.

use raft_model::{Index, LogId, Term};

use super::LogView;
use super::runs::{Run, Runs};
use crate::block::{BLOCK_HEAD_BYTES, BlockHead};
use crate::hard_state;
use crate::listing::SegmentFile;
use crate::log_map::BlockPlace;
use crate::scan::{Fault, SegmentScan, Window, read_block, search_rest};
use crate::segment::SegmentHead;
use crate::{Disk, SegmentSummary, StorageError};

/// What is known about the end of a segment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    /// The next segment's head names this as the last entry.
    At(LogId),
    /// The next segment is missing, or its head is bad.
    Unknown,
    /// It is the last segment.
    Open,
}

impl Ending {
    pub(super) fn of(segment: &SegmentFile, next: Option<&SegmentFile>) -> Ending {
        let Some(next) = next else { return Ending::Open };
        match next.head {
            Ok(head) if next.follows(segment) => Ending::At(head.before),
            _ => Ending::Unknown,
        }
    }
}

/// Reads the last segment of a view.
pub(super) struct BlockReader<'a, D: Disk> {
    pub(super) view: &'a mut LogView<D>,
    pub(super) window: Window<'a, D::File>,
    pub(super) head: SegmentHead,
    pub(super) ending: Ending,
}

impl<D: Disk> LogView<D> {
    /// Reads on in the last segment, up to its end.
    pub(super) fn add_blocks(&mut self, ending: Ending) -> Result<(), StorageError> {
        let segment = self.segments.last().expect("a segment was begun");
        let file = self.open(segment, self.access)?;
        let window = Window::new(&*file, self.layout.log.join(&segment.summary.name))?;
        let head = segment.head;
        BlockReader { view: self, window, head, ending }.read()
    }
}

impl<D: Disk> BlockReader<'_, D> {
    fn read(&mut self) -> Result<(), StorageError> {
        self.summary().file_bytes = self.window.length();
        // One search of the rest serves all faults. One for each would take quadratic time.
        let mut searched: Option<SegmentScan> = None;
        loop {
            let fault = self.add_whole_blocks()?;
            if self.has_reached_ending() || self.is_at_unwritten_end()? {
                return Ok(());
            }
            let mut scan = SegmentScan::ending_at(self.summary().end, fault);
            match searched {
                Some(rest) => (scan.written_to, scan.watermark) = (rest.written_to, rest.watermark),
                None => search_rest(&mut self.window, &self.head, &mut scan)?,
            }
            if !self.is_damage(&scan)? {
                self.judge_end(&scan);
                return Ok(());
            }
            let has_more_blocks = self.salvage(&scan)?;
            if !has_more_blocks {
                return Ok(());
            }
            searched = Some(scan);
        }
    }

    /// Adds blocks up to the first place that has no whole one, and returns what is there.
    fn add_whole_blocks(&mut self) -> Result<Fault, StorageError> {
        let mut end = self.summary().end;
        // Blocks after the ending count only if a later one returns to it.
        let mut undecided = Vec::new();
        loop {
            let block = match self.block_after(end)? {
                Ok(block) => block,
                Err(fault) => return Ok(fault),
            };
            end = block.head.end();
            let counts = !self.has_reached_ending() || self.ending == Ending::At(block.last);
            undecided.push(block);
            if counts {
                undecided.drain(..).for_each(|block| self.add(&block));
            }
        }
    }

    fn block_after(&mut self, end: u64) -> Result<Result<BlockPlace, Fault>, StorageError> {
        let Some(head) = self.head_at(self.head.aligned(end))? else {
            return Ok(Err(Fault::NoHead));
        };
        let dates = &mut self.view.dates;
        let read =
            read_block(&mut self.window, self.head.ordinal, head, |entry| dates.learn(entry))?;
        Ok(read.map(|found| found.place))
    }

    pub(super) fn head_at(&mut self, offset: u64) -> Result<Option<BlockHead>, StorageError> {
        let bytes = self.window.get(offset, BLOCK_HEAD_BYTES)?;
        Ok(BlockHead::decode(bytes, self.head.salt, offset))
    }

    fn add(&mut self, block: &BlockPlace) {
        let head = block.head;
        if head.before.index < self.view.base().index
            && self.view.segments.first().is_some_and(|first| first.head.continues_log())
        {
            self.view.runs = Runs::after(head.before);
        }
        self.summary().end = head.end();
        self.summary().blocks += 1;
        if let Err(what) = self.check_fit(block) {
            let entries = head.lost_entries(self.view.runs.last);
            return self.add_damage(head.offset, what, entries);
        }
        self.view.follows_damage = false;
        self.view.runs.end_at(head.before.index);
        for (position, run) in block.runs.iter().enumerate() {
            let next = block.runs.get(position + 1);
            self.add_run(Run {
                term: run.term,
                first: run.first,
                last: next.map_or(block.last.index, |next| next.first.previous()),
                segment: self.view.segments.len() - 1,
                offset: head.entries_at(),
                block_end: head.end(),
            });
        }
    }

    /// Checks that a node can have written this block after the ones before it.
    fn check_fit(&mut self, block: &BlockPlace) -> Result<(), String> {
        if block.last.term > self.hard_state_term() {
            // A running node may have stored a later term meanwhile.
            let view = &mut *self.view;
            let present = hard_state::read(&view.disk, &view.layout, view.access);
            if let (Some(record), Ok(present)) = (&mut view.record, present) {
                record.hard_state = present.record.hard_state;
            }
        }
        block.check_term(self.hard_state_term())?;
        let (before, runs) = (block.head.before, &self.view.runs);
        let fits = match runs.term_at(before.index) {
            _ if before.index < runs.base.index => false,
            _ if self.view.follows_damage => true,
            Some(term) => term == before.term,
            // That entry is damaged or forgotten, or doesn't exist.
            None => before.index <= runs.last,
        };
        match fits {
            true => Ok(()),
            false => Err(block.head.describe_missing_predecessor()),
        }
    }

    fn hard_state_term(&self) -> Term {
        self.view.record.as_ref().map_or(Term(u64::MAX), |record| record.hard_state.term)
    }

    pub(super) fn add_run(&mut self, run: Run) {
        self.view.runs.push(run);
        let summary = self.summary();
        let (lowest, highest) = summary.entries.unwrap_or((run.first, run.last));
        summary.entries = Some((lowest.min(run.first), highest.max(run.last)));
        summary.entry_count += run.last.0 - run.first.0 + 1;
    }

    fn has_reached_ending(&self) -> bool {
        let Ending::At(last) = self.ending else { return false };
        let runs = &self.view.runs;
        // The term of a damaged or forgotten entry is unknown.
        runs.last == last.index && runs.term_at(last.index).is_none_or(|term| term == last.term)
    }

    /// A follower of the log comes here several times a second, too often to search the whole rest.
    fn is_at_unwritten_end(&mut self) -> Result<bool, StorageError> {
        if !self.view.is_following || self.ending != Ending::Open {
            return Ok(false);
        }
        let end = self.summary().end;
        let bytes = self.window.get(self.head.aligned(end), BLOCK_HEAD_BYTES)?;
        Ok(bytes.iter().all(|byte| *byte == 0))
    }

    fn is_damage(&mut self, scan: &SegmentScan) -> Result<bool, StorageError> {
        let floor = self.view.record.as_ref().map(|record| record.floor).unwrap_or_default();
        match self.ending {
            Ending::At(_) => Ok(true),
            // Without the rest of its directory, nothing shows that a bad end wasn't durable.
            _ if self.view.record.is_none() && scan.written_to > self.head.aligned(scan.end) => {
                self.is_still_unreadable(scan)
            }
            _ if !scan.is_end_lost(&self.head, floor) => Ok(false),
            Ending::Open => self.is_still_unreadable(scan),
            Ending::Unknown => Ok(true),
        }
    }

    /// A running node may have finished the block, and written others, during the search.
    fn is_still_unreadable(&mut self, scan: &SegmentScan) -> Result<bool, StorageError> {
        self.window.invalidate();
        Ok(self.block_after(scan.end)?.is_err())
    }

    /// Decides whether the end of the log, where no durable block is lacking, is clean, torn or cut.
    fn judge_end(&mut self, scan: &SegmentScan) {
        if self.ending != Ending::Open {
            return;
        }
        // A start shortens all segments but the last, and a single one may be any of them.
        if self.view.record.is_some()
            && let Err(what) = self.head.check_length(self.window.length())
        {
            self.add_damage(self.window.length(), what, (self.view.runs.last.next(), None));
        } else if let Some(torn) = scan.torn_tail(&self.summary().name) {
            self.view.torn = Some(torn);
        }
    }

    pub(super) fn add_damage(
        &mut self,
        offset: u64,
        what: String,
        entries: (Index, Option<Index>),
    ) {
        let name = self.summary().name.clone();
        self.view.add_damage(&name, offset, what, Some(entries));
    }

    pub(super) fn summary(&mut self) -> &mut SegmentSummary {
        &mut self.view.segments.last_mut().expect("a segment was begun").summary
    }
}
