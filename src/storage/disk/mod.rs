//! The file system abstraction through which the storage layer does its I/O.
//!
//! The storage layer relies on the following contract:
//!
//! - A write is visible to later reads through any handle. It is durable only once a sync of that
//!   file, started after the write, has succeeded. Until then, any subset of the written sectors
//!   may survive a power loss.
//! - Creating, renaming or removing a file is durable only once a later sync of its directory has
//!   succeeded. A rename atomically replaces an existing destination.
//! - After a failed sync, nothing written since the last successful sync is known to be durable,
//!   even if a later sync succeeds.
//! - A process exit loses no writes, but the page cache may then hold data that isn't on disk.

pub(super) mod aligned;
pub(super) mod durable;
pub(super) mod file_system;
pub(super) mod io_cause;
pub(super) mod mapping;
pub(super) mod memory;
pub(super) mod page;
pub(super) mod preallocation;
pub(super) mod real;
pub(super) mod sync;

use std::fmt;
use std::io;
use std::path::Path;

use crate::StorageError;

/// How a file is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccessMode {
    /// Open an existing file for reading.
    Read,
    /// Open an existing file for reading, bypassing the page cache where supported, so that reads
    /// return what is on the device.
    ReadDirect,
    /// Like `ReadDirect`, for a file that is in use. Its cached pages stay, and where the cache can't
    /// be bypassed, reads return them.
    Scrub,
    /// Open an existing file for reading and writing.
    Write,
    /// Create or truncate a file, and open it for reading and writing.
    Create,
}

/// What a name in a directory refers to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileStatus {
    pub bytes: u64,
    pub inode: Inode,
}

/// Tells a file from all others for as long as it is open. Where files can't be replaced, all may
/// have the default.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Inode {
    pub device: u64,
    pub number: u64,
}

