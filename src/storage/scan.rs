//! Reads the blocks of one segment. What follows the last whole block tells damage from a torn
//! write.

use std::path::PathBuf;

use bytes::Bytes;
use raft_model::{
    Batch, BootstrapEntry, ByteReader, Configuration, ENTRY_FORMAT, EntryError, EntryKind,
    EntryRef, Index, LogTime, MAX_ENTRY_BYTES, PermissionEntries, TermRun,
};

use super::block::{BLOCK_HEAD_BYTES, BlockHead};
use super::hard_state::Floor;
use super::log_map::{BlockPlace, ExtentCutter};
use super::segment::{FIRST_BLOCK, SegmentHead};
use super::{DiskFile, StorageError, TornTail};

/// How many bytes are read at once.
const READ_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct BlockFound {
    pub(super) place: BlockPlace,
    pub(super) last_time: Option<LogTime>,
    pub(super) configurations: Vec<(Index, Configuration)>,
    pub(super) permissions: PermissionEntries,
    pub(super) bootstrap: Option<BootstrapEntry>,
}

#[derive(Debug)]
pub(super) struct SegmentScan {
    /// The whole blocks, up to the first place where there is none.
    pub(super) blocks: Vec<BlockFound>,
    /// The end of the last whole block.
    pub(super) end: u64,
    /// Why there is no whole block at `end`.
    pub(super) fault: Fault,
    /// The end of the last byte after `end` that isn't zero; `end` if there is none.
    pub(super) written_to: u64,
    /// The highest watermark in a good head from `end` on.
    pub(super) watermark: u64,
    /// The first good head after the one at `end`.
    pub(super) resumes: Option<BlockHead>,
}

impl SegmentScan {
    /// A scan that has stopped at `end`, and knows nothing yet about the rest.
    pub(super) const fn ending_at(end: u64, fault: Fault) -> SegmentScan {
        SegmentScan { blocks: Vec::new(), end, fault, written_to: end, watermark: 0, resumes: None }
    }

    /// Whether something durable is missing after the last whole block of the last segment. This
    /// follows from the floor and from what was found after that block.
    pub(super) fn is_end_lost(&self, head: &SegmentHead, floor: Floor) -> bool {
        let at = head.aligned(self.end);
        let below_floor = floor.ordinal == head.ordinal && floor.offset > at;
        let certain = matches!(self.fault, Fault::Entries { certain: true, .. });
        below_floor || self.watermark > at || certain
    }

    /// What an interrupted write has left after the last whole block, if anything.
    pub(super) fn torn_tail(&self, segment: &str) -> Option<TornTail> {
        (self.written_to > self.end).then(|| TornTail {
            segment: segment.to_owned(),
            offset: self.end,
            bytes: self.written_to - self.end,
            entries: self.faulty_entries(),
        })
    }

    /// The first and last entry of the block with the fault, if its head tells.
    pub(super) fn faulty_entries(&self) -> Option<(Index, Index)> {
        match self.fault {
            Fault::Entries { entries, .. } => entries,
            Fault::NoHead => None,
        }
    }

    /// The offset of the fault, and what is wrong there.
    pub(super) fn describe_fault(&self, head: &SegmentHead) -> (u64, String) {
        match &self.fault {
            Fault::NoHead => (head.aligned(self.end), "a block is missing here".to_owned()),
            Fault::Entries { offset, what, .. } => (*offset, what.clone()),
        }
    }
}

/// Why there is no whole block at an offset.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    /// There is no good head.
    NoHead,
    /// The head is good, but the entries aren't.
    Entries {
        /// The first and last entry of the block.
        entries: Option<(Index, Index)>,
        offset: u64,
        what: String,
        /// Whether it is certainly damage: no interrupted write leaves a block in this state.
        certain: bool,
    },
}

/// Other work that is done between two reads of the log.
pub(super) type Meanwhile<'a> = dyn Fn() -> Result<(), StorageError> + 'a;

/// No other work.
pub(super) const NOTHING: &Meanwhile<'static> = &|| Ok(());

