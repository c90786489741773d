//! The work of the log thread: blocks, hard state, rotation.

use std::sync::Arc;

use raft_model::{Batch, BootstrapEntry, HardState, LogId, WriteSeq};

use super::block::BLOCK_HEADER_BYTES;
use super::hard_state::{DurableFloor, HardStateFile};
use super::open_segment::OpenSegment;
use super::segment::SegmentSpec;
use super::shared::{SharedStorage, SpareSegment};
use super::{
    Disk, ErrorClass, LogOutcome, LogReport, LogWork, MetadataUpdate, SegmentRotation,
    StorageError, SyncMode,
};
use super::{identity, lineage};

/// Writes the log and the hard state. It belongs to one thread and starts none.
#[derive(Debug)]
pub struct LogWriter<D: Disk> {
    shared: Arc<SharedStorage<D>>,
    hard_state: HardStateFile<D>,
    segment: OpenSegment<D>,
    lineage_file: Option<D::File>,
    /// Whether an error or a stop has ended all writing.
    is_closed: bool,
}

impl<D: Disk> LogWriter<D> {
    pub(super) fn new(
        shared: Arc<SharedStorage<D>>,
        hard_state: HardStateFile<D>,
        segment: OpenSegment<D>,
    ) -> LogWriter<D> {
        LogWriter { shared, hard_state, segment, lineage_file: None, is_closed: false }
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
        if self.is_closed {
            return Err(StorageError::Poisoned);
        }
        let start_position = (self.segment.header.ordinal, self.segment.end());
        let remaining_bytes = self.segment.remaining_bytes();
        let outcome = match work {
            LogWork::Write { seq, hard_state, prev, batches } => {
                self.write(seq, hard_state, prev, &batches)
            }
            LogWork::Mark => self.write_mark().map(|()| LogOutcome::Marked),
            LogWork::Reset { seq, hard_state, base } => self.reset(seq, hard_state, base),
            LogWork::Rebootstrap { bootstrap } => self.rebootstrap(&bootstrap),
            LogWork::Stop => self.stop(),
            LogWork::SaveMetadata(update) => {
                self.save_metadata(update).map(|()| LogOutcome::MetadataSaved)
            }
        };
        match outcome {
            Ok(outcome) => {
                let overhead_bytes = self.growth_since(start_position) - entry_bytes(&outcome);
                let unused_bytes = if self.segment.header.ordinal == start_position.0 {
                    0
                } else {
                    remaining_bytes
                };
                Ok(LogReport {
                    outcome,
                    overhead_bytes,
                    unused_bytes,
                    spares_needed: self.shared.spares_needed(),
                })
            }
            Err(error) => {
                // After a failed write or sync nobody knows what is on the disk: Linux may mark the
                // pages as clean, so that a second sync succeeds without writing them.
                self.is_closed = error.class() != ErrorClass::NoSpace;
                Err(error)
            }
        }
    }

    /// How much the log has grown since the open segment had this ordinal and this end.
    fn growth_since(&self, (ordinal, end): (u64, u64)) -> u64 {
        if self.segment.header.ordinal == ordinal {
            self.segment.end() - end
        } else {
            self.segment.end()
        }
    }

    fn write(
        &mut self,
        seq: WriteSeq,
        hard_state: Option<HardState>,
        prev: LogId,
        batches: &[Batch],
    ) -> Result<LogOutcome, StorageError> {
        self.assert_valid_write(hard_state, prev, batches);
        let last = self.shared.log_map().last();
        let bytes = batches.iter().map(|batch| batch.bytes_len() as u64).sum();
        // Nothing is overwritten: a block without entries cuts the log.
        let needs_block = !batches.is_empty() || prev != last;
        self.save_hard_state(hard_state)?;
        // Whatever can fail for lack of space comes before the log is changed.
        let rotation =
            if needs_block { self.rotate_if_full(bytes)? } else { SegmentRotation::None };
        if needs_block {
            let block = self.segment.append(&self.shared, prev, batches)?;
            if self.shared.sync == SyncMode::Always {
                self.segment.sync(&self.shared)?;
            }
            assert!(self.shared.log_map().add_block(&block), "the log holds the kept entry");
            self.segment.recycle(block);
        }
        Ok(LogOutcome::Written { seq, bytes, rotation })
    }

