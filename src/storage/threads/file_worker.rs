//! The file thread's worker. It prepares spare segments, reads old entries, handles snapshots,
//! compacts the log, and checks the files.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::BytesMut;
use raft_model::{Batch, Index, MAX_ENTRY_BYTES, SnapshotId};

use super::file_check::FileChecker;
use super::shared::SharedStorage;
use crate::directory::space;
use crate::disk::durable::remove_durably;
use crate::log::map::Extent;
use crate::log::outline::OutlineWriter;
use crate::log::reader::EntryReader;
use crate::log::segment::SegmentHeader;
use crate::metadata::hard_state::SharedHardState;
use crate::snapshot::{PartialSnapshot, SnapshotWorker};
use crate::{Disk, ErrorClass, FileReport, FileWork, StorageError};

const MAX_EXTENTS_PER_READ: usize = 64;

/// The number of segments removed per step, so that the driver can pause between two removals.
/// Compaction exceeds it if the log can't start at that segment boundary.
const REMOVAL_BATCH_SIZE: usize = 1;

/// The upper bound on the entry bytes returned by one read, regardless of the requested limit.
const MAX_READ_BYTES: u64 = 4 * MAX_ENTRY_BYTES as u64;

/// Performs slow file I/O on the calling thread. It spawns no threads.
#[derive(Debug)]
pub struct FileWorker<D: Disk> {
    shared: Arc<SharedStorage<D>>,
    reader: EntryReader<D>,
    snapshots: SnapshotWorker<D>,
    outline_writer: OutlineWriter,
    checker: FileChecker<D>,
}

impl<D: Disk> FileWorker<D> {
    pub(crate) fn new(
        shared: Arc<SharedStorage<D>>,
        hard_state: SharedHardState<D>,
        retained: Vec<SnapshotId>,
        partial: Option<&PartialSnapshot>,
    ) -> Result<FileWorker<D>, StorageError> {
        let snapshots = SnapshotWorker::new(shared.clone(), retained, partial)?;
        Ok(FileWorker {
            checker: FileChecker::new(&shared, hard_state),
            shared,
            reader: EntryReader::new(),
            snapshots,
            outline_writer: OutlineWriter::default(),
        })
    }

    /// Performs `work` and returns the result. After an error, the process must exit.
    ///
    /// # Panics
    ///
    /// Panics if `work` continues a snapshot that wasn't started, leaves no snapshot that covers
    /// the start of the log, or removes entries that the second newest snapshot doesn't cover.
    pub fn perform(&mut self, work: FileWork) -> Result<FileReport, StorageError> {
        match work {
            FileWork::PrepareSpares => match self.shared.prepare_spare() {
                Ok(()) if self.shared.needs_spares() => Ok(FileReport::SparesPending),
                Ok(()) => Ok(FileReport::SparesReady),
                Err(error) if error.class() == ErrorClass::NoSpace => {
                    Ok(FileReport::NoSpaceForSpare(error))
                }
                Err(error) => Err(error),
            },
            FileWork::ReadEntries { request_id, first, last, max_bytes } => {
                let result = self.read_entries(first, last, max_bytes.min(MAX_READ_BYTES));
                if result.is_err() {
                    self.outline_writer.remove_all(&self.shared);
                }
                report_read(request_id, result, |data| match data {
                    Some(batch) => FileReport::Entries { request_id, batch },
                    None => FileReport::EntriesUnavailable { request_id },
                })
            }
            FileWork::StartSnapshot { header, source } => {
                self.snapshots.start_build(header, source)
            }
            FileWork::ContinueSnapshot { budget } => self.snapshots.continue_build(budget),
            FileWork::ReadChunk { request_id, snapshot, offset, max_bytes } => {
                let result = self.snapshots.read_chunk(snapshot, offset, max_bytes);
                report_read(request_id, result, |data| match data {
                    Some(bytes) => FileReport::Chunk { request_id, bytes },
                    None => FileReport::ChunkUnavailable { request_id },
                })
            }
            FileWork::StoreChunk { snapshot, offset, bytes } => {
                self.snapshots.store_chunk(snapshot, offset, &bytes)
            }
            FileWork::DiscardReceived { snapshot } => self.snapshots.discard_received(snapshot),
            FileWork::LoadReceived { snapshot, sink } => {
                self.snapshots.load_received(snapshot, sink)
            }
            FileWork::LoadRetained { snapshot, sink } => {
                self.snapshots.load_retained(snapshot, sink)
            }
            FileWork::ContinueLoad { budget } => self.snapshots.continue_load(budget),
            FileWork::DropSnapshots { keep } => {
                let base = self.shared.log_map().base();
                let report = self.snapshots.remove_all_except(&keep, base);
                self.checker.on_snapshots_changed(&self.snapshots);
                report
            }
            FileWork::MeasureSpace => self.measure_space(),
            FileWork::CheckFiles { is_thorough } => self.check_files(is_thorough),
            FileWork::Scrub { budget } => {
                let (bytes, is_finished) =
                    self.checker.scrub(&self.shared, &mut self.snapshots, budget);
                Ok(FileReport::Scrubbed { bytes, is_finished })
            }
            FileWork::DiscardDamagedLog { through } => self.discard_damaged_log(through),
            FileWork::WriteOutline => {
                // Each check would remove it again.
                let has_more =
                    !self.checker.has_damaged_segment() && self.outline_writer.step(&self.shared);
                Ok(FileReport::OutlineWritten { has_more })
            }
            FileWork::Free(value) => {
                drop(value);
                Ok(FileReport::Freed)
            }
            FileWork::Compact { through, retain_after, max_bytes, reuse_bytes } => {
                self.compact(through, retain_after, max_bytes, reuse_bytes)
            }
        }
    }

