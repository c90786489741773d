//! The `Disk` implementation for the host's file system.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use rustix::fs::{Advice, OFlags};

use super::direct::DirectReader;
use super::ignore_not_found;
use super::mapping::FileMapping;
use super::sync::{sync_all, sync_data};
use crate::{AccessMode, Disk, DiskFile, IoCause, NoFreeInodesError, preallocate};

/// The host's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

#[derive(Debug)]
pub struct RealFile {
    file: File,
    /// Set if the file was opened with `O_DIRECT`.
    direct: Option<Mutex<DirectReader>>,
}

/// The lock on a file. Dropping it releases the lock.
#[derive(Debug)]
pub struct RealLock {
    _file: File,
}

/// Locking is retried, because a process that only checks whether a directory is in use holds the
/// lock briefly, which shouldn't make startup fail.
const LOCK_ATTEMPTS: u32 = 20;

const LOCK_RETRY_DELAY: Duration = Duration::from_millis(10);

impl Disk for RealDisk {
    type File = RealFile;
    type Lock = RealLock;

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        if is_directory(path)? {
            return Ok(());
        }
        let parent = match path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        self.create_directory(parent)?;
        match fs::create_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && is_directory(path)? => {}
            other => other.map_err(|error| explain_creation_error(path, error))?,
        }
        // Otherwise a power loss could lose the directory, including the files synced in it.
        self.sync_directory(parent)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(path)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    fn open(&self, path: &Path, access: AccessMode) -> io::Result<RealFile> {
        let mut options = OpenOptions::new();
        options.read(true);
        match access {
            AccessMode::Read => {}
            AccessMode::ReadDirect => {
                let flags = OFlags::DIRECT.bits().cast_signed();
                match options.clone().custom_flags(flags).open(path) {
                    Ok(file) => {
                        return Ok(RealFile {
                            direct: Some(DirectReader::new(&file)?.into()),
                            file,
                        });
                    }
                    // Not every file system supports `O_DIRECT`. In that case, dropping the page
                    // cache has to suffice.
                    Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
                    Err(error) => return Err(error),
                }
            }
            AccessMode::Write => {
                options.write(true);
            }
            AccessMode::Create => {
                options.write(true).create(true).truncate(true).mode(0o640);
            }
        }
        let file = options.open(path).map_err(|error| explain_creation_error(path, error))?;
        Ok(RealFile { file, direct: None })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn hard_link(&self, original: &Path, link: &Path) -> io::Result<()> {
        fs::hard_link(original, link)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        sync_all(&File::open(path)?)
    }

    fn lock(&self, path: &Path) -> io::Result<RealLock> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .map_err(|error| explain_creation_error(path, error))?;
        for _ in 1..LOCK_ATTEMPTS {
            match file.try_lock() {
                Ok(()) => return Ok(RealLock { _file: file }),
                Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_RETRY_DELAY),
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
        file.try_lock()?;
        Ok(RealLock { _file: file })
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        let file = match File::open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            Err(error) => return Err(error),
        };
        for _ in 0..LOCK_ATTEMPTS {
            match file.try_lock_shared() {
                Ok(()) => return Ok(false),
                Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_RETRY_DELAY),
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
        Ok(true)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let stats = rustix::fs::statvfs(path)?;
        // Not `f_bfree`, which includes the blocks that are reserved for root.
        Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
    }
}

impl DiskFile for RealFile {
    type Region = FileMapping;

    fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        match &self.direct {
            Some(reader) => {
                reader.lock().expect("reads don't panic").read_at(&self.file, offset, buffer)
            }
            None => self.file.read_exact_at(buffer, offset),
        }
    }

    fn read_ahead(&self) {
        if let Some(reader) = &self.direct {
            reader.lock().expect("reads don't panic").start_read_ahead(&self.file);
        }
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        preallocate(&self.file, length)
    }

    fn cut(&self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn sync(&self) -> io::Result<()> {
        sync_data(&self.file)
    }

    fn drop_cache(&self) -> io::Result<()> {
        rustix::fs::fadvise(&self.file, 0, None, Advice::DontNeed)?;
        Ok(())
    }

    fn map(&self, length: usize) -> io::Result<FileMapping> {
        FileMapping::new(self.file.try_clone()?, length)
    }
}

/// Unlike `Path::is_dir`, this doesn't mistake a failed disk for a missing directory.
fn is_directory(path: &Path) -> io::Result<bool> {
    Ok(ignore_not_found(fs::metadata(path))?.is_some_and(|metadata| metadata.is_dir()))
}

/// Names a lack of inodes, which Linux reports like a lack of blocks.
fn explain_creation_error(path: &Path, error: io::Error) -> io::Error {
    if IoCause::of(&error) == IoCause::NoSpace
        && let Some(Ok(stats)) = path.parent().map(rustix::fs::statvfs)
        // A file system without a fixed number of inodes reports none at all.
        && stats.f_files > 0
        && stats.f_favail == 0
    {
        return io::Error::new(error.kind(), NoFreeInodesError);
    }
    error
}