/// Reads a file forward, in large steps.
pub(super) struct Window<'a, F: DiskFile> {
    file: &'a F,
    path: PathBuf,
    meanwhile: &'a Meanwhile<'a>,
    length: u64,
    start: u64,
    bytes: Vec<u8>,
    /// The number of bytes that were read so far.
    pub(super) read: u64,
}

impl<'a, F: DiskFile> Window<'a, F> {
    pub(super) fn new(file: &'a F, path: PathBuf) -> Result<Window<'a, F>, StorageError> {
        let length = file.length().map_err(StorageError::disk("read the length of", &path))?;
        let (meanwhile, bytes) = (NOTHING, Vec::new());
        Ok(Window { file, path, meanwhile, length, start: 0, bytes, read: 0 })
    }

    /// Calls `meanwhile` after each read.
    pub(super) fn with(self, meanwhile: &'a Meanwhile<'a>) -> Window<'a, F> {
        Window { meanwhile, ..self }
    }

    /// Never reads beyond `end`, where a starting node may cut the file.
    pub(super) fn up_to(self, end: u64) -> Window<'a, F> {
        Window { length: self.length.min(end), ..self }
    }

    /// Forgets what it has read, since a running node may have written there.
    pub(super) fn invalidate(&mut self) {
        self.bytes.clear();
    }

    pub(super) fn length(&self) -> u64 {
        self.length
    }

    /// Up to `wanted` bytes from `offset` on. There are fewer only at the end of the file.
    pub(super) fn get(&mut self, offset: u64, wanted: usize) -> Result<&[u8], StorageError> {
        let wanted = (self.length.saturating_sub(offset)).min(wanted as u64) as usize;
        if wanted == 0 {
            return Ok(&[]);
        }
        let held = self.start..self.start + self.bytes.len() as u64;
        if !(held.start <= offset && offset + wanted as u64 <= held.end) {
            let length = (self.length - offset).min(READ_BYTES.max(wanted) as u64);
            self.bytes.resize(length as usize, 0);
            self.file
                .read_at(offset, &mut self.bytes)
                .map_err(StorageError::disk("read", &self.path))?;
            self.start = offset;
            self.read += length;
            (self.meanwhile)()?;
        }
        let from = (offset - self.start) as usize;
        Ok(&self.bytes[from..from + wanted])
    }
}

/// Reads the segment with this head from its first block on.
pub(super) fn scan<F: DiskFile>(
    window: &mut Window<'_, F>,
    head: &SegmentHead,
) -> Result<SegmentScan, StorageError> {
    scan_from(window, head, FIRST_BLOCK)
}

/// Reads the whole segment with this head, also after damage. Each part of the result has the whole
/// blocks up to the next damage, and the last one those up to the end.
pub(super) fn scan_past_damage<F: DiskFile>(
    window: &mut Window<'_, F>,
    head: &SegmentHead,
) -> Result<Vec<SegmentScan>, StorageError> {
    let (mut scans, mut from) = (Vec::new(), FIRST_BLOCK);
    loop {
        let mut scan = scan_from(window, head, from)?;
        search_rest(window, head, &mut scan)?;
        let resumes = scan.resumes;
        scans.push(scan);
        match resumes {
            Some(next) => from = next.offset,
            None => return Ok(scans),
        }
    }
}

/// Reads the segment with this head from the block at offset `from` on, up to the first damage.
fn scan_from<F: DiskFile>(
    window: &mut Window<'_, F>,
    head: &SegmentHead,
    from: u64,
) -> Result<SegmentScan, StorageError> {
    let mut blocks = Vec::new();
    let mut end = from;
    let fault = loop {
        let at = head.aligned(end);
        let bytes = window.get(at, BLOCK_HEAD_BYTES)?;
        let Some(block) = BlockHead::decode(bytes, head.salt, at) else { break Fault::NoHead };
        match read_block(window, head.ordinal, block, |_| {})? {
            Ok(found) => {
                end = found.place.head.end();
                blocks.push(found);
            }
            Err(fault) => break fault,
        }
    };
    Ok(SegmentScan { blocks, ..SegmentScan::ending_at(end, fault) })
}

