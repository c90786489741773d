//! The work of the file thread: spares, reads of old entries, snapshots, removal of segments.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::BytesMut;
use raft_model::{Batch, Index, MAX_ENTRY_BYTES, SnapshotId};

use super::log_map::Extent;
use super::outline::Outliner;
use super::reader::EntryReader;
use super::segment::SegmentHead;
use super::shared::{Shared, Spare};
use super::snapshot::{ReceiptFound, SnapshotWorker};
use super::{Disk, ErrorClass, FileReport, FileWork, StorageError, space};

/// How many extents one read looks up.
const EXTENTS: usize = 64;

/// How many segments one step removes, unless the log can only begin after more of them. It is also
/// the limit for voided segments.
const REMOVED_AT_ONCE: usize = 4;

/// The most bytes of entries that one read returns, whatever was asked for.
const MAX_READ_BYTES: u64 = 4 * MAX_ENTRY_BYTES as u64;

/// Does the slow work on files. It belongs to one thread and starts none.
#[derive(Debug)]
pub struct FileWorker<D: Disk> {
    shared: Arc<Shared<D>>,
    spare: Option<Spare<D>>,
    reader: EntryReader<D>,
    snapshots: SnapshotWorker<D>,
    outliner: Outliner,
}

impl<D: Disk> FileWorker<D> {
    pub(super) fn new(
        shared: Arc<Shared<D>>,
        kept: Vec<SnapshotId>,
        receipt: Option<&ReceiptFound>,
    ) -> Result<FileWorker<D>, StorageError> {
        let snapshots = SnapshotWorker::new(shared.clone(), kept, receipt)?;
        Ok(FileWorker {
            shared,
            spare: None,
            reader: EntryReader::new(),
            snapshots,
            outliner: Outliner::default(),
        })
    }

    /// Does `work` and returns the result. After an error, the process must exit.
    ///
    /// # Panics
    ///
    /// If a snapshot is to be continued that wasn't begun, if no snapshot would be left that
    /// reaches the beginning of the log, or if entries are to be removed that the older of the two
    /// newest snapshots doesn't cover.
    pub fn perform(&mut self, work: FileWork) -> Result<FileReport, StorageError> {
        match work {
            FileWork::MakeSpare => match self.shared.stock(&mut self.spare) {
                Ok(true) => Ok(FileReport::SpareReady),
                Ok(false) => Ok(FileReport::SpareBegun),
                Err(error) if error.class() == ErrorClass::NoSpace => {
                    Ok(FileReport::NoRoomForSpare(error))
                }
                Err(error) => Err(error),
            },
            FileWork::Read { ticket, first, last, max_bytes } => {
                let read = self.read(first, last, max_bytes.min(MAX_READ_BYTES));
                if read.is_err() {
                    self.outliner.give_up(&self.shared);
                }
                reported(ticket, read, |found| match found {
                    Some(batch) => FileReport::Entries { ticket, batch },
                    None => FileReport::NotHeld { ticket },
                })
            }
            FileWork::BeginSnapshot { head, source } => self.snapshots.begin(head, source),
            FileWork::ContinueSnapshot { budget } => self.snapshots.continue_build(budget),
            FileWork::ReadChunk { ticket, snapshot, offset, max_bytes } => {
                let read = self.snapshots.chunk(snapshot, offset, max_bytes);
                reported(ticket, read, |found| match found {
                    Some(bytes) => FileReport::Chunk { ticket, bytes },
                    None => FileReport::ChunkLost { ticket },
                })
            }
            FileWork::StoreChunk { snapshot, offset, bytes } => {
                self.snapshots.store(snapshot, offset, &bytes)
            }
            FileWork::DiscardReceived { snapshot } => self.snapshots.discard(snapshot),
            FileWork::LoadReceived { snapshot, sink } => self.snapshots.load(snapshot, sink),
            FileWork::LoadKept { snapshot, sink } => self.snapshots.load_kept(snapshot, sink),
            FileWork::ContinueLoad { budget } => self.snapshots.continue_load(budget),
            FileWork::DropSnapshots { keep } => {
                let base = self.shared.map().base();
                self.snapshots.drop_others(&keep, base)
            }
            FileWork::MeasureSpace => Ok(FileReport::Space(space::measure(&self.shared).ok())),
            FileWork::Outline => {
                Ok(FileReport::Outlined { more: self.outliner.step(&self.shared) })
            }
            FileWork::Free(something) => {
                drop(something);
                Ok(FileReport::Freed)
            }
            FileWork::RemoveThrough { through, wanted, max_bytes } => {
                self.remove_through(through, wanted, max_bytes)
            }
        }
    }

