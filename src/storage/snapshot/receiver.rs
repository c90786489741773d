//! Receives a snapshot from a peer, chunk by chunk. Each section (header, chunk or footer) is
//! verified on arrival. The data is synced periodically and the progress is recorded in the
//! `receipt` file, so that the transfer can resume after a restart.

use std::path::PathBuf;

use bytes::BufMut;
use raft_model::{ByteReader, Index, LogId, SnapshotId, Term};

use super::format::{
    SnapshotFooter, SnapshotHeader, SnapshotLayout, SnapshotSection, decode_chunk, header_length,
};
use super::reader::{read_exact_at, read_header};
use crate::directory::layout::DirectoryLayout;
use crate::disk::durable::{remove_durably, sync_parent};
use crate::disk::ignore_not_found;
use crate::disk::page::{PAGE_BYTES, PageError, PageKind, read_counter};
use crate::threads::shared::SharedStorage;
use crate::{AccessMode, Disk, DiskFile, StorageError};

pub(crate) const PAGE_KIND: PageKind = PageKind { magic: "RAFTRCPT", format: 1 };

const SYNC_INTERVAL_BYTES: u64 = 1 << 20;

/// The snapshot that is being received, and how much of it is durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ProgressRecord {
    /// Incremented on every update.
    sequence: u64,
    id: SnapshotId,
    synced_bytes: u64,
}

impl ProgressRecord {
    fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        body.put_u64_le(self.sequence);
        body.put_u64_le(self.id.last.index.0);
        body.put_u64_le(self.id.last.term.0);
        body.put_u64_le(self.id.bytes);
        body.put_u128_le(self.id.hash);
        body.put_u64_le(self.synced_bytes);
        PAGE_KIND.encode(0, &body)
    }

    fn decode(page: &[u8]) -> Result<ProgressRecord, PageError> {
        let (_, body) = PAGE_KIND.decode(page)?;
        let mut reader = ByteReader::new(body);
        let sequence = read_counter(&mut reader, "sequence")?;
        let index = Index(read_counter(&mut reader, "last index")?);
        let term = Term(read_counter(&mut reader, "last term")?);
        let bytes = reader.u64("length")?;
        let hash = reader.u128("hash")?;
        let id = SnapshotId { last: LogId { term, index }, bytes, hash };
        Ok(ProgressRecord { sequence, id, synced_bytes: reader.u64("durable")? })
    }

    /// The offset at which to write this record. The progress file has two pages, which are written
    /// alternately, so the previous record is never overwritten.
    fn file_offset(&self) -> u64 {
        self.sequence % 2 * PAGE_BYTES as u64
    }
}

/// An unfinished transfer found at startup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PartialSnapshot {
    pub(crate) id: SnapshotId,
    /// The length of the valid prefix of the file. Always at a section boundary.
    pub(crate) verified_bytes: u64,
    /// The sequence number of the newest progress record.
    sequence: u64,
}

/// Reads the progress of an unfinished transfer. Startup has already synced all files, so the
/// result is durable.
pub(super) fn find_partial<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    access: AccessMode,
) -> Result<Option<PartialSnapshot>, StorageError> {
    let path = layout.transfer_progress();
    let file =
        ignore_not_found(disk.open(&path, access)).map_err(StorageError::disk("open", &path))?;
    let Some(file) = file else { return Ok(None) };
    let mut newest: Option<ProgressRecord> = None;
    for copy in 0..2 {
        let mut page = vec![0; PAGE_BYTES];
        if read_exact_at(&file, &path, copy * PAGE_BYTES as u64, &mut page)?.is_err() {
            continue;
        }
        match ProgressRecord::decode(&page) {
            Ok(record) if newest.is_none_or(|newest| newest.sequence < record.sequence) => {
                newest = Some(record);
            }
            Err(PageError::UnsupportedFormat { found, supported }) => {
                let component = "the record of a snapshot that is being received";
                return Err(StorageError::UnsupportedFormat { path, component, found, supported });
            }
            _ => {}
        }
    }
    let Some(ProgressRecord { id, synced_bytes, sequence }) = newest else { return Ok(None) };
    let verified_bytes = verified_length(disk, layout, access, id, synced_bytes)?;
    Ok(verified_bytes.map(|verified_bytes| PartialSnapshot { id, verified_bytes, sequence }))
}