    /// Saves term and vote. A vote needs no space, so a full disk doesn't delay it.
    fn save_hard_state(&mut self, hard_state: Option<HardState>) -> Result<(), StorageError> {
        match hard_state {
            Some(hard_state) if hard_state != self.hard_state.record().hard_state => {
                self.hard_state.update(|record| record.hard_state = hard_state)
            }
            _ => Ok(()),
        }
    }

    fn assert_valid_write(&self, hard_state: Option<HardState>, prev: LogId, batches: &[Batch]) {
        let map = self.shared.log_map();
        assert!(
            map.contains(prev),
            "{prev} is to be kept, but isn't in the log up to {}",
            map.last()
        );
        let current = self.hard_state.record().hard_state;
        let term = hard_state.unwrap_or(current).term;
        assert!(term >= current.term, "term {term} after {}", current.term);
        if let Some(updated) = hard_state
            && updated.term == current.term
            && current.vote.is_some()
        {
            assert_eq!(updated.vote, current.vote, "a vote is given once in a term");
        }
        let mut tail = prev;
        for batch in batches {
            let (first, last) = (batch.first(), batch.last());
            assert_eq!(tail.index + 1, first.index, "{batch:?} after {tail}");
            assert!(tail.term <= first.term, "{batch:?} after {tail}");
            assert!(last.term <= term, "{batch:?} in term {term}");
            tail = last;
        }
    }

    /// Begins another segment if a block with this many bytes of entries doesn't fit.
    fn rotate_if_full(&mut self, bytes: u64) -> Result<SegmentRotation, StorageError> {
        if self.segment.has_space_for(bytes) {
            return Ok(SegmentRotation::None);
        }
        let block_bytes = BLOCK_HEADER_BYTES as u64 + bytes;
        let (spare, rotation) = match self.shared.take_spare(block_bytes)? {
            Some(spare) => (spare, SegmentRotation::WithSpare),
            None => {
                let bytes = self.shared.segment_bytes_for(block_bytes);
                (self.shared.create_spare_checked(bytes)?, SegmentRotation::WithoutSpare)
            }
        };
        // The head of the next segment will say that everything before it is durable.
        self.segment.sync(&self.shared)?;
        self.shared.record_mean_block_bytes(self.segment.mean_block_bytes());
        let prev = self.shared.log_map().last();
        self.start_segment(spare, prev, false, None)?;
        Ok(rotation)
    }

    /// A spare for a segment that voids all others and begins with a block of `bytes`. It may use
    /// the space that `MinFreeSpace` keeps free, because the voided segments free more.
    fn spare_for_reset(
        &self,
        bytes: u64,
    ) -> Result<(SpareSegment<D>, SegmentRotation), StorageError> {
        match self.shared.take_spare(bytes)? {
            Some(spare) => Ok((spare, SegmentRotation::WithSpare)),
            None => {
                let bytes = self.shared.segment_bytes_for(bytes);
                Ok((self.shared.create_spare(bytes)?, SegmentRotation::WithoutSpare))
            }
        }
    }

    /// Continues in a new segment. Before any further block is written, the hard state notes that
    /// everything up to there is durable: see [`DurableFloor`].
    fn start_segment(
        &mut self,
        spare: SpareSegment<D>,
        prev: LogId,
        reset: bool,
        bootstrap: Option<&BootstrapEntry>,
    ) -> Result<(), StorageError> {
        let record = self.hard_state.record();
        let ordinal = self.segment.header.ordinal + 1;
        let identity =
            bootstrap.map_or(record.identity, |entry| record.identity.with_bootstrap(entry));
        let spec = SegmentSpec { identity, ordinal, prev, reset, boot: record.boot };
        let batch = bootstrap.map(BootstrapEntry::batch);
        self.segment = OpenSegment::create(&self.shared, spare, spec, batch)?;
        let floor = DurableFloor { ordinal, offset: self.segment.end() };
        self.hard_state.update(|record| {
            record.floor = floor;
            record.identity = identity;
        })
    }

