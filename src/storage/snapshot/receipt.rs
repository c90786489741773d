//! Receives a snapshot from a peer, chunk by chunk. It verifies each part, syncs in steps, and
//! continues after a restart.

use std::path::PathBuf;

use bytes::BufMut;
use raft_model::{ByteReader, Index, LogId, SnapshotId, Term};

use super::format::{Foot, Part, Shape, SnapshotHead, head_length, read_chunk};
use super::read::{read, read_head};
use crate::disk::if_found;
use crate::layout::Layout;
use crate::page::{PAGE_BYTES, PageFault, PageKind, counter};
use crate::shared::Shared;
use crate::{Access, Disk, DiskFile, StorageError};

pub(crate) const PAGE: PageKind = PageKind { magic: "RAFTRCPT", format: 1 };

/// The file is synced each time this many bytes were written.
const SYNC_BYTES: u64 = 1 << 20;

/// The snapshot that is being received, and how much of it is durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Progress {
    /// Rises by one with each change.
    sequence: u64,
    id: SnapshotId,
    durable: u64,
}

impl Progress {
    fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        body.put_u64_le(self.sequence);
        body.put_u64_le(self.id.last.index.0);
        body.put_u64_le(self.id.last.term.0);
        body.put_u64_le(self.id.bytes);
        body.put_u128_le(self.id.hash);
        body.put_u64_le(self.durable);
        PAGE.seal(0, &body)
    }

    fn decode(page: &[u8]) -> Result<Progress, PageFault> {
        let (_, body) = PAGE.open(page)?;
        let mut reader = ByteReader::new(body);
        let sequence = counter(&mut reader, "sequence")?;
        let index = Index(counter(&mut reader, "last index")?);
        let term = Term(counter(&mut reader, "last term")?);
        let bytes = reader.u64("length")?;
        let hash = reader.u128("hash")?;
        let id = SnapshotId { last: LogId { term, index }, bytes, hash };
        Ok(Progress { sequence, id, durable: reader.u64("durable")? })
    }

    /// The offset of the copy to write: always the one that doesn't hold the previous state.
    fn place(&self) -> u64 {
        self.sequence % 2 * PAGE_BYTES as u64
    }
}

/// An unfinished transfer that a start has found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReceiptFound {
    pub(crate) id: SnapshotId,
    /// Everything before this offset is there and good. It is the end of a part.
    pub(crate) good: u64,
    sequence: u64,
}

/// Reads the record of an unfinished transfer. A start has synced all files before, so the result
/// is durable.
pub(super) fn find<D: Disk>(
    disk: &D,
    layout: &Layout,
    access: Access,
) -> Result<Option<ReceiptFound>, StorageError> {
    let path = layout.receipt();
    let file = if_found(disk.open(&path, access)).map_err(StorageError::disk("open", &path))?;
    let Some(file) = file else { return Ok(None) };
    let mut newest: Option<Progress> = None;
    for copy in 0..2 {
        let mut page = vec![0; PAGE_BYTES];
        if read(&file, &path, copy * PAGE_BYTES as u64, &mut page)?.is_err() {
            continue;
        }
        match Progress::decode(&page) {
            Ok(record) if newest.is_none_or(|newest| newest.sequence < record.sequence) => {
                newest = Some(record);
            }
            Err(PageFault::Newer { found, supported }) => {
                let what = "the record of a snapshot that is being received";
                return Err(StorageError::Newer { path, what, found, supported });
            }
            _ => {}
        }
    }
    let Some(Progress { id, durable, sequence }) = newest else { return Ok(None) };
    let good = verified(disk, layout, access, id, durable)?;
    Ok(good.map(|good| ReceiptFound { id, good, sequence }))
}

/// The end of the good parts in the file that is being received. The parts up to `durable` were
/// verified when they arrived, and will be verified again when the file is complete. Only later
/// parts are verified here. `None` if there is no file.
fn verified<D: Disk>(
    disk: &D,
    layout: &Layout,
    access: Access,
    id: SnapshotId,
    durable: u64,
) -> Result<Option<u64>, StorageError> {
    let path = layout.received(id.last);
    let file = if_found(disk.open(&path, access)).map_err(StorageError::disk("open", &path))?;
    let Some(file) = file else { return Ok(None) };
    let length =
        file.length().map_err(StorageError::disk("read the length of", &path))?.min(id.bytes);
    let Ok((head, head_bytes)) = read_head(&file, &path, length)? else { return Ok(Some(0)) };
    let Some(shape) = Shape::new(head_bytes, id.bytes).filter(|_| head.last == id.last) else {
        return Ok(Some(0));
    };
    let mut good = head_bytes;
    while good < length {
        let (part, place) = shape.part_at(good);
        if place.end > length {
            break;
        }
        if place.end > durable {
            let mut bytes = vec![0; (place.end - place.start) as usize];
            let is_read = read(&file, &path, place.start, &mut bytes)?.is_ok();
            if !is_read || verify(part, &bytes, &shape, &id).is_err() {
                break;
            }
        }
        good = place.end;
    }
    Ok(Some(good))
}

