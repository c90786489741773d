//! The trait below all storage: the operations of a disk, one by one.
//!
//! An implementation follows these rules, and the storage relies on them:
//!
//! - Later reads through any handle see what was written. It is durable only when a sync of that
//!   file, begun after the write, has succeeded. Until then any subset of the written sectors may
//!   survive a power cut.
//! - A file that is created, renamed or removed stays so only when a sync of its directory, begun
//!   afterwards, has succeeded. A rename replaces an existing file of the new name atomically.
//! - After a failed sync, nothing written since the last successful one is known to be durable,
//!   even if a later sync succeeds.
//! - If the process ends, nothing written is lost. But the cache may then hold data that the disk
//!   doesn't.

use std::fmt;
use std::io;
use std::path::Path;

/// How a file is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccessMode {
    /// An existing file, for reading.
    Read,
    /// An existing file, for reading past the cache where the system supports that. So the reader
    /// gets what the device holds.
    ReadDirect,
    /// An existing file, for reading and writing.
    Write,
    /// A new file, or an existing one that is emptied, for reading and writing.
    Create,
}

/// A file system.
pub trait Disk: Clone + fmt::Debug + Send + Sync + 'static {
    type File: DiskFile;
    /// The lock that keeps a directory for this process. Dropping it releases the lock.
    type Lock: fmt::Debug + Send + Sync + 'static;

    /// Creates a directory and its missing parents, durably. An existing directory isn't an error.
    fn create_directory(&self, path: &Path) -> io::Result<()>;

    /// The names in a directory, sorted.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;

    fn open(&self, path: &Path, access: AccessMode) -> io::Result<Self::File>;

    /// Renames a file within its file system. An existing file of the new name is replaced.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes the names in a directory durable.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;

    /// Locks the file at `path`, creating it if needed. `WouldBlock` if another process holds the
    /// lock.
    fn lock(&self, path: &Path) -> io::Result<Self::Lock>;

    /// Whether another process holds the lock on the file at `path`. Changes nothing.
    fn is_locked(&self, path: &Path) -> io::Result<bool>;

    /// How many bytes are free on the file system that holds `path`.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;
}

/// An open file of a [`Disk`].
pub trait DiskFile: fmt::Debug + Send + Sync + 'static {
    /// A mapping of a file for writing.
    type Region: MappedRegion;

    fn length(&self) -> io::Result<u64>;

    /// Fills `buffer` from `offset` on. `UnexpectedEof` if the file ends before that.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Extends the file to `length` bytes of zeros and reserves the space for them on the disk, so
    /// that no write within them can fail for lack of space.
    fn allocate(&self, length: u64) -> io::Result<()>;

    /// Cuts the file to `length` bytes, which must not be more than it has. The file must not be
    /// mapped by this process.
    fn cut(&self, length: u64) -> io::Result<()>;

    /// Makes the file's contents and length durable.
    fn sync(&self) -> io::Result<()>;

    /// Drops the cached pages of the file that are on the disk, so that the next read comes from
    /// the device.
    fn drop_cache(&self) -> io::Result<()>;

    /// Maps the first `length` bytes for writing. All of them must be allocated.
    fn map(&self, length: usize) -> io::Result<Self::Region>;
}

/// A file's bytes, mapped for writing.
pub trait MappedRegion: fmt::Debug + Send + 'static {
    /// Stores `bytes` at `offset`.
    ///
    /// # Panics
    ///
    /// If the bytes don't lie within the region.
    fn store(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()>;

    /// Writes `length` bytes of zeros at `offset`, durably, where nothing was stored yet. A file
    /// system that notes which space was written before does that now, and not with each later
    /// sync. Others have nothing to do.
    fn zero_fill(&self, _offset: usize, _length: usize) -> io::Result<()> {
        Ok(())
    }

    /// Makes `length` bytes from `offset` on durable, along with the metadata that is needed to
    /// read them back.
    fn sync(&self, offset: usize, length: usize) -> io::Result<()>;
}

/// `None` if the operation has failed because the file or directory doesn't exist.
pub(super) fn ignore_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Reads a file, but no more than its first `max_bytes`.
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
