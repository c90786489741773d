//! The backup target: the storage interface for an archive, and file operations on top of it.

use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use raft_storage::FileFormat;

use super::error::ArchiveError;
use super::file_name::{FULL_BACKUP_DIR, FileName, LOG_DIR};
use super::log_file::MAX_FILE_BYTES;
use super::timestamp::saturating_ms;

/// The first timeline's files are at the root of the archive. Each later
/// [timeline](super::Timeline), which starts when all nodes are rolled back, has its own directory.
pub const FIRST_TIMELINE: u32 = 1;
const TIMELINES_DIR: &str = "timelines/";

/// The file in which archivers keep the sizes of the other files, at the root of the archive.
const SIZES_FILE: &str = "sizes";

/// The directory of the marker whose name is the retention period in milliseconds, at the root of
/// the archive. An archiver with write-only credentials can list names, but not read files.
const RETENTION_DIR: &str = "retention/";

/// The number of small requests that are sent in parallel. Their cost is dominated by latency, not
/// size.
pub(super) const PARALLEL_REQUESTS: usize = 32;

/// A store of files, addressed by path. Directory paths end with a slash.
///
/// Some error kinds have a defined meaning:
///
/// - `NotFound`: the file is missing.
/// - `PermissionDenied`: a policy forbids the operation.
/// - `StorageFull`: deleting files may help.
/// - `InvalidInput`: this process's credentials have expired, and it can't get new ones.
pub trait ObjectStore: Send + Sync {
    /// Lists the files and subdirectories directly in `directory`, in any order. A missing
    /// directory is empty.
    fn list(&self, directory: &str) -> io::Result<Vec<ListedObject>>;

    fn open(&self, path: &str) -> io::Result<Box<dyn Read>>;

    fn create(&self, path: &str) -> io::Result<Box<dyn Upload + '_>>;

    /// Deletes a file. Succeeds if it is already missing.
    fn delete(&self, path: &str) -> io::Result<()>;
}

/// A file or subdirectory in a listing.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ListedObject {
    pub path: String,
    /// The size. `None` for a directory, or if the listing shows that this user can't read the file.
    pub bytes: Option<u64>,
}

/// A [`ListedObject`] with the name of an archive file.
#[derive(Clone, Copy, Debug)]
pub(super) struct ListedFile {
    pub(super) name: FileName,
    pub(super) bytes: Option<u64>,
}

/// A file that is being written. If it is dropped before `finish`, it never becomes visible.
pub trait Upload: Write {
    /// Makes the file durable, and publishes it atomically. Returns its stored size.
    fn finish(self: Box<Self>) -> io::Result<u64>;
}

/// Calls a job for each index in `0..count`, possibly in parallel.
pub(super) type ParallelFor = fn(usize, &(dyn Fn(usize) + Sync));

/// A handle to one timeline of an archive. Paths are relative to that timeline.
#[derive(Clone)]
pub struct ArchiveTarget {
    /// The archive's location, as given on the command line.
    location: Arc<str>,
    storage: Arc<dyn ObjectStore>,
    parallel_for: ParallelFor,
    timeline: u32,
}

impl ArchiveTarget {
    pub fn new(
        location: &str,
        storage: Arc<dyn ObjectStore>,
        parallel_for: ParallelFor,
    ) -> ArchiveTarget {
        ArchiveTarget { location: location.into(), storage, parallel_for, timeline: FIRST_TIMELINE }
    }

    pub const fn timeline(&self) -> u32 {
        self.timeline
    }

    pub(super) fn with_timeline(&self, timeline: u32) -> ArchiveTarget {
        ArchiveTarget { timeline, ..self.clone() }
    }

    /// Lists all timelines of the archive, oldest first.
    pub(super) fn list_timelines(&self) -> Result<Vec<ArchiveTarget>, ArchiveError> {
        let directories = self.with_timeline(FIRST_TIMELINE).list(TIMELINES_DIR)?;
        let parse_number = |directory: &String| {
            directory.strip_prefix(TIMELINES_DIR)?.strip_suffix('/')?.parse::<u16>().ok()
        };
        let mut later_timelines: Vec<u32> =
            directories.iter().filter_map(parse_number).map(u32::from).collect();
        later_timelines.retain(|timeline| *timeline > FIRST_TIMELINE);
        later_timelines.sort_unstable();
        let all_timelines = [FIRST_TIMELINE].into_iter().chain(later_timelines);
        Ok(all_timelines.map(|timeline| self.with_timeline(timeline)).collect())
    }

