//! The temporary file that receives the snapshot of a running Redis.

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Write};

use raft_ctl_core::output;
use raft_ctl_core::progress::Progress;

/// The number of bytes between progress updates.
const PROGRESS_STEP_BYTES: u64 = 1 << 20;

/// The `io::Error` kind used for all temporary file errors, to distinguish them from connection
/// errors.
pub(super) const TEMP_FILE_ERROR_KIND: ErrorKind = ErrorKind::StorageFull;

/// A temporary file that displays progress as it is written.
pub(super) struct SpoolFile {
    file: BufWriter<File>,
    written_bytes: u64,
    progress: Progress,
}

/// Adds the directory and a hint to a temporary file error.
pub(super) fn temp_file_error(error: io::Error) -> io::Error {
    let dir = std::env::temp_dir();
    let message = format!("its data can't be kept in {} (see TMPDIR): {error}", dir.display());
    io::Error::new(TEMP_FILE_ERROR_KIND, message)
}

impl SpoolFile {
    pub(super) fn new() -> io::Result<SpoolFile> {
        let mut progress = Progress::message_spinner();
        progress.set_message("waiting for a Redis snapshot".to_owned());
        let file = tempfile::tempfile().map_err(temp_file_error)?;
        Ok(SpoolFile { file: BufWriter::new(file), written_bytes: 0, progress })
    }

    /// Flushes the buffer, and returns the file.
    pub(super) fn finish(self) -> io::Result<File> {
        self.file.into_inner().map_err(|error| temp_file_error(error.into_error()))
    }
}

impl Write for SpoolFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let steps_before = self.written_bytes / PROGRESS_STEP_BYTES;
        self.written_bytes += bytes.len() as u64;
        if self.written_bytes / PROGRESS_STEP_BYTES != steps_before {
            let received = output::format_bytes(self.written_bytes);
            self.progress.set_message(format!("received {received} from Redis"));
        }
        self.file.write_all(bytes).map_err(temp_file_error)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
