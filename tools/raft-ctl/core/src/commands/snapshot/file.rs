//! Saves a snapshot atomically: it is written to a temporary file, which is renamed once it is
//! durable and verified.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process;

use raft_model::SnapshotId;
use raft_storage::{Disk, RealDisk, SnapshotFile, SnapshotFileError, sync_all};
use rustix::fs::{Advice, CWD, RenameFlags, fadvise, renameat_with};
use rustix::io::Errno;
use signal_hook::low_level::emulate_default_handler;

use crate::codes::ErrorCode;
use crate::error::CliError;
use crate::signals;

/// Where to save a snapshot.
pub(in crate::commands) struct SaveTarget {
    path: PathBuf,
    directory: PathBuf,
    force: bool,
}

/// A temporary file, which is removed on drop unless it was published.
pub(in crate::commands) struct TempSnapshotFile {
    target: SaveTarget,
    path: PathBuf,
    file: File,
    is_published: bool,
}

impl SaveTarget {
    /// Validates the path from the command line. Fails if it can't be written, or if it exists and
    /// `force` is false.
    pub(in crate::commands) fn new(path: &Path, force: bool) -> Result<SaveTarget, CliError> {
        if path == Path::new("-") {
            return Err(CliError::usage("a snapshot can't be saved to standard output")
                .hint("it is verified as a whole before it is complete, which needs a file"));
        }
        if path.file_name().is_none() {
            return Err(CliError::usage(format!("{} isn't a file name", path.display())));
        }
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let directory = parent.unwrap_or(Path::new(".")).to_owned();
        let write_error = |error: io::Error| CliError::file_io(&directory, "written to", &error);
        if !fs::metadata(&directory).map_err(write_error)?.is_dir() {
            return Err(write_error(io::ErrorKind::NotADirectory.into()));
        }
        match fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(CliError::file_io(path, "inspected", &error)),
            Ok(metadata) if !metadata.is_file() => {
                return Err(CliError::usage(format!("{} isn't a regular file", path.display())));
            }
            Ok(_) if force => {}
            Ok(_) => return Err(file_exists_error(path)),
        }
        Ok(SaveTarget { path: path.to_owned(), directory, force })
    }
}

fn file_exists_error(path: &Path) -> CliError {
    CliError::new(ErrorCode::FileExists, format!("{} exists already", path.display()))
        .hint("nothing was changed: choose another name, or replace it with --force")
}

impl TempSnapshotFile {
    /// Creates an empty file next to the target.
    pub(in crate::commands) fn create(target: SaveTarget) -> Result<TempSnapshotFile, CliError> {
        let mut name = OsString::from(&target.path);
        name.push(format!(".{}.tmp", process::id()));
        let path = PathBuf::from(name);
        remove_on_signal(&path)?;
        // Containers reuse process ids soon: a file with this name was left by a killed process.
        if let Err(error) = fs::remove_file(&path)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(CliError::file_io(&path, "removed", &error));
        }
        // Readable by its owner only, like the files of a node.
        let mut options = File::options();
        let file = options.write(true).create_new(true).mode(0o600).open(&path);
        let file = file.map_err(|error| CliError::file_io(&path, "created", &error))?;
        Ok(TempSnapshotFile { target, path, file, is_published: false })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        self.file.write_all(bytes).map_err(|error| {
            CliError::file_io(&self.path, "written", &error)
                .hint("it was removed; free some space, or choose another directory")
        })
    }

    /// The temporary path, for a writer that opens the file itself.
    pub(in crate::commands) fn path(&self) -> &Path {
        &self.path
    }

    /// Syncs the file, and verifies every byte of it, bypassing the page cache.
    pub(in crate::commands) fn sync_and_read_back(
        &self,
    ) -> Result<Result<SnapshotId, SnapshotFileError>, CliError> {
        sync_all(&self.file).map_err(|error| CliError::file_io(&self.path, "synced", &error))?;
        // If the cache can't be dropped, this reads from memory.
        let _ = fadvise(&self.file, 0, None, Advice::DontNeed);
        let snapshot = match SnapshotFile::open(&RealDisk, &self.path)? {
            Ok(snapshot) => snapshot,
            Err(corruption) => return Ok(Err(corruption)),
        };
        let id = snapshot.id();
        Ok(snapshot.read(&mut |_| Ok(()))?.map(|()| id))
    }

    /// Checks that the file on disk is the snapshot `id`.
    pub(super) fn verify(&self, id: SnapshotId, sender: &str) -> Result<(), CliError> {
        match self.sync_and_read_back()? {
            Ok(actual) if actual == id => Ok(()),
            Ok(actual) => {
                Err(mismatch_error(id, sender, &format!("it is {}", describe_snapshot(actual))))
            }
            Err(error) => Err(mismatch_error(id, sender, &error.to_string())),
        }
    }

    /// Durably renames the file to its final name.
    pub(in crate::commands) fn publish(mut self) -> Result<(), CliError> {
        let SaveTarget { path, directory, force } = &self.target;
        let result =
            if *force { fs::rename(&self.path, path) } else { rename_no_replace(&self.path, path) };
        result.map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => file_exists_error(path),
            _ => CliError::file_io(path, "moved into place", &error),
        })?;
        self.is_published = true;
        RealDisk.sync_directory(directory).map_err(|error| {
            CliError::file_io(directory, "synced", &error).hint(format!(
                "{} is complete, but may be missing after a power loss: run `sync`",
                path.display()
            ))
        })
    }
}

impl Drop for TempSnapshotFile {
    fn drop(&mut self) {
        if !self.is_published {
            // Best effort: the original error is the one to report.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Installs a handler that removes this file before a signal terminates the process.
fn remove_on_signal(path: &Path) -> Result<(), CliError> {
    let path = path.to_owned();
    signals::on_termination(move |signal| {
        // The file may not exist yet, or may already have been renamed.
        let _ = fs::remove_file(&path);
        let _ = emulate_default_handler(signal);
    })
}

/// Renames without replacing a file that was created meanwhile, if the file system supports that.
fn rename_no_replace(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        Err(Errno::INVAL | Errno::NOSYS) => fs::rename(from, to),
        result => result.map_err(io::Error::from),
    }
}

/// Returns the error for received data that isn't the requested snapshot.
fn mismatch_error(id: SnapshotId, sender: &str, reason: &str) -> CliError {
    let message =
        format!("{sender} sent something other than snapshot {}: {reason}", describe_snapshot(id));
    CliError::new(ErrorCode::Corrupt, message).hint(
        "the file was removed; save from another node with --node N, and run `raft-ctl snapshot \
         verify` on the first node's own file",
    )
}

fn describe_snapshot(id: SnapshotId) -> String {
    format!(
        "{} of {} bytes, hash {}",
        super::display::format_id(id),
        id.bytes,
        super::display::format_hash(id)
    )
}
