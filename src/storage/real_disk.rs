//! The `Disk` implementation for the host's file system.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rustix::fs::{Advice, FallocateFlags, OFlags};
use rustix::io::{pread, retry_on_intr};

use super::mapping::FileMapping;
use super::{AccessMode, Disk, DiskFile};

/// The host's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

#[derive(Debug)]
pub struct RealFile {
    file: File,
    /// The bounce buffer for `O_DIRECT` reads, which need whole, aligned sectors. It is reused,
    /// because zeroing a new buffer for each read costs a sixth of the startup time.
    direct_buffer: Option<Mutex<Vec<u8>>>,
}

/// The lock on a file. Dropping it releases the lock.
#[derive(Debug)]
pub struct RealLock {
    _file: File,
}

/// The alignment of the offset, length and address of `O_DIRECT` reads: the largest sector size in
/// use.
const DIRECT_ALIGNMENT: usize = 4096;

/// Locking is retried, because a process that only checks whether a directory is in use holds the
/// lock briefly, which shouldn't make startup fail.
const LOCK_ATTEMPTS: u32 = 20;

const LOCK_RETRY_DELAY: Duration = Duration::from_millis(10);

impl Disk for RealDisk {
    type File = RealFile;
    type Lock = RealLock;

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        if path.is_dir() {
            return Ok(());
        }
        let parent = match path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        self.create_directory(parent)?;
        match fs::create_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
            other => other?,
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
                        return Ok(RealFile { file, direct_buffer: Some(Mutex::default()) });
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
        Ok(RealFile { file: options.open(path)?, direct_buffer: None })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<RealLock> {
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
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
        let Some(scratch) = &self.direct_buffer else {
            return self.file.read_exact_at(buffer, offset);
        };
        // An aligned read needs no bounce buffer.
        let parts = [offset as usize, buffer.len(), buffer.as_ptr().addr()];
        if parts.iter().all(|part| part.is_multiple_of(DIRECT_ALIGNMENT))
            && retry_on_intr(|| pread(&self.file, &mut *buffer, offset))? == buffer.len()
        {
            return Ok(());
        }
        // A panic during an earlier read does no harm: the buffer is always overwritten.
        let mut scratch = scratch.lock().unwrap_or_else(PoisonError::into_inner);
        self.read_direct(&mut scratch, offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        rustix::fs::fallocate(&self.file, FallocateFlags::empty(), 0, length)?;
        Ok(())
    }

    fn cut(&self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn drop_cache(&self) -> io::Result<()> {
        rustix::fs::fadvise(&self.file, 0, None, Advice::DontNeed)?;
        Ok(())
    }

    fn map(&self, length: usize) -> io::Result<FileMapping> {
        FileMapping::new(self.file.try_clone()?, length)
    }
}

impl RealFile {
    /// Reads whole sectors into an aligned part of `scratch`, and copies the requested bytes to
    /// `buffer`.
    fn read_direct(&self, scratch: &mut Vec<u8>, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let alignment = DIRECT_ALIGNMENT as u64;
        let start = offset / alignment * alignment;
        let skip = (offset - start) as usize;
        let needed_len = skip + buffer.len();
        let length = needed_len.next_multiple_of(DIRECT_ALIGNMENT);
        // A `Vec` may start at any address, so allocate enough slack to align it.
        if scratch.len() < length + DIRECT_ALIGNMENT {
            scratch.resize(length + DIRECT_ALIGNMENT, 0);
        }
        let padding = scratch.as_ptr().align_offset(DIRECT_ALIGNMENT);
        let sectors = &mut scratch[padding..padding + length];
        let mut filled_len = 0;
        while filled_len < needed_len {
            match self.file.read_at(&mut sectors[filled_len..], start + filled_len as u64) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => filled_len += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        buffer.copy_from_slice(&sectors[skip..needed_len]);
        Ok(())
    }
}
