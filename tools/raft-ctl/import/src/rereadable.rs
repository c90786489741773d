//! Files that an import reads several times. Input that can be read only once is spooled to a
//! temporary file.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::Path;

use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output;

pub(super) const READ_BUFFER_BYTES: usize = 256 << 10;

/// Copies input, such as a pipe, into an anonymous temporary file.
pub(super) fn spool(mut input: impl Read) -> Result<File, CliError> {
    let mut file = tempfile::tempfile().map_err(spool_io_error)?;
    io::copy(&mut input, &mut file).map_err(spool_io_error)?;
    Ok(file)
}

/// Converts an I/O error on a temporary file into a CLI error.
pub(super) fn spool_io_error(error: io::Error) -> CliError {
    let directory = std::env::temp_dir();
    CliError::local_io(format!("the source can't be kept in {}", directory.display()), error)
        .hint("set TMPDIR to a directory with enough free space")
}

/// A file that is read several times.
pub(super) struct RereadableFile {
    pub(super) file: File,
    /// The name to use in messages.
    pub(super) name: String,
}

impl RereadableFile {
    /// This is an error because `--replace` would delete a range that the file has nothing to do with.
    pub(super) fn no_key_with_prefix_error(&self, prefix: &[u8]) -> CliError {
        let message =
            format!("no key of {} has the prefix {}", self.name, output::quote_short(prefix));
        CliError::new(ErrorCode::BadInput, message).hint("nothing was written")
    }

    /// Returns a reader at the beginning of the file, and the file's size.
    pub(super) fn reader(&self) -> Result<(BufReader<&File>, u64), CliError> {
        let mut file = &self.file;
        file.rewind().map_err(|error| self.read_error(&error))?;
        let metadata = file.metadata().map_err(|error| self.read_error(&error))?;
        Ok((BufReader::with_capacity(READ_BUFFER_BYTES, file), metadata.len()))
    }

    pub(super) fn read_error(&self, error: &io::Error) -> CliError {
        CliError::file_io(Path::new(&self.name), "read", error)
    }
}
