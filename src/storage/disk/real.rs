//! The `Disk` implementation for the host's file system.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rustix::fs::{Advice, OFlags, fcntl_getfl, fcntl_setfl};
use rustix::io::{pread, retry_on_intr};

use super::aligned::{ALIGNMENT, aligned_slice, start_aligned};
use super::mapping::FileMapping;
use super::preallocation::reserve_for_overwrite;
use super::sync::{sync_all, sync_data};
use super::{FileStatus, Inode, ignore_not_found, write_and_evict};
use crate::{AccessMode, Disk, DiskFile, FileSystemType, IoCause, NoFreeInodesError, preallocate};

/// The host's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

#[derive(Debug)]
pub struct RealFile {
    file: File,
    /// Set if the file was opened with `O_DIRECT`.
    direct: Option<DirectReader>,
}

/// The state for `O_DIRECT` reads, which need whole, aligned sectors.
#[derive(Debug)]
struct DirectReader {
    /// The alignment of a read's offset, length and address.
    alignment: usize,
    /// It is reused, because zeroing a new buffer for each read costs a sixth of the startup time.
    bounce_buffer: Mutex<Vec<u8>>,
}

/// The lock on a file. Dropping it releases the lock.
#[derive(Debug)]
pub struct RealLock {
    _file: File,
}

/// The bounds for the alignment of `O_DIRECT` reads. Linux supports sectors of up to 64 KiB.
const MIN_DIRECT_ALIGNMENT: u64 = ALIGNMENT as u64;
const MAX_DIRECT_ALIGNMENT: u64 = 64 << 10;

/// Locking is retried, because a process that only checks whether a directory is in use holds the
/// lock briefly, which shouldn't make startup fail.
const LOCK_ATTEMPTS: u32 = 20;

const LOCK_RETRY_DELAY: Duration = Duration::from_millis(10);

/// Only their owner may access new files and directories.
const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;

impl Disk for RealDisk {
    type File = RealFile;
    type Lock = RealLock;

    /// XFS reserves the worst case for each change of its metadata.
    const METADATA_BYTES: u64 = 4 << 20;

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        if is_directory(path)? {
            return Ok(());
        }
        let parent = match path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        self.create_directory(parent)?;
        match DirBuilder::new().mode(DIRECTORY_MODE).create(path) {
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
            AccessMode::ReadDirect | AccessMode::Scrub => {
                let flags = OFlags::DIRECT.bits().cast_signed();
                match options.clone().custom_flags(flags).open(path) {
                    Ok(file) => {
                        let file = RealFile { direct: Some(DirectReader::new(&file)?), file };
                        // ext4 may ignore the flag, for example with `data=journal`.
                        if access == AccessMode::ReadDirect {
                            file.drop_cache()?;
                        }
                        return Ok(file);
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
                options.write(true).create(true).truncate(true).mode(FILE_MODE);
            }
        }
        let file = options.open(path).map_err(|error| explain_creation_error(path, error))?;
        Ok(RealFile { file, direct: None })
    }

    fn status(&self, path: &Path) -> io::Result<FileStatus> {
        let metadata = fs::metadata(path)?;
        let inode = Inode { device: metadata.dev(), number: metadata.ino() };
        Ok(FileStatus { bytes: metadata.len(), inode })
    }

    fn advance_modification_time(&self, path: &Path) -> io::Result<()> {
        let file = File::open(path)?;
        let next_second = file.metadata()?.modified()? + Duration::from_secs(1);
        file.set_modified(next_second)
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
            .mode(FILE_MODE)
            .open(path)
            .map_err(|error| explain_creation_error(path, error))?;
        retry_while_locked(|| file.try_lock())?;
        Ok(RealLock { _file: file })
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        let file = match File::open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            Err(error) => return Err(error),
        };
        match retry_while_locked(|| file.try_lock_shared()) {
            Ok(()) => Ok(false),
            Err(TryLockError::WouldBlock) => Ok(true),
            Err(TryLockError::Error(error)) => Err(error),
        }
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
            Some(reader) => reader.read_at(&self.file, offset, buffer),
            None => self.file.read_exact_at(buffer, offset),
        }
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn write_through(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        match write_direct(&self.file, offset, bytes) {
            // The file system lacks `O_DIRECT`, or these aren't whole sectors.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                write_and_evict(self, offset, bytes)
            }
            // If the file system has ignored the flag, this at least starts the writeback.
            result => result.and_then(|()| self.drop_cache()),
        }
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

