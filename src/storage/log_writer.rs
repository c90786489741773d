//! The work of the log thread: blocks, hard state, rotation.

use std::sync::Arc;

use raft_model::{Batch, BootstrapEntry, HardState, LogId, WriteSeq};

use super::block::BLOCK_HEAD_BYTES;
use super::hard_state::{Floor, HardStateFile};
use super::open_segment::OpenSegment;
use super::segment::NewSegment;
use super::shared::{Shared, Spare};
use super::{Disk, ErrorClass, LogDone, LogReport, LogWork, Memo, Rotated, StorageError, SyncMode};
use super::{identity, lineage};

/// Writes the log and the hard state. It belongs to one thread and starts none.
#[derive(Debug)]
pub struct LogWriter<D: Disk> {
    shared: Arc<Shared<D>>,
    hard_state: HardStateFile<D>,
    open: OpenSegment<D>,
    lineage_file: Option<D::File>,
    /// Whether an error or a stop has ended all writing.
    ended: bool,
}

impl<D: Disk> LogWriter<D> {
    pub(super) fn new(
        shared: Arc<Shared<D>>,
        hard_state: HardStateFile<D>,
        open: OpenSegment<D>,
    ) -> LogWriter<D> {
        LogWriter { shared, hard_state, open, lineage_file: None, ended: false }
    }

    /// Does `work` and returns what is durable now.
    ///
    /// After an error of class [`NoSpace`](ErrorClass::NoSpace) only the hard state has changed. It
    /// always has space, so it is durable. The caller may give the same work again, also with a
    /// newer hard state. The exception is [`LogWork::Rebootstrap`], which may be half done: the process
    /// must then exit. After any other error the process must exit, too, and every further call
    /// fails.
    ///
    /// # Panics
    ///
    /// If the work doesn't fit what was written before: the entries aren't consecutive, the log
    /// doesn't hold the entry to keep, or an entry has a term above that of the hard state.
    pub fn perform(&mut self, work: LogWork) -> Result<LogReport, StorageError> {
        if self.ended {
            return Err(StorageError::Poisoned);
        }
        let before = (self.open.head.ordinal, self.open.end());
        let rest = self.open.rest();
        let done = match work {
            LogWork::Write { seq, hard_state, keep, batches } => {
                self.write(seq, hard_state, keep, &batches)
            }
            LogWork::Mark => self.mark().map(|()| LogDone::Marked),
            LogWork::Reset { seq, hard_state, base } => self.reset(seq, hard_state, base),
            LogWork::Rebootstrap { bootstrap } => self.rebootstrap(&bootstrap),
            LogWork::Stop => self.stop(),
            LogWork::Remember(memo) => self.remember(memo).map(|()| LogDone::Remembered),
        };
        match done {
            Ok(done) => {
                let overhead = self.grown_since(before) - entry_bytes(&done);
                let unused = if self.open.head.ordinal == before.0 { 0 } else { rest };
                Ok(LogReport { done, overhead, unused, spares_wanted: self.shared.spares_wanted() })
            }
            Err(error) => {
                // After a failed write or sync nobody knows what is on the disk: Linux may mark the
                // pages as clean, so that a second sync succeeds without writing them.
                self.ended = error.class() != ErrorClass::NoSpace;
                Err(error)
            }
        }
    }

    /// How much the log has grown since the open segment had this ordinal and this end.
    fn grown_since(&self, (ordinal, end): (u64, u64)) -> u64 {
        match self.open.head.ordinal == ordinal {
            true => self.open.end() - end,
            false => self.open.end(),
        }
    }

    fn write(
        &mut self,
        seq: WriteSeq,
        hard_state: Option<HardState>,
        keep: LogId,
        batches: &[Batch],
    ) -> Result<LogDone, StorageError> {
        self.check(hard_state, keep, batches);
        let last = self.shared.map().last();
        let bytes = batches.iter().map(|batch| batch.bytes_len() as u64).sum();
        // Nothing is overwritten: a block without entries cuts the log.
        let appends = !batches.is_empty() || keep != last;
        self.save(hard_state)?;
        // Whatever can fail for lack of space comes before the log is changed.
        let rotated = if appends { self.make_room(bytes)? } else { Rotated::No };
        if appends {
            let block = self.open.append(&self.shared, keep, batches)?;
            if self.shared.sync == SyncMode::Always {
                self.open.sync(&self.shared)?;
            }
            assert!(self.shared.map().add_block(&block), "the log holds the kept entry");
            self.open.take_back(block);
        }
        Ok(LogDone::Written { seq, bytes, rotated })
    }

    /// Saves term and vote. A vote needs no space, so a full disk doesn't delay it.
    fn save(&mut self, hard_state: Option<HardState>) -> Result<(), StorageError> {
        match hard_state {
            Some(hard_state) if hard_state != self.hard_state.record().hard_state => {
                self.hard_state.save(|record| record.hard_state = hard_state)
            }
            _ => Ok(()),
        }
    }

    fn check(&self, hard_state: Option<HardState>, keep: LogId, batches: &[Batch]) {
        let map = self.shared.map();
        assert!(map.holds(keep), "{keep} is to be kept, but isn't in the log up to {}", map.last());
        let before = self.hard_state.record().hard_state;
        let term = hard_state.unwrap_or(before).term;
        assert!(term >= before.term, "term {term} after {}", before.term);
        if let Some(new) = hard_state
            && new.term == before.term
            && before.vote.is_some()
        {
            assert_eq!(new.vote, before.vote, "a vote is given once in a term");
        }
        let mut previous = keep;
        for batch in batches {
            let (first, last) = (batch.first(), batch.last());
            assert_eq!(previous.index + 1, first.index, "{batch:?} after {previous}");
            assert!(previous.term <= first.term, "{batch:?} after {previous}");
            assert!(last.term <= term, "{batch:?} in term {term}");
            previous = last;
        }
    }

