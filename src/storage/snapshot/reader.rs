//! Reads a snapshot file sequentially and verifies it.
//!
//! The file consists of *sections*, each of which can be verified alone: a header, the payload
//! chunks, and a footer with the hash of all preceding bytes.

use std::io;
use std::path::{Path, PathBuf};

use byteorder::{ByteOrder, LittleEndian};
use raft_model::{Hash128, SnapshotId, etcd_trailer};

use super::format::{
    CHUNK_BYTES, FOOTER_BYTES, SnapshotFooter, SnapshotHeader, SnapshotLayout, SnapshotSection,
    decode_chunk, header_length,
};
use super::{PayloadError, SnapshotFileError};
use crate::disk::aligned::{ALIGNMENT, aligned_slice};
use crate::disk::page::{PAGE_BYTES, PageError};
use crate::{AccessMode, Disk, DiskFile, StorageError};

/// The size of one read: a whole number of chunks, slightly over 1 MiB.
pub(crate) const READ_STEP_BYTES: u64 = 18 * CHUNK_BYTES as u64;

/// The outer error is an I/O failure, and the inner error is an invalid file.
pub(crate) type SnapshotResult<T> = Result<Result<T, SnapshotFileError>, StorageError>;

/// An open snapshot file whose header and footer have been verified.
#[derive(Debug)]
pub struct SnapshotFile<D: Disk> {
    file: D::File,
    path: PathBuf,
    header: SnapshotHeader,
    layout: SnapshotLayout,
    footer: SnapshotFooter,
}

impl<D: Disk> SnapshotFile<D> {
    /// Opens the file at `path`, which may be anywhere, and reads the header and the footer. The
    /// chunks aren't read.
    ///
    /// # Errors
    ///
    /// Returns the outer error if the file can't be read or has a newer format, and the inner error
    /// if it is corrupt.
    pub fn open(
        disk: &D,
        path: &Path,
    ) -> Result<Result<SnapshotFile<D>, SnapshotFileError>, StorageError> {
        SnapshotFile::open_with(disk, path, AccessMode::Read)
    }

    pub(crate) fn open_with(disk: &D, path: &Path, access: AccessMode) -> SnapshotResult<Self> {
        let file = disk.open(path, access).map_err(StorageError::disk("open", path))?;
        let file_bytes = snapshot_length(&file, path)?;
        let (header, header_bytes) = match read_header(&file, path, file_bytes)? {
            Ok(decoded) => decoded,
            Err(error) => return Ok(Err(error)),
        };
        let Some(layout) = SnapshotLayout::new(header_bytes, file_bytes) else {
            let reason =
                format!("the file is truncated: {file_bytes} bytes is not a valid snapshot length");
            return Ok(Err(SnapshotFileError::Damaged { offset: file_bytes, what: reason }));
        };
        let offset = layout.footer_offset();
        let mut footer = [0; FOOTER_BYTES];
        if let Err(error) = read_exact_at(&file, path, offset, &mut footer)? {
            return Ok(Err(error));
        }
        Ok(match SnapshotFooter::decode(&footer, &layout) {
            Ok(footer) => Ok(SnapshotFile { file, path: path.to_owned(), header, layout, footer }),
            Err(reason) => Err(SnapshotFileError::Damaged { offset, what: reason }),
        })
    }

    #[must_use]
    pub fn header(&self) -> &SnapshotHeader {
        &self.header
    }

    #[must_use]
    pub fn id(&self) -> SnapshotId {
        SnapshotId {
            last: self.header.last,
            bytes: self.layout.file_bytes(),
            hash: self.footer.hash,
        }
    }

    /// The number of chunks, and the total length of their payloads in bytes.
    #[must_use]
    pub fn chunk_stats(&self) -> (u64, u64) {
        (self.footer.chunk_count, self.footer.payload_bytes)
    }

    /// Reads and verifies the entire file, and passes the payload to `visit` in order.
    ///
    /// # Errors
    ///
    /// As for [`SnapshotFile::open`].
    pub fn read(
        self,
        visit: &mut dyn FnMut(&[u8]) -> Result<(), PayloadError>,
    ) -> Result<Result<(), SnapshotFileError>, StorageError> {
        let mut reader = self.into_reader();
        loop {
            match reader.step(READ_STEP_BYTES, visit)? {
                Ok(true) => return Ok(Ok(())),
                Ok(false) => {}
                Err(error) => return Ok(Err(error)),
            }
        }
    }

