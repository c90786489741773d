//! Notices that the files of a running node were deleted or replaced.
//!
//! Writes and syncs of an open file still succeed then, although the next start won't find them. So a thread
//! of the node calls [`Presence::find_missing`] once a second.
//!
//! This uses the real file system directly, not the trait [`Disk`]: no simulated disk behaves that way, and
//! nothing here changes a file.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::layout::{Layout, parse_segment_name};
use super::{Disk, RealDisk, StorageError};

/// The files without which a data directory loses what the node has acknowledged.
#[derive(Debug)]
pub struct Presence {
    layout: Layout,
    /// The files that the node never replaces while it runs. They are kept open, so that no other file can
    /// get their inodes and pass for them.
    permanent: Vec<(PathBuf, File)>,
    /// The highest ordinal of a log segment that any check has seen. The node removes a segment only when a
    /// later one exists, so the highest ordinal in the directory never falls unless someone else deletes files.
    newest_segment: Option<u64>,
}

impl Presence {
    /// Remembers the files of a directory that this process has opened.
    pub fn of(directory: &Path) -> Result<Presence, StorageError> {
        let layout = Layout::new(directory);
        let mut permanent = Vec::new();
        for path in [&layout.lock, &layout.hard_state] {
            let file = File::open(path).map_err(StorageError::disk("open", path))?;
            permanent.push((path.clone(), file));
        }
        let newest_segment = newest_segment(&layout).ok().flatten();
        Ok(Presence { layout, permanent, newest_segment })
    }

    /// Returns the path of something that was deleted or replaced. I/O errors other than "not found" are
    /// ignored: they prove nothing, and the next write reports a disk that has failed.
    pub fn find_missing(&mut self) -> Option<PathBuf> {
        for (path, file) in &self.permanent {
            if is_same_file(path, file).is_ok_and(|is_same| !is_same) {
                return Some(path.clone());
            }
        }
        // The node may replace the identity file itself, so only its existence is checked.
        if fs::metadata(&self.layout.identity).is_err_and(|error| is_absent(&error)) {
            return Some(self.layout.identity.clone());
        }
        // A listing can miss a segment that is created meanwhile, so a second one must confirm the loss.
        (self.lacks_segment() && self.lacks_segment()).then(|| self.layout.log.clone())
    }

    /// Lists the log's directory. Returns whether its newest segment is older than one that was seen before.
    fn lacks_segment(&mut self) -> bool {
        let Ok(newest) = newest_segment(&self.layout) else { return false };
        self.newest_segment = self.newest_segment.max(newest);
        newest < self.newest_segment
    }
}

fn is_same_file(path: &Path, file: &File) -> io::Result<bool> {
    let open = file.metadata()?;
    match fs::metadata(path) {
        Ok(named) => Ok(named.dev() == open.dev() && named.ino() == open.ino()),
        Err(error) if is_absent(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

fn newest_segment(layout: &Layout) -> io::Result<Option<u64>> {
    let names = match RealDisk.list(&layout.log) {
        Err(error) if is_absent(&error) => return Ok(None),
        names => names?,
    };
    Ok(names.iter().filter_map(|name| parse_segment_name(name)).map(|(ordinal, _)| ordinal).max())
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}
