//! The file thread's snapshot operations: building, receiving, loading, reading for peers, and
//! removal.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use raft_model::{Index, LogId, MAX_CHUNK_BYTES, SnapshotId};

use super::builder::{BuildProgress, SnapshotBuilder};
use super::reader::{SnapshotFile, SnapshotReader};
use super::receiver::{PartialSnapshot, SnapshotReceiver};
use super::{PayloadError, SnapshotFileError, SnapshotHeader, SnapshotSink, SnapshotSource};
use crate::disk::durable::{remove_durably, rename_durably};
use crate::disk::ignore_not_found;
use crate::threads::shared::SharedStorage;
use crate::{AccessMode, Disk, DiskFile, ErrorClass, FileReport, StorageError};

const MAX_OPEN_FILES: usize = 4;

/// Manages the snapshots of a data directory.
#[derive(Debug)]
pub(crate) struct SnapshotWorker<D: Disk> {
    shared: Arc<SharedStorage<D>>,
    /// The complete snapshots, newest first.
    retained: Vec<SnapshotId>,
    /// Those of `retained` whose files were deleted or damaged.
    lost: Vec<SnapshotId>,
    builder: Option<SnapshotBuilder<D>>,
    /// Whether the last snapshot that was built has read back differently.
    has_failed_verification: bool,
    receiver: Option<SnapshotReceiver<D>>,
    load: Option<ActiveLoad<D>>,
    /// The snapshots that are being read for peers, least recently used first.
    open_files: Vec<OpenSnapshot<D>>,
    section_buffer: Vec<u8>,
}

/// A snapshot that is being loaded.
#[derive(Debug)]
struct ActiveLoad<D: Disk> {
    reader: SnapshotReader<D>,
    sink: Box<dyn SnapshotSink>,
    origin: LoadOrigin,
}

#[derive(Clone, Copy, Debug)]
enum LoadOrigin {
    /// A snapshot from a peer, which is published once it is loaded. The peer can resend a corrupt
    /// section.
    Received,
    /// A published snapshot that the node relies on.
    Retained(SnapshotId),
}

#[derive(Debug)]
struct OpenSnapshot<D: Disk> {
    id: SnapshotId,
    file: SnapshotFile<D>,
}

impl<D: Disk> SnapshotWorker<D> {
    /// Creates the worker from what recovery found: the complete snapshots, newest first, and an
    /// unfinished transfer to resume, if any.
    pub(crate) fn new(
        shared: Arc<SharedStorage<D>>,
        retained: Vec<SnapshotId>,
        partial_snapshot: Option<&PartialSnapshot>,
    ) -> Result<SnapshotWorker<D>, StorageError> {
        let receiver = partial_snapshot
            .map(|partial| SnapshotReceiver::resume(&shared, partial))
            .transpose()?;
        Ok(SnapshotWorker {
            shared,
            retained,
            lost: Vec::new(),
            builder: None,
            has_failed_verification: false,
            receiver,
            load: None,
            open_files: Vec::new(),
            section_buffer: Vec::new(),
        })
    }

    /// The highest index up to which the log may be compacted. The second newest snapshot covers
    /// it, so there is always a fallback. With fewer than two snapshots, this is `base`, the index
    /// after which the log currently starts.
    pub(crate) fn compaction_limit(&self, base: Index) -> Index {
        self.retained.get(1).map_or(base, |older| older.last.index.max(base))
    }

    pub(crate) fn start_build(
        &mut self,
        header: SnapshotHeader,
        source: Box<dyn SnapshotSource>,
    ) -> Result<FileReport, StorageError> {
        if let Some(old) = self.builder.take() {
            old.abort(&self.shared)?;
        }
        match SnapshotBuilder::start(&self.shared, header, source) {
            Ok(builder) => {
                let bytes = builder.written_bytes();
                self.builder = Some(builder);
                Ok(FileReport::SnapshotPending { bytes, drained_source: None })
            }
            Err(error) => self.report_failed_build(error),
        }
    }

