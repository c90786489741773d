//! The file that a snapshot is saved to. It gets its name once all of it is durable and verified.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process;

use raft_model::SnapshotId;
use raft_storage::{RealDisk, SnapshotFault, SnapshotFile};
use rustix::fs::{Advice, CWD, RenameFlags, fadvise, renameat_with};
use rustix::io::Errno;
use signal_hook::low_level::emulate_default_handler;

use crate::codes::Code;
use crate::error::CliError;
use crate::signals;

/// Where to save a snapshot.
pub(in crate::commands) struct Target {
    path: PathBuf,
    directory: PathBuf,
    force: bool,
}

/// A file without its final name. It is removed unless it gets that name.
pub(in crate::commands) struct Unfinished {
    target: Target,
    path: PathBuf,
    file: File,
    named: bool,
}

impl Target {
    /// The file that the command line names. Fails if it can't be written or exists already.
    pub(in crate::commands) fn new(path: &Path, force: bool) -> Result<Target, CliError> {
        if path == Path::new("-") {
            return Err(CliError::usage("a snapshot can't be saved to standard output")
                .hint("it is verified as a whole before it is complete, which needs a file"));
        }
        if path.file_name().is_none() {
            return Err(CliError::usage(format!("{} isn't a file name", path.display())));
        }
        let above = path.parent().filter(|above| !above.as_os_str().is_empty());
        let directory = above.unwrap_or(Path::new(".")).to_owned();
        let unwritable = |error: io::Error| CliError::file(&directory, "written to", &error);
        if !fs::metadata(&directory).map_err(unwritable)?.is_dir() {
            return Err(unwritable(io::ErrorKind::NotADirectory.into()));
        }
        match fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(CliError::file(path, "looked at", &error)),
            Ok(found) if !found.is_file() => {
                return Err(CliError::usage(format!("{} isn't a regular file", path.display())));
            }
            Ok(_) if force => {}
            Ok(_) => return Err(exists(path)),
        }
        Ok(Target { path: path.to_owned(), directory, force })
    }
}

fn exists(path: &Path) -> CliError {
    CliError::new(Code::FileExists, format!("{} exists already", path.display()))
        .hint("nothing was changed: choose another name, or replace it with --force")
}

impl Unfinished {
    /// Creates an empty file next to the target.
    pub(in crate::commands) fn create(target: Target) -> Result<Unfinished, CliError> {
        let mut name = OsString::from(&target.path);
        name.push(format!(".{}.tmp", process::id()));
        let path = PathBuf::from(name);
        end_without(&path)?;
        // Containers reuse process ids soon: a file with this name was left by a killed process.
        if let Err(error) = fs::remove_file(&path)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(CliError::file(&path, "removed", &error));
        }
        // Readable by owner and group only, like the files of a node.
        let mut options = File::options();
        let file = options.write(true).create_new(true).mode(0o640).open(&path);
        let file = file.map_err(|error| CliError::file(&path, "made", &error))?;
        Ok(Unfinished { target, path, file, named: false })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        self.file.write_all(bytes).map_err(|error| {
            CliError::file(&self.path, "written", &error)
                .hint("it was removed; free some space, or choose another directory")
        })
    }

    /// Where another writer finds the file.
    pub(in crate::commands) fn path(&self) -> &Path {
        &self.path
    }

    /// Syncs the file, and verifies every byte of it past the page cache.
    pub(in crate::commands) fn read_back(
        &self,
    ) -> Result<Result<SnapshotId, SnapshotFault>, CliError> {
        self.file.sync_all().map_err(|error| CliError::file(&self.path, "synced", &error))?;
        // If the cache can't be dropped, this reads from memory.
        let _ = fadvise(&self.file, 0, None, Advice::DontNeed);
        let found = match SnapshotFile::open(&RealDisk, &self.path)? {
            Ok(found) => found,
            Err(fault) => return Ok(Err(fault)),
        };
        let id = found.id();
        Ok(found.read(&mut |_| Ok(()))?.map(|()| id))
    }

    /// Checks that the disk has the snapshot `id`.
    pub(super) fn verify(&self, id: SnapshotId, from: &str) -> Result<(), CliError> {
        match self.read_back()? {
            Ok(found) if found == id => Ok(()),
            Ok(found) => Err(unlike(id, from, &format!("it is {}", described(found)))),
            Err(fault) => Err(unlike(id, from, &fault.to_string())),
        }
    }

    /// Gives the file its name, durably.
    pub(in crate::commands) fn publish(mut self) -> Result<(), CliError> {
        let Target { path, directory, force } = &self.target;
        let renamed = match force {
            true => fs::rename(&self.path, path),
            false => rename_unless_there(&self.path, path),
        };
        renamed.map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => exists(path),
            _ => CliError::file(path, "given its name", &error),
        })?;
        self.named = true;
        let synced = File::open(directory).and_then(|directory| directory.sync_all());
        synced.map_err(|error| {
            CliError::file(directory, "synced", &error).hint(format!(
                "{} is complete, but may be missing after a power cut: run `sync`",
                path.display()
            ))
        })
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if !self.named {
            // The first error is the one to report.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// From now on a signal that ends the process removes this file first.
fn end_without(path: &Path) -> Result<(), CliError> {
    let path = path.to_owned();
    signals::before_end(move |signal| {
        // It may not exist yet, or have its final name by now.
        let _ = fs::remove_file(&path);
        let _ = emulate_default_handler(signal);
    })
}

/// Renames without replacing a file that was created meanwhile, if the file system supports that.
fn rename_unless_there(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        Err(Errno::INVAL | Errno::NOSYS) => fs::rename(from, to),
        renamed => renamed.map_err(io::Error::from),
    }
}

/// The received bytes aren't the snapshot.
fn unlike(id: SnapshotId, from: &str, what: &str) -> CliError {
    let message = format!("{from} sent something else than snapshot {}: {what}", described(id));
    CliError::new(Code::Corrupt, message).hint(
        "the file was removed; save from another node with --node N, and run `raft-ctl snapshot \
         verify` on the first node's own file",
    )
}

fn described(id: SnapshotId) -> String {
    format!("{} of {} bytes, hash {}", super::object::name(id), id.bytes, super::object::hash(id))
}