    fn check_files(&mut self, is_thorough: bool) -> Result<FileReport, StorageError> {
        let check = self.checker.check(&self.shared, &mut self.snapshots, is_thorough)?;
        self.checker.on_snapshots_changed(&self.snapshots);
        if check.log_damage.is_some() {
            // The next start must find the damage, if the node stops before it is repaired.
            self.outline_writer.remove_all(&self.shared);
        }
        Ok(FileReport::Checked(Box::new(check)))
    }

    fn measure_space(&self) -> Result<FileReport, StorageError> {
        let space = space::measure(&self.shared);
        // Other programs need space too, and can't ask for it.
        if let Ok(space) = space {
            let margin_bytes = self.shared.max_segment_bytes();
            self.shared.remove_retired_above(space.free_bytes.saturating_sub(margin_bytes))?;
        }
        Ok(FileReport::Space(space))
    }

    fn read_entries(
        &mut self,
        first: Index,
        last: Index,
        max_bytes: u64,
    ) -> Result<Option<Batch>, StorageError> {
        let extents = self.extents(first, last);
        if extents.is_empty() {
            return Ok(None);
        }
        let extent_bytes: u64 = extents.iter().map(|(extent, _)| extent.end - extent.offset).sum();
        let mut bytes = BytesMut::with_capacity(extent_bytes.min(max_bytes) as usize);
        for (extent, header) in &extents {
            let (disk, layout) = (&self.shared.disk, &self.shared.layout);
            let flow = self.reader.read(disk, layout, header, extent, &mut |entry| {
                let index = entry.id().index;
                if index < first {
                    return ControlFlow::Continue(());
                }
                let is_full = (bytes.len() + entry.bytes().len()) as u64 > max_bytes;
                if index > last || (is_full && !bytes.is_empty()) {
                    return ControlFlow::Break(());
                }
                bytes.extend_from_slice(entry.bytes());
                ControlFlow::Continue(())
            });
            let flow =
                flow.inspect_err(|error| self.checker.on_read_error(header.ordinal, error))?;
            if flow.is_break() {
                break;
            }
        }
        let batch = Batch::parse(bytes.freeze());
        Ok(Some(batch.expect("each entry was verified, and the map holds them in order")))
    }

    /// Returns the extents (contiguous runs of entries) starting at `first`, each with its segment
    /// header.
    fn extents(&self, first: Index, last: Index) -> Vec<(Extent, SegmentHeader)> {
        let map = self.shared.log_map();
        let extents = map.extents_from(first, last, MAX_EXTENTS_PER_READ).into_iter();
        extents
            .map(|extent| {
                let header = map.segment_header(extent.ordinal);
                (extent, header.expect("an extent lies in a segment of the map"))
            })
            .collect()
    }