/// Returns the length of the partial file's valid prefix, or `None` if there is no file. Only
/// sections beyond `synced_bytes` are verified here. Earlier sections were verified on arrival, and
/// are verified again once the file is complete.
fn verified_length<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    access: AccessMode,
    id: SnapshotId,
    synced_bytes: u64,
) -> Result<Option<u64>, StorageError> {
    let path = layout.partial_snapshot(id.last);
    let file =
        ignore_not_found(disk.open(&path, access)).map_err(StorageError::disk("open", &path))?;
    let Some(file) = file else { return Ok(None) };
    let length =
        file.length().map_err(StorageError::disk("read the length of", &path))?.min(id.bytes);
    let Ok((header, header_bytes)) = read_header(&file, &path, length)? else { return Ok(Some(0)) };
    let Some(file_layout) =
        SnapshotLayout::new(header_bytes, id.bytes).filter(|_| header.last == id.last)
    else {
        return Ok(Some(0));
    };
    let mut verified_bytes = header_bytes;
    while verified_bytes < length {
        let (section, range) = file_layout.section_at(verified_bytes);
        if range.end > length {
            break;
        }
        if range.end > synced_bytes {
            let mut bytes = vec![0; (range.end - range.start) as usize];
            let is_read = read_exact_at(&file, &path, range.start, &mut bytes)?.is_ok();
            if !is_read || verify_section(section, &bytes, &file_layout, &id).is_err() {
                break;
            }
        }
        verified_bytes = range.end;
    }
    Ok(Some(verified_bytes))
}

/// Verifies a chunk or the footer.
fn verify_section(
    section: SnapshotSection,
    bytes: &[u8],
    layout: &SnapshotLayout,
    id: &SnapshotId,
) -> Result<(), String> {
    match section {
        SnapshotSection::Header => Ok(()),
        SnapshotSection::Chunk(number) => decode_chunk(number, bytes).map(|_| ()),
        SnapshotSection::Footer => match SnapshotFooter::decode(bytes, layout)? {
            footer if footer.hash == id.hash => Ok(()),
            _ => Err("the footer belongs to another snapshot".to_owned()),
        },
    }
}

#[derive(Debug)]
pub(super) struct SnapshotReceiver<D: Disk> {
    id: SnapshotId,
    path: PathBuf,
    data_file: D::File,
    progress_file: D::File,
    progress_path: PathBuf,
    /// The sequence number of the newest progress record.
    sequence: u64,
    /// Known once the header has arrived.
    layout: Option<SnapshotLayout>,
    /// Everything before this offset has been verified and written.
    verified_bytes: u64,
    /// Everything before this offset is durable.
    synced_bytes: u64,
    /// The received bytes after `verified_bytes`, which don't make up a complete section yet.
    buffer: Vec<u8>,
}

impl<D: Disk> SnapshotReceiver<D> {
    /// Starts a transfer. No other transfer may be in progress.
    ///
    /// After an error of class [`NoSpace`](crate::ErrorClass::NoSpace) no file is left.
    pub(super) fn start(
        shared: &SharedStorage<D>,
        id: SnapshotId,
    ) -> Result<SnapshotReceiver<D>, StorageError> {
        shared.check_snapshot_space(id.bytes)?;
        let result = SnapshotReceiver::create_files(shared, id);
        if matches!(result, Err(StorageError::NoSpace { .. })) {
            let progress_path = shared.layout.transfer_progress();
            for path in [
                DirectoryLayout::temp_path(&progress_path),
                shared.layout.partial_snapshot(id.last),
            ] {
                shared.remove(&path)?;
            }
        }
        result
    }

