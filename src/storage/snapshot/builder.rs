//! Writes a snapshot incrementally. The file gets its final name only after it has been read back
//! from the device and verified.

use std::path::PathBuf;

use raft_model::SnapshotId;

use super::encoder::{SnapshotEncoder, SourceState};
use super::format::{CHUNK_BYTES, SnapshotHeader};
use super::reader::{SnapshotFile, SnapshotReader};
use super::{SnapshotFileError, SnapshotSource};
use crate::directory::layout::DirectoryLayout;
use crate::disk::aligned::start_aligned;
use crate::disk::durable::sync_parent;
use crate::threads::shared::SharedStorage;
use crate::{AccessMode, Disk, DiskFile, StorageError};

/// The size of a step if nothing else needs the disk.
const STEP_BYTES: u64 = 1 << 20;

/// A snapshot that is being written.
#[derive(Debug)]
pub(super) struct SnapshotBuilder<D: Disk> {
    path: PathBuf,
    temp_path: PathBuf,
    file: D::File,
    header: SnapshotHeader,
    phase: BuildPhase<D>,
    /// The length of the file so far.
    written_bytes: u64,
    encoder: SnapshotEncoder,
    /// Kept between the steps for its allocation.
    buffer: Vec<u8>,
}

#[derive(Debug)]
enum BuildPhase<D: Disk> {
    Writing(Box<dyn SnapshotSource>),
    /// The file is read back from the device.
    Verifying(Box<SnapshotReader<D>>),
    Verified(SnapshotId),
}

/// The progress of a snapshot after one step.
pub(super) enum BuildProgress {
    /// The snapshot isn't finished yet. The source is returned once it has been read completely.
    Pending(Option<Box<dyn SnapshotSource>>),
    /// The snapshot is complete and published.
    Saved(SnapshotId),
}

/// Writes a complete snapshot at once.
pub(crate) fn build<D: Disk>(
    shared: &SharedStorage<D>,
    header: SnapshotHeader,
    source: Box<dyn SnapshotSource>,
) -> Result<SnapshotId, StorageError> {
    let mut builder = SnapshotBuilder::start(shared, header, source)?;
    loop {
        if let BuildProgress::Saved(id) = builder.step(shared, STEP_BYTES)? {
            return Ok(id);
        }
    }
}

impl<D: Disk> SnapshotBuilder<D> {
    pub(super) fn start(
        shared: &SharedStorage<D>,
        header: SnapshotHeader,
        source: Box<dyn SnapshotSource>,
    ) -> Result<SnapshotBuilder<D>, StorageError> {
        let path = shared.layout.snapshot(header.last);
        let temp_path = DirectoryLayout::temp_path(&path);
        let mut header_bytes = Vec::new();
        let encoder = SnapshotEncoder::start(&header, &mut header_bytes);
        let min_bytes = (header_bytes.len() as u64).saturating_add(source.min_bytes());
        shared.check_snapshot_space(min_bytes)?;
        let map_error =
            StorageError::disk_or_no_space("create", &temp_path, header_bytes.len() as u64);
        let file = shared.disk.open(&temp_path, AccessMode::Create).map_err(map_error)?;
        let mut builder = SnapshotBuilder {
            path,
            temp_path,
            file,
            header,
            phase: BuildPhase::Writing(source),
            written_bytes: 0,
            encoder,
            buffer: header_bytes,
        };
        let result = builder.flush(shared, 0);
        builder.abort_if_no_space(shared, result)?;
        Ok(builder)
    }

    /// The length of the file so far.
    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Removes the unfinished file.
    pub(super) fn abort(&self, shared: &SharedStorage<D>) -> Result<(), StorageError> {
        shared.remove(&self.temp_path)
    }

    /// Removes the unfinished file if the disk is full.
    fn abort_if_no_space<T>(
        &self,
        shared: &SharedStorage<D>,
        result: Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if matches!(result, Err(StorageError::NoSpace { .. })) {
            self.abort(shared)?;
        }
        result
    }

