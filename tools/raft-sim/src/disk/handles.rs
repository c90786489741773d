//! Implements the storage crate's disk, file and memory mapping traits for the simulated disk.
//!
//! Operations call `simulate_io(kind, ready_at, target_id)`, or its variant for a file or
//! directory. That call advances the disk's time, may inject an error, and returns the operation's
//! time *span*. Changes are recorded with their span, so that a crash can undo those that hadn't
//! completed. `target_id` only feeds the trace hash, so its values are arbitrary.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::MutexGuard;

use raft_storage::{AccessMode, Disk, DiskFile, MappedRegion};

use super::SimulatedDisk;
use super::directory::DirState;
use super::file::TO_END_OF_FILE;
use super::markers::DiskMarker;
use super::state::{DiskState, IoKind, io_error, no_space_error};
use super::undo_log::UndoAction;

/// An open file of a simulated disk.
#[derive(Debug)]
pub(crate) struct SimulatedFile {
    disk: SimulatedDisk,
    file_id: u32,
    /// Identifies the process that opened the file.
    process_generation: u64,
    bypass_cache: bool,
}

/// A memory mapping of a simulated file.
#[derive(Debug)]
pub(crate) struct SimulatedRegion {
    handle: SimulatedFile,
    len: usize,
}

/// The lock on a file of a simulated disk.
#[derive(Debug)]
pub(crate) struct SimulatedLock {
    disk: SimulatedDisk,
    path: PathBuf,
    id: u64,
}

impl SimulatedFile {
    /// Locks the disk's state. Fails if the process that opened the file has exited.
    fn lock_state(&self) -> io::Result<MutexGuard<'_, DiskState>> {
        let state = self.disk.lock_state();
        if state.process_generation != self.process_generation {
            return Err(io::Error::other("the process that opened the file has exited"));
        }
        Ok(state)
    }
}

impl Disk for SimulatedDisk {
    type File = SimulatedFile;
    type Lock = SimulatedLock;

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock_state();
        let mut missing_dirs: Vec<&Path> =
            path.ancestors().filter(|path| state.find_directory(path).is_err()).collect();
        missing_dirs.reverse();
        for path in missing_dirs {
            let span = state.simulate_io(IoKind::WriteMetadata, 0, 1)?;
            let dir_id = state.directories.len() as u32;
            state.directories.push(DirState::new(path.to_owned()));
            state.record_undo(span, UndoAction::CreateDir { dir_id });
        }
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut state = self.lock_state();
        let dir_id = state.find_directory(path)?;
        state.simulate_dir_io(IoKind::ReadMetadata, dir_id, None)?;
        let mut listing: Vec<String> =
            state.directories[dir_id as usize].entries.keys().cloned().collect();
        let subdirs =
            state.directories.iter().filter(|dir| dir.exists && dir.path.parent() == Some(path));
        let subdir_names = subdirs.filter_map(|dir| dir.path.file_name());
        listing.extend(subdir_names.map(|name| name.to_string_lossy().into_owned()));
        listing.sort();
        Ok(listing)
    }

    fn open(&self, path: &Path, access: AccessMode) -> io::Result<SimulatedFile> {
        let mut state = self.lock_state();
        let (dir_id, name) = state.split_path(path)?;
        let is_create = access == AccessMode::Create;
        let kind = if is_create { IoKind::WriteMetadata } else { IoKind::ReadMetadata };
        let existing = state.directories[dir_id as usize].entries.get(&name).copied();
        let span = state.simulate_dir_io(kind, dir_id, existing)?;
        let file_id = match existing {
            Some(file_id) if is_create => {
                state.resize(file_id, span, 0);
                file_id
            }
            Some(file_id) => file_id,
            None if is_create => {
                if state.is_out_of_space(1) {
                    return Err(no_space_error());
                }
                let file_id = state.allocate_file();
                state.change_entries(dir_id, span, vec![(name, Some(file_id))]);
                file_id
            }
            None => return Err(io::ErrorKind::NotFound.into()),
        };
        state.files[file_id as usize].handle_count += 1;
        let bypass_cache = access == AccessMode::ReadDirect;
        Ok(SimulatedFile {
            disk: self.clone(),
            file_id,
            process_generation: state.process_generation,
            bypass_cache,
        })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.lock_state();
        let (source_dir_id, old_name) = state.split_path(from)?;
        let (target_dir_id, new_name) = state.split_path(to)?;
        let file_id = state.find_file(from)?;
        let span = state.simulate_dir_io(IoKind::WriteMetadata, source_dir_id, Some(file_id))?;
        if source_dir_id == target_dir_id {
            state.change_entries(
                source_dir_id,
                span,
                vec![(old_name, None), (new_name, Some(file_id))],
            );
            return Ok(());
        }
        // A power loss may leave the file with both names, but never with neither.
        state.change_entries(target_dir_id, span, vec![(new_name, Some(file_id))]);
        state.sync_entries(target_dir_id, span);
        state.change_entries(source_dir_id, span, vec![(old_name, None)]);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock_state();
        let (dir_id, name) = state.split_path(path)?;
        let file_id = state.find_file(path)?;
        let span = state.simulate_dir_io(IoKind::WriteMetadata, dir_id, Some(file_id))?;
        state.change_entries(dir_id, span, vec![(name, None)]);
        Ok(())
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock_state();
        let dir_id = state.find_directory(path)?;
        let busy_until = state.directories[dir_id as usize].busy_until;
        let span = state.simulate_io(IoKind::Sync, busy_until, u64::from(dir_id) << 32)?;
        let error_ppm = state
            .faults
            .sync_error_keeps_cache_ppm
            .saturating_add(state.faults.sync_error_reverts_cache_ppm);
        if state.rng.per_million(error_ppm) {
            state.markers.hit(DiskMarker::DirectorySyncFailed);
            state.maybe_become_read_only();
            return Err(io_error());
        }
        state.sync_entries(dir_id, span);
        state.collect_garbage();
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<SimulatedLock> {
        let mut state = self.lock_state();
        if state.locks.contains_key(path) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let (dir_id, name) = state.split_path(path)?;
        let span = state.simulate_dir_io(IoKind::WriteMetadata, dir_id, None)?;
        if state.find_file(path).is_err() {
            let file_id = state.allocate_file();
            state.change_entries(dir_id, span, vec![(name, Some(file_id))]);
        }
        state.last_lock_id += 1;
        let id = state.last_lock_id;
        state.locks.insert(path.to_owned(), id);
        Ok(SimulatedLock { disk: self.clone(), path: path.to_owned(), id })
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        Ok(self.lock_state().locks.contains_key(path))
    }

    fn free_bytes(&self, _path: &Path) -> io::Result<u64> {
        let mut state = self.lock_state();
        state.simulate_io(IoKind::ReadMetadata, 0, 2)?;
        Ok(state.faults.capacity_bytes.saturating_sub(state.used_bytes()))
    }
}

