//! Implements the storage's disk trait for the simulated disk.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::MutexGuard;

use raft_storage::{Access, Disk, DiskFile, Region};

use super::SimulatedDisk;
use super::journal::Undo;
use super::marks::DiskMark;
use super::names::Directory;
use super::state::{Kind, State, failed, full};

/// An open file of a simulated disk.
#[derive(Debug)]
pub(crate) struct SimulatedFile {
    disk: SimulatedDisk,
    file: u32,
    process_generation: u64,
    past_cache: bool,
}

/// A mapping of a file of a simulated disk.
#[derive(Debug)]
pub(crate) struct SimulatedRegion {
    handle: SimulatedFile,
    length: usize,
}

/// The lock on a file of a simulated disk.
#[derive(Debug)]
pub(crate) struct SimulatedLock {
    disk: SimulatedDisk,
    path: PathBuf,
    number: u64,
}

impl SimulatedFile {
    /// Locks the disk's state, if the process that opened the file still runs.
    fn alive(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = Some(self.disk.state())
            .filter(|state| state.process_generation == self.process_generation);
        state.ok_or_else(|| io::Error::other("the process that opened the file has ended"))
    }
}

impl Disk for SimulatedDisk {
    type File = SimulatedFile;
    type Lock = SimulatedLock;

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        let mut missing: Vec<&Path> =
            path.ancestors().filter(|path| state.directory(path).is_err()).collect();
        missing.reverse();
        for path in missing {
            let when = state.operate(Kind::Name, 0, 1)?;
            let directory = state.directories.len() as u32;
            state.directories.push(Directory::new(path.to_owned()));
            state.remember(when, Undo::Directory { directory });
        }
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut state = self.state();
        let at = state.directory(path)?;
        state.operate_in(Kind::Look, at, None)?;
        let mut found: Vec<String> = state.directories[at as usize].names.keys().cloned().collect();
        let inside =
            state.directories.iter().filter(|it| it.exists && it.path.parent() == Some(path));
        let names = inside.filter_map(|inside| inside.path.file_name());
        found.extend(names.map(|name| name.to_string_lossy().into_owned()));
        found.sort();
        Ok(found)
    }

    fn open(&self, path: &Path, access: Access) -> io::Result<SimulatedFile> {
        let mut state = self.state();
        let (directory, name) = state.place(path)?;
        let creates = access == Access::Create;
        let kind = if creates { Kind::Name } else { Kind::Look };
        let found = state.directories[directory as usize].names.get(&name).copied();
        let when = state.operate_in(kind, directory, found)?;
        let file = match found {
            Some(file) if creates => {
                state.resize(file, when, 0);
                file
            }
            Some(file) => file,
            None if creates => {
                if state.has_no_room(1) {
                    return Err(full());
                }
                let file = state.new_file();
                state.change_names(directory, when, vec![(name, Some(file))]);
                file
            }
            None => return Err(io::ErrorKind::NotFound.into()),
        };
        state.files[file as usize].handles += 1;
        let past_cache = access == Access::ReadDevice;
        Ok(SimulatedFile {
            disk: self.clone(),
            file,
            process_generation: state.process_generation,
            past_cache,
        })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        let (directory, old) = state.place(from)?;
        let (other, new) = state.place(to)?;
        let file = state.find(from)?;
        let when = state.operate_in(Kind::Name, directory, Some(file))?;
        if directory == other {
            state.change_names(directory, when, vec![(old, None), (new, Some(file))]);
            return Ok(());
        }
        // A power cut may leave the file with both names, but never with none.
        state.change_names(other, when, vec![(new, Some(file))]);
        state.sync_names(other, when);
        state.change_names(directory, when, vec![(old, None)]);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        let (directory, name) = state.place(path)?;
        let file = state.find(path)?;
        let when = state.operate_in(Kind::Name, directory, Some(file))?;
        state.change_names(directory, when, vec![(name, None)]);
        Ok(())
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        let at = state.directory(path)?;
        let busy = state.directories[at as usize].busy_until;
        let when = state.operate(Kind::Sync, busy, u64::from(at) << 32)?;
        let rate = state.faults.sync_keeps_cache.saturating_add(state.faults.sync_reverts_cache);
        if state.random.hits(rate) {
            state.marks.hit(DiskMark::DirectorySyncFailed);
            state.perhaps_read_only();
            return Err(failed());
        }
        state.sync_names(at, when);
        state.collect();
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<SimulatedLock> {
        let mut state = self.state();
        if state.locked.contains_key(path) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let (directory, name) = state.place(path)?;
        let when = state.operate_in(Kind::Name, directory, None)?;
        if state.find(path).is_err() {
            let file = state.new_file();
            state.change_names(directory, when, vec![(name, Some(file))]);
        }
        state.next_lock += 1;
        let number = state.next_lock;
        state.locked.insert(path.to_owned(), number);
        Ok(SimulatedLock { disk: self.clone(), path: path.to_owned(), number })
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        Ok(self.state().locked.contains_key(path))
    }

    fn free_bytes(&self, _path: &Path) -> io::Result<u64> {
        let mut state = self.state();
        state.operate(Kind::Look, 0, 2)?;
        Ok(state.faults.capacity_bytes.saturating_sub(state.used_bytes()))
    }
}