    /// Converts a timeline-relative path to a path from the archive's root.
    pub fn full_path(&self, path: &str) -> String {
        match self.timeline {
            FIRST_TIMELINE => path.to_owned(),
            timeline => format!("{TIMELINES_DIR}{timeline}/{path}"),
        }
    }

    /// Lists the paths directly in `directory`, sorted.
    fn list(&self, directory: &str) -> Result<Vec<String>, ArchiveError> {
        Ok(self.list_objects(directory)?.into_iter().map(|object| object.path).collect())
    }

    fn list_objects(&self, directory: &str) -> Result<Vec<ListedObject>, ArchiveError> {
        let listing = self.storage.list(&self.full_path(directory));
        let listing = listing.map_err(|error| self.storage_error(directory, "listed", error))?;
        let prefix = self.full_path("");
        let to_relative = |ListedObject { path, bytes }| {
            Some(ListedObject { path: path.strip_prefix(&prefix)?.to_owned(), bytes })
        };
        let mut objects: Vec<ListedObject> = listing.into_iter().filter_map(to_relative).collect();
        objects.sort_unstable();
        Ok(objects)
    }

    /// Lists the archive files of any cluster in `directory`, sorted by log index.
    pub fn list_files(&self, directory: &str) -> Result<Vec<FileName>, ArchiveError> {
        Ok(self.list_with_sizes(directory)?.into_iter().map(|file| file.name).collect())
    }

    pub(super) fn list_with_sizes(&self, directory: &str) -> Result<Vec<ListedFile>, ArchiveError> {
        let parse = |ListedObject { path, bytes }| {
            Some(ListedFile { name: FileName::parse(&path)?, bytes })
        };
        let mut files = Vec::from_iter(self.list_objects(directory)?.into_iter().filter_map(parse));
        files.sort_by_key(|file| file.name.sort_key());
        Ok(files)
    }

    /// Lists the hourly log directories, oldest first.
    pub(super) fn list_hour_directories(&self) -> Result<Vec<String>, ArchiveError> {
        let mut paths = self.list(LOG_DIR)?;
        paths.retain(|path| path.ends_with('/'));
        Ok(paths)
    }

    pub(super) fn list_all_paths(&self) -> Result<Vec<String>, ArchiveError> {
        // A full backup is stored after the entries up to it, so listing the backups first misses
        // none of those entries.
        let mut paths = self.list(FULL_BACKUP_DIR)?;
        for hours in self.list_hour_directories()?.chunks(PARALLEL_REQUESTS) {
            paths.extend(self.parallel_map(hours, |hour| self.list(hour))?.concat());
        }
        Ok(paths)
    }

    /// Opens a file. Returns `None` if it is missing.
    pub fn open(&self, name: &FileName) -> Result<Option<Box<dyn Read>>, ArchiveError> {
        match self.storage.open(&self.full_path(&name.path())) {
            Ok(reader) => Ok(Some(reader)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.read_error(name, error)),
        }
    }

    /// Reads a log file's raw bytes. Returns `None` if it is missing.
    pub(super) fn read(&self, name: &FileName) -> Result<Option<Bytes>, ArchiveError> {
        let Some(reader) = self.open(name)? else { return Ok(None) };
        let mut bytes = Vec::new();
        let result = reader.take(MAX_FILE_BYTES as u64).read_to_end(&mut bytes);
        result.map_err(|error| self.read_error(name, error))?;
        Ok(Some(bytes.into()))
    }

    /// Recognizes a file by its first bytes. `None` also if it can't be read.
    pub(super) fn detect_format(&self, path: &str) -> Option<FileFormat> {
        let mut prefix = Vec::new();
        let reader = self.storage.open(&self.full_path(path)).ok()?;
        reader.take(FileFormat::PREFIX_BYTES as u64).read_to_end(&mut prefix).ok()?;
        FileFormat::detect(&prefix)
    }