/// A file system.
pub trait Disk: Clone + fmt::Debug + Send + Sync + 'static {
    type File: DiskFile;
    /// A guard that gives this process exclusive use of a directory until it is dropped.
    type Lock: fmt::Debug + Send + Sync + 'static;

    /// How much free space the file system may need for itself, to create or extend a file.
    const METADATA_BYTES: u64 = 0;

    /// Creates a directory and its missing parents, durably. An existing directory isn't an error.
    fn create_directory(&self, path: &Path) -> io::Result<()>;

    /// Returns the sorted names of a directory's entries.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;

    fn open(&self, path: &Path, access: AccessMode) -> io::Result<Self::File>;

    /// Looks up a file, which needn't be readable.
    fn status(&self, path: &Path) -> io::Result<FileStatus> {
        let bytes = self.open(path, AccessMode::Read)?.length()?;
        Ok(FileStatus { bytes, inode: Inode::default() })
    }

    /// Moves a file's modification time to a second that it hasn't had. Programs like `rsync` skip a
    /// file whose length and second are unchanged, although it was overwritten within that second.
    fn advance_modification_time(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Renames a file within its file system, replacing the destination if it exists.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Gives a file a second name. Callers copy the file if this fails.
    fn hard_link(&self, _original: &Path, _link: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes the directory's entries durable.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;

    /// Locks the file at `path`, creating it if needed. Fails with `WouldBlock` if another process
    /// holds the lock.
    fn lock(&self, path: &Path) -> io::Result<Self::Lock>;

    /// Returns whether another process holds the lock on the file at `path`. Has no side effects.
    fn is_locked(&self, path: &Path) -> io::Result<bool>;

    /// How many bytes are free on the file system that holds `path`.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;
}

/// An open file of a [`Disk`].
pub trait DiskFile: fmt::Debug + Send + Sync + 'static {
    /// A writable memory mapping of the file.
    type Region: MappedRegion;

    fn length(&self) -> io::Result<u64>;

    /// Fills `buffer` with the bytes at `offset`. Fails with `UnexpectedEof` if the file is too
    /// short.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Like [`DiskFile::write_at`], but waits until the device has the bytes, and leaves nothing in
    /// the page cache. It may skip the flush, so it doesn't make them durable.
    fn write_through(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        write_and_evict(self, offset, bytes)
    }

    /// Extends the file to `length` bytes of zeros and reserves the space for them on the disk, so
    /// that no write within them can fail for lack of space.
    fn allocate(&self, length: u64) -> io::Result<()>;

    /// Truncates the file to `length` bytes, which must not exceed its current length. The file
    /// must not be mapped by this process.
    #[doc(alias = "truncate")]
    fn cut(&self, length: u64) -> io::Result<()>;

    /// Makes the file's contents and length durable.
    fn sync(&self) -> io::Result<()>;

    /// Evicts the file's clean pages from the page cache, so that the next read comes from the
    /// device.
    fn drop_cache(&self) -> io::Result<()>;

    /// Maps the first `length` bytes for writing. All of them must be allocated.
    fn map(&self, length: usize) -> io::Result<Self::Region>;

    /// Whether the file may be overwritten: no other name or reader relies on its contents, and its
    /// file system overwrites in place.
    fn is_reusable(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Like [`DiskFile::map`], for a reusable file. It also reserves the space that a copy may have
    /// left shared or missing. `must_map` is as in [`MappedRegion::store_all`].
    fn map_for_reuse(&self, length: usize, _must_map: bool) -> io::Result<Self::Region> {
        self.map(length)
    }

    /// Makes this file not [reusable](DiskFile::is_reusable), for any process, while it is open.
    fn prevent_reuse(&self) {}
}

/// A writable memory mapping of a file.
pub trait MappedRegion: fmt::Debug + Send + 'static {
    /// Stores `bytes` at `offset`.
    ///
    /// # Panics
    ///
    /// Panics if the bytes don't lie within the region.
    fn store(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()>;

    /// Stores consecutive `parts` from `offset` on, like one [`MappedRegion::store`] for each. A
    /// large block may bypass the mapping, unless `_must_map` is set. In a reused file, the rest of
    /// the last page may become zeros.
    fn store_all<'a>(
        &mut self,
        mut offset: usize,
        parts: impl Iterator<Item = &'a [u8]> + Clone,
        _must_map: bool,
    ) -> io::Result<()>
    where
        Self: Sized,
    {
        for part in parts {
            self.store(offset, part)?;
            offset += part.len();
        }
        Ok(())
    }

    /// Writes `length` zero bytes at `offset`, where nothing has been stored yet. A file system
    /// that tracks unwritten extents then updates its metadata when they are synced, instead of on
    /// each later sync. For other file systems this can be a no-op.
    fn zero_fill(&self, _offset: usize, _length: usize) -> io::Result<()> {
        Ok(())
    }

    /// Makes the `length` bytes at `offset` durable, along with the metadata needed to read them
    /// back.
    fn sync(&mut self, offset: usize, length: usize) -> io::Result<()>;
}

/// [`DiskFile::write_through`] by way of the page cache.
fn write_and_evict(file: &(impl DiskFile + ?Sized), offset: u64, bytes: &[u8]) -> io::Result<()> {
    file.write_at(offset, bytes)?;
    file.sync()?;
    file.drop_cache()
}

/// Maps a `NotFound` error to `Ok(None)`.
pub(super) fn ignore_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Reads at most the first `max_bytes` of a file.
pub(super) fn read_small_file(
    disk: &impl Disk,
    path: &Path,
    max_bytes: u64,
) -> io::Result<Vec<u8>> {
    let file = disk.open(path, AccessMode::Read)?;
    let mut bytes = vec![0; file.length()?.min(max_bytes) as usize];
    file.read_at(0, &mut bytes)?;
    Ok(bytes)
}

/// Whether the device has other bytes than `expected` at one of their offsets, or can't read them.
pub(super) fn differs(
    disk: &impl Disk,
    path: &Path,
    expected: impl IntoIterator<Item = (u64, impl AsRef<[u8]>)>,
) -> bool {
    let file = match disk.open(path, AccessMode::Scrub) {
        Ok(file) => file,
        Err(error) => return StorageError::disk("open", path)(error).blames_file(),
    };
    expected.into_iter().any(|(offset, expected)| {
        let mut bytes = vec![0; expected.as_ref().len()];
        file.read_at(offset, &mut bytes).is_err() || bytes != expected.as_ref()
    })
}
