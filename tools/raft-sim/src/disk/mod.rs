//! An in-memory disk that fails like a real one. It keeps its own time, and is deterministic for a
//! given seed.
//!
//! The simulation calls [`SimulatedDisk::start_work`] before it executes some storage work, and
//! [`SimulatedDisk::completion_time`] afterwards. Each operation advances the disk's time, so the
//! completion time is when to report the work as done. The work is executed immediately, but a
//! crash undoes all operations that would have completed after the crash. So a crash can occur
//! between any two operations, or in the middle of a write. The work of a node's two storage
//! threads overlaps: operations on the same file or directory run in order, and all others run
//! concurrently.
//!
//! A power loss loses only what the contract of [`Disk`](raft_storage::Disk) allows. Any subset of
//! the sectors written since a file's last successful sync may survive. So may any subset of the
//! directory entry changes since the directory's last successful sync, provided that the changes to
//! each name keep their order. Corruption of durable data is a separate fault, and the disk tracks
//! which sectors are corrupt.

mod corruption;
mod crash;
mod directory;
mod faults;
mod file;
mod file_io;
mod handles;
mod markers;
mod state;
mod undo_log;

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

pub(crate) use self::faults::{DiskFaults, FirstSync};
pub(crate) use self::markers::{DiskMarker, DiskMarkerCounts};
use self::state::DiskState;
use crate::Random;

/// The disk keeps time in microseconds, but its methods take and return the simulation's
/// nanoseconds.
const NANOS_PER_MICRO: u64 = 1000;

/// A simulated disk. Clones are handles to the same disk.
#[derive(Clone)]
pub(crate) struct SimulatedDisk {
    state: Arc<Mutex<DiskState>>,
}

impl fmt::Debug for SimulatedDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimulatedDisk")
    }
}

impl SimulatedDisk {
    pub(crate) fn new(seed: u64, faults: DiskFaults) -> SimulatedDisk {
        SimulatedDisk { state: Arc::new(Mutex::new(DiskState::new(seed, faults))) }
    }

    fn lock_state(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().expect("the disk's mutex is poisoned")
    }

    pub(crate) fn set_faults(&self, faults: DiskFaults) {
        self.lock_state().faults = faults;
    }

    /// Sets [`DiskFaults::write_nanos_per_byte`].
    pub(crate) fn limit_throughput(&self, nanos_per_byte: u64) {
        self.lock_state().faults.write_nanos_per_byte = nanos_per_byte;
    }

    pub(crate) fn set_first_sync(&self, first_sync: FirstSync) {
        self.lock_state().faults.first_sync = Some(first_sync);
    }

    /// Starts a sequence of operations at `now`. No subsequent crash may have an earlier time.
    pub(crate) fn start_work(&self, now: u64) {
        let mut state = self.lock_state();
        state.prune_undo_log(now / NANOS_PER_MICRO);
        state.now = now / NANOS_PER_MICRO;
        (state.has_performed_io, state.has_synced) = (false, false);
    }

    /// Delays the next operations until `time`.
    pub(crate) fn wait_until(&self, time: u64) {
        let mut state = self.lock_state();
        state.now = state.now.max(time.div_ceil(NANOS_PER_MICRO));
    }

    /// Returns the time at which the operations since the last [`SimulatedDisk::start_work`]
    /// complete.
    pub(crate) fn completion_time(&self) -> u64 {
        self.lock_state().now * NANOS_PER_MICRO
    }

    /// Whether there were operations since the last [`SimulatedDisk::start_work`].
    pub(crate) fn has_performed_io(&self) -> bool {
        self.lock_state().has_performed_io
    }

    /// Picks a time after `now`, at or just before the completion of a mutating operation, if one
    /// is in progress. Crashes at these times expose the most bugs.
    pub(crate) fn pick_crash_time(&self, now: u64, rng: &mut Random) -> Option<u64> {
        let state = self.lock_state();
        let end_times = state.undo_log.iter().map(|entry| entry.end * NANOS_PER_MICRO);
        let mut candidates: Vec<u64> = end_times.filter(|end| *end > now).collect();
        candidates.sort_unstable();
        candidates.dedup();
        Some((rng.pick(&candidates)? - rng.below(2) * NANOS_PER_MICRO).max(now))
    }

