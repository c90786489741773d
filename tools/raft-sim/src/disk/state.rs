//! The complete state of one disk, and the duration of its operations.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::{Path, PathBuf};

use raft_model::SplitMix64;

use super::faults::DiskFaults;
use super::file::{FileState, PAGE};
use super::journal::{Entry, Undo};
use super::marks::{DiskMark, DiskMarks};
use super::names::{Change, Directory, apply, files_of};
use crate::Random;

/// The kinds of operations that differ in duration and faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Read,
    Write,
    Sync,
    /// Reads names or lengths.
    Look,
    /// Changes names or lengths.
    Name,
}

/// When an operation runs.
#[derive(Clone, Copy, Debug)]
pub(super) struct When {
    pub(super) start: u64,
    pub(super) end: u64,
}

#[derive(Clone, Debug)]
pub(super) struct State {
    pub(super) faults: DiskFaults,
    pub(super) random: Random,
    pub(super) marks: DiskMarks,
    pub(super) files: Vec<FileState>,
    pub(super) free_files: Vec<u32>,
    pub(super) directories: Vec<Directory>,
    /// Who holds the lock on each file, by a unique number.
    pub(super) locked: BTreeMap<PathBuf, u64>,
    pub(super) journal: VecDeque<Entry>,
    /// Counts the processes. Handles of earlier ones are invalid.
    pub(super) process_generation: u64,
    pub(super) next_lock: u64,
    /// The time up to which the present work has come.
    pub(super) now: u64,
    /// Whether the present work has done anything.
    pub(super) used: bool,
    pub(super) frozen_until: u64,
    pub(super) read_only: bool,
    pub(super) misdirect_next: Option<u32>,
    /// The files that have had a misdirected write, once for each.
    pub(super) misdirected: Vec<u32>,
    pub(super) trace: u64,
}

const EIO: i32 = 5;
const ENOSPC: i32 = 28;
const EROFS: i32 = 30;

pub(super) fn failed() -> io::Error {
    io::Error::from_raw_os_error(EIO)
}

pub(super) fn full() -> io::Error {
    io::Error::from_raw_os_error(ENOSPC)
}

impl State {
    pub(super) fn new(seed: u64, faults: DiskFaults) -> State {
        State {
            faults,
            random: Random::of_disk(seed),
            marks: DiskMarks::default(),
            files: Vec::new(),
            free_files: Vec::new(),
            directories: vec![Directory::new(PathBuf::from("/"))],
            locked: BTreeMap::new(),
            journal: VecDeque::new(),
            process_generation: 0,
            next_lock: 0,
            now: 0,
            used: false,
            frozen_until: 0,
            read_only: false,
            misdirect_next: None,
            misdirected: Vec::new(),
            trace: seed,
        }
    }

    /// Drops the undo information of operations that are done at `now`.
    pub(super) fn settle(&mut self, now: u64) {
        while self.journal.front().is_some_and(|entry| entry.end <= now) {
            self.journal.pop_front();
        }
    }

    /// A file as it is at `now`, without operations that end later.
    pub(super) fn file_at(&self, file: u32, now: u64) -> FileState {
        let place = file as usize;
        let mut files = vec![FileState::default(); place + 1];
        files[place] = self.files[place].clone();
        let is_later = |entry: &&Entry| entry.end > now && entry.undo.file() == Some(file);
        for entry in self.journal.iter().rev().filter(is_later) {
            entry.undo.clone().undo(&mut files, &mut [], 0);
        }
        files.swap_remove(place)
    }

    /// The directories as they are at `now`, without operations that end later.
    pub(super) fn directories_at(&self, now: u64) -> Vec<Directory> {
        let mut directories = self.directories.clone();
        let is_later = |entry: &&Entry| entry.end > now && entry.undo.file().is_none();
        for entry in self.journal.iter().rev().filter(is_later) {
            entry.undo.clone().undo(&mut [], &mut directories, 0);
        }
        directories.retain(|directory| directory.exists);
        directories
    }