impl Drop for SimulatedLock {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        if state.locked.get(&self.path) == Some(&self.number) {
            state.locked.remove(&self.path);
        }
    }
}

impl Drop for SimulatedFile {
    fn drop(&mut self) {
        if let Ok(mut state) = self.alive() {
            state.files[self.file as usize].handles -= 1;
        }
    }
}

impl Drop for SimulatedRegion {
    fn drop(&mut self) {
        if let Ok(mut state) = self.handle.alive() {
            state.files[self.handle.file as usize].mapped -= 1;
        }
    }
}

impl DiskFile for SimulatedFile {
    type Region = SimulatedRegion;

    fn length(&self) -> io::Result<u64> {
        let mut state = self.alive()?;
        state.operate_on_file(Kind::Look, self.file)?;
        Ok(state.files[self.file as usize].length)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.alive()?.read(self.file, offset, buffer, self.past_cache)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.alive()?.write(self.file, offset, bytes)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        let mut state = self.alive()?;
        let now = state.files[self.file as usize].length;
        let when = state.operate_on_file(Kind::Name, self.file)?;
        if state.has_no_room(length.saturating_sub(now)) {
            return Err(full());
        }
        if length > now {
            state.resize(self.file, when, length);
        }
        Ok(())
    }

    fn cut(&self, length: u64) -> io::Result<()> {
        let mut state = self.alive()?;
        let file = &state.files[self.file as usize];
        assert!(file.mapped == 0, "a file is cut while it is mapped");
        assert!(length <= file.length, "a file of {} is cut to {length}", file.length);
        let when = state.operate_on_file(Kind::Name, self.file)?;
        state.resize(self.file, when, length);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.alive()?.sync(self.file, 0, u64::MAX / 2)
    }

    fn drop_cache(&self) -> io::Result<()> {
        self.alive()?.drop_cache(self.file)
    }

    fn map(&self, length: usize) -> io::Result<SimulatedRegion> {
        let mut state = self.alive()?;
        state.operate_on_file(Kind::Look, self.file)?;
        let file = &mut state.files[self.file as usize];
        if file.length < length as u64 {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        file.handles += 1;
        file.mapped += 1;
        let handle = SimulatedFile { disk: self.disk.clone(), ..*self };
        Ok(SimulatedRegion { handle, length })
    }
}

impl Region for SimulatedRegion {
    fn store(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        assert!(offset + bytes.len() <= self.length, "{offset} + {}", bytes.len());
        self.handle.write_at(offset as u64, bytes)
    }

    fn sync(&self, offset: usize, length: usize) -> io::Result<()> {
        let (from, to) = (offset as u64, (offset + length) as u64);
        self.handle.alive()?.sync(self.handle.file, from, to)
    }
}
