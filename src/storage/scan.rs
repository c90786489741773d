//! Reads the blocks of one segment. What follows the last whole block tells damage from a torn
//! write.

use std::path::PathBuf;

use bytes::Bytes;
use raft_model::{
    Batch, BootstrapEntry, ByteReader, Configuration, ENTRY_FORMAT, EntryError, EntryKind,
    EntryRef, Index, LogTime, MAX_ENTRY_BYTES, PermissionEntries, TermRun,
};

use super::block::{BLOCK_HEADER_BYTES, BlockHeader};
use super::hard_state::DurableFloor;
use super::log_map::{BlockLocation, ExtentBuilder};
use super::segment::{FIRST_BLOCK_OFFSET, SegmentHeader};
use super::{DiskFile, StorageError, TornTail};

/// How many bytes are read at once.
const READ_BUFFER_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct ScannedBlock {
    pub(super) location: BlockLocation,
    pub(super) last_time: Option<LogTime>,
    pub(super) configurations: Vec<(Index, Configuration)>,
    pub(super) permissions: PermissionEntries,
    pub(super) bootstrap: Option<BootstrapEntry>,
}

#[derive(Debug)]
pub(super) struct SegmentScan {
    /// The whole blocks, up to the first place where there is none.
    pub(super) blocks: Vec<ScannedBlock>,
    /// The end of the last whole block.
    pub(super) end: u64,
    /// Why there is no whole block at `end`.
    pub(super) error: BlockError,
    /// The end of the last byte after `end` that isn't zero; `end` if there is none.
    pub(super) written_end: u64,
    /// The highest watermark in a good head from `end` on.
    pub(super) watermark: u64,
    /// The first good head after the one at `end`.
    pub(super) next_header: Option<BlockHeader>,
}

impl SegmentScan {
    /// A scan that has stopped at `end`, and knows nothing yet about the rest.
    pub(super) const fn ending_at(end: u64, error: BlockError) -> SegmentScan {
        SegmentScan {
            blocks: Vec::new(),
            end,
            error,
            written_end: end,
            watermark: 0,
            next_header: None,
        }
    }

    /// Whether something durable is missing after the last whole block of the last segment. This
    /// follows from the floor and from what was found after that block.
    pub(super) fn is_tail_lost(&self, header: &SegmentHeader, floor: DurableFloor) -> bool {
        let offset = header.align_up(self.end);
        let below_floor = floor.ordinal == header.ordinal && floor.offset > offset;
        let is_corruption =
            matches!(self.error, BlockError::InvalidEntries { is_corruption: true, .. });
        below_floor || self.watermark > offset || is_corruption
    }

    /// What an interrupted write has left after the last whole block, if anything.
    pub(super) fn torn_tail(&self, segment: &str) -> Option<TornTail> {
        (self.written_end > self.end).then(|| TornTail {
            segment: segment.to_owned(),
            offset: self.end,
            bytes: self.written_end - self.end,
            entries: self.affected_entries(),
        })
    }

    /// The first and last entry of the block with the fault, if its head tells.
    pub(super) fn affected_entries(&self) -> Option<(Index, Index)> {
        match self.error {
            BlockError::InvalidEntries { entries, .. } => entries,
            BlockError::NoHeader => None,
        }
    }

    /// The offset of the fault, and what is wrong there.
    pub(super) fn describe_error(&self, header: &SegmentHeader) -> (u64, String) {
        match &self.error {
            BlockError::NoHeader => {
                (header.align_up(self.end), "a block is missing here".to_owned())
            }
            BlockError::InvalidEntries { offset, reason, .. } => (*offset, reason.clone()),
        }
    }
}

/// Why there is no whole block at an offset.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum BlockError {
    /// There is no good head.
    NoHeader,
    /// The head is good, but the entries aren't.
    InvalidEntries {
        /// The first and last entry of the block.
        entries: Option<(Index, Index)>,
        offset: u64,
        reason: String,
        /// Whether it is certainly damage: no interrupted write leaves a block in this state.
        is_corruption: bool,
    },
}

/// Other work that is done between two reads of the log.
pub(super) type ReadHook<'a> = dyn Fn() -> Result<(), StorageError> + 'a;

/// No other work.
pub(super) const NO_HOOK: &ReadHook<'static> = &|| Ok(());

/// Reads a file forward, in large steps.
pub(super) struct ReadWindow<'a, F: DiskFile> {
    file: &'a F,
    path: PathBuf,
    after_read: &'a ReadHook<'a>,
    length: u64,
    start: u64,
    buffer: Vec<u8>,
    /// The number of bytes that were read so far.
    pub(super) bytes_read: u64,
}

impl<'a, F: DiskFile> ReadWindow<'a, F> {
    pub(super) fn new(file: &'a F, path: PathBuf) -> Result<ReadWindow<'a, F>, StorageError> {
        let length = file.length().map_err(StorageError::disk("read the length of", &path))?;
        let (after_read, buffer) = (NO_HOOK, Vec::new());
        Ok(ReadWindow { file, path, after_read, length, start: 0, buffer, bytes_read: 0 })
    }

    /// Calls `after_read` after each read.
    pub(super) fn with_hook(self, after_read: &'a ReadHook<'a>) -> ReadWindow<'a, F> {
        ReadWindow { after_read, ..self }
    }