    fn read(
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
        for (extent, head) in &extents {
            let (disk, layout) = (&self.shared.disk, &self.shared.layout);
            let flow = self.reader.read(disk, layout, head, extent, &mut |entry| {
                let index = entry.id().index;
                if index < first {
                    return ControlFlow::Continue(());
                }
                let full = (bytes.len() + entry.bytes().len()) as u64 > max_bytes;
                if index > last || (full && !bytes.is_empty()) {
                    return ControlFlow::Break(());
                }
                bytes.extend_from_slice(entry.bytes());
                ControlFlow::Continue(())
            })?;
            if flow.is_break() {
                break;
            }
        }
        let batch = Batch::parse(bytes.freeze());
        Ok(Some(batch.expect("each entry was verified, and the map holds them in order")))
    }

    /// The current extents from `first` on, each with the head of its segment.
    fn extents(&self, first: Index, last: Index) -> Vec<(Extent, SegmentHead)> {
        let map = self.shared.map();
        let extents = map.extents_from(first, last, EXTENTS).into_iter();
        extents
            .map(|extent| {
                let head = map.head(extent.ordinal);
                (extent, head.expect("an extent lies in a segment of the map"))
            })
            .collect()
    }

    /// Removes segments that nobody needs, in the order of their ordinals. Each removal is durable
    /// before the next one, so the remaining log never has a gap.
    fn remove_through(
        &mut self,
        through: Index,
        wanted: Index,
        max_bytes: u64,
    ) -> Result<FileReport, StorageError> {
        let base = self.shared.map().base().index;
        let covered = self.snapshots.covered(base);
        assert!(through <= covered, "{through} is to go, and snapshots cover {covered}");
        let void = self.remove_void()?;
        if !self.shared.void().is_empty() {
            return Ok(self.removed(void, true));
        }
        let (heads, more) = {
            // Under one lock, because the log thread may replace the map at any time.
            let mut map = self.shared.map();
            let removable = map.removable(through, wanted, max_bytes);
            let now = removable.at_once(REMOVED_AT_ONCE);
            (map.remove_first_segments(now), removable.all() > now)
        };
        for head in &heads {
            self.reader.close(head.ordinal);
            self.remove(&self.shared.layout.log.join(head.file_name()))?;
        }
        Ok(self.removed(void + heads.len(), more))
    }

    /// Removes some of the voided segments and returns their number. There may be thousands, so one
    /// step doesn't remove them all.
    fn remove_void(&mut self) -> Result<usize, StorageError> {
        let void: Vec<_> = self.shared.void().iter().take(REMOVED_AT_ONCE).cloned().collect();
        if !void.is_empty() {
            // The space of a removed file isn't free while the file is open.
            self.reader = EntryReader::new();
        }
        for path in &void {
            self.remove(path)?;
            self.shared.void().remove(0);
        }
        Ok(void.len())
    }

    fn removed(&self, segments: usize, more: bool) -> FileReport {
        let map = self.shared.map();
        FileReport::Removed { segments, more, base: map.base(), log_bytes: map.bytes() }
    }

    fn remove(&self, path: &std::path::Path) -> Result<(), StorageError> {
        let (disk, log) = (&self.shared.disk, &self.shared.layout.log);
        disk.remove(path).map_err(StorageError::disk("remove", path))?;
        disk.sync_directory(log).map_err(StorageError::disk("sync", log))
    }
}

/// A failed read is reported and doesn't end the worker: it has changed nothing, and the caller
/// decides what to do before the process exits.
fn reported<T>(
    ticket: u64,
    read: Result<T, StorageError>,
    report: impl FnOnce(T) -> FileReport,
) -> Result<FileReport, StorageError> {
    match read {
        Ok(found) => Ok(report(found)),
        Err(error) => match error.class() {
            ErrorClass::Corrupt | ErrorClass::Disk => Ok(FileReport::Unreadable { ticket, error }),
            _ => Err(error),
        },
    }
}
