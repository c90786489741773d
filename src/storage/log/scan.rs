//! Scans the blocks of one segment. The bytes after the last intact block distinguish corruption
//! from a torn write.
//!
//! A *block* is a header and the entries of one group commit. The header's *watermark* is the
//! offset up to which the file was durable when the block was written. So an invalid block below a
//! later block's watermark can't be a torn write.
//!
//! In a reused segment, the *tail* after the last intact block has old bytes. These may be anything,
//! so only a block header with the segment's salt is evidence of a write.

use std::path::PathBuf;

use bytes::Bytes;
use raft_model::{
    Batch, BootstrapEntry, ByteReader, Configuration, ConfigurationEntry, ENTRY_FORMAT,
    ENTRY_HEADER_BYTES, EntryError, EntryKind, EntryRef, Index, LogTime, MAX_ENTRY_BYTES,
    PermissionEntries, TermRun,
};

use super::block::{BLOCK_HEADER_BYTES, BlockHeader};
use super::digest::EntryDigest;
use super::map::{BlockLocation, ExtentBuilder};
use super::segment::{FIRST_BLOCK_OFFSET, SegmentHeader};
use crate::metadata::hard_state::DurableFloor;
use crate::{DiskFile, StorageError, TornTail};

const READ_BUFFER_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct ScannedBlock {
    pub(crate) location: BlockLocation,
    pub(crate) last_time: Option<LogTime>,
    pub(crate) configurations: Vec<(Index, Configuration)>,
    pub(crate) permissions: PermissionEntries,
    pub(crate) bootstrap: Option<BootstrapEntry>,
}

#[derive(Debug)]
pub(crate) struct SegmentScan {
    /// The leading run of intact blocks.
    pub(crate) blocks: Vec<ScannedBlock>,
    /// The end of the last intact block.
    pub(crate) end: u64,
    /// Why there is no intact block at `end`.
    pub(crate) error: BlockError,
    /// How far the segment was written after `end`, or `end` if nothing shows that it was.
    pub(crate) written_end: u64,
    /// The highest watermark (durable offset) in any valid block header at or after `end`.
    pub(crate) watermark: u64,
    /// The first valid block header after the failed block at `end`.
    pub(crate) next_header: Option<BlockHeader>,
}

/// What follows the last intact block of a segment.
#[derive(PartialEq, Eq)]
pub(crate) enum TailState {
    /// Only zeros, or the old bytes of a reused segment.
    Clean,
    /// The remains of an interrupted write.
    Torn,
    /// A block that was durable and is now unreadable.
    Lost,
    /// The file has shrunk, as the message describes.
    Truncated(String),
}

impl SegmentScan {
    /// A scan that stopped at `end` and hasn't examined the tail yet.
    pub(crate) const fn ending_at(end: u64, error: BlockError) -> SegmentScan {
        SegmentScan {
            blocks: Vec::new(),
            end,
            error,
            written_end: end,
            watermark: 0,
            next_header: None,
        }
    }

    /// Returns whether durable data is missing after the last intact block of the last segment,
    /// based on `floor` (the durable position in the hard state) and on the contents of the tail.
    pub(crate) fn is_tail_lost(&self, header: &SegmentHeader, floor: DurableFloor) -> bool {
        let offset = header.align_up(self.end);
        let is_below_floor = floor.ordinal == header.ordinal && floor.offset > offset;
        let is_corruption =
            matches!(self.error, BlockError::InvalidEntries { is_corruption: true, .. });
        is_below_floor || self.watermark > offset || is_corruption
    }

    /// Classifies what follows the last intact block, in a segment that no other has followed yet.
    pub(crate) fn tail_state(
        &self,
        header: &SegmentHeader,
        file_bytes: u64,
        floor: DurableFloor,
    ) -> TailState {
        if let Err(reason) = header.check_length(file_bytes) {
            TailState::Truncated(reason)
        } else if self.is_tail_lost(header, floor) {
            TailState::Lost
        } else if self.written_end > self.end {
            TailState::Torn
        } else {
            TailState::Clean
        }
    }

    /// Describes a [torn](TailState::Torn) tail.
    pub(crate) fn torn_tail(&self, segment: &str) -> TornTail {
        TornTail {
            segment: segment.to_owned(),
            offset: self.end,
            bytes: self.written_end - self.end,
            entries: self.affected_entries(),
        }
    }

    /// The first and last entry of the failed block, if its header is valid.
    pub(crate) fn affected_entries(&self) -> Option<(Index, Index)> {
        match self.error {
            BlockError::InvalidEntries { entries, .. } => entries,
            BlockError::NoHeader => None,
        }
    }

