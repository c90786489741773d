//! The complete state of one simulated disk, and the timing of its operations. All times are in
//! microseconds, and `ppm` is a probability in parts per million.
//!
//! An operation changes the state immediately, but completes at a later simulated time. Until then
//! it stays in the *undo log*, so that a crash can revert it.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::{Path, PathBuf};

use raft_model::SplitMix64;

use super::directory::{DirChange, DirState, apply_change, linked_files};
use super::faults::{DiskFaults, FirstSync};
use super::file::{FileState, PAGE_SIZE};
use super::markers::{DiskMarker, DiskMarkerCounts};
use super::undo_log::{UndoAction, UndoEntry};
use crate::Random;

/// The kinds of operations that differ in duration and faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum IoKind {
    Read,
    Write,
    Sync,
    /// Reads directory entries or a file length.
    ReadMetadata,
    /// Changes directory entries or a file length.
    WriteMetadata,
}

/// The start and completion time of an operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimeSpan {
    pub(super) start: u64,
    pub(super) end: u64,
}

#[derive(Clone, Debug)]
pub(super) struct DiskState {
    pub(super) faults: DiskFaults,
    pub(super) rng: Random,
    /// How often each rare state was reached.
    pub(super) markers: DiskMarkerCounts,
    pub(super) files: Vec<FileState>,
    pub(super) free_file_ids: Vec<u32>,
    pub(super) directories: Vec<DirState>,
    /// The unique id of the lock that is held on each file.
    pub(super) locks: BTreeMap<PathBuf, u64>,
    pub(super) undo_log: VecDeque<UndoEntry>,
    /// Incremented when the process exits, which invalidates its handles.
    pub(super) process_generation: u64,
    pub(super) last_lock_id: u64,
    /// The time that the current sequence of operations has reached.
    pub(super) now: u64,
    /// Whether the current sequence includes any operation.
    pub(super) has_performed_io: bool,
    pub(super) has_synced: bool,
    pub(super) stalled_until: u64,
    /// The time until which earlier writes use the device's throughput.
    pub(super) writing_until: u64,
    /// How many syncs of the current ten remain, and how many of those are slow.
    remaining_syncs: (u64, u64),
    pub(super) is_read_only: bool,
    /// The file whose next sync *misdirects* a page: writes it to the location of another page.
    pub(super) misdirect_target: Option<u32>,
    /// The affected file of each misdirected write.
    pub(super) misdirected_files: Vec<u32>,
    /// A hash of all operations, their times and the injected faults, to check determinism.
    pub(super) trace_hash: u64,
}

const EIO: i32 = 5;
const ENOSPC: i32 = 28;
const EROFS: i32 = 30;

pub(super) fn io_error() -> io::Error {
    io::Error::from_raw_os_error(EIO)
}

pub(super) fn no_space_error() -> io::Error {
    io::Error::from_raw_os_error(ENOSPC)
}

impl DiskState {
    pub(super) fn new(seed: u64, faults: DiskFaults) -> DiskState {
        DiskState {
            faults,
            rng: Random::for_disk(seed),
            markers: DiskMarkerCounts::default(),
            files: Vec::new(),
            free_file_ids: Vec::new(),
            directories: vec![DirState::new(PathBuf::from("/"))],
            locks: BTreeMap::new(),
            undo_log: VecDeque::new(),
            process_generation: 0,
            last_lock_id: 0,
            now: 0,
            has_performed_io: false,
            has_synced: false,
            stalled_until: 0,
            writing_until: 0,
            remaining_syncs: (0, 0),
            is_read_only: false,
            misdirect_target: None,
            misdirected_files: Vec::new(),
            trace_hash: seed,
        }
    }

    /// Drops the undo entries of the operations that have completed by `now`.
    pub(super) fn prune_undo_log(&mut self, now: u64) {
        while self.undo_log.front().is_some_and(|entry| entry.end <= now) {
            self.undo_log.pop_front();
        }
    }

    /// Returns the state of a file at `now`, without the operations that complete later.
    pub(super) fn file_at(&self, file_id: u32, now: u64) -> FileState {
        let index = file_id as usize;
        // An undo action indexes the files by id, so pad the list up to this file.
        let mut files = vec![FileState::default(); index + 1];
        files[index] = self.files[index].clone();
        let completes_later =
            |entry: &&UndoEntry| entry.end > now && entry.undo.file_id() == Some(file_id);
        for entry in self.undo_log.iter().rev().filter(completes_later) {
            entry.undo.clone().apply(&mut files, &mut [], 0);
        }
        files.swap_remove(index)
    }

    /// Returns the directories at `now`, without the operations that complete later.
    pub(super) fn directories_at(&self, now: u64) -> Vec<DirState> {
        let mut directories = self.directories.clone();
        let completes_later =
            |entry: &&UndoEntry| entry.end > now && entry.undo.file_id().is_none();
        for entry in self.undo_log.iter().rev().filter(completes_later) {
            entry.undo.clone().apply(&mut [], &mut directories, 0);
        }
        directories.retain(|directory| directory.exists);
        directories
    }

