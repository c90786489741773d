//! A disk in memory that fails like a real one. It has its own time, and a seed decides everything.
//!
//! The simulation calls [`SimulatedDisk::start_work`] before it carries out some storage work, and
//! [`SimulatedDisk::completion_time`] afterwards. Each operation has then taken its time, and the end says when
//! to report the work as done. The work is carried out at once, but a crash undoes all operations
//! that would have ended after it. So a crash can come between any two operations, and in the
//! middle of a store. The work of the two threads overlaps: operations on the same file or
//! directory follow each other in order, and all others run at the same time.
//!
//! A power cut loses only what the rules of [`ScriptDisk`](raft_storage::ScriptDisk) allow. Of the
//! sectors written since the last good sync of a file, any subset survives. Of the changes of names
//! since the last good sync of their directory, any subset survives in which the changes of each
//! name keep their order. Damage to durable data is a fault of its own, and the disk knows where it
//! is.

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

pub(crate) use self::faults::DiskFaults;
pub(crate) use self::markers::{DiskMarker, DiskMarkerCounts};
use self::state::DiskState;
use crate::Random;

/// The disk counts in microseconds. All times of its methods are the world's nanoseconds.
const NANOS_PER_MICRO: u64 = 1000;

/// A simulated disk. Clones share it.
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
        self.state.lock().expect("nothing goes on after a panic inside the disk")
    }

    pub(crate) fn set_faults(&self, faults: DiskFaults) {
        self.lock_state().faults = faults;
    }

    /// Begins operations at `now`. No later crash may have an earlier time.
    pub(crate) fn start_work(&self, now: u64) {
        let mut state = self.lock_state();
        state.prune_undo_log(now / NANOS_PER_MICRO);
        state.now = now / NANOS_PER_MICRO;
        state.has_performed_io = false;
    }

    /// When the operations since the last [`SimulatedDisk::start_work`] are done.
    pub(crate) fn completion_time(&self) -> u64 {
        self.lock_state().now * NANOS_PER_MICRO
    }

    /// Whether there were operations since the last [`SimulatedDisk::start_work`].
    pub(crate) fn has_performed_io(&self) -> bool {
        self.lock_state().has_performed_io
    }

    /// A moment after `now`, at or just before the end of an operation that changes something, if one
    /// is in progress. Crashes at these moments find the most.
    pub(crate) fn pick_crash_time(&self, now: u64, rng: &mut Random) -> Option<u64> {
        let state = self.lock_state();
        let end_times = state.undo_log.iter().map(|entry| entry.end * NANOS_PER_MICRO);
        let mut candidates: Vec<u64> = end_times.filter(|end| *end > now).collect();
        candidates.sort_unstable();
        candidates.dedup();
        Some((rng.pick(&candidates)? - rng.below(2) * NANOS_PER_MICRO).max(now))
    }

    /// No operation that begins before `until` is done before then.
    pub(crate) fn stall_until(&self, until: u64) {
        self.lock_state().stalled_until = until / NANOS_PER_MICRO;
    }

    /// The process ends at `now`. The cache stays, but locks and handles don't.
    pub(crate) fn crash_process(&self, now: u64) {
        self.lock_state().crash_process(now / NANOS_PER_MICRO);
    }

    /// The power fails at `now`, and returns.
    pub(crate) fn lose_power(&self, now: u64) {
        self.lock_state().lose_power(now / NANOS_PER_MICRO);
    }

    /// Whether the file system is read-only until a power cut.
    pub(crate) fn is_read_only(&self) -> bool {
        self.lock_state().read_only
    }

    /// Deletes everything on the disk for good. No process may be using it.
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
        state.read_only = false;
    }

    /// Creates a disk with a copy of all files as programs see them at `now`, all of it durable.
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
            directory.durable = directory.entries.clone();
            directory.pending.clear();
        }
        copy.collect_garbage();
        SimulatedDisk { state: Arc::new(Mutex::new(copy)) }
    }

    /// Replaces all files by those of `copy`. No process may be using the disk.
    pub(crate) fn restore_from(&self, copy: &SimulatedDisk) {
        self.wipe();
        let copy = copy.lock_state().clone();
        let mut state = self.lock_state();
        state.files = copy.files;
        state.free_file_ids = copy.free_file_ids;
        state.directories = copy.directories;
    }

    /// Deletes a file for good. No process may be using the disk.
    pub(crate) fn delete_durably(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock_state();
        let (directory, name) = state.split_path(path)?;
        let directory = &mut state.directories[directory as usize];
        directory.entries.remove(&name).ok_or(io::ErrorKind::NotFound)?;
        directory.durable.remove(&name);
        for change in &mut directory.pending {
            change.retain(|(changed_name, _)| *changed_name != name);
        }
        state.collect_garbage();
        Ok(())
    }

    /// Returns a file that has changes which aren't on the device although nobody was told so, if
    /// there is one. `name_filter` selects the names that count.
    pub(crate) fn find_unsynced_file(&self, name_filter: impl Fn(&str) -> bool) -> Option<PathBuf> {
        let state = self.lock_state();
        let is_dirty = |file: u32| state.files[file as usize].has_dirty_pages();
        let dirty_file =
            state.visible_files().find(|(_, name, file)| name_filter(name) && is_dirty(*file));
        dirty_file.map(|(directory, name, _)| directory.join(name))
    }

    /// Flips a bit on the device at `now`, in the byte at `offset` of the file that has this
    /// name on the device then.
    pub(crate) fn flip_bit(&self, path: &Path, now: u64, offset: u64, bit: u8) -> io::Result<()> {
        let mut state = self.lock_state();
        let file = state.find_on_device(path, now / NANOS_PER_MICRO)?;
        state.flip_bit(file, offset * 8 + u64::from(bit % 8));
        Ok(())
    }

    /// The device loses a range of a file at `now`, in whole sectors, as if it had never been
    /// written. The writes were reported as done.
    pub(crate) fn lose_range(&self, path: &Path, now: u64, range: Range<u64>) -> io::Result<()> {
        let mut state = self.lock_state();
        let file = state.find_on_device(path, now / NANOS_PER_MICRO)?;
        state.lose_range(file, range.start, range.end);
        Ok(())
    }

    /// Writes one page of the next sync of this file to the place of another one.
    pub(crate) fn misdirect_next_sync(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock_state();
        state.misdirect_target = Some(state.find_file(path)?);
        Ok(())
    }

    /// The files that have had a misdirected write since the last call, once for each write. `None` for
    /// one that no longer has a name.
    pub(crate) fn take_misdirected(&self) -> Vec<Option<PathBuf>> {
        let mut state = self.lock_state();
        let files = std::mem::take(&mut state.misdirected_files);
        let name = |file| state.visible_files().find(|(.., linked_file)| *linked_file == file);
        files
            .into_iter()
            .map(|file| name(file).map(|(parent, name, _)| parent.join(name)))
            .collect()
    }

    /// The files as programs see them, with their lengths.
    pub(crate) fn files(&self) -> Vec<(PathBuf, u64)> {
        let state = self.lock_state();
        let file_len = |file: u32| state.files[file as usize].len;
        let files =
            state.visible_files().map(|(parent, name, file)| (parent.join(name), file_len(file)));
        let mut sorted: Vec<(PathBuf, u64)> = files.collect();
        sorted.sort();
        sorted
    }

    /// The files that have a name on the device at `now`, with their lengths. `now` must not
    /// be before the last [`SimulatedDisk::start_work`]. Operations that end later don't count yet.
    pub(crate) fn device_files(&self, now: u64) -> Vec<(PathBuf, u64)> {
        let state = self.lock_state();
        let mut files = Vec::new();
        for directory in state.directories_at(now / NANOS_PER_MICRO) {
            for (name, file) in &directory.durable {
                let len = state.file_at(*file, now / NANOS_PER_MICRO).device_len;
                files.push((directory.path.join(name), len));
            }
        }
        files.sort();
        files
    }

    /// The bytes on the device at `now` of the file that has this name there then. `now` must
    /// not be before the last [`SimulatedDisk::start_work`].
    pub(crate) fn read_device_file(&self, path: &Path, now: u64) -> io::Result<Vec<u8>> {
        let state = self.lock_state();
        let file = state
            .file_at(state.find_on_device(path, now / NANOS_PER_MICRO)?, now / NANOS_PER_MICRO);
        let mut bytes = vec![0; file.device_len as usize];
        file.read_at(0, &mut bytes, true);
        Ok(bytes)
    }

    pub(crate) fn markers(&self) -> DiskMarkerCounts {
        self.lock_state().markers.clone()
    }

    /// A hash of all operations, their times and the faults.
    pub(crate) fn trace_hash(&self) -> u64 {
        self.lock_state().trace_hash
    }
}

#[cfg(test)]
mod tests;