/// Verifies a part after the head.
fn verify(part: Part, bytes: &[u8], shape: &Shape, id: &SnapshotId) -> Result<(), String> {
    match part {
        Part::Head => Ok(()),
        Part::Chunk(number) => read_chunk(number, bytes).map(|_| ()),
        Part::Foot => match Foot::decode(bytes, shape)? {
            foot if foot.hash == id.hash => Ok(()),
            _ => Err("the foot belongs to another snapshot".to_owned()),
        },
    }
}

#[derive(Debug)]
pub(super) struct Receipt<D: Disk> {
    id: SnapshotId,
    path: PathBuf,
    part: D::File,
    record: D::File,
    record_path: PathBuf,
    sequence: u64,
    /// Known once the head has arrived.
    shape: Option<Shape>,
    /// Everything before this offset consists of good parts and is written.
    good: u64,
    /// Everything before this offset is durable.
    durable: u64,
    /// The bytes after `good`, less than a part.
    rest: Vec<u8>,
}

impl<D: Disk> Receipt<D> {
    /// Begins to receive. No other snapshot may be in the process of being received.
    ///
    /// After an error of class [`NoSpace`](crate::ErrorClass::NoSpace) no file is left.
    pub(super) fn begin(shared: &Shared<D>, id: SnapshotId) -> Result<Receipt<D>, StorageError> {
        shared.check_space(&shared.layout.snapshots, id.bytes)?;
        let made = Receipt::make(shared, id);
        if matches!(made, Err(StorageError::NoSpace { .. })) {
            let record = shared.layout.receipt();
            for path in [Layout::unfinished(&record), shared.layout.received(id.last)] {
                if_found(shared.disk.remove(&path)).map_err(StorageError::disk("remove", &path))?;
            }
        }
        made
    }

    /// Creates the empty file, then the record that names it.
    fn make(shared: &Shared<D>, id: SnapshotId) -> Result<Receipt<D>, StorageError> {
        let (path, record_path) = (shared.layout.received(id.last), shared.layout.receipt());
        let unfinished = Layout::unfinished(&record_path);
        let room = |action| StorageError::room(action, &path, id.bytes);
        let part = shared.disk.open(&path, Access::Create).map_err(room("create"))?;
        part.sync().map_err(StorageError::disk("sync", &path))?;
        let pages = Progress { sequence: 1, id, durable: 0 }.encode().repeat(2);
        let room = |action| StorageError::room(action, &unfinished, pages.len() as u64);
        let record = shared.disk.open(&unfinished, Access::Create).map_err(room("create"))?;
        record.write_at(0, &pages).map_err(room("write"))?;
        record.sync().map_err(room("sync"))?;
        shared.disk.rename(&unfinished, &record_path).map_err(room("rename"))?;
        let directory = &shared.layout.snapshots;
        shared.disk.sync_directory(directory).map_err(StorageError::disk("sync", directory))?;
        Ok(Receipt {
            id,
            path,
            part,
            record,
            record_path,
            sequence: 1,
            shape: None,
            good: 0,
            durable: 0,
            rest: Vec::new(),
        })
    }

    /// Continues a transfer that a start has found.
    pub(super) fn resume(
        shared: &Shared<D>,
        found: &ReceiptFound,
    ) -> Result<Receipt<D>, StorageError> {
        let id = found.id;
        let (path, record_path) = (shared.layout.received(id.last), shared.layout.receipt());
        let open = |path: &std::path::Path| {
            shared.disk.open(path, Access::Write).map_err(StorageError::disk("open", path))
        };
        let (part, record) = (open(&path)?, open(&record_path)?);
        let shape = match found.good {
            0 => None,
            good => read_head(&part, &path, good)?
                .ok()
                .and_then(|(_, head_bytes)| Shape::new(head_bytes, id.bytes)),
        };
        Ok(Receipt {
            id,
            path,
            part,
            record,
            record_path,
            sequence: found.sequence,
            shape,
            good: if shape.is_some() { found.good } else { 0 },
            durable: found.good,
            rest: Vec::new(),
        })
    }

    pub(super) fn id(&self) -> SnapshotId {
        self.id
    }

    /// How much has been received: the offset of the next missing byte.
    pub(super) fn has(&self) -> u64 {
        self.good + self.rest.len() as u64
    }

    /// Whether everything has been received and is durable.
    pub(super) fn is_whole(&self) -> bool {
        self.durable == self.id.bytes
    }