    /// Makes everything written durable, and adds a block that says so. The block is omitted if it
    /// would say nothing new, or if it would need another segment.
    fn write_mark(&mut self) -> Result<(), StorageError> {
        self.segment.sync(&self.shared)?;
        if !self.segment.needs_mark() || !self.segment.has_space_for(0) {
            return Ok(());
        }
        let last = self.shared.log_map().last();
        let block = self.segment.append(&self.shared, last, &[])?;
        self.segment.sync(&self.shared)?;
        assert!(self.shared.log_map().add_block(&block), "a mark follows the last entry");
        Ok(())
    }

    fn reset(
        &mut self,
        seq: WriteSeq,
        hard_state: Option<HardState>,
        base: LogId,
    ) -> Result<LogOutcome, StorageError> {
        self.save_hard_state(hard_state)?;
        let term = self.hard_state.record().hard_state.term;
        assert!(base.term <= term, "{base} in term {term}");
        let (spare, rotation) = self.spare_for_reset(0)?;
        self.start_segment(spare, base, true, None)?;
        Ok(LogOutcome::Written { seq, bytes: 0, rotation })
    }

    fn rebootstrap(&mut self, bootstrap: &BootstrapEntry) -> Result<LogOutcome, StorageError> {
        {
            let map = self.shared.log_map();
            let (base, last, terms) = (map.base(), map.last(), map.runs().len() as u64);
            let only_elections = base == LogId::ORIGIN && terms == last.index.0;
            assert!(only_elections, "a log up to {last} with {terms} terms can't be given up");
        }
        let block_bytes = BLOCK_HEADER_BYTES + bootstrap.batch().bytes_len();
        let (spare, _) = self.spare_for_reset(block_bytes as u64)?;
        self.start_segment(spare, LogId::ORIGIN, true, Some(bootstrap))?;
        let identity = self.hard_state.record().identity;
        identity::write(&self.shared.disk, &self.shared.layout, &identity)?;
        Ok(LogOutcome::Rebootstrapped)
    }

    fn save_metadata(&mut self, update: MetadataUpdate) -> Result<(), StorageError> {
        match update {
            MetadataUpdate::Lineage(lineage) => {
                if self.lineage_file.is_none() {
                    self.lineage_file = lineage::open(&self.shared.disk, &self.shared.layout);
                }
                if let Some(file) = &self.lineage_file {
                    lineage::write(file, self.hard_state.record().identity, &lineage);
                }
                Ok(())
            }
            MetadataUpdate::Quarantine(reason) => {
                self.hard_state.update(|record| record.pending_quarantine = Some(reason))
            }
            MetadataUpdate::Provenance(provenance) => {
                self.hard_state.update(|record| record.provenance = provenance)
            }
            MetadataUpdate::Boot(boot) => {
                self.hard_state.update(|record| record.boot = record.boot.max(boot))
            }
        }
    }

    fn stop(&mut self) -> Result<LogOutcome, StorageError> {
        self.write_mark()?;
        let floor =
            DurableFloor { ordinal: self.segment.header.ordinal, offset: self.segment.end() };
        self.hard_state.update(|record| {
            record.floor = floor;
            record.clean_shutdown = true;
        })?;
        self.is_closed = true;
        Ok(LogOutcome::Stopped)
    }
}

fn entry_bytes(outcome: &LogOutcome) -> u64 {
    match outcome {
        LogOutcome::Written { bytes, .. } => *bytes,
        LogOutcome::Marked
        | LogOutcome::MetadataSaved
        | LogOutcome::Rebootstrapped
        | LogOutcome::Stopped => 0,
    }
}
