//! Where an archive is kept.

use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::error::Error;
use super::log_file::MAX_BYTES;
use super::name::{BASES, LOG, Name};

/// Its files are at the top of the archive. Each later [timeline](super::Timeline) has a folder.
pub const FIRST_TIMELINE: u32 = 1;
const TIMELINES: &str = "timelines/";

/// How many small requests are sent at a time. Their round trips count more than their bytes.
pub(super) const PARALLEL_REQUESTS: usize = 32;

/// Files by their paths. The path of a folder ends with a slash.
///
/// Some kinds of errors have a meaning. `NotFound`: the file is missing. `PermissionDenied`: a policy forbids
/// this. `StorageFull`: deleting may help. `InvalidInput`: the credentials of this process have expired.
pub trait Storage: Send + Sync {
    /// The files and folders directly within a folder, in any order. A missing folder has none.
    fn list(&self, folder: &str) -> io::Result<Vec<String>>;

    fn open(&self, path: &str) -> io::Result<Box<dyn Read>>;

    fn create(&self, path: &str) -> io::Result<Box<dyn Upload + '_>>;

    /// Succeeds if the file is missing already.
    fn delete(&self, path: &str) -> io::Result<()>;
}

/// A file that is being written. If it is dropped, it never appears.
pub trait Upload: Write {
    /// Makes it durable, and lets it appear as a whole.
    fn finish(self: Box<Self>) -> io::Result<()>;
}

/// Calls a job with each number below a count, in parallel if it likes.
pub(super) type FanOut = fn(usize, &(dyn Fn(usize) + Sync));

/// One timeline of an archive. Paths are relative to it.
#[derive(Clone)]
pub struct Target {
    /// As the command line names it.
    place: Arc<str>,
    storage: Arc<dyn Storage>,
    fan_out: FanOut,
    timeline: u32,
}

impl Target {
    pub fn new(place: &str, storage: Arc<dyn Storage>, fan_out: FanOut) -> Target {
        Target { place: place.into(), storage, fan_out, timeline: FIRST_TIMELINE }
    }

    pub const fn timeline(&self) -> u32 {
        self.timeline
    }

    pub(super) fn of_timeline(&self, timeline: u32) -> Target {
        Target { timeline, ..self.clone() }
    }

    /// All timelines of the archive, the oldest first.
    pub(super) fn timelines(&self) -> Result<Vec<Target>, Error> {
        let folders = self.of_timeline(FIRST_TIMELINE).list(TIMELINES)?;
        let number = |folder: &String| {
            folder.strip_prefix(TIMELINES)?.strip_suffix('/')?.parse::<u16>().ok()
        };
        let mut later: Vec<u32> = folders.iter().filter_map(number).map(u32::from).collect();
        later.retain(|timeline| *timeline > FIRST_TIMELINE);
        later.sort_unstable();
        let all = [FIRST_TIMELINE].into_iter().chain(later);
        Ok(all.map(|timeline| self.of_timeline(timeline)).collect())
    }

    /// A path from the top of the archive.
    pub fn full_path(&self, path: &str) -> String {
        match self.timeline {
            FIRST_TIMELINE => path.to_owned(),
            timeline => format!("{TIMELINES}{timeline}/{path}"),
        }
    }

    /// The paths directly within a folder, sorted.
    fn list(&self, folder: &str) -> Result<Vec<String>, Error> {
        let listed = self.storage.list(&self.full_path(folder));
        let listed = listed.map_err(|error| self.error(folder, "listed", error))?;
        let top = self.full_path("");
        let relative = listed.iter().filter_map(|path| path.strip_prefix(&top));
        let mut paths: Vec<String> = relative.map(str::to_owned).collect();
        paths.sort_unstable();
        Ok(paths)
    }

    /// The files of any cluster in a folder, ordered by their entries.
    pub fn names_in(&self, folder: &str) -> Result<Vec<Name>, Error> {
        let paths = self.list(folder)?;
        let mut names: Vec<Name> = paths.iter().filter_map(|path| Name::parse(path)).collect();
        names.sort_by_key(Name::order);
        Ok(names)
    }

    /// The folders of log files, the oldest first.
    pub(super) fn hours(&self) -> Result<Vec<String>, Error> {
        let mut paths = self.list(LOG)?;
        paths.retain(|path| path.ends_with('/'));
        Ok(paths)
    }

    pub(super) fn all_paths(&self) -> Result<Vec<String>, Error> {
        // A base is stored after the entries up to it, so this order misses none of these.
        let mut paths = self.list(BASES)?;
        for hours in self.hours()?.chunks(PARALLEL_REQUESTS) {
            paths.extend(self.in_parallel(hours, |hour| self.list(hour))?.concat());
        }
        Ok(paths)
    }

    /// `None` if the file is missing.
    pub fn open(&self, name: &Name) -> Result<Option<Box<dyn Read>>, Error> {
        match self.storage.open(&self.full_path(&name.path())) {
            Ok(input) => Ok(Some(input)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.unreadable(name, error)),
        }
    }

    /// A log file as it is stored; `None` if it is missing.
    pub(super) fn read(&self, name: &Name) -> Result<Option<Bytes>, Error> {
        let Some(input) = self.open(name)? else { return Ok(None) };
        let mut bytes = Vec::new();
        let read = input.take(MAX_BYTES as u64).read_to_end(&mut bytes);
        read.map_err(|error| self.unreadable(name, error))?;
        Ok(Some(bytes.into()))
    }

    pub(super) fn create(&self, name: &Name) -> io::Result<Box<dyn Upload + '_>> {
        self.storage.create(&self.full_path(&name.path()))
    }

    /// Returns their number.
    pub(super) fn delete(&self, names: &[Name]) -> Result<u64, Error> {
        let delete = |name: &Name| {
            let path = name.path();
            let deleted = self.storage.delete(&self.full_path(&path));
            deleted.map_err(|error| self.error(&path, "deleted", error))
        };
        for some in names.chunks(PARALLEL_REQUESTS) {
            self.in_parallel(some, delete)?;
        }
        Ok(names.len() as u64)
    }

    pub(super) fn in_parallel<I: Sync, O: Send + Sync>(
        &self,
        inputs: &[I],
        request: impl Fn(&I) -> Result<O, Error> + Sync,
    ) -> Result<Vec<O>, Error> {
        let results: Vec<OnceLock<_>> = inputs.iter().map(|_| OnceLock::new()).collect();
        (self.fan_out)(inputs.len(), &|number| {
            results[number].get_or_init(|| request(&inputs[number]));
        });
        results.into_iter().map(|result| result.into_inner().expect("each job has run")).collect()
    }

    pub fn unreadable(&self, name: &Name, source: io::Error) -> Error {
        self.error(&name.path(), "read", source)
    }

    /// Without the file's name, so that a lasting failure isn't printed again for each file.
    pub(super) fn unwritable(&self, name: &Name, source: io::Error) -> Error {
        self.error(name.kind.folder(), "written", source)
    }

    fn error(&self, path: &str, action: &'static str, source: io::Error) -> Error {
        let place = self.place.trim_end_matches('/');
        let path = format!("{place}/{}", self.full_path(path).escape_debug());
        Error::Target { path, action, source }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.place)
    }
}