    /// Removes segments that are no longer needed, oldest first. Each removal is durable before the
    /// next one, so the remaining log never has a gap.
    ///
    /// The entries up to `through` may be removed, but those above `retain_after` are kept as long
    /// as the log fits in `max_bytes`.
    fn compact(
        &mut self,
        through: Index,
        retain_after: Index,
        max_bytes: u64,
        reuse_bytes: u64,
    ) -> Result<FileReport, StorageError> {
        let base = self.shared.log_map().base().index;
        let compaction_limit = self.snapshots.compaction_limit(base);
        assert!(
            through <= compaction_limit,
            "can't compact through {through}: snapshots only cover {compaction_limit}"
        );
        let obsolete_count = self.remove_obsolete_segments()?;
        if !self.shared.obsolete_segments().is_empty()
            || self.shared.remove_retired_above(reuse_bytes)?
        {
            return Ok(self.compaction_report(obsolete_count, true));
        }
        let (count, has_more) =
            self.remove_segments(through, retain_after, max_bytes, reuse_bytes)?;
        Ok(self.compaction_report(obsolete_count + count, has_more))
    }

    /// Unlike a compaction, this makes do with one snapshot, and keeps nothing for lagging members.
    fn discard_damaged_log(&mut self, through: Index) -> Result<FileReport, StorageError> {
        let (count, has_more) = self.remove_segments(through, through, 0, 0)?;
        Ok(self.compaction_report(count, has_more))
    }

    /// Removes one batch of segments. Returns how many, and whether more can be removed.
    fn remove_segments(
        &mut self,
        through: Index,
        retain_after: Index,
        max_bytes: u64,
        reuse_bytes: u64,
    ) -> Result<(usize, bool), StorageError> {
        // A snapshot may have been lost since the caller chose `through`.
        let Some(newest) = self.snapshots.intact().next() else { return Ok((0, false)) };
        let through = through.min(newest.last.index);
        let (headers, has_more) = {
            // Hold the lock throughout, because the log thread may replace the map at any time.
            let mut map = self.shared.log_map();
            let removable = map.removable_segments(through, retain_after, max_bytes);
            let batch_size = removable.batch_size(REMOVAL_BATCH_SIZE);
            (map.remove_first_segments(batch_size), removable.total() > batch_size)
        };
        for header in &headers {
            self.reader.close(header.ordinal);
            // A damaged file may have bad sectors.
            let reuse_bytes =
                if self.checker.is_discarded(header.ordinal) { 0 } else { reuse_bytes };
            self.shared.retire(&self.shared.layout.log.join(header.file_name()), reuse_bytes)?;
        }
        Ok((headers.len(), has_more))
    }

    /// Removes a batch of the segments that a log reset made obsolete, and returns how many. There
    /// may be thousands, which is too many for one step.
    fn remove_obsolete_segments(&mut self) -> Result<usize, StorageError> {
        let obsolete: Vec<_> =
            self.shared.obsolete_segments().iter().take(REMOVAL_BATCH_SIZE).cloned().collect();
        if !obsolete.is_empty() {
            // Close all files: a removed file occupies disk space for as long as it is open.
            self.reader = EntryReader::new();
        }
        for path in &obsolete {
            remove_durably(&self.shared.disk, path)?;
            self.shared.obsolete_segments().remove(0);
        }
        Ok(obsolete.len())
    }

    fn compaction_report(&self, segments: usize, has_more: bool) -> FileReport {
        let map = self.shared.log_map();
        FileReport::Compacted { segments, has_more, base: map.base(), log_bytes: map.total_bytes() }
    }
}

/// Converts a read result into a report. A failed read modifies nothing, so it doesn't poison the
/// worker. The caller decides what to do before the process exits.
fn report_read<T>(
    request_id: u64,
    result: Result<T, StorageError>,
    make_report: impl FnOnce(T) -> FileReport,
) -> Result<FileReport, StorageError> {
    match result {
        Ok(data) => Ok(make_report(data)),
        Err(error) => match error.class() {
            ErrorClass::Corrupt | ErrorClass::Disk => {
                Ok(FileReport::ReadFailed { request_id, error })
            }
            _ => Err(error),
        },
    }
}
