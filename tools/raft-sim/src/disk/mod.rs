//! A disk in memory that fails like a real one. It has its own time, and a seed decides everything.
//!
//! The simulation calls [`SimulatedDisk::begin`] before it carries out some storage work, and
//! [`SimulatedDisk::end`] afterwards. Each operation has then taken its time, and the end says when
//! to report the work as done. The work is carried out at once, but a crash undoes all operations
//! that would have ended after it. So a crash can come between any two operations, and in the
//! middle of a store. The work of the two threads overlaps: operations on the same file or
//! directory follow each other in order, and all others run at the same time.
//!
//! A power cut loses only what the rules of [`Disk`](raft_storage::Disk) allow. Of the
//! sectors written since the last good sync of a file, any subset survives. Of the changes of names
//! since the last good sync of their directory, any subset survives in which the changes of each
//! name keep their order. Damage to durable data is a fault of its own, and the disk knows where it
//! is.

mod content;
mod crash;
mod damage;
mod faults;
mod file;
mod handles;
mod journal;
mod marks;
mod names;
mod state;

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

pub(crate) use self::faults::DiskFaults;
pub(crate) use self::marks::{DiskMark, DiskMarks};
use self::state::State;
use crate::Random;

/// The disk counts in microseconds. All times of its methods are the world's nanoseconds.
const MICROSECOND: u64 = 1000;

/// A simulated disk. Clones share it.
#[derive(Clone)]
pub(crate) struct SimulatedDisk {
    state: Arc<Mutex<State>>,
}

impl fmt::Debug for SimulatedDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimulatedDisk")
    }
}