    /// Creates the empty data file, and then the progress file that refers to it.
    fn create_files(
        shared: &SharedStorage<D>,
        id: SnapshotId,
    ) -> Result<SnapshotReceiver<D>, StorageError> {
        let (path, progress_path) =
            (shared.layout.partial_snapshot(id.last), shared.layout.transfer_progress());
        let temp_path = DirectoryLayout::temp_path(&progress_path);
        let map_error = |action| StorageError::disk_or_no_space(action, &path, id.bytes);
        let data_file = shared.disk.open(&path, AccessMode::Create).map_err(map_error("create"))?;
        data_file.sync().map_err(StorageError::disk("sync", &path))?;
        let pages = ProgressRecord { sequence: 1, id, synced_bytes: 0 }.encode().repeat(2);
        let map_error =
            |action| StorageError::disk_or_no_space(action, &temp_path, pages.len() as u64);
        let progress_file =
            shared.disk.open(&temp_path, AccessMode::Create).map_err(map_error("create"))?;
        progress_file.write_at(0, &pages).map_err(map_error("write"))?;
        progress_file.sync().map_err(map_error("sync"))?;
        shared.disk.rename(&temp_path, &progress_path).map_err(map_error("rename"))?;
        sync_parent(&shared.disk, &progress_path)?;
        Ok(SnapshotReceiver {
            id,
            path,
            data_file,
            progress_file,
            progress_path,
            sequence: 1,
            layout: None,
            verified_bytes: 0,
            synced_bytes: 0,
            buffer: Vec::new(),
        })
    }

    /// Resumes a transfer that was found at startup.
    pub(super) fn resume(
        shared: &SharedStorage<D>,
        partial: &PartialSnapshot,
    ) -> Result<SnapshotReceiver<D>, StorageError> {
        let id = partial.id;
        let (path, progress_path) =
            (shared.layout.partial_snapshot(id.last), shared.layout.transfer_progress());
        let open_file = |path: &std::path::Path| {
            shared.disk.open(path, AccessMode::Write).map_err(StorageError::disk("open", path))
        };
        let (data_file, progress_file) = (open_file(&path)?, open_file(&progress_path)?);
        let layout = match partial.verified_bytes {
            0 => None,
            verified_bytes => read_header(&data_file, &path, verified_bytes)?
                .ok()
                .and_then(|(_, header_bytes)| SnapshotLayout::new(header_bytes, id.bytes)),
        };
        Ok(SnapshotReceiver {
            id,
            path,
            data_file,
            progress_file,
            progress_path,
            sequence: partial.sequence,
            layout,
            verified_bytes: if layout.is_some() { partial.verified_bytes } else { 0 },
            synced_bytes: partial.verified_bytes,
            buffer: Vec::new(),
        })
    }

    pub(super) fn id(&self) -> SnapshotId {
        self.id
    }

    /// How much has been received: the offset of the next missing byte.
    pub(super) fn next_offset(&self) -> u64 {
        self.verified_bytes + self.buffer.len() as u64
    }

    /// Whether everything has been received and is durable.
    pub(super) fn is_complete(&self) -> bool {
        self.synced_bytes == self.id.bytes
    }

    /// The path and the file that is being written.
    pub(super) fn file(&self) -> (&std::path::Path, &D::File) {
        (&self.path, &self.data_file)
    }

    /// Stores `bytes` if `offset` is the next expected offset. An invalid section is dropped, and
    /// the peer has to resend it.
    ///
    /// After an error of class [`NoSpace`](crate::ErrorClass::NoSpace) only the bytes that
    /// weren't written yet are lost.
    pub(super) fn store(
        &mut self,
        shared: &SharedStorage<D>,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), StorageError> {
        let fits = offset.checked_add(bytes.len() as u64).is_some_and(|end| end <= self.id.bytes);
        if offset != self.next_offset() || bytes.is_empty() || !fits {
            return Ok(());
        }
        self.buffer.extend_from_slice(bytes);
        loop {
            match self.next_section(shared) {
                Ok(None) => break,
                Ok(Some((length, layout))) => {
                    let result = self.write_section(length);
                    if result.is_err() {
                        self.buffer.clear();
                    }
                    result?;
                    self.layout = Some(layout);
                }
                Err(_) => {
                    self.buffer.clear();
                    break;
                }
            }
        }
        if self.next_offset() == self.id.bytes {
            // Any buffered bytes are an incomplete section, and no more data will arrive to
            // complete it.
            self.buffer.clear();
        }
        if self.verified_bytes - self.synced_bytes >= SYNC_INTERVAL_BYTES
            || self.verified_bytes == self.id.bytes
        {
            self.sync()?;
        }
        Ok(())
    }

