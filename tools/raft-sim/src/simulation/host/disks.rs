//! Creates the disks of the hosts, and injects the disk faults that depend on the node's file
//! formats (see `docs/specs/file-formats.md`).
//!
//! The log consists of *segment* files, in which each *block* is one group commit. The hard state
//! file records the *durable floor*, the position up to which the log is known to be durable.

use std::ops::Range;
use std::path::{Path, PathBuf};

use raft_model::{
    BatchBuilder, ENTRY_HEADER_BYTES, EntryHeader, EntryKind, EntryRef, Index, LogId, LogTime, Term,
};

use crate::disk::{DiskFaults, SimulatedDisk};
use crate::simulation::invariants::GrantedVote;
use crate::simulation::random::Random;
use crate::simulation::scenario::{Fault, Scenario};

/// The layout of a segment.
const FIRST_BLOCK_OFFSET: usize = 4096;
const BLOCK_HEADER_BYTES: usize = 64;
const BLOCK_ALIGNMENT: usize = 512;

/// The directory that contains one subdirectory for each node id.
pub(crate) const DATA_DIR: &str = "/data";

/// The offsets of the two copies of the hard state in their file.
const HARD_STATE_OFFSETS: [usize; 2] = [0, 32_768];

impl SimulatedDisk {
    pub(crate) fn for_host(scenario: &Scenario, host_id: usize) -> SimulatedDisk {
        let (seed, faults) = seed_and_faults(scenario, host_id);
        SimulatedDisk::new(seed, faults)
    }

    /// Stops all faults on this disk.
    pub(crate) fn heal(&self, now: u64) {
        self.set_faults(DiskFaults::default());
        // This ends any current stall.
        self.stall_until(now);
    }

    /// Makes the next sync of a random file write one page to the wrong location. In half of the
    /// cases, the file is the newest segment.
    pub(crate) fn misdirect_random_write(&self, rng: &mut Random) -> Option<PathBuf> {
        let files: Vec<PathBuf> = self.files().into_iter().map(|(path, _)| path).collect();
        let newest = files.iter().filter(|path| is_segment(path)).max();
        let path = newest.filter(|_| rng.permille(500)).or_else(|| rng.pick(&files))?;
        self.misdirect_next_sync(path).ok().map(|()| path.clone())
    }

    /// The size of all segments in bytes.
    pub(crate) fn log_bytes(&self) -> u64 {
        let files = self.files().into_iter();
        files.filter(|(path, _)| is_segment(path)).map(|(_, length)| length).sum()
    }

    /// Deletes a random file. No process may be using the disk.
    pub(crate) fn delete_random_file(&self, rng: &mut Random) -> Option<PathBuf> {
        let files: Vec<PathBuf> = self.files().into_iter().map(|(path, _)| path).collect();
        let segments: Vec<PathBuf> =
            files.iter().filter(|path| is_segment(path)).cloned().collect();
        let candidates = if rng.permille(700) { &segments } else { &files };
        let path = rng.pick(candidates)?;
        self.delete_durably(path).ok().map(|()| path.clone())
    }

    /// How many writes to segments were misdirected since the last call.
    pub(crate) fn take_misdirected_segment_writes(&self) -> usize {
        self.take_misdirected_files()
            .iter()
            .filter(|path| path.as_deref().is_none_or(is_segment))
            .count()
    }

    /// Flips a random bit. In the newest segment, only data that a later block or the durable floor
    /// proves durable is eligible, because corruption at the tail of a log looks like the result of
    /// a crash. Only segments with a durable directory entry count, since operations in progress
    /// prove nothing. The choice is biased towards the end of the eligible range.
    pub(crate) fn flip_random_bit(&self, now: u64, rng: &mut Random) -> Option<PathBuf> {
        let mut files = self.device_files(now);
        let newest = files.iter().map(|(path, _)| path).filter(|path| is_segment(path)).max();
        let newest = newest.cloned();
        files.retain(|(_, length)| *length > 0);
        let (path, length) = rng.pick(&files)?;
        let range = if Some(path) == newest.as_ref() {
            self.provably_durable_range(path, now)?
        } else {
            0..*length
        };
        if range.is_empty() {
            return None;
        }
        let start = if rng.permille(300) {
            range.start.max(range.end.saturating_sub(2 * BLOCK_ALIGNMENT as u64))
        } else {
            range.start
        };
        let offset = start + rng.below(range.end - start);
        let bit = rng.below(8) as u8;
        self.flip_bit(path, now, offset, bit).ok().map(|()| path.clone())
    }

    /// Returns a segment whose removal isn't durable at `now`. Its file may be reused, so a power
    /// loss could bring it back with other bytes.
    pub(crate) fn find_removed_segment_on_device(&self, now: u64) -> Option<PathBuf> {
        let visible = self.files();
        let mut durable = self.device_files(now).into_iter().map(|(path, _)| path);
        durable.find(|path| is_segment(path) && visible.iter().all(|(other, _)| other != path))
    }

