//! The log thread's worker. It appends blocks of entries, persists the hard state and rotates
//! segments. A new segment is made from a spare that the file thread has preallocated.

use std::sync::Arc;
use std::{io, mem};

use raft_model::{Batch, BootstrapEntry, HardState, LogId, WriteSeq};

use super::shared::SharedStorage;
use super::spares::{SpareSegment, retry_if_deleted};
use crate::log::block::BLOCK_HEADER_BYTES;
use crate::log::open_segment::OpenSegment;
use crate::log::segment::SegmentSpec;
use crate::metadata::hard_state::{DurableFloor, HardStateRecord, SharedHardState};
use crate::metadata::identity;
use crate::quarantine::log_copy::copy_log;
use crate::quarantine::record_lost_writes;
use crate::{
    Disk, ErrorClass, LineageWriter, LogOutcome, LogReport, LogWork, MetadataUpdate,
    SegmentRotation, ShutdownRecord, StorageError, SyncMode,
};

/// Writes the log and the hard state on the calling thread. It spawns no threads.
#[derive(Debug)]
pub struct LogWriter<D: Disk> {
    shared: Arc<SharedStorage<D>>,
    hard_state: SharedHardState<D>,
    segment: OpenSegment<D>,
    /// What to record with the clean shutdown, which saves two syncs.
    shutdown: Option<ShutdownRecord>,
    /// Set after a fatal error or a clean shutdown. No further writes are accepted.
    is_closed: bool,
}

impl<D: Disk> LogWriter<D> {
    pub(crate) fn new(
        shared: Arc<SharedStorage<D>>,
        hard_state: SharedHardState<D>,
        segment: OpenSegment<D>,
    ) -> LogWriter<D> {
        LogWriter { shared, hard_state, segment, shutdown: None, is_closed: false }
    }

    /// Creates the worker for the lineage thread. There must be only one.
    #[must_use]
    pub fn lineage_writer(&self) -> LineageWriter<D> {
        LineageWriter::new(self.shared.clone())
    }