    /// Returns the offset and a description of the error.
    pub(crate) fn describe_error(&self, header: &SegmentHeader) -> (u64, String) {
        match &self.error {
            BlockError::NoHeader => {
                (header.align_up(self.end), "a block is missing here".to_owned())
            }
            BlockError::InvalidEntries { offset, reason, .. } => (*offset, reason.clone()),
        }
    }
}

/// Why there is no intact block at an offset.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum BlockError {
    /// There is no valid header.
    NoHeader,
    /// The header is valid, but the entries aren't.
    InvalidEntries {
        /// The first and last entry of the block.
        entries: Option<(Index, Index)>,
        offset: u64,
        reason: String,
        /// Whether this is definitely corruption, because a torn write can't leave a block in this
        /// state.
        is_corruption: bool,
    },
}

/// A callback that interleaves other work with reading the log.
pub(crate) type ReadHook<'a> = dyn Fn() -> Result<(), StorageError> + 'a;

pub(crate) const NO_HOOK: &ReadHook<'static> = &|| Ok(());

/// A buffered reader for scanning a file sequentially with large reads.
pub(crate) struct ReadWindow<'a, F: DiskFile> {
    file: &'a F,
    path: PathBuf,
    after_read: &'a ReadHook<'a>,
    length: u64,
    read_bytes: usize,
    buffer_start: u64,
    buffer: Vec<u8>,
    pub(crate) bytes_read: u64,
}

impl<'a, F: DiskFile> ReadWindow<'a, F> {
    pub(crate) fn new(file: &'a F, path: PathBuf) -> Result<ReadWindow<'a, F>, StorageError> {
        let length = file.length().map_err(StorageError::disk("read the length of", &path))?;
        let (after_read, buffer) = (NO_HOOK, Vec::new());
        let (read_bytes, buffer_start, bytes_read) = (READ_BUFFER_BYTES, 0, 0);
        Ok(ReadWindow {
            file,
            path,
            after_read,
            length,
            read_bytes,
            buffer_start,
            buffer,
            bytes_read,
        })
    }

    /// Reads this much at a time, unless an entry is longer.
    pub(crate) fn with_read_bytes(self, read_bytes: usize) -> ReadWindow<'a, F> {
        ReadWindow { read_bytes, ..self }
    }

    /// Sets a callback that runs after each read from the file.
    pub(crate) fn with_hook(self, after_read: &'a ReadHook<'a>) -> ReadWindow<'a, F> {
        ReadWindow { after_read, ..self }
    }

    /// The intact block header at `offset` of this segment, if there is one.
    pub(crate) fn block_header_at(
        &mut self,
        segment: &SegmentHeader,
        offset: u64,
    ) -> Result<Option<BlockHeader>, StorageError> {
        Ok(BlockHeader::decode(self.get(offset, BLOCK_HEADER_BYTES)?, segment.salt, offset))
    }

    /// Limits reads to the first `end` bytes, because a starting node may truncate the file there.
    pub(crate) fn with_limit(self, end: u64) -> ReadWindow<'a, F> {
        ReadWindow { length: self.length.min(end), ..self }
    }

    /// Discards the buffer, because a running node may have written to the file since it was
    /// filled.
    pub(crate) fn invalidate(&mut self) {
        self.buffer.clear();
    }

    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// Returns `len` bytes at `offset`, or fewer at the end of the file.
    pub(crate) fn get(&mut self, offset: u64, len: usize) -> Result<&[u8], StorageError> {
        let len = (self.length.saturating_sub(offset)).min(len as u64) as usize;
        if len == 0 {
            return Ok(&[]);
        }
        let buffered = self.buffer_start..self.buffer_start + self.buffer.len() as u64;
        if !(buffered.start <= offset && offset + len as u64 <= buffered.end) {
            let read_len = (self.length - offset).min(self.read_bytes.max(len) as u64);
            self.buffer.resize(read_len as usize, 0);
            self.file
                .read_at(offset, &mut self.buffer)
                .map_err(StorageError::disk("read", &self.path))?;
            self.buffer_start = offset;
            self.bytes_read += read_len;
            (self.after_read)()?;
        }
        let buffer_offset = (offset - self.buffer_start) as usize;
        Ok(&self.buffer[buffer_offset..buffer_offset + len])
    }
}

/// Scans a segment from its first block up to the first invalid one.
pub(crate) fn scan_segment<F: DiskFile>(
    window: &mut ReadWindow<'_, F>,
    header: &SegmentHeader,
) -> Result<SegmentScan, StorageError> {
    scan_from(window, header, FIRST_BLOCK_OFFSET)
}

