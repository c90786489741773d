//! Reads and checks the files of an archive. A bad file is a [`Finding`], and other files may make up for
//! it. A target that can't be read is an error.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::time::Duration;
use std::{env, fmt, process, thread};

use raft_node::storage::{RealDisk, SnapshotFile};
use serde::Serialize;

use super::keys::Identities;
use super::log_file::{DecodeError, LogFile, MAX_BYTES};
use super::name::{Lineage, Name};
use super::target::Target;
use crate::codes::Code;
use crate::error::CliError;

/// A file that the target fails to send is requested again after each of these pauses.
const RETRY_PAUSES: [Duration; 3] =
    [Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(5)];

const BUFFER_BYTES: usize = 64 << 10;

/// Where a base is kept while it is loaded, unless `TMPDIR` is set. `/tmp` is often in memory.
const SPOOL: &str = "/var/tmp";

/// The outer error is that of the target or this machine, the inner one that of the file.
type Checked<T> = Result<Result<T, Finding>, CliError>;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Flaw {
    Missing,
    Damaged,
    /// It has the content of another file of this archive.
    Swapped,
    /// No archiver of this cluster has written it.
    Foreign,
    /// Its replay gives another state than the cluster had.
    Differs,
}

/// What is wrong with a file.
#[derive(Debug, Serialize)]
pub(crate) struct Finding {
    pub(crate) kind: Flaw,
    pub(crate) file: String,
    pub(crate) message: String,
}

pub(crate) struct Reader {
    pub(crate) target: Target,
    pub(crate) identities: Identities,
}

/// A verified base in a local file. That has no name, so no decrypted data outlasts this process.
pub(crate) struct Base(File);

/// Passes on a download, and marks its errors as those of the target.
struct Download(Box<dyn Read>);

impl Finding {
    pub(crate) fn new(kind: Flaw, name: &Name, message: impl fmt::Display) -> Finding {
        Finding { kind, file: name.path(), message: message.to_string() }
    }

    fn foreign(name: &Name) -> Finding {
        Finding::new(Flaw::Foreign, name, "its content is from another cluster")
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.file.escape_debug(), self.message)
    }
}

impl Base {
    /// A path by which this process and its children can open it.
    pub(crate) fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", process::id(), self.0.as_raw_fd()).into()
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(io::Error::other)
    }
}

impl Reader {
    pub(crate) fn log(&self, name: &Name) -> Checked<LogFile> {
        with_retries(|| self.try_log(name))
    }

    /// `progress` gets the number of bytes that have arrived.
    pub(crate) fn base(&self, name: &Name, progress: &mut dyn FnMut(u64)) -> Checked<Base> {
        with_retries(|| self.try_base(name, progress))
    }

    fn try_log(&self, name: &Name) -> Checked<LogFile> {
        let mut bytes = Vec::new();
        let read =
            self.open(name).and_then(|input| input.take(MAX_BYTES as u64).read_to_end(&mut bytes));
        if let Err(error) = read {
            return self.judge(name, &error);
        }
        Ok(match LogFile::decode(&bytes.into()) {
            Ok(file) if file.name == *name => Ok(file),
            Ok(file) if file.name.lineage != name.lineage => Err(Finding::foreign(name)),
            Ok(file) => {
                let message = format!("it has the content of {}", file.name.path());
                Err(Finding::new(Flaw::Swapped, name, message))
            }
            Err(newer @ DecodeError::Newer(_)) => {
                let error = CliError::usage(format!("{}: {newer}", name.path()));
                return Err(error.hint("use the raft-ctl that has written it"));
            }
            Err(damage) => Err(Finding::new(Flaw::Damaged, name, damage)),
        })
    }

    fn try_base(&self, name: &Name, progress: &mut dyn FnMut(u64)) -> Checked<Base> {
        let spool = env::var_os("TMPDIR").map_or_else(|| SPOOL.into(), PathBuf::from);
        let unwritable = |error| {
            CliError::file(&spool, "written to", &error)
                .hint("set TMPDIR to a directory with room for a snapshot")
        };
        let mut file = tempfile::tempfile_in(&spool).map_err(unwritable)?;
        let mut input = match self.open(name) {
            Ok(input) => input,
            Err(error) => return self.judge(name, &error),
        };
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut total_bytes = 0;
        loop {
            let length = match input.read(&mut buffer) {
                Ok(0) => return check_base(name, Base(file)),
                Ok(length) => length,
                Err(error) => return self.judge(name, &error),
            };
            file.write_all(&buffer[..length]).map_err(unwritable)?;
            total_bytes += length as u64;
            progress(total_bytes);
        }
    }

    /// The file's content, decrypted.
    fn open(&self, name: &Name) -> io::Result<Box<dyn Read>> {
        let input = match self.target.storage.open(&name.path()) {
            Ok(input) => Box::new(Download(input)),
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(error),
            Err(error) => return Err(io::Error::other(error)),
        };
        if name.is_encrypted() { self.identities.decrypt(input) } else { Ok(input) }
    }

    /// Decides whether a failed read is the fault of the file.
    fn judge<T>(&self, name: &Name, error: &io::Error) -> Checked<T> {
        match error.kind() {
            _ if name.is_encrypted() && self.identities.is_empty() => {
                Err(CliError::usage("the archive is encrypted")
                    .hint("name the file with the private key: --identity FILE"))
            }
            ErrorKind::NotFound => {
                Ok(Err(Finding::new(Flaw::Missing, name, "it has just been deleted")))
            }
            // Only the decryption has these.
            ErrorKind::InvalidData | ErrorKind::UnexpectedEof => {
                Ok(Err(Finding::new(Flaw::Damaged, name, error)))
            }
            _ => Err(self.target.error(&name.path(), "read", error)),
        }
    }
}

fn with_retries<T>(mut attempt: impl FnMut() -> Checked<T>) -> Checked<T> {
    for pause in RETRY_PAUSES {
        match attempt() {
            Err(error) if error.code() == Code::TargetFailed => thread::sleep(pause),
            result => return result,
        }
    }
    attempt()
}

/// Checks every byte of a base, and that it is the one in its name.
fn check_base(name: &Name, base: Base) -> Checked<Base> {
    let damaged = |fault| Finding::new(Flaw::Damaged, name, fault);
    let snapshot = match SnapshotFile::open(&RealDisk, &base.path())? {
        Ok(snapshot) => snapshot,
        Err(fault) => return Ok(Err(damaged(fault))),
    };
    let head = snapshot.head();
    if Lineage::of(&head.founding.batch().bytes()) != name.lineage {
        return Ok(Err(Finding::foreign(name)));
    }
    if head.last != name.last {
        let message = format!("it has the state after entry {}", head.last.index);
        return Ok(Err(Finding::new(Flaw::Swapped, name, message)));
    }
    let verdict = snapshot.read(&mut |_| Ok(()))?;
    Ok(verdict.map(|()| base).map_err(damaged))
}
