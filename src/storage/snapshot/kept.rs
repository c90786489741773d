//! The work of the file thread on snapshots: it builds one, receives and loads one, and keeps
//! others and reads them for peers.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use raft_model::{Index, LogId, MAX_CHUNK_BYTES, SnapshotId};

use super::build::{Build, Step};
use super::read::{SnapshotFile, SnapshotReader};
use super::receipt::{Receipt, ReceiptFound};
use super::{PayloadError, SnapshotFault, SnapshotHead, SnapshotSink, SnapshotSource};
use crate::shared::Shared;
use crate::{Access, Disk, DiskFile, ErrorClass, FileReport, StorageError};

/// How many snapshots are kept open for reading.
const OPEN_FILES: usize = 4;

/// Builds, receives, loads, keeps and sends the snapshots of a directory.
#[derive(Debug)]
pub(crate) struct SnapshotWorker<D: Disk> {
    shared: Arc<Shared<D>>,
    /// The complete ones, the newest first.
    kept: Vec<SnapshotId>,
    build: Option<Build<D>>,
    receipt: Option<Receipt<D>>,
    load: Option<Load<D>>,
    /// Those that are being read for peers, the most recently used last.
    open: Vec<OpenFile<D>>,
    part: Vec<u8>,
}

/// A snapshot that is being loaded.
#[derive(Debug)]
struct Load<D: Disk> {
    reader: SnapshotReader<D>,
    sink: Box<dyn SnapshotSink>,
    origin: Origin,
}

#[derive(Clone, Copy, Debug)]
enum Origin {
    /// It gets its final name when it is loaded. The peer can send a damaged part again.
    Received,
    /// It has its final name, and the node relies on it.
    Kept(SnapshotId),
}

#[derive(Debug)]
struct OpenFile<D: Disk> {
    id: SnapshotId,
    file: SnapshotFile<D>,
}

impl<D: Disk> SnapshotWorker<D> {
    /// `kept` are the complete snapshots that a start has found, the newest first. `receipt` is an
    /// unfinished transfer.
    pub(crate) fn new(
        shared: Arc<Shared<D>>,
        kept: Vec<SnapshotId>,
        receipt: Option<&ReceiptFound>,
    ) -> Result<SnapshotWorker<D>, StorageError> {
        let receipt = receipt.map(|found| Receipt::resume(&shared, found)).transpose()?;
        let (build, load, open, part) = (None, None, Vec::new(), Vec::new());
        Ok(SnapshotWorker { shared, kept, build, receipt, load, open, part })
    }

    /// The log may be removed up to this index. The older of the two newest snapshots covers it, so
    /// there is always a second state to fall back to. With fewer than two, this is the beginning
    /// of the log.
    pub(crate) fn covered(&self, base: Index) -> Index {
        self.kept.get(1).map_or(base, |older| older.last.index.max(base))
    }

    pub(crate) fn begin(
        &mut self,
        head: SnapshotHead,
        source: Box<dyn SnapshotSource>,
    ) -> Result<FileReport, StorageError> {
        if let Some(old) = self.build.take() {
            old.withdraw(&self.shared)?;
        }
        match Build::begin(&self.shared, head, source) {
            Ok(build) => {
                let bytes = build.written();
                self.build = Some(build);
                Ok(FileReport::SnapshotWritten { bytes, used: None })
            }
            Err(error) => on_full_disk(error),
        }
    }

    /// # Panics
    ///
    /// If no snapshot was begun.
    pub(crate) fn continue_build(&mut self, budget: u64) -> Result<FileReport, StorageError> {
        let build = self.build.as_mut().expect("a snapshot was begun");
        match build.step(&self.shared, budget) {
            Ok(Step::Written(used)) => {
                Ok(FileReport::SnapshotWritten { bytes: build.written(), used })
            }
            Ok(Step::Saved(id)) => {
                self.build = None;
                self.keep(id);
                Ok(FileReport::SnapshotSaved { snapshot: id })
            }
            Err(error) => {
                self.build = None;
                on_full_disk(error)
            }
        }
    }

    /// Counts this snapshot from now on. It replaces an existing one up to the same entry.
    fn keep(&mut self, id: SnapshotId) {
        self.kept.retain(|other| other.last != id.last);
        self.open.retain(|open| open.id.last != id.last);
        self.kept.push(id);
        self.kept.sort_by_key(|kept| std::cmp::Reverse((kept.last.index, kept.last.term)));
    }

    /// Reads a chunk for a peer; `None` if the snapshot was removed or is damaged.
    pub(crate) fn chunk(
        &mut self,
        id: SnapshotId,
        offset: u64,
        max_bytes: usize,
    ) -> Result<Option<Bytes>, StorageError> {
        if offset >= id.bytes || !self.open(id)? {
            return Ok(None);
        }
        let open = self.open.last_mut().expect("it was just put there");
        let max_bytes = max_bytes.clamp(1, MAX_CHUNK_BYTES);
        match open.file.chunk(&mut self.part, offset, max_bytes)? {
            Ok(range) => Ok(Some(Bytes::copy_from_slice(&self.part[range]))),
            Err(_) => {
                self.open.pop();
                Ok(None)
            }
        }
    }

