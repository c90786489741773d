//! Writes a snapshot in short steps. It gets its final name after it was read back from the device.

use std::path::PathBuf;

use raft_model::SnapshotId;

use super::encoder::{Encoder, SourceState};
use super::format::SnapshotHead;
use super::read::{SnapshotFile, SnapshotReader};
use super::{SnapshotFault, SnapshotSource};
use crate::layout::Layout;
use crate::shared::Shared;
use crate::{Access, Disk, DiskFile, StorageError};

/// The file is synced each time this many bytes were written.
const SYNC_BYTES: u64 = 1 << 20;

/// A snapshot that is being written.
#[derive(Debug)]
pub(super) struct Build<D: Disk> {
    path: PathBuf,
    unfinished: PathBuf,
    file: D::File,
    head: SnapshotHead,
    phase: BuildPhase<D>,
    /// The length of the file so far.
    written: u64,
    /// Everything before this offset is durable.
    synced: u64,
    encoder: Encoder,
    /// Encoded bytes that aren't written yet.
    block: Vec<u8>,
}

#[derive(Debug)]
enum BuildPhase<D: Disk> {
    Writing(Box<dyn SnapshotSource>),
    /// The file is read back from the device.
    Verifying(Box<SnapshotReader<D>>),
    Verified(SnapshotId),
}

/// The progress of a snapshot after one step.
pub(super) enum Step {
    /// It isn't finished yet. The source is returned once it has been read completely.
    Written(Option<Box<dyn SnapshotSource>>),
    /// It is finished and counts.
    Saved(SnapshotId),
}

/// Writes a complete snapshot at once.
pub(crate) fn build<D: Disk>(
    shared: &Shared<D>,
    head: SnapshotHead,
    source: Box<dyn SnapshotSource>,
) -> Result<SnapshotId, StorageError> {
    let mut build = Build::begin(shared, head, source)?;
    loop {
        if let Step::Saved(id) = build.step(shared, SYNC_BYTES)? {
            return Ok(id);
        }
    }
}

impl<D: Disk> Build<D> {
    pub(super) fn begin(
        shared: &Shared<D>,
        head: SnapshotHead,
        source: Box<dyn SnapshotSource>,
    ) -> Result<Build<D>, StorageError> {
        let path = shared.layout.snapshot(head.last);
        let unfinished = Layout::unfinished(&path);
        let mut first = Vec::new();
        let encoder = Encoder::begin(&head, &mut first);
        let least = (first.len() as u64).saturating_add(source.least_bytes());
        shared.check_space(&shared.layout.snapshots, least)?;
        let room = StorageError::room("create", &unfinished, first.len() as u64);
        let file = shared.disk.open(&unfinished, Access::Create).map_err(room)?;
        let mut build = Build {
            path,
            unfinished,
            file,
            head,
            phase: BuildPhase::Writing(source),
            written: 0,
            synced: 0,
            encoder,
            block: first,
        };
        let begun = build.write();
        build.or_withdraw(shared, begun)?;
        Ok(build)
    }

    /// The length of the file so far.
    pub(super) fn written(&self) -> u64 {
        self.written
    }

    /// Removes the unfinished file.
    pub(super) fn withdraw(&self, shared: &Shared<D>) -> Result<(), StorageError> {
        let path = &self.unfinished;
        shared.disk.remove(path).map_err(StorageError::disk("remove", path))
    }

    /// Removes the unfinished file if the disk is full.
    fn or_withdraw<T>(
        &self,
        shared: &Shared<D>,
        done: Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if matches!(done, Err(StorageError::NoSpace { .. })) {
            self.withdraw(shared)?;
        }
        done
    }

