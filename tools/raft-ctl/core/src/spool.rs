//! A temporary file for a downloaded snapshot, or for the pages of a scan.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::{env, process};

use crate::error::CliError;

/// The directory unless `TMPDIR` is set. `/tmp` is avoided because it is often in memory.
const DEFAULT_SPOOL_DIR: &str = "/var/tmp";

/// The file is unlinked, so none of its data outlives this process.
pub(crate) struct SpoolFile {
    file: File,
    directory: PathBuf,
}

impl SpoolFile {
    pub(crate) fn create() -> Result<SpoolFile, CliError> {
        let directory =
            env::var_os("TMPDIR").map_or_else(|| DEFAULT_SPOOL_DIR.into(), PathBuf::from);
        let file =
            tempfile::tempfile_in(&directory).map_err(|error| write_error(&directory, &error))?;
        Ok(SpoolFile { file, directory })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        self.file.write_all(bytes).map_err(|error| write_error(&self.directory, &error))
    }

    pub(crate) fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), CliError> {
        self.file.write_all_at(bytes, offset).map_err(|error| write_error(&self.directory, &error))
    }

    pub(crate) fn read_at(&self, offset: u64, len: usize) -> Result<Vec<u8>, CliError> {
        let mut bytes = vec![0; len];
        let result = self.file.read_exact_at(&mut bytes, offset);
        result.map(|()| bytes).map_err(|error| CliError::file_io(&self.directory, "read", &error))
    }

    /// A path through which this process and its children can open the file.
    pub(crate) fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", process::id(), self.file.as_raw_fd()).into()
    }
}

fn write_error(directory: &Path, error: &io::Error) -> CliError {
    CliError::file_io(directory, "written to", error)
        .hint("set TMPDIR to a directory with enough free space")
}