/// Scans an entire segment, resuming after corruption. Returns one scan for each run of intact
/// blocks.
pub(crate) fn scan_past_corruption<F: DiskFile>(
    window: &mut ReadWindow<'_, F>,
    header: &SegmentHeader,
) -> Result<Vec<SegmentScan>, StorageError> {
    let (mut scans, mut from) = (Vec::new(), FIRST_BLOCK_OFFSET);
    loop {
        let mut scan = scan_from(window, header, from)?;
        scan_tail(window, header, &mut scan)?;
        let next_header = scan.next_header;
        scans.push(scan);
        match next_header {
            Some(next) => from = next.offset,
            None => return Ok(scans),
        }
    }
}

/// Scans a segment from the block at offset `from` up to the first invalid one.
fn scan_from<F: DiskFile>(
    window: &mut ReadWindow<'_, F>,
    header: &SegmentHeader,
    from: u64,
) -> Result<SegmentScan, StorageError> {
    let mut blocks = Vec::new();
    let mut end = from;
    let error = loop {
        let offset = header.align_up(end);
        let Some(block) = window.block_header_at(header, offset)? else {
            break BlockError::NoHeader;
        };
        match read_block(window, header.ordinal, block, |_| {})? {
            Ok(scanned) => {
                end = scanned.location.header.end();
                blocks.push(scanned);
            }
            Err(error) => break error,
        }
    };
    Ok(SegmentScan { blocks, ..SegmentScan::ending_at(end, error) })
}