    pub(crate) fn into_reader(self) -> SnapshotReader<D> {
        SnapshotReader { snapshot: self, position: 0, hash: Hash128::new(), buffer: Vec::new() }
    }

    /// Reads the section that contains `offset` into `buffer` and verifies it. Returns the range of
    /// `buffer` that starts at `offset` and ends after `max_bytes` or with the section, whichever
    /// comes first.
    pub(super) fn read_section(
        &self,
        buffer: &mut Vec<u8>,
        offset: u64,
        max_bytes: usize,
    ) -> SnapshotResult<std::ops::Range<usize>> {
        let (section, range) = self.layout.section_at(offset);
        buffer.resize((range.end - range.start) as usize, 0);
        if let Err(error) = read_exact_at(&self.file, &self.path, range.start, buffer)? {
            return Ok(Err(error));
        }
        if let Err(reason) = self.verify_section(section, buffer) {
            return Ok(Err(SnapshotFileError::Damaged { offset: range.start, what: reason }));
        }
        let start = (offset - range.start) as usize;
        Ok(Ok(start..buffer.len().min(start + max_bytes)))
    }

    fn verify_section(&self, section: SnapshotSection, bytes: &[u8]) -> Result<(), String> {
        match section {
            SnapshotSection::Chunk(number) => decode_chunk(number, bytes).map(|_| ()),
            SnapshotSection::Header => match SnapshotHeader::decode(bytes) {
                Ok(header) if header == self.header => Ok(()),
                Ok(_) => Err("the header has changed".to_owned()),
                Err(error) => Err(format!("the header is invalid: {error}")),
            },
            SnapshotSection::Footer => match SnapshotFooter::decode(bytes, &self.layout)? {
                footer if footer == self.footer => Ok(()),
                _ => Err("the footer has changed".to_owned()),
            },
        }
    }
}

/// Reads the header and returns it together with its length.
pub(super) fn read_header<F: DiskFile>(
    file: &F,
    path: &Path,
    file_bytes: u64,
) -> SnapshotResult<(SnapshotHeader, u64)> {
    let corrupt = |reason: String| Ok(Err(SnapshotFileError::Damaged { offset: 0, what: reason }));
    let mut header = vec![0; PAGE_BYTES];
    if file_bytes < header.len() as u64 {
        return corrupt(format!(
            "the file has only {file_bytes} bytes: it isn't a snapshot, or is truncated"
        ));
    }
    if let Err(error) = read_exact_at(file, path, 0, &mut header)? {
        return Ok(Err(error));
    }
    match header_length(&header) {
        Some(length) if length as u64 <= file_bytes => {
            header.resize(length, 0);
            let (_, rest) = header.split_at_mut(PAGE_BYTES);
            if let Err(error) = read_exact_at(file, path, PAGE_BYTES as u64, rest)? {
                return Ok(Err(error));
            }
        }
        _ => {
            return corrupt(
                "the header is missing: the file isn't a snapshot, or is truncated".to_owned(),
            );
        }
    }
    match SnapshotHeader::decode(&header) {
        Ok(decoded) => Ok(Ok((decoded, header.len() as u64))),
        Err(PageError::UnsupportedFormat { found, supported }) => {
            let (path, component) = (path.to_owned(), "a snapshot");
            Err(StorageError::UnsupportedFormat { path, component, found, supported })
        }
        Err(error) => corrupt(format!("the header is invalid: {error}")),
    }
}

/// Fills `buffer`, treating an unexpected end of file as corruption.
pub(super) fn read_exact_at<F: DiskFile>(
    file: &F,
    path: &Path,
    offset: u64,
    buffer: &mut [u8],
) -> SnapshotResult<()> {
    if buffer.is_empty() {
        return Ok(Ok(()));
    }
    match file.read_at(offset, buffer) {
        Ok(()) => Ok(Ok(())),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            let reason = "the file ends too early".to_owned();
            Ok(Err(SnapshotFileError::Damaged { offset, what: reason }))
        }
        Err(source) => Err(StorageError::disk("read", path)(source)),
    }
}