    /// Opens this snapshot, if it exists, and moves it to the end of the open files.
    fn open(&mut self, id: SnapshotId) -> Result<bool, StorageError> {
        if let Some(at) = self.open.iter().position(|open| open.id == id) {
            let open = self.open.remove(at);
            self.open.push(open);
            return Ok(true);
        }
        if !self.kept.contains(&id) {
            return Ok(false);
        }
        let path = self.shared.layout.snapshot(id.last);
        let file = match SnapshotFile::open_with(&self.shared.disk, &path, Access::Read) {
            Ok(Ok(file)) if file.id() == id => file,
            Ok(_) => return Ok(false),
            Err(StorageError::Disk { source, .. })
                if source.kind() == std::io::ErrorKind::NotFound =>
            {
                return Ok(false);
            }
            Err(error) => return Err(error),
        };
        if self.open.len() == OPEN_FILES {
            self.open.remove(0);
        }
        self.open.push(OpenFile { id, file });
        Ok(true)
    }

    /// Stores a chunk from a peer, and reports how much of the snapshot has been received. A chunk
    /// of another snapshot discards the current one, unless that is being loaded.
    pub(crate) fn store(
        &mut self,
        id: SnapshotId,
        offset: u64,
        bytes: &[u8],
    ) -> Result<FileReport, StorageError> {
        let receives = self.receipt.as_ref().is_some_and(|receipt| receipt.id() == id);
        if !receives {
            if matches!(self.load, Some(Load { origin: Origin::Received, .. })) {
                return Ok(FileReport::ChunkStored { snapshot: id, has: 0 });
            }
            if let Some(old) = self.receipt.take() {
                old.discard(&self.shared)?;
            }
        }
        let stored = match self.receipt.take() {
            Some(receipt) => Ok(receipt),
            None => Receipt::begin(&self.shared, id),
        };
        let stored = stored.and_then(|mut receipt| {
            let done = receipt.store(&self.shared, offset, bytes);
            self.receipt = Some(receipt);
            done
        });
        let has = self.receipt.as_ref().map_or(0, Receipt::has);
        match stored {
            Ok(()) => Ok(FileReport::ChunkStored { snapshot: id, has }),
            Err(error) if error.class() == ErrorClass::NoSpace => {
                Ok(FileReport::NoRoomForChunk { snapshot: id, has, error })
            }
            Err(error) => Err(error),
        }
    }

    pub(crate) fn discard(&mut self, id: SnapshotId) -> Result<FileReport, StorageError> {
        if let Some(receipt) = self.receipt.take_if(|receipt| receipt.id() == id) {
            receipt.discard(&self.shared)?;
        }
        Ok(FileReport::ReceivedDiscarded)
    }

    /// Begins to load the received snapshot.
    pub(crate) fn load(
        &mut self,
        id: SnapshotId,
        sink: Box<dyn SnapshotSink>,
    ) -> Result<FileReport, StorageError> {
        let Some(receipt) = self.receipt.as_ref().filter(|receipt| receipt.id() == id) else {
            return Ok(not_there(id, 0));
        };
        if !receipt.is_whole() {
            return Ok(not_there(id, receipt.has()));
        }
        let (path, file) = receipt.file();
        file.drop_cache().map_err(StorageError::disk("drop the cache of", path))?;
        match self.open_to_load(path, id)? {
            Ok(file) => {
                self.load = Some(Load { reader: file.reader(), sink, origin: Origin::Received });
                Ok(FileReport::Loading { bytes: 0 })
            }
            Err(fault) => self.reject(fault),
        }
    }

    /// Begins to load a kept snapshot.
    pub(crate) fn load_kept(
        &mut self,
        id: SnapshotId,
        sink: Box<dyn SnapshotSink>,
    ) -> Result<FileReport, StorageError> {
        let path = self.shared.layout.snapshot(id.last);
        let file = self.open_to_load(&path, id)?.map_err(|fault| self.unusable(id, fault))?;
        self.load = Some(Load { reader: file.reader(), sink, origin: Origin::Kept(id) });
        Ok(FileReport::Loading { bytes: 0 })
    }

    fn open_to_load(
        &self,
        path: &Path,
        id: SnapshotId,
    ) -> Result<Result<SnapshotFile<D>, SnapshotFault>, StorageError> {
        Ok(match SnapshotFile::open_with(&self.shared.disk, path, Access::ReadDevice)? {
            Ok(file) if file.id() != id => {
                let what = "the file belongs to another snapshot".to_owned();
                Err(SnapshotFault::Damaged { offset: 0, what })
            }
            opened => opened,
        })
    }

