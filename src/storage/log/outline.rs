//! Outlines: cached summaries of sealed segments, which let startup skip reading those segments.
//! Only a node with an on-disk state machine writes them, because any other node replays its log
//! anyway.
//!
//! An outline describes a *plain* segment as if it were a single block. A segment is plain if it
//! never truncates the log and has no configuration entry. Outlines aren't synced: if one is
//! missing or corrupt, startup reads the segment instead. Entries are still verified whenever they
//! are read. If that fails, all outlines are removed, so that the next startup finds the corruption
//! and repairs it.

use std::io;
use std::path::PathBuf;

use bytes::BufMut;
use raft_model::{
    ByteReader, DecodeError, Index, LogId, LogTime, PermissionEntries, PutBytes, Term, TermRun,
};

use super::block::{BLOCK_HEADER_BYTES, BlockHeader};
use super::map::{BlockLocation, Extent, LogMap, SegmentInfo};
use super::scan::{ReadWindow, ScannedBlock, scan_segment};
use super::segment::{FIRST_BLOCK_OFFSET, SegmentHeader};
use crate::directory::layout::DirectoryLayout;
use crate::disk::{ignore_not_found, read_small_file};
use crate::threads::shared::SharedStorage;
use crate::{AccessMode, Disk, DiskFile};

const FORMAT_VERSION: u8 = 1;

/// An outline is at most 1/1000 of the size of its segment, and a block length is a 32-bit value.
const MAX_OUTLINE_BYTES: u64 = 8 << 20;

/// Writes outlines on the file thread.
#[derive(Debug, Default)]
pub(crate) struct OutlineWriter {
    /// Segments before this ordinal already have an outline or can't have one.
    next_ordinal: u64,
}

impl OutlineWriter {
    /// Writes the outline of the next sealed segment, and removes the outlines of deleted segments.
    /// Returns `false` if there was nothing to do.
    pub(crate) fn step<D: Disk>(&mut self, shared: &SharedStorage<D>) -> bool {
        let mut sealed = shared.log_map().segments().clone();
        // The last segment is still being written. All earlier ones are sealed.
        sealed.pop_back();
        let next = sealed.iter().find(|segment| segment.header.ordinal >= self.next_ordinal);
        let Some(segment) = next else { return false };
        self.next_ordinal = segment.header.ordinal + 1;
        // A failure only makes the next startup slower.
        let _ = remove_before(shared, sealed[0].header.ordinal);
        if read(&shared.disk, &shared.layout, &segment.header).is_none()
            && let Some(outline) = build_outline(shared, segment)
        {
            let _ = write(shared, &segment.header, &outline);
        }
        true
    }

    /// Removes all outlines. They are written again later, for the segments that are intact then.
    pub(crate) fn remove_all<D: Disk>(&mut self, shared: &SharedStorage<D>) {
        self.next_ordinal = 0;
        // If this fails, the next process runs into the same corruption and tries again.
        let _ = remove_before(shared, u64::MAX);
    }
}

/// Reads a segment's outline. Returns `None` if it is missing or invalid.
pub(crate) fn read<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    header: &SegmentHeader,
) -> Option<ScannedBlock> {
    let bytes = read_small_file(disk, &outline_path(layout, header), MAX_OUTLINE_BYTES).ok()?;
    let (content, crc) = bytes.split_last_chunk()?;
    if crc32fast::hash(content) != u32::from_le_bytes(*crc) {
        return None;
    }
    decode(content.strip_prefix(&[FORMAT_VERSION])?, header).ok()?
}

fn outline_path(layout: &DirectoryLayout, header: &SegmentHeader) -> PathBuf {
    layout.outlines.join(format!("{:016x}", header.ordinal))
}

fn write<D: Disk>(
    shared: &SharedStorage<D>,
    header: &SegmentHeader,
    outline: &ScannedBlock,
) -> io::Result<()> {
    shared.disk.create_directory(&shared.layout.outlines)?;
    let file = shared.disk.open(&outline_path(&shared.layout, header), AccessMode::Create)?;
    file.write_at(0, &encode(outline, header))
}

fn remove_before<D: Disk>(shared: &SharedStorage<D>, ordinal: u64) -> io::Result<()> {
    let directory = &shared.layout.outlines;
    for name in ignore_not_found(shared.disk.list(directory))?.unwrap_or_default() {
        if u64::from_str_radix(&name, 16).is_ok_and(|file_ordinal| file_ordinal < ordinal) {
            shared.disk.remove(&directory.join(name))?;
        }
    }
    Ok(())
}