impl Drop for SimulatedLock {
    fn drop(&mut self) {
        let mut state = self.disk.lock_state();
        if state.locks.get(&self.path) == Some(&self.id) {
            state.locks.remove(&self.path);
        }
    }
}

impl Drop for SimulatedFile {
    fn drop(&mut self) {
        if let Ok(mut state) = self.lock_state() {
            state.files[self.file_id as usize].handle_count -= 1;
        }
    }
}

impl Drop for SimulatedRegion {
    fn drop(&mut self) {
        if let Ok(mut state) = self.handle.lock_state() {
            state.files[self.handle.file_id as usize].map_count -= 1;
        }
    }
}

impl DiskFile for SimulatedFile {
    type Region = SimulatedRegion;

    fn length(&self) -> io::Result<u64> {
        let mut state = self.lock_state()?;
        state.simulate_file_io(IoKind::ReadMetadata, self.file_id)?;
        Ok(state.files[self.file_id as usize].len)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.lock_state()?.read(self.file_id, offset, buffer, self.bypass_cache)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.lock_state()?.write(self.file_id, offset, bytes)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let mut state = self.lock_state()?;
        let current_len = state.files[self.file_id as usize].len;
        let span = state.simulate_file_io(IoKind::WriteMetadata, self.file_id)?;
        if state.is_out_of_space(len.saturating_sub(current_len)) {
            return Err(no_space_error());
        }
        if len > current_len {
            state.resize(self.file_id, span, len);
        }
        Ok(())
    }

    fn cut(&self, len: u64) -> io::Result<()> {
        let mut state = self.lock_state()?;
        let file = &state.files[self.file_id as usize];
        assert!(file.map_count == 0, "a file was truncated while it was mapped");
        assert!(len <= file.len, "cannot truncate a file of {} bytes to {len} bytes", file.len);
        let span = state.simulate_file_io(IoKind::WriteMetadata, self.file_id)?;
        state.resize(self.file_id, span, len);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.lock_state()?.sync(self.file_id, 0, TO_END_OF_FILE)
    }

    fn drop_cache(&self) -> io::Result<()> {
        self.lock_state()?.drop_cache(self.file_id)
    }

    fn map(&self, len: usize) -> io::Result<SimulatedRegion> {
        let mut state = self.lock_state()?;
        state.simulate_file_io(IoKind::ReadMetadata, self.file_id)?;
        let file = &mut state.files[self.file_id as usize];
        if file.len < len as u64 {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        file.handle_count += 1;
        file.map_count += 1;
        let handle = SimulatedFile { disk: self.disk.clone(), ..*self };
        Ok(SimulatedRegion { handle, len })
    }

    fn is_reusable(&self) -> io::Result<bool> {
        Ok(true)
    }
}

impl MappedRegion for SimulatedRegion {
    fn store(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        assert!(offset + bytes.len() <= self.len, "{offset} + {}", bytes.len());
        self.handle.write_at(offset as u64, bytes)
    }

    fn sync(&mut self, offset: usize, len: usize) -> io::Result<()> {
        let (start, end) = (offset as u64, (offset + len) as u64);
        self.handle.lock_state()?.sync(self.handle.file_id, start, end)
    }
}