    /// Continues for about `budget` bytes.
    ///
    /// After an error of class [`NoSpace`](crate::ErrorClass::NoSpace) the unfinished file
    /// is removed.
    pub(super) fn step(&mut self, shared: &Shared<D>, budget: u64) -> Result<Step, StorageError> {
        match &mut self.phase {
            BuildPhase::Writing(_) => {
                let written = self.write_on(shared, budget);
                if !self.or_withdraw(shared, written)? {
                    return Ok(Step::Written(None));
                }
                let next = BuildPhase::Verifying(Box::new(self.read_back(shared)?));
                Ok(Step::Written(match std::mem::replace(&mut self.phase, next) {
                    BuildPhase::Writing(source) => Some(source),
                    BuildPhase::Verifying(_) | BuildPhase::Verified(_) => None,
                }))
            }
            BuildPhase::Verifying(reader) => {
                match reader.step(budget, &mut |_| Ok(()))? {
                    Ok(true) => self.phase = BuildPhase::Verified(reader.snapshot().id()),
                    Ok(false) => {}
                    Err(fault) => return Err(self.read_back_error(shared, fault)),
                }
                Ok(Step::Written(None))
            }
            BuildPhase::Verified(id) => {
                let id = *id;
                let published = self.publish(shared);
                self.or_withdraw(shared, published)?;
                Ok(Step::Saved(id))
            }
        }
    }

    /// Writes about `budget` bytes. `true`: everything is written and synced.
    fn write_on(&mut self, shared: &Shared<D>, budget: u64) -> Result<bool, StorageError> {
        shared.check_space(&shared.layout.snapshots, budget)?;
        let mut state = SourceState::Ready;
        while state == SourceState::Ready
            && (self.block.len() as u64) < budget.max(1)
            && let BuildPhase::Writing(source) = &mut self.phase
        {
            state = self.encoder.put_chunks(source.as_mut(), &mut self.block);
        }
        self.write()?;
        let has_ended = state == SourceState::Ended;
        if has_ended {
            self.check_source()?;
            self.encoder.put_foot(&mut self.block);
            self.write()?;
        }
        let unsynced = self.written - self.synced;
        if has_ended || unsynced >= SYNC_BYTES {
            self.file.sync().map_err(StorageError::room("sync", &self.unfinished, unsynced))?;
            self.synced = self.written;
        }
        Ok(has_ended)
    }

    /// Fails unless the source has delivered the whole, undamaged state.
    fn check_source(&self) -> Result<(), StorageError> {
        let BuildPhase::Writing(source) = &self.phase else { return Ok(()) };
        if let Some(failure) = source.failure() {
            return Err(StorageError::SourceFailed(failure.to_owned()));
        }
        if !source.is_sound() {
            return Err(StorageError::StateDamaged { last: self.head.last });
        }
        Ok(())
    }

    fn write(&mut self) -> Result<(), StorageError> {
        let bytes = self.block.len() as u64;
        let room = StorageError::room("write", &self.unfinished, bytes);
        self.file.write_at(self.written, &self.block).map_err(room)?;
        self.written += bytes;
        self.block.clear();
        Ok(())
    }

    /// Begins to read the written file back from the device.
    fn read_back(&self, shared: &Shared<D>) -> Result<SnapshotReader<D>, StorageError> {
        let path = &self.unfinished;
        self.file.drop_cache().map_err(StorageError::disk("drop the cache of", path))?;
        match SnapshotFile::open_with(&shared.disk, path, Access::ReadDevice)? {
            Ok(found) if found.head() == &self.head => Ok(found.reader()),
            Ok(_) => {
                let what = "the head isn't the one that was written".to_owned();
                Err(self.read_back_error(shared, SnapshotFault::Damaged { offset: 0, what }))
            }
            Err(fault) => Err(self.read_back_error(shared, fault)),
        }
    }

    /// The error of a device that returns other bytes than were synced. Nothing on it can be
    /// trusted.
    fn read_back_error(&self, shared: &Shared<D>, fault: SnapshotFault) -> StorageError {
        let what = format!("the device doesn't return the bytes that were synced: {fault}");
        shared.layout.damage(&self.unfinished, fault.offset(), what).into()
    }

    /// Gives the file its final name, durably.
    fn publish(&self, shared: &Shared<D>) -> Result<(), StorageError> {
        let room = StorageError::room("rename", &self.unfinished, self.written);
        shared.disk.rename(&self.unfinished, &self.path).map_err(room)?;
        let directory = &shared.layout.snapshots;
        shared.disk.sync_directory(directory).map_err(StorageError::disk("sync", directory))
    }
}