    /// Performs `work` and reports what is now durable.
    ///
    /// After a [`NoSpace`](ErrorClass::NoSpace) error, only the hard state has changed. It is
    /// durable, because its file is preallocated. The caller may retry the work, optionally with a
    /// newer hard state. The exception is [`LogWork::Rebootstrap`], which may be partially applied,
    /// so the process must exit. After any other error the process must exit as well, and every
    /// further call fails.
    ///
    /// # Panics
    ///
    /// Panics if the work is inconsistent with earlier writes: the entries aren't consecutive, the
    /// log doesn't contain their predecessor, or an entry's term exceeds the hard state's.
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
            LogWork::SaveMetadata(update) => self.save_metadata(update),
        };
        match outcome {
            Ok(outcome) => {
                let overhead_bytes = self.growth_since(start_position) - entry_bytes(&outcome);
                let unused_bytes = if self.segment.header.ordinal == start_position.0 {
                    0
                } else {
                    remaining_bytes
                };
                let occupied_bytes = self.shared.log_map().occupied_bytes();
                Ok(LogReport {
                    outcome,
                    overhead_bytes,
                    unused_bytes,
                    occupied_bytes,
                    needs_spares: self.shared.needs_spares(),
                })
            }
            Err(error) => {
                // After a failed write or sync, the contents of the disk are unknown: Linux may
                // mark the pages as clean, so that a second sync succeeds without writing them.
                self.is_closed = error.class() != ErrorClass::NoSpace;
                Err(error)
            }
        }
    }

    /// The number of bytes by which the log has grown since the given segment and offset.
    fn growth_since(&self, (ordinal, end): (u64, u64)) -> u64 {
        if self.segment.header.ordinal == ordinal {
            self.segment.end() - end
        } else {
            self.segment.end()
        }
    }

    /// Saves the hard state, and appends `batches` after the entry `prev`, replacing any later
    /// entries.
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
        // Nothing is overwritten in place: the log is truncated by appending a block without
        // entries.
        let needs_block = !batches.is_empty() || prev != last;
        self.save_hard_state(hard_state)?;
        // Do everything that can run out of space before modifying the log.
        let rotation =
            if needs_block { self.rotate_if_full(bytes)? } else { SegmentRotation::None };
        if needs_block {
            let block = self.segment.append(&self.shared, prev, batches)?;
            if self.shared.sync == SyncMode::Always {
                self.segment.sync(&self.shared)?;
            }
            assert!(
                self.shared.log_map().add_block(&block),
                "the log contains the preceding entry"
            );
            self.segment.keep_buffers(block);
        }
        Ok(LogOutcome::Written { seq, bytes, rotation })
    }

    /// Saves term and vote. A vote needs no space, so a full disk doesn't delay it.
    fn save_hard_state(&mut self, hard_state: Option<HardState>) -> Result<(), StorageError> {
        let mut file = self.hard_state.lock();
        match hard_state {
            Some(hard_state) if hard_state != file.record().hard_state => {
                file.update(|record| record.hard_state = hard_state)
            }
            _ => Ok(()),
        }
    }

    fn assert_valid_write(&self, hard_state: Option<HardState>, prev: LogId, batches: &[Batch]) {
        let current = self.hard_state.lock().record().hard_state;
        let map = self.shared.log_map();
        assert!(
            map.contains(prev),
            "the preceding entry {prev} isn't in the log, which ends at {}",
            map.last()
        );
        let term = hard_state.unwrap_or(current).term;
        assert!(term >= current.term, "term {term} after {}", current.term);
        if let Some(updated) = hard_state
            && updated.term == current.term
            && current.vote.is_some()
        {
            assert_eq!(updated.vote, current.vote, "the vote can't change within a term");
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

    /// Starts another segment if a block with this many bytes of entries doesn't fit.
    fn rotate_if_full(&mut self, bytes: u64) -> Result<SegmentRotation, StorageError> {
        if self.segment.has_space_for(bytes) {
            return Ok(SegmentRotation::None);
        }
        retry_if_deleted(|| self.rotate(bytes))
    }

    /// Starts a segment in which a block with this many bytes of entries fits.
    fn rotate(&mut self, bytes: u64) -> Result<SegmentRotation, StorageError> {
        let block_bytes = BLOCK_HEADER_BYTES as u64 + bytes;
        let (spare, rotation) = match self.shared.take_spare(block_bytes)? {
            Some(spare) => (spare, SegmentRotation::WithSpare),
            None => {
                (self.shared.reuse_or_create_spare(block_bytes)?, SegmentRotation::WithoutSpare)
            }
        };
        // The next segment's header implies that everything before it is durable.
        self.segment.sync(&self.shared)?;
        let prev = self.shared.log_map().last();
        self.start_segment(spare, prev, false, None)?;
        Ok(rotation)
    }

    /// Starts a new log after `base`. Its segment may use the `MinFreeSpace` reserve, because
    /// removing the obsolete segments frees more.
    fn start_new_log(
        &mut self,
        base: LogId,
        bootstrap: Option<&BootstrapEntry>,
    ) -> Result<SegmentRotation, StorageError> {
        let bytes = bootstrap.map_or(0, |entry| BLOCK_HEADER_BYTES + entry.batch().bytes_len());
        retry_if_deleted(|| {
            let shared = &self.shared;
            let (spare, rotation) = match shared.take_spare(bytes as u64)? {
                Some(spare) => (spare, SegmentRotation::WithSpare),
                None => {
                    let bytes = shared.segment_bytes_for(bytes as u64);
                    shared.make_room(&shared.layout.log, bytes)?;
                    (shared.create_spare(bytes)?, SegmentRotation::WithoutSpare)
                }
            };
            self.start_segment(spare, base, true, bootstrap).map(|()| rotation)
        })
    }

    /// Switches to a new segment. Before any further block is written, the [`DurableFloor`] in the
    /// hard state records that everything up to this point is durable.
    fn start_segment(
        &mut self,
        spare: SpareSegment<D>,
        prev: LogId,
        is_reset: bool,
        bootstrap: Option<&BootstrapEntry>,
    ) -> Result<(), StorageError> {
        let HardStateRecord { identity, boot, .. } = *self.hard_state.lock().record();
        let ordinal = self.segment.header.ordinal + 1;
        let identity = bootstrap.map_or(identity, |entry| identity.with_bootstrap(entry));
        let spec = SegmentSpec { identity, ordinal, prev, reset: is_reset, boot };
        let batch = bootstrap.map(BootstrapEntry::batch);
        let segment = OpenSegment::create(&self.shared, spare, spec, batch)?;
        mem::replace(&mut self.segment, segment).advance_modification_time(&self.shared);
        let floor = DurableFloor { ordinal, offset: self.segment.end() };
        self.hard_state.lock().update(|record| {
            record.floor = floor;
            record.identity = identity;
        })
    }

    /// Syncs the log and appends a mark, an empty block that records the sync. The mark is skipped
    /// if it would be redundant or would need a new segment.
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

    /// Replaces the log with an empty one that starts after `base`. The new segment makes all
    /// earlier segments obsolete.
    fn reset(
        &mut self,
        seq: WriteSeq,
        hard_state: Option<HardState>,
        base: LogId,
    ) -> Result<LogOutcome, StorageError> {
        self.save_hard_state(hard_state)?;
        let term = self.hard_state.lock().record().hard_state.term;
        assert!(base.term <= term, "{base} in term {term}");
        let rotation = self.start_new_log(base, None)?;
        Ok(LogOutcome::Written { seq, bytes: 0, rotation })
    }

    /// Replaces the bootstrap entry, and removes all later entries, of which there may be at most
    /// one per term.
    fn rebootstrap(&mut self, bootstrap: &BootstrapEntry) -> Result<LogOutcome, StorageError> {
        {
            let map = self.shared.log_map();
            let (base, last, term_count) = (map.base(), map.last(), map.runs().len() as u64);
            let has_one_entry_per_term = base == LogId::ORIGIN && term_count == last.index.0;
            assert!(
                has_one_entry_per_term,
                "a log up to {last} with {term_count} terms can't be bootstrapped again"
            );
        }
        self.start_new_log(LogId::ORIGIN, Some(bootstrap))?;
        // The lock keeps the file thread from writing the identity at the same time.
        let hard_state = self.hard_state.lock();
        identity::write(&self.shared.disk, &self.shared.layout, &hard_state.record().identity)?;
        Ok(LogOutcome::Rebootstrapped)
    }

    fn save_metadata(&mut self, update: MetadataUpdate) -> Result<LogOutcome, StorageError> {
        let SharedStorage { disk, layout, .. } = &*self.shared;
        // Metadata isn't retried. For a copy, only the snapshot that needs it could free space.
        let fail_without_space = |action| {
            move |error: StorageError| match error.class() {
                ErrorClass::NoSpace => {
                    StorageError::disk(action, &layout.quarantine)(io::Error::other(error))
                }
                _ => error,
            }
        };
        match update {
            MetadataUpdate::Quarantine(reason) => {
                self.hard_state.lock().update(|record| record.pending_quarantine = Some(reason))?;
            }
            MetadataUpdate::Provenance(provenance) => {
                self.hard_state.lock().update(|record| record.provenance = provenance)?;
            }
            MetadataUpdate::CopyLog(committed) => {
                let record = self.hard_state.lock().record().clone();
                copy_log(disk, layout, &record, committed)
                    .map_err(fail_without_space("copy the log to"))?;
            }
            MetadataUpdate::LostWrites(committed) => record_lost_writes(disk, layout, committed)
                .map_err(fail_without_space("record lost writes in"))?,
            MetadataUpdate::Boot(boot) => {
                self.hard_state.lock().update(|record| record.boot = record.boot.max(boot))?;
            }
            MetadataUpdate::Shutdown(shutdown) => self.shutdown = Some(shutdown),
            MetadataUpdate::CloseSegment(ordinal) => return self.close_segment(ordinal),
        }
        Ok(LogOutcome::MetadataSaved)
    }

    fn close_segment(&mut self, ordinal: u64) -> Result<LogOutcome, StorageError> {
        if self.segment.header.ordinal != ordinal {
            return Ok(LogOutcome::MetadataSaved);
        }
        match retry_if_deleted(|| self.rotate(0)) {
            Ok(_) => Ok(LogOutcome::SegmentClosed),
            // The next check of the files asks again.
            Err(error) if error.class() == ErrorClass::NoSpace => Ok(LogOutcome::MetadataSaved),
            Err(error) => Err(error),
        }
    }

    fn stop(&mut self) -> Result<LogOutcome, StorageError> {
        self.write_mark()?;
        let floor =
            DurableFloor { ordinal: self.segment.header.ordinal, offset: self.segment.end() };
        self.hard_state.lock().update(|record| {
            record.floor = floor;
            record.clean_shutdown = true;
            let Some(ShutdownRecord { term, committed, log_time }) = self.shutdown else { return };
            record.last_stop.time = log_time;
            record.last_stop.commit_index = record.last_stop.commit_index.max(committed.index);
            // The writes that waited for disk space were dropped.
            if self.shared.log_map().contains(committed) && record.hard_state.term >= term {
                record.provenance.record_commit(committed, Some(term));
            }
        })?;
        self.segment.advance_modification_time(&self.shared);
        for path in [&self.shared.layout.hard_state, &self.shared.layout.lineage] {
            let _ = self.shared.disk.advance_modification_time(path);
        }
        self.is_closed = true;
        Ok(LogOutcome::Stopped)
    }
}

fn entry_bytes(outcome: &LogOutcome) -> u64 {
    match outcome {
        LogOutcome::Written { bytes, .. } => *bytes,
        LogOutcome::Marked
        | LogOutcome::MetadataSaved
        | LogOutcome::SegmentClosed
        | LogOutcome::Rebootstrapped
        | LogOutcome::Stopped => 0,
    }
}