    /// Flips a bit in a complete or partly received snapshot.
    pub(crate) fn flip_snapshot_bit(&self, now: u64, rng: &mut Random) -> Option<PathBuf> {
        let mut files = self.device_files(now);
        files.retain(|(path, length)| *length > 0 && is_snapshot(path));
        let (path, length) = rng.pick(&files)?;
        let (offset, bit) = (rng.below(*length), rng.below(8) as u8);
        self.flip_bit(path, now, offset, bit).ok().map(|()| path.clone())
    }

    /// The part of an unfinished segment that is known to be durable.
    fn provably_durable_range(&self, path: &Path, now: u64) -> Option<Range<u64>> {
        let segment = self.read_device_file(path, now).ok()?;
        let blocks_end = durable_end_from_blocks(&block_offsets(&segment));
        let end = blocks_end.max(self.durable_floor(path, &segment, now)?);
        Some(FIRST_BLOCK_OFFSET as u64..end.min(segment.len() as u64))
    }

    /// Returns the offset up to which the hard state declares the segment durable. `segment` is the
    /// file's content.
    fn durable_floor(&self, path: &Path, segment: &[u8], now: u64) -> Option<u64> {
        let hard_state_path = path.parent()?.parent()?.join("hardstate");
        let hard_state = self.read_device_file(&hard_state_path, now).ok()?;
        let floors = HARD_STATE_OFFSETS.map(|copy_offset| {
            // The floor is a segment's sequence number (at offset 112) and a position in that
            // segment (at 120). A segment stores its own sequence number at offset 64.
            let is_same_segment =
                read_uint_le(&hard_state, copy_offset + 112, 8) == read_uint_le(segment, 64, 8);
            read_uint_le(&hard_state, copy_offset + 120, 8).filter(|_| is_same_segment)
        });
        // If the copies differ, one may be damaged.
        Some(floors[0].filter(|_| floors[0] == floors[1]).unwrap_or_default())
    }

    /// Erases the last blocks below the durable floor, along with the mark that declares them
    /// durable. No process may be using the disk.
    pub(crate) fn lose_log_tail(&self, now: u64, rng: &mut Random) -> Option<PathBuf> {
        let (path, segment) = self.read_newest_segment(now)?;
        let floor = self.durable_floor(&path, &segment, now)?;
        let mut blocks = block_offsets(&segment);
        blocks.retain(|block| *block < floor);
        let first_lost = blocks.iter().rev().nth(rng.below(4) as usize).or(blocks.first())?;
        self.lose_range(&path, now, *first_lost..segment.len() as u64).ok()?;
        Some(path)
    }

    fn read_newest_segment(&self, now: u64) -> Option<(PathBuf, Vec<u8>)> {
        let files = self.device_files(now).into_iter().map(|(path, _)| path);
        let path = files.filter(|path| is_segment(path)).max()?;
        let segment = self.read_device_file(&path, now).ok()?;
        Some((path, segment))
    }

    /// The newest segment on the device, if its header has the flag of a reused one.
    pub(crate) fn read_reused_segment(&self, now: u64) -> Option<(PathBuf, Vec<u8>)> {
        let (path, segment) = self.read_newest_segment(now)?;
        (read_uint_le(&segment, 10, 2)? & 4 != 0).then_some((path, segment))
    }

    /// After a power loss, gives a torn block in a reused segment the worst old bytes possible:
    /// valid entries in the place of the lost ones, which either continue the log or are older.
    pub(crate) fn imitate_lost_entries(&self, now: u64, rng: &mut Random) -> Option<()> {
        let (path, segment) = self.read_reused_segment(now)?;
        let block = *block_offsets(&segment).last()? as usize;
        let field = |offset, len| read_uint_le(&segment, block + offset, len);
        let mut last = LogId::new(Term(field(40, 8)?), Index(field(32, 8)?));
        let (mut count, mut offset) = (field(12, 4)? as usize, block + BLOCK_HEADER_BYTES);
        let end = offset + field(48, 4)? as usize;
        while let Ok(entry) = EntryRef::read(segment.get(offset..end)?) {
            (last, count) = (entry.id(), count.checked_sub(1)?);
            offset += entry.bytes().len();
        }
        let mut payload_bytes = (end - offset).checked_sub(count * ENTRY_HEADER_BYTES)?;
        if rng.permille(300) {
            last.index = Index(last.index.0 / 2);
        }
        let mut entries = BatchBuilder::default();
        for _ in 0..count {
            last.index = last.index.next();
            let header = EntryHeader { kind: EntryKind::NOOP, id: last, time: LogTime(0) };
            entries.push(header, &vec![0; std::mem::take(&mut payload_bytes)]);
        }
        self.replace_durably(&path, offset as u64, entries.take()?.as_bytes()).ok()
    }

