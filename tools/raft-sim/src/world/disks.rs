//! The disk of a machine, and its faults.

use std::ops::Range;
use std::path::{Path, PathBuf};

use super::invariants::Vote;
use super::random::Random;
use super::scenario::{Fault, Scenario};
use crate::disk::{DiskFaults, SimulatedDisk};

/// The layout of a segment, from docs/file-formats.md.
const FIRST_BLOCK: usize = 4096;
const BLOCK_HEAD_BYTES: usize = 64;
const BLOCK_ALIGNMENT: usize = 512;

/// The directory that contains one directory for each node number.
pub(crate) const DATA: &str = "/data";

/// The offsets of the two copies of the hard state in their file.
const HARD_STATE_COPIES: [usize; 2] = [0, 32_768];

impl SimulatedDisk {
    pub(crate) fn of(scenario: &Scenario, machine: usize) -> SimulatedDisk {
        let (seed, faults) = seed_and_faults(scenario, machine);
        SimulatedDisk::new(seed, faults)
    }

    /// The disk has no more faults.
    pub(crate) fn heal(&self, now: u64) {
        self.set_faults(DiskFaults::default());
        self.stall_until(now);
    }

    /// Misdirects the next write to some file, in half of the cases to the newest segment.
    pub(crate) fn misdirect(&self, random: &mut Random) -> Option<PathBuf> {
        let files: Vec<PathBuf> = self.files().into_iter().map(|(path, _)| path).collect();
        let newest = files.iter().filter(|path| is_segment(path)).max();
        let path = newest.filter(|_| random.permille(500)).or_else(|| random.pick(&files))?;
        self.misdirect_next(path).ok().map(|()| path.clone())
    }

    /// The size of all segments in bytes.
    pub(crate) fn log_bytes(&self) -> u64 {
        let files = self.files().into_iter();
        files.filter(|(path, _)| is_segment(path)).map(|(_, length)| length).sum()
    }

    /// Deletes a random file. No process may be using the disk.
    pub(crate) fn lose_file(&self, random: &mut Random) -> Option<PathBuf> {
        let files: Vec<PathBuf> = self.files().into_iter().map(|(path, _)| path).collect();
        let segments: Vec<PathBuf> =
            files.iter().filter(|path| is_segment(path)).cloned().collect();
        let some = if random.permille(700) { &segments } else { &files };
        let path = random.pick(some)?;
        self.vanish(path).ok().map(|()| path.clone())
    }

    /// How many writes to segments were misdirected since the last call.
    pub(crate) fn take_astray(&self) -> usize {
        self.take_misdirected().iter().filter(|path| path.as_deref().is_none_or(is_segment)).count()
    }

    /// Flips a random bit. In the newest segment it only does so where a later block or the floor
    /// proves that the data was durable, because at the end of a log damage looks like the result
    /// of a crash. The newest segment is the newest with a durable name: operations in progress
    /// prove nothing. Now and then the bit is at the end of the proven part.
    pub(crate) fn rot_any(&self, now: u64, random: &mut Random) -> Option<PathBuf> {
        let mut files = self.device_files(now);
        let newest = files.iter().map(|(path, _)| path).filter(|path| is_segment(path)).max();
        let newest = newest.cloned();
        files.retain(|(_, length)| *length > 0);
        let (path, length) = random.pick(&files)?;
        let range =
            if Some(path) == newest.as_ref() { self.proven(path, now)? } else { 0..*length };
        if range.is_empty() {
            return None;
        }
        let begin = match random.permille(300) {
            true => range.start.max(range.end.saturating_sub(2 * BLOCK_ALIGNMENT as u64)),
            false => range.start,
        };
        let offset = begin + random.below(range.end - begin);
        let bit = random.below(8) as u8;
        self.rot(path, now, offset, bit).ok().map(|()| path.clone())
    }

    /// Flips a bit of a snapshot, or of one that is being received.
    pub(crate) fn rot_snapshot(&self, now: u64, random: &mut Random) -> Option<PathBuf> {
        let mut files = self.device_files(now);
        files.retain(|(path, length)| *length > 0 && is_snapshot(path));
        let (path, length) = random.pick(&files)?;
        let (offset, bit) = (random.below(*length), random.below(8) as u8);
        self.rot(path, now, offset, bit).ok().map(|()| path.clone())
    }

    /// The part of an unfinished segment that is known to be durable.
    fn proven(&self, path: &Path, now: u64) -> Option<Range<u64>> {
        let segment = self.device_at(path, now).ok()?;
        let by_blocks = proven_by_blocks(&blocks(&segment));
        let end = by_blocks.max(self.floor(path, &segment, now)?);
        Some(FIRST_BLOCK as u64..end.min(segment.len() as u64))
    }

