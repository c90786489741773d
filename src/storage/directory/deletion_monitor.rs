//! Detects that the files of a running node have been deleted or replaced.
//!
//! Writes and syncs on a deleted file still succeed, although the data is gone after a restart. A
//! background thread therefore calls [`DeletionMonitor::find_missing`] once a second.
//!
//! This uses the real file system directly, not the trait [`Disk`]: no simulated disk behaves that way, and
//! nothing here changes a file.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::layout::{DirectoryLayout, parse_segment_name};
use crate::{Disk, RealDisk, StorageError};

/// Watches the files whose deletion would lose acknowledged data.
#[derive(Debug)]
pub struct DeletionMonitor {
    layout: DirectoryLayout,
    /// The files that the node never replaces while it runs. They are kept open, so that their
    /// inode numbers can't be reused by other files.
    pinned_files: Vec<(PathBuf, File)>,
    /// The highest ordinal (sequence number) of a log segment that any check has seen. The node
    /// removes a segment only when a later one exists, so the highest ordinal in the directory
    /// never decreases unless someone else deletes files.
    max_segment_ordinal: Option<u64>,
}

impl DeletionMonitor {
    /// Starts monitoring a directory that this process has opened.
    pub fn new(directory: &Path) -> Result<DeletionMonitor, StorageError> {
        let layout = DirectoryLayout::new(directory);
        let mut pinned_files = Vec::new();
        for path in [&layout.lock, &layout.hard_state] {
            let file = File::open(path).map_err(StorageError::disk("open", path))?;
            pinned_files.push((path.clone(), file));
        }
        let max_segment_ordinal = newest_segment_ordinal(&layout).ok().flatten();
        Ok(DeletionMonitor { layout, pinned_files, max_segment_ordinal })
    }

    /// Returns the path of something that was deleted or replaced. I/O errors other than "not found" are
    /// ignored: they prove nothing, and the next write reports a disk that has failed.
    pub fn find_missing(&mut self) -> Option<PathBuf> {
        for (path, file) in &self.pinned_files {
            if is_same_file(path, file).is_ok_and(|is_same| !is_same) {
                return Some(path.clone());
            }
        }
        // The node may replace the identity file itself, so only its existence is checked.
        if fs::metadata(&self.layout.identity).is_err_and(|error| is_not_found(&error)) {
            return Some(self.layout.identity.clone());
        }
        // A listing can miss a segment that is created concurrently, so a second listing must
        // confirm the loss.
        (self.is_segment_missing() && self.is_segment_missing()).then(|| self.layout.log.clone())
    }

    /// Lists the log directory. Returns whether its newest segment is older than one that was seen
    /// before.
    fn is_segment_missing(&mut self) -> bool {
        let Ok(newest) = newest_segment_ordinal(&self.layout) else { return false };
        self.max_segment_ordinal = self.max_segment_ordinal.max(newest);
        newest < self.max_segment_ordinal
    }
}

fn is_same_file(path: &Path, file: &File) -> io::Result<bool> {
    let file_metadata = file.metadata()?;
    match fs::metadata(path) {
        Ok(path_metadata) => Ok(path_metadata.dev() == file_metadata.dev()
            && path_metadata.ino() == file_metadata.ino()),
        Err(error) if is_not_found(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

fn newest_segment_ordinal(layout: &DirectoryLayout) -> io::Result<Option<u64>> {
    let names = match RealDisk.list(&layout.log) {
        Err(error) if is_not_found(&error) => return Ok(None),
        names => names?,
    };
    Ok(names.iter().filter_map(|name| parse_segment_name(name)).map(|(ordinal, _)| ordinal).max())
}

fn is_not_found(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}