impl SimulatedDisk {
    pub(crate) fn new(seed: u64, faults: DiskFaults) -> SimulatedDisk {
        SimulatedDisk { state: Arc::new(Mutex::new(State::new(seed, faults))) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing goes on after a panic inside the disk")
    }

    pub(crate) fn set_faults(&self, faults: DiskFaults) {
        self.state().faults = faults;
    }

    /// Begins operations at `now`. No later crash may have an earlier time.
    pub(crate) fn begin(&self, now: u64) {
        let mut state = self.state();
        state.settle(now / MICROSECOND);
        state.now = now / MICROSECOND;
        state.used = false;
    }

    /// When the operations since the last [`SimulatedDisk::begin`] are done.
    pub(crate) fn end(&self) -> u64 {
        self.state().now * MICROSECOND
    }

    /// Whether there were operations since the last [`SimulatedDisk::begin`].
    pub(crate) fn is_used(&self) -> bool {
        self.state().used
    }

    /// A moment after `now`, at or just before the end of an operation that changes something, if one
    /// is in progress. Crashes at these moments find the most.
    pub(crate) fn moment_after(&self, now: u64, random: &mut Random) -> Option<u64> {
        let state = self.state();
        let ends = state.journal.iter().map(|entry| entry.end * MICROSECOND);
        let mut moments: Vec<u64> = ends.filter(|end| *end > now).collect();
        moments.sort_unstable();
        moments.dedup();
        Some((random.pick(&moments)? - random.below(2) * MICROSECOND).max(now))
    }

    /// No operation that begins before `until` is done before then.
    pub(crate) fn stall_until(&self, until: u64) {
        self.state().frozen_until = until / MICROSECOND;
    }

    /// The process ends at `now`. The cache stays, but locks and handles don't.
    pub(crate) fn process_crash(&self, now: u64) {
        self.state().process_crash(now / MICROSECOND);
    }

    /// The power fails at `now`, and returns.
    pub(crate) fn power_cut(&self, now: u64) {
        self.state().power_cut(now / MICROSECOND);
    }

    /// Whether the file system is read-only until a power cut.
    pub(crate) fn is_read_only(&self) -> bool {
        self.state().read_only
    }

    /// Deletes everything on the disk for good. No process may be using it.
    pub(crate) fn wipe(&self) {
        let mut state = self.state();
        let fresh = State::new(0, state.faults.clone());
        state.process_generation += 1;
        state.files = fresh.files;
        state.free_files = fresh.free_files;
        state.directories = fresh.directories;
        state.journal.clear();
        state.locked.clear();
        state.misdirected.clear();
        state.misdirect_next = None;
        state.read_only = false;
    }

    /// Creates a disk with a copy of all files as programs see them at `now`, all of it durable.
    pub(crate) fn clone_files(&self, now: u64, seed: u64) -> SimulatedDisk {
        let mut copy = self.state().clone();
        copy.process_crash(now / MICROSECOND);
        copy.random = Random::of_disk(seed);
        copy.marks = DiskMarks::default();
        copy.trace = seed;
        copy.misdirected.clear();
        for file in &mut copy.files {
            let (length, mut pages) = (file.length, std::mem::take(&mut file.pages));
            for page in &mut pages {
                let seen = *page.seen();
                *page = file::Page { device: Some(Box::new(seen)), ..file::Page::default() };
            }
            *file = file::FileState { pages, length, device_length: length, ..Default::default() };
        }
        for directory in &mut copy.directories {
            directory.durable = directory.names.clone();
            directory.pending.clear();
        }
        copy.collect();
        SimulatedDisk { state: Arc::new(Mutex::new(copy)) }
    }

    /// Replaces all files by those of `copy`. No process may be using the disk.
    pub(crate) fn put_back(&self, copy: &SimulatedDisk) {
        self.wipe();
        let copy = copy.state().clone();
        let mut state = self.state();
        state.files = copy.files;
        state.free_files = copy.free_files;
        state.directories = copy.directories;
    }

    /// Deletes a file for good. No process may be using the disk.
    pub(crate) fn vanish(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        let (directory, name) = state.place(path)?;
        let directory = &mut state.directories[directory as usize];
        directory.names.remove(&name).ok_or(io::ErrorKind::NotFound)?;
        directory.durable.remove(&name);
        for change in &mut directory.pending {
            change.retain(|(changed, _)| *changed != name);
        }
        state.collect();
        Ok(())
    }

    /// Returns a file that has changes which aren't on the device although nobody was told so, if
    /// there is one. `is_meant` selects the names that count.
    pub(crate) fn unsynced(&self, is_meant: impl Fn(&str) -> bool) -> Option<PathBuf> {
        let state = self.state();
        let is_dirty = |file: u32| state.files[file as usize].has_dirty_pages();
        let found = state.named().find(|(_, name, file)| is_meant(name) && is_dirty(*file));
        found.map(|(directory, name, _)| directory.join(name))
    }

    /// Flips a bit on the device at `now`, in the byte at `offset` of the file that has this
    /// name on the device then.
    pub(crate) fn rot(&self, path: &Path, now: u64, offset: u64, bit: u8) -> io::Result<()> {
        let mut state = self.state();
        let file = state.find_on_device(path, now / MICROSECOND)?;
        state.rot(file, offset * 8 + u64::from(bit % 8));
        Ok(())
    }

    /// The device loses a range of a file at `now`, in whole sectors, as if it had never been
    /// written. The writes were reported as done.
    pub(crate) fn lose_written(&self, path: &Path, now: u64, range: Range<u64>) -> io::Result<()> {
        let mut state = self.state();
        let file = state.find_on_device(path, now / MICROSECOND)?;
        state.lose_written(file, range.start, range.end);
        Ok(())
    }

    /// Writes one page of the next sync of this file to the place of another one.
    pub(crate) fn misdirect_next(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.misdirect_next = Some(state.find(path)?);
        Ok(())
    }

    /// The files that have had a misdirected write since the last call, once for each write. `None` for
    /// one that no longer has a name.
    pub(crate) fn take_misdirected(&self) -> Vec<Option<PathBuf>> {
        let mut state = self.state();
        let files = std::mem::take(&mut state.misdirected);
        let name = |file| state.named().find(|(.., named)| *named == file);
        files.into_iter().map(|file| name(file).map(|(above, name, _)| above.join(name))).collect()
    }

    /// The files as programs see them, with their lengths.
    pub(crate) fn files(&self) -> Vec<(PathBuf, u64)> {
        let state = self.state();
        let length = |file: u32| state.files[file as usize].length;
        let files = state.named().map(|(above, name, file)| (above.join(name), length(file)));
        let mut found: Vec<(PathBuf, u64)> = files.collect();
        found.sort();
        found
    }

    /// The files that have a name on the device at `now`, with their lengths. `now` must not
    /// be before the last [`SimulatedDisk::begin`]. Operations that end later don't count yet.
    pub(crate) fn device_files(&self, now: u64) -> Vec<(PathBuf, u64)> {
        let state = self.state();
        let mut found = Vec::new();
        for directory in state.directories_at(now / MICROSECOND) {
            for (name, file) in &directory.durable {
                let length = state.file_at(*file, now / MICROSECOND).device_length;
                found.push((directory.path.join(name), length));
            }
        }
        found.sort();
        found
    }

    /// The bytes on the device at `now` of the file that has this name there then. `now` must
    /// not be before the last [`SimulatedDisk::begin`].
    pub(crate) fn device_at(&self, path: &Path, now: u64) -> io::Result<Vec<u8>> {
        let state = self.state();
        let then = state.file_at(state.find_on_device(path, now / MICROSECOND)?, now / MICROSECOND);
        let mut bytes = vec![0; then.device_length as usize];
        then.load(0, &mut bytes, true);
        Ok(bytes)
    }

    pub(crate) fn marks(&self) -> DiskMarks {
        self.state().marks.clone()
    }

    /// A hash of all operations, their times and the faults.
    pub(crate) fn trace(&self) -> u64 {
        self.state().trace
    }
}

#[cfg(test)]
mod tests;