    /// Up to where the hard state says that a segment is durable, given the segment's content.
    fn floor(&self, path: &Path, segment: &[u8], now: u64) -> Option<u64> {
        let hard_state = path.parent()?.parent()?.join("hardstate");
        let hard_state = self.device_at(&hard_state, now).ok()?;
        let floors = HARD_STATE_COPIES.map(|copy| {
            let is_in_it = number(&hard_state, copy + 112, 8) == number(segment, 64, 8);
            number(&hard_state, copy + 120, 8).filter(|_| is_in_it)
        });
        // If the copies differ, one may be damaged.
        Some(floors[0].filter(|_| floors[0] == floors[1]).unwrap_or_default())
    }

    /// Removes the last blocks of the log, and the mark that says that they were durable, as far as
    /// the floor covers them. No process may be using the disk.
    pub(crate) fn lose_end(&self, now: u64, random: &mut Random) -> Option<PathBuf> {
        let files = self.device_files(now).into_iter().map(|(path, _)| path);
        let path = files.filter(|path| is_segment(path)).max()?;
        let segment = self.device_at(&path, now).ok()?;
        let floor = self.floor(&path, &segment, now)?;
        let mut blocks = blocks(&segment);
        blocks.retain(|block| *block < floor);
        let from = blocks.iter().rev().nth(random.below(4) as usize).or(blocks.first())?;
        self.lose_written(&path, now, *from..segment.len() as u64).ok()?;
        Some(path)
    }

    /// Whether the device holds at `now` that its node voted for a machine in a term, or has
    /// reached a later term. Both copies must say so, since either may be damaged.
    pub(crate) fn holds_vote(&self, now: u64, vote: &Vote) -> bool {
        let path = PathBuf::from(format!("{DATA}/{}/hardstate", vote.voter.id));
        let device = self.device_at(&path, now).unwrap_or_default();
        HARD_STATE_COPIES.iter().all(|copy| {
            let term = number(&device, copy + 80, 8).unwrap_or_default();
            let candidate = number(&device, copy + 104, 2).unwrap_or_default();
            let wanted = (vote.term.0, u64::from(vote.candidate.id.number()));
            term > vote.term.0 || (term, candidate) == wanted
        })
    }
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|name| name == "seg")
}

fn is_snapshot(path: &Path) -> bool {
    path.extension().is_some_and(|name| name == "snap" || name == "part")
}

/// The offsets of the blocks in a segment.
fn blocks(segment: &[u8]) -> Vec<u64> {
    let mut blocks = Vec::new();
    let mut at = FIRST_BLOCK;
    while number(segment, at + 16, 8) == Some(at as u64) {
        blocks.push(at as u64);
        let length = number(segment, at + 48, 4).unwrap_or_default() as usize;
        at = (at + BLOCK_HEAD_BYTES + length).next_multiple_of(BLOCK_ALIGNMENT);
    }
    blocks
}

/// Up to where later blocks prove that a segment is durable. Damage there can't be taken for the
/// result of a crash.
fn proven_by_blocks(blocks: &[u64]) -> u64 {
    // The last block may not be durable, and neither may what the one before it proves.
    blocks.len().checked_sub(2).map_or(0, |place| blocks[place])
}

/// Reads a little-endian number.
fn number(file: &[u8], at: usize, bytes: usize) -> Option<u64> {
    file.get(at..at + bytes).map(super::tap::number)
}

/// Whether the disk of a machine has a limited capacity until it is healed.
#[cfg(feature = "store")]
pub(super) fn has_small_disk(scenario: &Scenario, machine: usize) -> bool {
    let (_, faults) = seed_and_faults(scenario, machine);
    faults.capacity_bytes < u64::MAX
}

fn seed_and_faults(scenario: &Scenario, machine: usize) -> (u64, DiskFaults) {
    let mut random = Random::stream(scenario.seed, &format!("disk {machine}"));
    let seed = random.next();
    (seed, draw(scenario, &mut random))
}

fn draw(scenario: &Scenario, random: &mut Random) -> DiskFaults {
    let mut faults = DiskFaults {
        sync_us: scenario.sync_us,
        writeback: random.spread(1000, 300_000) as u32,
        direct_reads: random.permille(800),
        ..DiskFaults::default()
    };
    if scenario.has(Fault::SlowDisks) {
        faults.stall = random.spread(10, 3000) as u32;
        faults.longest_stall_us = random.spread(200_000, 60_000_000);
    }
    if scenario.has(Fault::PowerCuts) {
        faults.garble = random.spread(10_000, 1_000_000) as u32;
    }
    if scenario.has(Fault::DiskErrors) {
        let mut rate = || if random.permille(500) { random.spread(10, 2000) as u32 } else { 0 };
        faults.sync_keeps_cache = rate();
        faults.sync_reverts_cache = rate();
        faults.late_error = rate();
        faults.read_error = rate();
        faults.write_error = rate();
        faults.name_error = rate();
        faults.read_only_after_error = 100 * rate();
    }
    if scenario.has(Fault::FullDisks) {
        if random.permille(500) {
            faults.no_space = random.spread(1000, 300_000) as u32;
        } else {
            faults.capacity_bytes = scenario.segment_bytes * random.between(4, 30);
        }
    }
    faults
}