    /// Stalls the disk: no operation that starts before `until` completes before then.
    pub(crate) fn stall_until(&self, until: u64) {
        self.lock_state().stalled_until = until / NANOS_PER_MICRO;
    }

    /// Crashes the process at `now`. The page cache survives, but locks and handles don't.
    pub(crate) fn crash_process(&self, now: u64) {
        self.lock_state().crash_process(now / NANOS_PER_MICRO);
    }

    /// Simulates a power loss at `now`, after which the disk is usable again.
    pub(crate) fn lose_power(&self, now: u64) {
        self.lock_state().lose_power(now / NANOS_PER_MICRO);
    }

    /// Whether the file system has become read-only, which lasts until the next power loss.
    pub(crate) fn is_read_only(&self) -> bool {
        self.lock_state().is_read_only
    }

    /// Permanently deletes everything on the disk. No process may be using the disk.
    pub(crate) fn wipe(&self) {
        let mut state = self.lock_state();
        let fresh = DiskState::new(0, state.faults.clone());
        state.process_generation += 1;
        state.files = fresh.files;
        state.free_file_ids = fresh.free_file_ids;
        state.directories = fresh.directories;
        state.undo_log.clear();
        state.locks.clear();
        state.misdirected_files.clear();
        state.misdirect_target = None;
        state.is_read_only = false;
    }

    /// Creates a disk with a fully durable copy of all files as programs see them at `now`.
    pub(crate) fn clone_files(&self, now: u64, seed: u64) -> SimulatedDisk {
        let mut copy = self.lock_state().clone();
        copy.crash_process(now / NANOS_PER_MICRO);
        copy.rng = Random::for_disk(seed);
        copy.markers = DiskMarkerCounts::default();
        copy.trace_hash = seed;
        copy.misdirected_files.clear();
        for file in &mut copy.files {
            let (len, mut pages) = (file.len, std::mem::take(&mut file.pages));
            for page in &mut pages {
                let visible = *page.visible_bytes();
                *page = file::Page { device: Some(Box::new(visible)), ..file::Page::default() };
            }
            *file = file::FileState { pages, len, device_len: len, ..Default::default() };
        }
        for directory in &mut copy.directories {
            directory.durable_entries = directory.entries.clone();
            directory.pending_changes.clear();
        }
        copy.collect_garbage();
        SimulatedDisk { state: Arc::new(Mutex::new(copy)) }
    }

    /// Replaces all files with the files of `copy`. No process may be using the disk.
    pub(crate) fn restore_from(&self, copy: &SimulatedDisk) {
        self.wipe();
        let copy = copy.lock_state().clone();
        let mut state = self.lock_state();
        state.files = copy.files;
        state.free_file_ids = copy.free_file_ids;
        state.directories = copy.directories;
    }

    /// Permanently deletes a file. No process may be using the disk.
    pub(crate) fn delete_durably(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock_state();
        let (directory, name) = state.split_path(path)?;
        let directory = &mut state.directories[directory as usize];
        directory.entries.remove(&name).ok_or(io::ErrorKind::NotFound)?;
        directory.durable_entries.remove(&name);
        for change in &mut directory.pending_changes {
            change.retain(|(changed_name, _)| *changed_name != name);
        }
        state.collect_garbage();
        Ok(())
    }

    /// Returns a file with dirty pages, that is, with writes that have neither reached the device
    /// nor been reported as failed. Only names for which `name_filter` returns true are considered.
    pub(crate) fn find_unsynced_file(&self, name_filter: impl Fn(&str) -> bool) -> Option<PathBuf> {
        let state = self.lock_state();
        let is_dirty = |file_id: u32| state.files[file_id as usize].has_dirty_pages();
        let dirty_file = state
            .visible_files()
            .find(|(_, name, file_id)| name_filter(name) && is_dirty(*file_id));
        dirty_file.map(|(directory, name, _)| directory.join(name))
    }