    /// Never reads beyond `end`, where a starting node may cut the file.
    pub(super) fn with_limit(self, end: u64) -> ReadWindow<'a, F> {
        ReadWindow { length: self.length.min(end), ..self }
    }

    /// Forgets what it has read, since a running node may have written there.
    pub(super) fn invalidate(&mut self) {
        self.buffer.clear();
    }

    pub(super) fn length(&self) -> u64 {
        self.length
    }

    /// Up to `len` bytes from `offset` on. There are fewer only at the end of the file.
    pub(super) fn get(&mut self, offset: u64, len: usize) -> Result<&[u8], StorageError> {
        let len = (self.length.saturating_sub(offset)).min(len as u64) as usize;
        if len == 0 {
            return Ok(&[]);
        }
        let buffered = self.start..self.start + self.buffer.len() as u64;
        if !(buffered.start <= offset && offset + len as u64 <= buffered.end) {
            let read_len = (self.length - offset).min(READ_BUFFER_BYTES.max(len) as u64);
            self.buffer.resize(read_len as usize, 0);
            self.file
                .read_at(offset, &mut self.buffer)
                .map_err(StorageError::disk("read", &self.path))?;
            self.start = offset;
            self.bytes_read += read_len;
            (self.after_read)()?;
        }
        let buffer_offset = (offset - self.start) as usize;
        Ok(&self.buffer[buffer_offset..buffer_offset + len])
    }
}

/// Reads the segment with this head from its first block on.
pub(super) fn scan_segment<F: DiskFile>(
    window: &mut ReadWindow<'_, F>,
    header: &SegmentHeader,
) -> Result<SegmentScan, StorageError> {
    scan_from(window, header, FIRST_BLOCK_OFFSET)
}

/// Reads the whole segment with this head, also after damage. Each part of the result has the whole
/// blocks up to the next damage, and the last one those up to the end.
pub(super) fn scan_past_corruption<F: DiskFile>(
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

/// Reads the segment with this head from the block at offset `from` on, up to the first damage.
fn scan_from<F: DiskFile>(
    window: &mut ReadWindow<'_, F>,
    header: &SegmentHeader,
    from: u64,
) -> Result<SegmentScan, StorageError> {
    let mut blocks = Vec::new();
    let mut end = from;
    let fault = loop {
        let offset = header.align_up(end);
        let bytes = window.get(offset, BLOCK_HEADER_BYTES)?;
        let Some(block) = BlockHeader::decode(bytes, header.salt, offset) else {
            break BlockError::NoHeader;
        };
        match read_block(window, header.ordinal, block, |_| {})? {
            Ok(scanned) => {
                end = scanned.location.header.end();
                blocks.push(scanned);
            }
            Err(fault) => break fault,
        }
    };
    Ok(SegmentScan { blocks, ..SegmentScan::ending_at(end, fault) })
}

/// Reads and verifies the entries of a block, and shows them to `visit`.
pub(super) fn read_block<F: DiskFile>(
    window: &mut ReadWindow<'_, F>,
    ordinal: u64,
    header: BlockHeader,
    mut visit: impl FnMut(&EntryRef<'_>),
) -> Result<Result<ScannedBlock, BlockError>, StorageError> {
    let entries = (header.entry_count > 0).then(|| (header.prev.index + 1, header.last_index()));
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
        let length = match window.get(position, remaining.min(4))? {
            [a, b, c, d] => u32::from_le_bytes([*a, *b, *c, *d]) as usize,
            _ => return invalid(position, "its entries end too early".to_owned(), true),
        };
        // The length isn't verified yet, so it must not decide alone how much is read.
        let entry =
            match EntryRef::read(window.get(position, remaining.min(length).min(MAX_ENTRY_BYTES))?)
            {
                Ok(entry) => entry,
                // Not a fault, which could be cut off as a torn write: a newer version has written it.
                Err(EntryError::Format(scanned)) => {
                    let (scanned, supported) = (u16::from(scanned), u16::from(ENTRY_FORMAT));
                    let (path, reason) = (window.path.clone(), "an entry");
                    return Err(StorageError::UnsupportedFormat {
                        path,
                        component: reason,
                        found: scanned,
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
    /// Adds the next entry, or says why it can't be the next one.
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
                let mut reader = ByteReader::new(entry.payload());
                let configuration = Configuration::decode(&mut reader).map_err(malformed)?;
                reader.finish().map_err(malformed)?;
                self.configurations.push((id.index, configuration));
            }
            EntryKind::PERMISSIONS => self.permissions.add(id.index, entry.payload()),
            _ => {}
        }
        self.last_time = Some(entry.time());
        self.location.last = id;
        Ok(())
    }
}

/// Searches the rest of the segment, from its end on, for written bytes and good heads.
pub(super) fn scan_tail<F: DiskFile>(
    window: &mut ReadWindow<'_, F>,
    header: &SegmentHeader,
    scan: &mut SegmentScan,
) -> Result<(), StorageError> {
    let alignment = u64::from(header.alignment);
    let mut offset = scan.end;
    while offset < window.length() {
        let next = (offset / alignment + 1) * alignment;
        let bytes = window.get(offset, (next - offset) as usize)?;
        // Nearly all of it is zeros. Combining all bytes shows that much faster than a search for
        // the last one that isn't.
        let is_written = bytes.iter().fold(0, |acc, byte| acc | byte) != 0;
        if is_written && let Some(last) = bytes.iter().rposition(|&byte| byte != 0) {
            scan.written_end = offset + last as u64 + 1;
            if offset.is_multiple_of(alignment)
                && let Some(block) = BlockHeader::decode(bytes, header.salt, offset)
            {
                scan.watermark = scan.watermark.max(block.watermark);
                if offset > header.align_up(scan.end) && scan.next_header.is_none() {
                    scan.next_header = Some(block);
                }
            }
        }
        offset = next;
    }
    Ok(())
}