    /// If the buffer starts with a complete section, returns its length and the file layout. Fails
    /// if that section is invalid.
    fn next_section(
        &self,
        shared: &SharedStorage<D>,
    ) -> Result<Option<(usize, SnapshotLayout)>, String> {
        let Some(layout) = self.layout else { return self.parse_header(shared) };
        if self.verified_bytes == self.id.bytes {
            return Ok(None);
        }
        let (section, range) = layout.section_at(self.verified_bytes);
        let length = (range.end - range.start) as usize;
        let Some(bytes) = self.buffer.get(..length) else { return Ok(None) };
        verify_section(section, bytes, &layout, &self.id)?;
        Ok(Some((length, layout)))
    }

    fn parse_header(
        &self,
        shared: &SharedStorage<D>,
    ) -> Result<Option<(usize, SnapshotLayout)>, String> {
        let Some(first_page) = self.buffer.get(..PAGE_BYTES) else { return Ok(None) };
        let length = header_length(first_page).ok_or("the header is missing")?;
        let Some(bytes) = self.buffer.get(..length) else { return Ok(None) };
        let header = SnapshotHeader::decode(bytes).map_err(|error| error.to_string())?;
        if header.last != self.id.last || !header.belongs_to(shared.cluster()) {
            return Err("the header belongs to another snapshot".to_owned());
        }
        let layout =
            SnapshotLayout::new(length as u64, self.id.bytes).ok_or("invalid snapshot length")?;
        Ok(Some((length, layout)))
    }

    /// Writes the first `length` bytes of the buffer, which are one complete section.
    fn write_section(&mut self, length: usize) -> Result<(), StorageError> {
        let map_error = StorageError::disk_or_no_space("write", &self.path, length as u64);
        self.data_file.write_at(self.verified_bytes, &self.buffer[..length]).map_err(map_error)?;
        self.verified_bytes += length as u64;
        self.buffer.drain(..length);
        Ok(())
    }

    /// Syncs the data file and records the progress.
    fn sync(&mut self) -> Result<(), StorageError> {
        self.data_file.sync().map_err(StorageError::disk("sync", &self.path))?;
        self.save_progress(self.verified_bytes)
    }

    fn save_progress(&mut self, synced_bytes: u64) -> Result<(), StorageError> {
        self.sequence += 1;
        self.synced_bytes = synced_bytes;
        let record = ProgressRecord { sequence: self.sequence, id: self.id, synced_bytes };
        let path = &self.progress_path;
        self.progress_file
            .write_at(record.file_offset(), &record.encode())
            .map_err(StorageError::disk("write", path))?;
        self.progress_file.sync().map_err(StorageError::disk("sync", path))
    }

    /// Rewinds to `offset`, the start of a corrupt section. The peer has to resend everything from
    /// there.
    pub(super) fn rewind(&mut self, offset: u64) -> Result<(), StorageError> {
        self.buffer.clear();
        self.verified_bytes = offset;
        self.save_progress(offset)
    }

    pub(super) fn discard(self, shared: &SharedStorage<D>) -> Result<(), StorageError> {
        // Remove the progress file first, so that it can never refer to a different data file.
        self.remove_progress_file(shared)?;
        let SnapshotReceiver { path, data_file, .. } = self;
        drop(data_file);
        shared.remove(&path)
    }

    pub(super) fn remove_progress_file(
        &self,
        shared: &SharedStorage<D>,
    ) -> Result<(), StorageError> {
        remove_durably(&shared.disk, &self.progress_path)
    }
}