    /// Performs the next step of the build, whose work is limited by `budget`.
    ///
    /// # Panics
    ///
    /// Panics if no snapshot was started.
    pub(crate) fn continue_build(&mut self, budget: u64) -> Result<FileReport, StorageError> {
        let builder = self.builder.as_mut().expect("a snapshot is being built");
        match builder.step(&self.shared, budget) {
            Ok(BuildProgress::Pending(drained_source)) => {
                Ok(FileReport::SnapshotPending { bytes: builder.written_bytes(), drained_source })
            }
            Ok(BuildProgress::Saved(id)) => {
                (self.builder, self.has_failed_verification) = (None, false);
                self.add_retained(id);
                Ok(FileReport::SnapshotSaved { snapshot: id })
            }
            Err(error) => self.report_failed_build(error),
        }
    }

    /// Neither a full disk nor the loss of the unfinished file is fatal. But if two files in a row
    /// read back differently, the device can't be trusted.
    fn report_failed_build(&mut self, error: StorageError) -> Result<FileReport, StorageError> {
        let builder = self.builder.take();
        if error.class() == ErrorClass::NoSpace {
            return Ok(FileReport::NoSpaceForSnapshot(error));
        }
        let is_first_damage = error.class() == ErrorClass::Corrupt
            && !std::mem::replace(&mut self.has_failed_verification, true);
        if !is_first_damage && !error.is_not_found() {
            return Err(error);
        }
        builder.map_or(Ok(()), |builder| builder.abort(&self.shared))?;
        Ok(FileReport::SnapshotInterrupted(error))
    }

    /// Adds a snapshot to the retained set, replacing any snapshot with the same last entry.
    fn add_retained(&mut self, id: SnapshotId) {
        self.retained.retain(|other| other.last != id.last);
        self.lost.retain(|other| other.last != id.last);
        self.open_files.retain(|cached| cached.id.last != id.last);
        self.retained.push(id);
        self.retained
            .sort_by_key(|retained| std::cmp::Reverse((retained.last.index, retained.last.term)));
    }

    /// Reads a chunk for a peer; `None` if the snapshot was removed or is corrupt.
    pub(crate) fn read_chunk(
        &mut self,
        id: SnapshotId,
        offset: u64,
        max_bytes: usize,
    ) -> Result<Option<Bytes>, StorageError> {
        if offset >= id.bytes || !self.retained.contains(&id) {
            return Ok(None);
        }
        match self.read_section(id, offset, max_bytes) {
            Ok(Some(bytes)) => return Ok(Some(bytes)),
            Err(error) if !error.blames_file() => return Err(error),
            Ok(None) | Err(_) => self.mark_lost(id),
        }
        Ok(None)
    }

    /// Returns `None` if the snapshot is corrupt.
    fn read_section(
        &mut self,
        id: SnapshotId,
        offset: u64,
        max_bytes: usize,
    ) -> Result<Option<Bytes>, StorageError> {
        if !self.ensure_open(id)? {
            return Ok(None);
        }
        let cached = self.open_files.last_mut().expect("the file was just opened");
        let max_bytes = max_bytes.clamp(1, MAX_CHUNK_BYTES);
        let range = cached.file.read_section(&mut self.section_buffer, offset, max_bytes)?;
        Ok(range.ok().map(|range| Bytes::copy_from_slice(&self.section_buffer[range])))
    }

    /// Opens the snapshot and marks it as most recently used. Returns `false` if it is corrupt.
    fn ensure_open(&mut self, id: SnapshotId) -> Result<bool, StorageError> {
        if let Some(position) = self.open_files.iter().position(|cached| cached.id == id) {
            let cached = self.open_files.remove(position);
            self.open_files.push(cached);
            return Ok(true);
        }
        let Ok(file) = self.open_to_load(&self.shared.layout.snapshot(id.last), id)? else {
            return Ok(false);
        };
        if self.open_files.len() == MAX_OPEN_FILES {
            self.open_files.remove(0);
        }
        self.open_files.push(OpenSnapshot { id, file });
        Ok(true)
    }