    /// The file that has this path on the device at `now`.
    pub(super) fn find_on_device(&self, path: &Path, now: u64) -> io::Result<u32> {
        let name = path.file_name().and_then(|name| name.to_str());
        let above = self.directories_at(now);
        let above = above.iter().find(|above| path.parent() == Some(above.path.as_path()));
        let found = above.zip(name).and_then(|(above, name)| above.durable.get(name).copied());
        found.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Lets the time of an operation pass. It can't begin before `ready_at`. An error is a fault of
    /// the disk.
    pub(super) fn operate(&mut self, kind: Kind, ready_at: u64, object: u64) -> io::Result<When> {
        self.used = true;
        if ready_at > self.now {
            self.marks.hit(DiskMark::Waited);
        }
        let start = self.now.max(ready_at);
        let ((least_us, most_us), fault) = match kind {
            Kind::Read => ((1, 80), self.faults.read_error),
            Kind::Write => ((1, 3), self.faults.write_error),
            Kind::Sync => (self.faults.sync_us, 0),
            Kind::Look | Kind::Name => ((1, 20), self.faults.name_error),
        };
        let mut took = self.random.between(least_us, most_us);
        if self.random.hits(self.faults.stall) {
            took += self.random.between(100_000, self.faults.longest_stall_us);
            self.marks.hit(DiskMark::Stalled);
        }
        let end = start.max(self.frozen_until) + took;
        self.now = end;
        self.note(kind as u64 ^ object << 8);
        self.note(end);
        if self.read_only && !matches!(kind, Kind::Read | Kind::Look) {
            return Err(io::Error::from_raw_os_error(EROFS));
        }
        if self.random.hits(fault) {
            self.marks.hit(match kind {
                Kind::Read => DiskMark::ReadFailed,
                Kind::Write => DiskMark::WriteFailed,
                _ => DiskMark::NameFailed,
            });
            // A file system that never overwrites in place can run out of space at any write.
            let is_full = matches!(kind, Kind::Write) && self.random.coin();
            return Err(if is_full { full() } else { failed() });
        }
        Ok(When { start, end })
    }

    /// The same for an operation on a file, which waits for the earlier ones on that file.
    pub(super) fn operate_on_file(&mut self, kind: Kind, file: u32) -> io::Result<When> {
        self.operate(kind, self.files[file as usize].busy_until, u64::from(file))
    }

    /// The same for an operation on the directory `at`, and on one of its files if there is one.
    pub(super) fn operate_in(
        &mut self,
        kind: Kind,
        at: u32,
        file: Option<u32>,
    ) -> io::Result<When> {
        let busy = file.map_or(0, |file| self.files[file as usize].busy_until);
        self.operate(kind, busy.max(self.directories[at as usize].busy_until), u64::from(at))
    }

    /// Adds a number to the hash of everything that happened.
    pub(super) fn note(&mut self, number: u64) {
        let mixed = (self.trace ^ number).wrapping_mul(SplitMix64::GAMMA);
        self.trace = mixed ^ (mixed >> 29);
    }

    pub(super) fn remember(&mut self, when: When, undo: Undo) {
        if let Some(file) = undo.file() {
            self.files[file as usize].busy_until = when.end;
        }
        self.journal.push_back(Entry { start: when.start, end: when.end, undo });
    }

    pub(super) fn directory(&self, path: &Path) -> io::Result<u32> {
        let found = self.directories.iter().position(|known| known.exists && known.path == path);
        found.map(|at| at as u32).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Splits a path into its directory and the name.
    pub(super) fn place(&self, path: &Path) -> io::Result<(u32, String)> {
        let above = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
        Ok((self.directory(above)?, name.to_string_lossy().into_owned()))
    }

    /// The file that has this path for programs.
    pub(super) fn find(&self, path: &Path) -> io::Result<u32> {
        let (directory, name) = self.place(path)?;
        let found = self.directories[directory as usize].names.get(&name).copied();
        found.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Changes several names of a directory in one step.
    pub(super) fn change_names(&mut self, directory: u32, when: When, change: Change) {
        let place = &mut self.directories[directory as usize];
        place.busy_until = when.end;
        let before = place.change(change);
        self.remember(when, Undo::Named { directory, before });
    }

    /// Makes the names of the directory `at` durable.
    pub(super) fn sync_names(&mut self, at: u32, when: When) {
        let directory = &mut self.directories[at as usize];
        directory.busy_until = when.end;
        if !directory.pending.is_empty() {
            let durable = directory.durable.clone();
            let pending = std::mem::take(&mut directory.pending);
            pending.iter().for_each(|change| apply(&mut directory.durable, change));
            self.remember(when, Undo::NamesSynced { directory: at, durable, pending });
        }
    }

    pub(super) fn new_file(&mut self) -> u32 {
        let file = self.free_files.pop().unwrap_or_else(|| {
            self.files.push(FileState::default());
            self.files.len() as u32 - 1
        });
        self.files[file as usize] = FileState::default();
        file
    }

    /// Frees the files that have no name and no handle, and that no crash can bring back.
    pub(super) fn collect(&mut self) {
        let mut needed: Vec<bool> = self.files.iter().map(|file| file.handles > 0).collect();
        let mut need = |file: &u32| needed[*file as usize] = true;
        for directory in &self.directories {
            let named = directory.names.values().chain(directory.durable.values());
            named.chain(directory.pending.iter().flat_map(files_of)).for_each(&mut need);
        }
        for entry in &self.journal {
            match &entry.undo {
                Undo::Named { before, .. } => files_of(before).for_each(&mut need),
                Undo::NamesSynced { durable, pending, .. } => {
                    pending.iter().flat_map(files_of).chain(durable.values()).for_each(&mut need);
                }
                other => other.file().iter().for_each(&mut need),
            }
        }
        self.free_files.iter().for_each(need);
        for (file, needed) in needed.into_iter().enumerate() {
            if !needed {
                self.files[file] = FileState::default();
                self.free_files.push(file as u32);
            }
        }
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.length.next_multiple_of(PAGE as u64)).sum()
    }

    /// Whether there is no space for this many more bytes.
    pub(super) fn has_no_room(&mut self, more: u64) -> bool {
        if self.faults.capacity_bytes < u64::MAX {
            self.collect();
        }
        let no_room = self.random.hits(self.faults.no_space)
            || self.used_bytes().saturating_add(more) > self.faults.capacity_bytes;
        if no_room {
            self.marks.hit(DiskMark::NoSpace);
        }
        no_room
    }

    /// The files that programs see, each with its directory and name.
    pub(super) fn named(&self) -> impl Iterator<Item = (&Path, &str, u32)> {
        let directories = self.directories.iter().filter(|directory| directory.exists);
        directories.flat_map(|it| it.names.iter().map(|(name, file)| (&*it.path, &**name, *file)))
    }
}