    /// Writes or verifies approximately `budget` bytes.
    ///
    /// After an error of class [`NoSpace`](crate::ErrorClass::NoSpace) the unfinished file
    /// is removed.
    pub(super) fn step(
        &mut self,
        shared: &SharedStorage<D>,
        budget: u64,
    ) -> Result<BuildProgress, StorageError> {
        match &mut self.phase {
            BuildPhase::Writing(_) => {
                let result = self.write_step(shared, budget);
                if !self.abort_if_no_space(shared, result)? {
                    return Ok(BuildProgress::Pending(None));
                }
                let next = BuildPhase::Verifying(Box::new(self.start_verification(shared)?));
                Ok(BuildProgress::Pending(match std::mem::replace(&mut self.phase, next) {
                    BuildPhase::Writing(source) => Some(source),
                    BuildPhase::Verifying(_) | BuildPhase::Verified(_) => None,
                }))
            }
            BuildPhase::Verifying(reader) => {
                match reader.step(budget, &mut |_| Ok(()))? {
                    Ok(true) => self.phase = BuildPhase::Verified(reader.snapshot().id()),
                    Ok(false) => {}
                    Err(error) => return Err(self.verification_error(shared, error)),
                }
                Ok(BuildProgress::Pending(None))
            }
            BuildPhase::Verified(id) => {
                let id = *id;
                let publish_result = self.publish(shared);
                self.abort_if_no_space(shared, publish_result)?;
                Ok(BuildProgress::Saved(id))
            }
        }
    }

    /// Writes approximately `budget` bytes. Returns `true` once the entire file is written and
    /// synced.
    fn write_step(&mut self, shared: &SharedStorage<D>, budget: u64) -> Result<bool, StorageError> {
        // The last piece of the source may exceed the budget.
        let start =
            start_aligned(&mut self.buffer, 2 * budget.min(STEP_BYTES) as usize + CHUNK_BYTES);
        let mut state = SourceState::Ready;
        while state == SourceState::Ready
            && ((self.buffer.len() - start) as u64) < budget.max(1)
            && let BuildPhase::Writing(source) = &mut self.phase
        {
            state = self.encoder.encode_chunks(source.as_mut(), &mut self.buffer);
        }
        let is_finished = state == SourceState::Finished;
        if is_finished {
            self.check_source()?;
            self.encoder.encode_footer(&mut self.buffer);
        }
        self.flush(shared, start)?;
        if is_finished {
            let map_error =
                StorageError::disk_or_no_space("sync", &self.temp_path, self.written_bytes);
            self.file.sync().map_err(map_error)?;
        }
        Ok(is_finished)
    }

    /// Fails unless the source has delivered the whole, undamaged state.
    fn check_source(&self) -> Result<(), StorageError> {
        let BuildPhase::Writing(source) = &self.phase else { return Ok(()) };
        if let Some(failure) = source.failure() {
            return Err(StorageError::SourceFailed(failure.to_owned()));
        }
        if !source.is_intact() {
            return Err(StorageError::StateCorrupt { last: self.header.last });
        }
        Ok(())
    }

    /// Writes the buffer from `start` on to the device. From the page cache, it would get there in
    /// one long burst, which the log would have to wait for.
    fn flush(&mut self, shared: &SharedStorage<D>, start: usize) -> Result<(), StorageError> {
        let bytes = (self.buffer.len() - start) as u64;
        if bytes == 0 {
            return Ok(());
        }
        shared.check_space(&shared.layout.snapshots, bytes)?;
        let map_error = StorageError::disk_or_no_space("write", &self.temp_path, bytes);
        self.file.write_through(self.written_bytes, &self.buffer[start..]).map_err(map_error)?;
        self.written_bytes += bytes;
        Ok(())
    }

    /// Starts reading the written file back from the device.
    fn start_verification(
        &self,
        shared: &SharedStorage<D>,
    ) -> Result<SnapshotReader<D>, StorageError> {
        let path = &self.temp_path;
        match SnapshotFile::open_with(&shared.disk, path, AccessMode::ReadDirect)? {
            Ok(file) if file.header() == &self.header => Ok(file.into_reader()),
            Ok(_) => {
                let reason = "the header isn't the one that was written".to_owned();
                Err(self.verification_error(
                    shared,
                    SnapshotFileError::Damaged { offset: 0, what: reason },
                ))
            }
            Err(error) => Err(self.verification_error(shared, error)),
        }
    }

    /// The error for a device that returns different bytes than were synced, and so can't be
    /// trusted at all.
    fn verification_error(
        &self,
        shared: &SharedStorage<D>,
        error: SnapshotFileError,
    ) -> StorageError {
        let reason = format!("the device doesn't return the bytes that were synced: {error}");
        shared.layout.corruption(&self.temp_path, error.offset(), reason).into()
    }

    /// Gives the file its final name, durably.
    fn publish(&self, shared: &SharedStorage<D>) -> Result<(), StorageError> {
        let map_error =
            StorageError::disk_or_no_space("rename", &self.temp_path, self.written_bytes);
        shared.disk.rename(&self.temp_path, &self.path).map_err(map_error)?;
        sync_parent(&shared.disk, &self.path)
    }
}