/// Reads and verifies the entries of a block, and passes each to `visit`.
pub(crate) fn read_block<F: DiskFile>(
    window: &mut ReadWindow<'_, F>,
    ordinal: u64,
    header: BlockHeader,
    mut visit: impl FnMut(&EntryRef<'_>),
) -> Result<Result<ScannedBlock, BlockError>, StorageError> {
    let Some(expected) = header.digest else { return read_entries(window, ordinal, header, visit) };
    let mut digester = expected.digester();
    let result = read_entries(window, ordinal, header, |entry| {
        digester.add(entry.bytes(), entry.checksum());
        visit(entry);
    });
    let has_old_entries = match &result {
        Ok(Ok(_)) => digester.finish() != expected,
        // Only the entries that were written with this header can prove either of these.
        Ok(Err(BlockError::InvalidEntries { is_corruption: true, .. }))
        | Err(StorageError::UnsupportedFormat { .. }) => {
            header.end() <= window.length() && stored_digest(window, &header)? != Some(expected)
        }
        Ok(Err(_)) | Err(_) => false,
    };
    if !has_old_entries {
        return result;
    }
    let reason = "its entries aren't those that were written with it".to_owned();
    let (entries, offset) = (header.entries(), header.offset);
    Ok(Err(BlockError::InvalidEntries { entries, offset, reason, is_corruption: false }))
}

/// The digest of what is stored after `header`, or `None` if it has no digest, or its entries can't
/// be found by their lengths.
fn stored_digest<F: DiskFile>(
    window: &mut ReadWindow<'_, F>,
    header: &BlockHeader,
) -> Result<Option<EntryDigest>, StorageError> {
    let Some(mut digester) = header.digest.map(EntryDigest::digester) else { return Ok(None) };
    let mut position = header.entries_offset();
    for _ in 0..header.entry_count {
        // An entry starts with its length and its checksum.
        let mut reader = ByteReader::new(window.get(position, 8)?);
        let (Ok(length), Ok(checksum)) = (reader.u32("length"), reader.u32("checksum")) else {
            return Ok(None);
        };
        let end = position + u64::from(length);
        if !(ENTRY_HEADER_BYTES..=MAX_ENTRY_BYTES).contains(&(length as usize))
            || end > header.end()
        {
            return Ok(None);
        }
        digester.add(window.get(position, length as usize)?, checksum);
        position = end;
    }
    Ok(Some(digester.finish()))
}

/// Like [`read_block`], but ignores the digest.
fn read_entries<F: DiskFile>(
    window: &mut ReadWindow<'_, F>,
    ordinal: u64,
    header: BlockHeader,
    mut visit: impl FnMut(&EntryRef<'_>),
) -> Result<Result<ScannedBlock, BlockError>, StorageError> {
    let entries = header.entries();
    let invalid = |offset, reason: String, is_corruption| {
        Ok(Err(BlockError::InvalidEntries { entries, offset, reason, is_corruption }))
    };
    if header.end() > window.length() {
        return invalid(
            header.offset,
            "its entries reach beyond the end of the file".to_owned(),
            true,
        );
    }
    let mut builder = ExtentBuilder::new(ordinal, &header);
    let mut scanned = ScannedBlock {
        location: BlockLocation {
            header,
            last: header.prev,
            runs: Vec::new(),
            extents: Vec::new(),
        },
        last_time: None,
        configurations: Vec::new(),
        permissions: PermissionEntries::default(),
        bootstrap: None,
    };
    let mut position = header.entries_offset();
    for _ in 0..header.entry_count {
        let remaining = (header.end() - position) as usize;
        // An entry starts with its length, in 4 bytes.
        let length = match window.get(position, remaining.min(4))? {
            [a, b, c, d] => u32::from_le_bytes([*a, *b, *c, *d]) as usize,
            _ => return invalid(position, "its entries end too early".to_owned(), true),
        };
        // The length isn't verified yet, so bound the read independently of it.
        let entry =
            match EntryRef::read(window.get(position, remaining.min(length).min(MAX_ENTRY_BYTES))?)
            {
                Ok(entry) => entry,
                // A newer version wrote this entry. It must not become a `BlockError`, which could be
                // discarded as a torn write.
                Err(EntryError::Format(version)) => {
                    let (found, supported) = (u16::from(version), u16::from(ENTRY_FORMAT));
                    let (path, component) = (window.path.clone(), "an entry");
                    return Err(StorageError::UnsupportedFormat {
                        path,
                        component,
                        found,
                        supported,
                    });
                }
                Err(error) => {
                    let is_corruption = matches!(error, EntryError::Impossible(_));
                    return invalid(
                        position,
                        format!("an entry can't be read: {error}"),
                        is_corruption,
                    );
                }
            };
        if let Err(reason) = scanned.add_entry(&entry) {
            return invalid(position, reason, true);
        }
        visit(&entry);
        let end = position + length as u64;
        builder.push(entry.id().index, entry.id().index, position, end);
        position = end;
    }
    if position != header.end() {
        return invalid(position, "bytes follow its last entry".to_owned(), true);
    }
    scanned.location.extents = builder.finish();
    Ok(Ok(scanned))
}

impl ScannedBlock {
    /// Adds the next entry. Fails if it is invalid or can't follow the previous entry.
    fn add_entry(&mut self, entry: &EntryRef<'_>) -> Result<(), String> {
        let (last, id) = (self.location.last, entry.id());
        if last.index.0.checked_add(1) != Some(id.index.0) || id.term < last.term {
            return Err(format!("entry {id} can't follow {last}"));
        }
        if self.location.runs.last().is_none_or(|run| run.term != id.term) {
            self.location.runs.push(TermRun { term: id.term, first: id.index });
        }
        let malformed = |error| format!("entry {id} is invalid: {error}");
        match entry.kind() {
            EntryKind::BOOTSTRAP => {
                let batch = Batch::parse(Bytes::copy_from_slice(entry.bytes()));
                let bootstrap = batch.and_then(BootstrapEntry::new);
                let bootstrap =
                    bootstrap.map_err(|error| format!("entry {id} is invalid: {error}"))?;
                let configuration = bootstrap.bootstrap().configuration.clone();
                self.configurations.push((id.index, configuration));
                self.bootstrap = Some(bootstrap);
            }
            EntryKind::CONFIGURATION => {
                let decoded = ConfigurationEntry::decode(entry.payload()).map_err(malformed)?;
                self.configurations.push((id.index, decoded.configuration));
            }
            EntryKind::PERMISSIONS => self.permissions.add(id.index, entry.payload()),
            _ => {}
        }
        self.last_time = Some(entry.time());
        self.location.last = id;
        Ok(())
    }
}

/// Searches the segment after `scan.end` for signs of later writes.
pub(crate) fn scan_tail<F: DiskFile>(
    window: &mut ReadWindow<'_, F>,
    header: &SegmentHeader,
    scan: &mut SegmentScan,
) -> Result<(), StorageError> {
    let (alignment, length) = (u64::from(header.alignment), window.length());
    let next_block = header.align_up(scan.end);
    if header.is_reused
        && BlockHeader::has_trace(window.get(next_block, BLOCK_HEADER_BYTES)?, header.salt)
    {
        scan.written_end = next_block + BLOCK_HEADER_BYTES as u64;
    }
    let mut offset = scan.end;
    while offset < length {
        let next = (offset / alignment + 1) * alignment;
        let bytes = window.get(offset, (next - offset) as usize)?;
        // The tail is almost entirely zeros. ORing the bytes detects that much faster than
        // searching for the last non-zero byte.
        let is_written = !header.is_reused && bytes.iter().fold(0, |acc, byte| acc | byte) != 0;
        if is_written && let Some(last) = bytes.iter().rposition(|&byte| byte != 0) {
            scan.written_end = offset + last as u64 + 1;
        }
        if offset.is_multiple_of(alignment)
            && let Some(block) = BlockHeader::decode(bytes, header.salt, offset)
        {
            if header.is_reused {
                scan.written_end = scan.written_end.max(block.end().min(length));
            }
            scan.watermark = scan.watermark.max(block.watermark);
            if offset > next_block && scan.next_header.is_none() {
                scan.next_header = Some(block);
            }
        }
        offset = next;
    }
    Ok(())
}