    fn is_reusable(&self) -> io::Result<bool> {
        // Other file systems may copy on write, and then gain nothing from old space.
        let file_system = FileSystemType::of_file(&self.file)?;
        let is_exclusive = [FileSystemType::EXT4, FileSystemType::XFS].contains(&file_system)
            && self.file.metadata()?.nlink() == 1
            && self.file.try_lock().is_ok();
        if is_exclusive {
            self.file.unlock()?;
        }
        Ok(is_exclusive)
    }

    fn map_for_reuse(&self, length: usize, must_map: bool) -> io::Result<FileMapping> {
        reserve_for_overwrite(&self.file, length as u64)?;
        // `pwritev` leaves large folios in the cache, and a short store through the mapping would
        // make each sync write a whole one.
        if !must_map {
            self.drop_cache()?;
        }
        Ok(self.map(length)?.with_old_bytes(must_map))
    }

    fn prevent_reuse(&self) {
        // A node holds the lock for an instant. Where locks don't work, it reuses nothing.
        let _ = self.file.lock_shared();
    }
}

fn write_direct(file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
    if !bytes.as_ptr().addr().is_multiple_of(ALIGNMENT) {
        let mut buffer = Vec::new();
        let padding = start_aligned(&mut buffer, bytes.len());
        buffer.extend_from_slice(bytes);
        return write_direct(file, offset, &buffer[padding..]);
    }
    let flags = fcntl_getfl(file)?;
    fcntl_setfl(file, flags | OFlags::DIRECT)?;
    let result = file.write_all_at(bytes, offset);
    fcntl_setfl(file, flags)?;
    result
}

fn retry_while_locked(lock: impl Fn() -> Result<(), TryLockError>) -> Result<(), TryLockError> {
    for _ in 1..LOCK_ATTEMPTS {
        match lock() {
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_RETRY_DELAY),
            result => return result,
        }
    }
    lock()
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

impl DirectReader {
    fn new(file: &File) -> io::Result<DirectReader> {
        // A file system's blocks are at least as large as the sectors of its device.
        let block_bytes =
            file.metadata()?.blksize().clamp(MIN_DIRECT_ALIGNMENT, MAX_DIRECT_ALIGNMENT);
        Ok(DirectReader {
            alignment: block_bytes.next_power_of_two() as usize,
            bounce_buffer: Mutex::default(),
        })
    }

    fn read_at(&self, file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        // An aligned read needs no bounce buffer.
        let parts = [offset as usize, buffer.len(), buffer.as_ptr().addr()];
        if parts.iter().all(|part| part.is_multiple_of(self.alignment))
            && retry_on_intr(|| pread(file, &mut *buffer, offset))? == buffer.len()
        {
            return Ok(());
        }
        // A panic during an earlier read does no harm: the buffer is always overwritten.
        let mut scratch = self.bounce_buffer.lock().unwrap_or_else(PoisonError::into_inner);
        let alignment = self.alignment as u64;
        let start = offset / alignment * alignment;
        let skip = (offset - start) as usize;
        let needed_len = skip + buffer.len();
        let length = needed_len.next_multiple_of(self.alignment);
        let sectors = aligned_slice(&mut scratch, length, self.alignment);
        let mut filled_len = 0;
        while filled_len < needed_len {
            match file.read_at(&mut sectors[filled_len..], start + filled_len as u64) {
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
