//! Downloads and checks a base.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::{env, process};

use raft_archive::{Checked, Finding, Flaw, Lineage, Name, Target};
use raft_storage::{RealDisk, SnapshotFile};

use super::keys::{Identities, undecryptable};
use crate::error::CliError;

const BUFFER_BYTES: usize = 64 << 10;

/// Where a base is kept while it is loaded, unless `TMPDIR` is set. `/tmp` is often in memory.
const SPOOL: &str = "/var/tmp";

/// A verified base in a local file. That has no name, so no decrypted data outlasts this process.
pub(crate) struct Base(File);

/// Passes on a download, and marks its errors as those of the target.
struct Download(Box<dyn Read>);

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(io::Error::other)
    }
}

impl Base {
    /// `progress` gets the number of bytes that have arrived.
    pub(crate) fn fetch(
        target: &Target,
        name: &Name,
        identities: &Identities,
        progress: &mut dyn FnMut(u64),
    ) -> Checked<Base> {
        identities.require_for(name)?;
        let spool = env::var_os("TMPDIR").map_or_else(|| SPOOL.into(), PathBuf::from);
        let unwritable = |error| {
            CliError::file(&spool, "written to", &error)
                .hint("set TMPDIR to a directory with room for a snapshot")
        };
        let unreadable = |error: io::Error| match error.kind() {
            io::ErrorKind::Other => Err(target.unreadable(name, error)),
            _ => Ok(Err(undecryptable(name, &error))),
        };
        let mut file = tempfile::tempfile_in(&spool).map_err(unwritable)?;
        let Some(input) = target.open(name)? else { return Ok(Err(Finding::deleted(name))) };
        let mut input: Box<dyn Read> = Box::new(Download(input));
        if name.is_encrypted() {
            input = match identities.decrypting(input) {
                Ok(plain) => plain,
                Err(error) => return unreadable(error),
            };
        }
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut total_bytes = 0;
        loop {
            let length = match input.read(&mut buffer) {
                Ok(0) => return Ok(Base(file).check(name)?),
                Ok(length) => length,
                Err(error) => return unreadable(error),
            };
            file.write_all(&buffer[..length]).map_err(unwritable)?;
            total_bytes += length as u64;
            progress(total_bytes);
        }
    }

    /// A path by which this process and its children can open it.
    pub(crate) fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", process::id(), self.0.as_raw_fd()).into()
    }

    /// Checks every byte, and that it is the base in its name.
    fn check(self, name: &Name) -> Result<Result<Base, Finding>, CliError> {
        let damaged = |fault| Finding::new(Flaw::Damaged, name, fault);
        let snapshot = match SnapshotFile::open(&RealDisk, &self.path())? {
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
        Ok(verdict.map(|()| self).map_err(damaged))
    }
}
