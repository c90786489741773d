//! Outlines, which spare a start the reading of finished segments. Only the node of a machine on disk writes
//! them: any other one replays its log anyway.
//!
//! An outline describes a *plain* segment as if it were one block. Such a segment only appends, and has no
//! configuration. Outlines are a cache: they aren't synced, and a start reads a segment whose outline is missing
//! or damaged. Entries are still verified whenever they are read. If that fails, all outlines are removed, so
//! that the next start finds the damage and repairs it.

use std::io;
use std::path::PathBuf;

use bytes::BufMut;
use raft_model::{
    ByteReader, Index, LogId, LogTime, Malformed, PermissionEntries, PutBytes, Term, TermRun,
};

use super::block::{BLOCK_HEAD_BYTES, BlockHead};
use super::disk::{if_found, read_small_file};
use super::layout::Layout;
use super::log_map::{BlockPlace, Extent, LogMap, SegmentPlace};
use super::scan::{BlockFound, Window, scan};
use super::segment::{FIRST_BLOCK, SegmentHead};
use super::shared::Shared;
use super::{Access, Disk, DiskFile};

const FORMAT: u8 = 1;

/// An outline has at most a thousandth of its segment, and a block's length has 32 bits.
const MAX_BYTES: u64 = 8 << 20;

/// Writes outlines on the file thread.
#[derive(Debug, Default)]
pub(super) struct Outliner {
    /// The segments before this ordinal have their outline, or can't have one.
    next_ordinal: u64,
}

impl Outliner {
    /// Outlines the next finished segment, and removes the outlines of segments that are gone. Returns false if
    /// there was nothing to do.
    pub(super) fn step<D: Disk>(&mut self, shared: &Shared<D>) -> bool {
        let mut finished = shared.map().segments().clone();
        finished.pop_back();
        let next = finished.iter().find(|segment| segment.head.ordinal >= self.next_ordinal);
        let Some(segment) = next else { return false };
        self.next_ordinal = segment.head.ordinal + 1;
        // A failure only makes the next start slower.
        let _ = remove_before(shared, finished[0].head.ordinal);
        if read(&shared.disk, &shared.layout, &segment.head).is_none()
            && let Some(outline) = describe(shared, segment)
        {
            let _ = write(shared, &segment.head, &outline);
        }
        true
    }

    /// Removes all outlines, and writes no more.
    pub(super) fn give_up<D: Disk>(&mut self, shared: &Shared<D>) {
        self.next_ordinal = u64::MAX;
        // If this fails, the next process meets the same damage, and tries again.
        let _ = remove_before(shared, u64::MAX);
    }
}

/// The whole segment as one block, if it has a good outline.
pub(super) fn read<D: Disk>(disk: &D, layout: &Layout, head: &SegmentHead) -> Option<BlockFound> {
    let bytes = read_small_file(disk, &path(layout, head), MAX_BYTES).ok()?;
    let (content, crc) = bytes.split_last_chunk()?;
    if crc32fast::hash(content) != u32::from_le_bytes(*crc) {
        return None;
    }
    decode(content.strip_prefix(&[FORMAT])?, head).ok()?
}

fn path(layout: &Layout, head: &SegmentHead) -> PathBuf {
    layout.outlines.join(format!("{:016x}", head.ordinal))
}

fn write<D: Disk>(shared: &Shared<D>, head: &SegmentHead, outline: &BlockFound) -> io::Result<()> {
    shared.disk.create_directory(&shared.layout.outlines)?;
    let file = shared.disk.open(&path(&shared.layout, head), Access::Create)?;
    file.write_at(0, &encode(outline, head))
}

fn remove_before<D: Disk>(shared: &Shared<D>, ordinal: u64) -> io::Result<()> {
    let directory = &shared.layout.outlines;
    for name in if_found(shared.disk.list(directory))?.unwrap_or_default() {
        if u64::from_str_radix(&name, 16).is_ok_and(|found| found < ordinal) {
            shared.disk.remove(&directory.join(name))?;
        }
    }
    Ok(())
}

/// Reads a segment, and joins its blocks. `None` unless it is whole and plain.
fn describe<D: Disk>(shared: &Shared<D>, segment: &SegmentPlace) -> Option<BlockFound> {
    let SegmentPlace { head, end, .. } = *segment;
    let path = shared.layout.log.join(head.file_name());
    let file = shared.disk.open(&path, Access::Read).ok()?;
    let scan = scan(&mut Window::new(&file, path).ok()?, &head).ok()?;
    if scan.end != end {
        return None;
    }

    let mut map = LogMap::new(head.before);
    map.add_segment(head);
    let mut last_time = None;
    let mut permissions = PermissionEntries::default();
    for block in scan.blocks {
        if block.place.head.before != map.last() || !block.configurations.is_empty() {
            return None;
        }
        map.add_block(&block.place);
        last_time = block.last_time.or(last_time);
        permissions.append(block.permissions);
    }

    let last = map.last();
    let block_head = BlockHead {
        offset: FIRST_BLOCK,
        before: head.before,
        count: u32::try_from(last.index.0 - head.before.index.0).ok()?,
        length: u32::try_from(end.checked_sub(FIRST_BLOCK + BLOCK_HEAD_BYTES as u64)?).ok()?,
        watermark: 0,
    };
    let extents = map.extents_from(head.before.index.next(), last.index, usize::MAX);
    let place = BlockPlace { head: block_head, last, runs: map.runs().to_vec(), extents };
    Some(plain_block(place, last_time?, permissions))
}

fn plain_block(place: BlockPlace, time: LogTime, permissions: PermissionEntries) -> BlockFound {
    let last_time = Some(time);
    BlockFound { place, last_time, configurations: Vec::new(), permissions, bootstrap: None }
}

fn encode(outline: &BlockFound, segment: &SegmentHead) -> Vec<u8> {
    let mut out = vec![FORMAT];
    // The salt ties the outline to this very file. A repair writes a segment with a new one.
    out.put_slice(&outline.place.head.encode(segment.salt));
    out.put_u64_le(outline.last_time.unwrap_or_default().0);
    out.put_u64_le(outline.permissions.last.0);
    out.put_u64_le(outline.permissions.last_enabling.0);
    out.put_u32_le(outline.place.runs.len() as u32);
    for run in &outline.place.runs {
        out.put_u64_le(run.term.0);
        out.put_u64_le(run.first.0);
    }
    out.put_u32_le(outline.place.extents.len() as u32);
    for extent in &outline.place.extents {
        out.put_u64_le(extent.first.0);
        out.put_u64_le(extent.last.0);
        out.put_u64_le(extent.offset);
        out.put_u64_le(extent.end);
        out.put_bool(extent.at_head);
        out.put_bool(extent.ends_block);
    }
    out.put_u32_le(crc32fast::hash(&out));
    out
}

/// `None` if it is the outline of another segment.
fn decode(bytes: &[u8], segment: &SegmentHead) -> Result<Option<BlockFound>, Malformed> {
    let Some(head) = BlockHead::decode(bytes, segment.salt, FIRST_BLOCK) else { return Ok(None) };
    let mut reader = ByteReader::new(&bytes[BLOCK_HEAD_BYTES..]);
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
            at_head: reader.bool("at a head")?,
            ends_block: reader.bool("ends a block")?,
            cut: false,
        });
    }
    reader.finish()?;
    let Some(last_run) = runs.last() else { return Ok(None) };
    let last = LogId::new(last_run.term, head.last_index());
    Ok(Some(plain_block(BlockPlace { head, last, runs, extents }, time, permissions)))
}