    /// Stores a chunk from a peer, and reports how much of the snapshot has been received. A chunk
    /// of another snapshot discards the current one, unless that is being loaded.
    pub(crate) fn store_chunk(
        &mut self,
        id: SnapshotId,
        offset: u64,
        bytes: &[u8],
    ) -> Result<FileReport, StorageError> {
        let is_current = self.receiver.as_ref().is_some_and(|receiver| receiver.id() == id);
        if !is_current {
            if matches!(self.load, Some(ActiveLoad { origin: LoadOrigin::Received, .. })) {
                return Ok(FileReport::ChunkStored { snapshot: id, next_offset: 0 });
            }
            if let Some(old) = self.receiver.take() {
                old.discard(&self.shared)?;
            }
        }
        self.shared.make_room(&self.shared.layout.snapshots, bytes.len() as u64)?;
        let result = match self.receiver.take() {
            Some(receiver) => Ok(receiver),
            None => SnapshotReceiver::start(&self.shared, id),
        };
        let result = result.and_then(|mut receiver| {
            let store_result = receiver.store(&self.shared, offset, bytes);
            self.receiver = Some(receiver);
            store_result
        });
        let next_offset = self.receiver.as_ref().map_or(0, SnapshotReceiver::next_offset);
        match result {
            Ok(()) => Ok(FileReport::ChunkStored { snapshot: id, next_offset }),
            Err(error) if error.class() == ErrorClass::NoSpace => {
                Ok(FileReport::NoSpaceForChunk { snapshot: id, next_offset, error })
            }
            // The files were deleted as they were created, so the transfer starts over.
            Err(error) if error.is_not_found() => {
                Ok(FileReport::ChunkStored { snapshot: id, next_offset })
            }
            Err(error) => Err(error),
        }
    }

    pub(crate) fn discard_received(&mut self, id: SnapshotId) -> Result<FileReport, StorageError> {
        if let Some(receiver) = self.receiver.take_if(|receiver| receiver.id() == id) {
            receiver.discard(&self.shared)?;
        }
        Ok(FileReport::ReceivedDiscarded)
    }

    /// Starts loading the received snapshot.
    pub(crate) fn load_received(
        &mut self,
        id: SnapshotId,
        sink: Box<dyn SnapshotSink>,
    ) -> Result<FileReport, StorageError> {
        let Some(receiver) = self.receiver.as_ref().filter(|receiver| receiver.id() == id) else {
            return Ok(report_incomplete(id, 0));
        };
        if !receiver.is_complete() {
            return Ok(report_incomplete(id, receiver.next_offset()));
        }
        let (path, file) = receiver.file();
        // Evict the cached pages, so that the load verifies what is on the device.
        file.drop_cache().map_err(StorageError::disk("drop the cache of", path))?;
        let opened = match self.open_to_load(path, id) {
            Err(error) if error.is_not_found() => Err(deleted_error()),
            result => result?,
        };
        match opened {
            Ok(file) => {
                self.load = Some(ActiveLoad {
                    reader: file.into_reader(),
                    sink,
                    origin: LoadOrigin::Received,
                });
                Ok(FileReport::Loading { bytes: 0 })
            }
            Err(error) => self.reject_received(error),
        }
    }

    /// Starts loading a retained snapshot.
    pub(crate) fn load_retained(
        &mut self,
        id: SnapshotId,
        sink: Box<dyn SnapshotSink>,
    ) -> Result<FileReport, StorageError> {
        let path = self.shared.layout.snapshot(id.last);
        let file = self.open_to_load(&path, id)?.map_err(|error| self.load_error(id, error))?;
        self.load =
            Some(ActiveLoad { reader: file.into_reader(), sink, origin: LoadOrigin::Retained(id) });
        Ok(FileReport::Loading { bytes: 0 })
    }