    /// Returns the id of the file that `path` durably refers to at `now`.
    pub(super) fn find_on_device(&self, path: &Path, now: u64) -> io::Result<u32> {
        let name = path.file_name().and_then(|name| name.to_str());
        let directories = self.directories_at(now);
        let parent = directories.iter().find(|parent| path.parent() == Some(parent.path.as_path()));
        let file_id =
            parent.zip(name).and_then(|(parent, name)| parent.durable_entries.get(name).copied());
        file_id.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Advances the time by the duration of one operation, which can't start before `ready_at`. An
    /// error is an injected fault. `target_id` only feeds the trace hash.
    pub(super) fn simulate_io(
        &mut self,
        kind: IoKind,
        ready_at: u64,
        target_id: u64,
    ) -> io::Result<TimeSpan> {
        self.has_performed_io = true;
        if ready_at > self.now {
            self.markers.hit(DiskMarker::Waited);
        }
        let start = self.now.max(ready_at);
        let ((min_us, max_us), error_ppm) = match kind {
            IoKind::Read => ((1, 80), self.faults.read_error_ppm),
            IoKind::Write => ((1, 3), self.faults.write_error_ppm),
            IoKind::Sync => (self.next_sync_latency_us(), 0),
            IoKind::ReadMetadata | IoKind::WriteMetadata => {
                ((1, 20), self.faults.metadata_error_ppm)
            }
        };
        let mut duration_us = self.rng.between(min_us, max_us);
        if self.rng.per_million(self.faults.stall_ppm) {
            duration_us += self.rng.between(100_000, self.faults.max_stall_us);
            self.markers.hit(DiskMarker::Stalled);
        }
        let end = start.max(self.stalled_until) + duration_us;
        self.now = end;
        self.update_trace_hash(kind as u64 ^ target_id << 8);
        self.update_trace_hash(end);
        if self.is_read_only && !matches!(kind, IoKind::Read | IoKind::ReadMetadata) {
            return Err(io::Error::from_raw_os_error(EROFS));
        }
        if self.rng.per_million(error_ppm) {
            self.markers.hit(match kind {
                IoKind::Read => DiskMarker::ReadFailed,
                IoKind::Write => DiskMarker::WriteFailed,
                _ => DiskMarker::NameFailed,
            });
            // A file system that never overwrites in place can run out of space at any write.
            let is_full = matches!(kind, IoKind::Write) && self.rng.flip_coin();
            return Err(if is_full { no_space_error() } else { io_error() });
        }
        Ok(TimeSpan { start, end })
    }

    fn next_sync_latency_us(&mut self) -> (u64, u64) {
        let is_first = !std::mem::replace(&mut self.has_synced, true);
        let Some(FirstSync { latency_us, slow_per_ten, slow_us }) =
            self.faults.first_sync.filter(|_| is_first)
        else {
            return self.faults.sync_latency_us;
        };
        let (count, slow_count) = &mut self.remaining_syncs;
        if *count == 0 {
            (*count, *slow_count) = (10, slow_per_ten);
        }
        let is_slow = self.rng.below(*count) < *slow_count;
        *count -= 1;
        *slow_count -= u64::from(is_slow);
        if is_slow { (slow_us, slow_us) } else { latency_us }
    }

    /// Advances the time until the device has taken `bytes`, after the earlier writes to any file.
    /// Zeros are free: they only preallocate a file, whose size isn't scaled down with the
    /// throughput.
    pub(super) fn wait_for_throughput(&mut self, bytes: &[u8]) {
        let nanos_per_byte = self.faults.write_nanos_per_byte;
        if nanos_per_byte > 0 && bytes.iter().any(|byte| *byte != 0) {
            let duration_us = bytes.len() as u64 * nanos_per_byte / super::NANOS_PER_MICRO;
            self.writing_until = self.writing_until.max(self.now) + duration_us;
            self.now = self.writing_until;
        }
    }

    /// Like `simulate_io`, for an operation on a file, which waits for the earlier operations on
    /// that file.
    pub(super) fn simulate_file_io(&mut self, kind: IoKind, file_id: u32) -> io::Result<TimeSpan> {
        self.simulate_io(kind, self.files[file_id as usize].busy_until, u64::from(file_id))
    }

    /// Like `simulate_io`, for an operation on a directory and optionally on one of its files.
    pub(super) fn simulate_dir_io(
        &mut self,
        kind: IoKind,
        dir_id: u32,
        file_id: Option<u32>,
    ) -> io::Result<TimeSpan> {
        let file_busy_until = file_id.map_or(0, |file_id| self.files[file_id as usize].busy_until);
        self.simulate_io(
            kind,
            file_busy_until.max(self.directories[dir_id as usize].busy_until),
            u64::from(dir_id),
        )
    }

    /// Mixes a value into the hash of everything that has happened.
    pub(super) fn update_trace_hash(&mut self, value: u64) {
        let mixed = (self.trace_hash ^ value).wrapping_mul(SplitMix64::GAMMA);
        self.trace_hash = mixed ^ (mixed >> 29);
    }

    pub(super) fn record_undo(&mut self, span: TimeSpan, undo: UndoAction) {
        if let Some(file_id) = undo.file_id() {
            self.files[file_id as usize].busy_until = span.end;
        }
        self.undo_log.push_back(UndoEntry { start: span.start, end: span.end, undo });
    }

    pub(super) fn find_directory(&self, path: &Path) -> io::Result<u32> {
        let position = self.directories.iter().position(|dir| dir.exists && dir.path == path);
        position.map(|dir_id| dir_id as u32).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Splits a path into the id of its parent directory and its file name.
    pub(super) fn split_path(&self, path: &Path) -> io::Result<(u32, String)> {
        let parent = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
        Ok((self.find_directory(parent)?, name.to_string_lossy().into_owned()))
    }

    /// Returns the id of the file that programs see at `path`.
    pub(super) fn find_file(&self, path: &Path) -> io::Result<u32> {
        let (dir_id, name) = self.split_path(path)?;
        let file_id = self.directories[dir_id as usize].entries.get(&name).copied();
        file_id.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Changes several entries of a directory atomically.
    pub(super) fn change_entries(&mut self, dir_id: u32, span: TimeSpan, change: DirChange) {
        let dir = &mut self.directories[dir_id as usize];
        dir.busy_until = span.end;
        let before = dir.record_change(change);
        self.record_undo(span, UndoAction::DirUpdate { dir_id, before });
    }

    /// Makes the entries of a directory durable.
    pub(super) fn sync_entries(&mut self, dir_id: u32, span: TimeSpan) {
        let directory = &mut self.directories[dir_id as usize];
        directory.busy_until = span.end;
        if !directory.pending_changes.is_empty() {
            let durable = directory.durable_entries.clone();
            let pending = std::mem::take(&mut directory.pending_changes);
            pending.iter().for_each(|change| apply_change(&mut directory.durable_entries, change));
            self.record_undo(span, UndoAction::DirSync { dir_id, durable, pending });
        }
    }

    pub(super) fn allocate_file(&mut self) -> u32 {
        let file_id = self.free_file_ids.pop().unwrap_or_else(|| {
            self.files.push(FileState::default());
            self.files.len() as u32 - 1
        });
        self.files[file_id as usize] = FileState::default();
        file_id
    }

    /// Frees the files that have no directory entry and no handle, and that no crash can bring
    /// back.
    pub(super) fn collect_garbage(&mut self) {
        let mut is_live: Vec<bool> = self.files.iter().map(|file| file.handle_count > 0).collect();
        let mut mark_live = |file_id: &u32| is_live[*file_id as usize] = true;
        for directory in &self.directories {
            let linked = directory.entries.values().chain(directory.durable_entries.values());
            linked
                .chain(directory.pending_changes.iter().flat_map(linked_files))
                .for_each(&mut mark_live);
        }
        for entry in &self.undo_log {
            match &entry.undo {
                UndoAction::DirUpdate { before, .. } => {
                    linked_files(before).for_each(&mut mark_live)
                }
                UndoAction::DirSync { durable, pending, .. } => {
                    pending
                        .iter()
                        .flat_map(linked_files)
                        .chain(durable.values())
                        .for_each(&mut mark_live);
                }
                other => other.file_id().iter().for_each(&mut mark_live),
            }
        }
        self.free_file_ids.iter().for_each(mark_live);
        for (file_id, is_live) in is_live.into_iter().enumerate() {
            if !is_live {
                self.files[file_id] = FileState::default();
                self.free_file_ids.push(file_id as u32);
            }
        }
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.len.next_multiple_of(PAGE_SIZE as u64)).sum()
    }

    /// Whether allocating `additional_bytes` fails, either because of the capacity or as an
    /// injected fault.
    pub(super) fn is_out_of_space(&mut self, additional_bytes: u64) -> bool {
        if self.faults.capacity_bytes < u64::MAX {
            self.collect_garbage();
        }
        let is_full = self.rng.per_million(self.faults.no_space_ppm)
            || self.used_bytes().saturating_add(additional_bytes) > self.faults.capacity_bytes;
        if is_full {
            self.markers.hit(DiskMarker::NoSpace);
        }
        is_full
    }

    /// Returns the directory, name and id of each file that programs see.
    pub(super) fn visible_files(&self) -> impl Iterator<Item = (&Path, &str, u32)> {
        let directories = self.directories.iter().filter(|directory| directory.exists);
        directories.flat_map(|dir| {
            dir.entries.iter().map(|(name, file_id)| (&*dir.path, &**name, *file_id))
        })
    }
}