/// Reads a segment and merges its blocks into one. Returns `None` unless the segment is intact and
/// plain.
fn build_outline<D: Disk>(
    shared: &SharedStorage<D>,
    segment: &SegmentInfo,
) -> Option<ScannedBlock> {
    let SegmentInfo { header, end, .. } = *segment;
    let path = shared.layout.log.join(header.file_name());
    let file = shared.disk.open(&path, AccessMode::Read).ok()?;
    let scan = scan_segment(&mut ReadWindow::new(&file, path).ok()?, &header).ok()?;
    if scan.end != end {
        return None;
    }

    let mut map = LogMap::new(header.prev);
    map.add_segment(header);
    let mut last_time = None;
    let mut permissions = PermissionEntries::default();
    for block in scan.blocks {
        if block.location.header.prev != map.last() || !block.configurations.is_empty() {
            return None;
        }
        map.add_block(&block.location);
        last_time = block.last_time.or(last_time);
        permissions.append(block.permissions);
    }

    let last = map.last();
    let block_header = BlockHeader {
        offset: FIRST_BLOCK_OFFSET,
        prev: header.prev,
        entry_count: u32::try_from(last.index.0 - header.prev.index.0).ok()?,
        entry_bytes: u32::try_from(
            end.checked_sub(FIRST_BLOCK_OFFSET + BLOCK_HEADER_BYTES as u64)?,
        )
        .ok()?,
        watermark: 0,
        digest: None,
    };
    let extents = map.extents_from(header.prev.index.next(), last.index, usize::MAX);
    let location = BlockLocation { header: block_header, last, runs: map.runs().to_vec(), extents };
    Some(plain_block(location, last_time?, permissions))
}

fn plain_block(
    location: BlockLocation,
    time: LogTime,
    permissions: PermissionEntries,
) -> ScannedBlock {
    let last_time = Some(time);
    ScannedBlock { location, last_time, configurations: Vec::new(), permissions, bootstrap: None }
}

fn encode(outline: &ScannedBlock, segment: &SegmentHeader) -> Vec<u8> {
    let mut out = vec![FORMAT_VERSION];
    // The salt ties the outline to this exact file: a repaired segment gets a new salt.
    out.put_slice(&outline.location.header.encode(segment.salt));
    out.put_u64_le(outline.last_time.unwrap_or_default().0);
    out.put_u64_le(outline.permissions.last.0);
    out.put_u64_le(outline.permissions.last_enabling.0);
    out.put_u32_le(outline.location.runs.len() as u32);
    for run in &outline.location.runs {
        out.put_u64_le(run.term.0);
        out.put_u64_le(run.first.0);
    }
    out.put_u32_le(outline.location.extents.len() as u32);
    for extent in &outline.location.extents {
        out.put_u64_le(extent.first.0);
        out.put_u64_le(extent.last.0);
        out.put_u64_le(extent.offset);
        out.put_u64_le(extent.end);
        out.put_bool(extent.starts_block);
        out.put_bool(extent.ends_block);
    }
    out.put_u32_le(crc32fast::hash(&out));
    out
}

/// Returns `None` if the outline belongs to another segment.
fn decode(bytes: &[u8], segment: &SegmentHeader) -> Result<Option<ScannedBlock>, DecodeError> {
    let Some(header) = BlockHeader::decode(bytes, segment.salt, FIRST_BLOCK_OFFSET) else {
        return Ok(None);
    };
    let mut reader = ByteReader::new(&bytes[BLOCK_HEADER_BYTES..]);
    let time = LogTime(reader.u64("log time")?);
    let permissions = PermissionEntries {
        last: Index(reader.u64("index")?),
        last_enabling: Index(reader.u64("index")?),
    };
    let mut runs = Vec::new();
    for _ in 0..reader.u32("runs")? {
        runs.push(TermRun { term: Term(reader.u64("term")?), first: Index(reader.u64("index")?) });
    }
    let mut extents = Vec::new();
    for _ in 0..reader.u32("extents")? {
        extents.push(Extent {
            first: Index(reader.u64("index")?),
            last: Index(reader.u64("index")?),
            ordinal: segment.ordinal,
            offset: reader.u64("offset")?,
            end: reader.u64("end")?,
            starts_block: reader.bool("starts a block")?,
            ends_block: reader.bool("ends a block")?,
            is_truncated: false,
        });
    }
    reader.finish()?;
    let Some(last_run) = runs.last() else { return Ok(None) };
    let last = LogId::new(last_run.term, header.last_index());
    Ok(Some(plain_block(BlockLocation { header, last, runs, extents }, time, permissions)))
}