    /// Opens the file of snapshot `id`. The inner error means that its contents can't be used.
    fn open_to_load(
        &self,
        path: &Path,
        id: SnapshotId,
    ) -> Result<Result<SnapshotFile<D>, SnapshotFileError>, StorageError> {
        // Readahead would queue up requests that the log's syncs have to wait for.
        Ok(match SnapshotFile::open_with(&self.shared.disk, path, AccessMode::ReadDirect)? {
            Ok(file) if file.id() != id => {
                let reason = "the file belongs to another snapshot".to_owned();
                Err(SnapshotFileError::Damaged { offset: 0, what: reason })
            }
            result => result,
        })
    }

    /// The error for a retained snapshot that can't be loaded.
    fn load_error(&self, id: SnapshotId, file_error: SnapshotFileError) -> StorageError {
        let path = self.shared.layout.snapshot(id.last);
        match file_error.into_corruption(&path) {
            Ok(corruption) => self
                .shared
                .layout
                .corruption(&path, corruption.offset(), corruption.to_string())
                .into(),
            Err(error) => error,
        }
    }

    /// Passes the next part of the snapshot, limited by `budget`, to the sink. At the end of the
    /// file, completes the load.
    ///
    /// # Panics
    ///
    /// Panics if no snapshot is being loaded.
    pub(crate) fn continue_load(&mut self, budget: u64) -> Result<FileReport, StorageError> {
        let load = self.load.as_mut().expect("a snapshot is being loaded");
        let outcome = match load.reader.step(budget, &mut |payload| load.sink.take(payload))? {
            Ok(false) => return Ok(FileReport::Loading { bytes: load.reader.position() }),
            Ok(true) => load.sink.finish().map_err(SnapshotFileError::from),
            Err(error) => Err(error),
        };
        match (load.origin, outcome) {
            (LoadOrigin::Received, Ok(())) => self.publish_received(),
            (LoadOrigin::Received, Err(error)) => self.reject_received(error),
            (LoadOrigin::Retained(_), Ok(())) => {
                let ActiveLoad { reader, sink, .. } =
                    self.load.take().expect("a snapshot was loaded");
                Ok(FileReport::RetainedLoaded { header: reader.snapshot().header().clone(), sink })
            }
            (LoadOrigin::Retained(id), Err(error)) => Err(self.load_error(id, error)),
        }
    }

    /// Renames the received snapshot to its final name, and adds it to the retained set.
    fn publish_received(&mut self) -> Result<FileReport, StorageError> {
        let receiver = self.receiver.as_ref().expect("a received snapshot has a receiver");
        let (id, (from, _)) = (receiver.id(), receiver.file());
        match rename_durably(&self.shared.disk, from, &self.shared.layout.snapshot(id.last)) {
            Err(error) if error.is_not_found() => return self.reject_received(deleted_error()),
            result => result?,
        }
        let load = self.load.take().expect("a snapshot was loaded");
        let header = load.reader.snapshot().header().clone();
        let receiver = self.receiver.take().expect("a received snapshot has a receiver");
        receiver.remove_progress_file(&self.shared)?;
        self.add_retained(id);
        Ok(FileReport::ReceivedLoaded { snapshot: id, header, sink: load.sink })
    }

    /// Rewinds the transfer to the corrupt section, so that the peer resends everything from there.
    fn reject_received(&mut self, error: SnapshotFileError) -> Result<FileReport, StorageError> {
        self.load = None;
        let mut receiver = self.receiver.take().expect("a received snapshot has a receiver");
        let id = receiver.id();
        let next_offset = error.offset();
        if next_offset == 0 || next_offset >= id.bytes {
            receiver.discard(&self.shared)?;
        } else {
            receiver.rewind(next_offset)?;
            self.receiver = Some(receiver);
        }
        let next_offset = self.receiver.as_ref().map_or(0, SnapshotReceiver::next_offset);
        Ok(FileReport::ReceivedInvalid { snapshot: id, reason: error, next_offset })
    }