/// Reads a snapshot file incrementally from start to end.
#[derive(Debug)]
pub(crate) struct SnapshotReader<D: Disk> {
    snapshot: SnapshotFile<D>,
    /// Everything before this offset has been verified. Always at a section boundary.
    position: u64,
    hash: Hash128,
    buffer: Vec<u8>,
}

impl<D: Disk> SnapshotReader<D> {
    pub(crate) fn snapshot(&self) -> &SnapshotFile<D> {
        &self.snapshot
    }

    /// The number of bytes verified so far.
    pub(super) fn position(&self) -> u64 {
        self.position
    }

    /// Reads approximately `budget` bytes, and at least one section. Returns `true` once the entire
    /// file has been read and its hash matches.
    pub(crate) fn step(
        &mut self,
        budget: u64,
        visit: &mut dyn FnMut(&[u8]) -> Result<(), PayloadError>,
    ) -> SnapshotResult<bool> {
        let layout = self.snapshot.layout;
        let chunk_count = (budget / CHUNK_BYTES as u64).max(1);
        let end = match self.position {
            0 => layout.header_bytes(),
            position if position == layout.footer_offset() => layout.file_bytes(),
            position => (position + chunk_count * CHUNK_BYTES as u64).min(layout.footer_offset()),
        };
        let mut buffer = std::mem::take(&mut self.buffer);
        let bytes = aligned_slice(&mut buffer, (end - self.position) as usize, ALIGNMENT);
        let read_result =
            read_exact_at(&self.snapshot.file, &self.snapshot.path, self.position, bytes)?;
        let result = read_result.and_then(|()| self.process_sections(bytes, visit));
        self.buffer = buffer;
        Ok(result.map(|()| self.position == layout.file_bytes()))
    }

    /// Verifies the sections in `bytes`, and passes their payload to `visit`.
    fn process_sections(
        &mut self,
        mut bytes: &[u8],
        visit: &mut dyn FnMut(&[u8]) -> Result<(), PayloadError>,
    ) -> Result<(), SnapshotFileError> {
        while !bytes.is_empty() {
            let (section, range) = self.snapshot.layout.section_at(self.position);
            let corrupt = |reason| SnapshotFileError::Damaged { offset: range.start, what: reason };
            let (section_bytes, rest) = bytes.split_at((range.end - range.start) as usize);
            match section {
                SnapshotSection::Chunk(number) => {
                    visit(decode_chunk(number, section_bytes).map_err(corrupt)?)?;
                }
                SnapshotSection::Header | SnapshotSection::Footer => {
                    self.snapshot.verify_section(section, section_bytes).map_err(corrupt)?
                }
            }
            if section == SnapshotSection::Footer {
                let computed_hash = self.hash.clone().finish();
                let stored_hash = LittleEndian::read_u128(&section_bytes[32..48]);
                if stored_hash != computed_hash {
                    let reason = format!(
                        "the footer records hash {stored_hash:032x}, not {computed_hash:032x}"
                    );
                    return Err(SnapshotFileError::Damaged { offset: 0, what: reason });
                }
            } else {
                self.hash = std::mem::take(&mut self.hash).bytes(section_bytes);
            }
            self.position = range.end;
            bytes = rest;
        }
        Ok(())
    }
}

/// The length of the file, excluding the trailer of a snapshot saved with `etcdctl`.
pub(super) fn snapshot_length(file: &impl DiskFile, path: &Path) -> Result<u64, StorageError> {
    let file_bytes = file.length().map_err(StorageError::disk("read the length of", path))?;
    let Some(offset) = etcd_trailer::marker_offset(file_bytes) else { return Ok(file_bytes) };
    let mut marker = [0; etcd_trailer::MARKER_BYTES];
    // Corruption can be ignored here, because it resurfaces when the footer is read.
    let marked_length = read_exact_at(file, path, offset, &mut marker)?
        .ok()
        .and(etcd_trailer::parse_marker(&marker));
    Ok(marked_length.filter(|length| *length <= offset).unwrap_or(file_bytes))
}