    pub(super) fn list_retention_periods(&self) -> Result<Vec<Duration>, ArchiveError> {
        let paths = self.with_timeline(FIRST_TIMELINE).list(RETENTION_DIR)?;
        let parse = |path: &String| path.strip_prefix(RETENTION_DIR)?.parse().ok();
        Ok(paths.iter().filter_map(parse).map(Duration::from_millis).collect())
    }

    /// Stores the marker for `new`, and only then deletes the others among `old`.
    pub(super) fn replace_retention_periods(
        &self,
        old: &[Duration],
        new: Duration,
    ) -> Result<(), ArchiveError> {
        let to_path = |period: &Duration| format!("{RETENTION_DIR}{}", saturating_ms(*period));
        let (kept, outdated): (Vec<_>, Vec<_>) =
            old.iter().map(to_path).partition(|path| *path == to_path(&new));
        let replace = || {
            if kept.is_empty() {
                self.storage.create(&to_path(&new))?.finish()?;
            }
            outdated.iter().try_for_each(|path| self.storage.delete(path))
        };
        let root = self.with_timeline(FIRST_TIMELINE);
        replace().map_err(|error| root.storage_error(RETENTION_DIR, "written", error))
    }

    /// Reads the file of sizes. A missing one is empty.
    pub(super) fn read_sizes(&self) -> Result<Vec<u8>, ArchiveError> {
        let mut content = Vec::new();
        let reader = self.storage.open(SIZES_FILE);
        match reader.and_then(|file| file.take(MAX_FILE_BYTES as u64).read_to_end(&mut content)) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(self.with_timeline(FIRST_TIMELINE).storage_error(SIZES_FILE, "read", error))
            }
            _ => Ok(content),
        }
    }

    pub(super) fn write_sizes(&self, content: &[u8]) -> Result<(), ArchiveError> {
        let write = || {
            let mut upload = self.storage.create(SIZES_FILE)?;
            upload.write_all(content)?;
            upload.finish()
        };
        let root = self.with_timeline(FIRST_TIMELINE);
        write().map(drop).map_err(|error| root.storage_error(SIZES_FILE, "written", error))
    }

    pub(super) fn create(&self, name: &FileName) -> io::Result<Box<dyn Upload + '_>> {
        self.storage.create(&self.full_path(&name.path()))
    }

    /// Deletes the files, and returns their count.
    pub(super) fn delete(&self, names: &[FileName]) -> Result<u64, ArchiveError> {
        let delete = |name: &FileName| {
            let path = name.path();
            let result = self.storage.delete(&self.full_path(&path));
            result.map_err(|error| self.storage_error(&path, "deleted", error))
        };
        for batch in names.chunks(PARALLEL_REQUESTS) {
            self.parallel_map(batch, delete)?;
        }
        Ok(names.len() as u64)
    }

    pub(super) fn parallel_map<I: Sync, O: Send + Sync>(
        &self,
        inputs: &[I],
        request: impl Fn(&I) -> Result<O, ArchiveError> + Sync,
    ) -> Result<Vec<O>, ArchiveError> {
        let results: Vec<OnceLock<_>> = inputs.iter().map(|_| OnceLock::new()).collect();
        (self.parallel_for)(inputs.len(), &|index| {
            results[index].get_or_init(|| request(&inputs[index]));
        });
        results.into_iter().map(|result| result.into_inner().expect("each job has run")).collect()
    }

    pub fn read_error(&self, name: &FileName, source: io::Error) -> ArchiveError {
        self.storage_error(&name.path(), "read", source)
    }

    /// The error omits the file name, so that a persistent failure isn't printed again for each
    /// file.
    pub(super) fn write_error(&self, name: &FileName, source: io::Error) -> ArchiveError {
        self.storage_error(name.kind.directory(), "written", source)
    }

    fn storage_error(&self, path: &str, action: &'static str, source: io::Error) -> ArchiveError {
        let location = self.location.trim_end_matches('/');
        let path = format!("{location}/{}", self.full_path(path).escape_debug());
        ArchiveError::Storage { path, action, source }
    }
}

impl fmt::Display for ArchiveTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}