    /// Whether the hard state on the device at `now` contains `vote` or a later term. That must
    /// hold for both copies, since either may be corrupted.
    pub(crate) fn has_durable_vote(&self, now: u64, vote: &GrantedVote) -> bool {
        let path = PathBuf::from(format!("{DATA_DIR}/{}/hardstate", vote.voter.id));
        let hard_state = self.read_device_file(&path, now).unwrap_or_default();
        HARD_STATE_OFFSETS.iter().all(|copy_offset| {
            let term = read_uint_le(&hard_state, copy_offset + 80, 8).unwrap_or_default();
            let voted_for = read_uint_le(&hard_state, copy_offset + 104, 2).unwrap_or_default();
            let expected = (vote.term.0, u64::from(vote.candidate.id.number()));
            term > vote.term.0 || (term, voted_for) == expected
        })
    }
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "seg")
}

fn is_snapshot(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "snap" || extension == "part")
}

/// Returns the offset of each block. A block's header begins with a magic that contains the salt at
/// byte 88 of the segment, and has the length of its entries at byte 48.
fn block_offsets(segment: &[u8]) -> Vec<u64> {
    let mut blocks = Vec::new();
    let mut offset = FIRST_BLOCK_OFFSET;
    let magic = read_uint_le(segment, 88, 8).unwrap_or_default() ^ u64::from_le_bytes(*b"RAFTBLOK");
    while read_uint_le(segment, offset, 8) == Some(magic)
        && read_uint_le(segment, offset + 16, 8) == Some(offset as u64)
    {
        blocks.push(offset as u64);
        let length = read_uint_le(segment, offset + 48, 4).unwrap_or_default() as usize;
        offset = (offset + BLOCK_HEADER_BYTES + length).next_multiple_of(BLOCK_ALIGNMENT);
    }
    blocks
}

/// Returns the offset up to which later blocks prove a segment durable. Corruption before it can't
/// be mistaken for the result of a crash.
fn durable_end_from_blocks(blocks: &[u64]) -> u64 {
    // The last block may not be durable, so it proves nothing about the block before it.
    blocks.len().checked_sub(2).map_or(0, |index| blocks[index])
}

fn read_uint_le(file: &[u8], offset: usize, len: usize) -> Option<u64> {
    file.get(offset..offset + len).map(crate::simulation::invariants::tap::decode_uint_le)
}

/// Whether a host's disk has a limited capacity until it is healed.
#[cfg(feature = "store")]
pub(super) fn has_small_disk(scenario: &Scenario, host_id: usize) -> bool {
    let (_, faults) = seed_and_faults(scenario, host_id);
    faults.capacity_bytes < u64::MAX
}

fn seed_and_faults(scenario: &Scenario, host_id: usize) -> (u64, DiskFaults) {
    let mut rng = Random::stream(scenario.seed, &format!("disk {host_id}"));
    let seed = rng.next_u64();
    (seed, generate_disk_faults(scenario, &mut rng))
}

fn generate_disk_faults(scenario: &Scenario, rng: &mut Random) -> DiskFaults {
    let mut faults = DiskFaults {
        sync_latency_us: scenario.sync_latency_us,
        writeback_ppm: rng.log_uniform(1000, 300_000) as u32,
        supports_direct_reads: rng.permille(800),
        ..DiskFaults::default()
    };
    if scenario.has_fault(Fault::SlowDisks) {
        faults.stall_ppm = rng.log_uniform(10, 3000) as u32;
        faults.max_stall_us = rng.log_uniform(200_000, 60_000_000);
    }
    if scenario.has_fault(Fault::PowerCuts) {
        faults.garble_ppm = rng.log_uniform(10_000, 1_000_000) as u32;
    }
    if scenario.has_fault(Fault::DiskErrors) {
        let mut error_ppm = || if rng.permille(500) { rng.log_uniform(10, 2000) as u32 } else { 0 };
        faults.sync_error_keeps_cache_ppm = error_ppm();
        faults.sync_error_reverts_cache_ppm = error_ppm();
        faults.writeback_error_ppm = error_ppm();
        faults.read_error_ppm = error_ppm();
        faults.write_error_ppm = error_ppm();
        faults.metadata_error_ppm = error_ppm();
        faults.read_only_after_error_ppm = 100 * error_ppm();
    }
    if scenario.has_fault(Fault::FullDisks) {
        if rng.permille(500) {
            faults.no_space_ppm = rng.log_uniform(1000, 300_000) as u32;
        } else {
            faults.capacity_bytes = scenario.segment_bytes * rng.between(4, 30);
        }
    }
    faults
}