/// Reads and verifies the entries of a block, and shows them to `each`.
pub(super) fn read_block<F: DiskFile>(
    window: &mut Window<'_, F>,
    ordinal: u64,
    head: BlockHead,
    mut each: impl FnMut(&EntryRef<'_>),
) -> Result<Result<BlockFound, Fault>, StorageError> {
    let entries = (head.count > 0).then(|| (head.before.index + 1, head.last_index()));
    let fault =
        |offset, what: String, certain| Ok(Err(Fault::Entries { entries, offset, what, certain }));
    if head.end() > window.length() {
        return fault(head.offset, "its entries reach beyond the end of the file".to_owned(), true);
    }
    let mut cutter = ExtentCutter::new(ordinal, &head);
    let mut found = BlockFound {
        place: BlockPlace { head, last: head.before, runs: Vec::new(), extents: Vec::new() },
        last_time: None,
        configurations: Vec::new(),
        permissions: PermissionEntries::default(),
        bootstrap: None,
    };
    let mut at = head.entries_at();
    for _ in 0..head.count {
        let left = (head.end() - at) as usize;
        let length = match window.get(at, left.min(4))? {
            [a, b, c, d] => u32::from_le_bytes([*a, *b, *c, *d]) as usize,
            _ => return fault(at, "its entries end too early".to_owned(), true),
        };
        // The length isn't verified yet, so it must not decide alone how much is read.
        let entry = match EntryRef::read(window.get(at, left.min(length).min(MAX_ENTRY_BYTES))?) {
            Ok(entry) => entry,
            // Not a fault, which could be cut off as a torn write: a newer version has written it.
            Err(EntryError::Format(found)) => {
                let (found, supported) = (u16::from(found), u16::from(ENTRY_FORMAT));
                let (path, what) = (window.path.clone(), "an entry");
                return Err(StorageError::Newer { path, what, found, supported });
            }
            Err(error) => {
                let certain = matches!(error, EntryError::Impossible(_));
                return fault(at, format!("an entry can't be read: {error}"), certain);
            }
        };
        if let Err(what) = found.add(&entry) {
            return fault(at, what, true);
        }
        each(&entry);
        let end = at + length as u64;
        cutter.push(entry.id().index, entry.id().index, at, end);
        at = end;
    }
    if at != head.end() {
        return fault(at, "bytes follow its last entry".to_owned(), true);
    }
    found.place.extents = cutter.finish();
    Ok(Ok(found))
}

impl BlockFound {
    /// Adds the next entry, or says why it can't be the next one.
    fn add(&mut self, entry: &EntryRef<'_>) -> Result<(), String> {
        let (last, id) = (self.place.last, entry.id());
        if last.index.0.checked_add(1) != Some(id.index.0) || id.term < last.term {
            return Err(format!("entry {id} can't follow {last}"));
        }
        if self.place.runs.last().is_none_or(|run| run.term != id.term) {
            self.place.runs.push(TermRun { term: id.term, first: id.index });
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
        self.place.last = id;
        Ok(())
    }
}

/// Searches the rest of the segment, from its end on, for written bytes and good heads.
pub(super) fn search_rest<F: DiskFile>(
    window: &mut Window<'_, F>,
    head: &SegmentHead,
    scan: &mut SegmentScan,
) -> Result<(), StorageError> {
    let step = u64::from(head.alignment);
    let mut at = scan.end;
    while at < window.length() {
        let next = (at / step + 1) * step;
        let bytes = window.get(at, (next - at) as usize)?;
        // Nearly all of it is zeros. Combining all bytes shows that much faster than a search for
        // the last one that isn't.
        let is_written = bytes.iter().fold(0, |any, byte| any | byte) != 0;
        if is_written && let Some(last) = bytes.iter().rposition(|&byte| byte != 0) {
            scan.written_to = at + last as u64 + 1;
            if at.is_multiple_of(step)
                && let Some(block) = BlockHead::decode(bytes, head.salt, at)
            {
                scan.watermark = scan.watermark.max(block.watermark);
                if at > head.aligned(scan.end) && scan.resumes.is_none() {
                    scan.resumes = Some(block);
                }
            }
        }
        at = next;
    }
    Ok(())
}
