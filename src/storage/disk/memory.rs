//! An in-memory `Disk`, for a node that persists nothing across restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::{AccessMode, Disk, DiskFile, FileStatus, Inode, MappedRegion};

/// An in-memory file system. Clones share its contents, which are freed when the last clone is
/// dropped.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk {
    namespace: Arc<Mutex<Namespace>>,
}

#[derive(Debug, Default)]
struct Namespace {
    files: BTreeMap<PathBuf, MemoryFile>,
    directories: BTreeSet<PathBuf>,
    locked_paths: BTreeSet<PathBuf>,
}

#[derive(Clone, Debug, Default)]
pub struct MemoryFile {
    bytes: Arc<Mutex<Vec<u8>>>,
}

#[derive(Debug)]
pub struct MemoryRegion {
    file: MemoryFile,
    length: usize,
}

/// The lock on a file in memory. Dropping it releases the lock.
#[derive(Debug)]
pub struct MemoryLock {
    disk: MemoryDisk,
    path: PathBuf,
}

impl MemoryDisk {
    fn namespace(&self) -> MutexGuard<'_, Namespace> {
        self.namespace.lock().expect("the namespace lock isn't poisoned")
    }
}

impl Disk for MemoryDisk {
    type File = MemoryFile;
    type Lock = MemoryLock;

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.namespace().directories.extend(path.ancestors().map(Path::to_owned));
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let namespace = self.namespace();
        if !namespace.directories.contains(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let paths = namespace.files.keys().chain(&namespace.directories);
        let mut children: Vec<String> = paths
            .filter(|child| child.parent() == Some(path))
            .filter_map(|child| Some(child.file_name()?.to_string_lossy().into_owned()))
            .collect();
        children.sort();
        Ok(children)
    }

    fn open(&self, path: &Path, access: AccessMode) -> io::Result<MemoryFile> {
        let mut namespace = self.namespace();
        match access {
            AccessMode::Create => {
                let file = MemoryFile::default();
                namespace.files.insert(path.to_owned(), file.clone());
                Ok(file)
            }
            AccessMode::Read | AccessMode::ReadDirect | AccessMode::Scrub | AccessMode::Write => {
                namespace.files.get(path).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
            }
        }
    }

    fn status(&self, path: &Path) -> io::Result<FileStatus> {
        let file = self.open(path, AccessMode::Read)?;
        let inode = Inode { device: 0, number: Arc::as_ptr(&file.bytes).addr() as u64 };
        Ok(FileStatus { bytes: file.length()?, inode })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut namespace = self.namespace();
        let file = namespace.files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        namespace.files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        match self.namespace().files.remove(path) {
            Some(_) => Ok(()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn sync_directory(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<MemoryLock> {
        let mut namespace = self.namespace();
        if !namespace.locked_paths.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        namespace.files.entry(path.to_owned()).or_default();
        Ok(MemoryLock { disk: self.clone(), path: path.to_owned() })
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        Ok(self.namespace().locked_paths.contains(path))
    }

    fn free_bytes(&self, _path: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }
}

impl Drop for MemoryLock {
    fn drop(&mut self) {
        self.disk.namespace().locked_paths.remove(&self.path);
    }
}

impl MemoryFile {
    fn bytes(&self) -> MutexGuard<'_, Vec<u8>> {
        self.bytes.lock().expect("the file lock isn't poisoned")
    }
}

impl DiskFile for MemoryFile {
    type Region = MemoryRegion;

    fn length(&self) -> io::Result<u64> {
        Ok(self.bytes().len() as u64)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let bytes = self.bytes();
        let source = usize::try_from(offset).ok().and_then(|start| {
            let end = start.checked_add(buffer.len())?;
            bytes.get(start..end)
        });
        match source {
            Some(source) => buffer.copy_from_slice(source),
            None => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let start = usize::try_from(offset).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let end = start.checked_add(bytes.len()).ok_or(io::ErrorKind::FileTooLarge)?;
        let mut file = self.bytes();
        if file.len() < end {
            file.resize(end, 0);
        }
        file[start..end].copy_from_slice(bytes);
        Ok(())
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        let length = usize::try_from(length).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let mut bytes = self.bytes();
        if bytes.is_empty() {
            // The OS commits the pages of a zeroed allocation lazily, on first write.
            *bytes = vec![0; length];
        } else if bytes.len() < length {
            bytes.resize(length, 0);
        }
        Ok(())
    }

    fn cut(&self, length: u64) -> io::Result<()> {
        let length = usize::try_from(length).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let mut bytes = self.bytes();
        bytes.truncate(length);
        bytes.shrink_to_fit();
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn drop_cache(&self) -> io::Result<()> {
        Ok(())
    }

    fn map(&self, length: usize) -> io::Result<MemoryRegion> {
        if self.bytes().len() < length {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        Ok(MemoryRegion { file: self.clone(), length })
    }
}

impl MappedRegion for MemoryRegion {
    fn store(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        let end = offset.checked_add(bytes.len()).expect("the end offset doesn't overflow");
        assert!(end <= self.length, "{offset}..{end} of {}", self.length);
        self.file.bytes()[offset..end].copy_from_slice(bytes);
        Ok(())
    }

    fn sync(&mut self, _offset: usize, _length: usize) -> io::Result<()> {
        Ok(())
    }
}