    /// Removes the snapshots that aren't in `keep`, oldest first. Each removal is durable before
    /// the next one.
    ///
    /// # Panics
    ///
    /// Panics if that would remove the last snapshot that covers the start of the log.
    pub(crate) fn remove_all_except(
        &mut self,
        keep: &[SnapshotId],
        base: LogId,
    ) -> Result<FileReport, StorageError> {
        let should_keep = |retained: &SnapshotId| keep.contains(retained);
        // The caller didn't know of this loss, and will choose again after the next snapshot.
        if self.lost.iter().any(should_keep) {
            return Ok(FileReport::SnapshotsDropped { snapshots: 0 });
        }
        let covering = Vec::from_iter(self.intact().filter(|id| id.last.index >= base.index));
        assert!(
            base == LogId::ORIGIN || covering.is_empty() || covering.iter().any(should_keep),
            "the log begins after {base}, which none of {keep:?} covers"
        );
        // Close the files first: an open file holds on to disk space that the next snapshot may
        // need.
        self.open_files.retain(|cached| should_keep(&cached.id));
        self.lost.clear();
        let mut removed_count = 0;
        while let Some(position) = self.retained.iter().rposition(|retained| !should_keep(retained))
        {
            let path = self.shared.layout.snapshot(self.retained[position].last);
            remove_durably(&self.shared.disk, &path)?;
            self.retained.remove(position);
            removed_count += 1;
        }
        Ok(FileReport::SnapshotsDropped { snapshots: removed_count })
    }
}

/// Snapshots that were deleted or damaged.
impl<D: Disk> SnapshotWorker<D> {
    /// The snapshots that aren't known to be lost, newest first.
    pub(crate) fn intact(&self) -> impl Iterator<Item = SnapshotId> {
        self.retained.iter().copied().filter(|id| !self.lost.contains(id))
    }

    pub(crate) fn lost(&self) -> &[SnapshotId] {
        &self.lost
    }

    fn mark_lost(&mut self, id: SnapshotId) {
        self.open_files.retain(|cached| cached.id != id);
        if !self.lost.contains(&id) {
            self.lost.push(id);
        }
    }

    /// Marks the snapshots whose files were deleted or truncated as lost.
    pub(crate) fn find_missing(&mut self) {
        let SharedStorage { disk, layout, .. } = &*self.shared;
        let is_missing = |id: &SnapshotId| {
            let status = ignore_not_found(disk.status(&layout.snapshot(id.last)));
            status.is_ok_and(|status| status.is_none_or(|status| status.bytes < id.bytes))
        };
        let missing = Vec::from_iter(self.intact().filter(is_missing));
        missing.into_iter().for_each(|id| self.mark_lost(id));
    }

    /// Verifies the next `budget` bytes of an intact snapshot, and marks it as lost if that fails.
    /// `reader` keeps the position. Returns whether more bytes follow.
    pub(crate) fn scrub(
        &mut self,
        id: SnapshotId,
        reader: &mut Option<SnapshotReader<D>>,
        budget: u64,
    ) -> bool {
        let result = match reader {
            Some(reader) => reader.step(budget, &mut |_| Ok(())),
            None => self.open_to_load(&self.shared.layout.snapshot(id.last), id).map(|file| {
                *reader = Some(file?.into_reader());
                Ok(false)
            }),
        };
        match result {
            Ok(Ok(is_finished)) => return !is_finished,
            Err(error) if !error.blames_file() => {}
            Ok(Err(_)) | Err(_) => self.mark_lost(id),
        }
        false
    }
}

fn report_incomplete(snapshot: SnapshotId, next_offset: u64) -> FileReport {
    let error = PayloadError::Malformed("it wasn't received completely".to_owned());
    FileReport::ReceivedInvalid { snapshot, reason: error.into(), next_offset }
}

fn deleted_error() -> SnapshotFileError {
    SnapshotFileError::Damaged { offset: 0, what: "the file was deleted".to_owned() }
}