    /// Flips a bit on the device, in the byte at `offset` of the file that `path` durably refers to
    /// at `now`.
    pub(crate) fn flip_bit(&self, path: &Path, now: u64, offset: u64, bit: u8) -> io::Result<()> {
        let mut state = self.lock_state();
        let file_id = state.find_on_device(path, now / NANOS_PER_MICRO)?;
        state.flip_bit(file_id, offset * 8 + u64::from(bit % 8));
        Ok(())
    }

    /// Makes the device lose a range of a file at `now`, in whole sectors, as if the range had
    /// never been written. The writes were reported as successful.
    pub(crate) fn lose_range(&self, path: &Path, now: u64, range: Range<u64>) -> io::Result<()> {
        let mut state = self.lock_state();
        let file_id = state.find_on_device(path, now / NANOS_PER_MICRO)?;
        state.lose_range(file_id, range.start, range.end);
        Ok(())
    }

    /// Replaces bytes of a file on the device, right after a power loss has emptied the cache.
    pub(crate) fn replace_durably(&self, path: &Path, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.lock_state();
        let file_id = state.find_file(path)?;
        let file = &mut state.files[file_id as usize];
        for (position, byte) in (offset as usize..).zip(bytes) {
            let page = file.page_mut(position / file::PAGE_SIZE);
            page.device_mut()[position % file::PAGE_SIZE] = *byte;
        }
        Ok(())
    }

    /// Makes the next sync of this file write one page to the location of another page.
    pub(crate) fn misdirect_next_sync(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock_state();
        state.misdirect_target = Some(state.find_file(path)?);
        Ok(())
    }

    /// Returns the path of the affected file for each misdirected write since the last call, or
    /// `None` if that file has been unlinked.
    pub(crate) fn take_misdirected_files(&self) -> Vec<Option<PathBuf>> {
        let mut state = self.lock_state();
        let file_ids = std::mem::take(&mut state.misdirected_files);
        let find_entry =
            |file_id| state.visible_files().find(|(.., linked_file)| *linked_file == file_id);
        file_ids
            .into_iter()
            .map(|file_id| find_entry(file_id).map(|(parent, name, _)| parent.join(name)))
            .collect()
    }

    /// Returns the files that programs see, with their lengths.
    pub(crate) fn files(&self) -> Vec<(PathBuf, u64)> {
        let state = self.lock_state();
        let file_len = |file_id: u32| state.files[file_id as usize].len;
        let files = state
            .visible_files()
            .map(|(parent, name, file_id)| (parent.join(name), file_len(file_id)));
        let mut sorted: Vec<(PathBuf, u64)> = files.collect();
        sorted.sort();
        sorted
    }

    /// Returns the files that have a durable directory entry at `now`, with their lengths on the
    /// device. Operations that complete later are ignored. `now` must not be before the last
    /// [`SimulatedDisk::start_work`].
    pub(crate) fn device_files(&self, now: u64) -> Vec<(PathBuf, u64)> {
        let state = self.lock_state();
        let mut files = Vec::new();
        for directory in state.directories_at(now / NANOS_PER_MICRO) {
            for (name, file_id) in &directory.durable_entries {
                let len = state.file_at(*file_id, now / NANOS_PER_MICRO).device_len;
                files.push((directory.path.join(name), len));
            }
        }
        files.sort();
        files
    }

    /// Returns the bytes on the device at `now` of the file that `path` durably refers to at that
    /// time. `now` must not be before the last [`SimulatedDisk::start_work`].
    pub(crate) fn read_device_file(&self, path: &Path, now: u64) -> io::Result<Vec<u8>> {
        let state = self.lock_state();
        let file = state
            .file_at(state.find_on_device(path, now / NANOS_PER_MICRO)?, now / NANOS_PER_MICRO);
        let mut bytes = vec![0; file.device_len as usize];
        // `true` reads from the device, bypassing the page cache.
        file.read_at(0, &mut bytes, true);
        Ok(bytes)
    }

    /// Returns how often the disk has reached each rare state.
    pub(crate) fn markers(&self) -> DiskMarkerCounts {
        self.lock_state().markers.clone()
    }

    /// Returns a hash of all operations, their times and the injected faults.
    pub(crate) fn trace_hash(&self) -> u64 {
        self.lock_state().trace_hash
    }
}

#[cfg(test)]
mod tests;