    /// The path and the file that is being written.
    pub(super) fn file(&self) -> (&std::path::Path, &D::File) {
        (&self.path, &self.part)
    }

    /// Takes the bytes at `offset` if they are the next ones. If a part is bad, its bytes are
    /// dropped, and the peer has to send them again.
    ///
    /// After an error of class [`NoSpace`](crate::ErrorClass::NoSpace) only the bytes that
    /// weren't written yet are lost.
    pub(super) fn store(
        &mut self,
        shared: &Shared<D>,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), StorageError> {
        let fits = offset.checked_add(bytes.len() as u64).is_some_and(|end| end <= self.id.bytes);
        if offset != self.has() || bytes.is_empty() || !fits {
            return Ok(());
        }
        self.rest.extend_from_slice(bytes);
        loop {
            match self.next_part(shared) {
                Ok(None) => break,
                Ok(Some((length, shape))) => {
                    let taken = self.write(length);
                    if taken.is_err() {
                        self.rest.clear();
                    }
                    taken?;
                    self.shape = Some(shape);
                }
                Err(_) => {
                    self.rest.clear();
                    break;
                }
            }
        }
        if self.has() == self.id.bytes {
            // The rest isn't a whole part, and no more bytes will come to complete it.
            self.rest.clear();
        }
        if self.good - self.durable >= SYNC_BYTES || self.good == self.id.bytes {
            self.make_durable()?;
        }
        Ok(())
    }

    /// The length of the part at the beginning of `rest`, if it is complete, and the shape of the
    /// file. It is an error if the part is bad.
    fn next_part(&self, shared: &Shared<D>) -> Result<Option<(usize, Shape)>, String> {
        let Some(shape) = self.shape else { return self.head(shared) };
        if self.good == self.id.bytes {
            return Ok(None);
        }
        let (part, place) = shape.part_at(self.good);
        let length = (place.end - place.start) as usize;
        let Some(bytes) = self.rest.get(..length) else { return Ok(None) };
        verify(part, bytes, &shape, &self.id)?;
        Ok(Some((length, shape)))
    }

    fn head(&self, shared: &Shared<D>) -> Result<Option<(usize, Shape)>, String> {
        let Some(first) = self.rest.get(..PAGE_BYTES) else { return Ok(None) };
        let length = head_length(first).ok_or("the head is missing")?;
        let Some(bytes) = self.rest.get(..length) else { return Ok(None) };
        let head = SnapshotHead::decode(bytes).map_err(|fault| fault.to_string())?;
        if head.last != self.id.last || !head.is_of(shared.cluster()) {
            return Err("the head belongs to another snapshot".to_owned());
        }
        let shape =
            Shape::new(length as u64, self.id.bytes).ok_or("no snapshot has this length")?;
        Ok(Some((length, shape)))
    }

    /// Writes the first `length` bytes of `rest`, which are a whole part.
    fn write(&mut self, length: usize) -> Result<(), StorageError> {
        let room = StorageError::room("write", &self.path, length as u64);
        self.part.write_at(self.good, &self.rest[..length]).map_err(room)?;
        self.good += length as u64;
        self.rest.drain(..length);
        Ok(())
    }

    /// Syncs the written bytes, and notes that in the record.
    fn make_durable(&mut self) -> Result<(), StorageError> {
        self.part.sync().map_err(StorageError::disk("sync", &self.path))?;
        self.note(self.good)
    }

    fn note(&mut self, durable: u64) -> Result<(), StorageError> {
        self.sequence += 1;
        self.durable = durable;
        let record = Progress { sequence: self.sequence, id: self.id, durable };
        let path = &self.record_path;
        self.record
            .write_at(record.place(), &record.encode())
            .map_err(StorageError::disk("write", path))?;
        self.record.sync().map_err(StorageError::disk("sync", path))
    }

    /// Goes back to `offset`, where a damaged part begins. The peer has to send everything from
    /// there on again.
    pub(super) fn go_back(&mut self, offset: u64) -> Result<(), StorageError> {
        self.rest.clear();
        self.good = offset;
        self.note(offset)
    }

    pub(super) fn discard(self, shared: &Shared<D>) -> Result<(), StorageError> {
        // The record goes first: it must never name another file than the one it was made for.
        self.forget(shared)?;
        let Receipt { path, part, .. } = self;
        drop(part);
        shared.disk.remove(&path).map_err(StorageError::disk("remove", &path))
    }

    pub(super) fn forget(&self, shared: &Shared<D>) -> Result<(), StorageError> {
        let path = &self.record_path;
        shared.disk.remove(path).map_err(StorageError::disk("remove", path))?;
        let directory = &shared.layout.snapshots;
        shared.disk.sync_directory(directory).map_err(StorageError::disk("sync", directory))
    }
}