    /// Begins another segment if a block with this many bytes of entries doesn't fit.
    fn make_room(&mut self, bytes: u64) -> Result<Rotated, StorageError> {
        if self.open.fits(bytes) {
            return Ok(Rotated::No);
        }
        let block = BLOCK_HEAD_BYTES as u64 + bytes;
        let (spare, rotated) = match self.shared.take_spare(block)? {
            Some(spare) => (spare, Rotated::OntoSpare),
            None => {
                let bytes = self.shared.segment_bytes_for(block);
                (self.shared.make_further_spare(bytes)?, Rotated::WithoutSpare)
            }
        };
        // The head of the next segment will say that everything before it is durable.
        self.open.sync(&self.shared)?;
        self.shared.had_blocks_of(self.open.mean_block_bytes());
        let before = self.shared.map().last();
        self.begin_segment(spare, before, false, None)?;
        Ok(rotated)
    }

    /// A spare for a segment that voids all others and begins with a block of `bytes`. It may use
    /// the space that `MinFreeSpace` keeps free, because the voided segments free more.
    fn spare(&self, bytes: u64) -> Result<(Spare<D>, Rotated), StorageError> {
        match self.shared.take_spare(bytes)? {
            Some(spare) => Ok((spare, Rotated::OntoSpare)),
            None => {
                let bytes = self.shared.segment_bytes_for(bytes);
                Ok((self.shared.make_spare(bytes)?, Rotated::WithoutSpare))
            }
        }
    }

    /// Continues in a new segment. Before any further block is written, the hard state notes that
    /// everything up to there is durable: see [`Floor`].
    fn begin_segment(
        &mut self,
        spare: Spare<D>,
        before: LogId,
        reset: bool,
        bootstrap: Option<&BootstrapEntry>,
    ) -> Result<(), StorageError> {
        let record = self.hard_state.record();
        let ordinal = self.open.head.ordinal + 1;
        let identity =
            bootstrap.map_or(record.identity, |entry| record.identity.bootstrapped(entry));
        let new = NewSegment { identity, ordinal, before, reset, boot: record.boot };
        let batch = bootstrap.map(BootstrapEntry::batch);
        self.open = OpenSegment::begin(&self.shared, spare, new, batch)?;
        let floor = Floor { ordinal, offset: self.open.end() };
        self.hard_state.save(|record| {
            record.floor = floor;
            record.identity = identity;
        })
    }

    /// Makes everything written durable, and adds a block that says so. The block is omitted if it
    /// would say nothing new, or if it would need another segment.
    fn mark(&mut self) -> Result<(), StorageError> {
        self.open.sync(&self.shared)?;
        if !self.open.is_unmarked() || !self.open.fits(0) {
            return Ok(());
        }
        let last = self.shared.map().last();
        let block = self.open.append(&self.shared, last, &[])?;
        self.open.sync(&self.shared)?;
        assert!(self.shared.map().add_block(&block), "a mark follows the last entry");
        Ok(())
    }

    fn reset(
        &mut self,
        seq: WriteSeq,
        hard_state: Option<HardState>,
        base: LogId,
    ) -> Result<LogDone, StorageError> {
        self.save(hard_state)?;
        let term = self.hard_state.record().hard_state.term;
        assert!(base.term <= term, "{base} in term {term}");
        let (spare, rotated) = self.spare(0)?;
        self.begin_segment(spare, base, true, None)?;
        Ok(LogDone::Written { seq, bytes: 0, rotated })
    }

    fn rebootstrap(&mut self, bootstrap: &BootstrapEntry) -> Result<LogDone, StorageError> {
        {
            let map = self.shared.map();
            let (base, last, terms) = (map.base(), map.last(), map.runs().len() as u64);
            let only = base == LogId::ORIGIN && terms == last.index.0;
            assert!(only, "a log up to {last} with {terms} terms can't be given up");
        }
        let needed = BLOCK_HEAD_BYTES + bootstrap.batch().bytes_len();
        let (spare, _) = self.spare(needed as u64)?;
        self.begin_segment(spare, LogId::ORIGIN, true, Some(bootstrap))?;
        let identity = self.hard_state.record().identity;
        identity::write(&self.shared.disk, &self.shared.layout, &identity)?;
        Ok(LogDone::Rebootstrapped)
    }

    fn remember(&mut self, memo: Memo) -> Result<(), StorageError> {
        match memo {
            Memo::Lineage(lineage) => {
                if self.lineage_file.is_none() {
                    self.lineage_file = lineage::open(&self.shared.disk, &self.shared.layout);
                }
                if let Some(file) = &self.lineage_file {
                    lineage::write(file, self.hard_state.record().identity, &lineage);
                }
                Ok(())
            }
            Memo::Judgement(made) => self.hard_state.save(|record| record.judgement = Some(made)),
            Memo::Provenance(provenance) => {
                self.hard_state.save(|record| record.provenance = provenance)
            }
            Memo::Boot(boot) => self.hard_state.save(|record| record.boot = record.boot.max(boot)),
        }
    }

    fn stop(&mut self) -> Result<LogDone, StorageError> {
        self.mark()?;
        let floor = Floor { ordinal: self.open.head.ordinal, offset: self.open.end() };
        self.hard_state.save(|record| {
            record.floor = floor;
            record.clean = true;
        })?;
        self.ended = true;
        Ok(LogDone::Stopped)
    }
}

fn entry_bytes(done: &LogDone) -> u64 {
    match done {
        LogDone::Written { bytes, .. } => *bytes,
        LogDone::Marked | LogDone::Remembered | LogDone::Rebootstrapped | LogDone::Stopped => 0,
    }
}