    /// The error for a kept snapshot that can't be loaded.
    fn unusable(&self, id: SnapshotId, fault: SnapshotFault) -> StorageError {
        let path = self.shared.layout.snapshot(id.last);
        match fault.into_damage(&path) {
            Ok(damage) => {
                self.shared.layout.damage(&path, damage.offset(), damage.to_string()).into()
            }
            Err(error) => error,
        }
    }

    /// # Panics
    ///
    /// If no snapshot is being loaded.
    pub(crate) fn continue_load(&mut self, budget: u64) -> Result<FileReport, StorageError> {
        let load = self.load.as_mut().expect("a snapshot is being loaded");
        let outcome = match load.reader.step(budget, &mut |payload| load.sink.take(payload))? {
            Ok(false) => return Ok(FileReport::Loading { bytes: load.reader.at() }),
            Ok(true) => load.sink.finish().map_err(SnapshotFault::from),
            Err(fault) => Err(fault),
        };
        match (load.origin, outcome) {
            (Origin::Received, Ok(())) => self.publish(),
            (Origin::Received, Err(fault)) => self.reject(fault),
            (Origin::Kept(_), Ok(())) => {
                let Load { reader, sink, .. } = self.load.take().expect("it was just loaded");
                Ok(FileReport::KeptLoaded { head: reader.snapshot().head().clone(), sink })
            }
            (Origin::Kept(id), Err(fault)) => Err(self.unusable(id, fault)),
        }
    }

    /// Gives the received snapshot its final name. From now on it counts.
    fn publish(&mut self) -> Result<FileReport, StorageError> {
        let load = self.load.take().expect("a snapshot was loaded");
        let receipt = self.receipt.take().expect("what is loaded was received");
        let (id, head) = (receipt.id(), load.reader.snapshot().head().clone());
        let (from, _) = receipt.file();
        let (shared, to) = (&self.shared, self.shared.layout.snapshot(id.last));
        shared.disk.rename(from, &to).map_err(StorageError::disk("rename", from))?;
        let directory = &shared.layout.snapshots;
        shared.disk.sync_directory(directory).map_err(StorageError::disk("sync", directory))?;
        receipt.forget(shared)?;
        self.keep(id);
        Ok(FileReport::Received { snapshot: id, head, sink: load.sink })
    }

    /// Discards the received snapshot from the damaged part on, so that the peer sends the rest
    /// again.
    fn reject(&mut self, fault: SnapshotFault) -> Result<FileReport, StorageError> {
        self.load = None;
        let mut receipt = self.receipt.take().expect("what is loaded was received");
        let id = receipt.id();
        let has = fault.offset();
        if has == 0 || has >= id.bytes {
            receipt.discard(&self.shared)?;
        } else {
            receipt.go_back(has)?;
            self.receipt = Some(receipt);
        }
        let has = self.receipt.as_ref().map_or(0, Receipt::has);
        Ok(FileReport::ReceivedBad { snapshot: id, reason: fault, has })
    }

    /// Removes the snapshots that aren't in `keep`, the oldest first. Each removal is durable
    /// before the next one.
    ///
    /// # Panics
    ///
    /// If no remaining snapshot reaches the beginning of the log.
    pub(crate) fn drop_others(
        &mut self,
        keep: &[SnapshotId],
        base: LogId,
    ) -> Result<FileReport, StorageError> {
        let stays = |kept: &SnapshotId| keep.contains(kept);
        let reaches = self.kept.iter().any(|kept| stays(kept) && kept.last.index >= base.index);
        assert!(base == LogId::ORIGIN || reaches, "the log begins after {base}, and {keep:?}");
        // An open file would keep its space, which the next snapshot may need.
        self.open.retain(|open| stays(&open.id));
        let mut removed = 0;
        while let Some(at) = self.kept.iter().rposition(|kept| !stays(kept)) {
            let path = self.shared.layout.snapshot(self.kept[at].last);
            let (disk, directory) = (&self.shared.disk, &self.shared.layout.snapshots);
            disk.remove(&path).map_err(StorageError::disk("remove", &path))?;
            disk.sync_directory(directory).map_err(StorageError::disk("sync", directory))?;
            self.kept.remove(at);
            removed += 1;
        }
        Ok(FileReport::SnapshotsDropped { snapshots: removed })
    }
}

fn not_there(snapshot: SnapshotId, has: u64) -> FileReport {
    let refusal = PayloadError::Malformed("it wasn't received completely".to_owned());
    FileReport::ReceivedBad { snapshot, reason: refusal.into(), has }
}

/// A full disk ends the building of a snapshot, but not the worker.
fn on_full_disk(error: StorageError) -> Result<FileReport, StorageError> {
    match error.class() {
        ErrorClass::NoSpace => Ok(FileReport::NoRoomForSnapshot(error)),
        _ => Err(error),
    }
}
